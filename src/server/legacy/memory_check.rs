//! The memory check at the first start on data from 0.6.0, whose search indexes used less memory. If the data no longer
//! fits in `maxmemory`, the start fails before any key is evicted.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::datadir;
use crate::server::state::Server;
use crate::settings::Setting;
use crate::stats::budget::slack_bytes;

/// The marker that repeats the check at every start until it has passed.
pub(super) const DUE: &str = "kvorum-memory-check";
/// Estimated HNSW graph memory per vector at the default `M`. Added for the vectors that are not in a graph yet.
const LINK_BYTES_PER_VECTOR: u64 = 160;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The check waits for the vector graphs for as long as they make progress within this interval.
const LINKING_INTERVAL: Duration = Duration::from_secs(1);

pub(in crate::server) fn is_due(server: &Server) -> bool {
    datadir::has_marker(server.data_dir.path(), DUE)
}

/// If indexes could cause evictions, waits for their build and checks that they fit. Call before the evictor starts.
pub(in crate::server) async fn run(server: &Server) -> anyhow::Result<()> {
    if could_evict_for_indexes(server) {
        tracing::info!(
            "building the search indexes of 0.6.0 to check that they fit maxmemory; clients wait, and a cluster's majority must be up"
        );
        // This suspends `maxmemory`. Otherwise forwarded writes would wait for the evictor, which is not running yet.
        server.saves.is_loading.store(true, Relaxed);
        server.sample_memory();
    }
    while could_evict_for_indexes(server) && !is_loaded(server) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    if could_evict_for_indexes(server) {
        let unlinked = wait_for_graphs(server).await;
        server.sample_memory();
        let index_bytes = server.sum(|replica| replica.search.summary().bytes);
        let used_bytes = server.counters.budget.used_bytes() + unlinked * LINK_BYTES_PER_VECTOR;
        let max_bytes = server.settings.unsigned(Setting::Maxmemory);
        // Eviction starts this far below the limit, so indexes smaller than this make no difference to a full cache.
        let slack_bytes = slack_bytes(max_bytes);
        // The suggested limit has a margin, because the memory usage varies between starts.
        anyhow::ensure!(
            used_bytes + slack_bytes <= max_bytes || index_bytes <= slack_bytes,
            "search indexes take more memory than in 0.6.0, and this upgrade would evict keys or refuse writes: {used_bytes} bytes are in \
             use, and maxmemory is {max_bytes}. Start with maxmemory {}mb or more. Nothing was evicted",
            (used_bytes + used_bytes / 20).div_ceil(1 << 20) + 1
        );
    }
    Ok(crate::runtime::block_in_place(|| datadir::set_marker(server.data_dir.path(), DUE, false))?)
}

/// Waits for as long as the vector graphs make progress. Returns the number of vectors that are still not linked.
async fn wait_for_graphs(server: &Server) -> u64 {
    let mut before = u64::MAX;
    loop {
        let unlinked = server.sum(|replica| replica.search.summary().unlinked);
        if unlinked == 0 || unlinked >= std::mem::replace(&mut before, unlinked) {
            return unlinked;
        }
        tokio::time::sleep(LINKING_INTERVAL).await;
    }
}

fn could_evict_for_indexes(server: &Server) -> bool {
    let of_keyspaces = server.counters.budget.keyspaces().iter().filter_map(|keyspace| keyspace.limit.policy);
    server.settings.unsigned(Setting::Maxmemory) > 0
        && of_keyspaces.chain([server.settings.eviction_policy()]).any(|policy| policy.order().is_some())
        && !server.catalog().is_empty()
}

fn is_loaded(server: &Server) -> bool {
    let catalog = server.catalog();
    server.cluster.as_ref().is_none_or(|node| !node.is_starting())
        && server
            .replicas()
            .iter()
            .filter(|replica| !replica.has_failed())
            .all(|replica| catalog.indexes().all(|index| replica.search.is_built(index.id)))
}

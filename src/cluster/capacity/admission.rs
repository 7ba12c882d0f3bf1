//! Handles the requests for space that a migration's source sends to its target's replicas.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::compaction;
use super::ledger::{Admission, Request};
use super::resources::Resources;
use crate::clock;
use crate::cluster::node::ClusterNode;
use crate::cluster::node::reports::Health;
use crate::cluster::plan::{Purpose, Space};
use crate::codec::{Decode, Encode};
use crate::runtime;
use crate::types::ShardId;

/// Memory set aside for the migration's parts (chunks of keys) in flight, and for the target's cached log entries.
const PARTS_MEMORY_BYTES: u64 = 1 << 20;
/// During a resharding, a full node that evicts keys or has an overdraft counts its memory limit divided by this as
/// spare, and a migration normally gets half of that. The next one reuses the memory that was evicted or freed.
const STEP_DIVISOR: u64 = 32;
/// How long a released reservation waits for the local replica to apply the migration's parts.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// Delays the end of a reservation, in case a concurrent request measured free space before the parts were applied.
const RELEASE_DELAY: Duration = Duration::from_millis(150);

#[derive(Clone, Copy, Debug, Encode, Decode)]
pub(in crate::cluster) enum Question {
    Reserve(Request),
    /// Asks whether the migration that was granted this space may continue.
    Check(Space),
    /// Ends the reservation with this ticket. The response is meaningless.
    Release(u64),
}

pub(in crate::cluster) fn answer(node: &Arc<ClusterNode>, target: ShardId, question: Question) -> Admission {
    match question {
        Question::Reserve(request) => reserve(node, target, &request),
        Question::Check(granted) => {
            let sources = node.capacity.ledger.lock().sources_of(target);
            check(&resources_for(node, &sources), granted)
        }
        Question::Release(ticket) => {
            release(node, target, ticket);
            Admission::Busy
        }
    }
}

/// Returns the resources available to migrations from `sources`. A split that frees memory may exceed the node's
/// limits, but only if the node also holds the sources and so gets the space back.
fn resources_for(node: &ClusterNode, sources: &[ShardId]) -> Resources {
    let is_relief = node.state().is_some_and(|state| state.is_resharding() && state.split_frees_memory());
    let health = Health::of(node);
    if !is_relief || sources.iter().any(|&source| node.shard(source).is_none()) {
        return Resources::of(&health);
    }
    let mut resources = Resources::with_overdraft(&health);
    let is_in_lsm = |source| resources.replicas.get(source).is_some_and(|data| data.is_mostly_lsm());
    if !sources.is_empty() && sources.iter().all(is_in_lsm) {
        resources.borrow_from(node.log.reserve());
    }
    resources
}

fn reserve(node: &Arc<ClusterNode>, target: ShardId, request: &Request) -> Admission {
    // A source runs one migration at a time, so its earlier ones have ended, possibly because their leader failed.
    let earlier = node.capacity.ledger.lock().of_source(request.source);
    for (ticket, target) in earlier.into_iter().filter(|(ticket, _)| *ticket != request.ticket) {
        release(node, target, ticket);
    }
    // Read `is_freeing` before measuring free space, or a cleanup or compaction that ends in between would be missed.
    let shards = node.shards.all();
    let is_freeing = node.capacity.is_compacting() || shards.iter().any(|shard| shard.slots.has_leftover_slots());
    let resources = resources_for(node, &[request.source]);
    let purpose = if node.shard(request.source).is_some() { Purpose::Temporary } else { Purpose::Required };
    let mut spare = resources.room().spare(purpose) - Space { memory_bytes: PARTS_MEMORY_BYTES, disk_bytes: 0 };
    if request.may_evict {
        let step_bytes = (resources.limit.memory_bytes / STEP_DIVISOR).max(request.least.memory_bytes);
        spare.memory_bytes = spare.memory_bytes.max(step_bytes.min(resources.beyond_limit_bytes()));
    }
    let lacks_disk = request.most.disk_bytes > spare.disk_bytes / 2 && resources.reserved == Space::default();
    let is_freeing = is_freeing || (lacks_disk && compaction::begin(node, &resources, spare.disk_bytes));
    node.capacity.ledger.lock().admit((request, target), spare, is_freeing, clock::instant())
}

/// Lets a migration continue until half of the margin for temporary data is used up. That happens if the migration's
/// estimate was wrong or clients took the space.
fn check(resources: &Resources, granted: Space) -> Admission {
    let margin = resources.room().margin(Purpose::Temporary).scaled(1, 2);
    let needed = margin.zip(granted, |margin, granted| if granted > 0 { margin.max(1) } else { 0 });
    let free =
        Space { memory_bytes: resources.free.memory_bytes.max(resources.beyond_limit_bytes()), ..resources.free };
    if needed.fits_in(free) {
        Admission::Granted { space: granted, spare: free - needed }
    } else {
        Admission::Lacks { needed: granted, spare: granted.zip(free - needed, u64::min) }
    }
}

/// Ends a reservation once the node's reported usage includes the migrated data.
fn release(node: &Arc<ClusterNode>, target: ShardId, ticket: u64) {
    let node = Arc::clone(node);
    runtime::spawn(async move {
        if let Some(shard) = node.shard(target) {
            // Ignore failures: a replica that cannot catch up is not applying the parts, so it takes no more space.
            let _ = tokio::time::timeout(CATCH_UP_TIMEOUT, shard.catch_up()).await;
        }
        tokio::time::sleep(RELEASE_DELAY).await;
        node.capacity.has_migrated.store(true, Relaxed);
        node.capacity.ledger.lock().release(ticket);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_migration_stops_when_a_resource_that_it_uses_runs_out() {
        let limit = Space { memory_bytes: 1000, disk_bytes: 1000 };
        let goes_on = |memory_bytes, disk_bytes, granted| {
            let resources = Resources { limit, free: Space { memory_bytes, disk_bytes }, ..Resources::default() };
            matches!(check(&resources, granted), Admission::Granted { .. })
        };
        assert!(goes_on(10, 25, limit));
        assert!(!goes_on(9, 25, limit) && !goes_on(10, 24, limit));
        assert!(goes_on(10, 0, Space { disk_bytes: 0, ..limit }));
    }
}

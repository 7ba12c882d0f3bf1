//! Watches the free disk space, and compacts the node when it runs out.
//!
//! Deleting a key frees nothing by itself: the log and the last snapshot still hold it, and so do the files of a row engine. So a
//! node that is low on disk lends its [reserve](crate::disk::Reserve) to shrink those files, to snapshot every group, and to drop the
//! log. It does so again whenever entries were applied, until ordinary writes fit.
//!
//! A node with room does the same when it is nearly idle and those files are much larger than its data: further writes, which
//! would replace them, may never come.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::clock;
use crate::cluster::metadata::Metadata;
use crate::cluster::release_log;
use crate::disk::Purpose;
use crate::ordered::ColdSort;
use crate::runtime::{self, block_in_place};
use crate::server::Server;
use crate::shard::Shard;

/// How often the free space is measured: while it is ample, and otherwise.
const SLOW_REFRESH: Duration = Duration::from_secs(1);
const REFRESH: Duration = Duration::from_millis(100);
/// The least pause between two compactions, and the same as a multiple of what the last one took.
const PAUSE: Duration = Duration::from_millis(500);
const PAUSE_FACTOR: u32 = 4;
/// When a compaction is retried although nothing was applied.
const RETRY: Duration = Duration::from_secs(5);
/// How often engines are asked for dead space while the disk has room.
const DEAD_SPACE_PERIOD: Duration = Duration::from_secs(2);
/// The log and the snapshots are outdated at this many times the size of the data, plus a minimum.
const OUTDATED_FACTOR: u64 = 4;
const OUTDATED_MIN_BYTES: u64 = 16 << 20;
/// A node is nearly idle if it logs in this period at most one entry for so many bytes of the log and the snapshots.
const IDLE_PERIOD: Duration = Duration::from_secs(10);
const IDLE_BYTES_PER_ENTRY: u64 = 256 << 10;
/// The pause after a compaction that has left them outdated.
const FUTILE_PAUSE: Duration = Duration::from_secs(300);
/// The log deletes its segments within this time after a purge.
const PURGE_DELAY: Duration = Duration::from_millis(500);

/// Runs for as long as the process. `alone` is the metadata of a standalone server.
pub(in crate::server) async fn watch(server: Arc<Server>, alone: Option<Arc<Metadata>>) {
    runtime::spawn(release_dead_space(Arc::clone(&server)));
    runtime::spawn(release_outdated(Arc::clone(&server), alone.clone()));
    let reserve = server.log.reserve();
    let mut last: Option<(Instant, Duration, u64)> = None;
    loop {
        tokio::time::sleep(if reserve.is_ample() { SLOW_REFRESH } else { REFRESH }).await;
        let is_full = || reserve.is_low() || server.replicas().iter().any(|shard| shard.space.is_full());
        let was_full = is_full();
        block_in_place(|| {
            if reserve.is_tight() {
                server.log.drop_spares();
            }
            reserve.refresh();
        });
        let applied = server.sum(|shard| shard.applied_index().0);
        let is_due = last.is_none_or(|(ended, pause, seen)| {
            ended.elapsed() >= if applied == seen { pause.max(RETRY) } else { pause }
        });
        if was_full && is_due && is_full() {
            let begun = clock::instant();
            compact(&server, alone.as_ref()).await;
            last = Some((clock::instant(), PAUSE.max(begun.elapsed() * PAUSE_FACTOR), applied));
        }
    }
}

async fn release_dead_space(server: Arc<Server>) {
    loop {
        tokio::time::sleep(DEAD_SPACE_PERIOD).await;
        if !server.log.is_disk_full() {
            let shards = server.replicas();
            // A panic has been logged, and must not end this task.
            drop(runtime::run_blocking(move || shards.iter().for_each(|shard| shard.release_dead_space())).await);
        }
    }
}

/// The bytes of the log and the snapshots, if they are much more than the data and new snapshots fit.
fn outdated_bytes(server: &Server) -> Option<u64> {
    let log = server.log.stats();
    let held_bytes = log.bytes + log.spare_bytes + server.sum(|shard| shard.stats.snapshot_bytes());
    let excess_bytes = held_bytes.checked_sub(OUTDATED_MIN_BYTES)?;
    let data_bytes = block_in_place(|| server.sum(Shard::data_bytes));
    let fits = 2 * data_bytes <= server.log.reserve().free_bytes() && !server.log.is_disk_full();
    // A memtable keeps deleted and overwritten values, so its size says little about the data.
    let unwritten_bytes = block_in_place(|| server.sum(|shard| shard.replica().unwritten_bytes()));
    (fits && excess_bytes >= OUTDATED_FACTOR * data_bytes.saturating_sub(unwritten_bytes)).then_some(held_bytes)
}

async fn release_outdated(server: Arc<Server>, alone: Option<Arc<Metadata>>) {
    loop {
        let appends = server.log.stats().appends;
        tokio::time::sleep(IDLE_PERIOD).await;
        let (entries, shards) = (server.log.stats().appends.saturating_sub(appends), server.replicas());
        let is_due = outdated_bytes(&server).is_some_and(|bytes| entries <= bytes / IDLE_BYTES_PER_ENTRY);
        if !is_due || shards.iter().any(|shard| shard.group().sends_copies() || shard.snapshots.is_running()) {
            continue;
        }
        // The new segment would otherwise begin in a spare file of full size.
        block_in_place(|| server.log.drop_spares());
        let outdated = shards.into_iter().filter(|it| it.status().snapshot_index < it.status().applied).collect();
        take_snapshots(&server, alone.as_ref(), outdated, true).await;
        if let Some(node) = server.cluster.as_ref() {
            release_log(node).await;
        }
        tokio::time::sleep(PURGE_DELAY).await;
        block_in_place(|| server.log.drop_spares());
        if outdated_bytes(&server).is_some() {
            tokio::time::sleep(FUTILE_PAUSE).await;
        }
    }
}

/// What a snapshot of one shard does to the disk.
#[derive(Clone, Copy)]
struct Cost {
    /// What it writes.
    written_bytes: u64,
    /// What it then deletes: the snapshot before it.
    freed_bytes: u64,
}

/// Chooses the snapshots to take, in their order. Those that grow are of use only if all fit, since only then the log can go.
fn plan(costs: &[Cost], mut room_bytes: u64) -> Vec<usize> {
    let grows = |index: usize| costs[index].written_bytes > costs[index].freed_bytes;
    let mut order: Vec<usize> = (0..costs.len()).collect();
    order.cold_sort_by_key(|&index| (grows(index), costs[index].written_bytes));
    order.retain(|&index| {
        let left = room_bytes.checked_sub(costs[index].written_bytes);
        room_bytes = left.map_or(room_bytes, |left| left + costs[index].freed_bytes);
        left.is_some()
    });
    if order.len() < costs.len() {
        order.retain(|&index| !grows(index));
    }
    order
}

async fn compact(server: &Server, alone: Option<&Arc<Metadata>>) {
    let (log, shards) = (&server.log, server.replicas());
    let (costs, room_bytes) = block_in_place(|| prepare(server, &shards));
    let chosen = plan(&costs, room_bytes);
    let is_complete = chosen.len() == shards.len();
    let chosen = chosen.into_iter().map(|index| Arc::clone(&shards[index])).collect();
    take_snapshots(server, alone, chosen, is_complete).await;
    block_in_place(|| {
        log.drop_spares();
        log.reserve().refresh();
    });
}

/// Takes snapshots of some shards. `frees_log` says that no other shard needs the log.
async fn take_snapshots(server: &Server, alone: Option<&Arc<Metadata>>, shards: Vec<Arc<Shard>>, frees_log: bool) {
    if frees_log && let Err(error) = block_in_place(|| server.log.seal_segment()) {
        tracing::debug!(%error, "cannot start a new log segment");
    }
    for shard in shards {
        if let Err(error) = shard.snapshot().await {
            tracing::debug!(shard = shard.id().0, %error, "cannot take a snapshot to free disk space");
        }
    }
    if frees_log
        && let Some(metadata) = alone.or_else(|| server.cluster.as_ref()?.metadata())
        && let Err(error) = metadata.snapshot().await
    {
        tracing::debug!(%error, "cannot take a metadata snapshot to free disk space");
    }
}

/// Shrinks the files of row engines. Returns what each shard's snapshot costs, and the room that there is for them.
fn prepare(server: &Server, shards: &[Arc<Shard>]) -> (Vec<Cost>, u64) {
    let reserve = server.log.reserve();
    let are_empty = shards.iter().all(|shard| shard.footprint().is_empty);
    // While the log waits for room, it would take the last of the reserve for itself.
    let is_sure = are_empty && server.log.is_stalled().is_none();
    let room_bytes = || reserve.lend(if is_sure { Purpose::Recovery } else { Purpose::Compaction });
    let (mut costs, mut reusable_bytes) = (Vec::new(), 0);
    for shard in shards {
        shard.shrink_files(room_bytes());
        let (footprint, status) = (shard.footprint(), shard.status());
        reusable_bytes += footprint.reusable_bytes;
        costs.push(if status.snapshot_index >= status.applied {
            Cost { written_bytes: 0, freed_bytes: 0 }
        } else {
            let written_bytes = footprint.snapshot_bytes + footprint.unwritten_bytes;
            Cost { written_bytes, freed_bytes: shard.stats.snapshot_bytes() }
        });
    }
    reserve.set_reusable(reusable_bytes);
    (costs, room_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshots_that_shrink_make_room_for_those_that_grow() {
        let costs =
            [(50, 10), (5, 60), (20, 0)].map(|(written_bytes, freed_bytes)| Cost { written_bytes, freed_bytes });
        assert_eq!(plan(&costs, 15), [1, 2, 0]);
        assert_eq!(plan(&costs, 14), [1], "the third would take room and free no log");
        assert!(plan(&costs, 4).is_empty());
    }
}

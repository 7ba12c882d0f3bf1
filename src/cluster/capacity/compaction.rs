//! Frees the disk that migrations leave occupied: their parts in the log, and the slots in the source's last snapshot.
//!
//! Left alone, both stay until clients have written as much again.

use std::sync::Arc;
use std::time::Duration;

use super::resources::Resources;
use super::snapshot_order::{self, Cost};
use super::state::Schedule;
use crate::cluster::node::ClusterNode;
use crate::cluster::plan::Purpose;
use crate::raft::Group;
use crate::runtime::{self, block_in_place};
use crate::shard::Shard;
use crate::types::LogIndex;
use crate::{clock, disk};

/// A compaction has to promise this fraction of the spare disk.
const GAIN_DIVISOR: u64 = 4;
/// The minimum gain of a compaction.
const GAIN_MIN_BYTES: u64 = 256 << 10;
/// After a compaction that has freed little, the next waits this many times as long as it took.
const PAUSE_FACTOR: u32 = 20;
/// The log deletes its segments within this time after a purge.
const PURGE_DELAY: Duration = Duration::from_millis(100);

/// Starts a compaction if it is worth its cost. Returns whether one is running.
pub(super) fn begin(node: &Arc<ClusterNode>, resources: &Resources, spare_bytes: u64) -> bool {
    let mut schedule = node.capacity.compaction.lock();
    match *schedule {
        Schedule::Running => return true,
        Schedule::After(instant) if clock::instant() < instant => return false,
        Schedule::Now | Schedule::After(_) => {}
    }
    let mut plan = Plan::of(node, resources);
    if plan.gain_bytes < GAIN_MIN_BYTES.max(spare_bytes / GAIN_DIVISOR) {
        return false;
    }
    *schedule = Schedule::Running;
    let (node, free_bytes) = (Arc::clone(node), resources.free.disk_bytes);
    runtime::spawn(async move {
        let begun = clock::instant();
        plan.run(&node).await;
        let freed_bytes = disk::free_bytes(&node.factory.dir).unwrap_or(0).saturating_sub(free_bytes);
        tracing::info!(freed_bytes, "compacted the log and the snapshots to make room for a migration");
        let has_helped = freed_bytes >= plan.gain_bytes / GAIN_DIVISOR;
        let pause = Schedule::After(clock::instant() + begun.elapsed() * PAUSE_FACTOR);
        *node.capacity.compaction.lock() = if has_helped { Schedule::Now } else { pause };
    });
    true
}

struct Plan {
    /// The replicas that take a snapshot.
    snapshots: Vec<(Arc<Shard>, Cost)>,
    gain_bytes: u64,
    /// All replicas take a snapshot, so that the whole log can go.
    frees_log: bool,
    /// The disk that no snapshot may take.
    margin_bytes: u64,
}

impl Plan {
    fn of(node: &ClusterNode, resources: &Resources) -> Self {
        let sized = resources.replicas.iter().filter_map(|(id, data)| {
            let shard = node.shard(*id)?;
            let cost =
                Cost { new_bytes: data.hash_bytes, old_bytes: shard.stats.snapshot_bytes(), log_before_bytes: 0 };
            Some((shard, cost))
        });
        let mut snapshots = Vec::from_iter(sized);
        let log = node.log.stats();
        // A segment goes only when all groups have a snapshot behind it, and these may be larger than what they replace.
        let log_gain_bytes = log.bytes.saturating_sub(snapshots.iter().map(|(_, cost)| cost.growth()).sum());
        snapshots.retain(|(_, cost)| log_gain_bytes > 0 || cost.shrinkage() > 0);
        Self {
            gain_bytes: log.spare_bytes
                + log_gain_bytes
                + snapshots.iter().map(|(_, cost)| cost.shrinkage()).sum::<u64>(),
            frees_log: log_gain_bytes > 0,
            margin_bytes: resources.room().margin(Purpose::Temporary).disk_bytes / 2,
            snapshots,
        }
    }

    async fn run(&mut self, node: &ClusterNode) {
        if self.frees_log
            && let Err(error) = block_in_place(|| node.log.seal_segment())
        {
            tracing::debug!(%error, "compaction failed to start a new log segment");
        }
        if let Some(metadata) = node.metadata()
            && let Err(error) = metadata.snapshot().await
        {
            tracing::debug!(%error, "compaction failed to snapshot the metadata");
        }
        release_log(node).await;
        self.take_snapshots(node).await;
        release_log(node).await;
    }

    /// The log must have been released, so that each replica keeps only what its last snapshot lacks.
    async fn take_snapshots(&mut self, node: &ClusterNode) {
        let room_bytes = || disk::free_bytes(&node.factory.dir)?.checked_sub(self.margin_bytes);
        block_in_place(|| {
            for (shard, cost) in &mut self.snapshots {
                cost.log_before_bytes = node.log.bytes_before(shard.id());
            }
        });
        snapshot_order::sort(&mut self.snapshots, room_bytes().unwrap_or(0));
        let mut has_log_to_release = false;
        for (shard, cost) in &self.snapshots {
            let fits = || room_bytes() >= Some(cost.new_bytes);
            if !fits() && std::mem::take(&mut has_log_to_release) {
                release_log(node).await;
            }
            if fits() {
                match shard.snapshot().await {
                    Ok(_) => has_log_to_release = true,
                    Err(error) => tracing::debug!(shard = shard.id().0, %error, "compaction failed to take a snapshot"),
                }
            }
        }
    }
}

/// Deletes the log that snapshots have replaced, also the tail that is usually kept for replicas that are a little behind.
pub async fn release_log(node: &ClusterNode) {
    let shards = node.shards.all();
    let groups: Vec<&Group> = shards.iter().map(|it| it.group()).chain(node.metadata().map(|it| it.group())).collect();
    for group in groups.into_iter().filter(|group| !group.sends_copies()) {
        let (status, unheard) = (group.status(), group.unheard());
        // A follower that answers would otherwise need a whole copy.
        let followers = status.matched.iter().filter(|(node, _)| !unheard.contains(node)).map(|(_, index)| *index);
        if let Some(index) = followers.fold(status.snapshot_index, Option::min) {
            // A group that has stopped reports that elsewhere.
            let _ = group.release(LogIndex(index)).await;
        }
    }
    tokio::time::sleep(PURGE_DELAY).await;
    block_in_place(|| node.log.drop_spares());
}

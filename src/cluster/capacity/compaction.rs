//! Frees the disk space that migrations leave occupied: the copied keys in the target's log, and the migrated slots in
//! the source's last snapshot or LSM tree.
//!
//! Otherwise that space would be freed only after clients have written as much data again.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::resources::Resources;
use super::snapshot_order::Cost;
use super::snapshot_round::{Choice, SnapshotRound};
use super::state::Schedule;
use crate::cluster::node::ClusterNode;
use crate::cluster::plan::Purpose;
use crate::runtime::block_in_place;
use crate::shard::{Shard, begin_reclaiming, disk_demand};
use crate::{clock, disk, runtime};

/// Unless it includes an LSM tree, a compaction's expected gain must be at least the spare disk space divided by this.
/// A compaction has freed little if it freed less than its expected gain divided by this.
const GAIN_DIVISOR: u64 = 4;
const GAIN_MIN_BYTES: u64 = 256 << 10;
/// After a compaction that freed little, pause for this multiple of its duration.
const PAUSE_FACTOR: u32 = 20;
const POLL: Duration = Duration::from_millis(100);
/// The longest wait for the LSM trees. Clients that keep deleting could keep them compacting forever.
const RECLAIM_WAIT_MAX: Duration = Duration::from_secs(60);

/// Starts a compaction if it is worth its cost. Returns whether one is running.
pub(super) fn begin(node: &Arc<ClusterNode>, resources: &Resources, spare_bytes: u64) -> bool {
    let mut schedule = node.capacity.compaction.lock();
    match *schedule {
        Schedule::Running => return true,
        Schedule::After(instant) if clock::instant() < instant => return false,
        Schedule::Now | Schedule::After(_) => {}
    }
    let plan = Plan::of(node, resources);
    if plan.trees.is_empty() && plan.gain_bytes < GAIN_MIN_BYTES.max(spare_bytes / GAIN_DIVISOR) {
        return false;
    }
    *schedule = Schedule::Running;
    node.capacity.has_migrated.store(false, Relaxed);
    let (node, free_bytes) = (Arc::clone(node), resources.free.disk_bytes);
    runtime::spawn(async move {
        let (begun, gain_bytes) = (clock::instant(), plan.gain_bytes);
        plan.run(&node).await;
        let freed_bytes = disk::free_bytes(&node.factory.dir).unwrap_or(0).saturating_sub(free_bytes);
        tracing::info!(freed_bytes, "compacted the log and the snapshots to make room for a migration");
        let has_helped = freed_bytes >= gain_bytes / GAIN_DIVISOR;
        let pause = Schedule::After(clock::instant() + begun.elapsed() * PAUSE_FACTOR);
        *node.capacity.compaction.lock() = if has_helped { Schedule::Now } else { pause };
    });
    true
}

struct Plan {
    snapshots: Vec<(Arc<Shard>, Cost)>,
    /// The replicas whose LSM trees should drop their deleted rows. The gain is unknown, so `gain_bytes` excludes it.
    trees: Vec<Arc<Shard>>,
    gain_bytes: u64,
    /// The disk space that snapshots must leave free.
    margin_bytes: u64,
}

impl Plan {
    fn of(node: &ClusterNode, resources: &Resources) -> Self {
        let sized = resources.replicas.iter().filter_map(|(id, data)| {
            let shard = node.shard(*id)?;
            let cost = Cost::new(data.hash_bytes, shard.stats.snapshot_bytes());
            Some((shard, cost))
        });
        let mut snapshots = Vec::from_iter(sized);
        let log = node.log.stats();
        // The log can be deleted only once every group has a new snapshot, so subtract what those snapshots grow by.
        let log_gain_bytes = log.bytes.saturating_sub(snapshots.iter().map(|(_, cost)| cost.growth()).sum());
        snapshots.retain(|(_, cost)| log_gain_bytes > 0 || cost.shrinkage() > 0);
        let is_due = node.capacity.has_migrated.load(Relaxed) && !node.log.reserve().has_plenty();
        let trees = resources.replicas.iter().filter(|(_, it)| is_due && it.is_mostly_lsm());
        Self {
            trees: trees.filter_map(|(id, _)| node.shard(*id)).collect(),
            gain_bytes: log.spare_bytes
                + log_gain_bytes
                + snapshots.iter().map(|(_, cost)| cost.shrinkage()).sum::<u64>(),
            margin_bytes: resources.room().margin(Purpose::Temporary).disk_bytes / 2,
            snapshots,
        }
    }

    async fn run(self, node: &ClusterNode) {
        let room_bytes = || disk::free_bytes(&node.factory.dir).unwrap_or(0).saturating_sub(self.margin_bytes);
        SnapshotRound::of(node).run(self.snapshots, Choice::Fitting, &room_bytes).await;
        block_in_place(|| self.trees.iter().for_each(|shard| begin_reclaiming(shard)));
        let (begun, demands) = (clock::instant(), || self.trees.iter().map(|shard| disk_demand(shard)));
        while begun.elapsed() < RECLAIM_WAIT_MAX && demands().any(|it| it.is_reclaiming && !it.is_failing) {
            tokio::time::sleep(POLL).await;
        }
    }
}

//! Takes snapshots and drops the log behind them, on a disk with little room: for a migration, a full disk or an idle node.

use std::sync::Arc;
use std::time::Duration;

use super::snapshot_order::{self, Cost};
use crate::cluster::metadata::Metadata;
use crate::cluster::node::ClusterNode;
use crate::raft::SharedLog;
use crate::runtime::block_in_place;
use crate::shard::Shard;
use crate::types::LogIndex;

/// The log deletes its segments within this time after a purge.
const PURGE_DELAY: Duration = Duration::from_millis(100);

/// The raft groups of a server, and the log that they share.
pub(crate) struct SnapshotRound<'a> {
    pub(crate) log: &'a SharedLog,
    pub(crate) shards: Vec<Arc<Shard>>,
    pub(crate) metadata: Option<&'a Arc<Metadata>>,
}

/// Which of the snapshots of a round are taken.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Choice {
    /// Each that fits when its turn comes. Their estimated sizes may be far too high.
    Fitting,
    /// Those that are sure to leave more room than there was.
    Gainful,
}

impl<'a> SnapshotRound<'a> {
    pub(super) fn of(node: &'a ClusterNode) -> Self {
        Self { log: &node.log, shards: node.shards.all(), metadata: node.metadata() }
    }

    /// `room_bytes` measures the disk, and may block.
    pub(crate) async fn run(
        &self,
        mut snapshots: Vec<(Arc<Shard>, Cost)>,
        choice: Choice,
        room_bytes: &(dyn Fn() -> u64 + Sync),
    ) {
        if choice == Choice::Fitting {
            self.seal_segment_for(&snapshots);
        }
        if let Some(metadata) = self.metadata
            && let Err(error) = metadata.snapshot().await
        {
            tracing::debug!(%error, "compaction failed to snapshot the metadata");
        }
        // Then each replica keeps only what its last snapshot lacks.
        self.release_log().await;
        let first_room_bytes = block_in_place(|| {
            for (shard, cost) in &mut snapshots {
                cost.log_before_bytes = self.log.bytes_before(shard.id());
            }
            room_bytes()
        });
        snapshot_order::sort(&mut snapshots, first_room_bytes);
        if choice == Choice::Gainful {
            snapshot_order::keep_gainful(&mut snapshots, first_room_bytes);
            self.seal_segment_for(&snapshots);
        }
        let mut has_log_to_release = false;
        for (shard, cost) in snapshots {
            let fits = || block_in_place(room_bytes) >= cost.new_bytes;
            if !fits() && std::mem::take(&mut has_log_to_release) {
                self.release_log().await;
            }
            if fits() {
                match shard.snapshot().await {
                    Ok(_) => has_log_to_release = true,
                    Err(error) => tracing::debug!(shard = shard.id().0, %error, "compaction failed to take a snapshot"),
                }
            }
        }
        self.release_log().await;
    }

    /// Ends the log's current segment, if no shard needs it after these snapshots.
    fn seal_segment_for(&self, snapshots: &[(Arc<Shard>, Cost)]) {
        let is_chosen = |shard| snapshots.iter().any(|(chosen, _)| Arc::ptr_eq(chosen, shard));
        if self.shards.iter().all(|it| is_chosen(it) || it.status().snapshot_index >= it.status().applied)
            && let Err(error) = block_in_place(|| self.log.seal_segment())
        {
            tracing::debug!(%error, "compaction failed to start a new log segment");
        }
    }

    async fn release_log(&self) {
        let groups = Vec::from_iter(self.shards.iter().map(|it| it.group()).chain(self.metadata.map(|it| it.group())));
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
        block_in_place(|| self.log.drop_spares());
    }
}

/// Deletes the log that snapshots have replaced, also the tail that is usually kept for replicas that are a little behind.
pub async fn release_log(node: &ClusterNode) {
    SnapshotRound::of(node).release_log().await;
}

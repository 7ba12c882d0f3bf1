//! Takes snapshots and purges the log up to them, within limited disk space: for migrations, full disks and idle nodes.

use std::sync::Arc;
use std::time::Duration;

use super::snapshot_order::{self, Cost};
use crate::cluster::metadata::Metadata;
use crate::cluster::node::ClusterNode;
use crate::raft::SharedLog;
use crate::runtime::block_in_place;
use crate::shard::Shard;
use crate::types::LogIndex;

/// How long to wait after a purge for the log to delete its segments.
const PURGE_DELAY: Duration = Duration::from_millis(100);

pub(crate) struct SnapshotRound<'a> {
    pub(crate) log: &'a SharedLog,
    pub(crate) shards: Vec<Arc<Shard>>,
    pub(crate) metadata: Option<&'a Arc<Metadata>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Choice {
    /// Takes each snapshot that fits in the free space at that moment. For size estimates that may be far too high.
    Fitting,
    /// Takes only as many snapshots as are estimated to increase the free space.
    Gainful,
}

impl<'a> SnapshotRound<'a> {
    pub(super) fn of(node: &'a ClusterNode) -> Self {
        Self { log: &node.log, shards: node.shards.all(), metadata: node.metadata() }
    }

    /// Takes the snapshots and purges the log. `room_bytes` returns the usable disk space, and may block.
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
        // Purge first, so that each replica's log holds only the entries after its last snapshot.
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

    /// Seals the log's current segment if no shard will need it after these snapshots.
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
            // Keep the entries that responsive followers still lack, or they would need a full snapshot.
            let followers = status.matched.iter().filter(|(node, _)| !unheard.contains(node)).map(|(_, index)| *index);
            if let Some(index) = followers.fold(status.snapshot_index, Option::min) {
                // Fails if the group has stopped, which is reported elsewhere.
                let _ = group.release(LogIndex(index)).await;
            }
        }
        tokio::time::sleep(PURGE_DELAY).await;
        block_in_place(|| self.log.drop_spares());
    }
}

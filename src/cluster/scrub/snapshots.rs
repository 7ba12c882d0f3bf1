//! Verifies the snapshot files that a restart would read, and replaces corrupt ones while the state is still in memory.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::messages::{Request, send};
use crate::cluster::metadata::{METADATA_GROUP, Metadata, MetadataError, Transaction};
use crate::cluster::node::ClusterNode;
use crate::ordered::VecMap;
use crate::raft::{Group, Role, SnapshotError, snapshot};
use crate::runtime;
use crate::shard::Shard;
use crate::stats::Counters;
use crate::stats::scrub::Topic;
use crate::types::ShardId;

/// The timeout for committing a no-op entry to a cluster's metadata.
const ADVANCE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
enum ReplaceError {
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

#[derive(Clone)]
pub(super) enum Owner {
    Shard(Arc<Shard>),
    Metadata(Arc<Metadata>, PathBuf),
}

impl Owner {
    fn group(&self) -> &Group {
        match self {
            Self::Shard(shard) => shard.group(),
            Self::Metadata(metadata, _) => metadata.group(),
        }
    }

    fn dir(&self) -> &Path {
        match self {
            Self::Shard(shard) => shard.recovery.dir(),
            Self::Metadata(_, dir) => dir,
        }
    }

    fn is_stopped(&self) -> bool {
        self.group().leadership().borrow().role == Role::Stopped
    }

    fn snapshot_index(&self) -> Option<u64> {
        self.group().status().snapshot_index
    }

    /// Commits a no-op entry, because a group cannot take a second snapshot at the same index.
    async fn advance(&self, node: Option<&ClusterNode>) {
        let nothing = || Transaction::new(None, Vec::new());
        match (self, node) {
            (Self::Shard(shard), None) => shard.apply_all().await,
            (Self::Shard(shard), Some(node)) => {
                if let Some(leader) = shard.leader() {
                    send(node, leader, Request::Advance(shard.id())).await;
                }
            }
            // Ignore failures: the next repair attempt retries.
            (Self::Metadata(metadata, _), None) => drop(metadata.transact(nothing()).await),
            (Self::Metadata(..), Some(node)) => drop(node.commit(nothing(), Instant::now() + ADVANCE_TIMEOUT).await),
        }
    }

    async fn take_snapshot(&self) -> Result<(), ReplaceError> {
        match self {
            Self::Shard(shard) => shard.snapshot().await.map(drop).map_err(ReplaceError::from),
            Self::Metadata(metadata, _) => metadata.snapshot().await.map_err(ReplaceError::from),
        }
    }
}

/// The log index of each group's corrupt snapshot, if it has one.
#[derive(Default)]
pub(super) struct DamagedSnapshots(Mutex<VecMap<ShardId, u64>>);

impl DamagedSnapshots {
    pub(super) async fn verify(&self, owner: &Owner, counters: &Arc<Counters>) {
        let Some(index) = owner.snapshot_index() else { return };
        let (read, paced) = (owner.clone(), Arc::clone(counters));
        let verify = move || {
            // Stop if the snapshot is replaced, because reading it would keep the deleted file on disk.
            let is_cancelled = || read.is_stopped() || read.snapshot_index() != Some(index);
            snapshot::verify_paced(read.dir(), index, &mut |bytes| paced.scrub.pace(bytes, is_cancelled))
        };
        let Ok(Err(error)) = runtime::run_blocking(verify).await else { return };
        let id = owner.group().id();
        if owner.is_stopped() || owner.snapshot_index() != Some(index) {
            return;
        }
        if !error.is_damage() {
            tracing::warn!(shard = id.0, %error, "the scrub cannot read a snapshot; retrying in the next pass");
            return;
        }
        let group = if id == METADATA_GROUP { "the metadata".to_owned() } else { format!("shard {}", id.0) };
        let text =
            format!("a file of {group} is damaged ({error}); do not restart before a new snapshot has replaced it");
        counters.scrub.set_problem(id, Topic::Snapshot, Some(text));
        self.0.lock().insert(id, index);
    }

    pub(super) fn retain(&self, is_here: impl Fn(ShardId) -> bool) {
        self.0.lock().retain(|id, _| is_here(*id));
    }

    /// Makes one attempt to replace a group's snapshot, if it is corrupt.
    pub(super) async fn repair(&self, owner: &Owner, node: Option<&ClusterNode>, counters: &Counters) {
        let id = owner.group().id();
        let Some(damaged) = self.0.lock().get(&id).copied() else { return };
        if owner.snapshot_index() == Some(damaged) {
            if owner.group().status().applied <= Some(damaged) {
                owner.advance(node).await;
            }
            if let Err(error) = owner.take_snapshot().await {
                tracing::debug!(shard = id.0, %error, "a damaged snapshot cannot be replaced yet");
            }
        }
        if owner.snapshot_index() != Some(damaged) {
            tracing::warn!(shard = id.0, "a new snapshot has replaced the damaged one");
            self.0.lock().remove(&id);
            counters.scrub.set_problem(id, Topic::Snapshot, None);
        }
    }
}

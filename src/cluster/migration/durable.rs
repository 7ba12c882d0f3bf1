//! Has a majority of a shard's voters sync their logs.
//!
//! With `appendfsync everysec`, a shard may lose its last second of writes in a power loss. That second must not contain a step
//! which another shard has acted on: a slot would have two owners, or none.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::error::MigrationError;
use super::messages::{Message, Reply, TIMEOUT, send};
use crate::bus::Class;
use crate::cluster::node::ClusterNode;
use crate::runtime;
use crate::shard::Shard;
use crate::shard::slots::Answer;
use crate::types::NodeId;

/// Pause between two looks at what a voter has.
const LOOK: Duration = Duration::from_millis(1);

/// Returns when all that this leader has applied is on the disks of a majority.
pub(in crate::cluster) async fn sync_majority(node: &ClusterNode, shard: &Shard) -> Result<(), MigrationError> {
    // Under the store's lock, an entry is applied whole or not at all.
    let index = {
        let _store = shard.replica();
        shard.applied_index().0
    };
    let syncing = async {
        let mut status = shard.status();
        while status.is_changing {
            tokio::time::sleep(LOOK).await;
            status = shard.status();
        }
        let mut lacking = status.voters.len() / 2 + 1;
        let mut voters: FuturesUnordered<_> = status.voters.iter().map(|it| sync(node, shard, *it, index)).collect();
        while lacking > 0 {
            lacking -= usize::from(voters.next().await?);
        }
        Some(())
    };
    let synced = tokio::time::timeout(TIMEOUT, syncing).await.ok().flatten();
    synced.ok_or_else(|| MigrationError::NotSynced(shard.id().0))
}

async fn sync(node: &ClusterNode, shard: &Shard, voter: NodeId, index: u64) -> bool {
    if voter == node.number {
        return sync_here(node, shard, index).await.is_ok();
    }
    // Only the leader knows that the voter's entries are its own.
    while shard.status().matched.get(&voter).copied().flatten() < Some(index) {
        tokio::time::sleep(LOOK).await;
    }
    let reply = send(node, (voter, shard.id()), Class::Forward, &Message::Sync { index }, Bytes::new()).await;
    matches!(reply, Ok(Reply::Answer(Answer::Done)))
}

/// Syncs this node's log, which has to reach an entry of the shard.
pub(super) async fn sync_here(node: &ClusterNode, shard: &Shard, index: u64) -> Result<(), MigrationError> {
    if shard.status().untrusted || node.log.view(shard.id()).last_index().is_none_or(|last| last.0 < index) {
        return Err(MigrationError::EntryMayBeLost);
    }
    let log = std::sync::Arc::clone(&node.log);
    let synced = runtime::run_blocking(move || log.sync()).await?;
    synced.map_err(MigrationError::from)
}

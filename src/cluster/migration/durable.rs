//! Makes a majority of a shard's voters fsync their logs.
//!
//! With `appendfsync everysec`, a shard may lose its last second of writes in a power loss. That second must not
//! contain a step that another shard has acted on, or a slot would have two owners or none.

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

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Returns once every entry that this leader has applied is durable on a majority.
pub(in crate::cluster) async fn sync_majority(node: &ClusterNode, shard: &Shard) -> Result<(), MigrationError> {
    // Take the store's lock, so that no entry is partly applied.
    let index = {
        let _store = shard.replica();
        shard.applied_index().0
    };
    let syncing = async {
        let mut status = shard.status();
        while status.is_changing {
            tokio::time::sleep(POLL_INTERVAL).await;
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
    // Wait for the match index first: only the leader can tell that the voter's entries match its own.
    while shard.status().matched.get(&voter).copied().flatten() < Some(index) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let reply = send(node, (voter, shard.id()), Class::Forward, &Message::Sync { index }, Bytes::new()).await;
    matches!(reply, Ok(Reply::Answer(Answer::Done)))
}

/// Fsyncs this node's log. Fails unless the log has the shard's entries up to `index`.
pub(super) async fn sync_here(node: &ClusterNode, shard: &Shard, index: u64) -> Result<(), MigrationError> {
    if shard.status().untrusted || node.log.view(shard.id()).last_index().is_none_or(|last| last.0 < index) {
        return Err(MigrationError::EntryMayBeLost);
    }
    let log = std::sync::Arc::clone(&node.log);
    let synced = runtime::run_blocking(move || log.sync()).await?;
    synced.map_err(MigrationError::from)
}

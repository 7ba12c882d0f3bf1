//! Bootstraps the raft groups of new shards.
//!
//! A group is bootstrapped (*founded*) once, by the node that holds its first replica. The metadata records this, so
//! that a replica that has lost all its data does not bootstrap the group again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::Instant;

use crate::cluster::metadata::Transaction;
use crate::cluster::metadata::state::{ClusterState, founded_name};
use crate::cluster::node::ClusterNode;
use crate::ordered::IntoTree;
use crate::raft::MembershipError;
use crate::runtime;
use crate::types::ShardId;

const RECORD_FOUNDED_TIMEOUT: Duration = Duration::from_secs(5);

/// Bootstraps the new groups whose first replica is on this node. Returns the errors.
pub(super) async fn found_groups(node: &ClusterNode, state: &ClusterState) -> Vec<String> {
    let mut troubles = Vec::new();
    // A single-replica shard whose log was deleted is bootstrapped again, because no other node can have the group.
    let is_new = |id: &ShardId| !state.founded.contains(id) || state.holders(*id).len() == 1;
    for (id, record) in state.shards.iter().filter(|(id, _)| is_new(id)) {
        let Some(shard) = node.shard(*id).filter(|_| record.replicas.first() == Some(&node.number)) else { continue };
        if shard.status().voters.is_empty() {
            let members = record.replicas.iter().copied();
            let members =
                members.filter_map(|number| Some((number, state.nodes.get(&number)?.bus_address()))).into_map();
            match shard.group().initialize(&members).await {
                Ok(()) | Err(MembershipError::Initialized) => {}
                Err(error) => troubles.push(format!("shard {}: {error}", id.0)),
            }
        }
    }
    troubles
}

pub(super) fn record_founded(node: &Arc<ClusterNode>, state: &ClusterState) {
    let leads = |id: &ShardId| node.shard(*id).is_some_and(|shard| shard.leads());
    let new: BTreeSet<ShardId> =
        state.shards.keys().copied().filter(|id| !state.founded.contains(id) && leads(id)).into_set();
    let Some(metadata) = node.metadata().cloned().filter(|_| !new.is_empty()) else { return };
    if node.controller.is_recording_founded.swap(true, Relaxed) {
        return;
    }
    let changes: Vec<_> = new.iter().map(|id| (founded_name(*id), Some(Vec::new()))).collect();
    let node = Arc::clone(node);
    runtime::spawn(async move {
        let deadline = Instant::now() + RECORD_FOUNDED_TIMEOUT;
        if let Err(error) = node.commit(Transaction::new(None, changes), deadline).await {
            tracing::debug!(%error, "cannot record new shards in the metadata; will retry");
        }
        // Wait for the local metadata to show the change, so that the next round does not commit it again.
        let is_here = |state: &Arc<ClusterState>| new.is_subset(&state.founded);
        let _ = tokio::time::timeout_at(deadline, metadata.watch().wait_for(is_here)).await;
        node.controller.is_recording_founded.store(false, Relaxed);
    });
}

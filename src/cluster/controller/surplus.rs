//! Deletes the replicas that are no longer assigned to this node.
//!
//! The local metadata may be stale, and a replica that moved away may have moved back. So the shard's leader must first
//! confirm that the replica is not needed, unless the shard is retired and so never comes back.

use std::io;
use std::sync::Arc;

use super::membership;
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::ClusterNode;
use crate::fail_point::FailPoint;
use crate::raft::rebuild;
use crate::runtime;
use crate::types::ShardId;

/// Registers the replicas in the data directory, including any that were reassigned while the node was down.
pub(in crate::cluster) fn find_stored(node: &ClusterNode) -> io::Result<()> {
    node.factory.stored()?.into_iter().for_each(|id| node.closed.note(id));
    Ok(())
}

/// Starts background tasks to delete the surplus replicas that are due.
pub(in crate::cluster) fn follow(node: &Arc<ClusterNode>, state: &ClusterState) {
    for id in node.closed.known() {
        if !node.keeps(state, id) && node.closed.begin(id) {
            runtime::spawn(delete(Arc::clone(node), id));
        }
    }
}

async fn may_delete(node: &ClusterNode, id: ShardId) -> bool {
    let is_surplus = node.state().is_some_and(|state| state.is_retired(id))
        || membership::ask_leader(node, id).await.is_some_and(|membership| !membership.is_needed);
    is_surplus && !node.is_ending()
}

async fn delete(node: Arc<ClusterNode>, id: ShardId) {
    if !may_delete(&node, id).await {
        return node.closed.keep(id);
    }
    FailPoint::LeaverAsked.reach();
    let open = node.shards.remove(id);
    node.closed.changed.notify_one();
    if let Some(shard) = open {
        shard.close().await;
        // Check again: while the replica was open, a new move could have made it a voter.
        if !may_delete(&node, id).await {
            return node.closed.keep(id);
        }
    }
    match rebuild::remove_replica(&node.log, id, &node.factory.dir_of(id)).await {
        Ok(()) => {
            tracing::info!(shard = id.0, "deleted a replica that was moved to another node or retired");
            node.closed.forget(id);
        }
        Err(error) => {
            if node.closed.failed(id, &format!("it has moved to another node, but cannot be deleted here: {error}")) {
                tracing::error!(shard = id.0, %error, "cannot delete a replica that has moved to another node");
            }
        }
    }
}

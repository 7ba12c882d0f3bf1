//! Deletes the replicas that this node is not to keep any more.
//!
//! A node's copy of the metadata may be old, and a replica that has moved away may have come back. So the node asks the shard's
//! leader, and deletes only after an explicit no. A retired shard has no leader, and needs none: it never comes back.

use std::io;
use std::sync::Arc;

use super::membership;
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::ClusterNode;
use crate::fail_point::FailPoint;
use crate::raft::rebuild;
use crate::runtime;
use crate::types::ShardId;

/// Takes note of the replicas in the data directory, among them those that the metadata gave away while the node was down.
pub(in crate::cluster) fn find_stored(node: &ClusterNode) -> io::Result<()> {
    node.factory.stored()?.into_iter().for_each(|id| node.closed.note(id));
    Ok(())
}

/// Begins to delete the surplus replicas that are due. Returns at once.
pub(in crate::cluster) fn follow(node: &Arc<ClusterNode>, state: &ClusterState) {
    for id in node.closed.known() {
        if !node.keeps(state, id) && node.closed.begin(id) {
            runtime::spawn(delete(Arc::clone(node), id));
        }
    }
}

async fn may_go(node: &ClusterNode, id: ShardId) -> bool {
    let is_surplus = node.state().is_some_and(|state| state.is_retired(id))
        || membership::ask_leader(node, id).await.is_some_and(|membership| !membership.is_needed);
    is_surplus && !node.is_ending()
}

async fn delete(node: Arc<ClusterNode>, id: ShardId) {
    if !may_go(&node, id).await {
        return node.closed.keep(id);
    }
    FailPoint::LeaverAsked.reach();
    let open = node.shards.remove(id);
    node.closed.changed.notify_one();
    if let Some(shard) = open {
        shard.close().await;
        // As long as it was open, a new move could have made it a voter again.
        if !may_go(&node, id).await {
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

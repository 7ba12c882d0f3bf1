//! One feature level for all nodes; `crate::level` says what that is.
//!
//! The leader of the metadata raises the level when the builds of all nodes know a higher one, as they say in the greeting of the
//! bus. Two steps keep a build that does not know it from ever meeting what came with it:
//!
//! 1. Every node notes the new level in its data directory, which an older build refuses to open from then on.
//! 2. The new level is committed to the metadata, and each node enforces it when it learns of that.
//!
//! So as long as one node runs the old build, every node can go back to that.

use super::error::SharedError;
use super::old_encodings;
use crate::cluster::metadata::state::{ClusterState, level_value};
use crate::cluster::metadata::{MetadataError, Transaction};
use crate::cluster::node::{ClusterNode, ask};
use crate::level::Level;
use crate::runtime::join_all;
use crate::types::NodeId;

impl ClusterNode {
    /// The newest feature level that a node's build knows; `None` while there is no connection to it.
    pub(in crate::cluster) fn newest_level_of(&self, node: NodeId) -> Option<Level> {
        if node == self.number { Some(Level::newest()) } else { self.bus.newest_level_of(node) }
    }

    /// The newest level that all nodes know, if it is not in force yet.
    pub(in crate::cluster) fn next_level(&self, state: &ClusterState) -> Option<Level> {
        let common = state.nodes.keys().map(|&node| self.newest_level_of(node)).min().flatten();
        common.filter(|&common| common > state.level)
    }

    /// The nodes because of which the newest level that this build knows is not in force, and the newest that they know.
    pub fn held_back_by(&self, state: &ClusterState) -> Vec<(NodeId, Option<Level>)> {
        if state.level >= Level::newest() {
            return Vec::new();
        }
        let all = state.nodes.keys().map(|&node| (node, self.newest_level_of(node)));
        all.filter(|&(_, newest)| newest < Some(Level::newest())).collect()
    }
}

/// Enforces the level of the metadata here.
pub(in crate::cluster) async fn follow(node: &ClusterNode, state: &ClusterState) -> Result<(), SharedError> {
    if !state.level.is_in_force() {
        // It was not asked to before if it has lost its directory since, or came later.
        node.require_level(state.level).await?;
        state.level.enforce();
    }
    Ok(())
}

/// Where this node leads the metadata, raises the level when all nodes know a higher one.
pub(in crate::cluster) async fn raise(node: &ClusterNode, state: &ClusterState) -> Result<(), SharedError> {
    let leading = node.metadata().filter(|metadata| metadata.group().read_gate());
    let Some((metadata, level)) = leading.zip(node.next_level(state)) else { return Ok(()) };
    // A node with data of 0.6.0 refuses even the present level until its memory check has passed. The others must stay able to roll back.
    if state.level == Level::SEARCH && require_everywhere(node, state, state.level).await.is_err() {
        return Ok(());
    }
    let Some(mut changes) = old_encodings::adoption(node, state, level).await? else { return Ok(()) };
    require_everywhere(node, state, level).await?;
    let (name, value) = level_value(level);
    changes.push((name, Some(value)));
    // Not if a node was added or a setting was changed meanwhile.
    match metadata.transact_with_timeout(Transaction::new(Some(state.epoch), changes)).await {
        Ok(()) => tracing::info!(%level, "feature level raised: all nodes support it"),
        Err(MetadataError::Conflict | MetadataError::NotLeader { .. }) => {}
        Err(error) => return Err(SharedError::LevelNotCommitted(level, error)),
    }
    Ok(())
}

async fn require_everywhere(node: &ClusterNode, state: &ClusterState, level: Level) -> Result<(), SharedError> {
    let asking = state.nodes.keys().map(|&other| async move {
        let asked = node.ask(other, &ask::Question::RequireLevel(level.0)).await;
        asked.map_err(|why| SharedError::LevelWaits(level, other.0, why))
    });
    join_all(asking).await.into_iter().try_for_each(|answer| answer.map(drop))
}

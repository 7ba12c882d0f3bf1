//! The cluster-wide feature level; see `crate::level`.
//!
//! The metadata leader raises the level once all nodes support a higher one, which they announce in the bus handshake.
//! Two steps ensure that an older build never sees the new level's formats:
//!
//! 1. Every node records the new level in its data directory, which older builds then refuse to open.
//! 2. The new level is committed to the metadata, and each node activates it when it sees the change.
//!
//! So as long as one node runs the old build, every node can be rolled back to it.

use super::error::SharedError;
use crate::cluster::legacy;
use crate::cluster::metadata::state::{ClusterState, level_value};
use crate::cluster::metadata::{MetadataError, Transaction};
use crate::cluster::node::errors::NodeError;
use crate::cluster::node::{ClusterNode, ask};
use crate::datadir;
use crate::level::Level;
use crate::runtime::{self, join_all};
use crate::types::NodeId;

impl ClusterNode {
    /// Returns the highest feature level that a node supports, or `None` while it is not connected.
    pub(in crate::cluster) fn newest_level_of(&self, node: NodeId) -> Option<Level> {
        if node == self.number { Some(Level::newest()) } else { self.bus.newest_level_of(node) }
    }

    /// Returns the highest level that all nodes support, if it is not active yet.
    pub(in crate::cluster) fn next_level(&self, state: &ClusterState) -> Option<Level> {
        let common = state.nodes.keys().map(|&node| self.newest_level_of(node)).min().flatten();
        common.filter(|&common| common > state.level)
    }

    /// The nodes that keep this node's highest level from becoming active, each with the highest that it supports.
    /// Includes the nodes that are not connected, with `None`.
    pub(crate) fn held_back_by(&self, state: &ClusterState) -> Vec<(NodeId, Option<Level>)> {
        if state.level >= Level::newest() {
            return Vec::new();
        }
        let all = state.nodes.keys().map(|&node| (node, self.newest_level_of(node)));
        all.filter(|&(_, newest)| newest < Some(Level::newest())).collect()
    }
}

pub(in crate::cluster) async fn follow(node: &ClusterNode, state: &ClusterState) -> Result<(), SharedError> {
    if state.level >= Level::LAST_RELEASE && node.bus.note_current_level() {
        let dir = node.factory.dir.clone();
        let removal = runtime::run_blocking(move || datadir::set_marker(&dir, datadir::UPGRADING, false));
        removal.await.map_err(NodeError::from)?.map_err(NodeError::from)?;
    }
    if state.level > Level::in_force() {
        // Record the level here too, in case this node joined later or has lost its directory since.
        node.require_level(state.level).await?;
        state.level.enforce();
    }
    Ok(())
}

pub(in crate::cluster) async fn raise(node: &ClusterNode, state: &ClusterState) -> Result<(), SharedError> {
    let leading = node.metadata().filter(|metadata| metadata.group().read_gate());
    let Some((metadata, level)) = leading.zip(node.next_level(state)) else { return Ok(()) };
    let adopted = legacy::encodings::adoption(node, state).await;
    let Some(mut changes) = adopted.map_err(|(other, why)| SharedError::LevelWaits(level, other.0, why))? else {
        return Ok(());
    };
    require_everywhere(node, state, level).await?;
    let (name, value) = level_value(level);
    changes.push((name, Some(value)));
    // The epoch check fails if a node was added or a setting changed in the meantime.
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

//! Changes of the scripts and libraries in the metadata, which every node has before their client is answered.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, timeout};

use super::metadata::Transaction;
use super::node::ClusterNode;
use super::services;

/// How long a change waits for another node.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(1);

/// Answers when this node has all that was committed.
pub(super) fn serve(node: &Arc<ClusterNode>) {
    node.bus.serve(services::CATCH_UP, node.handler(|node, _, ()| async move { node.current_epoch().await }));
}

impl ClusterNode {
    /// Waits until this node has every change that was committed before the call.
    ///
    /// # Errors
    /// In words.
    pub async fn current_epoch(&self) -> Result<u64, String> {
        Ok(self.current_state().await?.epoch)
    }

    /// Commits a transaction, and waits until the nodes that answer have it. Answers false after a conflict.
    ///
    /// # Errors
    /// In words; the outcome is unknown then.
    pub async fn commit_everywhere(&self, transaction: Transaction, deadline: Instant) -> Result<bool, String> {
        if !self.commit(transaction, deadline).await? {
            return Ok(false);
        }
        let state = self.current_state().await?;
        let others = state.nodes.keys().copied().filter(|&other| other != self.number && self.is_connected(other));
        let asking: Vec<_> =
            others.map(|other| timeout(SPREAD_TIMEOUT, self.call::<(), u64>(other, services::CATCH_UP, &()))).collect();
        // The others get it when they are back.
        join_all(asking).await;
        Ok(true)
    }
}

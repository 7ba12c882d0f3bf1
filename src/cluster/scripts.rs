//! SCRIPT and FUNCTION across nodes: every node has a change before its client is answered, and a KILL finds its script.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, timeout};

use super::metadata::Transaction;
use super::node::ClusterNode;
use super::services;
use crate::stats::scripts::Kill;

/// How long a change waits for another node.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(1);

/// Answers the other nodes.
pub(super) fn serve(node: &Arc<ClusterNode>) {
    node.bus.serve(services::CATCH_UP, node.handler(|node, _, ()| async move { node.current_epoch().await }));
    let kill = node.handler(|node, _, is_function| async move { Ok(node.factory.counters.scripts.kill(is_function)) });
    node.bus.serve(services::KILL_SCRIPT, kill);
}

impl ClusterNode {
    /// Asks one node after the other until one ends a script: a script runs where its shard is, not where its client is.
    pub async fn kill_script_elsewhere(&self, is_function: bool) -> Kill {
        let mut outcome = Kill::NotBusy;
        let Some(state) = self.state() else { return outcome };
        for &other in state.nodes.keys() {
            if outcome != Kill::Done && other != self.number && self.is_connected(other) {
                outcome = outcome.max(self.call(other, services::KILL_SCRIPT, &is_function).await.unwrap_or(outcome));
            }
        }
        outcome
    }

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

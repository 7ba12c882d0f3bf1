//! Metadata changes that all reachable nodes apply before the client gets its reply: settings, scripts and libraries.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::levels;
use crate::bus::Handler;
use crate::cluster::metadata::Transaction;
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::errors::NodeError;
use crate::cluster::node::subscriber::Subscriber;
use crate::cluster::node::{ClusterNode, services};
use crate::runtime::join_all;

/// How long a change waits for another node.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_millis(20);

/// Registers a service that responds once this node has all committed metadata, and has applied its level and settings.
pub(in crate::cluster) fn serve(node: &Arc<ClusterNode>, server: Weak<dyn Subscriber>) {
    let weak = Arc::downgrade(node);
    let handler: Handler = Arc::new(move |_| {
        let both = weak.upgrade().zip(server.upgrade());
        Box::pin(async move {
            let (node, server) = both.ok_or("the node is shutting down")?;
            let asked = Arc::clone(&node);
            let catching_up = async move {
                let state = asked.current_state().await.map_err(|error| error.to_string())?;
                levels::follow(&asked, &state).await.map_err(|error| error.to_string())?;
                asked.apply_change(&*server).await.map(|()| Vec::new().into()).map_err(|error| error.to_string())
            };
            node.on_workers(catching_up).await
        })
    });
    node.bus.serve(services::CATCH_UP, handler);
}

impl ClusterNode {
    /// Waits for all metadata changes committed so far, and returns the metadata's epoch. Fails without a leader.
    pub(crate) async fn current_epoch(&self) -> Result<u64, NodeError> {
        Ok(self.current_state().await?.epoch)
    }

    /// Commits a transaction, and waits until all responding nodes have applied it. Returns `false` after a conflict,
    /// which may be with an earlier attempt of this transaction. Fails at the deadline; the outcome is then unknown.
    pub(crate) async fn commit_everywhere(
        &self,
        transaction: Transaction,
        deadline: Instant,
    ) -> Result<bool, NodeError> {
        if !self.commit(transaction, deadline).await? {
            return Ok(false);
        }
        let state = loop {
            match self.current_state().await {
                Err(_) if Instant::now() < deadline => sleep(RETRY).await,
                last => break last?,
            }
        };
        self.wait_for_peers_to_apply(&state).await;
        Ok(true)
    }

    /// Waits until the other responding nodes have applied all committed changes.
    pub(in crate::cluster) async fn wait_for_peers_to_apply(&self, state: &ClusterState) {
        let others = state.nodes.keys().copied().filter(|&other| other != self.number && self.is_connected(other));
        let asking: Vec<_> =
            others.map(|other| timeout(SPREAD_TIMEOUT, self.call::<(), ()>(other, services::CATCH_UP, &()))).collect();
        // Ignore failures: an unreachable node catches up when it returns.
        join_all(asking).await;
    }
}

//! Delays a publisher's reply until the nodes that the reply counts have the message, so that a crash cannot lose it.
//!
//! The wait is bounded, and a node that has exceeded the bound is not waited for until it has caught up. PUBLISH leaves
//! such a node out of its count. The count in a script or block is fixed beforehand, so the sender also tells the other
//! nodes which node is late. If the sender then fails, they make the late node disconnect its subscribers.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::cluster::node::ClusterNode;
use crate::level::Level;
use crate::pubsub::Peer;
use crate::runtime::join_all;
use crate::types::NodeId;

/// How long a reply waits for a node to confirm its messages.
pub(super) const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the reply to a script or block waits while no other node confirms anything.
const ISOLATION_MAX: Duration = Duration::from_secs(5);
/// How often a wait checks that its peer is still connected.
const CONNECTION_CHECK: Duration = Duration::from_millis(50);

impl ClusterNode {
    /// Waits until the nodes for which `is_counted` holds have the messages that were counted for them. Returns the
    /// nodes that have not confirmed them.
    pub(crate) async fn confirm_messages(&self, is_counted: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        let mut peers = self.factory.pubsub.unconfirmed_peers();
        peers.retain(|&(id, _)| is_counted(id));
        if peers.is_empty() {
            return Vec::new();
        }
        let confirmed = join_all(Vec::from_iter(peers.iter().map(|(id, peer)| self.confirm(*id, peer)))).await;
        peers.iter().zip(confirmed).filter(|(_, is_confirmed)| !is_confirmed).map(|((id, _), _)| *id).collect()
    }

    /// Waits until a crash of this node cannot lose the messages of scripts and blocks unnoticed. Returns false if that
    /// is impossible, because no other node responds.
    pub(crate) async fn secure_messages(&self) -> bool {
        let (pubsub, deadline) = (&self.factory.pubsub, Instant::now() + ISOLATION_MAX);
        let mut late = self.confirm_messages(|_| true).await;
        if late.is_empty() || !Level::CONFIRMED_MESSAGES.is_in_force() {
            return true;
        }
        loop {
            late.iter().for_each(|&id| pubsub.report_late(id));
            late = self.confirm_messages(|_| true).await;
            let has_witness = pubsub.peers().keys().any(|id| !late.contains(id) && self.is_connected(*id));
            if has_witness || Instant::now() >= deadline {
                return has_witness;
            }
            sleep(CONNECTION_CHECK).await;
        }
    }

    async fn confirm(&self, id: NodeId, peer: &Peer) -> bool {
        let disconnected = async {
            while self.is_connected(id) {
                sleep(CONNECTION_CHECK).await;
            }
        };
        tokio::select! {
            biased;
            is_confirmed = peer.queue.until_confirmed(Instant::now() + CONFIRM_TIMEOUT) => is_confirmed,
            () = disconnected => false,
        }
    }
}

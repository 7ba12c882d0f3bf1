//! Disconnects subscribers that may have missed messages (see `pubsub::gaps`), in the cases that no send queue can
//! detect: the messages were never sent, or cannot reach this node.

use std::sync::Arc;
use std::time::Duration;

use super::clients::live_peers;
use crate::cluster::node::ClusterNode;
use crate::command::events::EventFilter;
use crate::pubsub::{Channels, Gap, Missed};
use crate::settings::Setting;

const ROUND: Duration = Duration::from_millis(500);
/// Subscribers are disconnected after this many consecutive checks that find no majority of the nodes reachable. Checks
/// are counted instead of time, so that a suspension of this process counts only once.
const CUT_OFF_ROUNDS: u32 = 20;

impl ClusterNode {
    /// Makes all nodes disconnect the subscribers that may have missed a message or notification from a failed node.
    pub fn report_unsent(&self, channels: &Channels) {
        let (pubsub, gap) = (&self.factory.pubsub, Gap::until_now(Missed::Events));
        if !channels.0.is_empty() {
            pubsub.report_unsent(channels);
        }
        if self.has_notifications() {
            pubsub.close_subscribers(gap, "a leader failed while publishing");
            pubsub.peers().values().for_each(|peer| peer.queue.note_gap(gap));
        }
    }

    fn has_notifications(&self) -> bool {
        EventFilter::parse(&self.factory.settings.string(Setting::NotifyKeyspaceEvents)).is_on()
    }
}

pub(super) async fn watch(node: Arc<ClusterNode>) {
    let close = |missed, why| node.factory.pubsub.close_subscribers(Gap::until_now(missed), why);
    let (mut cut_off_rounds, mut was_primary) = (0, false);
    loop {
        tokio::time::sleep(ROUND).await;
        let Some(state) = node.state() else { continue };
        let has_majority = 2 * (1 + live_peers(&node).len()) > state.nodes.len();
        cut_off_rounds = if has_majority { 0 } else { cut_off_rounds % CUT_OFF_ROUNDS + 1 };
        let is_primary = node.shards.all().iter().any(|shard| shard.is_leader());
        if node.is_removed() {
            close(Missed::Messages, "this node was removed from its cluster");
        } else if cut_off_rounds == CUT_OFF_ROUNDS {
            close(Missed::Messages, "this node cannot reach a majority of the nodes");
        } else if was_primary && !is_primary && node.has_notifications() {
            close(Missed::LocalEvents, "this node no longer leads a shard");
        }
        was_primary = is_primary;
    }
}

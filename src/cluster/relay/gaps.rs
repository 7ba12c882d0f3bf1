//! Disconnects subscribers that may have missed messages (see `pubsub::gaps`), in the cases that no send queue can
//! detect: the messages were never sent, or cannot reach this node.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::clients::live_peers;
use super::failures::{Failures, Observation, ROUND};
use crate::bus::Class;
use crate::cluster::node::ClusterNode;
use crate::command::events::{EventClass, EventFilter};
use crate::level::Level;
use crate::ordered::VecMap;
use crate::pubsub::{Channels, Gap, Missed};
use crate::settings::Setting;
use crate::types::NodeId;

/// Subscribers are disconnected after this many consecutive checks that find no majority of the nodes reachable. Checks
/// are counted instead of time, so that a suspension of this process counts only once.
const CUT_OFF_ROUNDS: u32 = 20;

impl ClusterNode {
    /// Makes all nodes disconnect the subscribers that may have missed a message or notification from a failed node.
    pub(crate) fn report_unsent(&self, channels: &Channels) {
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
        self.event_filter().is_on()
    }

    fn event_filter(&self) -> EventFilter {
        EventFilter::parse(&self.factory.settings.string(Setting::NotifyKeyspaceEvents))
    }

    /// Disconnects the subscribers whose messages or notifications another node's failure may have lost.
    fn watch_peers(&self, all: &mut VecMap<NodeId, Failures>, leaders: &[NodeId], elapsed: Duration) {
        let (pubsub, filter, connections) = (&self.factory.pubsub, self.event_filter(), self.bus.peers());
        let peers = pubsub.peers();
        all.retain(|id, _| peers.contains_key(id));
        for &id in peers.keys() {
            // This node itself closes the forwarding connections of a silent node.
            let open = connections.iter().filter(|it| it.is_inbound && it.node == Some(id) && it.class == Class::Raft);
            // Below this level, a node that has survived a stall sends no heartbeat to show that.
            let open = open.filter(|_| Level::CONFIRMED_MESSAGES.is_in_force());
            let (sender, failures) = (pubsub.sender(id), all.entry(id).or_default());
            let gap = failures.observe(Observation {
                elapsed,
                is_down: self.is_down(id),
                notifies: filter.is_on() && (leaders.contains(&id) || filter.has(EventClass::KeyMiss)),
                bytes_in: open.map(|it| it.bytes_in).reduce(u64::wrapping_add),
                chunks: sender.chunks,
                messages: sender.messages,
                crashes: sender.crashes,
                crash_gap: sender.crash_gap,
                has_left: sender.has_left,
            });
            if let Some(gap) = gap {
                let is_stall = gap.missed() == Missed::Messages;
                pubsub.close_subscribers(
                    gap,
                    if is_stall { "a node stalled and then failed" } else { "a leader failed" },
                );
            }
            if failures.has_failed() {
                pubsub.note_failed(id);
            }
        }
    }
}

pub(super) async fn watch(node: Arc<ClusterNode>) {
    let close = |missed, why| node.factory.pubsub.close_subscribers(Gap::until_now(missed), why);
    let (mut cut_off_rounds, mut was_primary, mut failures) = (0, false, VecMap::new());
    loop {
        let began = Instant::now();
        tokio::time::sleep(ROUND).await;
        let Some(state) = node.state() else { continue };
        let leaders = state.shards_in_use().filter_map(|shard| node.target(&state, shard).known_leader());
        node.watch_peers(&mut failures, &Vec::from_iter(leaders), began.elapsed());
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

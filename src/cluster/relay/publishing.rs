//! Delivers published messages to the other nodes.
//!
//! Each peer has its own queue and task, so a slow peer blocks no other. The task keeps one chunk in flight while the
//! next accumulates. It resends a chunk whose response was lost, and the peer detects the duplicate by its number. If
//! messages were dropped, the next chunk begins with a gap record, so no subscriber receives a later message first.
//!
//! ```text
//! request  the sender's process u64 | chunk number u64 | records, see `pubsub::records`
//! response empty, or one byte if the peer needs all of the sender's subscriber counts
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::confirming::CONFIRM_TIMEOUT;
use crate::bus::{Body, Class, Incoming};
use crate::clock;
use crate::cluster::node::{ClusterNode, services};
use crate::codec::{DecodeError, Reader};
use crate::level::Level;
use crate::limits::PUBLISH_RETRY_MAX;
use crate::ordered::IntoTree;
use crate::pubsub::{Known, Peer, PubSub};
use crate::runtime::{self, join_all, spawn_on};
use crate::types::NodeId;

const RETRY: Duration = Duration::from_millis(50);
/// The heartbeat interval between two nodes if either has subscribers.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// The minimum interval between warnings about one peer.
const WARNING_PAUSE: Duration = Duration::from_secs(60);
/// The longest wait for a peer to receive its queued messages. Clients wait for that to keep their messages in order.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a stopping node waits for its messages to be delivered.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// A starting node waits for a peer's subscriber counts until that peer has been silent for this long.
const COUNTS_SILENCE_MAX: Duration = Duration::from_secs(2);
/// Limit on a starting node's wait for subscriber counts that keep arriving.
const COUNTS_WAIT_MAX: Duration = Duration::from_secs(10);
const COUNTS_POLL: Duration = Duration::from_millis(2);

/// For each sender, the process and number of the last delivered chunk.
type Delivered = Mutex<BTreeMap<NodeId, (u64, u64)>>;

pub(in crate::cluster) fn serve(node: &Arc<ClusterNode>) {
    let delivered = Delivered::default();
    let handler = node.frame_handler(move |node, incoming| {
        let has_counts = deliver(&node.factory.pubsub, &delivered, &incoming).map_err(|error| error.to_string());
        let respond = |has_counts| if has_counts { Body::default() } else { vec![1].into() };
        std::future::ready(has_counts.map(respond))
    });
    node.bus.serve(services::PUBLISH, handler);
    let flush = node.handler(|node, _, ()| async move {
        node.flush_messages().await;
        Ok(())
    });
    node.bus.serve(services::FLUSH_MESSAGES, flush);
    runtime::spawn(super::gaps::watch(Arc::clone(node)));
    runtime::spawn(follow_peers(Arc::clone(node)));
}

impl ClusterNode {
    /// Gets the subscriber counts of the peers that respond, for a node that is starting.
    pub(crate) async fn fetch_subscriber_counts(&self) {
        let Some(state) = self.state().filter(|_| Level::COUNTS_IN_PIECES.is_in_force()) else { return };
        let peers = state.nodes.keys().filter(|&&id| id != self.number);
        let fetching = join_all(Vec::from_iter(peers.map(|&id| self.fetch_counts_of(id))));
        let _ = tokio::time::timeout(COUNTS_WAIT_MAX, fetching).await;
    }

    async fn fetch_counts_of(&self, id: NodeId) {
        let (pubsub, begun, mut asked) = (&self.factory.pubsub, tokio::time::Instant::now(), None);
        loop {
            let (known, heard_at) = pubsub.known_of(id).unwrap_or((Known::Changes, begun));
            if known == Known::Changes && asked.is_none() {
                asked = pubsub.peers().remove(&id).inspect(|peer| peer.ask_for_counts());
            }
            let is_unreachable = asked.as_ref().is_some_and(|peer| peer.is_unreachable.load(Relaxed));
            if known == Known::All || is_unreachable || heard_at.elapsed() >= COUNTS_SILENCE_MAX {
                return;
            }
            tokio::time::sleep(COUNTS_POLL).await;
        }
    }

    /// Waits until the messages that this node has published have reached the subscribers on other nodes. The wait only
    /// serves to keep messages in order, so slow nodes are skipped.
    pub(crate) async fn flush_messages(&self) {
        let (pubsub, deadline) = (&self.factory.pubsub, tokio::time::Instant::now() + FLUSH_TIMEOUT);
        let mut peers = pubsub.peers();
        peers.retain(|&id, _| pubsub.may_have_subscribers(id) && self.is_connected(id));
        join_all(Vec::from_iter(peers.iter().map(|(&id, peer)| self.unless_slow(id, peer.queue.flush(deadline)))))
            .await;
    }

    /// Waits until the connected nodes have received all records queued for them, or until a timeout.
    pub(super) async fn flush_queues(&self) {
        let deadline = tokio::time::Instant::now() + FLUSH_TIMEOUT;
        for (id, peer) in self.factory.pubsub.peers() {
            if self.is_connected(id) {
                peer.queue.flush(deadline).await;
            }
        }
    }

    /// Sends the queued messages to the connected nodes before this node stops. A node that does not receive them in
    /// time learns of the gap from the others.
    pub(crate) async fn drain_messages(&self) {
        let (peers, deadline) = (self.factory.pubsub.peers(), tokio::time::Instant::now() + DRAIN_TIMEOUT);
        self.factory.pubsub.return_slot_leases();
        let connected = peers.iter().filter(|(id, _)| self.is_connected(**id));
        join_all(Vec::from_iter(connected.map(|(_, peer)| peer.queue.drain(deadline)))).await;
        peers.keys().for_each(|&id| self.factory.pubsub.delegate_gap(id));
        self.flush_queues().await;
    }

    /// Makes the other nodes call [`flush_messages`](Self::flush_messages). Does not wait for slow nodes.
    pub(crate) async fn flush_messages_of_peers(&self) {
        let mut peers = self.factory.pubsub.peers();
        peers.retain(|&id, _| self.is_connected(id));
        let ask = |&id| self.unless_slow(id, self.call::<(), ()>(id, services::FLUSH_MESSAGES, &()));
        let asking = Vec::from_iter(peers.keys().map(ask));
        let _ = tokio::time::timeout(2 * FLUSH_TIMEOUT, join_all(asking)).await;
    }

    async fn unless_slow(&self, peer: NodeId, waiting: impl Future) {
        tokio::select! {
            biased;
            _ = waiting => {}
            () = self.until_slow(peer) => {}
        }
    }
}

/// Returns false if the sender must be asked for all its subscriber counts.
fn deliver(pubsub: &PubSub, delivered: &Delivered, incoming: &Incoming) -> Result<bool, DecodeError> {
    let mut reader = Reader::new(&incoming.payload, "published messages");
    let (process, number) = (reader.u64()?, reader.u64()?);
    // Hold the lock throughout, so that the response to a duplicate cannot let the next chunk overtake the original.
    let mut delivered = delivered.lock();
    if delivered.get(&incoming.node).is_some_and(|last| last.0 == process && last.1 >= number) {
        return Ok(true);
    }
    delivered.insert(incoming.node, (process, number));
    pubsub.receive((incoming.node, process), reader.take_rest()).map(|known| known != Known::Changes)
}

/// Maintains a queue and a sending task for each other node in the metadata.
async fn follow_peers(node: Arc<ClusterNode>) {
    let mut states = loop {
        let joined = node.joined.notified();
        match node.metadata() {
            Some(metadata) => break metadata.watch(),
            None => joined.await,
        }
    };
    let mut peers: BTreeMap<NodeId, (Arc<Peer>, JoinHandle<()>)> = BTreeMap::new();
    loop {
        let state = Arc::clone(&states.borrow_and_update());
        peers.extract_if(.., |peer, _| !state.nodes.contains_key(peer)).for_each(|(_, (_, task))| task.abort());
        for &id in state.nodes.keys().filter(|&&id| id != node.number) {
            peers.entry(id).or_insert_with(|| {
                let peer = Arc::<Peer>::default();
                let sending = send_forever(Arc::clone(&node), id, Arc::clone(&peer));
                (peer, spawn_on(node.bus.runtime(), sending))
            });
        }
        node.factory.pubsub.set_peers(peers.iter().map(|(&id, (peer, _))| (id, Arc::clone(peer))).into_map());
        if states.changed().await.is_err() {
            return;
        }
    }
}

async fn send_forever(node: Arc<ClusterNode>, id: NodeId, peer: Arc<Peer>) {
    let (bus, queue) = (&node.bus, &peer.queue);
    let (pubsub, mut quiet_until) = (&node.factory.pubsub, clock::instant());
    for number in 0..u64::MAX {
        let records = tokio::time::timeout(HEARTBEAT, queue.next()).await.unwrap_or_default();
        if records.is_empty() && node.is_down(id) {
            continue;
        }
        let gap = queue.take_gap();
        // Heartbeats let a node with subscribers tell whether this process has survived a broken connection.
        let needs_heartbeat =
            pubsub.has_subscribers() || (Level::CONFIRMED_MESSAGES.is_in_force() && pubsub.may_have_subscribers(id));
        if records.is_empty() && gap.is_none() && !needs_heartbeat {
            // A chunk is empty if a new lease has shown that its messages have no subscribers any more.
            queue.note_confirmed(true);
            pubsub.withdraw_late(id);
            continue;
        }
        let head = [node.process.to_le_bytes(), number.to_le_bytes()].concat();
        let begun = clock::instant();
        loop {
            let mut body = Body::from([head.clone(), gap.map(PubSub::gap_record).unwrap_or_default()].concat());
            body.push(records.clone());
            let answer = bus.call(&id.into(), Class::Publish, services::PUBLISH, 0, body, PUBLISH_RETRY_MAX).await;
            peer.is_unreachable.store(answer.is_err(), Relaxed);
            if let Ok(answer) = answer {
                queue.note_confirmed(begun.elapsed() < CONFIRM_TIMEOUT / 2);
                pubsub.send_counts(&peer, !answer.is_empty());
                pubsub.renew_slot_lease(&peer, node.request_slot_lease(id)).await;
                break;
            }
            if begun.elapsed() >= PUBLISH_RETRY_MAX {
                queue.clear();
                pubsub.delegate_gap(id);
                if let Some(gap) = gap {
                    queue.note_gap(gap);
                }
                break;
            }
            tokio::time::sleep(RETRY).await;
        }
        pubsub.withdraw_late(id);
        if queue.take_dropped() && queue.undelivered().is_some() && begun >= quiet_until {
            quiet_until = begun + WARNING_PAUSE;
            tracing::warn!(node = id.0, "a node is unreachable or too slow: its subscribers have missed messages");
        }
    }
}

//! Channels and patterns with their subscribers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::count_transfer::CountTransfer;
use super::gaps::{Channels, Gap, Missed};
use super::inbox::{Inbox, Subscription};
use super::peer_queue::PeerQueue;
use super::records::{
    self, COUNTS_WANTED, EVENT, GAP, GAP_OF_NODE, LATE_NODE, LEASE_RETURNED, MESSAGE, Record, SHARD_MESSAGE, UNSENT,
};
use super::remote_topics::{Known, RemoteTopics};
use super::senders::Sender;
use super::slot_leases::{GrantedLeases, HeldLease, SlotBits};
use super::tracking::Tracking;
use crate::codec::{Decode, DecodeError, Encode, Reader, VARINT_MAX_BYTES, push_sized};
use crate::limits::{INBOX_MAX_BYTES, POOLED_BUFFER_MAX_BYTES};
use crate::ordered::{IntoTree, VecMap};
use crate::resp::{Protocol, Reply};
use crate::types::NodeId;
use crate::types::glob::Pattern;
use crate::types::slot::slot_of;

#[derive(Default)]
pub struct PubSub {
    state: Mutex<State>,
    pub(crate) tracking: Tracking,
    /// The slots in which this node has subscribers, and the leases during which other nodes may cache that set.
    pub(crate) slot_leases: GrantedLeases,
}

#[derive(Default)]
pub(crate) struct Peer {
    pub queue: PeerQueue,
    /// The slots in which the node has subscribers.
    pub(crate) slot_lease: HeldLease,
    /// The last attempt to send the node a chunk has failed.
    pub(crate) is_unreachable: AtomicBool,
    transfer: Mutex<CountTransfer>,
}

impl Peer {
    /// Asks the node for all its subscriber counts, without waiting for its next chunk. Needs feature level 9.
    pub(crate) fn ask_for_counts(&self) {
        PeerQueue::push_to_all([&self.queue].into_iter(), || vec![COUNTS_WANTED]);
    }
}

/// The channels or patterns that a PUBSUB command asks about.
#[derive(Encode, Decode)]
pub enum Selection {
    Named(Vec<Vec<u8>>),
    Matching(Vec<u8>),
}

/// The number of subscribers for each channel or pattern that has any.
pub(crate) type SubscriberCounts = BTreeMap<Vec<u8>, usize>;

/// Indexed by `Subscription`. The names are ordered, so that a transfer of their counts can resume after any changes.
pub(super) type Topics = [BTreeMap<Vec<u8>, Topic>; 3];

#[derive(Default)]
struct State {
    topics: Topics,
    peers: BTreeMap<NodeId, Arc<Peer>>,
    remote: RemoteTopics,
    senders: VecMap<NodeId, Sender>,
    /// The hard output limit of subscribers; 0 for `INBOX_MAX_BYTES`.
    limit_bytes: usize,
    /// A scratch buffer for the push that is being delivered.
    encoded: Vec<u8>,
}

pub(super) struct Topic {
    pattern: Option<Box<Pattern>>,
    pub(super) subscribers: BTreeMap<u64, Arc<Inbox>>,
}

impl PubSub {
    /// Publishes a message on all nodes. Returns how many subscriptions on this node received it.
    pub(crate) fn publish_to(&self, is_sharded: bool, channel: &[u8], message: &[u8]) -> usize {
        let mut state = self.state.lock();
        let here = state.publish(if is_sharded { SHARD_MESSAGE } else { MESSAGE }, channel, message);
        let counted = state.remote.receivers(is_sharded, channel).filter_map(|(node, _)| state.peers.get(&node));
        counted.for_each(|peer| peer.queue.await_confirmation());
        here
    }

    /// Publishes a keyspace notification. Other nodes' [local](Inbox::is_local) subscribers do not get it.
    pub(crate) fn publish_event(&self, channel: &[u8], message: &[u8]) {
        self.state.lock().publish(EVENT, channel, message);
    }

    /// Returns how many subscriptions on this node would receive a message.
    pub(crate) fn local_receivers(&self, is_sharded: bool, channel: &[u8]) -> usize {
        self.state.lock().deliver_to(is_sharded, channel, &[], |_, _| false)
    }

    /// Returns the other nodes whose subscriptions would receive a message, and how many each has.
    pub(crate) fn remote_receivers(&self, is_sharded: bool, channel: &[u8]) -> Vec<(NodeId, usize)> {
        self.state.lock().remote.receivers(is_sharded, channel).collect()
    }

    /// Returns the nodes that have yet to confirm a message that was counted for them.
    pub(crate) fn unconfirmed_peers(&self) -> Vec<(NodeId, Arc<Peer>)> {
        let state = self.state.lock();
        let unconfirmed = state.peers.iter().filter(|(_, peer)| !peer.queue.is_confirmed());
        unconfirmed.map(|(&id, peer)| (id, Arc::clone(peer))).collect()
    }

    /// Tells the other nodes that `node` lacks counted messages, so that they report the gap if this node fails.
    pub(crate) fn report_late(&self, node: NodeId) {
        let state = self.state.lock();
        if state.peers.get(&node).is_some_and(|peer| peer.queue.begin_report()) {
            PeerQueue::push_to_all(state.queues_except(node), || late_record(node, true));
            state.queues_except(node).for_each(PeerQueue::await_confirmation);
        }
    }

    /// Withdraws the report that `node` is late, if it no longer is.
    pub(crate) fn withdraw_late(&self, node: NodeId) {
        let state = self.state.lock();
        if state.peers.get(&node).is_some_and(|peer| peer.queue.end_report()) {
            PeerQueue::push_to_all(state.queues_except(node), || late_record(node, false));
        }
    }

    pub(crate) fn sender(&self, node: NodeId) -> Sender {
        self.state.lock().senders.get(&node).cloned().unwrap_or_default()
    }

    /// Reports a gap to the nodes for which a failed node held counted messages.
    pub(crate) fn note_failed(&self, node: NodeId) {
        let mut state = self.state.lock();
        let late = std::mem::take(&mut state.senders.entry(node).or_default().late_nodes);
        state.report_gap_to(&late);
    }

    /// Counts a channel's or pattern's subscribers on this node and, unless `is_local`, those reported by others.
    pub(crate) fn known_subscribers(&self, kind: Subscription, is_local: bool, name: &[u8]) -> usize {
        let state = self.state.lock();
        let remote: usize = state.remote.counts(kind).filter(|_| !is_local).filter_map(|counts| counts.get(name)).sum();
        remote + state.topics[kind as usize].get(name).map_or(0, |topic| topic.subscribers.len())
    }

    /// Like `known_subscribers`, for all names. Returns `None` if there are more than `max` names.
    pub(crate) fn all_known_subscribers(
        &self,
        kind: Subscription,
        is_local: bool,
        max: usize,
    ) -> Option<SubscriberCounts> {
        let (state, mut all) = (self.state.lock(), SubscriberCounts::new());
        let here = state.topics[kind as usize].iter().map(|(name, topic)| (name, topic.subscribers.len()));
        let remote = || state.remote.counts(kind).filter(|_| !is_local);
        if here.len() > max || remote().any(|counts| counts.len() > max) {
            return None;
        }
        for (name, count) in here.chain(remote().flatten().map(|(name, &count)| (name, count))) {
            *all.entry(name.clone()).or_default() += count;
        }
        (all.len() <= max).then_some(all)
    }

    /// Queues the next piece of all subscriber counts for a node, if it lacks any. Call this after each chunk.
    pub(crate) fn send_counts(&self, peer: &Peer, is_asking: bool) {
        self.state.lock().send_counts(peer, is_asking);
    }

    /// Returns how much is known of a node's subscriber counts, and when the node last sent anything.
    pub(crate) fn known_of(&self, node: NodeId) -> Option<(Known, Instant)> {
        self.state.lock().remote.0.get(&node).map(|counts| (counts.known, counts.heard_at))
    }

    /// Returns the other nodes that may have subscribers of a shard channel, each with its count if that is known.
    pub(crate) fn peers_wanting(&self, channel: &[u8]) -> Vec<(NodeId, Option<usize>)> {
        let (state, slot, now) = (self.state.lock(), slot_of(channel), Instant::now());
        let wanting = state.peers.iter().filter(|(_, peer)| peer.slot_lease.may_want(slot, now));
        wanting.map(|(&id, _)| (id, state.remote.shard_subscribers(id, channel))).collect()
    }

    /// Publishes a message to some of this node's subscribers. `is_for` gets each subscriber's ID, and whether it
    /// matched by a pattern.
    pub(crate) fn publish_here(&self, channel: &[u8], message: &[u8], is_for: impl Fn(u64, bool) -> bool) {
        self.state.lock().deliver_to(false, channel, message, |inbox, has_pattern| is_for(inbox.id, has_pattern));
    }

    /// Processes records from `sender`, a node and the ID of its process. Returns how much is now known of that
    /// node's subscriber counts. Fails at a corrupt record, after processing the records before it.
    pub(crate) fn receive(&self, sender: (NodeId, u64), records: &[u8]) -> Result<Known, DecodeError> {
        {
            let mut state = self.state.lock();
            let late = state.senders.entry(sender.0).or_default().note_chunk(sender.1);
            state.report_gap_to(&late);
        }
        let (mut reader, mut has_reset) = (Reader::new(records, "published messages"), false);
        while reader.remaining() > 0 {
            let mut state = self.state.lock();
            match Record::decode(&mut reader)? {
                Record::Message { code, channel, message } => {
                    state.senders.entry(sender.0).or_default().messages += u64::from(code != EVENT);
                    let is_for = |inbox: &Inbox, _| code != EVENT || !inbox.is_local.load(Relaxed);
                    state.deliver_to(code == SHARD_MESSAGE, channel, message, is_for);
                }
                Record::Count { kind, name, count } => {
                    state.remote.hear(sender).set(kind, name, count);
                    // A new count may arrive before the peer revokes its lease. Drop a lease that lacks the slot now,
                    // so that PUBLISH reaches every subscriber that it counts.
                    if let Some(peer) = state.peers.get(&sender.0).filter(|_| count > 0) {
                        peer.slot_lease.revoke_unless_it_has((kind != Subscription::Pattern).then(|| slot_of(name)));
                    }
                }
                record @ (Record::Reset | Record::CountsBegin) => {
                    has_reset = matches!(record, Record::Reset);
                    state.remote.hear(sender).begin_transfer();
                }
                Record::CountsEnd => state.remote.hear(sender).end_transfer(),
                Record::CountsWanted => {
                    state.peers.get(&sender.0).inspect(|peer| state.send_counts(peer, true));
                }
                Record::Gap(gap) => state.close_subscribers(gap, "messages from another node were lost"),
                Record::Unsent(channels) => state.close_subscribers_of(&Channels(channels.to_vec())),
                Record::LeaseReturned => {
                    self.slot_leases.note_returned(sender.0);
                    state.senders.entry(sender.0).or_default().has_left = true;
                }
                Record::LateNode(node, is_late) => state.senders.entry(sender.0).or_default().note_late(node, is_late),
                Record::GapOfNode(node, gap) => {
                    state.peers.get(&node).inspect(|peer| peer.queue.note_gap(gap));
                }
            }
        }
        let mut state = self.state.lock();
        let counts = state.remote.hear(sender);
        if has_reset {
            counts.end_transfer();
        }
        Ok(counts.known)
    }

    pub(crate) fn close_subscribers(&self, gap: Gap, why: &str) {
        self.state.lock().close_subscribers(gap, why);
    }

    /// Encodes the record that makes another node disconnect its subscribers that may have missed messages in `gap`.
    pub(crate) fn gap_record(gap: Gap) -> Vec<u8> {
        gap.encode(vec![GAP])
    }

    /// On all nodes, closes the subscribers of channels whose messages may never have been sent.
    pub(crate) fn report_unsent(&self, channels: &Channels) {
        let mut state = self.state.lock();
        PeerQueue::publish_to_all(state.peers.values().map(|peer| &peer.queue), || {
            let mut record = vec![UNSENT];
            push_sized(&mut record, &channels.0);
            record
        });
        state.close_subscribers_of(channels);
    }

    /// Asks the other nodes, which may still reach `node`, to tell it that it has missed messages from this node.
    pub(crate) fn delegate_gap(&self, node: NodeId) {
        let state = self.state.lock();
        if let Some(gap) = state.peers.get(&node).and_then(|peer| peer.queue.undelivered()) {
            let others = state.queues_except(node);
            PeerQueue::push_to_all(others, || gap.encode([&[GAP_OF_NODE][..], &node.0.to_le_bytes()].concat()));
        }
    }

    /// Returns false if a node has reported no subscribers, or nothing recently.
    pub(crate) fn may_have_subscribers(&self, node: NodeId) -> bool {
        self.state.lock().remote.may_have_subscribers(node)
    }

    pub(crate) fn set_peers(&self, peers: BTreeMap<NodeId, Arc<Peer>>) {
        let mut state = self.state.lock();
        state.remote.0.retain(|node, _| peers.contains_key(node));
        state.senders.retain(|node, _| peers.contains_key(node));
        self.slot_leases.add_peers(peers.keys().copied().filter(|peer| !state.peers.contains_key(peer)));
        state.peers = peers;
    }

    pub(crate) fn peers(&self) -> BTreeMap<NodeId, Arc<Peer>> {
        self.state.lock().peers.clone()
    }

    /// Renews the lease on the slots in which a peer has subscribers, if needed. Nothing may be in flight to the peer.
    ///
    /// The lease also applies to the queued messages. A subscriber that arrives after the grant would otherwise get the
    /// queued messages, and then miss those that the lease skips until it is revoked.
    pub(crate) async fn renew_slot_lease(&self, peer: &Peer, request: impl Future<Output = Option<SlotBits>>) {
        peer.slot_lease.renew(request).await;
        let _no_publishing = self.state.lock();
        if let Some(slots) = peer.slot_lease.take_effect() {
            peer.queue.shorten(|chunk| records::without_unwanted(chunk, |channel| slots.contains(slot_of(channel))));
        }
    }

    /// Gives up all leases for good, so that no subscription waits for this node once it has stopped.
    pub(crate) fn return_slot_leases(&self) {
        let state = self.state.lock();
        state.peers.values().for_each(|peer| peer.slot_lease.retire());
        PeerQueue::push_to_all(state.peers.values().map(|peer| &peer.queue), || vec![LEASE_RETURNED]);
    }

    /// Drops this node's lease on a peer's slots, so that the peer gets the messages of all slots again.
    pub(crate) fn give_up_lease_of(&self, peer: NodeId) {
        if let Some(peer) = self.state.lock().peers.get(&peer) {
            peer.slot_lease.revoke();
        }
    }

    /// Sets the size above which a published message overflows an inbox; 0 for [`INBOX_MAX_BYTES`], which always
    /// applies to other pushes.
    pub(crate) fn set_limit(&self, bytes: usize) {
        self.state.lock().limit_bytes = bytes;
    }

    /// Adds a subscription. `confirm` is called after the inbox counts it, and before the first message can arrive.
    pub(crate) fn subscribe(&self, inbox: &Arc<Inbox>, kind: Subscription, name: &[u8], confirm: impl FnOnce()) {
        inbox.add(kind, name);
        confirm();
        let pattern = (kind == Subscription::Pattern).then(|| Box::new(Pattern::new(name, false)));
        let new = Topic { pattern, subscribers: BTreeMap::new() };
        let mut state = self.state.lock();
        let topics = &mut state.topics[kind as usize];
        match kind {
            _ if topics.contains_key(name) => {}
            Subscription::Pattern => self.slot_leases.set_patterns(topics.len() + 1),
            Subscription::Channel | Subscription::ShardChannel => self.slot_leases.add_channel(slot_of(name)),
        }
        topics.entry(name.to_vec()).or_insert(new).subscribers.insert(inbox.id, Arc::clone(inbox));
        state.send_count(kind, name);
    }

    /// Removes a subscription, if the client has it. No message for it arrives afterwards.
    pub(crate) fn unsubscribe(&self, inbox: &Inbox, kind: Subscription, name: &[u8]) {
        inbox.remove(kind, name);
        let mut state = self.state.lock();
        let topics = &mut state.topics[kind as usize];
        let Some(topic) = topics.get_mut(name) else { return };
        topic.subscribers.remove(&inbox.id);
        if topic.subscribers.is_empty() {
            topics.remove(name);
            match kind {
                Subscription::Pattern => self.slot_leases.set_patterns(topics.len()),
                Subscription::Channel | Subscription::ShardChannel => self.slot_leases.remove_channel(slot_of(name)),
            }
        }
        state.send_count(kind, name);
    }

    pub(crate) fn unsubscribe_all(&self, inbox: &Inbox) {
        for kind in Subscription::ALL {
            inbox.subscriptions(kind).iter().for_each(|name| self.unsubscribe(inbox, kind, name));
        }
    }

    pub(crate) fn count(&self, kind: Subscription) -> usize {
        self.state.lock().topics[kind as usize].len()
    }

    pub(crate) fn has_subscribers(&self) -> bool {
        self.state.lock().topics.iter().any(|topics| !topics.is_empty())
    }

    pub(crate) fn subscribers(&self, kind: Subscription, selection: &Selection) -> SubscriberCounts {
        let count = |(name, topic): (&Vec<u8>, &Topic)| (name.clone(), topic.subscribers.len());
        match selection {
            Selection::Named(names) => {
                let find = |name| self.state.lock().topics[kind as usize].get_key_value::<Vec<u8>>(name).map(count);
                names.iter().filter_map(find).into_map()
            }
            Selection::Matching(pattern) => {
                // Match outside the lock, so that publishers do not wait.
                let all: Vec<_> = self.state.lock().topics[kind as usize].iter().map(count).collect();
                let pattern = Pattern::new(pattern, false);
                all.into_iter().filter(|(name, _)| pattern.matches(name)).into_map()
            }
        }
    }
}

fn late_record(node: NodeId, is_late: bool) -> Vec<u8> {
    [&[LATE_NODE][..], &node.0.to_le_bytes(), &[is_late.into()]].concat()
}

impl State {
    fn report_gap_to(&self, nodes: &[NodeId]) {
        let peers = nodes.iter().filter_map(|node| self.peers.get(node));
        peers.for_each(|peer| peer.queue.note_gap(Gap::until_now(Missed::Messages)));
    }

    fn queues_except(&self, node: NodeId) -> impl Iterator<Item = &PeerQueue> {
        self.peers.iter().filter(move |(id, _)| **id != node).map(|(_, peer)| &peer.queue)
    }

    fn close_subscribers(&self, gap: Gap, why: &str) {
        let mut clients = 0;
        for kind in Subscription::ALL {
            for (name, topic) in &self.topics[kind as usize] {
                let affected = topic.subscribers.values().filter(|inbox| gap.affects(inbox, kind, name));
                affected.for_each(|inbox| clients += usize::from(inbox.note_gap()));
            }
        }
        if clients > 0 {
            tracing::warn!(clients, "closing subscribers that may have missed messages: {why}");
        }
    }

    fn close_subscribers_of(&mut self, channels: &Channels) {
        let close = |inbox: &Inbox, _| {
            inbox.note_gap();
            false
        };
        let clients: usize =
            channels.iter().map(|(is_sharded, name)| self.deliver_to(is_sharded, name, &[], close)).sum();
        if clients > 0 {
            tracing::warn!(
                clients,
                "closing subscribers that may have missed messages: a leader failed while publishing"
            );
        }
    }

    fn count_record(&self, kind: Subscription, name: &[u8]) -> Vec<u8> {
        let (mut record, topic) = (Vec::new(), self.topics[kind as usize].get(name));
        records::push_count(&mut record, kind, name, topic.map_or(0, |it| it.subscribers.len()));
        record
    }

    fn send_counts(&self, peer: &Peer, is_asking: bool) {
        peer.transfer.lock().advance(&self.topics, &peer.queue, is_asking);
    }

    fn send_count(&self, kind: Subscription, name: &[u8]) {
        PeerQueue::push_to_all(self.peers.values().map(|peer| &peer.queue), || self.count_record(kind, name));
    }

    fn publish(&mut self, code: u8, channel: &[u8], message: &[u8]) -> usize {
        let is_sharded = code == SHARD_MESSAGE;
        let routed = (!self.peers.is_empty()).then(|| (slot_of(channel), Instant::now()));
        let peers = self.peers.values();
        let peers = peers.filter(|peer| routed.is_none_or(|(slot, now)| peer.slot_lease.may_want(slot, now)));
        PeerQueue::publish_to_all(peers.map(|peer| &peer.queue), || {
            let mut record = Vec::with_capacity(1 + 2 * VARINT_MAX_BYTES + channel.len() + message.len());
            record.push(code);
            push_sized(&mut record, channel);
            push_sized(&mut record, message);
            record
        });
        self.deliver_to(is_sharded, channel, message, |_, _| true)
    }

    fn deliver_to(
        &mut self,
        is_sharded: bool,
        channel: &[u8],
        message: &[u8],
        is_for: impl Fn(&Inbox, bool) -> bool,
    ) -> usize {
        let Self { topics: [channels, patterns, shard_channels], limit_bytes, encoded, .. } = self;
        let max_bytes = if *limit_bytes == 0 { INBOX_MAX_BYTES } else { *limit_bytes };
        let mut send = |topic: &Topic, parts: &[&[u8]]| {
            let mut reply = Reply::new(encoded, Protocol::Resp2);
            reply.array(parts.len());
            parts.iter().for_each(|part| reply.bulk(part));
            let receivers = topic.subscribers.values().filter(|inbox| is_for(inbox, topic.pattern.is_some()));
            receivers.for_each(|inbox| inbox.push_encoded(encoded, max_bytes));
            encoded.clear();
            encoded.shrink_to(POOLED_BUFFER_MAX_BYTES);
            topic.subscribers.len()
        };
        if is_sharded {
            return shard_channels.get(channel).map_or(0, |topic| send(topic, &[b"smessage", channel, message]));
        }
        let mut receivers = channels.get(channel).map_or(0, |topic| send(topic, &[b"message", channel, message]));
        for (name, topic) in &*patterns {
            if topic.pattern.as_ref().is_some_and(|pattern| pattern.matches(channel)) {
                receivers += send(topic, &[b"pmessage", name, channel, message]);
            }
        }
        receivers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the payloads of the messages in a peer's next chunk.
    async fn next_messages(peer: &Peer) -> Vec<Vec<u8>> {
        let (chunk, mut messages) = (peer.queue.next().await, Vec::new());
        let mut reader = Reader::new(&chunk, "records");
        while reader.remaining() > 0 {
            if let Record::Message { message, .. } = Record::decode(&mut reader).unwrap() {
                messages.push(message.to_vec());
            }
        }
        messages
    }

    #[tokio::test]
    async fn no_message_is_skipped_between_two_that_are_sent() {
        for is_overtaken in [false, true] {
            let (pubsub, peer, granted) = (PubSub::default(), Arc::<Peer>::default(), GrantedLeases::default());
            pubsub.set_peers([(NodeId(2), Arc::clone(&peer))].into());
            granted.add_channel(slot_of(b"old"));
            pubsub.publish_to(true, b"new", b"1");
            pubsub.publish_to(true, b"old", b"a");
            let request = async {
                pubsub.publish_to(true, b"new", b"2");
                if is_overtaken {
                    pubsub.give_up_lease_of(NodeId(2));
                }
                Some(granted.grant(NodeId(1)))
            };
            pubsub.renew_slot_lease(&peer, request).await;
            pubsub.publish_to(true, b"new", b"3");
            pubsub.give_up_lease_of(NodeId(2));
            pubsub.publish_to(true, b"new", b"4");
            for chunk in if is_overtaken { &["1a234"][..] } else { &["a", "4"] } {
                assert_eq!(next_messages(&peer).await.concat(), chunk.as_bytes());
            }
        }
    }
}

//! Channels and patterns with their subscribers.
//!
//! A message for another node is this record:
//!
//! ```text
//! 1 for a shard channel, else 0: u8 | length varint, channel | length varint, message
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::inbox::{Inbox, Subscription};
use super::peer_queue::PeerQueue;
use super::remote_counts::RemoteCounts;
use super::slot_leases::{GrantedLeases, HeldLease};
use super::tracking::Tracking;
use crate::codec::{Decode, DecodeError, Encode, Reader, VARINT_MAX_BYTES, push_sized};
use crate::limits::{INBOX_MAX_BYTES, POOLED_BUFFER_MAX_BYTES};
use crate::resp::{Protocol, Reply};
use crate::types::NodeId;
use crate::types::glob::Pattern;
use crate::types::slot::slot_of;

/// The subscriptions of all clients of the process.
#[derive(Default)]
pub struct PubSub {
    state: Mutex<State>,
    /// The clients that cache keys.
    pub tracking: Tracking,
    /// The slots of the shard channels, as other nodes know them.
    pub slot_leases: GrantedLeases,
    /// What other nodes have lately said about their subscribers of shard channels.
    pub remote_counts: RemoteCounts,
}

/// Another node as a receiver of messages.
#[derive(Default)]
pub struct Peer {
    /// The messages that wait for it.
    pub queue: PeerQueue,
    /// The slots in which it has subscribers.
    pub slot_lease: HeldLease,
}

/// The channels or patterns that PUBSUB asks about.
#[derive(Encode, Decode)]
pub enum Selection {
    /// Those with these names.
    Named(Vec<Vec<u8>>),
    /// Those whose names match a pattern.
    Matching(Vec<u8>),
}

/// Channels or patterns that have subscribers, with the number of those.
pub type SubscriberCounts = BTreeMap<Vec<u8>, usize>;

#[derive(Default)]
struct State {
    /// By kind of subscription.
    topics: [HashMap<Vec<u8>, Topic>; 3],
    peers: BTreeMap<NodeId, Arc<Peer>>,
    /// The hard output limit of subscribers; 0 for none.
    limit_bytes: usize,
    /// Room for the push that is being delivered.
    encoded: Vec<u8>,
}

/// A channel or a pattern that has subscribers.
struct Topic {
    pattern: Option<Box<Pattern>>,
    subscribers: BTreeMap<u64, Arc<Inbox>>,
}

impl PubSub {
    /// Publishes a message on all nodes. Returns how many subscriptions of this node got it.
    pub fn publish(&self, channel: &[u8], message: &[u8]) -> usize {
        self.state.lock().publish(false, channel, message)
    }

    /// The same for a shard channel.
    pub fn publish_sharded(&self, channel: &[u8], message: &[u8]) -> usize {
        self.state.lock().publish(true, channel, message)
    }

    /// The other nodes that may have subscribers of a shard channel.
    pub fn peers_wanting(&self, channel: &[u8]) -> Vec<NodeId> {
        let (slot, now) = (slot_of(channel), Instant::now());
        self.state
            .lock()
            .peers
            .iter()
            .filter(|(_, peer)| peer.slot_lease.may_want(slot, now))
            .map(|(id, _)| *id)
            .collect()
    }

    /// Publishes a message to some of this node's subscribers. `is_for` gets each one's ID, and whether it has a pattern.
    pub fn publish_here(&self, channel: &[u8], message: &[u8], is_for: impl Fn(u64, bool) -> bool) {
        self.state.lock().deliver_to(false, channel, message, is_for);
    }

    /// Delivers the messages that another node has published.
    ///
    /// # Errors
    /// When a record is damaged. Those before it are delivered.
    pub fn receive(&self, records: &[u8]) -> Result<(), DecodeError> {
        let mut reader = Reader::new(records, "published messages");
        while reader.remaining() > 0 {
            let (is_sharded, channel, message) = (reader.flag()?, reader.sized()?, reader.sized()?);
            self.state.lock().deliver(is_sharded, channel, message);
        }
        Ok(())
    }

    /// Replaces the other nodes.
    pub fn set_peers(&self, peers: BTreeMap<NodeId, Arc<Peer>>) {
        self.state.lock().peers = peers;
    }

    /// The other nodes.
    pub fn peers(&self) -> BTreeMap<NodeId, Arc<Peer>> {
        self.state.lock().peers.clone()
    }

    /// Sends a node the messages of all slots again.
    pub fn give_up_lease_of(&self, peer: NodeId) {
        if let Some(peer) = self.state.lock().peers.get(&peer) {
            peer.slot_lease.revoke();
        }
    }

    /// Sets the bytes of messages at which an inbox overflows; 0 for [`INBOX_MAX_BYTES`].
    pub fn set_limit(&self, bytes: usize) {
        self.state.lock().limit_bytes = bytes;
    }

    /// Adds a subscription. `confirm` is called when the inbox counts it, and before the first message can arrive.
    pub fn subscribe(&self, inbox: &Arc<Inbox>, kind: Subscription, name: &[u8], confirm: impl FnOnce()) {
        inbox.add(kind, name);
        confirm();
        let pattern = (kind == Subscription::Pattern).then(|| Box::new(Pattern::new(name, false)));
        let new = Topic { pattern, subscribers: BTreeMap::new() };
        let topics = &mut self.state.lock().topics[kind as usize];
        if kind == Subscription::ShardChannel && !topics.contains_key(name) {
            self.slot_leases.add_channel(slot_of(name));
        }
        topics.entry(name.to_vec()).or_insert(new).subscribers.insert(inbox.id, Arc::clone(inbox));
    }

    /// Removes a subscription, if the client has it. No message of it arrives afterwards.
    pub fn unsubscribe(&self, inbox: &Inbox, kind: Subscription, name: &[u8]) {
        inbox.remove(kind, name);
        let topics = &mut self.state.lock().topics[kind as usize];
        let Some(topic) = topics.get_mut(name) else { return };
        topic.subscribers.remove(&inbox.id);
        if topic.subscribers.is_empty() {
            topics.remove(name);
            if kind == Subscription::ShardChannel {
                self.slot_leases.remove_channel(slot_of(name));
            }
            // Each message walks the table of patterns, with its empty places.
            topics.shrink_to(4 * topics.len());
        }
    }

    /// Removes all subscriptions of a client.
    pub fn unsubscribe_all(&self, inbox: &Inbox) {
        for kind in Subscription::ALL {
            inbox.subscriptions(kind).iter().for_each(|name| self.unsubscribe(inbox, kind, name));
        }
    }

    /// Number of channels or patterns that have subscribers.
    pub fn count(&self, kind: Subscription) -> usize {
        self.state.lock().topics[kind as usize].len()
    }

    /// Is true if any client of this node has a subscription.
    pub fn has_subscribers(&self) -> bool {
        self.state.lock().topics.iter().any(|topics| !topics.is_empty())
    }

    /// Counts this node's subscribers.
    pub fn subscribers(&self, kind: Subscription, selection: &Selection) -> SubscriberCounts {
        let count = |(name, topic): (&Vec<u8>, &Topic)| (name.clone(), topic.subscribers.len());
        match selection {
            Selection::Named(names) => {
                let find = |name| self.state.lock().topics[kind as usize].get_key_value::<Vec<u8>>(name).map(count);
                names.iter().filter_map(find).collect()
            }
            Selection::Matching(pattern) => {
                // Publishers do not wait for the matching.
                let all: Vec<_> = self.state.lock().topics[kind as usize].iter().map(count).collect();
                let pattern = Pattern::new(pattern, false);
                all.into_iter().filter(|(name, _)| pattern.matches(name)).collect()
            }
        }
    }
}

impl State {
    fn publish(&mut self, is_sharded: bool, channel: &[u8], message: &[u8]) -> usize {
        let sharded = (is_sharded && !self.peers.is_empty()).then(|| (slot_of(channel), Instant::now()));
        let peers = self.peers.values();
        let peers = peers.filter(|peer| sharded.is_none_or(|(slot, now)| peer.slot_lease.may_want(slot, now)));
        PeerQueue::push_to_all(peers.map(|peer| &peer.queue), || {
            let mut record = Vec::with_capacity(1 + 2 * VARINT_MAX_BYTES + channel.len() + message.len());
            record.push(is_sharded.into());
            push_sized(&mut record, channel);
            push_sized(&mut record, message);
            record
        });
        self.deliver(is_sharded, channel, message)
    }

    fn deliver(&mut self, is_sharded: bool, channel: &[u8], message: &[u8]) -> usize {
        self.deliver_to(is_sharded, channel, message, |_, _| true)
    }

    fn deliver_to(
        &mut self,
        is_sharded: bool,
        channel: &[u8],
        message: &[u8],
        is_for: impl Fn(u64, bool) -> bool,
    ) -> usize {
        let Self { topics: [channels, patterns, shard_channels], limit_bytes, encoded, .. } = self;
        let max_bytes = if *limit_bytes == 0 { INBOX_MAX_BYTES } else { *limit_bytes };
        let mut send = |topic: &Topic, parts: &[&[u8]]| {
            let mut reply = Reply::new(encoded, Protocol::Resp2);
            reply.array(parts.len());
            parts.iter().for_each(|part| reply.bulk(part));
            let receivers = topic.subscribers.values().filter(|inbox| is_for(inbox.id, topic.pattern.is_some()));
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

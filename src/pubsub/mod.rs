//! Pushes to clients: the messages of channels, and the invalidations of keys that clients cache ([`Tracking`]).
//! `docs/reference/pubsub.md` describes the guarantees.
//!
//! Every client has an [`Inbox`] of pushes. A publisher encodes a message once and appends it to the inbox of each
//! subscriber, whose connection sends everything queued there with one write. The publisher also appends the message to
//! a [`PeerQueue`] for each other node, which the cluster layer sends over the bus. Nodes report their subscriber
//! counts through the same queues (`remote_topics`, `count_transfer`). `slot_leases` skips the nodes that have no
//! subscriber in the channel's slot.
//!
//! Client-side caching uses the same inboxes. Each node records the keys that its own clients have read, and a shard's
//! leader sends the changed keys to all nodes that have tracking clients.
//!
//! # Invariants
//! - **Publishing never waits for a receiver.** Inboxes and peer queues are bounded: a slow client is disconnected,
//!   and records for a slow node are dropped. Nothing here locks a store either, so the state machine may publish.
//!   Only the publisher's reply waits, until the nodes that it counts have [confirmed](PeerQueue::until_confirmed) the
//!   message.
//! - All subscribers of a node see messages in the same order.
//! - Messages are not in the log, and a subscription gets each at most once. A node that has missed messages is
//!   notified of the [`Gap`], and disconnects the affected subscribers.

mod channels;
mod count_transfer;
mod gaps;
mod inbox;
mod peer_queue;
mod records;
mod remote_topics;
mod senders;
mod slot_leases;
mod tracked_keys;
mod tracker;
mod tracking;

pub(crate) use channels::Peer;
pub(crate) use channels::{PubSub, Selection, SubscriberCounts};
pub(crate) use gaps::{Channels, Gap, Missed};
pub(crate) use inbox::{Inbox, Overflow, Subscription};
pub(crate) use peer_queue::PeerQueue;
pub(crate) use remote_topics::Known;
pub(crate) use remote_topics::Unannounced;
pub(crate) use slot_leases::SlotBits;
pub(crate) use tracker::{Tracker, TrackerId, TrackingMode, TrackingOptions, push_invalidation};
pub(crate) use tracking::Tracking;

//! Pushes: the messages of channels, and the invalidations of keys that clients cache ([`Tracking`]).
//!
//! A publisher encodes a message once and appends it to the [`Inbox`] of each subscriber. The subscriber's connection sends
//! all that has gathered there with one write. The publisher also appends the message to a [`PeerQueue`] for each other
//! node, which the cluster layer empties. `slot_leases` leaves out the nodes that have no use for a shard channel.
//!
//! # Invariants
//! - Nothing here waits for a socket or locks a store. So the state machine may publish.
//! - All subscribers of a node see messages in the same order.
//! - Messages are not in the log. A subscriber gets each at most once, and is disconnected after a known [`Gap`].

mod channels;
mod gaps;
mod inbox;
mod peer_queue;
mod remote_counts;
mod remote_topics;
mod slot_leases;
mod tracked_keys;
mod tracker;
mod tracking;

pub use channels::{Peer, PubSub, Selection, SubscriberCounts};
pub use gaps::{Channels, Gap, Missed};
pub use inbox::{Inbox, Overflow, Subscription};
pub use peer_queue::PeerQueue;
pub use remote_counts::RemoteCounts;
pub use remote_topics::Unannounced;
pub use slot_leases::{GrantedLeases, HeldLease, SlotBits};
pub use tracker::{Tracker, TrackerId, TrackingMode, TrackingOptions, push_invalidation};
pub use tracking::{Tracking, TrackingCounts};

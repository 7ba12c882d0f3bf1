//! The messages of [`ask`](super::ask): requests between nodes, and their replies.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::metadata::Transaction;
use crate::codec::{Decode, Encode};
use crate::ordered::IntoTree;
use crate::raft::rebuild::Promise;
use crate::raft::{GroupStatus, Role};
use crate::shard::SentTo;
use crate::types::SlotSet;

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Question {
    /// Returns the status of the node's replicas.
    Replicas,
    /// To a shard's leader: returns the number of keys in a database.
    Keys { shard: u32, db: u16 },
    /// Returns a replica's digest and applied index.
    Digest {
        shard: u32,
        /// If set, only the leader responds, and the digest includes all acknowledged writes.
        of_leader: bool,
    },
    /// Never sent. It holds its place, because a variant is encoded by its position.
    Setting { shard: u32, name: String, value: String },
    /// To the metadata leader: commits a transaction.
    Transact(Transaction),
    /// To a shard's leader: watches keys for a client of the sender.
    Watch {
        shard: u32,
        db: u16,
        keys: Vec<Vec<u8>>,
        /// The origin and number of an existing watch to add the keys to.
        to: Option<(u64, u64)>,
    },
    /// To a shard's leader: ends a watch.
    Unwatch {
        shard: u32,
        /// The watch's origin and number.
        watch: (u64, u64),
    },
    /// Transfers a shard's leadership to a node.
    Transfer { shard: u32, to: u64 },
    /// Returns the node's wall-clock time and its estimate of the cluster's time.
    TimeOfDay,
    /// Returns the node's configured keyspaces, and its shards' progress in applying the cluster's.
    Keyspaces,
    /// Returns the node's vote in a raft group, and the group's voters.
    Promise { group: u32 },
    /// Marks the node's data directory, so that builds without this feature level refuse to open it.
    RequireLevel(u8),
    /// To a shard's leader: returns a key's memory usage.
    MemoryUsage {
        shard: u32,
        db: u16,
        key: Vec<u8>,
        /// The number of a collection's elements to sample.
        samples: u64,
    },
    /// To a shard's leader: returns the digest of some slots.
    DigestOfSlots { shard: u32, slots: SlotSet },
    /// Returns whether a replica has at least `count` search indexes that run at about full speed.
    HasIndexes { shard: u32, count: usize },
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Reply {
    /// Keyed by shard; 0 is the metadata group.
    Replicas(BTreeMap<u32, ReplicaStatus>),
    /// The number of keys, and of keys with a TTL.
    Keys(u64, u64),
    /// The applied index and the digest.
    Digest(u64, [u8; 20]),
    /// The watch's origin and number.
    Watch(u64, u64),
    /// The watch to add keys to no longer exists, or there are too many watches.
    WatchIsGone,
    Done,
    /// Nothing was executed. Holds the leader's ID, or 0 if it is unknown.
    NotLeader(u64),
    /// Another metadata change came first. Nothing was changed.
    Conflict,
    /// The wall-clock time and, if known, the cluster's time, in microseconds since the Unix epoch.
    TimeOfDay(i64, Option<i64>),
    Keyspaces(KeyspaceStatus),
    /// The node's vote, and the voters that it knows.
    Promise {
        promise: Promise,
        /// Empty unless the group is open on the node.
        voters: BTreeSet<u64>,
    },
    /// The key's size in bytes, or `None` if it does not exist.
    MemoryUsage(Option<u64>),
    /// The shard does not own the slot. Nothing was executed.
    Moved(SentTo),
    HasIndexes(bool),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct KeyspaceStatus {
    /// The encoded keyspace rules in the node's configuration.
    pub(crate) configured: Vec<u8>,
    /// For each shard that the node leads and that is still applying the cluster's rules: its progress in thousandths.
    pub(crate) moving: BTreeMap<u32, u16>,
    /// Why one of those shards is stalled.
    pub(crate) trouble: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ReplicaStatus {
    pub(crate) term: u64,
    /// The leader's ID, or 0 if it is unknown.
    pub(crate) leader: u64,
    /// Whether the replica is the leader and may serve reads.
    pub(crate) leads: bool,
    pub(crate) last_log: u64,
    pub(crate) applied: u64,
    /// Whether the replica may have lost entries and has not caught up.
    pub(crate) untrusted: bool,
    /// Whether the replica stopped with an error, or cannot be opened.
    pub(crate) stopped: bool,
    /// The approximate number of keys in database 0.
    pub(crate) keys: u64,
    /// On the leader: each member's match index, by node.
    pub(crate) matched: BTreeMap<u64, u64>,
}

impl ReplicaStatus {
    /// Returns whether the replica is open and has lost no entries.
    pub(in crate::cluster) fn is_sound(&self) -> bool {
        !self.stopped && !self.untrusted
    }

    pub(super) fn of(status: &GroupStatus, leads: bool, keys: u64) -> Self {
        Self {
            term: status.term,
            leader: status.leader.map_or(0, |node| node.0),
            leads,
            last_log: status.last_log_index.unwrap_or(0),
            applied: status.applied.unwrap_or(0),
            untrusted: status.untrusted,
            stopped: status.state == Role::Stopped,
            keys,
            matched: status.matched.iter().map(|(node, index)| (node.0, index.unwrap_or(0))).into_map(),
        }
    }
}

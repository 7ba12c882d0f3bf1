//! The messages of [`ask`](super::ask): requests between nodes, and their replies.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::metadata::Transaction;
use crate::codec::{Decode, Encode};
use crate::ordered::IntoTree;
use crate::raft::rebuild::Promise;
use crate::raft::{GroupStatus, Role};
use crate::shard::SentTo;
use crate::types::SlotSet;

/// What a node can be asked.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Question {
    /// How are your replicas?
    Replicas,
    /// How many keys has the shard in a database? To its leader.
    Keys {
        /// The shard.
        shard: u32,
        /// The database.
        db: u16,
    },
    /// What is the digest of your replica, applied up to where?
    Digest {
        /// The shard.
        shard: u32,
        /// Only if it leads, and with everything that was acknowledged.
        of_leader: bool,
    },
    /// Below level 8: change an encoding setting. To the shard's leader.
    Setting {
        /// The shard.
        shard: u32,
        /// The setting.
        name: String,
        /// Its value.
        value: String,
    },
    /// Change the metadata. To its leader.
    Transact(Transaction),
    /// Watch keys for a client of this node. To the shard's leader.
    Watch {
        /// The shard.
        shard: u32,
        /// The database.
        db: u16,
        /// The keys.
        keys: Vec<Vec<u8>>,
        /// The watch that they are to be added to: its origin and number.
        to: Option<(u64, u64)>,
    },
    /// End a watch. To the shard's leader.
    Unwatch {
        /// The shard.
        shard: u32,
        /// Its origin and number.
        watch: (u64, u64),
    },
    /// Hand the shard's leadership over to a node.
    Transfer {
        /// The shard.
        shard: u32,
        /// To whom.
        to: u64,
    },
    /// What is your wall-clock time, and your estimate of the cluster's time?
    TimeOfDay,
    /// Which keyspaces are you configured with, and how far are your replicas with carrying out those of the cluster?
    Keyspaces,
    /// What have you promised in a raft group, and who votes there?
    Promise {
        /// The group.
        group: u32,
    },
    /// Let no build open your data directory that does not know this feature level.
    RequireLevel(u8),
    /// How much memory does a key take? To the shard's leader.
    MemoryUsage {
        /// The shard.
        shard: u32,
        /// The database.
        db: u16,
        /// The key.
        key: Vec<u8>,
        /// Elements of a collection to judge by.
        samples: u64,
    },
    /// What is the digest of these slots? To the shard's leader; since level 4.
    DigestOfSlots {
        /// The shard.
        shard: u32,
        /// The slots.
        slots: SlotSet,
    },
    /// Since level 6: whether a replica has so many search indexes, all built.
    HasIndexes {
        /// The shard.
        shard: u32,
        /// Their number.
        count: usize,
    },
}

/// What it answers.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Reply {
    /// By shard; 0 is the metadata group.
    Replicas(BTreeMap<u32, ReplicaStatus>),
    /// Keys, and those among them that expire.
    Keys(u64, u64),
    /// The last applied entry, and the digest.
    Digest(u64, [u8; 20]),
    /// The watch: its origin and number.
    Watch(u64, u64),
    /// The watch that keys should be added to is not known.
    WatchIsGone,
    /// It is done.
    Done,
    /// Ask the leader, which is this node if it is known (0 if not). Nothing was done.
    NotLeader(u64),
    /// Another change of the metadata came first. Nothing was done.
    Conflict,
    /// The wall-clock time and, if known, the cluster's time, in microseconds since the Unix epoch.
    TimeOfDay(i64, Option<i64>),
    /// The node's own list of keyspaces.
    Keyspaces(KeyspaceStatus),
    /// For whom this node has voted, and the voters that it knows.
    Promise {
        /// The vote.
        promise: Promise,
        /// The voters, if the group is open here.
        voters: BTreeSet<u64>,
    },
    /// Bytes that a key takes, if it is there.
    MemoryUsage(Option<u64>),
    /// The shard does not own the slot of the key. Nothing was done.
    Moved(SentTo),
    /// The answer to [`Question::HasIndexes`].
    HasIndexes(bool),
}

/// What a node says of keyspaces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct KeyspaceStatus {
    /// The list in its configuration.
    pub configured: Vec<u8>,
    /// How much of the cluster's list the shards that it leads have carried out, in thousandths, if not all.
    pub moving: BTreeMap<u32, u16>,
    /// Why one of them is stalled.
    pub trouble: Option<String>,
}

/// How a replica is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ReplicaStatus {
    /// Its term.
    pub term: u64,
    /// Who leads, or 0.
    pub leader: u64,
    /// Whether it leads, and may answer reads.
    pub leads: bool,
    /// The last entry of its log.
    pub last_log: u64,
    /// The last entry it has applied.
    pub applied: u64,
    /// It may have lost entries and has not caught up.
    pub untrusted: bool,
    /// It has ended after an error, or cannot be opened.
    pub stopped: bool,
    /// Keys of database 0 in it.
    pub keys: u64,
    /// If it leads: what the others have, by node.
    pub matched: BTreeMap<u64, u64>,
}

impl ReplicaStatus {
    /// Whether it is open and lacks nothing that it once had.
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

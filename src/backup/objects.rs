//! What the objects of an archive contain. All of it is stored, so a change needs a new format version.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;

use crate::codec::{Decode, Encode};
use crate::types::{LogIndex, ShardId, SlotSet, UnixMs};

/// The random ID of an archive. A cluster writes only to the archive whose ID is in its metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct ArchiveId(pub u64);

/// Who writes to an archive. It follows the ID in the object `id`, which the writer keeps renewing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Writer {
    /// A random number from the writer's metadata.
    pub token: u64,
    /// Another random number at each renewal.
    pub renewal: u64,
    /// The writer stops if it cannot renew the object for so long.
    pub lease_ms: u64,
}

/// The random ID of a chain: a stretch of history without a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct ChainId(pub u64);

/// A Raft log ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct EntryId {
    /// The term of the leader that created the entry.
    pub term: u64,
    /// That leader.
    pub node: u64,
    /// The entry's position.
    pub index: LogIndex,
}

/// The build that wrote an object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Origin {
    /// The feature level in force.
    pub level: u8,
    /// The version of kvorum.
    pub build: String,
    /// The processor architecture, such as `x86_64`.
    pub architecture: String,
}

/// What a replay needs to know about a shard besides the body of its snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageHeader {
    /// The shard.
    pub shard: ShardId,
    /// The last entry that the image contains.
    pub last: EntryId,
    /// The slots that the shard owned before its first entry.
    pub first_slots: SlotSet,
    /// Whether the server has no other shard.
    pub one_shard: bool,
    /// Whether the shard belongs to a cluster.
    pub in_cluster: bool,
    /// The number of databases.
    pub databases: u16,
    /// `hash-tag-prefixes`. Images before level 6 end without it.
    pub tag_prefixes: String,
}

/// An applied log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its log ID.
    pub id: EntryId,
    /// What the state machine was given; `None` for Raft's own entries.
    pub payload: Option<Bytes>,
}

/// Consecutive entries of one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Segment {
    /// The entry before the first.
    pub previous: EntryId,
    /// At least one entry.
    pub entries: Vec<Entry>,
}

/// Names a stored copy of the users, functions and settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct MetaId {
    /// When it was uploaded.
    pub time: UnixMs,
    /// A hash of its content.
    pub digest: u64,
}

/// Why a mark was taken out of turn.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Label {
    /// An operator gave it this name.
    Named(String),
    /// A client was about to flush or swap databases.
    BeforeFlush {
        /// The command.
        command: String,
        /// The client's user.
        user: String,
    },
}

/// The entry that each shard had reached at one instant.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Mark {
    /// The instant.
    pub time: UnixMs,
    /// `None` for a periodic mark.
    pub label: Option<Label>,
    /// All shards that existed.
    pub shards: BTreeMap<ShardId, EntryId>,
    /// The users, functions and settings.
    pub meta: MetaId,
}

/// A complete full backup.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Manifest {
    /// When the backup began. It names the manifest.
    pub started: UnixMs,
    /// The index of the image of each shard in `mark`.
    pub images: BTreeMap<ShardId, LogIndex>,
    /// The size of all images in the archive.
    pub bytes: u64,
    /// A mark that is not before any of the images.
    pub mark: Mark,
}

/// The end of a chain.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Break {
    /// Later marks of the chain are never restored.
    pub time: UnixMs,
    /// The cause, for operators.
    pub reason: String,
}

impl Break {
    /// The reason when another copy of the data directory has become the writer without an operator.
    pub const OTHER_WRITER: &str = "a moved, copied or restored data directory took over the archive";
}

impl fmt::Display for ArchiveId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Display for ChainId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry {} of term {} and node {:x}", self.index.0, self.term, self.node)
    }
}

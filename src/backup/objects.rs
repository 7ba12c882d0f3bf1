//! The contents of an archive's objects. These encodings are stored, so a change needs a new format version.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;

use crate::codec::{Decode, Encode};
use crate::types::{LogIndex, ShardId, SlotSet, UnixMs};

/// The random ID of an archive. A cluster writes only to the archive whose ID is in its metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct ArchiveId(pub u64);

/// The writer's lease on an archive. It is stored after the ID in the `id` object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Writer {
    /// A random number that identifies the writer, from its cluster's metadata.
    pub(crate) token: u64,
    /// A new random number for each renewal. A take-over writes 0.
    pub(crate) renewal: u64,
    /// The writer stops if it cannot renew the lease for this long.
    pub(crate) lease_ms: u64,
}

/// The random ID of a chain: a stretch of history without a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct ChainId(pub u64);

/// A Raft log ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct EntryId {
    /// The term of the leader that created the entry.
    pub(crate) term: u64,
    /// The ID of the leader that created the entry.
    pub(crate) node: u64,
    pub(crate) index: LogIndex,
}

/// The build that wrote an object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Origin {
    /// The feature level in effect.
    pub level: u8,
    pub build: String,
    /// The processor architecture, such as `x86_64`.
    pub(crate) architecture: String,
}

/// The information that a replay needs about a shard, in addition to the body of its snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ImageHeader {
    pub(crate) shard: ShardId,
    /// The last log entry that the image includes.
    pub(crate) last: EntryId,
    /// The slots that the shard owned before its first entry.
    pub(crate) first_slots: SlotSet,
    /// Whether the server is standalone with one shard, or its cluster was converted from such a server.
    pub(crate) one_shard: bool,
    pub(crate) in_cluster: bool,
    pub(crate) databases: u16,
    /// The setting `hash-tag-prefixes`. It needs feature level 6, and is stored only if it is not empty.
    pub(crate) tag_prefixes: String,
}

/// An applied log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub id: EntryId,
    /// The entry's input to the state machine, or `None` for Raft's own entries.
    pub payload: Option<Bytes>,
}

/// Consecutive log entries of one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Segment {
    /// The ID of the entry before the first.
    pub(crate) previous: EntryId,
    /// The entries in log order. There is at least one.
    pub(crate) entries: Vec<Entry>,
}

/// Identifies a stored copy of the users, functions and settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct MetaId {
    /// The time of the mark for which this copy was stored.
    pub(crate) time: UnixMs,
    /// A hash of the content.
    pub(crate) digest: u64,
}

/// The reason for a mark that is neither periodic nor taken for a full backup.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Label {
    /// An operator gave the mark this name.
    Named(String),
    /// A client was about to flush or swap databases.
    BeforeFlush { command: String, user: String },
}

/// The log entry that each shard had reached at one instant.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Mark {
    pub(crate) time: UnixMs,
    /// `None` for a periodic mark, and for the mark of a full backup.
    pub(crate) label: Option<Label>,
    /// Every shard that existed at that instant.
    pub(crate) shards: BTreeMap<ShardId, EntryId>,
    /// The users, functions and settings at that instant.
    pub(crate) meta: MetaId,
}

/// The record that completes a full backup.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Manifest {
    /// The backup's ID: when it was requested or started, raised to exceed earlier IDs. Part of the manifest's name.
    pub(crate) started: UnixMs,
    /// The log index of the image of each shard in `mark`.
    pub(crate) images: BTreeMap<ShardId, LogIndex>,
    /// The stored size of the full backup's images.
    pub(crate) bytes: u64,
    /// A mark at or after all of the images.
    pub(crate) mark: Mark,
}

/// The end of a chain.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Break {
    /// Marks after this time are not restored, unless the chain has a full backup at or after them.
    pub(crate) time: UnixMs,
    /// The cause, for operators.
    pub(crate) reason: String,
}

impl Break {
    /// The `reason` used when another copy of the data directory has become the writer without an operator's action.
    pub(crate) const OTHER_WRITER: &str = "a moved, copied or restored data directory took over the archive";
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

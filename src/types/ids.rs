//! Newtypes for numbers that must not be mixed up.

use crate::codec::{Decode, Encode};

/// Number of hash slots, as in Redis Cluster.
pub const SLOT_COUNT: u16 = 16384;

/// A hash slot, below [`SLOT_COUNT`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Slot(pub u16);

/// A logical database, the number that `SELECT` takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Encode, Decode)]
pub struct Db(pub u16);

/// Milliseconds since the Unix epoch. Signed as in Redis, where an expiry time may be before 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Encode, Decode)]
pub struct UnixMs(pub i64);

/// The milliseconds by which the wall clock is ahead of the expiry clock, because it has stepped (see `clock`). Stored
/// times refer to the expiry clock. Absolute times in requests, replies and RDB files refer to the wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct ClockStep(pub i64);

impl ClockStep {
    pub(crate) const NONE: Self = Self(0);

    #[inline]
    pub(crate) fn on_wall_clock(self, stored: UnixMs) -> UnixMs {
        UnixMs(stored.0.saturating_add(self.0))
    }

    #[inline]
    pub(crate) fn on_expiry_clock(self, wall: UnixMs) -> UnixMs {
        UnixMs(wall.0.saturating_sub(self.0))
    }
}

/// The position of an entry in a raft group's log. Entry 0 is the group's initial membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Encode, Decode)]
pub struct LogIndex(pub u64);

/// Identifies a shard, and the raft group that replicates it. 0 is the metadata group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct ShardId(pub u32);

/// Identifies a node of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct NodeId(pub u64);

impl NodeId {
    /// A standalone server's ID. It keeps this ID as the first node of a cluster, because its logs contain it.
    pub(crate) const STANDALONE: Self = Self(1);

    /// Returns whether `name` starts with this ID as 16 hex digits.
    pub(crate) fn is_named(self, name: &str) -> bool {
        name.starts_with(&format!("{:016x}", self.0))
    }
}

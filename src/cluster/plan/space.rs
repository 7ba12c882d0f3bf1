//! Memory and disk accounting: what data needs, and what a node has to spare.

use std::iter::Sum;
use std::ops::{Add, Sub};

use crate::codec::{Decode, Encode};
use crate::types::human;

/// The memory of a replica without keys: its raft group, its slot tables and the cached tail of its log.
pub(super) const EMPTY_REPLICA_MEMORY_BYTES: u64 = 3 << 20;
/// The memory for rows that a disk engine has not written yet: a B+ tree's batch in flight, and as many rows again that
/// accumulate meanwhile.
const UNWRITTEN_ROWS_BYTES: u64 = 16 << 20;
/// The hash engine may underestimate its size by the size divided by this.
const ESTIMATE_ERROR_DIVISOR: u64 = 16;
/// Margins are a percentage of a node's limit, or of this size if that is less.
const MARGIN_BASE_MAX_BYTES: u64 = 20 << 30;

/// An amount of memory and disk space. Arithmetic saturates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Space {
    pub(crate) memory_bytes: u64,
    pub(crate) disk_bytes: u64,
}

impl Space {
    pub(crate) const UNLIMITED: Self = Self { memory_bytes: u64::MAX, disk_bytes: u64::MAX };

    pub(crate) fn disk(disk_bytes: u64) -> Self {
        Self { memory_bytes: 0, disk_bytes }
    }

    pub(crate) fn fits_in(self, room: Self) -> bool {
        self.memory_bytes <= room.memory_bytes && self.disk_bytes <= room.disk_bytes
    }

    /// Combines two amounts resource by resource.
    pub(crate) fn zip(self, other: Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            memory_bytes: combine(self.memory_bytes, other.memory_bytes),
            disk_bytes: combine(self.disk_bytes, other.disk_bytes),
        }
    }

    pub(crate) fn scaled(self, numerator: u64, denominator: u64) -> Self {
        self.zip(self, |bytes, _| scale(bytes, numerator, denominator))
    }

    /// Describes what a node with only `room` lacks for this amount, and the remedy. The text follows the node's name.
    pub(crate) fn describe_lack(self, room: Self) -> String {
        self.describe_lack_or(room, "add a node")
    }

    pub(crate) fn describe_lack_or(self, room: Self, last_resort: &str) -> String {
        let (what, needed, spare, remedy) = if self.memory_bytes > room.memory_bytes {
            ("memory", self.memory_bytes, room.memory_bytes, "raise maxmemory or add memory")
        } else {
            ("disk space", self.disk_bytes, room.disk_bytes, "enlarge the disk")
        };
        let (needed, spare) = (human::bytes(needed), human::bytes(spare));
        format!("lacks {what} ({needed} needed, {spare} to spare); {remedy}, delete data, or {last_resort}")
    }
}

fn scale(bytes: u64, numerator: u64, denominator: u64) -> u64 {
    u64::try_from(u128::from(bytes) * u128::from(numerator) / u128::from(denominator.max(1))).unwrap_or(u64::MAX)
}

impl Add for Space {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        self.zip(other, u64::saturating_add)
    }
}

impl Sub for Space {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        self.zip(other, u64::saturating_sub)
    }
}

impl Sum for Space {
    fn sum<I: Iterator<Item = Self>>(amounts: I) -> Self {
        amounts.fold(Self::default(), Add::add)
    }
}

/// The size of a replica's data, by engine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DataSize {
    pub(crate) hash_bytes: u64,
    pub(crate) lsm_bytes: u64,
    pub(crate) btree_bytes: u64,
    /// The bytes that compression saves in the files. A copy of the replica is not compressed.
    pub(crate) compression_saved_bytes: u64,
}

impl DataSize {
    pub(crate) fn row_bytes(self) -> u64 {
        self.lsm_bytes + self.btree_bytes
    }

    /// Returns whether most of the data is in the LSM engine, which frees a slot's disk space once it has migrated.
    pub(in crate::cluster) fn is_mostly_lsm(self) -> bool {
        self.lsm_bytes > self.hash_bytes + self.btree_bytes
    }

    /// The space taken in the long run. Hash data needs disk space for a snapshot, and as much again for the log.
    pub(crate) fn occupied(self) -> Space {
        Space { memory_bytes: self.hash_bytes, disk_bytes: 2 * self.hash_bytes + self.row_bytes() }
    }

    /// Returns the space that a node regains when the data migrates away. A B+ tree's file is assumed not to shrink.
    pub(crate) fn released(self) -> Space {
        Self { btree_bytes: 0, ..self }.occupied()
    }

    /// The space needed to receive a replica. Rows are on disk twice: in the incoming copy and in the engine.
    pub(crate) fn to_copy(self) -> Space {
        Space {
            memory_bytes: EMPTY_REPLICA_MEMORY_BYTES + memory_to_load(self.hash_bytes, self.row_bytes()),
            disk_bytes: 2 * (self.hash_bytes + self.row_bytes()) + self.compression_saved_bytes,
        }
    }

    /// Returns the space that a leader needs to send a replica. With a disk engine, it first writes all data to a file.
    pub(crate) fn to_send(self) -> Space {
        let file_bytes = self.hash_bytes + self.row_bytes() + self.compression_saved_bytes;
        Space::disk(if self.row_bytes() > 0 { file_bytes } else { 0 })
    }
}

/// Returns the memory that a replica needs to load this much data into the hash engine and the disk engines.
pub(crate) fn memory_to_load(hash_bytes: u64, row_bytes: u64) -> u64 {
    hash_bytes + hash_bytes / ESTIMATE_ERROR_DIVISOR + row_bytes.min(UNWRITTEN_ROWS_BYTES)
}

/// What space is needed for. Determines the margin that is left for clients' writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A migration between two shards on the same node, which then regains the memory. Also new shards and temporary
    /// files.
    Temporary,
    /// A repair, a move to spread replicas over zones, a change that an operator has ordered, or a migration from a
    /// shard that has no replica on the node.
    Required,
    /// Rebalancing. It must also leave space for pending slot migrations.
    Optional,
}

/// A node's memory and disk capacity. The default is unlimited, and stands for a node whose figures are unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// The free space, minus what the next snapshot and, in a `View`, the moves and migrations in flight will use.
    pub(crate) free: Space,
    /// The memory limit, and the size of the disk.
    pub(crate) limit: Space,
    /// How much the node will grow once slot ownership matches the ring.
    pub(crate) growth: Space,
    /// The data that a node may receive before it evicts keys: half of the machine's free memory. 0 unless it evicts.
    pub(crate) cache_intake_bytes: u64,
    /// The memory beyond the limit that a split may use for a while. 0 unless a split would free memory on the node.
    pub(crate) overdraft_bytes: u64,
}

impl Default for Room {
    fn default() -> Self {
        Self::exactly(Space::UNLIMITED)
    }
}

impl Room {
    /// Returns a capacity of exactly `free`, with no margins.
    pub(crate) fn exactly(free: Space) -> Self {
        Self { free, limit: Space::default(), growth: Space::default(), cache_intake_bytes: 0, overdraft_bytes: 0 }
    }

    pub(crate) fn margin(&self, purpose: Purpose) -> Space {
        let percent = match purpose {
            Purpose::Temporary => Space { memory_bytes: 2, disk_bytes: 5 },
            Purpose::Required => Space { memory_bytes: 5, disk_bytes: 5 },
            Purpose::Optional => Space { memory_bytes: 10, disk_bytes: 10 },
        };
        self.limit.zip(percent, |limit, percent| scale(limit.min(MARGIN_BASE_MAX_BYTES), percent, 100))
    }

    /// Returns the space that new shards may use as a last resort, by evicting keys or using the overdraft.
    pub(crate) fn spare_for_split(&self) -> Space {
        let spare = self.spare_by_evicting(Purpose::Temporary);
        Space { memory_bytes: spare.memory_bytes.max(self.overdraft_bytes), ..spare }
    }

    /// Returns the space that may be used as a last resort, at the cost of evicting keys.
    pub(crate) fn spare_by_evicting(&self, purpose: Purpose) -> Space {
        let spare = self.spare(purpose);
        Space { memory_bytes: spare.memory_bytes.max(self.cache_intake_bytes), ..spare }
    }

    pub(crate) fn spare(&self, purpose: Purpose) -> Space {
        let spare = self.free - self.margin(purpose);
        if purpose == Purpose::Optional { spare - self.growth } else { spare }
    }
}

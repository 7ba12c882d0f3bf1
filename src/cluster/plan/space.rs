//! Memory and disk: what data needs, and what a node has to spare.

use std::iter::Sum;
use std::ops::{Add, Sub};

use crate::codec::{Decode, Encode};
use crate::types::human;

/// Memory of a replica without keys: its raft group, its slot tables and the cached end of its log.
pub(super) const EMPTY_REPLICA_MEMORY_BYTES: u64 = 3 << 20;
/// Memory of the rows that an engine on disk has not written yet: a B+ tree's batch in flight, and as many rows that gather meanwhile.
const UNWRITTEN_ROWS_BYTES: u64 = 16 << 20;
/// The hash engine's count of its bytes may be too low by this fraction.
const ESTIMATE_ERROR_DIVISOR: u64 = 16;
/// Margins are a percentage of a node's limit, or of this size if that is less.
const MARGIN_BASE_MAX_BYTES: u64 = 20 << 30;

/// An amount of memory and of disk. Arithmetic saturates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Space {
    /// Memory.
    pub memory_bytes: u64,
    /// Disk.
    pub disk_bytes: u64,
}

impl Space {
    /// More than any node has.
    pub const UNLIMITED: Self = Self { memory_bytes: u64::MAX, disk_bytes: u64::MAX };

    /// Disk alone.
    pub fn disk(disk_bytes: u64) -> Self {
        Self { memory_bytes: 0, disk_bytes }
    }

    /// Whether neither resource exceeds that of `room`.
    pub fn fits_in(self, room: Self) -> bool {
        self.memory_bytes <= room.memory_bytes && self.disk_bytes <= room.disk_bytes
    }

    /// Combines each resource with the same one of `other`.
    pub fn zip(self, other: Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            memory_bytes: combine(self.memory_bytes, other.memory_bytes),
            disk_bytes: combine(self.disk_bytes, other.disk_bytes),
        }
    }

    /// This amount times a fraction.
    pub fn scaled(self, numerator: u64, denominator: u64) -> Self {
        self.zip(self, |bytes, _| scale(bytes, numerator, denominator))
    }

    /// Says what a node lacks that has only `room` for this amount, and what to do about it. The text follows the node's name.
    pub fn describe_lack(self, room: Self) -> String {
        self.describe_lack_or(room, "add a node")
    }

    /// The same with another last resort.
    pub fn describe_lack_or(self, room: Self, last_resort: &str) -> String {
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
    /// Memory of the hash engine.
    pub hash_bytes: u64,
    /// Files of the LSM engine.
    pub lsm_bytes: u64,
    /// The file of the B+ tree engine.
    pub btree_bytes: u64,
    /// What compression saves of the files. A copy of the replica is not compressed.
    pub compression_saved_bytes: u64,
}

impl DataSize {
    /// The part that is kept on disk.
    pub fn row_bytes(self) -> u64 {
        self.lsm_bytes + self.btree_bytes
    }

    /// Whether most of it gives back its disk space slot by slot, as it migrates away.
    pub(in crate::cluster) fn is_mostly_lsm(self) -> bool {
        self.lsm_bytes > self.hash_bytes + self.btree_bytes
    }

    /// What the data occupy in the long run. The hash engine needs disk for a snapshot, and for as much log.
    pub fn occupied(self) -> Space {
        Space { memory_bytes: self.hash_bytes, disk_bytes: 2 * self.hash_bytes + self.row_bytes() }
    }

    /// What a node gets back when the data migrate away. The file of a B+ tree keeps its size.
    pub fn released(self) -> Space {
        Self { btree_bytes: 0, ..self }.occupied()
    }

    /// What a node needs to receive a replica. Rows are on its disk twice: in the copy that arrives, and in the engine.
    pub fn to_copy(self) -> Space {
        Space {
            memory_bytes: EMPTY_REPLICA_MEMORY_BYTES + memory_to_load(self.hash_bytes, self.row_bytes()),
            disk_bytes: 2 * (self.hash_bytes + self.row_bytes()) + self.compression_saved_bytes,
        }
    }

    /// What the leader needs to send a replica. With an engine on disk it first writes all data to a file.
    pub fn to_send(self) -> Space {
        let file_bytes = self.hash_bytes + self.row_bytes() + self.compression_saved_bytes;
        Space::disk(if self.row_bytes() > 0 { file_bytes } else { 0 })
    }
}

/// The memory that a replica needs to take in so much data for the hash engine and for the engines on disk.
pub fn memory_to_load(hash_bytes: u64, row_bytes: u64) -> u64 {
    hash_bytes + hash_bytes / ESTIMATE_ERROR_DIVISOR + row_bytes.min(UNWRITTEN_ROWS_BYTES)
}

/// What room is wanted for. It decides how much is left to clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A migration between two shards on the same node, which gets the memory back.
    Temporary,
    /// A repair, or something that an operator has ordered.
    Required,
    /// A better balance. It also leaves room for the planned migrations.
    Optional,
}

/// The memory and disk of a node. The default has no limits, and stands for a node whose figures are unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// What is free, less what moves and migrations in flight will take.
    pub free: Space,
    /// The memory limit, and the size of the disk.
    pub limit: Space,
    /// By how much the node grows when all slots are where the ring wants them.
    pub growth: Space,
    /// The memory that a cache can take in by evicting keys; 0 on other nodes. Only the machine bounds it.
    pub cache_intake_bytes: u64,
    /// The memory beyond its limit that it may use for a split that frees more than that; 0 if no split would.
    pub overdraft_bytes: u64,
}

impl Default for Room {
    fn default() -> Self {
        Self::exactly(Space::UNLIMITED)
    }
}

impl Room {
    /// So much for any purpose.
    pub fn exactly(free: Space) -> Self {
        Self { free, limit: Space::default(), growth: Space::default(), cache_intake_bytes: 0, overdraft_bytes: 0 }
    }

    /// What has to stay free.
    pub fn margin(&self, purpose: Purpose) -> Space {
        let percent = match purpose {
            Purpose::Temporary => Space { memory_bytes: 2, disk_bytes: 5 },
            Purpose::Required => Space { memory_bytes: 5, disk_bytes: 5 },
            Purpose::Optional => Space { memory_bytes: 10, disk_bytes: 10 },
        };
        self.limit.zip(percent, |limit, percent| scale(limit.min(MARGIN_BASE_MAX_BYTES), percent, 100))
    }

    /// What new shards may use if nothing fits otherwise.
    pub fn spare_for_split(&self) -> Space {
        let spare = self.spare_by_evicting(Purpose::Temporary);
        Space { memory_bytes: spare.memory_bytes.max(self.overdraft_bytes), ..spare }
    }

    /// What may be used if nothing fits otherwise, at the price of evicted keys.
    pub fn spare_by_evicting(&self, purpose: Purpose) -> Space {
        let spare = self.spare(purpose);
        Space { memory_bytes: spare.memory_bytes.max(self.cache_intake_bytes), ..spare }
    }

    /// What may be used.
    pub fn spare(&self, purpose: Purpose) -> Space {
        let spare = self.free - self.margin(purpose);
        if purpose == Purpose::Optional { spare - self.growth } else { spare }
    }
}

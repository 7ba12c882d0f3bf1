//! Converts a node's memory and disk report to the planner's types.

use crate::cluster::node::reports::{Health, Memory, ReplicaHealth};
use crate::cluster::plan::{DataSize, Room, Space};
use crate::disk::Reserve;
use crate::ordered::VecMap;
use crate::types::ShardId;

/// The *overdraft* is the memory by which a split may exceed a node's limit: the limit divided by this, or
/// `OVERDRAFT_MIN_BYTES` if that is more, up to half the available memory. The minimum fits a few empty replicas.
const OVERDRAFT_DIVISOR: u64 = 8;
const OVERDRAFT_MIN_BYTES: u64 = 16 << 20;

#[derive(Debug, Default)]
pub(super) struct Resources {
    /// The memory limit, and the size of the disk.
    pub(super) limit: Space,
    /// The unused part of `limit`. `u64::MAX` for a resource that the node does not report.
    pub(super) free: Space,
    /// The part of `free` that is reserved for migrations.
    pub(super) reserved: Space,
    pub(super) cache_intake_bytes: u64,
    pub(super) overdraft_bytes: u64,
    pub(super) replicas: VecMap<ShardId, DataSize>,
}

impl Resources {
    pub(super) fn of(health: &Health) -> Self {
        let memory = health.memory.map_or((0, u64::MAX), |memory| (memory.limit_bytes, memory.free_bytes()));
        let disk = health.disk.map_or((0, u64::MAX), |disk| (disk.total_bytes, disk.free_bytes));
        let cache = health.memory.filter(|memory| memory.evicts);
        Self {
            limit: Space { memory_bytes: memory.0, disk_bytes: disk.0 },
            free: Space { memory_bytes: memory.1, disk_bytes: disk.1 },
            reserved: health.reserved,
            // A cache evicts only after the data has arrived, so it needs real memory. Half is left to other processes.
            cache_intake_bytes: cache.map_or(0, |memory| memory.available_bytes.unwrap_or(u64::MAX) / 2),
            overdraft_bytes: 0,
            replicas: health.replicas.iter().map(|(id, replica)| (*id, data_size(replica))).collect(),
        }
    }

    /// Like `of`, but adds the overdraft that is allowed for a split that frees memory on the node.
    pub(super) fn with_overdraft(health: &Health) -> Self {
        let of = |memory: Memory| {
            let bytes = (memory.limit_bytes / OVERDRAFT_DIVISOR).max(OVERDRAFT_MIN_BYTES);
            bytes.min(memory.available_bytes.unwrap_or(u64::MAX) / 2)
        };
        Self { overdraft_bytes: health.memory.map_or(0, of), ..Self::of(health) }
    }

    /// Counts the disk's margin and a quarter of its reserve as spare. The rest of the reserve is kept for the
    /// compactions that free the space again.
    pub(super) fn borrow_from(&mut self, reserve: &Reserve) {
        self.free = self.free + Space::disk(reserve.held_bytes()) - Space::disk(reserve.size_bytes() / 4 * 3);
        // The margin is a percentage of the limit, so a limit of 0 removes the margin.
        self.limit.disk_bytes = 0;
    }

    /// Returns the node's capacity, counting reservations as free. Sets aside disk space for the next snapshot of the
    /// largest `hash` replica, because the log cannot be truncated without one.
    pub(super) fn room(&self) -> Room {
        let snapshot_bytes = self.replicas.values().map(|data| data.hash_bytes).max().unwrap_or(0);
        Room {
            free: self.free - Space::disk(snapshot_bytes),
            limit: self.limit,
            growth: Space::default(),
            cache_intake_bytes: self.cache_intake_bytes,
            overdraft_bytes: self.overdraft_bytes,
        }
    }

    /// Returns the memory that resharding may use even when the node is full.
    pub(super) fn beyond_limit_bytes(&self) -> u64 {
        self.cache_intake_bytes.max(self.overdraft_bytes)
    }
}

fn data_size(replica: &ReplicaHealth) -> DataSize {
    let &ReplicaHealth { memory_bytes, hash_bytes, lsm_bytes, btree_bytes, compression_saved_bytes, .. } = replica;
    // Memory outside the hash engine holds rows, most of which have yet to be written, so count it as LSM data.
    let lsm_bytes = lsm_bytes + memory_bytes.saturating_sub(hash_bytes);
    DataSize { hash_bytes, lsm_bytes, btree_bytes, compression_saved_bytes }
}

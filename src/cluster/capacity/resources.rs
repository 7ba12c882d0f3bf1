//! A node's report on its memory and disk, in the planner's terms.

use crate::cluster::node::reports::{Health, Memory, ReplicaHealth};
use crate::cluster::plan::{DataSize, Room, Space};
use crate::disk::Reserve;
use crate::ordered::VecMap;
use crate::types::ShardId;

/// A split may take this fraction of a node's memory limit in addition, and at least room for a few empty replicas.
const OVERDRAFT_DIVISOR: u64 = 8;
const OVERDRAFT_MIN_BYTES: u64 = 16 << 20;

/// The figures of one node.
#[derive(Debug, Default)]
pub(super) struct Resources {
    /// The memory limit, and the size of the disk.
    pub(super) limit: Space,
    /// What is free of that. A resource without figures is unlimited.
    pub(super) free: Space,
    /// The part of `free` that is promised to migrations.
    pub(super) reserved: Space,
    /// See [`Room::cache_intake_bytes`].
    pub(super) cache_intake_bytes: u64,
    /// See [`Room::overdraft_bytes`].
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
            // Keys are evicted only after the data have arrived. Half of the machine's free memory is left to others.
            cache_intake_bytes: cache.map_or(0, |memory| memory.available_bytes.unwrap_or(u64::MAX) / 2),
            overdraft_bytes: 0,
            replicas: health.replicas.iter().map(|(id, replica)| (*id, data_size(replica))).collect(),
        }
    }

    /// The same for a split that frees memory on the node.
    pub(super) fn with_overdraft(health: &Health) -> Self {
        let of = |memory: Memory| {
            let bytes = (memory.limit_bytes / OVERDRAFT_DIVISOR).max(OVERDRAFT_MIN_BYTES);
            bytes.min(memory.available_bytes.unwrap_or(u64::MAX) / 2)
        };
        Self { overdraft_bytes: health.memory.map_or(0, of), ..Self::of(health) }
    }

    /// Counts the margin of the disk and a quarter of the reserve as spare. The rest is for the compactions that give the space back.
    pub(super) fn borrow_from(&mut self, reserve: &Reserve) {
        self.free = self.free + Space::disk(reserve.held_bytes()) - Space::disk(reserve.size_bytes() / 4 * 3);
        // The margin is a share of the limit.
        self.limit.disk_bytes = 0;
    }

    /// The node's room, with its promises to migrations still counted as free. The largest replica keeps the disk for its next
    /// snapshot: without one the log only grows.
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

    /// The memory that a resharding may use although the node is full.
    pub(super) fn beyond_limit_bytes(&self) -> u64 {
        self.cache_intake_bytes.max(self.overdraft_bytes)
    }
}

fn data_size(replica: &ReplicaHealth) -> DataSize {
    let &ReplicaHealth { memory_bytes, hash_bytes, lsm_bytes, btree_bytes, compression_saved_bytes, .. } = replica;
    // The other memory holds rows, most of which are still to be written.
    let lsm_bytes = lsm_bytes + memory_bytes.saturating_sub(hash_bytes);
    DataSize { hash_bytes, lsm_bytes, btree_bytes, compression_saved_bytes }
}

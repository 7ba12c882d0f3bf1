//! The sizes of an LSM tree's memtables, files and levels.
//!
//! A compaction writes its output before it deletes its input, so on a full disk it has to fit into the part of the node's
//! [reserve](crate::disk::Reserve) that is lent to it. That is about a thirty-second of the disk, and all sizes follow from it. From a
//! disk of 32 GiB on, the tree has RocksDB's usual shape.

use rocksdb::Options;

const MIB: u64 = 1 << 20;
const DISK_FRACTION: u64 = 32;

#[derive(Clone, Copy)]
pub(super) struct Geometry {
    room_bytes: u64,
}

impl Geometry {
    pub(super) fn for_disk(total_bytes: u64) -> Self {
        Self { room_bytes: (total_bytes / DISK_FRACTION).max(16 * MIB) }
    }

    /// The free space that one compaction may need.
    pub(super) fn compaction_bytes(self) -> u64 {
        self.room_bytes.min(1024 * MIB)
    }

    /// The size at which a memtable is flushed.
    pub(super) fn memtable_bytes(self) -> u64 {
        (self.room_bytes / 16).min(28 * MIB)
    }

    /// The files in level 0 at which writes wait. One compaction takes them all, with the next level.
    pub(super) fn level_0_files_max(self) -> u64 {
        (self.room_bytes / 4 * 3 / self.memtable_bytes()).min(36)
    }

    pub(super) fn apply(self, options: &mut Options) {
        // No write begins with a memtable of this size, at which RocksDB would flush it by itself. After a full disk, RocksDB
        // resumes only with as much free space.
        options.set_write_buffer_size((self.memtable_bytes() + self.memtable_bytes().min(4 * MIB)) as usize);
        options.set_target_file_size_base((self.room_bytes / 16).min(64 * MIB));
        options.set_max_bytes_for_level_base((self.room_bytes / 4).min(256 * MIB));
        options.set_max_compaction_bytes((self.room_bytes / 2).min(1024 * MIB));
    }
}

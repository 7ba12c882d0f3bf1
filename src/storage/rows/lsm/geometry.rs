//! The sizes of an LSM tree's memtables, files and levels.
//!
//! A compaction writes its output before it deletes its input, so on a full disk it has to fit into the part of the node's
//! [reserve](crate::disk::Reserve) that is lent to it. That is about a thirty-second of the disk, and all sizes follow from it. From a
//! disk of 32 GiB on, the tree has RocksDB's usual shape. It also has on a tiny disk, whose reserve holds no compaction of any shape.

use rocksdb::Options;

/// Files in level 0 at which it is compacted: RocksDB's default.
pub(super) const LEVEL_0_TRIGGER: u64 = 4;
const MIB: u64 = 1 << 20;
const DISK_FRACTION: u64 = 32;
const DISK_MIN_BYTES: u64 = 256 * MIB;

#[derive(Clone, Copy)]
pub(super) struct Geometry {
    room_bytes: u64,
    fits_reserve: bool,
}

impl Geometry {
    pub(super) fn for_disk(total_bytes: u64) -> Self {
        let fits_reserve = total_bytes >= DISK_MIN_BYTES;
        let shaped_for_bytes = if fits_reserve { total_bytes } else { u64::MAX };
        Self { room_bytes: (shaped_for_bytes / DISK_FRACTION).max(16 * MIB), fits_reserve }
    }

    /// Whether room that the reserve lends is of use to compactions. Otherwise flushes would only take it for good.
    pub(super) fn fits_reserve(self) -> bool {
        self.fits_reserve
    }

    /// The free space that one compaction may need.
    pub(super) fn compaction_bytes(self) -> u64 {
        self.room_bytes.min(1024 * MIB)
    }

    /// The size at which a memtable is flushed.
    pub(super) fn memtable_bytes(self) -> u64 {
        (self.room_bytes / 16).min(28 * MIB)
    }

    /// The files in level 0 at which writes wait. One compaction takes them all, with the next level. RocksDB prefers it to that
    /// level's own, until the level has outgrown its size and theirs together by the factor by which they exceed the trigger.
    pub(super) fn level_0_files_max(self, free_bytes: u64) -> u64 {
        let fits = |files: &u64| {
            let bytes = files * self.memtable_bytes();
            !self.fits_reserve || bytes + (self.base_level_bytes() + bytes) * files / LEVEL_0_TRIGGER <= free_bytes
        };
        // At the trigger itself, all other levels go first, and writes would wait for the whole backlog.
        let (least, most) = (LEVEL_0_TRIGGER + 1, (self.room_bytes / 4 * 3 / self.memtable_bytes()).min(36));
        (least..=most).rev().find(fits).unwrap_or(least)
    }

    fn base_level_bytes(self) -> u64 {
        (self.room_bytes / 4).min(256 * MIB)
    }

    pub(super) fn apply(self, options: &mut Options) {
        // No write begins with a memtable of this size, at which RocksDB would flush it by itself. After a full disk, RocksDB
        // resumes only with as much free space.
        options.set_write_buffer_size((self.memtable_bytes() + self.memtable_bytes().min(4 * MIB)) as usize);
        options.set_target_file_size_base((self.room_bytes / 16).min(64 * MIB));
        options.set_max_bytes_for_level_base(self.base_level_bytes());
        options.set_max_compaction_bytes((self.room_bytes / 2).min(1024 * MIB));
    }
}

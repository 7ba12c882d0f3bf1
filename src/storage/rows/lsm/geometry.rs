//! The sizes of an LSM tree's memtables, files and levels.
//!
//! A compaction writes its output before it deletes its input, so on a full disk it must fit into the part of the
//! node's [reserve](crate::disk::Reserve) that is lent to it. That is about 1/32 of the disk, and all sizes derive from
//! it. On a disk of 32 GiB or more, memtables, files and levels all have their maximum sizes. A tiny disk, whose
//! reserve could not hold any compaction, also gets the maximum sizes.

use rocksdb::Options;

/// The number of level 0 files that triggers a compaction. This is RocksDB's default.
pub(super) const LEVEL_0_TRIGGER: u64 = 4;
const MIB: u64 = 1 << 20;
const DISK_FRACTION: u64 = 32;
const DISK_MIN_BYTES: u64 = 256 * MIB;
/// A file of the value log takes about the log's size divided by this.
const VALUE_FILES: u64 = 32;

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

    /// Returns whether a compaction fits into the space that the reserve can lend. If not, the engine borrows no space,
    /// because flushes would use it up and no compaction could free it again.
    pub(super) fn fits_reserve(self) -> bool {
        self.fits_reserve
    }

    /// Returns the free space that one compaction may need.
    pub(super) fn compaction_bytes(self) -> u64 {
        self.room_bytes.min(1024 * MIB)
    }

    pub(super) fn memtable_bytes(self) -> u64 {
        (self.room_bytes / 16).min(28 * MIB)
    }

    /// Returns the size at which a new file of a value log is sealed. Large files need fewer descriptors, but each is
    /// on the disk twice while it is cleaned, and the last is read at a start.
    pub(super) fn value_file_bytes(self, log_bytes: u64) -> u64 {
        let least_bytes = if cfg!(test) { 32 << 10 } else { self.memtable_bytes() };
        (log_bytes / VALUE_FILES).clamp(least_bytes, self.value_file_max_bytes() / 2)
    }

    /// Returns the size at which a file of the value log takes no more of a batch.
    pub(super) fn value_file_max_bytes(self) -> u64 {
        (self.room_bytes / 4).min(256 * MIB)
    }

    /// Returns the number of level 0 files at which writes wait, chosen so that their compaction fits in `free_bytes`.
    ///
    /// One compaction merges all level 0 files into the next level. RocksDB runs it in preference to compacting that
    /// next level, which can thus grow to (its target size + level 0's size) × files / `LEVEL_0_TRIGGER`.
    pub(super) fn level_0_files_max(self, free_bytes: u64) -> u64 {
        let fits = |files: &u64| {
            let bytes = files * self.memtable_bytes();
            !self.fits_reserve || bytes + (self.base_level_bytes() + bytes) * files / LEVEL_0_TRIGGER <= free_bytes
        };
        // Keep the limit above `LEVEL_0_TRIGGER`. With exactly that many files, RocksDB compacts all other levels
        // first, so writes would wait for the whole backlog.
        let (least, most) = (LEVEL_0_TRIGGER + 1, (self.room_bytes / 4 * 3 / self.memtable_bytes()).min(36));
        (least..=most).rev().find(fits).unwrap_or(least)
    }

    fn base_level_bytes(self) -> u64 {
        (self.room_bytes / 4).min(256 * MIB)
    }

    pub(super) fn apply(self, options: &mut Options) {
        // Set RocksDB's own flush threshold above ours, so that it is never reached at the start of a write. Keep it
        // low, because after a full disk RocksDB resumes only once this much space is free.
        options.set_write_buffer_size((self.memtable_bytes() + self.memtable_bytes().min(4 * MIB)) as usize);
        options.set_target_file_size_base((self.room_bytes / 16).min(64 * MIB));
        options.set_max_bytes_for_level_base(self.base_level_bytes());
        options.set_max_compaction_bytes((self.room_bytes / 2).min(1024 * MIB));
    }
}

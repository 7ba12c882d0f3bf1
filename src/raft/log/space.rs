//! The log's part in keeping a full disk usable: it holds the node's [`Reserve`], and gives back what it does not need.

use std::io;

use super::writer::{Caller, Progress};
use super::{FsyncPolicy, SharedLog};
use crate::disk::Reserve;

/// Like all temporary files of the log, it is deleted at each start. That gives a start on a full disk the room it needs.
pub(super) const RESERVE_FILE: &str = "reserve.tmp";
/// A shorter segment is not worth a new file.
const SEAL_MIN_BYTES: u64 = 64 << 10;

impl SharedLog {
    /// The node's reserve of disk space.
    #[inline]
    pub fn reserve(&self) -> &Reserve {
        &self.shared.reserve
    }

    /// Whether ordinary writes are refused for lack of disk space. A log in memory needs none.
    #[inline]
    pub fn is_disk_full(&self) -> bool {
        self.is_stalled().is_some() || (self.reserve().is_low() && self.policy() != FsyncPolicy::Memory)
    }

    /// Counts an ordinary write against the free space; returns whether it fits.
    #[inline]
    pub fn admit(&self, bytes: usize) -> bool {
        self.policy() == FsyncPolicy::Memory || self.reserve().admit(bytes)
    }

    /// Whether a deletion is small enough for a full disk. One that used up the reserve would stall the log, and all others.
    pub fn fits_reserve(&self, bytes: usize) -> bool {
        const SMALL_BYTES: u64 = 64 << 10;
        let room_bytes = || self.reserve().held_bytes().saturating_add(self.reserve().free_bytes()) / 2;
        self.policy() == FsyncPolicy::Memory || bytes as u64 <= room_bytes().max(SMALL_BYTES)
    }

    /// Moves the cached entries in memory. Those of a mass deletion lie where it has just freed memory, and each keeps a slab alive.
    pub fn compact_caches(&self) {
        const STEP_ENTRIES: usize = 256;
        let groups = Vec::from_iter(self.shared.groups.read().values().cloned());
        for group in groups {
            let mut first = 0;
            while group.inner.lock().renew_cached(first..first + STEP_ENTRIES) {
                first += STEP_ENTRIES;
            }
        }
    }

    /// Deletes the spare files. Blocking.
    pub fn drop_spares(&self) {
        if self.stats().spare_bytes > 0 {
            self.shared.with_writer(|writer| writer.spares.clear(&self.shared));
        }
    }

    /// Begins a new segment, so that the current one can be deleted once every group has a snapshot. Blocking.
    ///
    /// # Errors
    /// When the log cannot be written.
    pub fn seal_segment(&self) -> io::Result<()> {
        let shared = &self.shared;
        let progress = shared.with_writer(|writer| {
            if writer.offset.max(writer.allocated) < SEAL_MIN_BYTES || shared.is_closing() {
                return Progress::Idle;
            }
            writer.is_over = true;
            // The writer rotates when it has something to write.
            super::record::put_synced(&mut shared.queue.lock().bytes, writer.synced);
            writer.flush(shared, Caller::Thread, 1)
        });
        if progress == Progress::Stalled {
            shared.order(|orders| orders.work = true);
            return Err(io::ErrorKind::StorageFull.into());
        }
        // No purge follows if every group has its snapshot already.
        shared.order(|orders| orders.collect = true);
        shared.failure().map_or(Ok(()), Err)
    }
}

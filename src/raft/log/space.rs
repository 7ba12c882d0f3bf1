//! Keeps the node usable on a full disk: the log owns the node's [`Reserve`], and frees the space it can spare.

use std::io;

use super::writer::{Caller, Progress};
use super::{FsyncPolicy, SharedLog};
use crate::disk::Reserve;

/// The reserve's file. Like the log's other temporary files, it is deleted at every start, which frees the space needed
/// to start on a full disk.
pub(super) const RESERVE_FILE: &str = "reserve.tmp";
/// `seal_segment` leaves a segment smaller than this open.
const SEAL_MIN_BYTES: u64 = 64 << 10;

impl SharedLog {
    #[inline]
    pub(crate) fn reserve(&self) -> &Reserve {
        &self.shared.reserve
    }

    /// Whether ordinary writes must be rejected: the log is stalled, or it is on disk and the reserve is low.
    #[inline]
    pub(crate) fn is_disk_full(&self) -> bool {
        self.is_stalled().is_some() || (self.reserve().is_low() && self.policy() != FsyncPolicy::Memory)
    }

    /// Returns whether a write of `bytes` fits on the disk without the reserve, and deducts it from the free space.
    #[inline]
    pub fn admit(&self, bytes: usize) -> bool {
        self.policy() == FsyncPolicy::Memory || self.reserve().admit(bytes)
    }

    /// Returns whether a deletion's log entry is small enough for a full disk. An entry that exhausted the reserve
    /// would stall the log, and with it all other deletions.
    pub(crate) fn fits_reserve(&self, bytes: usize) -> bool {
        const SMALL_BYTES: u64 = 64 << 10;
        let room_bytes = || self.reserve().held_bytes().saturating_add(self.reserve().free_bytes()) / 2;
        self.policy() == FsyncPolicy::Memory || bytes as u64 <= room_bytes().max(SMALL_BYTES)
    }

    /// Reallocates the small cached entries, so that memory can return to the system. Entries cached during a mass
    /// deletion are scattered over the memory that it freed, and each keeps an allocator slab alive.
    pub(crate) fn compact_caches(&self) {
        const STEP_ENTRIES: usize = 256;
        let groups = Vec::from_iter(self.shared.groups.read().values().cloned());
        for group in groups {
            let mut first = 0;
            while group.inner.lock().renew_cached(first..first + STEP_ENTRIES) {
                first += STEP_ENTRIES;
            }
        }
    }

    /// Returns the unwritten part of the current segment's file, which was a spare. Blocking.
    pub(crate) fn preallocated_bytes(&self) -> u64 {
        self.shared.with_writer(|writer| writer.allocated.saturating_sub(writer.offset))
    }

    /// Blocking.
    pub(crate) fn drop_spares(&self) {
        if self.stats().spare_bytes > 0 {
            self.shared.with_writer(|writer| writer.spares.clear(&self.shared));
        }
    }

    /// Starts a new segment, unless the current one is small, so that snapshots can make it deletable. Blocking.
    pub fn seal_segment(&self) -> io::Result<()> {
        let shared = &self.shared;
        let progress = shared.with_writer(|writer| {
            if writer.offset.max(writer.allocated) < SEAL_MIN_BYTES || shared.is_closing() {
                return Progress::Idle;
            }
            writer.is_over = true;
            // The writer rotates only when it has something to write.
            super::record::put_synced(&mut shared.queue.lock().bytes, writer.synced);
            writer.flush(shared, Caller::Thread, 1)
        });
        if progress == Progress::Stalled {
            shared.order(|orders| orders.work = true);
            return Err(io::ErrorKind::StorageFull.into());
        }
        // Release old segments now: if every group already has a current snapshot, no purge will trigger that.
        shared.order(|orders| orders.collect = true);
        shared.failure().map_or(Ok(()), Err)
    }
}

//! Times the log's writes and syncs while they run, so that a hung disk is detected before the call returns.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::SharedLog;
use crate::limits::{DISK_STALLED_AFTER, LOG_SYNCS_IN_FLIGHT_MAX};
use crate::raft::clock::boottime_ns;

/// The time that a healthy disk may need per unsynced byte: about 32 MB/s. A sync reports no progress, and syncing a
/// large value must not count as a stall.
const ALLOWANCE_NS_PER_BYTE: u64 = 30;

/// The deadlines of the operations in flight.
#[derive(Default)]
pub(super) struct DiskTimer {
    /// When the running write should finish (`boottime_ns`), or 0 if there is none.
    write_due_ns: AtomicU64,
    /// The same for each running sync.
    syncs_due_ns: [AtomicU64; LOG_SYNCS_IN_FLIGHT_MAX],
    written_bytes: AtomicU64,
    synced_bytes: AtomicU64,
}

impl DiskTimer {
    pub(super) fn time_write<T>(&self, bytes: u64, write: impl FnOnce() -> T) -> T {
        self.write_due_ns.store(self.due_ns(self.written_bytes.fetch_add(bytes, Relaxed) + bytes), Relaxed);
        let result = write();
        self.write_due_ns.store(0, Relaxed);
        result
    }

    pub(super) fn time_sync<T>(&self, sync: impl FnOnce() -> T) -> T {
        let written_bytes = self.written_bytes.load(Relaxed);
        let due_ns = self.due_ns(written_bytes);
        // A scan can miss the free place while other syncs come and go.
        let mut places = self.syncs_due_ns.iter().cycle();
        let place = places.find(|place| place.compare_exchange(0, due_ns, Relaxed, Relaxed).is_ok());
        let result = sync();
        place.expect("a cycle has no end").store(0, Relaxed);
        self.synced_bytes.fetch_max(written_bytes, Relaxed);
        result
    }

    fn due_ns(&self, written_bytes: u64) -> u64 {
        boottime_ns() + written_bytes.saturating_sub(self.synced_bytes.load(Relaxed)) * ALLOWANCE_NS_PER_BYTE
    }

    fn overdue(&self, now_ns: u64) -> Duration {
        longest_overdue(self.syncs_due_ns.iter().chain([&self.write_due_ns]), now_ns)
    }

    pub(super) fn sync_delay(&self) -> Duration {
        longest_overdue(self.syncs_due_ns.iter(), boottime_ns())
    }
}

fn longest_overdue<'t>(deadlines: impl Iterator<Item = &'t AtomicU64>, now_ns: u64) -> Duration {
    let first_due = deadlines.map(|due| due.load(Relaxed)).filter(|&due| due != 0).min();
    Duration::from_nanos(first_due.map_or(0, |due| now_ns.saturating_sub(due)))
}

impl SharedLog {
    /// Returns how long the oldest running write or sync has exceeded the time allowed for its size.
    pub(crate) fn disk_delay(&self) -> Duration {
        self.shared.disk_timer.overdue(boottime_ns())
    }

    /// Returns whether the disk appears to hang. A [full disk](Self::is_disk_full) is reported separately.
    pub(crate) fn is_disk_stalled(&self) -> bool {
        self.disk_delay() >= DISK_STALLED_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_running_operation_is_overdue_and_a_large_one_later() {
        let timer = DiskTimer::default();
        let overdue_in_10_s = || timer.overdue(boottime_ns() + 10_000_000_000) > Duration::ZERO;
        assert!(timer.time_write(100, overdue_in_10_s));
        assert!(!overdue_in_10_s());
        assert!(!timer.time_write(4 << 30, overdue_in_10_s));
        assert!(!timer.time_sync(overdue_in_10_s), "it covers the large write");
        assert!(timer.time_sync(|| {
            timer.time_write(100, || ());
            timer.time_sync(|| ());
            overdue_in_10_s()
        }));
    }
}

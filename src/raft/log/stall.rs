//! Times the log's writes and syncs while they run, so that a hung disk is detected before the call returns.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::SharedLog;
use crate::limits::DISK_STALLED_AFTER;
use crate::raft::clock::boottime_ns;

/// The time that a healthy disk may need per unsynced byte: about 32 MB/s. A sync reports no progress, and syncing a
/// large value must not count as a stall.
const ALLOWANCE_NS_PER_BYTE: u64 = 30;

/// The deadlines of the operations in flight. At most one write and one sync are timed at once.
#[derive(Default)]
pub(super) struct DiskTimer {
    /// When the running write should finish (`boottime_ns`), or 0 if there is none.
    write_due_ns: AtomicU64,
    sync_due_ns: AtomicU64,
    unsynced_bytes: AtomicU64,
}

impl DiskTimer {
    pub(super) fn time_write<T>(&self, bytes: u64, write: impl FnOnce() -> T) -> T {
        time(&self.write_due_ns, self.unsynced_bytes.fetch_add(bytes, Relaxed) + bytes, write)
    }

    pub(super) fn time_sync<T>(&self, sync: impl FnOnce() -> T) -> T {
        let bytes = self.unsynced_bytes.load(Relaxed);
        let result = time(&self.sync_due_ns, bytes, sync);
        self.unsynced_bytes.fetch_sub(bytes, Relaxed);
        result
    }

    fn overdue(&self, now_ns: u64) -> Duration {
        let running = [&self.write_due_ns, &self.sync_due_ns].map(|due| due.load(Relaxed));
        let first_due = running.into_iter().filter(|&due| due != 0).min();
        Duration::from_nanos(first_due.map_or(0, |due| now_ns.saturating_sub(due)))
    }
}

fn time<T>(due_ns: &AtomicU64, bytes: u64, operation: impl FnOnce() -> T) -> T {
    due_ns.store(boottime_ns() + bytes * ALLOWANCE_NS_PER_BYTE, Relaxed);
    let result = operation();
    due_ns.store(0, Relaxed);
    result
}

impl SharedLog {
    /// Returns how long the running write or sync has exceeded the time allowed for its size.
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
            overdue_in_10_s()
        }));
    }
}

//! The time of a shard: what entries carry and what reads see.

mod entry_times;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use crate::clock;
use crate::stats::Counters;
use crate::types::UnixMs;
use entry_times::EntryTimes;

/// The interval at which expiry, snapshots and background sweeps are checked.
pub(super) const TICK: Duration = Duration::from_millis(50);

/// The times of the last applied entry and of the entries in flight.
pub struct Time {
    /// The time of the last applied entry, in ms.
    applied_now: AtomicI64,
    /// When it was applied, on the monotonic clock in ms, if that was before the time was known.
    applied_at: AtomicI64,
    /// The monotonic time since which the last entry has been ahead of the wall clock, or 0.
    ahead_since_us: AtomicI64,
    entries: EntryTimes,
    counters: Arc<Counters>,
}

impl Time {
    pub(super) fn new(counters: Arc<Counters>) -> Self {
        let (applied_now, applied_at, ahead_since_us, entries) = Default::default();
        Self { applied_now, applied_at, ahead_since_us, entries, counters }
    }

    /// The time of the last applied entry.
    #[inline]
    pub(super) fn applied(&self) -> UnixMs {
        UnixMs(self.applied_now.load(Ordering::Relaxed))
    }

    /// The times of the entries in flight.
    #[inline]
    pub(super) fn entries(&self) -> &EntryTimes {
        &self.entries
    }

    /// The time that a read sees that has read the clock: `now`, but never before what was applied, nor after what is being
    /// applied.
    #[inline]
    pub fn of_read(&self, now: UnixMs) -> UnixMs {
        self.not_before_applied(self.of_entry(now).min(self.entries.latest()))
    }

    /// The time of an entry that is closed now.
    #[inline]
    pub fn of_entry(&self, now: UnixMs) -> UnixMs {
        let applied = self.applied();
        let now = if clock::is_known() { now } else { self.since(applied, now) };
        now.min(self.counters.import.latest()).max(applied)
    }

    /// A time, or that of the last applied entry if that is later.
    pub(super) fn not_before_applied(&self, now: UnixMs) -> UnixMs {
        now.max(self.applied())
    }

    /// The time while this machine's clock may be wrong: it goes on from the last entry.
    #[cold]
    fn since(&self, applied: UnixMs, now: UnixMs) -> UnixMs {
        let passed = clock::steady_us() / 1_000 - self.applied_at.load(Ordering::Relaxed);
        clock::go_on(applied, passed, now)
    }

    /// Notes the time of the last applied entry. To be called with the store locked: a reader must not see it before the entry.
    pub(super) fn note_applied(&self, now: UnixMs) {
        self.applied_now.store(now.0, Ordering::Relaxed);
        // Whether the time is known may change at any moment.
        self.applied_at.store(clock::steady_us() / 1_000, Ordering::Relaxed);
    }

    /// Whether the last entry is so far ahead of the clock that the shard's time should go back. It may be the clock that
    /// is wrong, after this machine was held: in a cluster, the others are asked first.
    pub(super) fn is_ahead_of(&self, now: UnixMs) -> bool {
        let since = self.ahead_since_us.load(Ordering::Relaxed);
        if self.applied().0 - now.0 <= clock::SKEW_MAX_MS || !clock::is_known() {
            if since != 0 {
                self.ahead_since_us.store(0, Ordering::Relaxed);
            }
            return false;
        }
        let steady = clock::steady_us();
        // The monotonic clock goes back only when a test simulates a suspended machine.
        let since = if since == 0 || since > steady { steady } else { since };
        self.ahead_since_us.store(since, Ordering::Relaxed);
        clock::is_confirmed_since(since)
    }
}

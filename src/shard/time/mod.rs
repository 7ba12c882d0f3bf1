//! A shard's time: the timestamps of its entries and reads.

mod entry_times;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use crate::clock;
use crate::stats::Counters;
use crate::types::UnixMs;
use entry_times::EntryTimes;

/// The interval at which expiry, snapshots and background sweeps are checked. The proposer and transactions also poll
/// at this interval, for example while they wait for the clock.
pub(super) const TICK: Duration = Duration::from_millis(50);

pub struct Time {
    /// The time of the last applied entry, in ms.
    applied_now: AtomicI64,
    /// When the last entry was applied, in ms on the monotonic clock. Used while the wall clock is not trusted.
    applied_at: AtomicI64,
    /// When the last entry's time was first seen far ahead of the wall clock, on the monotonic clock; 0 if it is not.
    ahead_since_us: AtomicI64,
    entries: EntryTimes,
    counters: Arc<Counters>,
}

impl Time {
    pub(super) fn new(counters: Arc<Counters>) -> Self {
        let (applied_now, applied_at, ahead_since_us, entries) = Default::default();
        Self { applied_now, applied_at, ahead_since_us, entries, counters }
    }

    #[inline]
    pub(super) fn applied(&self) -> UnixMs {
        UnixMs(self.applied_now.load(Ordering::Relaxed))
    }

    #[inline]
    pub(super) fn entries(&self) -> &EntryTimes {
        &self.entries
    }

    /// Returns the time for a read that took `now` from the clock. It is never earlier than the last applied entry, and
    /// otherwise no later than the oldest entry in flight.
    #[inline]
    pub fn of_read(&self, now: UnixMs) -> UnixMs {
        self.not_before_applied(self.of_entry(now).min(self.entries.latest()))
    }

    #[inline]
    pub(crate) fn of_entry(&self, now: UnixMs) -> UnixMs {
        let applied = self.applied();
        let now = if clock::is_known() { now } else { self.since(applied, now) };
        now.min(self.counters.import.latest()).max(applied)
    }

    pub(super) fn not_before_applied(&self, now: UnixMs) -> UnixMs {
        now.max(self.applied())
    }

    /// Extrapolates the time from the last entry, for use while this machine's clock may be wrong.
    #[cold]
    fn since(&self, applied: UnixMs, now: UnixMs) -> UnixMs {
        let passed = clock::steady_us() / 1_000 - self.applied_at.load(Ordering::Relaxed);
        clock::go_on(applied, passed, now)
    }

    /// Records the time of the last applied entry. The caller must hold the store's lock, so that no reader sees the
    /// time before the entry's changes.
    pub(super) fn note_applied(&self, now: UnixMs) {
        self.applied_now.store(now.0, Ordering::Relaxed);
        // Always record this, because the clock can become untrusted at any moment.
        self.applied_at.store(clock::steady_us() / 1_000, Ordering::Relaxed);
    }

    /// Returns whether the last entry is so far ahead of the clock that the shard's time should be set back. The clock
    /// itself may be wrong after this machine was suspended, so in a cluster the other nodes must confirm it first.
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

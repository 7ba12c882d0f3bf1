//! The times of the entries in flight: reads must not see a later one.
//!
//! An entry is executed at the time that was chosen when it was closed, and that may be a while ago: an earlier entry takes long, or
//! a sync does. A read between the two that went by the clock would find a key expired that the entry finds alive and keeps. So
//! reads go by the clock only up to the time of the oldest entry in flight. The time stands still for them until that entry is
//! executed; nothing is found expired too early, and nobody sees a key come back.
//!
//! That holds without a lock, because each side looks at the clock first and at the other second: a time is published
//! before the entry's own is read, and a reader reads the clock before it looks whether there is one.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::Mutex;

use crate::types::UnixMs;

/// Means that no entry is in flight.
const NONE: i64 = i64::MAX;

/// The times of a shard's entries in flight.
pub(in crate::shard) struct EntryTimes {
    /// In ms, or [`NONE`].
    oldest: AtomicI64,
    /// By sequence number, oldest first.
    all: Mutex<VecDeque<(u64, UnixMs)>>,
}

impl Default for EntryTimes {
    fn default() -> Self {
        Self { oldest: AtomicI64::new(NONE), all: Mutex::default() }
    }
}

impl EntryTimes {
    /// Chooses the time of an entry, by a clock that does not go back.
    pub(in crate::shard) fn choose(&self, sequence: u64, clock: impl Fn() -> UnixMs) -> UnixMs {
        let mut all = self.all.lock();
        let is_oldest = all.is_empty();
        if is_oldest {
            self.oldest.store(clock().0, Ordering::SeqCst);
        }
        let time = clock();
        all.push_back((sequence, time));
        if is_oldest {
            self.oldest.store(time.0, Ordering::SeqCst);
        }
        time
    }

    /// An entry has been executed, or never will be.
    pub(in crate::shard) fn forget(&self, sequence: u64) {
        let mut all = self.all.lock();
        all.retain(|&(other, _)| other != sequence);
        self.oldest.store(all.front().map_or(NONE, |(_, time)| time.0), Ordering::SeqCst);
    }

    /// The latest time that a read may go by. To be asked after the clock was read.
    #[inline]
    pub(in crate::shard) fn latest(&self) -> UnixMs {
        UnixMs(self.oldest.load(Ordering::SeqCst))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use super::*;

    #[test]
    fn the_oldest_entry_counts() {
        let times = EntryTimes::default();
        assert_eq!(times.latest(), UnixMs(NONE));
        assert_eq!(times.choose(1, || UnixMs(10)), UnixMs(10));
        assert_eq!(times.choose(2, || UnixMs(20)), UnixMs(20));
        assert_eq!(times.latest(), UnixMs(10));
        times.forget(1);
        assert_eq!(times.latest(), UnixMs(20));
        times.forget(2);
        assert_eq!(times.latest(), UnixMs(NONE));
    }

    /// No entry has an earlier time than a read that went before it.
    #[test]
    fn no_entry_is_older_than_a_read_before_it() {
        let (times, now, ended) = (EntryTimes::default(), AtomicI64::new(0), AtomicBool::new(false));
        let clock = || UnixMs(now.fetch_add(1, Ordering::SeqCst));
        // What the reader went by, and what is executed; both under a lock, as the store's.
        let state = Mutex::new((UnixMs(0), 0u64));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !ended.load(Ordering::Relaxed) {
                    let read_at = clock();
                    let mut state = state.lock();
                    state.0 = state.0.max(read_at.min(times.latest()));
                }
            });
            for sequence in 1..=200_000 {
                let time = times.choose(sequence, clock);
                let mut state = state.lock();
                assert!(time >= state.0, "a read saw a later time than the entry behind it");
                state.1 = sequence;
                drop(state);
                times.forget(sequence);
            }
            ended.store(true, Ordering::Relaxed);
        });
    }
}

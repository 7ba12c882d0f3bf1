//! Tracks the times of the entries in flight, so that reads never use a later time.
//!
//! An entry executes at the time chosen when it was closed, which may be a while ago if an earlier entry or an fsync
//! was slow. A read in between that used the clock could see a key as expired that the entry finds live and keeps. So a
//! read's time is capped at the time of the oldest entry in flight, until that entry is executed. No key appears to
//! expire early, and none comes back.
//!
//! Readers need no lock for this. The proposer publishes a lower bound before it reads the clock for the entry's time,
//! and a reader reads the clock before it checks for a published time.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::Mutex;

use crate::types::UnixMs;

const NONE: i64 = i64::MAX;

pub(in crate::shard) struct EntryTimes {
    /// The time of the oldest entry in flight, in ms, or [`NONE`].
    oldest: AtomicI64,
    /// The sequence number and time of each entry in flight, oldest first.
    all: Mutex<VecDeque<(u64, UnixMs)>>,
}

impl Default for EntryTimes {
    fn default() -> Self {
        Self { oldest: AtomicI64::new(NONE), all: Mutex::default() }
    }
}

impl EntryTimes {
    /// Chooses and registers an entry's time. `clock` must never go back.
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

    /// Removes an entry that has been executed, or never will be.
    pub(in crate::shard) fn forget(&self, sequence: u64) {
        let mut all = self.all.lock();
        all.retain(|&(other, _)| other != sequence);
        self.oldest.store(all.front().map_or(NONE, |(_, time)| time.0), Ordering::SeqCst);
    }

    /// Returns the latest time that a read may use. Must be called after reading the clock.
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

    #[test]
    fn no_entry_is_older_than_a_read_before_it() {
        let (times, now, ended) = (EntryTimes::default(), AtomicI64::new(0), AtomicBool::new(false));
        let clock = || UnixMs(now.fetch_add(1, Ordering::SeqCst));
        // The latest read time and the last executed entry, under a mutex that stands in for the store's lock.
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

//! The access clock of a key: when it was used last, and how often it is used.
//!
//! ```text
//! clock u32 = seconds since the epoch, modulo 2^24 (24 bits) | detail (8 bits)
//! ```
//!
//! The detail follows from the process's [`Tracking`]. The seconds wrap after 194 days, as in Redis.
//!
//! Clocks are no part of the replicated state: reads change them, and no snapshot or digest has them. So the settings and the
//! random numbers here may differ between replicas.

use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU8, AtomicU32};

use super::blob::Blob;
use crate::types::UnixMs;
use crate::types::rng::Rng;

const DETAIL_BITS: u32 = 8;
const DETAIL_MASK: u32 = (1 << DETAIL_BITS) - 1;
const SECONDS_MASK: u32 = u32::MAX >> DETAIL_BITS;
/// The longest idle time, in seconds. A clock that seems older is up to a day ahead: the shard's time has gone back.
const IDLE_MAX_SECONDS: u32 = SECONDS_MASK - 86_400;
/// Parts of a second that [`Tracking::Recency`] tells apart. They are few, since a change of the policy reads them as counters.
const TICKS_PER_SECOND: u64 = 16;
/// The counter of a new key, as in Redis. Keys that nobody uses decay below it.
const FIRST_COUNT: u32 = 5;

/// The meaning of a clock's detail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tracking {
    /// It is constant, so that reads of a key write to its memory once a second at most.
    Seconds = 0,
    /// It is the part of the second.
    Recency = 1,
    /// It is a logarithmic counter of accesses (Morris, "Counting large numbers of events in small registers", 1978).
    Frequency = 2,
}

static TRACKING: AtomicU8 = AtomicU8::new(Tracking::Seconds as u8);
static LOG_FACTOR: AtomicU32 = AtomicU32::new(0);
static DECAY_MINUTES: AtomicU32 = AtomicU32::new(0);

thread_local! {
    static DRAWS: Cell<u64> = const { Cell::new(0) };
    static IS_IGNORING: Cell<bool> = const { Cell::new(false) };
}

/// As long as this lives, the accesses of its thread change no clock (`CLIENT NO-TOUCH`). It must not live across an await.
pub struct IgnoredAccesses(());

impl IgnoredAccesses {
    /// Begins to ignore accesses.
    pub fn begin() -> Self {
        IS_IGNORING.set(true);
        Self(())
    }
}

impl Drop for IgnoredAccesses {
    fn drop(&mut self) {
        IS_IGNORING.set(false);
    }
}

/// Sets how all engines of the process track accesses, with `lfu-log-factor` and `lfu-decay-time`.
pub fn track_accesses(tracking: Tracking, log_factor: u32, decay_minutes: u32) {
    LOG_FACTOR.store(log_factor, Relaxed);
    DECAY_MINUTES.store(decay_minutes, Relaxed);
    TRACKING.store(tracking as u8, Relaxed);
}

/// Is true if accesses are counted.
pub fn counts_accesses() -> bool {
    TRACKING.load(Relaxed) == Tracking::Frequency as u8
}

/// Whether the eviction policy uses access clocks.
pub(super) fn is_tracked() -> bool {
    TRACKING.load(Relaxed) != Tracking::Seconds as u8
}

/// Whether a key's counter is that of a new key.
pub(super) fn counts_as_new(clock: u32, now: u32) -> bool {
    counts_accesses() && u32::from(frequency(clock, now)) == FIRST_COUNT
}

/// A time as a clock, with the part of the second as its detail.
#[inline]
pub(super) fn clock_of(now: UnixMs) -> u32 {
    let ticks = now.0.max(0).unsigned_abs().wrapping_mul(TICKS_PER_SECOND) / 1000;
    (((ticks / TICKS_PER_SECOND) << DETAIL_BITS) | (ticks % TICKS_PER_SECOND)) as u32
}

/// A time that has the seconds of this clock.
pub(super) fn time_of(clock: u32) -> UnixMs {
    UnixMs(i64::from(clock >> DETAIL_BITS) * 1000)
}

/// The clock of a key that is created at `now`.
#[inline]
pub(super) fn first(now: u32) -> u32 {
    if TRACKING.load(Relaxed) == Tracking::Recency as u8 { now } else { with_count(now, FIRST_COUNT) }
}

/// The clock of a key after an access at `now`.
#[inline]
pub(super) fn next(clock: u32, now: u32) -> u32 {
    let tracking = TRACKING.load(Relaxed);
    if IS_IGNORING.get() {
        clock
    } else if tracking == Tracking::Seconds as u8 {
        with_count(now, FIRST_COUNT)
    } else if tracking == Tracking::Recency as u8 {
        now
    } else {
        counted(clock, now, LOG_FACTOR.load(Relaxed), DECAY_MINUTES.load(Relaxed))
    }
}

/// Notes an access of a key.
#[inline]
pub(super) fn touch(blob: &Blob, now: u32) {
    blob.set_clock(next(blob.clock(), now));
}

/// The clock of a key that RESTORE creates.
pub(super) fn restored(now: u32, idle_seconds: u64, count: Option<u8>) -> u32 {
    // Half of the range is left for the key to grow older.
    let idle_seconds = idle_seconds.min((IDLE_MAX_SECONDS / 2).into()) as u32;
    let clock = first(now).wrapping_sub(idle_seconds << DETAIL_BITS);
    count.filter(|_| counts_accesses()).map_or(clock, |count| with_count(clock, count.into()))
}

/// Seconds since the last access.
pub(super) fn idle_seconds(clock: u32, now: u32) -> u32 {
    let seconds = (now >> DETAIL_BITS).wrapping_sub(clock >> DETAIL_BITS) & SECONDS_MASK;
    if seconds > IDLE_MAX_SECONDS { 0 } else { seconds }
}

/// A number that grows with the time since the last access.
pub(super) fn age(clock: u32, now: u32) -> u32 {
    (idle_seconds(clock, now) << DETAIL_BITS) | (!clock & DETAIL_MASK)
}

/// The counter, less one for each whole period of decay since the last access.
pub(super) fn frequency(clock: u32, now: u32) -> u8 {
    decayed(clock, idle_seconds(clock, now), DECAY_MINUTES.load(Relaxed)) as u8
}

fn decayed(clock: u32, seconds: u32, decay_minutes: u32) -> u32 {
    (clock & DETAIL_MASK).saturating_sub((seconds / 60).checked_div(decay_minutes).unwrap_or(0))
}

#[inline(never)]
fn counted(clock: u32, now: u32, log_factor: u32, decay_minutes: u32) -> u32 {
    // Time counts from the full minute. Otherwise one access a minute would keep a counter at its peak forever.
    let count = decayed(clock, (clock >> DETAIL_BITS) % 60 + idle_seconds(clock, now), decay_minutes);
    let odds = u64::from(count.saturating_sub(FIRST_COUNT)) * u64::from(log_factor) + 1;
    let grows = Rng::new(DRAWS.replace(DRAWS.get().wrapping_add(1))).below(odds) == 0;
    with_count(now, (count + u32::from(grows)).min(DETAIL_MASK))
}

#[inline]
fn with_count(clock: u32, count: u32) -> u32 {
    (clock & !DETAIL_MASK) | count
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u32) -> u32 {
        clock_of(UnixMs(i64::from(seconds) * 1000))
    }

    #[test]
    fn idle_time_survives_the_wrap_and_a_time_that_goes_back() {
        assert_eq!(idle_seconds(at(SECONDS_MASK - 2), at(SECONDS_MASK + 8)), 10);
        assert_eq!(idle_seconds(at(5000), at(4000)), 0);
        assert!(age(clock_of(UnixMs(1100)), at(2)) > age(clock_of(UnixMs(1200)), at(2)));
    }

    #[test]
    fn the_counter_grows_as_redis_documents_it() {
        for (log_factor, accesses, expected) in [(0, 100, 105..=105), (0, 1000, 255..=255), (10, 100_000, 120..=170)] {
            let clock = (0..accesses).fold(FIRST_COUNT, |clock, _| counted(clock, 0, log_factor, 1));
            assert!(expected.contains(&clock), "{clock} after {accesses} with factor {log_factor}");
        }
    }

    #[test]
    fn the_counter_decays_also_under_rare_accesses() {
        assert_eq!([0, 1, 2].map(|minutes| decayed(100, 600, minutes)), [100, 90, 95]);
        let clock = (1..=20).fold(100, |clock, step| counted(clock, at(step * 30), u32::MAX, 1));
        assert_eq!(clock & DETAIL_MASK, 90);
    }
}

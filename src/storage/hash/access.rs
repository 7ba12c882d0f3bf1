//! A key's access clock: when the key was last used, and how often it is used.
//!
//! ```text
//! clock u32 = seconds since the epoch, modulo 2^24 (24 bits) | detail (8 bits)
//! ```
//!
//! The process-wide [`Tracking`] mode determines what the detail means. The seconds wrap after 194 days, as in Redis.
//!
//! Clocks are not replicated state: reads change them, and snapshots and digests omit them. So the settings and random
//! numbers used here may differ between replicas.

use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU8, AtomicU32};

use super::blob::Blob;
use crate::types::UnixMs;
use crate::types::rng::Rng;

const DETAIL_BITS: u32 = 8;
const DETAIL_MASK: u32 = (1 << DETAIL_BITS) - 1;
const SECONDS_MASK: u32 = u32::MAX >> DETAIL_BITS;
/// The longest idle time, in seconds. A clock that appears older is really up to a day in the future, because the
/// shard's time went backwards.
const IDLE_MAX_SECONDS: u32 = SECONDS_MASK - 86_400;
/// Resolution of [`Tracking::Recency`]. It is kept low because, after a switch to an LFU policy, the stored ticks are
/// read as access counters.
const TICKS_PER_SECOND: u64 = 16;
/// The initial access counter of a key, as in Redis. The counters of unused keys decay below it.
const FIRST_COUNT: u32 = 5;

/// The meaning of an access clock's detail, its low 8 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tracking {
    /// The detail is constant, so that reads update a key's clock at most once a second.
    Seconds = 0,
    /// The detail is the fraction of the second of the last access.
    Recency = 1,
    /// A logarithmic access counter (Morris, "Counting large numbers of events in small registers", 1978).
    Frequency = 2,
}

static TRACKING: AtomicU8 = AtomicU8::new(Tracking::Seconds as u8);
static LOG_FACTOR: AtomicU32 = AtomicU32::new(0);
static DECAY_MINUTES: AtomicU32 = AtomicU32::new(0);

thread_local! {
    static DRAWS: Cell<u64> = const { Cell::new(0) };
    static IS_IGNORING: Cell<bool> = const { Cell::new(false) };
}

/// While this guard lives, the current thread records no access (`CLIENT NO-TOUCH`). Do not hold it across an await.
pub(crate) struct IgnoredAccesses(());

impl IgnoredAccesses {
    pub(crate) fn begin() -> Self {
        IS_IGNORING.set(true);
        Self(())
    }
}

impl Drop for IgnoredAccesses {
    fn drop(&mut self) {
        IS_IGNORING.set(false);
    }
}

/// Sets how all hash engines of the process track accesses, with `lfu-log-factor` and `lfu-decay-time`.
pub(crate) fn track_accesses(tracking: Tracking, log_factor: u32, decay_minutes: u32) {
    LOG_FACTOR.store(log_factor, Relaxed);
    DECAY_MINUTES.store(decay_minutes, Relaxed);
    TRACKING.store(tracking as u8, Relaxed);
}

/// Returns whether access frequency is tracked (LFU).
pub(crate) fn counts_accesses() -> bool {
    TRACKING.load(Relaxed) == Tracking::Frequency as u8
}

/// Returns whether any eviction policy, the server's or a keyspace's, uses access clocks.
pub(super) fn is_tracked() -> bool {
    TRACKING.load(Relaxed) != Tracking::Seconds as u8
}

/// Returns whether frequency is tracked and the clock's counter equals that of a new key.
pub(super) fn has_initial_frequency(clock: u32, now: u32) -> bool {
    counts_accesses() && u32::from(frequency(clock, now)) == FIRST_COUNT
}

/// Converts a time to a clock whose detail is the fraction of the second.
#[inline]
pub(super) fn clock_of(now: UnixMs) -> u32 {
    let ticks = now.0.max(0).unsigned_abs().wrapping_mul(TICKS_PER_SECOND) / 1000;
    (((ticks / TICKS_PER_SECOND) << DETAIL_BITS) | (ticks % TICKS_PER_SECOND)) as u32
}

/// Converts a clock to a time, in whole seconds modulo 2^24.
pub(super) fn time_of(clock: u32) -> UnixMs {
    UnixMs(i64::from(clock >> DETAIL_BITS) * 1000)
}

/// Returns the clock of a key that is created at `now`.
#[inline]
pub(super) fn first(now: u32) -> u32 {
    if TRACKING.load(Relaxed) == Tracking::Recency as u8 { now } else { with_count(now, FIRST_COUNT) }
}

/// Returns the clock of a key after an access at `now`.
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

/// Records an access to a key.
#[inline]
pub(super) fn touch(blob: &Blob, now: u32) {
    blob.set_clock(next(blob.clock(), now));
}

/// Returns the clock of a key that RESTORE creates.
pub(super) fn restored(now: u32, idle_seconds: u64, count: Option<u8>) -> u32 {
    // Cap the idle time at half of the clock's range, so that the key can age further without wrapping.
    let idle_seconds = idle_seconds.min((IDLE_MAX_SECONDS / 2).into()) as u32;
    let clock = first(now).wrapping_sub(idle_seconds << DETAIL_BITS);
    count.filter(|_| counts_accesses()).map_or(clock, |count| with_count(clock, count.into()))
}

/// Seconds since the last access.
pub(super) fn idle_seconds(clock: u32, now: u32) -> u32 {
    let seconds = (now >> DETAIL_BITS).wrapping_sub(clock >> DETAIL_BITS) & SECONDS_MASK;
    if seconds > IDLE_MAX_SECONDS { 0 } else { seconds }
}

/// Returns a rank that grows with the time since the last access.
pub(super) fn age(clock: u32, now: u32) -> u32 {
    (idle_seconds(clock, now) << DETAIL_BITS) | (!clock & DETAIL_MASK)
}

/// Returns the access counter, minus one for each full decay period since the last access.
pub(super) fn frequency(clock: u32, now: u32) -> u8 {
    decayed(clock, idle_seconds(clock, now), DECAY_MINUTES.load(Relaxed)) as u8
}

fn decayed(clock: u32, seconds: u32, decay_minutes: u32) -> u32 {
    (clock & DETAIL_MASK).saturating_sub((seconds / 60).checked_div(decay_minutes).unwrap_or(0))
}

#[inline(never)]
fn counted(clock: u32, now: u32, log_factor: u32, decay_minutes: u32) -> u32 {
    // Measure from the start of the last access's minute, or accesses under a minute apart would prevent all decay.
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

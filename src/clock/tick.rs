//! A cheap clock for timing single commands.
//!
//! It is read for every command. `clock_gettime` waits for all earlier instructions before it reads the processor's
//! time-stamp counter, which keeps the cache misses of consecutive commands from overlapping. This clock reads the
//! counter directly if the kernel uses it as its clock source, because the kernel has then verified that it runs at one
//! rate on all cores. Otherwise it uses the monotonic clock.
//!
//! It is used only for statistics and scheduling, and never for leases, timeouts or expiry.

use std::ops::Sub;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

/// How long the counter is calibrated against the monotonic clock.
const CALIBRATION: Duration = Duration::from_micros(500);
/// The number of fractional bits in the counter's rate.
const RATE_BITS: u32 = 32;
const CLOCK_SOURCE: &str = "/sys/devices/system/clocksource/clocksource0/current_clocksource";

static SOURCE: LazyLock<Source> = LazyLock::new(|| Source::of(&std::fs::read(CLOCK_SOURCE).unwrap_or_default()));

/// A point in time, in nanoseconds since an arbitrary moment.
#[derive(Clone, Copy)]
pub struct Tick(u64);

impl Tick {
    #[inline]
    pub(crate) fn now() -> Self {
        SOURCE.now()
    }

    /// Returns the nanoseconds since `earlier`, or 0 if that is later, as it can be when read on another core.
    #[inline]
    pub(crate) fn nanos_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl Sub for Tick {
    type Output = Duration;

    #[inline]
    fn sub(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.nanos_since(earlier))
    }
}

enum Source {
    /// The time-stamp counter. `rate` is the nanoseconds per count, as a fixed-point number.
    Counter {
        rate: u64,
    },
    Monotonic {
        origin: Instant,
    },
}

impl Source {
    /// Chooses a source, given the name of the kernel's clock source.
    fn of(name: &[u8]) -> Self {
        let rate = (name == b"tsc\n").then(calibrate).flatten();
        rate.map_or_else(|| Self::Monotonic { origin: Instant::now() }, |rate| Self::Counter { rate })
    }

    #[inline]
    fn now(&self) -> Tick {
        Tick(match self {
            Self::Counter { rate } => ((u128::from(counter()) * u128::from(*rate)) >> RATE_BITS) as u64,
            Self::Monotonic { origin } => origin.elapsed().as_nanos() as u64,
        })
    }
}

/// Measures the counter's rate. Returns `None` if it does not advance.
fn calibrate() -> Option<u64> {
    let (begun, first) = read_both()?;
    while begun.elapsed() < CALIBRATION {
        std::hint::spin_loop();
    }
    let (ended, last) = read_both()?;
    let rate = ((ended - begun).as_nanos() << RATE_BITS).checked_div(last.checked_sub(first)?.into())?;
    rate.try_into().ok()
}

/// Reads the monotonic clock and the counter together. Takes the fastest of several attempts, in case the thread is
/// preempted.
fn read_both() -> Option<(Instant, u64)> {
    const ATTEMPTS: usize = 8;
    let attempts = (0..ATTEMPTS).map(|_| (counter(), Instant::now(), counter()));
    let (before, instant, after) = attempts.min_by_key(|(before, _, after)| after.wrapping_sub(*before))?;
    Some((instant, before.midpoint(after)))
}

#[cfg(all(target_arch = "x86_64", not(miri)))]
#[inline]
fn counter() -> u64 {
    // SAFETY: RDTSC is part of x86-64 and touches no memory.
    unsafe { std::arch::x86_64::_rdtsc() }
}

#[cfg(not(all(target_arch = "x86_64", not(miri))))]
fn counter() -> u64 {
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_source_keeps_the_pace_of_the_monotonic_clock() {
        for name in [std::fs::read(CLOCK_SOURCE).unwrap_or_default(), b"hpet\n".to_vec()] {
            let source = Source::of(&name);
            // The outer and inner readings bound the measured interval, however long the thread is preempted.
            let (outer, first, inner) = (Instant::now(), source.now(), Instant::now());
            std::thread::sleep(Duration::from_millis(5));
            let (least, last, most) = (inner.elapsed(), source.now(), outer.elapsed());
            assert!((least * 9 / 10..most * 11 / 10).contains(&(last - first)), "{:?} in {most:?}", last - first);
            assert_eq!(first.nanos_since(last), 0);
        }
    }

    #[test]
    fn the_counter_is_not_used_unless_the_kernel_does() {
        for name in [&b""[..], b"kvm-clock\n", b"tsc-early\n"] {
            assert!(matches!(Source::of(name), Source::Monotonic { .. }));
        }
    }
}

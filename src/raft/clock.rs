//! The clock on which leases are measured.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

static SLEPT_NS: AtomicU64 = AtomicU64::new(0);

fn nanoseconds(clock: ClockId) -> u64 {
    let time = clock_gettime(clock);
    (time.tv_sec as u64).wrapping_mul(1_000_000_000).wrapping_add(time.tv_nsec as u64)
}

/// Returns the nanoseconds since boot, including time in which the machine was suspended.
pub(super) fn boottime_ns() -> u64 {
    #[cfg(test)]
    if let Some(elapsed) = super::tests::simulation::lease_clock() {
        return elapsed.as_nanos() as u64;
    }
    nanoseconds(ClockId::Boottime).wrapping_add(SLEPT_NS.load(Relaxed))
}

/// Advances the clock as if the machine had been suspended for `duration`. For fault injection in tests.
pub(crate) fn pretend_sleep(duration: Duration) {
    SLEPT_NS.fetch_add(duration.as_nanos() as u64, Relaxed);
}

//! Numbers a driver's attempts by their start time. To rule out deadlock, a `Prepare` that queues at several shards at
//! once may wait only for transactions with lower numbers. Those ahead of it in a queue have usually started earlier.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use crate::clock;

/// A clock in microseconds that never repeats a value, and catches up with the faster clocks of other drivers.
pub(super) struct AttemptNumbers {
    started: Instant,
    /// The clock's value at `started`.
    origin_us: AtomicU64,
    last: AtomicU64,
}

impl Default for AttemptNumbers {
    fn default() -> Self {
        let origin_us = AtomicU64::new(clock::now().0.unsigned_abs().saturating_mul(1000));
        Self { started: clock::instant(), origin_us, last: AtomicU64::new(0) }
    }
}

impl AttemptNumbers {
    pub(super) fn next(&self) -> u64 {
        self.last.fetch_max(self.origin_us.load(Relaxed) + self.elapsed_us(), Relaxed);
        self.last.fetch_add(1, Relaxed) + 1
    }

    /// Advances the clock to another driver's number, if that is ahead.
    pub(super) fn catch_up_with(&self, number: u64) {
        self.origin_us.fetch_max(number.saturating_sub(self.elapsed_us()), Relaxed);
    }

    fn elapsed_us(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_rise_and_pass_those_of_a_faster_clock() {
        let numbers = AttemptNumbers::default();
        let first = Vec::from_iter((0..1000).map(|_| numbers.next()));
        assert!(first.is_sorted_by(|one, next| one < next));
        let ahead = first[0] + 3_600_000_000;
        numbers.catch_up_with(ahead);
        numbers.catch_up_with(0);
        assert!(numbers.next() > ahead);
    }
}

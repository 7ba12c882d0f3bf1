//! Lengthens a driver's short time limits while its transactions are slow but succeed.
//!
//! Those limits split a group, or withdraw a pipeline, when a shard or a lock seems lost. If they expire merely because
//! a lock queue is long, the many small transactions that result make the queue longer still.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::clock;

/// The extra time is this multiple of the mean duration: the last transaction in a lock queue waits about twice the
/// mean, and may spend only half of a time limit waiting.
const FACTOR: u32 = 4;
/// An attempt that holds locks normally waits at most a second in a lock queue, so more would only delay requests when
/// a shard is lost.
const EXTRA_MAX: Duration = Duration::from_millis(1500);
/// The mean is discarded if no attempt has succeeded for this long.
const MEAN_LASTS: Duration = Duration::from_secs(2);

/// The moving mean duration of successful attempts without a trial, and the time of the last.
#[derive(Default)]
pub(super) struct Tolerance(Mutex<Option<(Duration, Instant)>>);

impl Tolerance {
    pub(super) fn note_success(&self, took: Duration) {
        let (now, mut last) = (clock::instant(), self.0.lock());
        *last = Some(((3 * mean_at(*last, now) + took.min(EXTRA_MAX / 2)) / 4, now));
    }

    pub(super) fn extra(&self) -> Duration {
        (FACTOR * mean_at(*self.0.lock(), clock::instant())).min(EXTRA_MAX)
    }
}

fn mean_at(last: Option<(Duration, Instant)>, now: Instant) -> Duration {
    last.filter(|&(_, at)| now < at + MEAN_LASTS).map_or(Duration::ZERO, |(mean, _)| mean)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_successes_add_bounded_time_until_they_are_old() {
        let (tolerance, ms) = (Tolerance::default(), Duration::from_millis);
        assert_eq!(tolerance.extra(), Duration::ZERO);
        tolerance.note_success(ms(100));
        assert_eq!(tolerance.extra(), ms(100));
        (0..50).for_each(|_| tolerance.note_success(ms(60_000)));
        assert_eq!(tolerance.extra(), EXTRA_MAX);
        assert_eq!(mean_at(*tolerance.0.lock(), clock::instant() + MEAN_LASTS), Duration::ZERO);
    }
}

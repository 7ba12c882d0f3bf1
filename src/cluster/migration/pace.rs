//! Paces a migration's *catch-up*, in which the source sends the writes that it has captured since the copy began.
//! Chooses the size of each *part* (one message of writes), and decides when the catch-up ends.
//!
//! The *lag* is the size of the captured writes that have not been sent yet. Parts are sent one at a time, so small
//! parts cost round trips. The target executes a part under its lock, so large parts delay its clients. With a
//! disk engine, parts therefore start small, and grow only if the lag shrinks too slowly. Without one, they are always
//! full-size.
//!
//! A *stall* is a period in which full-size parts barely reduce the lag. Each stall raises the lag at which the
//! hand-over may start, up to a limit, so clients wait longer during it. Too many stalls without a new minimum lag
//! abort the attempt.

use std::time::Duration;

use tokio::time::Instant;

use crate::limits::{HANDOVER_LAG_BYTES, HANDOVER_LAG_MAX_BYTES, MIGRATION_PART_ARGS, MIGRATION_SMALL_PART_ARGS};

const PERIOD: Duration = Duration::from_secs(1);
/// A period makes good progress if the lag shrinks by at least this percentage of the bytes sent.
const GOOD_GAIN_PERCENT: usize = 20;
/// A period makes almost no progress if the lag shrinks by less than this percentage of the bytes sent.
const LEAST_GAIN_PERCENT: usize = 5;
/// After a period, parts may double but shrink only to this percentage of their size, so they are rarely too small.
const SMALLER_PART_PERCENT: usize = 88;
const STALLS_MAX: u32 = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// Start the hand-over.
    CaughtUp,
    Behind,
    Abort,
}

struct Period {
    begun: Instant,
    first_lag_bytes: usize,
    sent_bytes: usize,
}

pub(super) struct Pace {
    part_args: usize,
    part_args_min: usize,
    /// `None` until the first part is sent.
    period: Option<Period>,
    lowest_lag_bytes: usize,
    /// The stalls since the lag last reached a new minimum.
    stalls: u32,
}

impl Pace {
    pub(super) fn new(has_row_engines: bool) -> Self {
        let part_args = if has_row_engines { MIGRATION_SMALL_PART_ARGS } else { MIGRATION_PART_ARGS };
        Self { part_args, part_args_min: part_args, period: None, lowest_lag_bytes: usize::MAX, stalls: 0 }
    }

    pub(super) fn part_args(&self) -> usize {
        self.part_args
    }

    /// Records a part of `bytes` that is about to be sent, and the lag that remains after it.
    pub(super) fn note_part(&mut self, bytes: usize, lag_bytes: usize, now: Instant) -> Progress {
        // Accept a small initial lag at once. If a slot is written as fast as a shard can execute, the lag only grows.
        if lag_bytes == 0 || (self.period.is_none() && lag_bytes <= HANDOVER_LAG_BYTES) {
            return Progress::CaughtUp;
        }
        let period =
            self.period.get_or_insert(Period { begun: now, first_lag_bytes: lag_bytes + bytes, sent_bytes: 0 });
        period.sent_bytes += bytes;
        if now < period.begun + PERIOD {
            return Progress::Behind;
        }
        let gain_percent = 100 * period.first_lag_bytes.saturating_sub(lag_bytes) / period.sent_bytes.max(1);
        *period = Period { begun: now, first_lag_bytes: lag_bytes, sent_bytes: 0 };
        self.end_period(gain_percent, lag_bytes)
    }

    fn end_period(&mut self, gain_percent: usize, lag_bytes: usize) -> Progress {
        if gain_percent < LEAST_GAIN_PERCENT && self.part_args == MIGRATION_PART_ARGS {
            let accepted_bytes = HANDOVER_LAG_MAX_BYTES.min(HANDOVER_LAG_BYTES.saturating_mul(1 << self.stalls));
            self.stalls += 1;
            if lag_bytes <= accepted_bytes {
                return Progress::CaughtUp;
            }
            return if self.stalls < STALLS_MAX { Progress::Behind } else { Progress::Abort };
        }
        let is_lowest = gain_percent >= LEAST_GAIN_PERCENT && lag_bytes < self.lowest_lag_bytes;
        if is_lowest {
            (self.lowest_lag_bytes, self.stalls) = (lag_bytes, 0);
        }
        if gain_percent < GOOD_GAIN_PERCENT {
            self.part_args = MIGRATION_PART_ARGS.min(2 * self.part_args);
        } else if is_lowest {
            self.part_args = self.part_args_min.max(self.part_args * SMALLER_PART_PERCENT / 100);
        }
        Progress::Behind
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::MIGRATION_PART_BYTES;

    const ARG_BYTES: usize = 12;
    const EXECUTION_OF_ARG: Duration = Duration::from_micros(2);
    /// Arguments per second: the rate of 30,000 HSETs, and the most that a target can take with a round trip of 1 ms.
    const USUAL: u32 = 120_000;
    const CAPACITY: u32 = 489_000;

    struct Outcome {
        end: (Progress, usize),
        seconds: u64,
        part_args: Vec<usize>,
    }

    /// Simulates a catch-up. `rate` returns the number of arguments that clients write in a given second.
    fn catch_up(mut pace: Pace, mut lag_bytes: usize, round_trip_ms: u64, rate: impl Fn(u64) -> u32) -> Outcome {
        let (begun, mut passed, mut part_args) = (Instant::now(), Duration::ZERO, Vec::new());
        while passed < Duration::from_secs(1000) {
            let bytes = lag_bytes.min(pace.part_args() * ARG_BYTES).min(MIGRATION_PART_BYTES);
            lag_bytes -= bytes;
            part_args.push(pace.part_args());
            let progress = pace.note_part(bytes, lag_bytes, begun + passed);
            if progress != Progress::Behind {
                return Outcome { end: (progress, lag_bytes), seconds: passed.as_secs(), part_args };
            }
            let took = Duration::from_millis(round_trip_ms) + EXECUTION_OF_ARG * (bytes / ARG_BYTES) as u32;
            lag_bytes += (took * rate(passed.as_secs())).as_secs() as usize * ARG_BYTES;
            passed += took;
        }
        panic!("the catch-up does not end");
    }

    #[test]
    fn parts_keep_their_size_while_the_lag_shrinks_well() {
        for (has_row_engines, expected) in [(true, MIGRATION_SMALL_PART_ARGS), (false, MIGRATION_PART_ARGS)] {
            let outcome = catch_up(Pace::new(has_row_engines), 100 << 20, 1, |_| USUAL);
            assert_eq!(outcome.end, (Progress::CaughtUp, 0));
            assert!(outcome.part_args.iter().all(|&args| args == expected));
        }
    }

    #[test]
    fn parts_grow_with_the_round_trip() {
        for round_trip_ms in [6, 11, 30, 60] {
            let outcome = catch_up(Pace::new(true), 100 << 20, round_trip_ms, |_| USUAL);
            assert_eq!(outcome.end, (Progress::CaughtUp, 0), "{round_trip_ms} ms");
            // The lag is 73 s of writes. At a good rate of progress, it clears in at most four times as long.
            assert!(outcome.seconds <= 4 * 73, "{round_trip_ms} ms: {} s", outcome.seconds);
        }
    }

    #[test]
    fn a_burst_neither_ends_a_catch_up_nor_leaves_parts_large() {
        let rate = |second| if (5..17).contains(&second) { 2 * CAPACITY } else { USUAL };
        let outcome = catch_up(Pace::new(true), 200 << 20, 1, rate);
        assert_eq!(outcome.end, (Progress::CaughtUp, 0));
        assert!(outcome.part_args.contains(&MIGRATION_PART_ARGS));
        assert_eq!(outcome.part_args.last(), Some(&MIGRATION_SMALL_PART_ARGS));
    }

    #[test]
    fn a_lag_that_shrinks_slowly_is_not_left_to_the_freeze() {
        for has_row_engines in [true, false] {
            let outcome = catch_up(Pace::new(has_row_engines), 10 << 20, 1, |_| CAPACITY / 100 * 88);
            assert_eq!(outcome.end, (Progress::CaughtUp, 0));
        }
    }

    #[test]
    fn a_small_lag_is_accepted_at_once_although_it_would_grow() {
        let outcome = catch_up(Pace::new(true), HANDOVER_LAG_BYTES, 10, |_| 2 * CAPACITY);
        assert_eq!((outcome.end.0, outcome.seconds), (Progress::CaughtUp, 0));
    }

    #[test]
    fn a_target_that_only_keeps_up_gets_the_slots_if_it_lacks_little() {
        let steady = |_| CAPACITY / 100 * 99;
        let wavering = |second| CAPACITY / 10 * if second % 4 < 2 { 13 } else { 7 };
        for rate in [steady, wavering] {
            let (progress, lag_bytes) = catch_up(Pace::new(true), 1 << 20, 1, rate).end;
            assert_eq!(progress, Progress::CaughtUp);
            assert!(lag_bytes <= HANDOVER_LAG_MAX_BYTES, "{lag_bytes}");
        }
        let outcome = catch_up(Pace::new(false), 2 * HANDOVER_LAG_MAX_BYTES, 1, steady);
        assert_eq!(outcome.end.0, Progress::Abort);
        assert!(outcome.seconds.abs_diff(STALLS_MAX.into()) <= 1, "{} s", outcome.seconds);
    }
}

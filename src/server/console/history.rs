//! This node's throughput and latency over the last hour, computed from the deltas of its counters.

use std::collections::VecDeque;
use std::time::Instant;

use serde_json::{Value, json};

use crate::clock;
use crate::limits::{CONSOLE_HISTORY_POINTS, CONSOLE_HISTORY_STEP};
use crate::server::Server;
use crate::stats::counters::{BUCKETS, CommandStats, bucket_bound};
use crate::stats::waits::Wait;

type Histogram = [u64; BUCKETS];

pub(super) struct Totals {
    taken: Instant,
    time_ms: i64,
    commands: u64,
    executions: Histogram,
    waits: Histogram,
}

impl Totals {
    pub(super) fn of(server: &Server) -> Self {
        Self {
            taken: clock::instant(),
            time_ms: clock::wall().0,
            commands: server.stats.commands.sum(),
            executions: sum(server.counters.named().map(|(_, stats)| stats)),
            waits: sum(Wait::ALL.into_iter().map(|wait| server.counters.waits_for(wait))),
        }
    }
}

fn sum<'s>(all: impl Iterator<Item = &'s CommandStats>) -> Histogram {
    all.map(CommandStats::histogram).fold([0; BUCKETS], |sum, one| std::array::from_fn(|at| sum[at] + one[at]))
}

struct Point {
    time_ms: i64,
    commands_per_second: f64,
    /// The p50 and p99 of execution times, and the p99 of wait times. `None` if there were no samples.
    nanos: [Option<u64>; 3],
}

/// The points, oldest first.
#[derive(Default)]
pub(super) struct History {
    last: Option<Totals>,
    points: VecDeque<Point>,
}

impl History {
    /// Adds a point for the interval since the last call. Adds none on the first call, or if `CONFIG RESETSTAT` has
    /// lowered a counter.
    pub(super) fn record(&mut self, now: Totals) {
        self.points.extend(self.last.as_ref().and_then(|before| Point::between(before, &now)));
        if self.points.len() > CONSOLE_HISTORY_POINTS {
            self.points.pop_front();
        }
        self.last = Some(now);
    }

    /// Encodes each point as an array: time, commands per second, and the three durations in nanoseconds.
    pub(super) fn json(&self) -> Value {
        let points = self.points.iter().map(|Point { time_ms, commands_per_second, nanos: [median, p99, wait] }| {
            json!([time_ms, (commands_per_second * 10.0).round() / 10.0, median, p99, wait])
        });
        json!({ "step_ms": CONSOLE_HISTORY_STEP.as_millis() as u64, "points": Value::from_iter(points) })
    }
}

impl Point {
    fn between(before: &Totals, now: &Totals) -> Option<Self> {
        let executions = difference(&before.executions, &now.executions)?;
        let waits = difference(&before.waits, &now.waits)?;
        let seconds = now.taken.duration_since(before.taken).as_secs_f64();
        Some(Self {
            time_ms: now.time_ms,
            commands_per_second: now.commands.checked_sub(before.commands)? as f64 / seconds,
            nanos: [quantile(&executions, 0.5), quantile(&executions, 0.99), quantile(&waits, 0.99)],
        })
    }
}

fn difference(before: &Histogram, now: &Histogram) -> Option<Histogram> {
    before.iter().zip(now).all(|(before, now)| before <= now).then(|| std::array::from_fn(|at| now[at] - before[at]))
}

/// Interpolates within the bucket, as Prometheus does.
fn quantile(counts: &Histogram, part: f64) -> Option<u64> {
    let mut rank = counts.iter().sum::<u64>() as f64 * part;
    for (bucket, &count) in counts.iter().enumerate().filter(|(_, count)| **count > 0) {
        if rank <= count as f64 {
            let low = bucket.checked_sub(1).map_or(0, bucket_bound);
            return Some(low + ((bucket_bound(bucket) - low) as f64 * rank / count as f64) as u64);
        }
        rank -= count as f64;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_history_is_bounded_and_skips_a_reset() {
        let (mut history, start) = (History::default(), clock::instant());
        let totals = |step: u32, commands: u64| {
            let mut executions = [0; BUCKETS];
            (executions[3], executions[10]) = (commands / 10 * 9, commands / 10);
            let taken = start + CONSOLE_HISTORY_STEP * step;
            Totals { taken, time_ms: step.into(), commands, executions, waits: [0; BUCKETS] }
        };
        (0..=1000).for_each(|step| history.record(totals(step, u64::from(step) * 1000)));
        history.record(totals(1001, 0));
        assert_eq!(history.points.len(), CONSOLE_HISTORY_POINTS);
        let last = history.points.back().unwrap();
        assert_eq!((last.time_ms, last.commands_per_second), (1000, 100.0));
        assert_eq!(last.nanos, [Some(512 + 512 * 5 / 9), Some(65_536 + 65_536 * 9 / 10), None]);
    }
}

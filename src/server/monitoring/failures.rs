//! Detects repeatedly failing background tasks from their log events, so that no task has to report its own status.
//!
//! A failure is a warning or an error with an `error` field. Events with a `client`, `peer` or `command` field concern
//! a single request, and are ignored.

use std::fmt::Debug;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::field::Field;
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

use crate::clock;
use crate::ordered::VecMap;
use crate::stats::problems::{Code, Problem};

/// A task counts as failing after this many failures that span at least `SPAN_MIN`.
const FAILURES_MIN: u64 = 3;
const SPAN_MIN: Duration = Duration::from_secs(5);
/// A failure after a longer gap starts a new series.
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// Keyed by the source location of the log event, which bounds the map's size.
static SERIES: Mutex<VecMap<&'static str, Series>> = Mutex::new(VecMap::new());

struct Series {
    first: Instant,
    last: Instant,
    longest_pause: Duration,
    count: u64,
    text: String,
}

impl Series {
    fn new(now: Instant) -> Self {
        Self { first: now, last: now, longest_pause: Duration::ZERO, count: 0, text: String::new() }
    }

    fn is_established(&self) -> bool {
        self.count >= FAILURES_MIN && self.last - self.first >= SPAN_MIN
    }

    /// Successes are not logged, so a series ends when its next failure is overdue. The threshold allows for a task
    /// that backs off.
    fn has_ended(&self, now: Instant) -> bool {
        now - self.last
            > if self.is_established() { PAUSE_MAX.min(2 * self.longest_pause + SPAN_MIN) } else { PAUSE_MAX }
    }

    fn note(&mut self, now: Instant, text: String) {
        if self.has_ended(now) {
            *self = Self::new(now);
        }
        self.longest_pause = self.longest_pause.max(now - self.last);
        (self.last, self.count, self.text) = (now, self.count + 1, text);
    }

    fn is_failing(&self, now: Instant) -> bool {
        self.is_established() && !self.has_ended(now)
    }
}

/// Receives all of the server's warnings and errors, regardless of `loglevel`.
pub(super) struct FailureLayer;

impl<S: Subscriber> Layer<S> for FailureLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let has = |name: &str| event.metadata().fields().field(name).is_some();
        if !has("error") || ["client", "peer", "command"].into_iter().any(has) {
            return;
        }
        let (mut message, mut error, now) = (String::new(), String::new(), clock::instant());
        event.record(&mut |field: &Field, value: &dyn Debug| match field.name() {
            "message" => message = format!("{value:?}"),
            "error" => error = format!("{value:?}"),
            _ => {}
        });
        let text = format!("{}: {error}", message.split("; ").next().unwrap_or_default());
        SERIES.lock().entry(event.metadata().name()).or_insert_with(|| Series::new(now)).note(now, text);
    }
}

pub(super) fn problems() -> Vec<Problem> {
    let (all, now) = (SERIES.lock(), clock::instant());
    let describe = |Series { text, count, .. }: &Series| format!("{text} ({count} times); see the server log");
    all.values().filter(|it| it.is_failing(now)).map(|it| Code::TaskFailing.with(describe(it))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_failures_that_go_on_are_a_problem() {
        let start = clock::instant();
        let at = |seconds| start + Duration::from_secs(seconds);
        for (failures, now, expected) in [
            (&[0, 0, 0, 1][..], 1, false),
            (&[0, 9], 9, false),
            (&[0, 3, 6], 17, true),
            (&[0, 3, 6], 18, false),
            (&[0, 3, 6, 30], 30, false),
            (&[0, 300, 600], 1000, true),
            (&[0, 3600, 7200], 7200, false),
        ] {
            let mut series = Series::new(start);
            failures.iter().for_each(|&seconds| series.note(at(seconds), String::new()));
            assert_eq!(series.is_failing(at(now)), expected, "{failures:?} at {now}");
        }
    }
}

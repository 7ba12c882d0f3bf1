//! Detects that requests arrive faster than this process serves them. This only raises a warning in the status; no
//! request is rejected.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::clock;
use crate::runtime;
use crate::stats::problems::{Code, Problem};

/// A wait in the run queue counts as long from this duration on.
const TURN_WAIT_MAX: Duration = Duration::from_millis(100);
/// The window in which long waits are counted. They need not be consecutive: the clients of one log entry become ready
/// together, so the backlog comes in bursts.
const WINDOW: Duration = Duration::from_secs(5);
/// This many long waits in the window count as overload if they total at least `LONG_WAITS_SUM_MIN`. A single slow
/// command causes only one long wait.
const LONG_WAITS_MIN: usize = 3;
const LONG_WAITS_SUM_MIN: Duration = Duration::from_secs(1);
/// A backlog of forwarded requests or of waiting transactions counts as overload from this age on.
const BACKLOG_AGE_MAX: Duration = Duration::from_secs(1);
/// How long the warning persists, because the backlog fluctuates with the clients' requests.
const WARNING_LASTS: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(in crate::server) struct Overload {
    /// The end time and duration of each long wait in the window.
    long_waits: Mutex<Vec<(Instant, Duration)>>,
    /// When overload was last detected, and the queuing delay at that time.
    seen: Mutex<Option<(Instant, Duration)>>,
    /// Held while a probe task is queued, so that there is only one at a time.
    sampling: Arc<tokio::sync::Mutex<()>>,
}

impl Overload {
    fn note(&self, wait: Duration) {
        *self.seen.lock() = Some((clock::instant(), wait));
    }

    fn note_turn(&self, wait: Duration, now: Instant) {
        if wait < TURN_WAIT_MAX {
            return;
        }
        let mut waits = self.long_waits.lock();
        waits.retain(|&(ended, _)| now < ended + WINDOW);
        waits.push((now, wait));
        if waits.len() >= LONG_WAITS_MIN && waits.iter().map(|&(_, it)| it).sum::<Duration>() >= LONG_WAITS_SUM_MIN {
            self.note(wait);
        }
    }

    /// Measures how long an empty task waits in the run queue. `backlog_age` is the age of the oldest backlog in any
    /// other queue.
    pub(in crate::server) fn sample(self: &Arc<Self>, backlog_age: Option<Duration>) {
        if let Some(age) = backlog_age.filter(|age| *age >= BACKLOG_AGE_MAX) {
            self.note(age);
        }
        let Ok(sampling) = Arc::clone(&self.sampling).try_lock_owned() else { return };
        let (overload, begun) = (Arc::clone(self), clock::instant());
        runtime::spawn(runtime::queued(async move {
            overload.note_turn(begun.elapsed(), clock::instant());
            drop(sampling);
        }));
    }

    pub(super) fn problem(&self) -> Option<Problem> {
        let (_, wait) = self.seen.lock().filter(|(at, _)| at.elapsed() < WARNING_LASTS)?;
        Some(Code::Overloaded.with(format_args!(
            "requests arrive faster than they are served, and have been queuing for {} ms; reduce the load, or add CPU or nodes",
            wait.as_millis()
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates samples, each of which starts 100 ms after the previous one ended.
    fn is_overload(waits_ms: &[u64]) -> bool {
        let (overload, mut now) = (Overload::default(), clock::instant());
        for wait in waits_ms.iter().copied().map(Duration::from_millis) {
            now += wait + Duration::from_millis(100);
            overload.note_turn(wait, now);
        }
        overload.problem().is_some()
    }

    #[test]
    fn overload_is_long_waits_that_recur() {
        assert!(is_overload(&[100; 10]));
        assert!(is_overload(&[600, 0, 0, 0, 0, 0, 300, 0, 0, 0, 0, 0, 200]));
        assert!(!is_overload(&[99; 100]));
        assert!(!is_overload(&[200, 200, 200]));
        assert!(!is_overload(&[5000, 0, 5000, 5000, 1, 200]));
    }
}

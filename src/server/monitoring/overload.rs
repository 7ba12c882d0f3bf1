//! Notices that requests arrive faster than this process serves them. Nothing is refused for that: the status only warns.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::OptionFuture;
use parking_lot::Mutex;

use crate::clock;
use crate::runtime::{self, RunQueue};
use crate::stats::problems::{Code, Problem};

/// A wait for a turn from which it counts as long.
const TURN_WAIT_MAX: Duration = Duration::from_millis(100);
/// Long waits need not be consecutive: the clients of one log entry become ready together, so the backlog comes in bursts.
const WINDOW: Duration = Duration::from_secs(5);
/// Overload is so many long waits within the window, with this sum. One long command causes only one.
const LONG_WAITS_MIN: usize = 3;
const LONG_WAITS_SUM_MIN: Duration = Duration::from_secs(1);
/// The longest that any other queue stands without a warning.
const BACKLOG_AGE_MAX: Duration = Duration::from_secs(1);
/// How long the warning stays. The backlog comes and goes with the clients' requests.
const WARNING_LASTS: Duration = Duration::from_secs(3);

/// What the samples have found.
#[derive(Default)]
pub(in crate::server) struct Overload {
    /// The end and the length of each long wait within the window.
    long_waits: Mutex<Vec<(Instant, Duration)>>,
    /// When overload was last seen, and how long requests had been queuing then.
    seen: Mutex<Option<(Instant, Duration)>>,
    /// Held while a sample waits for its turn.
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

    /// Times an empty task in the run queues of connections and of `forwarded` requests, and notes the age of the oldest
    /// backlog elsewhere.
    pub(in crate::server) fn sample(
        self: &Arc<Self>,
        forwarded: Option<&Arc<RunQueue>>,
        backlog_age: Option<Duration>,
    ) {
        if let Some(age) = backlog_age.filter(|age| *age >= BACKLOG_AGE_MAX) {
            self.note(age);
        }
        let Ok(sampling) = Arc::clone(&self.sampling).try_lock_owned() else { return };
        let (overload, begun) = (Arc::clone(self), clock::instant());
        let forwarded = OptionFuture::from(forwarded.map(|queue| queue.spawn(Box::pin(async {}))));
        runtime::spawn(runtime::queued(async move {
            forwarded.await;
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

    /// Samples begin 100 ms after the end of the previous one.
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

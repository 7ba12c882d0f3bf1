//! Notices that requests arrive faster than this process serves them. Nothing is refused for that: the status only warns.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::stats::problems::{Code, Problem};
use crate::{clock, runtime};

/// A wait for a turn from which it counts as long.
const TURN_WAIT_MAX: Duration = Duration::from_millis(100);
/// So many long waits in a row are overload. One long command causes only one.
const LONG_WAITS_MIN: u32 = 3;
/// The longest that a transaction waits for admission without a warning.
const ADMISSION_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long the warning stays. The backlog comes and goes with the clients' requests.
const WARNING_LASTS: Duration = Duration::from_secs(3);

/// What the samples have found.
#[derive(Default)]
pub(in crate::server) struct Overload {
    long_waits: AtomicU32,
    /// When overload was last seen, and how long requests were waiting then.
    seen: Mutex<Option<(Instant, Duration)>>,
    /// Held while a sample waits for its turn.
    sampling: Arc<tokio::sync::Mutex<()>>,
}

impl Overload {
    fn note(&self, wait: Duration) {
        *self.seen.lock() = Some((clock::instant(), wait));
    }

    fn note_turn(&self, wait: Duration) {
        if wait < TURN_WAIT_MAX {
            self.long_waits.store(0, Relaxed);
        } else if self.long_waits.fetch_add(1, Relaxed) >= LONG_WAITS_MIN - 1 {
            self.note(wait);
        }
    }

    /// Times an empty task in the connections' run queue, and notes how long transactions are waiting for admission.
    pub(in crate::server) fn sample(self: &Arc<Self>, admission_wait: Option<Duration>) {
        if let Some(wait) = admission_wait.filter(|wait| *wait >= ADMISSION_WAIT_MAX) {
            self.note(wait);
        }
        let Ok(sampling) = Arc::clone(&self.sampling).try_lock_owned() else { return };
        let (overload, begun) = (Arc::clone(self), clock::instant());
        runtime::spawn(runtime::queued(async move {
            overload.note_turn(begun.elapsed());
            drop(sampling);
        }));
    }

    pub(super) fn problem(&self) -> Option<Problem> {
        let (_, wait) = self.seen.lock().filter(|(at, _)| at.elapsed() < WARNING_LASTS)?;
        Some(Code::Overloaded.with(format_args!(
            "requests arrive faster than they are served, and wait {} ms for their turn; reduce the load, or add CPU or nodes",
            wait.as_millis()
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_long_waits_are_no_overload() {
        let overload = Overload::default();
        for wait_ms in [5000, 0, 5000, 5000, 1, 200, 200] {
            overload.note_turn(Duration::from_millis(wait_ms));
        }
        assert!(overload.seen.lock().is_none());
        overload.note_turn(TURN_WAIT_MAX);
        assert!(overload.seen.lock().is_some());
    }
}

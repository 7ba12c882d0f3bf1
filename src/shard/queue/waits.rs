//! Breaks down the time before a log entry is executed by cause.
//!
//! ```text
//! first command    entry closed    in the leader's log    committed    store locked
//!       │──── queue ────│────── log ──────│───── quorum ─────│──── lock ────│
//! ```
//!
//! The state machine is notified of a commit only after it has finished the previous entry. So that entry's execution
//! time counts as a wait for the lock, and is not attributed to the disk or the followers.

use std::ops::Range;
use std::time::{Duration, Instant};

use crate::stats::waits::{Wait, Waited};

#[derive(Clone, Copy, Default)]
pub(crate) struct Moments {
    pub(in crate::shard) opened: Option<Instant>,
    pub(in crate::shard) closed: Option<Instant>,
    /// When the leader's log flushed the entry. `None` on a standalone server, or if the followers committed it first.
    pub(in crate::shard) logged: Option<Instant>,
}

impl Moments {
    /// Returns the waits of an entry that reaches the state machine at `now`. `busy` is when the previous entry ran.
    pub(in crate::shard) fn waited(&self, busy: Option<Range<Instant>>, now: Instant) -> Waited {
        let closed = self.closed.unwrap_or(now);
        let logged = self.logged.unwrap_or(now).max(closed).min(now);
        let opened = self.opened.unwrap_or(closed);
        let mut waited = Waited::default();
        for (wait, from, to) in
            [(Wait::Queue, opened, closed), (Wait::Log, closed, logged), (Wait::Quorum, logged, now)]
        {
            let overlap = busy
                .as_ref()
                .map_or(Duration::ZERO, |busy| busy.end.min(to).saturating_duration_since(busy.start.max(from)));
            waited[wait] = to.saturating_duration_since(from + overlap);
            waited[Wait::Lock] += overlap;
        }
        waited
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_moment_counts_once() {
        let start = crate::clock::instant();
        let at = |ms| start + Duration::from_millis(ms);
        let divided = |logged: Option<u64>, busy: Range<u64>| {
            let moments = Moments { opened: Some(at(10)), closed: Some(at(12)), logged: logged.map(at) };
            let waited = moments.waited(Some(at(busy.start)..at(busy.end)), at(50));
            [Wait::Queue, Wait::Log, Wait::Quorum, Wait::Lock].map(|wait| waited[wait].as_millis())
        };
        assert_eq!(divided(Some(20), 0..5), [2, 8, 30, 0]);
        assert_eq!(divided(None, 0..5), [2, 38, 0, 0]);
        assert_eq!(divided(Some(20), 15..49), [2, 3, 1, 34]);
    }
}

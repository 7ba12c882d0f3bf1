//! Keeps committed entries from a leader's state machine for a moment, so that several groups stand still at one instant.
//!
//! Reads, proposals and replication go on. A hold ends by itself, and wakes nothing in an idle group.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, SeqCst};
use std::time::Duration;

use tokio::sync::Notify;

use super::Group;
use super::clock::boottime_ns;
use super::lease::Gate;
use crate::types::LogIndex;

/// The hold of one group.
#[derive(Default)]
pub(super) struct Hold {
    /// When it ends, on the clock of `boottime_ns`; 0 if there is none.
    until_ns: AtomicU64,
    ended: Notify,
}

impl Hold {
    #[inline]
    pub(super) fn is_set(&self) -> bool {
        self.until_ns.load(Relaxed) != 0
    }

    fn begin(&self, limit: Duration) {
        self.until_ns.store(boottime_ns() + limit.as_nanos() as u64, SeqCst);
    }

    fn end(&self) {
        self.until_ns.store(0, SeqCst);
        self.ended.notify_waiters();
    }

    /// Waits for the end of the current hold only. So holds that follow each other cannot stop the machine for good.
    pub(super) async fn wait(&self) {
        let ended = self.ended.notified();
        let until_ns = self.until_ns.load(SeqCst);
        let left_ns = until_ns.saturating_sub(boottime_ns());
        if left_ns == 0 || tokio::time::timeout(Duration::from_nanos(left_ns), ended).await.is_err() {
            let _ = self.until_ns.compare_exchange(until_ns, 0, SeqCst, SeqCst);
        }
    }
}

impl Gate {
    fn leader_position(&self) -> Option<(u64, LogIndex)> {
        let term = self.leader_term.load(Acquire);
        // An open gate has applied an entry of its term, and terms do not come back. So the entry in between is of that term.
        let index = self.is_open().then(|| self.last_given())??;
        (self.is_open() && self.leader_term.load(Acquire) == term).then_some((term, index))
    }
}

impl Group {
    /// Gives the state machine no further entry until [`resume`](Self::resume), but at most for `limit`. An entry that is
    /// being handed over just now may still pass.
    pub fn hold(&self, limit: Duration) {
        self.gate().hold.begin(limit);
    }

    /// Ends a hold.
    pub fn resume(&self) {
        self.gate().hold.end();
    }

    /// The term and index of the newest entry whose effects any client may have seen; `None` unless this node leads with a lease.
    /// No follower is ahead of it (`notices::told_commit`).
    pub fn leader_position(&self) -> Option<(u64, LogIndex)> {
        self.gate().leader_position()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_waiter_passes_when_its_hold_ends_even_if_another_has_begun() {
        let hold = Hold::default();
        hold.begin(Duration::from_secs(600));
        let mut waiting = std::pin::pin!(hold.wait());
        assert!(waiting.as_mut().now_or_never().is_none());
        hold.end();
        hold.begin(Duration::from_secs(600));
        assert!(waiting.as_mut().now_or_never().is_some());
        assert!(hold.is_set());
    }

    #[tokio::test]
    async fn a_hold_ends_by_itself() {
        let hold = Hold::default();
        hold.begin(Duration::from_millis(2));
        hold.wait().await;
        assert!(!hold.is_set());
    }
}

//! Briefly pauses a leader's state machine, so that a backup can observe several groups at the same instant.
//!
//! Reads, proposals and replication continue. A hold expires by itself, and does not wake an idle group.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::Duration;

use tokio::sync::Notify;

use super::clock::boottime_ns;

#[derive(Default)]
pub(super) struct Hold {
    /// When the hold expires (`boottime_ns`), or 0 if there is no hold.
    until_ns: AtomicU64,
    ended: Notify,
}

impl Hold {
    #[inline]
    pub(super) fn is_set(&self) -> bool {
        self.until_ns.load(Relaxed) != 0
    }

    pub(super) fn begin(&self, limit: Duration) {
        self.until_ns.store(boottime_ns() + limit.as_nanos() as u64, SeqCst);
    }

    pub(super) fn end(&self) {
        self.until_ns.store(0, SeqCst);
        self.ended.notify_waiters();
    }

    /// Waits only for the end of the current hold, so that consecutive holds cannot starve the state machine.
    pub(super) async fn wait(&self) {
        let ended = self.ended.notified();
        let until_ns = self.until_ns.load(SeqCst);
        let left_ns = until_ns.saturating_sub(boottime_ns());
        if left_ns == 0 || tokio::time::timeout(Duration::from_nanos(left_ns), ended).await.is_err() {
            let _ = self.until_ns.compare_exchange(until_ns, 0, SeqCst, SeqCst);
        }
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

//! Tracks a leader's proposals in flight, so that reads after an outage do not overtake them.
//!
//! A partitioned leader can keep its term, and later commit entries whose clients already got an "outcome unknown"
//! error. Those clients may read to learn the outcome. So reads wait for such entries, as they wait for the first entry
//! of a new leader.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use parking_lot::Mutex;
use tokio::sync::Notify;

#[derive(Default)]
pub(super) struct Proposals {
    counts: Mutex<Counts>,
    /// The number of proposals that reads are waiting for. Changed only while `counts` is locked.
    overdue: AtomicUsize,
    settled: Notify,
}

#[derive(Default)]
struct Counts {
    in_flight: usize,
    /// Incremented by `hold_reads`. Reads wait for the proposals of earlier generations.
    generation: u64,
}

/// A guard for one proposal. Dropped when the proposal has been applied, or has failed.
pub(super) struct InFlight(Arc<Proposals>, u64);

impl Proposals {
    pub(super) fn begin(self: &Arc<Self>) -> InFlight {
        let mut counts = self.counts.lock();
        counts.in_flight += 1;
        InFlight(Arc::clone(self), counts.generation)
    }

    /// Makes reads wait for all proposals that are in flight now.
    pub(super) fn hold_reads(&self) {
        let mut counts = self.counts.lock();
        counts.generation += 1;
        self.overdue.store(counts.in_flight, SeqCst);
    }

    pub(super) fn generation(&self) -> u64 {
        self.counts.lock().generation
    }

    pub(super) fn release_reads(&self) {
        let _counts = self.counts.lock();
        self.overdue.store(0, SeqCst);
        self.settled.notify_waiters();
    }

    #[inline]
    pub(super) fn are_settled(&self) -> bool {
        self.overdue.load(SeqCst) == 0
    }

    pub(super) async fn wait_settled(&self) {
        loop {
            let settled = self.settled.notified();
            if self.are_settled() {
                return;
            }
            settled.await;
        }
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let Self(proposals, generation) = self;
        let mut counts = proposals.counts.lock();
        counts.in_flight -= 1;
        if *generation < counts.generation && !proposals.are_settled() && proposals.overdue.fetch_sub(1, SeqCst) == 1 {
            proposals.settled.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_wait_only_for_earlier_proposals() {
        let proposals = Arc::new(Proposals::default());
        let (first, second) = (proposals.begin(), proposals.begin());
        assert!(proposals.are_settled());
        proposals.hold_reads();
        drop((proposals.begin(), first));
        assert!(!proposals.are_settled());
        let later = proposals.begin();
        drop(second);
        assert!(proposals.are_settled());

        proposals.hold_reads();
        proposals.release_reads();
        drop(later);
        assert!(proposals.are_settled());
    }
}

//! The steps of transactions across shards in the queue.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::Queue;
use crate::clock;
use crate::level::Level;
use crate::shard::locks::{PendingSteps, Step, TransactionId};
use crate::shard::log_entry::Encoder;
use crate::types::UnixMs;

/// How long a `Forget` waits for an entry to ride on.
const FORGET_DELAY: Duration = Duration::from_millis(100);

/// The `Forget` steps that wait for an entry.
#[derive(Default)]
pub(super) struct Forgets {
    steps: Vec<Step>,
    /// When the first of them came; `None` once an entry was begun for them.
    since: Option<Instant>,
}

impl Queue {
    /// Whether a step of a transaction has been submitted or applied.
    #[inline]
    pub(in crate::shard) fn knows_locks(&self) -> bool {
        self.knows_locks.load(Relaxed)
    }

    /// Gives a guard to every batch that is queued from now on.
    pub(in crate::shard) fn note_locks(&self) {
        if !self.knows_locks() {
            self.guards.store(true, Relaxed);
            self.knows_locks.store(true, Relaxed);
        }
    }

    /// Adds encoded steps to the entry being gathered, which will not be earlier than `not_before`. The caller wakes the proposer.
    pub(in crate::shard) fn submit_lock_steps(
        &self,
        steps: &[u8],
        not_before: UnixMs,
        must_sync: bool,
        call: PendingSteps,
    ) {
        let mut waiting = self.waiting.lock();
        if self.closed.load(Relaxed) {
            drop(waiting);
            return call.bounce();
        }
        // Under the lock, so that no batch comes behind the steps without a guard.
        self.guards.store(true, Relaxed);
        self.knows_locks.store(true, Relaxed);
        let entry = self.tail(&mut waiting);
        Encoder(&mut entry.log).lock_steps(steps);
        entry.not_before = entry.not_before.max(not_before);
        entry.must_sync |= must_sync;
        entry.proposal.calls.push_back(call);
    }

    /// Has a `Forget` ride on the next entry.
    pub(in crate::shard) fn submit_forget(&self, id: TransactionId, is_by_leader: bool) {
        let mut forgets = self.forgets.lock();
        forgets.steps.push(Step::Forget { id, is_by_leader });
        forgets.since.get_or_insert_with(clock::instant);
    }

    /// Begins an entry for the `Forget` steps if none has come for a while.
    pub(in crate::shard) fn flush_forgets(&self) {
        let is_due = self.forgets.lock().since.take_if(|since| since.elapsed() >= FORGET_DELAY).is_some();
        if is_due {
            self.submit_records(|_| (), Box::new(|_applied| ()));
        }
    }

    /// Moves the `Forget` steps to the end of an entry. If that is lost, a leader forgets by itself later.
    pub(super) fn append_forgets(&self, log: &mut Vec<u8>) {
        let Forgets { steps, .. } = std::mem::take(&mut *self.forgets.lock());
        if !steps.is_empty() {
            Encoder(log).lock_steps(&crate::codec::encode(&steps).expect("steps can be encoded"));
        }
    }

    /// Whether steps may be logged. If the log has one, their level is in force, although this node may not have heard of it.
    pub(crate) fn takes_lock_steps(&self) -> bool {
        Level::TRANSACTIONS.is_in_force() || self.knows_locks()
    }
}

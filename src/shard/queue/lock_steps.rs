//! Queues the steps of transactions across shards.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::Queue;
use crate::clock;
use crate::shard::locks::{PendingSteps, Step, TransactionId};
use crate::shard::log_entry::Encoder;
use crate::types::UnixMs;

/// How long a `Forget` step waits to be appended to some other entry, before it gets an entry of its own.
const FORGET_DELAY: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Forgets {
    steps: Vec<Step>,
    /// When the first of the steps was queued; `None` once an entry was opened for them.
    since: Option<Instant>,
}

impl Queue {
    /// Returns whether a transaction step has been submitted or applied, or a restored snapshot had lock state.
    #[inline]
    pub(in crate::shard) fn knows_locks(&self) -> bool {
        self.knows_locks.load(Relaxed)
    }

    /// Records that the shard may have transaction locks. From now on each batch is logged with a guard: a precondition
    /// that no lock conflicts with it.
    pub(in crate::shard) fn note_locks(&self) {
        if !self.knows_locks() {
            self.guards.store(true, Relaxed);
            self.knows_locks.store(true, Relaxed);
        }
    }

    pub(in crate::shard) fn set_guards_name_keys(&self, names_keys: bool) {
        self.guards_name_keys.store(names_keys, Relaxed);
    }

    /// Adds steps to the entry being gathered, whose time will be at least `not_before`. The caller wakes the proposer.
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
        // Set these under the lock, so that no unguarded batch can follow the steps.
        self.guards.store(true, Relaxed);
        self.knows_locks.store(true, Relaxed);
        let entry = self.tail(&mut waiting);
        Encoder(&mut entry.log).lock_steps(steps);
        entry.not_before = entry.not_before.max(not_before);
        entry.must_sync |= must_sync;
        entry.proposal.calls.push_back(call);
    }

    /// Queues a `Forget` to be appended to the next entry.
    pub(in crate::shard) fn submit_forget(&self, id: TransactionId, is_by_leader: bool) {
        let mut forgets = self.forgets.lock();
        forgets.steps.push(Step::Forget { id, is_by_leader });
        forgets.since.get_or_insert_with(clock::instant);
    }

    /// Opens an entry for the `Forget` steps that have waited for `FORGET_DELAY`.
    pub(in crate::shard) fn flush_forgets(&self) {
        let is_due = self.forgets.lock().since.take_if(|since| since.elapsed() >= FORGET_DELAY).is_some();
        if is_due {
            self.submit_records(|_| (), Box::new(|_applied| ()));
        }
    }

    /// Appends the queued `Forget` steps to an entry. If the entry is lost, a leader later proposes them again.
    pub(super) fn append_forgets(&self, log: &mut Vec<u8>) {
        let Forgets { steps, .. } = std::mem::take(&mut *self.forgets.lock());
        if !steps.is_empty() {
            Encoder(log).lock_steps(&crate::codec::encode(&steps).expect("steps can be encoded"));
        }
    }
}

//! Queues for work whose log records depend on the applied state, and so are built only while no entry is in flight.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::command_batch::{CommandBatch, Op, Step};
use super::mailbox::Mailbox;
use super::proposal::{Answers, Done, Proposal};
use super::submitted::Submitted;
use super::{Queue, completion};
use crate::limits::{ENTRY_TARGET_BYTES, PROPOSAL_QUEUE_MAX_BYTES};
use crate::resp::Protocol;
use crate::shard::events::watch::WatchId;
use crate::shard::log_entry::Encoder;
use crate::shard::{Needs, Refusal};
use crate::storage::store::Store;
use crate::types::UnixMs;

/// A transaction with watched keys.
pub(crate) struct Conditional {
    pub(crate) log: Vec<u8>,
    pub(crate) watch: WatchId,
    needs: Needs,
    local: Vec<u8>,
    ops: Vec<Op>,
    pub(crate) submitted: Submitted,
}

impl Conditional {
    fn bytes(&self) -> usize {
        self.log.len() + self.local.len()
    }
}

/// A command or transaction that reads one engine and changes another.
pub(crate) struct CrossEngineWrite {
    pub(crate) steps: Vec<Step>,
    pub(crate) needs: Needs,
    /// `Some` for a transaction, containing its watch if it has one.
    pub(crate) transaction: Option<Option<WatchId>>,
    pub(crate) submitted: Submitted,
    bytes: usize,
}

/// Internal records that are encoded while no entry is in flight.
pub(crate) struct Task {
    pub(crate) decide: Decide,
    /// Called with whether the records were applied.
    pub(crate) done: Done,
}

/// A callback that encodes records based on the applied state.
pub(crate) type Decide = Box<dyn FnOnce(&Store, UnixMs, &mut Encoder<'_>) + Send>;

#[derive(Default)]
pub(super) struct Deciding {
    conditional: VecDeque<Conditional>,
    cross_engine: VecDeque<CrossEngineWrite>,
    tasks: VecDeque<Task>,
    bytes: usize,
}

pub(crate) enum Verdict {
    /// The watched keys are unchanged, so the transaction goes into this entry.
    Holds,
    /// The decision is deferred to the next entry.
    Later,
    Fails,
}

impl Queue {
    pub(crate) fn submit_conditional(
        &self,
        (batch, watch): (&CommandBatch, WatchId),
        mailbox: &Arc<Mailbox>,
        protocol: Protocol,
        touch: bool,
    ) -> Result<(), Refusal> {
        // Always compute the guard: the shard's first lock may be logged before this transaction is decided.
        let needs = self.guard_of(batch);
        self.submit_deciding(batch.bytes(), |deciding| {
            deciding.conditional.push_back(Conditional {
                log: batch.log.to_vec(),
                watch,
                needs,
                local: batch.local.clone(),
                ops: batch.ops.clone(),
                submitted: Submitted::new(batch, mailbox, protocol, touch),
            });
        })
    }

    /// Queues the cross-engine commands that make up `batch`. `steps` is consumed only on success.
    pub(crate) fn submit_cross_engine(
        &self,
        batch: &CommandBatch,
        steps: &mut Vec<Step>,
        mailbox: &Arc<Mailbox>,
        protocol: Protocol,
    ) -> Result<(), Refusal> {
        let (bytes, transaction) = (batch.bytes(), batch.is_transaction().then_some(batch.condition));
        let needs = self.guard_of(batch);
        self.submit_deciding(bytes, |deciding| {
            let submitted = Submitted::new(batch, mailbox, protocol, true);
            deciding.cross_engine.push_back(CrossEngineWrite {
                steps: std::mem::take(steps),
                needs,
                transaction,
                submitted,
                bytes,
            });
        })
    }

    fn submit_deciding(&self, bytes: usize, add: impl FnOnce(&mut Deciding)) -> Result<(), Refusal> {
        {
            let mut deciding = self.deciding.lock();
            if self.closed.load(Ordering::Relaxed) {
                return Err(Refusal::Stopped);
            }
            if deciding.bytes > 0 && deciding.bytes + bytes > PROPOSAL_QUEUE_MAX_BYTES {
                return Err(Refusal::Full);
            }
            deciding.bytes += bytes;
            add(&mut deciding);
        }
        self.changed.notify_one();
        Ok(())
    }

    pub(crate) fn has_deciding(&self) -> bool {
        let deciding = self.deciding.lock();
        !deciding.conditional.is_empty() || !deciding.cross_engine.is_empty() || !deciding.tasks.is_empty()
    }

    pub(crate) fn submit_task(&self, task: Task) {
        {
            let mut deciding = self.deciding.lock();
            if self.closed.load(Ordering::Relaxed) {
                drop(deciding);
                return (task.done)(false);
            }
            deciding.tasks.push_back(task);
        }
        self.changed.notify_one();
    }

    pub(crate) fn take_task(&self) -> Option<Task> {
        self.deciding.lock().tasks.pop_front()
    }

    /// Closes an entry with the transactions that `decide` accepts and that fit, and returns its payload, if there are
    /// any. Rejected ones go to `failed`; the rest stay queued. Call only while no entry is in flight.
    pub(crate) fn take_conditional(
        &self,
        header: (u64, UnixMs, u64),
        term: u64,
        decide: &mut dyn FnMut(&Conditional) -> Verdict,
        failed: &mut Vec<Submitted>,
    ) -> Option<Vec<u8>> {
        let mut entry = self.new_entry(true);
        let (mut later, mut later_bytes) = (VecDeque::new(), 0);
        // Release the lock while deciding, because a transaction may watch many keys.
        let waiting = {
            let mut deciding = self.deciding.lock();
            let waiting = std::mem::take(&mut deciding.conditional);
            deciding.bytes -= waiting.iter().map(Conditional::bytes).sum::<usize>();
            waiting
        };
        for transaction in waiting {
            let is_full = entry.log.len() + entry.text_bytes >= ENTRY_TARGET_BYTES;
            match if is_full { Verdict::Later } else { decide(&transaction) } {
                Verdict::Later => {
                    later_bytes += transaction.bytes();
                    later.push_back(transaction);
                }
                Verdict::Fails => failed.push(transaction.submitted),
                Verdict::Holds => {
                    entry.text_bytes += self.new_text_bytes(transaction.submitted.sources.iter());
                    let Conditional { log, needs, local, ops, submitted, .. } = transaction;
                    entry.push(submitted, self.guards.load(Ordering::Relaxed).then_some(&needs), (&log, &local, &ops));
                }
            }
        }
        {
            let mut deciding = self.deciding.lock();
            deciding.bytes += later_bytes;
            later.append(&mut deciding.conditional);
            deciding.conditional = later;
        }
        self.room.notify_waiters();
        if entry.proposal.batches.is_empty() {
            return None;
        }
        self.in_flight.fetch_add(1, Ordering::AcqRel);
        Some(self.close(entry, header, term))
    }

    /// Removes all cross-engine commands for a decision. Undecided ones must be [put back](Self::return_cross_engine).
    pub(crate) fn take_cross_engine(&self) -> VecDeque<CrossEngineWrite> {
        let cross_engine = {
            let mut deciding = self.deciding.lock();
            let cross_engine = std::mem::take(&mut deciding.cross_engine);
            deciding.bytes -= cross_engine.iter().map(|commands| commands.bytes).sum::<usize>();
            cross_engine
        };
        self.room.notify_waiters();
        cross_engine
    }

    /// Puts cross-engine commands back at the front of the queue.
    pub(crate) fn return_cross_engine(&self, mut cross_engine: VecDeque<CrossEngineWrite>) {
        let mut deciding = self.deciding.lock();
        deciding.bytes += cross_engine.iter().map(|commands| commands.bytes).sum::<usize>();
        cross_engine.append(&mut deciding.cross_engine);
        deciding.cross_engine = cross_engine;
    }

    /// Closes an entry with the records that `encode` writes, fenced to `term`, and returns its payload, or `None` if
    /// there are no records. When the entry is applied, `answers` are delivered and `done` is called.
    pub(crate) fn close_decided(
        &self,
        header: (u64, UnixMs, u64),
        term: u64,
        encode: impl FnOnce(&mut Encoder<'_>),
        (answers, done): (Answers, Vec<Done>),
    ) -> Option<Vec<u8>> {
        let mut entry = self.new_entry(true);
        let empty = entry.log.len();
        encode(&mut Encoder(&mut entry.log));
        if entry.log.len() == empty {
            done.into_iter().for_each(|done| done(true));
            return None;
        }
        (entry.proposal.answers, entry.proposal.done) = (answers, done);
        self.in_flight.fetch_add(1, Ordering::AcqRel);
        Some(self.close(entry, header, term))
    }

    /// Removes everything that is waiting to be decided, for the caller to reject.
    pub(super) fn drain_deciding(&self) -> Option<Proposal> {
        let Deciding { conditional, cross_engine, tasks, .. } = std::mem::take(&mut *self.deciding.lock());
        let cross_engine = cross_engine.into_iter().map(|commands| commands.submitted);
        let batches: Vec<Submitted> =
            conditional.into_iter().map(|transaction| transaction.submitted).chain(cross_engine).collect();
        let done: Vec<_> = tasks.into_iter().map(|task| task.done).collect();
        (!batches.is_empty() || !done.is_empty()).then(|| Proposal { batches, done, ..Proposal::default() })
    }

    /// Logs records that depend on the applied state. `decide` runs while no entry is in flight, and its output becomes
    /// the next entry. It blocks all writes, so it must be fast. Returns true if the records were applied, or if there
    /// were none.
    pub(crate) async fn write_decided(
        &self,
        decide: impl FnOnce(&Store, UnixMs, &mut Encoder<'_>) + Send + 'static,
    ) -> bool {
        let (done, applied) = completion();
        self.submit_task(Task { decide: Box::new(decide), done });
        applied.await
    }
}

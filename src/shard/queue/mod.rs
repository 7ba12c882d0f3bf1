//! The queue of commands for the shard's next log entries, and the entries in flight.
//!
//! Most commands are simply logged, and their result is determined when they are applied. Three kinds of work are
//! decided from the applied state *before* they are logged: transactions with watched keys ([`Conditional`]),
//! cross-engine commands ([`CrossEngineWrite`]), and the shard's internal records ([`Task`]). They wait in separate
//! queues. The proposer decides them ([`deciding`](crate::shard::write::deciding)) only while no entry is in flight,
//! and the result becomes the next entry. So each decision reflects every earlier log entry.

pub(super) mod command_batch;
mod deciding;
pub(crate) mod encoding;
mod in_flight;
mod labelling;
mod lock_steps;
pub(super) mod mailbox;
mod microseconds;
mod proposal;
pub(super) mod replies;
pub(super) mod requester;
mod settings;
pub(super) mod submitted;
#[cfg(test)]
mod tests;
pub(super) mod waits;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, oneshot};

use super::log_entry::{Encoder, HEADER_BYTES};
use super::scripts::script_texts::ScriptTexts;
use super::slots::Answer;
use super::{Needs, Refusal};
use crate::clock;
use crate::limits::{
    ENTRY_TARGET_BYTES, EXPIRE_SWEEP_MAX, EXPIRE_SWEEP_MAX_KEYS, LARGE_WRITE_BYTES, PROPOSAL_QUEUE_MAX_BYTES,
};
use crate::resp::Protocol;
use crate::script::Source;
use crate::types::UnixMs;
use command_batch::{CommandBatch, Op, Submission};
use deciding::Deciding;
pub(crate) use deciding::{Conditional, CrossEngineWrite, Task, Verdict};
use lock_steps::Forgets;
use mailbox::Mailbox;
use proposal::Done;
pub(crate) use proposal::{Offer, Proposal};
pub(crate) use settings::Settings;
use submitted::Submitted;

#[derive(Default)]
struct Waiting {
    /// Space for the header, followed by the records.
    log: Vec<u8>,
    /// Whether an expiry sweep follows the entry's commands.
    sweeps: bool,
    /// The size of the script sources that the entry will probably have to include.
    text_bytes: usize,
    /// The earliest allowed time for the entry.
    not_before: UnixMs,
    /// Whether the entry is fsynced regardless of `appendfsync`.
    must_sync: bool,
    proposal: Proposal,
}

/// The size of the last entry, used to preallocate the next one.
#[derive(Clone, Copy, Default)]
struct Sizes {
    log_bytes: usize,
    batches: usize,
    ops: usize,
}

impl Waiting {
    fn sizes(&self) -> Sizes {
        let log_bytes = self.log.len().min(ENTRY_TARGET_BYTES);
        Sizes { log_bytes, batches: self.proposal.batches.len(), ops: self.proposal.ops.len() }
    }

    fn is_full(&self) -> bool {
        self.log.len() + self.text_bytes >= ENTRY_TARGET_BYTES
    }

    fn reserve_like(&mut self, sizes: Sizes) {
        self.log.reserve((sizes.log_bytes + sizes.log_bytes / 4).saturating_sub(self.log.len()));
        self.proposal.batches.reserve(sizes.batches);
        self.proposal.ops.reserve(sizes.ops);
    }

    /// Adds a batch, preceded by a guard if `needs` is set.
    fn push(&mut self, mut submitted: Submitted, needs: Option<&Needs>, (log, local, ops): (&[u8], &[u8], &[Op])) {
        if let Some(needs) = needs {
            needs.encode(ops.iter().filter(|op| matches!(op, Op::Write { .. })).count(), &mut self.log);
            submitted.is_guarded = true;
        }
        self.log.extend_from_slice(log);
        self.proposal.local.extend_from_slice(local);
        self.proposal.ops.extend_from_slice(ops);
        self.proposal.batches.push(submitted);
    }
}

/// Returns a `Done` callback, and a future that resolves to whether the entry was applied.
pub(super) fn completion() -> (Done, impl Future<Output = bool>) {
    let (sender, receiver) = oneshot::channel();
    (Box::new(move |applied| _ = sender.send(applied)), async { receiver.await.unwrap_or(false) })
}

pub(crate) struct Queue {
    microseconds: microseconds::Microseconds,
    /// A random ID that distinguishes this process's entries from those of others.
    origin: u64,
    /// Whether every entry gets a fence, which limits it to its proposer's term. Set if the shard is replicated.
    fences: AtomicBool,
    /// Set once a step of a transaction across shards has been submitted or applied, here or in a restored snapshot.
    knows_locks: AtomicBool,
    /// Whether every batch gets a guard, because the shard is replicated or may have locks.
    guards: AtomicBool,
    /// Whether guards list lock names instead of slots, because single keys are or were recently locked. This costs a
    /// hash and six more bytes for each key.
    guards_name_keys: AtomicBool,
    forgets: Mutex<Forgets>,
    /// The settings written into new entries. Lock order: `waiting` first, then this.
    settings: Mutex<Settings>,
    /// Whether the encoding settings are taken from the log. See [`encoding`].
    inherits_encoding: AtomicBool,
    /// Whether the encoding settings have changed since the last [`encoding::log_change`].
    has_new_encoding: AtomicBool,
    /// The script sources of recently applied entries.
    texts: Mutex<ScriptTexts>,
    waiting: Mutex<VecDeque<Waiting>>,
    last_sizes: Mutex<Sizes>,
    deciding: Mutex<Deciding>,
    proposals_in_flight: Mutex<VecDeque<Proposal>>,
    /// The number of closed entries whose result raft has not reported yet.
    in_flight: AtomicUsize,
    /// The next sweep's limit of keys per engine. The hash engine may use a higher one.
    sweep_max_keys: AtomicU32,
    /// Wakes the proposer when work is queued, or when an entry finishes while work is waiting.
    changed: Notify,
    room: Notify,
    /// Whether the queue rejects all new work. Set with `waiting` and `deciding` locked.
    closed: AtomicBool,
}

impl Queue {
    pub(crate) fn new(origin: u64, fences: bool) -> Self {
        Self {
            origin,
            fences: AtomicBool::new(fences),
            knows_locks: AtomicBool::new(false),
            guards: AtomicBool::new(fences),
            guards_name_keys: AtomicBool::new(false),
            forgets: Mutex::default(),
            settings: Mutex::default(),
            inherits_encoding: AtomicBool::new(fences),
            has_new_encoding: AtomicBool::new(false),
            texts: Mutex::default(),
            waiting: Mutex::default(),
            last_sizes: Mutex::default(),
            deciding: Mutex::default(),
            microseconds: microseconds::Microseconds::default(),
            proposals_in_flight: Mutex::default(),
            in_flight: AtomicUsize::new(0),
            sweep_max_keys: AtomicU32::new(EXPIRE_SWEEP_MAX_KEYS),
            changed: Notify::new(),
            room: Notify::new(),
            closed: AtomicBool::new(false),
        }
    }

    pub(crate) fn texts(&self) -> MutexGuard<'_, ScriptTexts> {
        self.texts.lock()
    }

    pub(crate) fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    pub(crate) fn wake_proposer(&self) {
        self.changed.notify_one();
    }

    pub(crate) fn room(&self) -> Notified<'_> {
        self.room.notified()
    }

    pub(crate) fn sweep_max_keys(&self) -> usize {
        self.sweep_max_keys.load(Ordering::Relaxed) as usize
    }

    /// Adapts the sweep size to the last sweep's duration: keys whose rows are on disk take far longer to remove.
    pub(crate) fn note_sweep(&self, removed: usize, took: Duration) {
        let before = self.sweep_max_keys.load(Ordering::Relaxed);
        let after = if took > EXPIRE_SWEEP_MAX {
            (before / 2).max(1)
        } else if removed >= before as usize && took < EXPIRE_SWEEP_MAX / 4 {
            (before * 2).min(EXPIRE_SWEEP_MAX_KEYS)
        } else {
            before
        };
        self.sweep_max_keys.store(after, Ordering::Relaxed);
    }

    /// Changes the settings for entries opened from now on.
    pub(crate) fn change_settings(&self, change: impl FnOnce(&mut Settings)) {
        change(&mut self.settings.lock());
    }

    /// Adds a fence to every entry opened from now on, because other replicas may become leader.
    pub(super) fn fence_entries(&self) {
        self.inherits_encoding.store(true, Ordering::Relaxed);
        self.guards.store(true, Ordering::Relaxed);
        self.fences.store(true, Ordering::Relaxed);
    }

    /// Opens an entry. The term of its fence is filled in when it is closed.
    fn new_entry(&self, has_fence: bool) -> Waiting {
        /// Enough for the header, the usual settings and a short command.
        const FIRST_CAPACITY_BYTES: usize = 256;
        let mut log = Vec::with_capacity(FIRST_CAPACITY_BYTES);
        log.resize(HEADER_BYTES, 0);
        let mut encoder = Encoder(&mut log);
        if has_fence {
            encoder.fence(0);
        }
        self.settings.lock().write(&mut encoder);
        let mut entry = Waiting { log, ..Waiting::default() };
        entry.proposal.moments.opened = Some(clock::instant());
        entry
    }

    /// Returns the entry being gathered, opening a new one if there is none or it is full.
    fn tail<'w>(&self, waiting: &'w mut VecDeque<Waiting>) -> &'w mut Waiting {
        if waiting.back().is_none_or(Waiting::is_full) {
            waiting.push_back(self.new_entry(self.fences.load(Ordering::Relaxed)));
        }
        waiting.back_mut().expect("there is an entry, made above if need be")
    }

    /// Returns whether the next entry takes no further commands.
    pub(crate) fn has_full_entry(&self) -> bool {
        let waiting = self.waiting.lock();
        waiting.len() > 1 || waiting.front().is_some_and(Waiting::is_full)
    }

    fn new_text_bytes<'s>(&self, sources: impl Iterator<Item = &'s Arc<Source>>) -> usize {
        sources.filter(|source| !self.texts.lock().will_have(&source.id)).map(|source| source.text.len()).sum()
    }

    /// Returns the contents of a batch's guard, or `None` if guards are off.
    #[inline]
    fn needs(&self, batch: &CommandBatch) -> Option<Needs> {
        self.guards.load(Ordering::Relaxed).then(|| self.guard_of(batch))
    }

    #[inline]
    fn guard_of(&self, batch: &CommandBatch) -> Needs {
        let mut needs = batch.needs();
        needs.is_standalone = !self.fences.load(Ordering::Relaxed);
        if self.guards_name_keys.load(Ordering::Relaxed) {
            needs.names = batch.lock_names();
        }
        needs
    }

    pub(crate) fn submit<'b>(
        &self,
        batch: impl Into<Submission<'b>>,
        mailbox: &Arc<Mailbox>,
        protocol: Protocol,
        touch: bool,
    ) -> Result<(), Refusal> {
        let mut batch = batch.into();
        let mut needs = self.needs(&batch);
        let mut waiting = self.waiting.lock();
        if needs.is_none() && self.guards.load(Ordering::Relaxed) {
            // The first lock was queued after the check above.
            needs = Some(self.guard_of(&batch));
        }
        if self.closed.load(Ordering::Relaxed) {
            return Err(Refusal::Stopped);
        }
        let queued: usize = waiting.iter().map(|entry| entry.log.len() + entry.proposal.local.len()).sum();
        if queued > 0 && queued + batch.bytes() > PROPOSAL_QUEUE_MAX_BYTES {
            return Err(Refusal::Full);
        }
        let entry = self.tail(&mut waiting);
        entry.text_bytes += self.new_text_bytes(batch.sources.values());
        let submitted = Submitted::new(&batch, mailbox, protocol, touch);
        // Take a large batch's buffer only if it is not needed again: a guarded batch may be skipped and resubmitted.
        if let Submission::Given(batch) = &mut batch
            && batch.log.len() >= LARGE_WRITE_BYTES.max(entry.log.len())
            && needs.is_none()
            && !batch.may_be_handed_back()
        {
            batch.log.move_into(&mut entry.log);
        } else if entry.proposal.batches.is_empty() || entry.log.capacity() - entry.log.len() < batch.log.len() {
            entry.reserve_like(*self.last_sizes.lock());
        }
        entry.push(submitted, needs.as_ref(), (&batch.log, &batch.local, &batch.ops));
        drop(waiting);
        self.changed.notify_one();
        Ok(())
    }

    /// Calls `add`, and attaches `done` to the last queued entry. If the queue is closed, only calls `done(false)`.
    fn submit_own(&self, done: Done, add: impl FnOnce(&mut VecDeque<Waiting>)) {
        let mut waiting = self.waiting.lock();
        if self.closed.load(Ordering::Relaxed) {
            drop(waiting);
            return done(false);
        }
        add(&mut waiting);
        waiting.back_mut().expect("`add` leaves an entry").proposal.done.push(done);
        drop(waiting);
        self.changed.notify_one();
    }

    /// Adds records that no client waits for. `done` is called when they are applied or fail.
    pub(crate) fn submit_records(&self, encode: impl FnOnce(&mut Encoder<'_>), done: Done) {
        self.submit_own(done, |waiting| encode(&mut Encoder(&mut self.tail(waiting).log)));
    }

    /// Adds a migration step at the start of a new entry, so that the entry's position in the log identifies the step.
    pub(crate) fn submit_step(
        &self,
        encode: impl FnOnce(&mut Encoder<'_>),
        answer: oneshot::Sender<Answer>,
        done: Done,
    ) {
        self.submit_own(done, |waiting| {
            let mut entry = self.new_entry(true);
            encode(&mut Encoder(&mut entry.log));
            entry.proposal.step = Some(answer);
            waiting.push_back(entry);
        });
    }

    /// Queues a sweep of expired keys. Its cutoff is chosen when the entry is closed, because the shard's time may be
    /// set back until then. `done` is called when the sweep is applied or fails.
    pub(crate) fn submit_sweep(&self, done: Done) {
        self.submit_own(done, |waiting| self.tail(waiting).sweeps = true);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.lock().is_empty() && !self.has_deciding()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.proposals_in_flight.lock().is_empty() && self.is_empty()
    }

    /// Returns the number of batches and `submit_lock_steps` calls in the next entry so far.
    pub(crate) fn next_batches(&self) -> usize {
        self.waiting.lock().front().map_or(0, |entry| entry.proposal.batches.len() + entry.proposal.calls.len())
    }

    pub(crate) fn waiting_bytes(&self) -> usize {
        self.waiting.lock().iter().map(|entry| entry.log.len()).sum()
    }

    /// Removes and returns everything that is waiting to be proposed, for the caller to reject.
    pub(crate) fn drain_waiting(&self) -> Vec<Proposal> {
        let mut refused: Vec<Proposal> = self.waiting.lock().drain(..).map(|entry| entry.proposal).collect();
        refused.extend(self.drain_deciding());
        self.room.notify_waiters();
        refused
    }

    /// Closes the queue permanently. The caller must then [reject](Self::drain_waiting) what is still queued.
    pub(crate) fn close_permanently(&self) {
        let _nothing_is_added_now = (self.waiting.lock(), self.deciding.lock());
        self.closed.store(true, Ordering::Relaxed);
    }

    pub(crate) async fn submit_and_wait(&self, encode: impl FnOnce(&mut Encoder<'_>)) -> bool {
        let (done, applied) = completion();
        self.submit_records(encode, done);
        applied.await
    }

    /// Logs an empty sweep, and waits up to five seconds. Returns true if it and all earlier entries were applied.
    pub(crate) async fn await_log_barrier(&self) -> bool {
        let last = self.submit_and_wait(|encoder| encoder.expire(UnixMs(i64::MIN), 0));
        tokio::time::timeout(Duration::from_secs(5), last).await.unwrap_or(false)
    }
}

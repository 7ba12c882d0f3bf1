//! Commands that wait for the shard's next log entry, and the entries that are under way.
//!
//! Most commands are decided when they are executed. Some are decided *before* they are in the log, by what is applied:
//! transactions on a condition ([`Conditional`]), commands across engines ([`CrossEngineWrite`]), and what the shard itself has to
//! write ([`Task`]). They wait apart. The proposer alone decides them ([`deciding`](crate::shard::write::deciding)), when nothing is under
//! way, and what they become is the next entry. So each decision has seen everything that is before it in the log.

pub(super) mod command_batch;
mod settings;
pub(super) mod waits;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, oneshot};

use super::events::watch::WatchId;
use super::log_entry::{
    Encoder, FULL_KEYSPACES, HEADER_BYTES, Header, SCRIPT_TEXT, insert_settings, remove_guards, set_fence,
};
use super::scripts::script_texts::{ScriptTexts, Sources};
use super::slots::Answer;
use super::{Needs, Refusal, Replies};
use crate::clock;
use crate::command::events::Notification;
use crate::level::Level;
use crate::limits::{ENTRY_TARGET_BYTES, EXPIRE_SWEEP_MAX, EXPIRE_SWEEP_MAX_KEYS, PROPOSAL_QUEUE_MAX_BYTES};
use crate::resp::Protocol;
use crate::script::Source;
use crate::storage::store::Store;
use crate::types::UnixMs;
use command_batch::{CommandBatch, Mailbox, Op, Step, Submitted};
pub(crate) use settings::Settings;
use waits::Moments;

/// Called when an entry was applied, or failed.
pub(crate) type Done = Box<dyn FnOnce(bool) + Send>;
/// Who gets which reply.
pub(crate) type Answers = Vec<(Submitted, Replies)>;

/// What an entry does besides what its payload says: who waits for which replies.
#[derive(Default)]
pub(crate) struct Proposal {
    pub(crate) sequence: u64,
    pub(crate) moments: Moments,
    pub(crate) batches: Vec<Submitted>,
    pub(crate) ops: Vec<Op>,
    /// The blocked clients that it may serve, in the order in which the entry has them.
    pub(crate) offers: Vec<Offer>,
    /// Encoded reads that ride along.
    pub(crate) local: Vec<u8>,
    /// Replies that are known already, to be given when the entry is applied.
    pub(crate) answers: Answers,
    /// The events of the commands that these replies belong to.
    pub(crate) notifications: Vec<Notification>,
    /// PUBLISH and SPUBLISH of scripts in a dry run, to be sent when the entry is applied.
    pub(crate) messages: Vec<Step>,
    /// Who waits for the answer to its step of a migration.
    pub(crate) step: Option<oneshot::Sender<Answer>>,
    /// Called after the entry was applied or failed.
    pub(crate) done: Vec<Done>,
}

/// A blocked client whose command is in an entry.
pub(crate) struct Offer {
    /// Its place among those who wait.
    pub(crate) order: u64,
    pub(crate) submitted: Submitted,
}

/// A transaction on a condition.
pub(crate) struct Conditional {
    pub(crate) log: Vec<u8>,
    pub(crate) watch: WatchId,
    needs: Option<Needs>,
    local: Vec<u8>,
    ops: Vec<Op>,
    pub(crate) submitted: Submitted,
}

impl Conditional {
    fn bytes(&self) -> usize {
        self.log.len() + self.local.len()
    }
}

impl Proposal {
    /// Everybody who waits for a reply.
    pub(crate) fn clients(&mut self) -> impl Iterator<Item = Submitted> {
        let answers = std::mem::take(&mut self.answers).into_iter().map(|(submitted, _)| submitted);
        let offers = std::mem::take(&mut self.offers).into_iter().map(|offer| offer.submitted);
        std::mem::take(&mut self.batches).into_iter().chain(answers).chain(offers)
    }
}

/// Commands of which one reads one engine and changes another: one command, or a transaction.
pub(crate) struct CrossEngineWrite {
    pub(crate) steps: Vec<Step>,
    pub(crate) needs: Needs,
    /// They are a transaction, perhaps on a condition.
    pub(crate) transaction: Option<Option<WatchId>>,
    pub(crate) submitted: Submitted,
    bytes: usize,
}

/// Records that are made when nothing is under way.
pub(crate) struct Task {
    pub(crate) decide: Decide,
    /// Called with whether they were applied.
    pub(crate) done: Done,
}

/// Encodes records by what is applied.
pub(crate) type Decide = Box<dyn FnOnce(&Store, UnixMs, &mut Encoder<'_>) + Send>;

/// What is decided by what is applied.
#[derive(Default)]
struct Deciding {
    conditional: VecDeque<Conditional>,
    cross_engine: VecDeque<CrossEngineWrite>,
    tasks: VecDeque<Task>,
    /// Of all their commands.
    bytes: usize,
}

/// What becomes of a transaction on a condition.
pub(crate) enum Verdict {
    /// It goes into the entry.
    Holds,
    /// It is decided next time.
    Later,
    /// It is not executed.
    Fails,
}

#[derive(Default)]
struct Waiting {
    /// Room for the header, then command records.
    log: Vec<u8>,
    /// Keys whose time has come by then are removed, behind all commands.
    sweeps: bool,
    /// Texts of scripts that it will probably have to bring.
    text_bytes: usize,
    proposal: Proposal,
}

impl Waiting {
    /// Adds a batch, behind its guard if it has `needs`.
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

/// The queue of one shard.
pub(crate) struct Queue {
    /// Entries of other processes have another origin.
    origin: u64,
    /// Every entry has a fence: there are other replicas, which may lead.
    fences: AtomicBool,
    /// The log shows that slots may migrate, although this node may not have heard of that level yet.
    knows_slots: AtomicBool,
    /// What the entries gathered here are executed with. To be locked after `waiting`.
    settings: Mutex<Settings>,
    /// The texts of scripts in the entries that are applied.
    texts: Mutex<ScriptTexts>,
    waiting: Mutex<VecDeque<Waiting>>,
    deciding: Mutex<Deciding>,
    under_way: Mutex<VecDeque<Proposal>>,
    /// Entries that were taken and are neither applied nor given up.
    in_flight: AtomicUsize,
    /// Most keys that the next sweep removes.
    sweep_max_keys: AtomicU32,
    /// Signalled when something was added or an entry is done.
    changed: Notify,
    /// Signalled when the queue has room again.
    room: Notify,
    /// Nothing is taken any more. Set with `waiting` and `deciding` locked.
    closed: AtomicBool,
}

impl Queue {
    pub(crate) fn new(origin: u64, fences: bool) -> Self {
        Self {
            origin,
            fences: AtomicBool::new(fences),
            knows_slots: AtomicBool::new(false),
            settings: Mutex::default(),
            texts: Mutex::default(),
            waiting: Mutex::default(),
            deciding: Mutex::default(),
            under_way: Mutex::default(),
            in_flight: AtomicUsize::new(0),
            sweep_max_keys: AtomicU32::new(EXPIRE_SWEEP_MAX_KEYS),
            changed: Notify::new(),
            room: Notify::new(),
            closed: AtomicBool::new(false),
        }
    }

    /// Whether the log has shown that slots may migrate.
    pub(crate) fn knows_slots(&self) -> bool {
        self.knows_slots.load(Ordering::Relaxed)
    }

    pub(crate) fn set_knows_slots(&self, knows: bool) {
        self.knows_slots.store(knows, Ordering::Relaxed);
    }

    /// The texts of scripts in the applied entries.
    pub(crate) fn texts(&self) -> MutexGuard<'_, ScriptTexts> {
        self.texts.lock()
    }

    /// Completes when something was added or an entry is done.
    pub(crate) fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    pub(crate) fn wake_proposer(&self) {
        self.changed.notify_one();
    }

    /// Completes when a full queue has room again.
    pub(crate) fn room(&self) -> Notified<'_> {
        self.room.notified()
    }

    /// Makes the next sweeps shorter after a long one: keys whose rows have to be read from a disk take a thousand times longer
    /// than others.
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

    /// Changes the settings of entries that are begun from now on.
    pub(crate) fn change_settings(&self, change: impl FnOnce(&mut Settings)) {
        change(&mut self.settings.lock());
    }

    /// Changes the threshold of an encoding; `done` is called when an entry with it was applied or failed.
    pub(crate) fn submit_setting(&self, name: &str, value: &str, done: Done) {
        {
            let mut waiting = self.waiting.lock();
            if self.closed.load(Ordering::Relaxed) {
                drop(waiting);
                return done(false);
            }
            self.settings.lock().encoding.set(name.as_bytes(), value.as_bytes());
            let mut entry = self.new_entry(self.fences.load(Ordering::Relaxed));
            entry.proposal.done.push(done);
            waiting.push_back(entry);
        }
        self.changed.notify_one();
    }

    /// Gives every entry that is begun from now on a fence.
    pub(super) fn fence_entries(&self) {
        self.fences.store(true, Ordering::Relaxed);
    }

    /// Begins an entry. The term of its fence is known when it is closed.
    fn new_entry(&self, has_fence: bool) -> Waiting {
        let mut log = vec![0; HEADER_BYTES];
        let mut encoder = Encoder(&mut log);
        if has_fence {
            encoder.fence(0);
        }
        self.settings.lock().write(&mut encoder);
        let mut entry = Waiting { log, ..Waiting::default() };
        entry.proposal.moments.opened = Some(clock::instant());
        entry
    }

    /// The entry being gathered.
    fn tail<'w>(&self, waiting: &'w mut VecDeque<Waiting>) -> &'w mut Waiting {
        if waiting.back().is_none_or(|entry| entry.log.len() + entry.text_bytes >= ENTRY_TARGET_BYTES) {
            waiting.push_back(self.new_entry(self.fences.load(Ordering::Relaxed)));
        }
        waiting.back_mut().expect("there is an entry, made above if need be")
    }

    fn new_text_bytes<'s>(&self, sources: impl Iterator<Item = &'s Arc<Source>>) -> usize {
        sources.filter(|source| !self.texts.lock().will_have(&source.id)).map(|source| source.text.len()).sum()
    }

    /// What the guard of a batch names. It is made at any level: the level of an entry is known when that is closed.
    #[inline]
    fn needs(&self, batch: &CommandBatch) -> Option<Needs> {
        self.fences.load(Ordering::Relaxed).then(|| batch.needs())
    }

    /// Copies a batch into the entry being gathered.
    pub(crate) fn submit(
        &self,
        batch: &CommandBatch,
        mailbox: &Arc<Mailbox>,
        protocol: Protocol,
        touch: bool,
    ) -> Result<(), Refusal> {
        let needs = self.needs(batch);
        let mut waiting = self.waiting.lock();
        if self.closed.load(Ordering::Relaxed) {
            return Err(Refusal::Stopped);
        }
        let queued: usize = waiting.iter().map(|entry| entry.log.len() + entry.proposal.local.len()).sum();
        if queued > 0 && queued + batch.bytes() > PROPOSAL_QUEUE_MAX_BYTES {
            return Err(Refusal::Full);
        }
        let entry = self.tail(&mut waiting);
        entry.text_bytes += self.new_text_bytes(batch.sources.values());
        let submitted = Submitted::new(batch, mailbox, protocol, touch);
        entry.push(submitted, needs.as_ref(), (&batch.log, &batch.local, &batch.ops));
        drop(waiting);
        self.changed.notify_one();
        Ok(())
    }

    /// Adds a transaction on a condition.
    pub(crate) fn submit_conditional(
        &self,
        (batch, watch): (&CommandBatch, WatchId),
        mailbox: &Arc<Mailbox>,
        protocol: Protocol,
        touch: bool,
    ) -> Result<(), Refusal> {
        let needs = self.needs(batch);
        self.submit_deciding(batch.bytes(), |deciding| {
            deciding.conditional.push_back(Conditional {
                log: batch.log.clone(),
                watch,
                needs,
                local: batch.local.clone(),
                ops: batch.ops.clone(),
                submitted: Submitted::new(batch, mailbox, protocol, touch),
            });
        })
    }

    /// Adds commands across engines, which are all of a batch; takes them if there is room.
    pub(crate) fn submit_cross_engine(
        &self,
        batch: &CommandBatch,
        steps: &mut Vec<Step>,
        mailbox: &Arc<Mailbox>,
        protocol: Protocol,
    ) -> Result<(), Refusal> {
        let (bytes, transaction) = (batch.bytes(), batch.is_transaction().then_some(batch.condition));
        let needs = batch.needs();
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

    /// Whether something waits that is decided with nothing under way.
    pub(crate) fn has_deciding(&self) -> bool {
        let deciding = self.deciding.lock();
        !deciding.conditional.is_empty() || !deciding.cross_engine.is_empty() || !deciding.tasks.is_empty()
    }

    /// Adds records that are made when nothing is under way.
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

    /// Takes the oldest of them.
    pub(crate) fn take_task(&self) -> Option<Task> {
        self.deciding.lock().tasks.pop_front()
    }

    /// Decides all transactions on a condition, and closes an entry of those whose conditions hold; its payload is to be
    /// proposed. To be called by the proposer when nothing is under way. The batches that failed are left in `failed`.
    pub(crate) fn take_conditional(
        &self,
        header: (u64, UnixMs, u64),
        term: u64,
        decide: &mut dyn FnMut(&Conditional) -> Verdict,
        failed: &mut Vec<Submitted>,
    ) -> Option<Vec<u8>> {
        let mut entry = self.new_entry(true);
        let (mut later, mut later_bytes) = (VecDeque::new(), 0);
        // Others may submit while these are decided: one may watch many keys.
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
                    entry.push(submitted, needs.as_ref(), (&log, &local, &ops));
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

    /// Takes all commands across engines, to be decided; those that are not go [back](Self::return_cross_engine).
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

    /// Puts commands across engines back in front of those that came meanwhile.
    pub(crate) fn return_cross_engine(&self, mut cross_engine: VecDeque<CrossEngineWrite>) {
        let mut deciding = self.deciding.lock();
        deciding.bytes += cross_engine.iter().map(|commands| commands.bytes).sum::<usize>();
        cross_engine.append(&mut deciding.cross_engine);
        deciding.cross_engine = cross_engine;
    }

    /// Closes an entry that was decided as the leader of a term; its payload is to be proposed. `None` when `encode`
    /// encodes nothing. The replies in `answers` are given, and `done` is called, when it is applied.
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

    /// Has events published when the entry is applied that was closed last. To be called before that is proposed.
    pub(crate) fn attach_notifications(&self, notifications: Vec<Notification>, messages: Vec<Step>) {
        if let Some(proposal) = self.under_way.lock().back_mut() {
            (proposal.notifications, proposal.messages) = (notifications, messages);
        }
    }

    /// Changes the proposal of an entry that is closed and not proposed yet.
    pub(crate) fn with_proposal<T>(&self, sequence: u64, change: impl FnOnce(&mut Proposal) -> T) -> Option<T> {
        self.under_way.lock().back_mut().filter(|proposal| proposal.sequence == sequence).map(change)
    }

    fn close(&self, entry: Waiting, (sequence, now, seed): (u64, UnixMs, u64), term: u64) -> Vec<u8> {
        let Waiting { mut log, sweeps, mut proposal, .. } = entry;
        let sources = proposal.batches.iter().flat_map(|batch| &batch.sources);
        let new = sources.filter(|source| !self.texts.lock().will_have(&source.id));
        let new: Sources = new.map(|source| (source.id, Arc::clone(source))).collect();
        if !new.is_empty() {
            insert_settings(&mut log, SCRIPT_TEXT, new.values().map(|source| &*source.text));
        }
        let level = Level::in_force();
        if level >= Level::INTEGRITY && proposal.batches.iter().any(|batch| !batch.sources.is_empty()) {
            let full = self.settings.lock().full_keyspaces.encode();
            if !full.is_empty() {
                insert_settings(&mut log, FULL_KEYSPACES, [&full[..]].into_iter());
            }
        }
        if level < Level::SLOTS && !self.knows_slots.load(Ordering::Relaxed) {
            let guarded = proposal.batches.iter_mut().map(|batch| std::mem::take(&mut batch.is_guarded));
            if guarded.filter(|&was_guarded| was_guarded).count() > 0 {
                remove_guards(&mut log);
            }
        }
        Header { level, now, seed, origin: self.origin, sequence }.write(&mut log);
        set_fence(&mut log, term);
        if sweeps {
            Encoder(&mut log).expire(now, self.sweep_max_keys.load(Ordering::Relaxed));
        }
        proposal.sequence = sequence;
        proposal.moments.closed = Some(clock::instant());
        self.under_way.lock().push_back(proposal);
        log
    }

    /// Adds records that no client waits for; `done` is called when they were applied or failed.
    pub(crate) fn submit_records(&self, encode: impl FnOnce(&mut Encoder<'_>), done: Done) {
        {
            let mut waiting = self.waiting.lock();
            if self.closed.load(Ordering::Relaxed) {
                drop(waiting);
                return done(false);
            }
            let entry = self.tail(&mut waiting);
            encode(&mut Encoder(&mut entry.log));
            entry.proposal.done.push(done);
        }
        self.changed.notify_one();
    }

    /// Adds a step of a migration. It begins an entry, so the entry's place in the log names it.
    pub(crate) fn submit_step(
        &self,
        encode: impl FnOnce(&mut Encoder<'_>),
        answer: oneshot::Sender<Answer>,
        done: Done,
    ) {
        {
            let mut waiting = self.waiting.lock();
            if self.closed.load(Ordering::Relaxed) {
                drop(waiting);
                return done(false);
            }
            let mut entry = self.new_entry(true);
            encode(&mut Encoder(&mut entry.log));
            entry.proposal.step = Some(answer);
            entry.proposal.done.push(done);
            waiting.push_back(entry);
        }
        self.changed.notify_one();
    }

    /// Has keys removed whose time has come. By which time that is judged is seen when the entry is closed: the shard's time
    /// may go back before. `done` is called when it was applied or failed.
    pub(crate) fn submit_sweep(&self, done: Done) {
        {
            let mut waiting = self.waiting.lock();
            if self.closed.load(Ordering::Relaxed) {
                drop(waiting);
                return done(false);
            }
            let entry = self.tail(&mut waiting);
            entry.sweeps = true;
            entry.proposal.done.push(done);
        }
        self.changed.notify_one();
    }

    /// Closes the oldest gathered entry, to be proposed by the leader of a term, and notes it as under way. Answers its
    /// payload. `header` is asked when nothing is added to the entry any more.
    pub(crate) fn take(&self, header: impl FnOnce() -> (u64, UnixMs, u64), term: u64) -> Option<Vec<u8>> {
        let entry = self.waiting.lock().pop_front()?;
        self.in_flight.fetch_add(1, Ordering::AcqRel);
        self.room.notify_waiters();
        Some(self.close(entry, header(), term))
    }

    /// Whether nothing waits to be proposed.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.lock().is_empty() && !self.has_deciding()
    }

    /// Whether nobody waits for anything here.
    pub(crate) fn is_idle(&self) -> bool {
        self.under_way.lock().is_empty() && self.is_empty()
    }

    /// Number of batches that the next entry will have as things are.
    pub(crate) fn next_batches(&self) -> usize {
        self.waiting.lock().front().map_or(0, |entry| entry.proposal.batches.len())
    }

    /// Bytes that wait to be proposed.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.waiting.lock().iter().map(|entry| entry.log.len()).sum()
    }

    /// Number of entries that were taken and are neither applied nor given up.
    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.load(Ordering::Acquire)
    }

    /// An entry that was taken is applied or given up.
    pub(crate) fn entry_done(&self) {
        self.in_flight.fetch_sub(1, Ordering::AcqRel);
        if !self.is_empty() {
            self.changed.notify_one();
        }
    }

    /// Whether this process proposed an entry.
    pub(crate) fn is_own(&self, header: &Header) -> bool {
        header.origin == self.origin
    }

    /// The proposal of an entry that is being applied, if this process proposed it.
    pub(crate) fn claim(&self, header: &Header) -> Option<Proposal> {
        if !self.is_own(header) {
            return None;
        }
        let mut under_way = self.under_way.lock();
        let position = under_way.iter().position(|proposal| proposal.sequence == header.sequence)?;
        under_way.remove(position)
    }

    /// The proposal with this sequence, if it was never applied.
    pub(crate) fn abandon(&self, sequence: u64) -> Option<Proposal> {
        let mut under_way = self.under_way.lock();
        let position = under_way.iter().position(|proposal| proposal.sequence == sequence)?;
        under_way.remove(position)
    }

    /// Everything that was proposed and is not applied; its clients are to learn that the outcome is unknown.
    pub(crate) fn abandon_all(&self) -> Vec<Proposal> {
        self.under_way.lock().drain(..).collect()
    }

    /// Everything that waits to be proposed, to be refused.
    pub(crate) fn refuse_waiting(&self) -> Vec<Proposal> {
        let mut refused: Vec<Proposal> = self.waiting.lock().drain(..).map(|entry| entry.proposal).collect();
        let Deciding { conditional, cross_engine, tasks, .. } = std::mem::take(&mut *self.deciding.lock());
        let cross_engine = cross_engine.into_iter().map(|commands| commands.submitted);
        let batches: Vec<Submitted> =
            conditional.into_iter().map(|transaction| transaction.submitted).chain(cross_engine).collect();
        let done: Vec<_> = tasks.into_iter().map(|task| task.done).collect();
        if !batches.is_empty() || !done.is_empty() {
            refused.push(Proposal { batches, done, ..Proposal::default() });
        }
        self.room.notify_waiters();
        refused
    }

    /// Takes nothing any more. What waits is to be [refused](Self::refuse_waiting) afterwards.
    pub(crate) fn close_for_good(&self) {
        let _nothing_is_added_now = (self.waiting.lock(), self.deciding.lock());
        self.closed.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::find;
    use crate::shard::log_entry::{Record, fence_of};
    use crate::types::Db;

    fn set() -> CommandBatch {
        let mut batch = CommandBatch::default();
        batch.push_write(find(b"SET").expect("it exists"), Db(0), &[b"SET", b"k", b"v"]);
        batch
    }

    /// Gathers one SET, and a sweep before it; answers the entry and the SET's mailbox.
    fn gathered(queue: &Queue) -> (Vec<u8>, Arc<Mailbox>) {
        let mailbox = Mailbox::new();
        queue.submit_sweep(Box::new(|_applied| ()));
        queue.submit(&set(), &mailbox, Protocol::Resp2, true).expect("there is room");
        (queue.take(|| (1, UnixMs(77), 0), 5).expect("an entry"), mailbox)
    }

    #[test]
    fn among_other_replicas_an_entry_counts_only_in_the_term_in_which_it_was_proposed() {
        assert_eq!(fence_of(&gathered(&Queue::new(7, true)).0), Some(5));
        assert_eq!(fence_of(&gathered(&Queue::new(7, false)).0), None, "alone nobody can come between");
    }

    #[test]
    fn a_batch_has_its_guard_if_slots_may_migrate_when_its_entry_is_closed() {
        for (fences, knows_slots) in [(true, true), (true, false), (false, true)] {
            let queue = Queue::new(7, fences);
            queue.submit(&set(), &Mailbox::new(), Protocol::Resp2, true).expect("there is room");
            queue.knows_slots.store(knows_slots, Ordering::Relaxed);
            let entry = queue.take(|| (1, UnixMs(77), 0), 5).expect("an entry");
            let (header, mut records) = Header::read(&entry).unwrap();
            let mut all = std::iter::from_fn(|| records.next(&mut Vec::new()).unwrap());
            let has_guard = all.any(|record| matches!(record, Record::Guard(_)));
            assert_eq!(has_guard, fences && (knows_slots || header.level >= Level::SLOTS));
            assert_eq!(queue.claim(&header).expect("it is under way").batches[0].is_guarded, has_guard);
        }
    }

    #[test]
    fn a_sweep_goes_by_the_time_of_its_entry_and_comes_last() {
        for fences in [false, true] {
            let (entry, _mailbox) = gathered(&Queue::new(7, fences));
            let (_, mut records) = Header::read(&entry).unwrap();
            let mut last = None;
            while let Some(record) = records.next(&mut Vec::new()).unwrap() {
                last = Some(record);
            }
            assert_eq!(last, Some(Record::Expire { until: UnixMs(77), limit: EXPIRE_SWEEP_MAX_KEYS }));
        }
    }

    #[test]
    fn transactions_on_a_condition_have_a_bound() {
        let queue = Queue::new(7, true);
        let value = vec![b'v'; PROPOSAL_QUEUE_MAX_BYTES / 3 * 2];
        let mut batch = CommandBatch::default();
        batch.push_write(find(b"SET").expect("it exists"), Db(0), &[b"SET", b"k", &value]);
        let watch = WatchId { origin: 1, number: 1 };
        let submit = || queue.submit_conditional((&batch, watch), &Mailbox::new(), Protocol::Resp2, true);
        assert!(submit().is_ok());
        assert!(matches!(submit(), Err(Refusal::Full)));
        for (verdict, is_decided) in [(Verdict::Later, false), (Verdict::Holds, true)] {
            let mut verdict = Some(verdict);
            let mut decide = |_: &Conditional| {
                // Meanwhile all who wait may be refused.
                queue.refuse_waiting();
                verdict.take().expect("there is one")
            };
            let entry = queue.take_conditional((1, UnixMs(77), 0), 5, &mut decide, &mut Vec::new());
            assert_eq!((entry.is_some(), submit().is_ok()), (is_decided, is_decided), "room for another");
        }
    }

    #[test]
    fn whoever_is_forgotten_hears_that_the_outcome_is_unknown() {
        let queue = Queue::new(7, false);
        let (_, mailbox) = gathered(&queue);
        drop(queue.abandon_all());
        let mut replies = crate::resp::ReplyBuffer::default();
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        assert!(mailbox.poll_done(&mut context, &mut replies).is_ready());
        assert!(replies.to_vec().starts_with(b"-ERR outcome unknown"));
    }
}

//! The state machine: executes committed entries on the store.

mod commands;
pub(super) mod guard;
pub(super) mod outcome;
mod records;
mod skipping;
mod waiters;

use std::io;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;
use std::time::Instant;

use bytes::Bytes;

use super::events::key_events::{KeyEvent, changed_keys};
use super::events::notifications::AbsentKeys;
use super::events::propagation;
use super::fault_injection::PlantedPanic;
use super::log_entry::{Header, Record, Records, fence_of};
use super::moving::KEYS_ARE_MOVING;
use super::queue::command_batch::{Op, Submitted};
use super::queue::waits::Moments;
use super::queue::{Proposal, Settings};
use super::read::store_lock::takes_long;
use super::recovery::panics::Part;
use super::scripts::run::{Occasion, OneEngine};
use super::scripts::script_growth::ScriptGrowth;
use super::slots::{Answer, Write};
use super::write::cross_engine::may_span_engines;
use super::write::proposer;
use super::{Replies, Shard, snapshot};
use crate::clock;
use crate::command::effects::Effects;
use crate::command::events::EventFilter;
use crate::command::{
    CommandError, CommandOutcome, CommandSpec, Databases, Flags, FullKeyspaces, Handler, ReadContext, Shared,
    WriteContext, table,
};
use crate::level::Level;
use crate::pubsub::TrackerId;
use crate::raft::{SnapshotJob, StateMachine};
use crate::resp::{Protocol, Reply, ReplyBuffer};
use crate::runtime::block_in_place;
use crate::script::{Abort, Environment, as_sent};
use crate::stats::counters::Tally;
use crate::stats::waits::{Wait, Waited};
use crate::storage::hash::IgnoredAccesses;
use crate::storage::store::Store;
use crate::storage::{StorageError, StorageResult};
use crate::types::rng::Rng;
use crate::types::{Db, LogIndex, SlotSet};
use commands::Commands;
use outcome::{LEFT_OUT, STOPPED_UNKNOWN, conclude, fail, stopped_by};
use waiters::Waiters;

/// What is kept of a reply that nobody reads.
const UNREAD_REPLY_MAX_BYTES: usize = 64 * 1024;

/// Room made for the reply of each command; most writes answer less.
const TYPICAL_REPLY_BYTES: usize = 8;

/// What a log entry takes in memory besides its payload, about.
const MEMORY_ENTRY_OVERHEAD_BYTES: u64 = 192;

/// The answer to a script's command that tells how one replica keeps a key.
const OF_ONE_REPLICA: &str =
    "ERR This Redis command is not allowed from a script that may write: replicas answer it differently";

/// The raft group's view of the shard.
pub(super) struct Machine {
    shard: Arc<Shard>,
    /// The execution of the last entry.
    busy: Option<Range<Instant>>,
}

impl Machine {
    pub(super) fn new(shard: Arc<Shard>) -> Self {
        Self { shard, busy: None }
    }

    /// Does a part of the machine's work. A panic is an error like any other: it ends the shard, and raft hears of it.
    fn guarded<T>(&mut self, what: &str, work: impl FnOnce(&Arc<Shard>) -> io::Result<T>) -> io::Result<T> {
        let shard = &self.shard;
        catch_unwind(AssertUnwindSafe(|| work(shard))).unwrap_or_else(|_| {
            shard.fail_after_panic(what);
            Err(io::Error::other(format!("{what} panicked")))
        })
    }
}

/// Wakes whom it holds when it is dropped, also when that is because of a panic.
#[derive(Default)]
struct Wakers(Vec<Waker>);

impl Drop for Wakers {
    fn drop(&mut self) {
        self.0.drain(..).for_each(Waker::wake);
    }
}

/// An entry, and what holds for all of it.
struct Entry<'p> {
    index: LogIndex,
    term: u64,
    header: Header,
    records: Records<'p>,
    settings: &'p Settings,
    /// Its waits so far, if clients wait for it here.
    waited: Option<Waited>,
}

fn apply(
    shard: &Arc<Shard>,
    index: LogIndex,
    term: u64,
    payload: &Bytes,
    (busy, now): (Option<Range<Instant>>, Instant),
) -> io::Result<()> {
    let (header, records) = Header::read(payload).map_err(io::Error::other)?;
    let is_own = shard.queue.is_own(&header);
    let mut proposal = shard.queue.claim(&header);
    if fence_of(payload).is_some_and(|fence| fence != term) {
        if let Some(proposal) = proposal {
            proposer::bounce(proposal);
        }
        return skip(shard, index, term);
    }
    if header.level >= Level::SLOTS {
        shard.queue.set_knows_slots(true);
    }
    let settings = Settings::of(payload).map_err(io::Error::other)?;
    if !is_own {
        // Should this replica lead, it goes on with them.
        shard.queue.change_settings(|own| own.encoding.clone_from(&settings.encoding));
    }
    if !settings.sources.is_empty() {
        shard.queue.texts().add(&settings.sources);
    }
    let mut wakers = Wakers::default();
    let is_long = shard.is_replicated() && takes_long(shard, payload, proposal.as_ref());
    let waited = proposal.as_ref().filter(|own| !own.batches.is_empty() || !own.answers.is_empty()).map(|own| {
        let logged = shard.is_replicated().then(|| shard.log.view(shard.id).flushed_at(index)).flatten();
        Moments { logged, ..own.moments }.waited(busy, now)
    });
    let entry = Entry { index, term, header, records, settings: &settings, waited };
    let execute = || execute(shard, entry, proposal.as_mut(), &mut wakers.0);
    let result = if is_long { block_in_place(execute) } else { execute() };
    shard.note_free();
    let mut done = Vec::new();
    if let Some(mut proposal) = proposal {
        done = std::mem::take(&mut proposal.done);
        if result.is_ok() {
            shard.take_back_offers(std::mem::take(&mut proposal.offers));
        }
        proposer::refuse(proposal, result.as_ref().err().map_or(STOPPED_UNKNOWN, stopped_by));
    }
    if let Some(node) = settings.rows_of {
        shard.note_rows_of(node, index);
    }
    shard.stats.entries.fetch_add(1, Ordering::Relaxed);
    let overhead = if shard.is_cache() { MEMORY_ENTRY_OVERHEAD_BYTES } else { 0 };
    shard.snapshots.add_applied_bytes(payload.len() as u64 + overhead);
    shard.serve_changed();
    drop(wakers);
    for call in done {
        call(result.is_ok());
    }
    shard.digest_if_asked(index, header.now, payload);
    result.map_err(|error| {
        shard.fail("applying a log entry failed", &error);
        io::Error::other(error)
    })
}

/// Executes an entry. Readers see all of it from one moment on: what it has changed, its time and its index.
fn execute(
    shard: &Shard,
    entry: Entry<'_>,
    proposal: Option<&mut Proposal>,
    wakers: &mut Vec<Waker>,
) -> StorageResult<()> {
    let Entry { index, term, header, records, settings, waited } = entry;
    let shared = Shared { databases: settings.databases, bulk_max_bytes: settings.bulk_max_bytes, ..*shard.shared() };
    // Only the proposer publishes the events of an entry.
    let shared = if shard.queue.is_own(&header) { shared } else { Shared { events: EventFilter::OFF, ..shared } };
    let contended_at = shard.store.is_locked().then(clock::instant);
    let mut store = shard.lock_for_machine();
    let mut tally = Tally::default();
    if let Some(mut waited) = waited {
        waited[Wait::Lock] += contended_at.map(|at| at.elapsed()).unwrap_or_default();
        tally.note_waits(&shard.counters, waited);
    }
    if store.begin_entry(index.0, term) {
        shard.set_rows_are_foreign(true);
    }
    store.set_encoding(&settings.encoding);
    store.hash_engine_mut().set_clock(header.now);
    shard.begin_invalidations();
    let mut execution = Execution {
        shard,
        store: &mut store,
        shared,
        full_keyspaces: &settings.full_keyspaces,
        header,
        commands: Commands::new(records),
        index,
        term,
        is_captured: shard.slots.begin_entry(&header, settings),
        answer: None,
        ordinal: 0,
        scope: None,
        only_whole: false,
        sweeps: 0,
        part: Part::Other,
        planted: settings.planted.clone(),
        begun: clock::instant(),
        tally,
        effects: shard.events.feeds().any().then(Effects::default),
        waiters: None,
    };
    let executed = catch_unwind(AssertUnwindSafe(|| {
        execution.waiters = Waiters::decode(&settings.waiters)?;
        let result = match proposal {
            Some(proposal) => execution.run_proposal(proposal, wakers),
            None => execution.replay(),
        };
        execution.tally.flush(&shard.counters);
        result.and_then(|()| shard.engine_result(execution.store.commit(index.0)))
    }));
    let result = executed.unwrap_or_else(|_| Err(shard.note_panic(index, execution.part, None, &[])));
    if result.is_ok() {
        if shard.counters.budget.is_active() {
            shard.space.report(&store);
        }
        shard.note_time(header.now);
        shard.note_applied(index);
    } else {
        // Nobody must read what may be half an entry.
        shard.stop();
    }
    result
}

/// An entry without effect.
fn skip(shard: &Shard, index: LogIndex, term: u64) -> io::Result<()> {
    let mut store = shard.lock_for_machine();
    if store.begin_entry(index.0, term) {
        shard.set_rows_are_foreign(true);
    }
    shard.note_applied(index);
    shard.engine_result(store.commit(index.0)).map_err(io::Error::other)
}

impl StateMachine for Machine {
    fn apply(&mut self, index: LogIndex, term: u64, payload: &Bytes) -> io::Result<()> {
        let (busy, now) = (self.busy.take(), clock::instant());
        let applied = self.guarded("applying a log entry", |shard| apply(shard, index, term, payload, (busy, now)));
        if self.shard.events.feeds().any() {
            self.shard.events.feeds().end_unless_of(self.shard.store.read().owned());
        }
        self.busy = Some(now..clock::instant());
        applied
    }

    fn skip(&mut self, index: LogIndex, term: u64) -> io::Result<()> {
        self.guarded("applying an empty log entry", |shard| skip(shard, index, term))
    }

    fn begin_snapshot(&mut self) -> io::Result<Box<dyn SnapshotJob>> {
        self.guarded("beginning a snapshot", |shard| {
            let job = snapshot::begin(shard).map_err(io::Error::other)?;
            Ok(Box::new(job) as Box<dyn SnapshotJob>)
        })
    }

    fn begin_whole_snapshot(&mut self, newest: Option<(&Path, u64)>) -> io::Result<Option<Box<dyn SnapshotJob>>> {
        self.guarded("beginning a snapshot for another replica", |shard| {
            if shard.withholds_state() {
                return Err(io::Error::other("this replica has diverged from the log and cannot send a snapshot"));
            }
            // The newest may be of a time when there were row engines.
            let rests_on_files = newest.map_or(Ok(false), |(body, offset)| snapshot::rests_on_files(body, offset))?;
            if !rests_on_files && shard.store.read().row_engine_bits() == 0 {
                return Ok(None);
            }
            let job = snapshot::begin_whole(shard).map_err(io::Error::other)?;
            Ok(Some(Box::new(job) as Box<dyn SnapshotJob>))
        })
    }

    fn restore(&mut self, index: LogIndex, term: u64, body: &Path, body_offset: u64) -> io::Result<()> {
        self.guarded("restoring a snapshot", |shard| {
            // Nobody reads what is half there.
            shard.lifecycle.suspend_service();
            shard.events.feeds().end("a snapshot has replaced a replica of this node");
            snapshot::restore(shard, (index, term), body, body_offset).inspect_err(|_| shard.stop())?;
            // The entries that it stands for may have been steps of migrations.
            if !shard.has_first_holdings() {
                shard.queue.set_knows_slots(true);
            }
            shard.note_service();
            shard.note_free();
            shard.tell(KeyEvent::Restored);
            shard.note_applied(index);
            Ok(())
        })
    }
}

/// One entry being executed.
pub(super) struct Execution<'a, 'p> {
    pub(super) shard: &'a Shard,
    pub(super) store: &'a mut Store,
    pub(super) shared: Shared,
    full_keyspaces: &'p FullKeyspaces,
    header: Header,
    commands: Commands<'p>,
    index: LogIndex,
    term: u64,
    /// Slots are being copied, so writes to them are captured.
    is_captured: bool,
    /// The answer to its step of a migration.
    answer: Option<Answer>,
    /// Counts the commands of the entry: each has its own random numbers, so that skipping one
    /// (whose engine is ahead, when the log is replayed) does not change the others.
    ordinal: u64,
    /// The scope that the last guard has named.
    scope: Option<SlotSet>,
    /// That scope has too many keys to be flushed one by one.
    only_whole: bool,
    /// Counts its sweeps of expired keys.
    sweeps: u64,
    /// What is executed now, outside of handlers: should it panic, this is remembered.
    part: Part,
    /// A panic that tests have planted.
    planted: Option<PlantedPanic>,
    /// When the command now executed began: when the one before it ended, so that the clock is read once for each.
    begun: Instant,
    tally: Tally,
    /// The effects that Redis replicas get together next; `None` without such a replica.
    effects: Option<Effects>,
    /// The blocked clients that it may serve.
    waiters: Option<Box<Waiters<'p>>>,
}

impl<'p> Execution<'_, 'p> {
    /// Executes an entry whose clients wait on this node.
    fn run_proposal(&mut self, proposal: &mut Proposal, wakers: &mut Vec<Waker>) -> StorageResult<()> {
        let Proposal { batches, ops, local, answers, notifications, messages, step, offers, .. } = proposal;
        let mut local = Commands::new(Records::over(local));
        let (mut args, mut local_args) = (Vec::new(), Vec::new());
        let mut ops = ops.iter();
        let mut failure = None;
        for batch in &*batches {
            let mut own = ops.by_ref().take(batch.ops);
            if batch.is_guarded && failure.is_none() {
                match self.pass_next_guard(&mut args) {
                    Ok(true) => {}
                    Ok(false) => {
                        for _ in own.filter(|op| matches!(op, Op::Read { .. })) {
                            local.next(self.store, &mut local_args)?;
                        }
                        wakers.extend(batch.give_back());
                        continue;
                    }
                    Err(error) => failure = Some(error),
                }
            }
            let mut replies = batch.mailbox.take_buffer();
            replies.open().reserve(batch.ops * TYPICAL_REPLY_BYTES);
            let mut ends = Vec::new();
            let begun = self.begun;
            let mut outcome = CommandOutcome::Done;
            while let Some(op) = own.next() {
                let start = replies.len();
                let mut commands = 1;
                let mut next = Some(op);
                if let Op::Transaction { commands: inner } = *op {
                    commands = inner;
                    replies.reply(batch.protocol).array(inner as usize);
                    next = None;
                }
                for _ in 0..commands {
                    let op = next.take().or_else(|| own.next());
                    if let (None, Some(op)) = (&failure, op) {
                        match self.run_op(*op, batch, &mut local, &mut args, &mut local_args, &mut replies) {
                            Ok(what) => outcome = what,
                            Err(error) => failure = Some(error),
                        }
                    }
                }
                if let Op::Transaction { .. } = op {
                    outcome = CommandOutcome::Done;
                }
                if let Some(error) = &failure {
                    outcome = fail(CommandError::Static(stopped_by(error)), &mut replies.reply(batch.protocol), start);
                } else {
                    self.send_effects();
                    failure = self.serve_behind(batch, offers, wakers).err();
                }
                if batch.wants_ends {
                    ends.push(replies.len());
                }
            }
            if batch.wants_ends {
                batch.mailbox.put_ends(ends);
            }
            batch.mailbox.note_work(self.begun - begun);
            self.shard.events.invalidations().report(batch.mailbox.tracker());
            wakers.extend(batch.deliver(replies, outcome));
        }
        let result = match failure {
            Some(error) => Err(error),
            // Records that no client waits for may stand after the last command.
            None => self.replay(),
        };
        if let Some((step, answer)) = step.take().zip(self.answer) {
            // Who waited may be gone.
            let _ = step.send(answer);
        }
        if result.is_ok() {
            self.shard.notify_all(self.shared.events, notifications);
            messages.iter().for_each(|step| self.shard.publish_for_script(step.spec, &step.borrowed()));
        }
        for (batch, mut replies) in std::mem::take(answers) {
            if let Err(error) = &result {
                replies = Replies::error(stopped_by(error), 1, batch.protocol);
            }
            batch.mailbox.put_ends(replies.ends);
            wakers.extend(batch.deliver(replies.bytes, replies.outcome));
        }
        result
    }

    /// Executes a command whose client waits on this node, and counts it.
    fn run_op<'l>(
        &mut self,
        op: Op,
        batch: &Submitted,
        local: &mut Commands<'l>,
        args: &mut Vec<&'p [u8]>,
        local_args: &mut Vec<&'l [u8]>,
        replies: &mut ReplyBuffer,
    ) -> StorageResult<CommandOutcome> {
        let watched_from = self.shard.counters.traffic.is_watched().then(|| replies.len());
        let (spec, result, args): (_, _, &[&[u8]]) = match op {
            Op::Write { spec } => {
                let db = self.next_command(args)?;
                let _ignored = (!batch.touch).then(IgnoredAccesses::begin);
                (spec, self.write(spec, db, args, &mut replies.reply(batch.protocol)), args)
            }
            Op::Read { spec, db } => {
                local.next(self.store, local_args)?;
                let reply = &mut replies.reply(batch.protocol);
                (spec, self.read(spec, db, local_args, batch.touch, reply), local_args)
            }
            Op::Transaction { .. } => return Ok(CommandOutcome::Done),
        };
        let ended = clock::instant();
        let nanos = ended.duration_since(std::mem::replace(&mut self.begun, ended)).as_nanos() as u64;
        let outcome = result?;
        // The client of a command that may wait goes on waiting when there is nothing.
        if !matches!(outcome, CommandOutcome::Nothing) || !spec.flags.has(Flags::BLOCKING) {
            let (spec, args) = as_sent(spec, args);
            self.tally.note(&self.shard.counters, (spec, args), nanos, &outcome, || batch.mailbox.origin());
            self.shard.counters.load.observe(spec, args, nanos, || true);
            if let Some(start) = watched_from {
                let reply_bytes = replies.len().saturating_sub(start);
                self.shard.counters.traffic.note(spec, args, nanos, reply_bytes, || batch.mailbox.origin());
            }
        }
        Ok(outcome)
    }

    /// Executes records up to the next command, whose arguments it leaves in `args`.
    #[inline]
    fn next_command(&mut self, args: &mut Vec<&'p [u8]>) -> StorageResult<Db> {
        loop {
            match self.commands.next(self.store, args)? {
                Some(Record::Command { db }) => return Ok(db),
                Some(other) => {
                    self.internal(other)?;
                    self.shard.events.invalidations().report(TrackerId::NONE);
                }
                None => {
                    let detail = "it has fewer commands than were proposed".to_owned();
                    return Err(StorageError::Corrupt { what: "log entry", detail });
                }
            }
        }
    }

    /// Executes the records that are left, with nobody to answer to.
    fn replay(&mut self) -> StorageResult<()> {
        let mut args = Vec::new();
        let mut replies = ReplyBuffer::default();
        while let Some(record) = self.commands.next(self.store, &mut args)? {
            match record {
                Record::Command { db } => {
                    let spec = args.first().and_then(|name| table::find(name)).ok_or_else(|| {
                        let name = args.first().map(|name| String::from_utf8_lossy(name).into_owned());
                        StorageError::TooNew { what: "log entry", detail: format!("command {name:?}") }
                    })?;
                    replies.truncate(0);
                    if replies.is_cut() {
                        replies = ReplyBuffer::default();
                    }
                    // The leader's client was cut off at its limit; here nobody would be.
                    replies.limit(UNREAD_REPLY_MAX_BYTES);
                    self.write(spec, db, &args, &mut replies.reply(Protocol::Resp2))?;
                    self.serve_waiters(&[], &mut Vec::new())?;
                }
                Record::Guard(guard) => _ = self.pass(guard, &mut args)?,
                other => self.internal(other)?,
            }
        }
        // The log does not say where a transaction ends, so all of this is one.
        self.send_effects();
        self.shard.events.invalidations().report(TrackerId::NONE);
        Ok(())
    }

    #[inline]
    fn send_effects(&mut self) {
        if let Some(effects) = &mut self.effects {
            self.shard.events.feeds().send(effects);
        }
    }

    /// Runs a write.
    #[inline]
    fn write(
        &mut self,
        spec: &'static CommandSpec,
        db: Db,
        args: &[&[u8]],
        reply: &mut Reply<'_>,
    ) -> StorageResult<CommandOutcome> {
        self.ordinal += 1;
        if let Some(waiters) = &mut self.waiters {
            waiters.begin_write(self.ordinal);
        }
        let part = Part::Command(self.ordinal);
        let start = reply.len();
        if self.shard.recovery.panics().leave_out(self.index, part) {
            self.shard.note_left_out(self.index);
            return Ok(fail(CommandError::Static(LEFT_OUT), reply, start));
        }
        if may_span_engines(spec) && self.spans_engines(spec, db, args) {
            return Ok(fail(CommandError::Static(KEYS_ARE_MOVING), reply, start));
        }
        let seed = self.header.seed.wrapping_add(self.ordinal);
        if spec.flags.has(Flags::SCRIPT) {
            let ran = catch_unwind(AssertUnwindSafe(|| self.script(db, args, seed, reply)));
            let result = ran.map_err(|_| self.shard.note_panic(self.index, part, Some(spec), &args[..2]))?;
            return conclude(result, false, reply, start);
        }
        self.change(part, spec, db, args, seed, reply)
    }

    /// Runs a script. Whatever it is answered is the same on all replicas.
    #[inline(never)]
    fn script(&mut self, db: Db, args: &[&[u8]], seed: u64, reply: &mut Reply<'_>) -> Result<(), CommandError> {
        let (shard, Header { now, level, .. }) = (self.shard, self.header);
        let (mut rng, mut engine, is_own) = (Rng::new(seed), OneEngine::default(), shard.queue.is_own(&self.header));
        let environment = Environment {
            db,
            now,
            seed: rng.next_u64(),
            level,
            shared: self.shared,
            full_keyspaces: self.full_keyspaces,
        };
        let mut growth = ScriptGrowth::new(args, &environment);
        let occasion = if is_own { Occasion::OwnEntry } else { Occasion::Replay };
        let (place, part) = ((self.index, self.ordinal), Part::Command(self.ordinal));
        shard.run_logged_script((place, args), (environment, occasion), reply, &mut |spec, db, args, reply| {
            if let Handler::Server(_) = spec.handler {
                if is_own {
                    shard.publish_for_script(spec, args);
                }
                // Each replica has other subscribers.
                reply.integer(0);
                return Ok(CommandOutcome::Done);
            }
            if spec.name == "OBJECT" {
                return Ok(CommandOutcome::Failed(CommandError::Static(OF_ONE_REPLICA)));
            }
            if let Some(error) = guard::refusal_in_script(self.store, spec, args) {
                return Ok(CommandOutcome::Failed(error));
            }
            match engine.admit(self.store, self.shared.databases, (spec, db, args)) {
                Ok(engine) if self.store.is_ahead(engine) => return Err(Abort::Ended(STOPPED_UNKNOWN)),
                Ok(_) => {}
                Err(error) => return Ok(CommandOutcome::Failed(error)),
            }
            if spec.is_write() {
                growth.before(self.store, (spec, db, args))?;
                let outcome = self.change(part, spec, db, args, rng.next_u64(), reply).map_err(Abort::Storage)?;
                return growth.after(self.store, (spec, db, args), &outcome).map(|()| outcome);
            }
            let rng = Rng::new(rng.next_u64()).into();
            let context = ReadContext { now, level, rng, ..shard.read_context(self.store, &self.shared, db, now) };
            shard.execute_read(spec, &context, args, reply, &mut self.tally).map_err(Abort::Storage)
        })
    }

    /// Calls the handler of a write. A panic is blamed on `part`.
    #[inline]
    fn change(
        &mut self,
        part: Part,
        spec: &'static CommandSpec,
        db: Db,
        args: &[&[u8]],
        seed: u64,
        reply: &mut Reply<'_>,
    ) -> StorageResult<CommandOutcome> {
        let Handler::Write(handler) = spec.handler else {
            let detail = format!("{} is not a write", spec.name);
            return Err(StorageError::Corrupt { what: "log entry", detail });
        };
        let (mut rng, start) = (Rng::new(seed), reply.len());
        if matches!(spec.databases, Databases::Whole(_) | Databases::All) {
            self.before_change_of_all_keys(spec);
        }
        self.shard.events.invalidations().note_write(spec);
        let changed = || changed_keys(spec, db, self.shared.databases, args);
        if let Some(waiters) = &mut self.waiters {
            waiters.note_change(changed());
        }
        let before = self.shard.before_write(self.store, self.header.now, changed);
        let mut context = WriteContext::new(self.store, db, self.header.now, self.header.level, &self.shared, &mut rng);
        (context.first_argument, context.scope) = (self.commands.first_argument(), self.scope.as_ref());
        context.store.begin_command();
        let absent = AbsentKeys::before(&context, spec, args);
        if let Some(effects) = &mut self.effects {
            propagation::before(effects, &mut context, spec, args)?;
        }
        let planted = self.planted.as_ref();
        let result = catch_unwind(AssertUnwindSafe(|| {
            if let Some(planted) = planted {
                planted.panic_if_meant(&mut context, args);
            }
            handler(&mut context, args, reply)
        }));
        let Ok(result) = result else {
            if !self.store.may_have_changed() {
                self.shard.log_panic(self.index, self.ordinal, spec, args);
                return Ok(fail(CommandError::Static(LEFT_OUT), reply, start));
            }
            return Err(self.shard.note_panic(self.index, part, Some(spec), args));
        };
        if let Some(absent) = absent {
            self.shard.notify_all(self.shared.events, &absent.events(&context, result.is_ok()));
        }
        if let Some(effects) = &mut self.effects
            && result.is_ok()
            && !matches!(propagation::after(effects, &mut context, spec, args), Ok(true))
        {
            effects.give_up();
        }
        let (dirty, hits, misses, found_nothing) = (context.dirty, context.hits, context.misses, context.found_nothing);
        let only = context.only_changed.take();
        if self.is_captured && self.store.may_have_changed() {
            let write = Write { spec, db, args, seed, has_failed: result.is_err(), scope: self.scope.as_ref() };
            self.shard.slots.with_capture(|capture| capture.write(&write, self.store)).transpose()?;
        }
        self.tally.hits += hits;
        self.tally.misses += misses;
        if dirty > 0 {
            self.shard.stats.dirty.fetch_add(dirty, Ordering::Relaxed);
            self.shard.after_write(self.store, self.header.now, &before, only.as_deref());
        }
        conclude(result, found_nothing, reply, start)
    }

    fn read(
        &mut self,
        spec: &'static CommandSpec,
        db: Db,
        args: &[&[u8]],
        touch: bool,
        reply: &mut Reply<'_>,
    ) -> StorageResult<CommandOutcome> {
        let context = ReadContext {
            touch,
            now: self.header.now,
            ..self.shard.read_context(self.store, &self.shared, db, self.header.now)
        };
        self.shard.execute_read(spec, &context, args, reply, &mut self.tally)
    }
}

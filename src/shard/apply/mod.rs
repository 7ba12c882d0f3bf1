//! The state machine: executes committed entries on the store.

mod batches;
mod commands;
mod commit;
pub(super) mod guard;
mod handlers;
mod machine;
pub(super) mod outcome;
mod pacing;
mod recording;
mod records;
mod skipping;
mod undo;
mod waiters;

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;
use std::time::Instant;

use bytes::Bytes;

use super::Shard;
use super::fault_injection::PlantedPanic;
use super::locks::PendingSteps;
use super::log_entry::{Header, Marker, Record, Records, fence_of};
use super::queue::waits::Moments;
use super::queue::{Offer, Proposal, Settings};
use super::recovery::panics::Part;
use super::slots::Answer;
use super::write::proposer;
use crate::clock::{self, Tick};
use crate::command::effects::Effects;
use crate::command::events::EventFilter;
use crate::command::{Shared, table};
use crate::limits::KEPT_REPLIES_MAX_BYTES;
use crate::pubsub::TrackerId;
use crate::resp::{Protocol, ReplyBuffer};
use crate::runtime::block_in_place;
use crate::stats::counters::Tally;
use crate::stats::waits::{Wait, Waited};
use crate::storage::store::Store;
use crate::storage::{StorageError, StorageResult};
use crate::types::{Db, LogIndex, SlotSet};
use commands::Commands;
pub(super) use machine::Machine;
use outcome::{STOPPED_UNKNOWN, stopped_by};
use pacing::Pacing;
use recording::Labelled;
use undo::Undo;
use waiters::Waiters;

/// Buffer limit for a reply that is discarded.
const UNREAD_REPLY_MAX_BYTES: usize = 64 * 1024;

/// Approximate memory overhead of a log entry, excluding its payload.
const MEMORY_ENTRY_OVERHEAD_BYTES: u64 = 192;

/// Wakes all its wakers on drop, including during a panic.
#[derive(Default)]
struct Wakers(Vec<Waker>);

impl Drop for Wakers {
    fn drop(&mut self) {
        self.0.drain(..).for_each(Waker::wake);
    }
}

struct Entry<'p> {
    index: LogIndex,
    term: u64,
    header: Header,
    records: Records<'p>,
    settings: &'p Settings,
    /// The entry's latency breakdown so far; `None` unless clients on this node wait for it.
    waited: Option<Waited>,
    pacing: Option<Pacing>,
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
    let settings = Settings::of(payload).map_err(io::Error::other)?;
    if !is_own {
        shard.queue.inherit_encoding(&settings.encoding);
    }
    if !settings.sources.is_empty() {
        shard.queue.texts().add(&settings.sources, header.level);
    }
    let mut wakers = Wakers::default();
    let is_long = shard.is_replicated() && pacing::is_long_entry(shard, payload);
    let pacing = (shard.is_replicated() && !is_long).then(Pacing::begin);
    let waited = proposal.as_ref().filter(|own| !own.batches.is_empty() || !own.answers.is_empty()).map(|own| {
        let logged = shard.is_replicated().then(|| shard.log.view(shard.id).flushed_at(index)).flatten();
        Moments { logged, ..own.moments }.waited(busy, now)
    });
    let entry = Entry { index, term, header, records, settings: &settings, waited, pacing };
    let execute = || execute(shard, entry, proposal.as_mut(), &mut wakers.0);
    let result = if is_long { block_in_place(execute) } else { execute() };
    shard.reads.note_free();
    let mut done = Vec::new();
    if let Some(mut proposal) = proposal {
        done = std::mem::take(&mut proposal.done);
        if result.is_ok() {
            shard.events.blocked().take_back_offers(std::mem::take(&mut proposal.offers));
        }
        proposer::refuse(proposal, result.as_ref().err().map_or(STOPPED_UNKNOWN, stopped_by));
    }
    if let Some(node) = settings.rows_of {
        shard.note_rows_of(node, index);
    }
    shard.stats.entries.fetch_add(1, Ordering::Relaxed);
    let overhead = if shard.is_cache() { MEMORY_ENTRY_OVERHEAD_BYTES } else { shard.log.padding_bytes() };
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

/// Executes an entry. Its changes, time and index become visible to readers atomically.
fn execute(
    shard: &Shard,
    entry: Entry<'_>,
    mut proposal: Option<&mut Proposal>,
    wakers: &mut Vec<Waker>,
) -> StorageResult<()> {
    let Entry { index, term, header, records, settings, waited, pacing } = entry;
    let Settings { databases, bulk_max_bytes, clock_step, .. } = *settings;
    let shared = Shared { databases, bulk_max_bytes, clock_step, ..shard.shared() };
    // Only the process that proposed an entry publishes its keyspace notifications.
    let shared = if shard.queue.is_own(&header) { shared } else { Shared { events: EventFilter::OFF, ..shared } };
    let contended_at = shard.store.is_locked().then(clock::instant);
    let mut store = shard.lock_for_machine();
    store.check_open()?;
    let mut tally = Tally::default();
    if let Some(mut waited) = waited {
        waited[Wait::Lock] += contended_at.map(|at| at.elapsed()).unwrap_or_default();
        tally.note_waits(&shard.counters, waited);
    }
    if store.begin_entry(index.0, term) {
        shard.note_rows_of_lost_entries(store.ahead_until());
    }
    store.set_encoding(&settings.encoding);
    store.hash_engine_mut().set_clock(header.now);
    shard.events.invalidations().begin_entry(|| shard.group.get().is_some() && shard.is_leader());
    let offers = proposal.as_mut().map(|own| std::mem::take(&mut own.offers)).unwrap_or_default();
    let mut execution = Execution {
        shard,
        store: &mut store,
        shared,
        settings,
        header,
        commands: Commands::new(records, header.seed),
        index,
        term,
        is_captured: shard.slots.begin_entry(&header, settings),
        answer: None,
        calls: proposal.as_mut().map(|own| std::mem::take(&mut own.calls)).unwrap_or_default(),
        executed_calls: Vec::new(),
        operations: 0,
        ordinal: 0,
        scope: None,
        only_whole: false,
        sweeps: 0,
        part: Part::Other,
        planted: settings.planted.clone(),
        begun: Tick::now(),
        tally,
        dirty: 0,
        effects: shard.events.feeds().any().then(Effects::default),
        waiters: None,
        labelled: Labelled::default(),
        offers: &offers,
        wakers,
        is_committing: false,
        undo: None,
        pacing,
    };
    let executed = catch_unwind(AssertUnwindSafe(|| {
        execution.waiters = Waiters::decode(&settings.waiters)?;
        debug_assert!(
            offers.is_empty() || execution.waiters.as_ref().map(|waiters| waiters.count()) == Some(offers.len()),
            "offers and waiters are matched by position"
        );
        let result = match &mut proposal {
            Some(proposal) => execution.run_proposal(proposal),
            None => execution.read_labels().and_then(|()| execution.replay()),
        };
        execution.tally.flush(&shard.counters);
        execution.count_changes();
        result?;
        debug_assert!(execution.undo.is_none(), "a request must be kept or undone within its entry");
        debug_assert!(execution.calls.is_empty(), "each call must have a record of steps");
        let commit = |this: &mut Execution<'_, '_>| shard.space.engine_result(this.store.commit(index.0));
        if !execution.store.commit_uses_files() {
            return commit(&mut execution);
        }
        // The replies are complete. Deliver them before the commit, which may block on the disk.
        execution.wakers.drain(..).for_each(Waker::wake);
        execution.aside(commit)
    }));
    let result = executed.unwrap_or_else(|_| Err(shard.recovery.note_panic(index, execution.part, None, &[])));
    let executed_calls = std::mem::take(&mut execution.executed_calls);
    if let Some(own) = proposal {
        own.offers = offers;
    }
    if result.is_ok() {
        if shard.counters.budget.is_active() {
            shard.space.report(&store);
        }
        shard.reads.note_disk_reads(&store);
        shard.time.note_applied(header.now);
        if shard.queue.is_own(&header) {
            // Stop capping the time of reads at this entry's time now. Raft reports the entry as applied only later,
            // possibly after its clients have sent their next reads.
            shard.time.entries().forget(header.sequence);
        }
        shard.note_applied(index);
        for call in executed_calls {
            call.answer(index);
        }
    } else {
        // The entry may be partly applied, so the store must not be read.
        shard.stop();
    }
    result
}

/// Advances the applied index over an entry that has no effect.
fn skip(shard: &Shard, index: LogIndex, term: u64) -> io::Result<()> {
    let mut store = shard.lock_for_machine();
    if store.begin_entry(index.0, term) {
        shard.note_rows_of_lost_entries(store.ahead_until());
    }
    shard.note_applied(index);
    shard.space.engine_result(store.commit(index.0)).map_err(io::Error::other)
}

pub(super) struct Execution<'a, 'p> {
    pub(super) shard: &'a Shard,
    pub(super) store: &'a mut Store,
    pub(super) shared: Shared,
    settings: &'p Settings,
    header: Header,
    commands: Commands<'p>,
    index: LogIndex,
    term: u64,
    /// Whether a migration is copying slots, so that writes to them must be captured.
    is_captured: bool,
    /// The result of the entry's migration step.
    answer: Option<Answer>,
    /// The calls from transaction drivers whose steps are in this entry and have not been executed yet.
    calls: VecDeque<PendingSteps>,
    /// The calls whose steps have been executed. They get their responses after the whole entry is applied.
    executed_calls: Vec<PendingSteps>,
    /// The number of transaction operations executed so far in this entry.
    operations: u64,
    /// The number of command records executed or skipped so far. Each command derives its own random seed from it, so
    /// skipping one in a replay (because its engine is ahead) does not affect the others.
    ordinal: u64,
    /// The slots to which the most recent guard restricts commands on all keys, such as FLUSHALL.
    scope: Option<SlotSet>,
    /// Whether `scope` has too many keys to be flushed one by one.
    only_whole: bool,
    /// The number of expiry sweeps so far in this entry.
    sweeps: u64,
    /// The part of the entry that is blamed for a panic outside a command handler.
    part: Part,
    planted: Option<PlantedPanic>,
    /// The start of the current command. It is also the end of the previous one, so the clock is read once per command.
    begun: Tick,
    tally: Tally,
    /// The number of changes not yet added to the shard's `dirty` statistic.
    dirty: u64,
    /// Effects to send to Redis replicas as one unit; `None` if there is no such replica.
    effects: Option<Effects>,
    /// The blocked clients that this entry may serve.
    waiters: Option<Box<Waiters<'p>>>,
    /// The mailboxes of those blocked clients. Empty except on the proposing leader.
    offers: &'a [Offer],
    labelled: Labelled<'p>,
    /// The clients to wake once the store is unlocked, or earlier if the store's commit may wait for the disk.
    wakers: &'a mut Vec<Waker>,
    /// Set while a transaction's commit executes, because its effects must reach Redis replicas as one unit.
    is_committing: bool,
    /// Undo state of the current request, if it is undoable.
    undo: Option<Undo>,
    /// `Some` only in a replicated shard, while the execution occupies raft's thread.
    pacing: Option<Pacing>,
}

impl<'p> Execution<'_, 'p> {
    /// Executes records up to the next command, and decodes that command's arguments into `args`.
    #[inline(always)]
    fn next_command(&mut self, args: &mut Vec<&'p [u8]>) -> StorageResult<Db> {
        match self.commands.next_decoded(args) {
            Some(db) => Ok(db),
            None => self.advance_to_command(args),
        }
    }

    #[inline(never)]
    fn advance_to_command(&mut self, args: &mut Vec<&'p [u8]>) -> StorageResult<Db> {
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

    /// Executes the records before the next command, so that they run outside its savepoint, as they do in a replay.
    fn run_up_to_command(&mut self) -> StorageResult<()> {
        while let Some(record) = self.commands.next_internal(self.store)? {
            self.internal(record)?;
            self.shard.events.invalidations().report(TrackerId::NONE);
        }
        Ok(())
    }

    /// Executes the remaining records, for which no client on this node waits.
    fn replay(&mut self) -> StorageResult<()> {
        let mut args = Vec::new();
        let mut replies = ReplyBuffer::default();
        let mut markers = Marker::decode_all(&self.settings.markers)?.into_iter().peekable();
        // The marker of the current request.
        let mut open: Option<Marker> = None;
        let mut recording = None;
        while let Some(record) = self.commands.next(self.store, &mut args)? {
            match record {
                Record::Command { db } => {
                    let spec = args.first().and_then(|name| table::find(name)).ok_or_else(|| {
                        let name = args.first().map(|name| String::from_utf8_lossy(name).into_owned());
                        StorageError::TooNew { what: "log entry", detail: format!("command {name:?}") }
                    })?;
                    if recording.is_none() {
                        recording = self.begin_recording();
                        replies.truncate(0);
                        if replies.is_cut() {
                            replies = ReplyBuffer::default();
                        }
                        // The client's output buffer limit applies only on the leader, so set a limit here.
                        replies.limit(if recording.is_some() {
                            KEPT_REPLIES_MAX_BYTES
                        } else {
                            UNREAD_REPLY_MAX_BYTES
                        });
                    }
                    let mut protocol = Protocol::Resp2;
                    if let Some(batch) = &mut recording {
                        protocol = batch.protocol;
                        self.before_write(batch, &mut replies)?;
                    }
                    let mut may_run = true;
                    // Drop the markers of requests that a guard has skipped.
                    while let Some(marker) = markers.next_if(|marker| marker.before <= self.ordinal) {
                        if marker.before == self.ordinal {
                            (may_run, open) = (self.begin_undoable(&marker), Some(marker));
                        }
                    }
                    let is_undone = if may_run {
                        self.write(spec, db, &args, &mut replies.reply(protocol))?.has_left()
                    } else {
                        self.ordinal += 1;
                        true
                    };
                    if let Some(batch) = &mut recording
                        && self.after_write(batch, &mut replies, is_undone && open.is_some())?
                    {
                        recording = None;
                    }
                    if let Some(marker) = open.take_if(|it| is_undone || self.ordinal == it.before + it.writes) {
                        if is_undone {
                            self.roll_back()?;
                            self.skip_until(marker.before + marker.writes + marker.rest, &mut args)?;
                        } else {
                            self.keep(None);
                        }
                    }
                    self.serve_waiters()?;
                }
                Record::Guard(guard) => _ = self.pass(guard, &mut args)?,
                other => self.internal(other)?,
            }
        }
        // The log does not record MULTI/EXEC boundaries, so send all effects as one transaction.
        self.send_effects();
        self.shard.events.invalidations().report(TrackerId::NONE);
        Ok(())
    }

    /// Returns the duration of the current command in nanoseconds, and starts timing the next.
    #[inline]
    fn end_command(&mut self) -> u64 {
        let ended = Tick::now();
        ended.nanos_since(std::mem::replace(&mut self.begun, ended))
    }

    fn count_changes(&mut self) {
        if self.dirty > 0 {
            self.shard.stats.dirty.fetch_add(std::mem::take(&mut self.dirty), Ordering::Relaxed);
        }
    }

    #[inline]
    fn send_effects(&mut self) {
        if let Some(effects) = &mut self.effects
            && !self.is_committing
        {
            self.shard.events.feeds().send(self.shard.id, effects, None);
        }
    }
}

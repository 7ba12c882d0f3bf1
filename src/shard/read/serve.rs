//! Executes reads on a replica's store.
//!
//! A client's read on one shard usually goes through [`Shard::serve_read`], or through the state machine if it must see
//! earlier writes of its batch. The caller must ensure that the replica may serve reads.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::prefetch::DISK_READ_MIN_NS;
use crate::clock::Tick;
use crate::command::events::{EventClass, EventFilter, Notification};
use crate::command::{CommandError, CommandOutcome, CommandSpec, Flags, Handler, ReadContext, Shared};
use crate::level::Level;
use crate::resp::Reply;
use crate::runtime::block_in_place;
use crate::script::as_sent;
use crate::shard::apply::outcome::{SKIPPED_AFTER_PANIC, conclude, fail};
use crate::shard::events::notifications::misses_of_read;
use crate::shard::space::free_memory::{self, NO_MEMORY_TO_READ, Work};
use crate::shard::{Mailbox, Shard};
use crate::stats::counters::Tally;
use crate::stats::planted::Bug;
use crate::storage::rows::is_interrupted;
use crate::storage::store::Store;
use crate::storage::{StorageError, StorageResult};
use crate::types::rng::Rng;
use crate::types::{Db, UnixMs};

pub struct Read<'a> {
    pub spec: &'static CommandSpec,
    pub args: &'a [&'a [u8]],
    pub begun: Tick,
    /// Whether the read is counted in command statistics. False for an internal read or a part of a split command.
    pub(crate) is_counted: bool,
}

/// Runs a read, and replies with an error instead if values from the disk would exhaust the memory.
#[inline(always)]
pub(in crate::shard) fn read_within_memory(
    store: &Store,
    reply: &mut Reply<'_>,
    mut read: impl FnMut(&mut Reply<'_>) -> StorageResult<CommandOutcome>,
) -> StorageResult<CommandOutcome> {
    if store.has_files() { read_watched(reply, &mut read) } else { read(reply) }
}

#[inline(never)]
fn read_watched(
    reply: &mut Reply<'_>,
    read: &mut dyn FnMut(&mut Reply<'_>) -> StorageResult<CommandOutcome>,
) -> StorageResult<CommandOutcome> {
    let start = reply.len();
    let outcome = free_memory::watch(Work::Read, || read(reply));
    outcome.unwrap_or_else(|| Ok(fail(CommandError::OwnLimit(NO_MEMORY_TO_READ), reply, start)))
}

impl Shard {
    pub(crate) fn read_context<'a>(
        &self,
        store: &'a Store,
        shared: &'a Shared,
        db: Db,
        now: UnixMs,
    ) -> ReadContext<'a> {
        ReadContext {
            store,
            db,
            now: self.time.of_read(now),
            level: Level::in_force(),
            shared,
            known: None,
            rng: Cell::new(Rng::new(self.counters.next_read_seed())),
            hits: Cell::default(),
            misses: Cell::default(),
            touch: true,
            found_nothing: Cell::default(),
            scope: None,
        }
    }

    /// Executes a read and records its statistics. Returns its outcome, end time and duration in nanoseconds. An
    /// undoable script that accesses slots other than those of its keys gets no reply, and is
    /// [handed back](Mailbox::take_handed_back).
    #[inline(always)]
    pub(crate) fn serve_read(
        &self,
        read: &Read<'_>,
        context: &ReadContext<'_>,
        reply: &mut Reply<'_>,
        tally: &mut Tally,
        mailbox: &Mailbox,
    ) -> (CommandOutcome, Tick, u64) {
        let &Read { spec, args, begun, is_counted } = read;
        let start = reply.len();
        let outcome = match self.execute_read(spec, context, args, reply, tally) {
            Ok(outcome) => outcome,
            Err(error) => fail_read(spec, &error, reply, start),
        };
        let ended = Tick::now();
        let nanos = ended.nanos_since(begun);
        if is_interrupted() {
            return (outcome, ended, nanos);
        }
        if nanos >= DISK_READ_MIN_NS {
            self.reads.note_disk_reads(context.store);
        }
        if outcome.has_left() {
            reply.truncate(start);
            mailbox.hand_back(1);
            return (outcome, ended, nanos);
        }
        let (spec, args) = as_sent(spec, args);
        self.counters.load.observe(spec, args, nanos, || self.is_leader());
        if self.counters.traffic.is_watched() {
            self.counters.traffic.note(spec, args, nanos, reply.len().saturating_sub(start), || mailbox.origin());
        }
        if is_counted {
            tally.note(&self.counters, (spec, args), nanos, &outcome, || mailbox.origin());
        }
        (outcome, ended, nanos)
    }

    /// Executes a read whose result may be discarded. Its `keymiss` events go to `missed` instead of being published.
    /// Ignores the free memory, because a logged script must get the same reply on every replica.
    #[inline]
    pub(in crate::shard) fn execute_read_quietly(
        &self,
        spec: &'static CommandSpec,
        context: &ReadContext<'_>,
        args: &[&[u8]],
        reply: &mut Reply<'_>,
        (tally, missed): (&mut Tally, &mut Vec<Notification>),
    ) -> StorageResult<CommandOutcome> {
        if !context.shared.events.has(EventClass::KeyMiss) {
            return call_read_handler(self, spec, context, args, reply, tally);
        }
        let shared = &Shared { events: EventFilter::OFF, ..*context.shared };
        let (rng, hits, misses, found_nothing) = (context.rng.clone(), 0.into(), 0.into(), Cell::default());
        let quiet = ReadContext { shared, rng, hits, misses, found_nothing, ..*context };
        let outcome = call_read_handler(self, spec, &quiet, args, reply, tally);
        missed.extend(misses_of_read(&quiet, spec, args));
        outcome
    }

    /// Executes a read and counts its hits and misses.
    ///
    /// A command error, a panic or a lack of memory becomes an error reply, and does not affect other commands.
    #[inline(always)]
    pub(in crate::shard) fn execute_read(
        &self,
        spec: &'static CommandSpec,
        context: &ReadContext<'_>,
        args: &[&[u8]],
        reply: &mut Reply<'_>,
        tally: &mut Tally,
    ) -> StorageResult<CommandOutcome> {
        read_within_memory(
            context.store,
            reply,
            #[inline(always)]
            |reply| call_read_handler(self, spec, context, args, reply, tally),
        )
    }
}

#[cold]
fn fail_read(spec: &CommandSpec, error: &StorageError, reply: &mut Reply<'_>, start: usize) -> CommandOutcome {
    tracing::error!(%error, command = spec.name, "a read failed");
    fail(CommandError::Text(format!("ERR {error}")), reply, start)
}

#[inline(always)]
fn call_read_handler(
    shard: &Shard,
    spec: &'static CommandSpec,
    context: &ReadContext<'_>,
    args: &[&[u8]],
    reply: &mut Reply<'_>,
    tally: &mut Tally,
) -> StorageResult<CommandOutcome> {
    let Handler::Read(handler) = spec.handler else {
        let detail = format!("{} is not a read", spec.name);
        return Err(StorageError::Corrupt { what: "batch of commands", detail });
    };
    if reply.is_cut() {
        // The output limit is already exceeded, so the reply would be discarded.
        return Ok(CommandOutcome::Done);
    }
    let start = reply.len();
    let result = catch_unwind(AssertUnwindSafe(|| {
        assert!(!shard.counters.planted.has(Bug::PanicInReads), "DEBUG PLANT: this read was to panic");
        if spec.flags.has(Flags::DANGEROUS) {
            // KEYS and SORT_RO may take long.
            block_in_place(|| handler(context, args, reply))
        } else if spec.flags.has(Flags::SCRIPT) {
            shard.read_script(context, (spec, args), reply, tally)
        } else {
            handler(context, args, reply)
        }
    }));
    if is_interrupted() {
        return Ok(CommandOutcome::Done);
    }
    tally.hits += context.hits.get();
    tally.misses += context.misses.get();
    if context.shared.events.has(EventClass::KeyMiss) {
        shard.events.notify_all(context.shared.events, &misses_of_read(context, spec, args));
    }
    match result {
        Ok(result) => conclude(result, context.found_nothing.get(), reply, start),
        Err(_) => {
            shard.recovery.log_panic(shard.applied_index(), 0, spec, args);
            Ok(fail(CommandError::Static(SKIPPED_AFTER_PANIC), reply, start))
        }
    }
}

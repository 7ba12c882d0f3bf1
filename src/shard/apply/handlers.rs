//! Executes one command of an entry: a write, a script or a read.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::outcome::{SKIPPED_AFTER_PANIC, STOPPED_UNKNOWN, conclude, fail};
use super::undo::announce;
use super::{Execution, guard};
use crate::command::{
    CommandError, CommandOutcome, CommandSpec, Databases, Flags, Handler, ReadContext, WriteContext, find,
    flushes_whole_databases,
};
use crate::level::Level;
use crate::resp::{Protocol, Reply};
use crate::script::{Abort, Environment};
use crate::shard::events::key_events::{changed_keys, used_keys};
use crate::shard::events::notifications::{PriorKeys, of_expired_hash};
use crate::shard::events::propagation;
use crate::shard::log_entry::Header;
use crate::shard::moving::KEYS_ARE_MOVING;
use crate::shard::read::serve::read_within_memory;
use crate::shard::recovery::panics::Part;
use crate::shard::scripts::run::{FLUSH_OF_SLOTS, Occasion, OneEngine, REPLICA_SPECIFIC};
use crate::shard::scripts::script_growth::ScriptGrowth;
use crate::shard::scripts::slow_scripts::LoggedScript;
use crate::shard::slots::Write;
use crate::shard::write::cross_engine::may_span_engines;
use crate::storage::{Address, StorageError, StorageResult};
use crate::types::Db;
use crate::types::rng::Rng;

impl Execution<'_, '_> {
    #[inline(always)]
    pub(super) fn write(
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
            self.shard.note_skipped_part(self.index);
            return Ok(fail(CommandError::Static(SKIPPED_AFTER_PANIC), reply, start));
        }
        if may_span_engines(spec) && self.spans_engines(spec, db, args) {
            return Ok(fail(CommandError::Static(KEYS_ARE_MOVING), reply, start));
        }
        let seed = self.header.seed.wrapping_add(self.ordinal);
        if spec.flags.has(Flags::SCRIPT) {
            return self.write_by_script(part, (spec, db, args), seed, reply);
        }
        if self.undo.is_some() && !self.may_replay((spec, db, args), None) {
            return Ok(fail(CommandError::Left, reply, start));
        }
        self.change(part, spec, db, args, seed, reply)
    }

    #[inline(never)]
    fn write_by_script(
        &mut self,
        part: Part,
        (spec, db, args): (&'static CommandSpec, Db, &[&[u8]]),
        seed: u64,
        reply: &mut Reply<'_>,
    ) -> StorageResult<CommandOutcome> {
        let start = reply.len();
        let mut run = |this: &mut Self| catch_unwind(AssertUnwindSafe(|| this.script(db, args, seed, reply)));
        let ran = if self.may_take_long((spec, db, args)) { self.aside(run) } else { run(self) };
        let result = ran.map_err(|_| self.shard.recovery.note_panic(self.index, part, Some(spec), &args[..2]))?;
        conclude(result, false, reply, start)
    }

    /// Runs a script. The replies that the script receives are identical on all replicas.
    fn script(&mut self, db: Db, args: &[&[u8]], seed: u64, reply: &mut Reply<'_>) -> Result<(), CommandError> {
        let (shard, settings, Header { now, level, .. }) = (self.shard, self.settings, self.header);
        let (mut rng, mut engine, is_own) = (Rng::new(seed), OneEngine::default(), shard.queue.is_own(&self.header));
        let environment = Environment {
            db,
            now,
            micros: shard.queue.microseconds_of_write(now, seed),
            seed: rng.next_u64(),
            level,
            shared: self.shared,
            full_keyspaces: &settings.full_keyspaces,
        };
        let mut growth = ScriptGrowth::new(args, &environment);
        let occasion = if is_own { Occasion::OwnEntry } else { Occasion::Replay };
        let (place, part) = ((self.index, self.ordinal), Part::Command(self.ordinal));
        let start = (level >= Level::UNDONE_LIMITS).then(|| self.begin_script());
        let mut needs_savepoint = start.is_some() && !self.may_hand_back();
        let ran =
            LoggedScript { shard, place, args }.run((environment, occasion), reply, &mut |spec, db, args, reply| {
                if let Handler::Server(_) = spec.handler {
                    if is_own {
                        self.publish(spec, args);
                    } else {
                        self.labelled.note_message(spec, args);
                    }
                    // The number of subscribers differs between replicas, so always reply 0.
                    reply.integer(0);
                    return Ok(CommandOutcome::Done);
                }
                if spec.name == "OBJECT" {
                    return Ok(CommandOutcome::Failed(CommandError::Static(REPLICA_SPECIFIC)));
                }
                if let Some(error) = guard::refusal_in_script(self.store, spec, args, false) {
                    return Ok(CommandOutcome::Failed(error));
                }
                match engine.admit(self.store, self.shared.databases, level, (spec, db, args)) {
                    Ok(engine) if !self.may_replay((spec, db, args), Some(engine)) => return Err(Abort::Left),
                    Ok(engine) if self.store.is_ahead(engine) => return Err(Abort::Ended(STOPPED_UNKNOWN)),
                    Ok(_) => {}
                    // The script needs a second engine, so undo it and hand it back. A replay may safely end the script
                    // earlier, because it has written to only one engine so far.
                    Err(error) if self.may_hand_back() && OneEngine::has_refused(&error) => return Err(Abort::Left),
                    Err(error) => return Ok(CommandOutcome::Failed(error)),
                }
                if spec.is_write() {
                    if std::mem::take(&mut needs_savepoint) {
                        self.store.begin_savepoint();
                    }
                    growth.before(self.store, (spec, db, args))?;
                    let outcome = self.change(part, spec, db, args, rng.next_u64(), reply).map_err(Abort::Storage)?;
                    return growth.after(self.store, (spec, db, args), &outcome).map(|()| outcome);
                }
                let mut read = |this: &mut Self| {
                    let rng = Rng::new(rng.next_u64()).into();
                    let context =
                        ReadContext { now, level, rng, ..shard.read_context(this.store, &this.shared, db, now) };
                    let mut misses = Vec::new();
                    let read = shard.execute_read_quietly(spec, &context, args, reply, (&mut this.tally, &mut misses));
                    announce(&mut this.undo, shard, this.shared.events, misses);
                    read.map_err(Abort::Storage)
                };
                if self.may_take_long((spec, db, args)) { self.aside(read) } else { read(self) }
            });
        match start {
            Some(start) => self.end_script(start, ran),
            None => ran.0,
        }
    }

    /// Executes a write that is not a script. A panic is blamed on `part`.
    #[inline]
    pub(super) fn change(
        &mut self,
        part: Part,
        spec: &'static CommandSpec,
        db: Db,
        args: &[&[u8]],
        seed: u64,
        reply: &mut Reply<'_>,
    ) -> StorageResult<CommandOutcome> {
        if self.may_take_long((spec, db, args)) {
            return self.aside(|this| this.change(part, spec, db, args, seed, reply));
        }
        if self.store.may_have_due_fields(db, self.header.now) || matches!(spec.databases, Databases::Destination(_)) {
            self.remove_expired_hashes(part, used_keys(spec, db, self.shared.databases, args))?;
        }
        self.call_handler(part, spec, db, args, seed, reply)
    }

    /// Deletes the hashes among `keys` whose fields have all expired, so that the write does not see their type or TTL.
    /// Running a real DEL makes the removal visible to watches, migrations and Redis replicas.
    #[cold]
    fn remove_expired_hashes(&mut self, part: Part, keys: Vec<(Db, &[u8])>) -> StorageResult<()> {
        let Header { now, level, .. } = self.header;
        for (db, key) in keys {
            if level >= Level::EXPIRED_HASHES && self.store.is_expired_hash(Address::new(db, key), now)? {
                let event = of_expired_hash(self.store, self.shared.events, Address::new(db, key));
                announce(&mut self.undo, self.shard, self.shared.events, vec![event]);
                let (del, mut unread) = (find(b"DEL").expect("the table has DEL"), Vec::new());
                self.call_handler(part, del, db, &[b"DEL", key], 0, &mut Reply::new(&mut unread, Protocol::Resp2))?;
            }
        }
        Ok(())
    }

    #[inline(always)]
    fn call_handler(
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
            if self.may_hand_back() {
                // Other shards and the search indexes may be concerned, so only the driver flushes or swaps.
                return Ok(fail(CommandError::Left, reply, start));
            }
            if self.undo.is_some() && spec.is_flush() && !flushes_whole_databases(self.store, self.scope.as_ref()) {
                // A savepoint cannot undo the clearing of slots.
                return Ok(fail(CommandError::Static(FLUSH_OF_SLOTS), reply, start));
            }
            self.before_change_of_all_keys(spec);
        }
        self.shard.events.invalidations().note_write(spec);
        let changed = || changed_keys(spec, db, self.shared.databases, args);
        if let Some(waiters) = &mut self.waiters {
            waiters.note_change(changed());
        }
        let before = self.shard.events.before_write(self.store, self.header.now, spec, changed);
        let mut context = WriteContext::new(self.store, db, self.header.now, self.header.level, &self.shared, &mut rng);
        (context.known, context.scope) = (self.commands.known(), self.scope.as_ref());
        context.store.begin_command();
        let prior = PriorKeys::before(&context, spec, args);
        if let Some(effects) = &mut self.effects {
            propagation::before(effects, &mut context, spec, args)?;
        }
        let planted = self.planted.as_ref();
        let result = catch_unwind(AssertUnwindSafe(|| {
            if let Some(planted) = planted {
                planted.panic_if_targeted(&mut context, args);
            }
            handler(&mut context, args, reply)
        }));
        let Ok(result) = result else {
            if !self.store.may_have_changed() {
                self.shard.recovery.log_panic(self.index, self.ordinal, spec, args);
                self.shard.recovery.note_departure(self.index, "a command panicked");
                return Ok(fail(CommandError::Static(SKIPPED_AFTER_PANIC), reply, start));
            }
            return Err(self.shard.recovery.note_panic(self.index, part, Some(spec), args));
        };
        if let Some(prior) = prior {
            announce(&mut self.undo, self.shard, self.shared.events, prior.events(&context, result.is_ok()));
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
            let (has_failed, only_changed, scope) = (result.is_err(), only.as_deref(), self.scope.as_ref());
            let write = Write { spec, db, args, seed, has_failed, is_dirty: dirty > 0, only_changed, scope };
            match self.undo.as_mut().and_then(|undo| undo.capture.as_mut()) {
                Some(staged) => staged.write(&write, self.store)?,
                None => _ = self.shard.slots.with_capture(|capture| capture.write(&write, self.store)).transpose()?,
            }
        }
        self.tally.hits += hits;
        self.tally.misses += misses;
        if let Some(undo) = &mut self.undo {
            undo.dirty += dirty;
            let (store, now) = (&*self.store, self.header.now);
            let before = before.into_iter().filter(|_| dirty > 0);
            undo.changed.extend(before.filter_map(|key| key.change(store, now, only.as_deref())));
        } else if dirty > 0 {
            self.dirty += dirty;
            self.shard.events.after_write(self.store, self.header.now, before, only.as_deref());
        }
        conclude(result, found_nothing, reply, start)
    }

    pub(super) fn read(
        &mut self,
        spec: &'static CommandSpec,
        db: Db,
        args: &[&[u8]],
        touch: bool,
        reply: &mut Reply<'_>,
    ) -> StorageResult<CommandOutcome> {
        if spec.is_message() {
            self.publish(spec, args);
            reply.integer(0);
            return Ok(CommandOutcome::Done);
        }
        if self.may_take_long((spec, db, args)) {
            return self.aside(|this| this.read(spec, db, args, touch, reply));
        }
        let context = ReadContext {
            touch,
            now: self.header.now,
            ..self.shard.read_context(self.store, &self.shared, db, self.header.now)
        };
        if self.undo.is_none() || spec.flags.has(Flags::SCRIPT) {
            return self.shard.execute_read(spec, &context, args, reply, &mut self.tally);
        }
        let mut misses = Vec::new();
        let read = read_within_memory(context.store, reply, |reply| {
            self.shard.execute_read_quietly(spec, &context, args, reply, (&mut self.tally, &mut misses))
        });
        announce(&mut self.undo, self.shard, self.shared.events, misses);
        read
    }
}

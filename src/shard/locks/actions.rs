//! Runs a transaction's `Action`s outside the log: reads on the store, and writes on a private copy (fork) of the keys.

mod all_keys;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use super::call::{Action, Client, Event, Outcome, Response, Value};
use super::command::{Command, INVALID};
use crate::clock::{self, Tick};
use crate::command::events::{EventClass, EventFilter, Notification};
use crate::command::{CommandSpec, Growth, Handler, ReadContext, Replacement, Shared, WriteContext, table};
use crate::level::Level;
use crate::resp::{Reply, ReplyBuffer};
use crate::runtime::block_in_place;
use crate::shard::Shard;
use crate::shard::apply::outcome::{SKIPPED_AFTER_PANIC, conclude};
use crate::shard::events::key_events::{KeyBefore, is_there, may_keep_entries};
use crate::shard::events::notifications::{PriorKeys, misses_of_read, of_expired_hash};
use crate::shard::moving::KEYS_ARE_MOVING;
use crate::shard::space::free_memory::{self, NO_MEMORY_TO_WRITE, Work};
use crate::stats::counters::Tally;
use crate::storage::store::{Fork, Store};
use crate::storage::{Address, Object, StorageError};
use crate::types::rng::Rng;
use crate::types::slot::slot_of;
use crate::types::{Db, UnixMs};

/// The number of elements sampled to estimate a value's size before it is fetched.
const SIZE_SAMPLES: usize = 64;
/// Assumed upper bound on the ratio of a value's size in its engine to its encoded size.
const STORED_OVERHEAD_MAX: u64 = 8;
/// Up to this many short actions run without `block_in_place`.
const QUICK_ACTIONS_MAX: usize = 64;

fn failed(error: StorageError) -> Response {
    Response::Refused(format!("ERR {error}"))
}

/// The context shared by all actions of a call while the store is locked.
pub(super) struct Setting<'a> {
    pub(super) shard: &'a Shard,
    pub(super) store: &'a Store,
    pub(super) shared: Shared,
    pub(super) time: UnixMs,
    pub(super) client: Client,
    pub(super) max_bytes: u64,
}

impl Setting<'_> {
    fn check_owned(&self, keys: &[(Db, &[u8])]) -> Result<(), Response> {
        let lacking: Vec<_> = keys.iter().map(|(_, key)| slot_of(key)).filter(|&slot| !self.store.owns(slot)).collect();
        if lacking.is_empty() { Ok(()) } else { Err(self.shard.moved_slots(lacking)) }
    }

    /// Runs `read` on one database of the store or a fork, with notifications off.
    fn read<T>(&self, (store, db): (&Store, Db), read: impl FnOnce(&ReadContext<'_>) -> T) -> T {
        let silent = Shared { events: EventFilter::OFF, ..self.shared };
        let context = self.shard.read_context(store, &silent, db, self.time);
        read(&ReadContext { now: self.time, touch: self.client.touch(), ..context })
    }

    fn execute_read(
        &self,
        source: (&Store, Db),
        Command { spec, args, .. }: &Command<'_>,
        reply: &mut Reply<'_>,
        (rng, tally): (&mut Rng, &mut Tally),
    ) -> Result<Vec<Event>, Response> {
        self.read(source, |context| {
            context.rng.set(*rng);
            self.shard.execute_read(spec, context, args, reply, tally).map_err(failed)?;
            *rng = context.rng.get();
            let misses = self.shared.events.has(EventClass::KeyMiss).then(|| misses_of_read(context, spec, args));
            Ok(Event::all_of(self.shared.events, misses.unwrap_or_default()))
        })
    }

    /// Reports to the balancer the load of a command that the commit will not execute again.
    fn sample(&self, spec: &CommandSpec, args: &[&[u8]], begun: Tick) {
        let nanos = Tick::now().nanos_since(begun);
        self.shard.counters.load.observe_unlogged(spec, args, nanos, || self.shard.is_leader());
    }

    /// Returns whether the actions may block on the disk or take time proportional to their values.
    fn take_long(&self, actions: &[Action]) -> bool {
        let is_short = |action: &Action| match action {
            Action::Command { db, args } => {
                Command::parse(*db, args).is_none_or(|command| command.spec.is_short_with(&command.args))
            }
            Action::Fetch { .. } | Action::Put { .. } => false,
        };
        actions.len() > QUICK_ACTIONS_MAX || self.shard.keyspaces.has_row_engines() || !actions.iter().all(is_short)
    }
}

pub(super) struct Trial {
    /// Seeded identically for each run of a transaction, so that all runs pick the same members and keys.
    rng: Rng,
    /// Created by the first write.
    fork: Option<Fork>,
    fetched_bytes: u64,
    /// The total size of the current call's replies.
    reply_bytes: usize,
}

impl Trial {
    pub(super) fn new(seed: u64) -> Self {
        Self { rng: Rng::new(seed), fork: None, fetched_bytes: 0, reply_bytes: 0 }
    }

    /// Runs at least one pending action, and more until `turn` has elapsed. After an error, discard the trial.
    pub(super) fn run(
        &mut self,
        setting: &Setting<'_>,
        actions: &[Action],
        turn: Duration,
        outcomes: &mut Vec<Outcome>,
    ) -> Result<(), Response> {
        if outcomes.is_empty() {
            self.reply_bytes = 0;
        }
        let (left, begun, mut tally) = (&actions[outcomes.len()..], clock::instant(), Tally::default());
        let run = AssertUnwindSafe(|| -> Result<(), Response> {
            for action in left {
                let outcome = free_memory::watch(Work::Read, || self.act(setting, action, &mut tally));
                outcomes.push(outcome.ok_or_else(|| Response::refused(NO_MEMORY_TO_WRITE))??);
                if self.bytes() > setting.max_bytes {
                    return Err(Response::TooLarge);
                }
                if outcomes.len() < actions.len() && begun.elapsed() >= turn {
                    break;
                }
            }
            Ok(())
        });
        let ran = if setting.take_long(left) { block_in_place(|| catch_unwind(run)) } else { catch_unwind(run) };
        tally.flush(&setting.shard.counters);
        ran.unwrap_or_else(|_| {
            // The fork may be partly modified, and dropping it could panic again.
            std::mem::forget(self.fork.take());
            tracing::error!(shard = setting.shard.id().0, "a command panicked in a trial; this is a bug in kvorum");
            Err(Response::refused(SKIPPED_AFTER_PANIC))
        })
    }

    fn bytes(&self) -> u64 {
        self.fetched_bytes + self.fork.as_ref().map_or(0, |fork| fork.bytes() as u64)
    }

    fn act(&mut self, setting: &Setting<'_>, action: &Action, tally: &mut Tally) -> Result<Outcome, Response> {
        let begun = Tick::now();
        match action {
            Action::Command { db, args } => {
                let command = Command::parse(*db, args).ok_or_else(|| Response::refused(INVALID))?;
                let mut buffer = ReplyBuffer::default();
                buffer.limit(setting.client.room_behind(self.reply_bytes));
                let mut reply = buffer.reply(setting.client.protocol());
                let (has_changed, must_prepare, events) = if command.is_write() {
                    self.write(setting, &command, &mut reply, tally)?
                } else {
                    (false, false, self.read(setting, &command, &mut reply, tally)?)
                };
                if !must_prepare {
                    setting.sample(command.spec, &command.args, begun);
                }
                if buffer.is_cut() {
                    return Err(Response::refused(super::REPLIES_TOO_LONG));
                }
                self.reply_bytes += buffer.len();
                Ok(Outcome::Replied { reply: buffer.into_vec(), has_changed, must_prepare, events })
            }
            Action::Fetch { db, key } => {
                let value = self.fetch(setting, Address::new(*db, key))?;
                if let Some(dump) = table::find(b"dump") {
                    setting.sample(dump, &[b"dump", key], begun);
                }
                Ok(Outcome::Fetched(value))
            }
            Action::Put { db, key, expires_at, object } => {
                let object = Object::decode(object).map_err(failed)?;
                let engine = self.fork_of(setting, &[(*db, key.as_slice())])?.store_mut().engine_mut(*db, key);
                engine.put_object(Address::new(*db, key), object, *expires_at).map_err(failed)?;
                Ok(Outcome::Stored)
            }
        }
    }

    /// Returns the fork, after adding `keys` to it.
    fn fork_of(&mut self, setting: &Setting<'_>, keys: &[(Db, &[u8])]) -> Result<&mut Fork, Response> {
        setting.check_owned(keys)?;
        let fork = self.fork.get_or_insert_with(|| Fork::new(setting.store));
        for &(db, key) in keys {
            fork.include(setting.store, db, key).map_err(failed)?;
            if fork.bytes() as u64 > setting.max_bytes {
                return Err(Response::TooLarge);
            }
        }
        Ok(fork)
    }

    /// Returns the fork or the shard's store, whichever has the trial's view of `keys`.
    fn store_of<'s>(&'s mut self, setting: &Setting<'s>, keys: &[(Db, &[u8])]) -> Result<&'s Store, Response> {
        if self
            .fork
            .as_ref()
            .is_some_and(|fork| keys.iter().any(|&(db, key)| fork.has(db, key) || fork.origin(db) != Some(db)))
        {
            return Ok(self.fork_of(setting, keys)?.store());
        }
        setting.check_owned(keys)?;
        Ok(setting.store)
    }

    fn read(
        &mut self,
        setting: &Setting<'_>,
        command: &Command<'_>,
        reply: &mut Reply<'_>,
        tally: &mut Tally,
    ) -> Result<Vec<Event>, Response> {
        if command.spec.is_about_all_keys() {
            return self.read_all_keys(setting, command, reply, tally).map(|()| Vec::new());
        }
        let mut rng = self.rng;
        let store = self.store_of(setting, &command.keys(setting.shared.databases))?;
        let events = setting.execute_read((store, command.db), command, reply, (&mut rng, tally));
        self.rng = rng;
        events
    }

    /// Executes a write on the fork. Returns whether it changed its keys, whether it must be prepared, and its events.
    fn write(
        &mut self,
        setting: &Setting<'_>,
        command: &Command<'_>,
        reply: &mut Reply<'_>,
        tally: &mut Tally,
    ) -> Result<(bool, bool, Vec<Event>), Response> {
        let Setting { shard, shared, time, max_bytes, .. } = *setting;
        let (spec, args, keys) = (command.spec, &command.args[..], command.keys(shared.databases));
        let Handler::Write(handler) = spec.handler else { return Err(Response::refused(INVALID)) };
        if command.spans_engines(shard, &keys) {
            return Err(Response::refused(KEYS_ARE_MOVING));
        }
        // Reject an offset that would grow the fork past its limit. One beyond `proto-max-bulk-len` is left to the
        // handler, which rejects it. BITFIELD is exempt because its estimate mistakes values for offsets.
        let offset_bytes = if matches!(spec.growth, Growth::Offset(_)) { spec.growth.bytes(args) } else { 0 };
        let bulk_max_bytes = shared.bulk_max_bytes.unsigned_abs();
        if offset_bytes > max_bytes && offset_bytes < bulk_max_bytes && spec.name != "BITFIELD" {
            return Err(Response::TooLarge);
        }
        let mut rng = self.rng;
        let fork = self.fork_of(setting, &keys)?;
        let store = fork.store_mut();
        // Remove hashes whose fields have all expired, as the commit does before each write.
        let mut notifications = Vec::new();
        for at in keys.iter().map(|&(db, key)| Address::new(db, key)) {
            if store.is_expired_hash(at, time).map_err(failed)? {
                notifications.push(of_expired_hash(store, shared.events, at));
                notifications.push(Notification::new(EventClass::Generic, "del", at.db, at.key));
                store.engine_mut(at.db, at.key).remove(at, time).map_err(failed)?;
            }
        }
        let has_removed = !notifications.is_empty();
        let look = |&(db, key): &(Db, &[u8])| KeyBefore::new(store, time, spec, db, key.to_vec());
        let streams = may_keep_entries(spec).then(|| Vec::from_iter(keys.iter().map(look)));
        let mut context = WriteContext::new(store, command.db, time, Level::in_force(), &shared, &mut rng);
        context.store.begin_command();
        let prior = PriorKeys::before(&context, spec, args);
        let result = handler(&mut context, args, reply);
        let has_succeeded = result.is_ok();
        notifications.extend(prior.map(|prior| prior.events(&context, has_succeeded)).unwrap_or_default());
        tally.hits += context.hits;
        tally.misses += context.misses;
        conclude(result, false, reply, 0).map_err(failed)?;
        // As in Redis, some changes do not count as `dirty`, but the commit must still make them. It must also remove a
        // key whose `expired` event is published.
        let has_uncounted_change = context.store.may_have_changed()
            && (keys.iter().any(|&(db, key)| is_there(context.store, time, db, key))
                || notifications.iter().any(|notification| notification.class == EventClass::Expired));
        let has_changed = context.dirty > 0 || has_removed;
        let must_prepare = has_changed || (has_succeeded && has_uncounted_change);
        let is_metadata = |key: KeyBefore| key.change(context.store, time, None).is_some_and(|it| it.is_metadata);
        let has_changed = has_changed && !streams.is_some_and(|keys| keys.into_iter().all(is_metadata));
        match Replacement::of((spec, command.db, args), shared.databases).filter(|_| has_succeeded) {
            Some(Replacement::Flush(numbers)) => numbers.for_each(|number| fork.note_flush(Db(number))),
            Some(Replacement::Swap(a, b)) => fork.note_swap(a, b),
            None => {}
        }
        self.rng = rng;
        Ok((has_changed, must_prepare, Event::all_of(shared.events, notifications)))
    }

    fn fetch(&mut self, setting: &Setting<'_>, at: Address<'_>) -> Result<Option<Value>, Response> {
        let engine = self.store_of(setting, &[(at.db, at.key)])?.engine(at.db, at.key);
        // Estimate first, so that a far too large value is rejected without being copied.
        let stored_bytes = engine.memory_usage(at, SIZE_SAMPLES, setting.time).map_err(failed)?.unwrap_or(0);
        if stored_bytes as u64 / STORED_OVERHEAD_MAX > setting.max_bytes {
            return Err(Response::TooLarge);
        }
        let Some((value, expires_at)) = engine.object(at, setting.time).map_err(failed)? else { return Ok(None) };
        let mut object = Vec::new();
        value.encode(&mut object);
        self.fetched_bytes += object.len() as u64;
        Ok(Some(Value { object, expires_at }))
    }
}

//! Runs a command's own handler on this node, on copies of its values, and writes the changed keys back whole.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::parts::{Part, checked, kind_of};
use super::{Command, Key, TrialExecutor, failed};
use crate::command::events::{EventClass, Notification};
use crate::command::{Access, Databases, Flags, keys_of};
use crate::ordered::IntoTree;
use crate::resp::ReplyBuffer;
use crate::runtime::block_in_place;
use crate::server::cross_shard::access::Stop;
use crate::server::cross_shard::failure::NeedsMigration;
use crate::server::cross_shard::refusal::Refusal;
use crate::shard::Scratch;
use crate::shard::locks::{Event, Value};
use crate::storage::{Address, Object};
use crate::types::UnixMs;
use crate::types::slot::slot_of;

/// Above this size of keys and values, a command runs in `block_in_place`.
const QUICK_BYTES_MAX: usize = 16 << 10;
/// RENAME of a larger key migrates a slot: a copy would block both shards longer than a hand-over blocks the slot.
const RENAMED_COPY_MAX_BYTES: u64 = 8 << 20;

/// The known values of a command's keys; `None` for a missing key.
pub(super) type Values = BTreeMap<Key, Option<Value>>;

pub(super) struct Ran {
    pub(super) reply: Vec<u8>,
    notifications: Vec<Notification>,
}

impl Ran {
    /// Derives the changed keys from the events. The declared keys are unreliable: GEORADIUS may ignore a destination.
    pub(super) fn changed_keys(&self) -> BTreeSet<Key> {
        let changes = self.notifications.iter().filter(|event| event.class != EventClass::KeyMiss);
        changes.map(|event| (event.db, event.key.clone())).into_set()
    }
}

/// The result of a command that had the values of all the keys it accessed.
pub(super) struct Complete {
    pub(super) ran: Ran,
    pub(super) changes: Values,
}

pub(super) fn value_of(object: &Object, expires_at: Option<UnixMs>) -> Value {
    let mut bytes = Vec::new();
    object.encode(&mut bytes);
    Value { object: bytes, expires_at }
}

/// Returns whether a SORT pattern may expand to `key`.
fn may_name(pattern: &[u8], key: &[u8]) -> bool {
    pattern.iter().position(|&byte| byte == b'*').is_some_and(|star| key.starts_with(&pattern[..star]))
}

impl TrialExecutor {
    pub(super) fn scratch(&self) -> Scratch {
        Scratch::new(&self.server.settings.encoding(), self.access.time(), self.shared)
    }

    /// Runs a command on a scratch store, and records nothing.
    pub(super) fn run_on(&self, scratch: &mut Scratch, command: Command<'_>) -> Result<Ran, Stop> {
        let mut buffer = ReplyBuffer::default();
        buffer.limit(self.reply_max_bytes());
        let protocol = self.client.protocol();
        let Ok(ran) = catch_unwind(AssertUnwindSafe(|| scratch.run(command, &mut buffer.reply(protocol)))) else {
            // The store may be inconsistent, and dropping it may panic again.
            std::mem::forget(std::mem::replace(scratch, self.scratch()));
            tracing::error!(command = command.0.name, "a command panicked; it was not executed");
            return Err(failed(format_args!("{} failed, which is a bug in kvorum", command.0.name)));
        };
        let notifications = ran.map_err(failed)?;
        if buffer.is_cut() {
            return Err(Stop::Failed(Refusal::ReplyTooLong));
        }
        Ok(Ran { reply: buffer.into_vec(), notifications })
    }

    /// Returns a command's reply on an empty store, which is an error if its arguments are invalid.
    pub(super) fn reply_without_keys(&self, command: Command<'_>) -> Result<Vec<u8>, Stop> {
        Ok(self.run_on(&mut self.scratch(), command)?.reply)
    }

    /// Executes a command on copies of its values. `values` has the sources that need not be fetched.
    pub(super) async fn on_whole_values(&mut self, command: Command<'_>, mut values: Values) -> Result<Vec<u8>, Stop> {
        let (mut sources, mut destinations) = self.sources_and_destinations(command);
        sources.retain(|key| !values.contains_key(key));
        if command.0.keeps_destination(command.1, self.shared.databases, command.2) {
            destinations.extend_from_slice(&sources);
            self.load(Vec::new(), std::mem::take(&mut destinations), &mut values).await?;
            if let Ok(Complete { ran, changes }) = self.run_on_values(command, &values)?
                && changes.is_empty()
            {
                return Ok(self.accept(ran));
            }
        }
        self.stop_large_rename(command).await?;
        loop {
            self.load(sources, std::mem::take(&mut destinations), &mut values).await?;
            // A value that only moves to another key need not be decoded.
            let is_transfer = command.0.transfers_value();
            let source = is_transfer.then(|| values.get_mut(&(command.1, command.2[1].to_vec()))?.as_mut()).flatten();
            let object =
                source.map(|it| std::mem::replace(&mut it.object, value_of(&Object::String(Vec::new()), None).object));
            match self.run_on_values(command, &values)? {
                Ok(Complete { mut ran, mut changes }) => {
                    if let (Some(object), Some(destination)) = (object, changes.values_mut().flatten().next()) {
                        destination.object = object;
                    }
                    self.check_deadline()?;
                    if self.shared.events.has(EventClass::TypeChanged) {
                        self.correct_type_change(&mut ran.notifications, &changes).await?;
                    }
                    for (key, value) in changes {
                        self.replace(key, value)?;
                    }
                    return Ok(self.accept(ran));
                }
                Err(_) if is_transfer => {
                    return Err(failed("a command read an undeclared key, which is a bug in kvorum"));
                }
                Err(asked) if command.0.is_sort() => {
                    sources = Vec::new();
                    values.extend(self.narrow_named_keys(command, asked).await?);
                }
                Err(asked) => sources = asked,
            }
        }
    }

    /// Recomputes the `type_changed` events from the real types, because the command saw only placeholder values.
    async fn correct_type_change(&mut self, events: &mut Vec<Notification>, changes: &Values) -> Result<(), Stop> {
        let overwritten = events.iter().filter(|event| event.class == EventClass::Overwritten);
        let keys = overwritten.map(|event| (event.db, event.key.clone())).into_set();
        let probes = keys.iter().map(|(db, key)| Part::type_of(*db, key)).collect();
        let mut retyped = BTreeSet::new();
        for (key, reply) in keys.into_iter().zip(self.probe(probes).await?) {
            if let (Some(former), Some(Some(value))) = (kind_of(&reply)?, changes.get(&key)) {
                let kind = || Object::decode(&value.object).map(|it| it.kind()).map_err(failed);
                let kind = if value.object.len() > QUICK_BYTES_MAX { block_in_place(kind) } else { kind() }?;
                retyped.extend((former != kind).then_some(key));
            }
        }
        for event in std::mem::take(events).into_iter().filter(|event| event.class != EventClass::TypeChanged) {
            let is_retyped = event.class == EventClass::Overwritten && retyped.remove(&(event.db, event.key.clone()));
            let change =
                is_retyped.then(|| Notification::new(EventClass::TypeChanged, "type_changed", event.db, &event.key));
            events.extend(std::iter::once(event).chain(change));
        }
        Ok(())
    }

    /// Stops the run if it would copy a large key to rename it, and migrating a slot can avoid that copy.
    async fn stop_large_rename(&mut self, (spec, db, args): Command<'_>) -> Result<(), Stop> {
        if !self.may_migrate || !spec.is_rename() || self.server.spans_engines(spec, db, args) {
            return Ok(());
        }
        if !self.access.may_write() {
            return Err(Stop::NeedsLocks);
        }
        let usage = Part::of_key(db, &[b"MEMORY", b"USAGE", args[1], b"SAMPLES", b"256"], args[1], false);
        let is_replaced = self.replaced.contains_key(&(db, args[1].to_vec()));
        let (_, replies) = self.fetch(&[], vec![usage], !is_replaced).await?;
        let mut reply = checked(&replies[0])?;
        let bytes = if reply.is_nil() { 0 } else { reply.integer().unsigned_abs() };
        let (source, destination) = (slot_of(args[1]), slot_of(args[2]));
        // A migration invalidates the watches of its slot, so prefer to move an unwatched one.
        let (moving, staying, max_bytes) = match [source, destination].map(|slot| self.watched.contains(&slot)) {
            [_, false] => (destination, source, RENAMED_COPY_MAX_BYTES),
            [false, true] => (source, destination, RENAMED_COPY_MAX_BYTES),
            [true, true] => (destination, source, RENAMED_COPY_MAX_BYTES.max(self.access.max_bytes() / 2)),
        };
        if bytes > max_bytes { Err(Stop::NeedsMigration(NeedsMigration { moving, staying, bytes })) } else { Ok(()) }
    }

    pub(super) fn accept(&mut self, ran: Ran) -> Vec<u8> {
        self.add_events(Event::all_of(self.shared.events, ran.notifications));
        ran.reply
    }

    /// Returns the keys whose values a command reads, and those of which only existence and TTL matter.
    fn sources_and_destinations(&self, command: Command<'_>) -> (Vec<Key>, Vec<Key>) {
        let (spec, db, args) = command;
        let (mut sources, mut destinations) = (BTreeSet::new(), BTreeSet::new());
        let keys = keys_of(spec, args).unwrap_or_default();
        if let (Databases::Destination(of), Some(&(last, _))) = (spec.databases, keys.last()) {
            if let Ok(other) = of(db, self.shared.databases, args) {
                sources.insert((db, args[1].to_vec()));
                destinations.insert((other, args[last].to_vec()));
            }
        } else {
            for (at, access) in keys {
                let is_named = spec.key_patterns(args).any(|pattern| may_name(pattern, args[at]));
                let is_replaced = matches!(access, Access::Overwrite | Access::Create) && !is_named;
                let class = if is_replaced { &mut destinations } else { &mut sources };
                class.insert((db, args[at].to_vec()));
            }
        }
        destinations.retain(|key| !sources.contains(key));
        (sources.into_iter().collect(), destinations.into_iter().collect())
    }

    /// Adds the values of `whole` to `values`, and empty strings with the right TTL for `stand_ins`.
    async fn load(&mut self, whole: Vec<Key>, stand_ins: Vec<Key>, values: &mut Values) -> Result<(), Stop> {
        let probes: Vec<Part> = stand_ins.iter().map(|(db, key)| Part::read(*db, &[b"PEXPIRETIME", key])).collect();
        let may_predict = !whole.iter().any(|key| self.replaced.contains_key(key));
        let (fetched, replies) = self.fetch(&whole, probes, may_predict).await?;
        values.extend(whole.into_iter().zip(fetched));
        for (key, reply) in stand_ins.into_iter().zip(replies) {
            const ABSENT: i64 = -2;
            let time = checked(&reply)?.integer();
            let expires_at = (time >= 0).then(|| self.shared.clock_step.on_expiry_clock(UnixMs(time)));
            values.insert(key, (time != ABSENT).then(|| value_of(&Object::String(Vec::new()), expires_at)));
        }
        Ok(())
    }

    /// Runs a command on a scratch store with `values`. The inner error lists the accessed keys that `values` lacks.
    pub(super) fn run_on_values(
        &self,
        command: Command<'_>,
        values: &Values,
    ) -> Result<Result<Complete, Vec<Key>>, Stop> {
        let run = || -> Result<Result<Complete, Vec<Key>>, Stop> {
            let mut scratch = self.scratch();
            for ((db, key), value) in values {
                if let Some(Value { object, expires_at }) = value {
                    let object = Object::decode(object).map_err(failed)?;
                    scratch.put(Address::new(*db, key), object, *expires_at).map_err(failed)?;
                }
            }
            let ran = self.run_on(&mut scratch, command)?;
            let mut asked = scratch.take_asked();
            asked.retain(|key| !values.contains_key(key));
            if !asked.is_empty() {
                // Each element of a SORT may name a key for each pattern.
                self.check_bytes(asked.iter().map(|(_, key)| key.len() as u64).sum())?;
                return Ok(Err(asked.into_iter().collect()));
            }
            let mut changes = Values::new();
            for key in ran.changed_keys() {
                let value = scratch.value(Address::new(key.0, &key.1)).map_err(failed)?;
                changes.insert(key, value.map(|(object, expires_at)| value_of(&object, expires_at)));
            }
            Ok(Ok(Complete { ran, changes }))
        };
        let sizes = values.iter().map(|(key, value)| key.1.len() + value.as_ref().map_or(0, |it| it.object.len()));
        let is_slow = sizes.sum::<usize>() > QUICK_BYTES_MAX || command.0.flags.has(Flags::UNBOUNDED_TIME);
        if is_slow { block_in_place(run) } else { run() }
    }
}

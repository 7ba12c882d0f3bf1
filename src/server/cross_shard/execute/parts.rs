//! Sends actions to the shards, and records the writes and events that they yield.

use smallvec::{SmallVec, smallvec};

use super::{Command, Key, TrialExecutor, failed};
use crate::resp::ReplyReader;
use crate::server::cross_shard::access::Stop;
use crate::server::cross_shard::refusal::Refusal;
use crate::shard::locks::{Action, Event, Operation, Outcome, Value};
use crate::shard::{ChangedKeys, changed_keys, used_keys};
use crate::storage::Kind;
use crate::types::slot::slot_of;
use crate::types::{Db, Slot};

const UNEXPECTED: &str = "a shard gave an unexpected answer, which is a bug in kvorum";

pub(super) struct Part {
    slot: Slot,
    action: Action,
    keys: SmallVec<[Key; 1]>,
    /// The number of leading `keys` that the action may change.
    written: usize,
}

enum Purpose {
    Part,
    NotedWrite,
    StoredKind(Key),
}

fn command(db: Db, args: &[&[u8]]) -> Action {
    Action::Command { db, args: args.iter().map(|arg| arg.to_vec()).collect() }
}

impl Part {
    pub(super) fn of_key(db: Db, args: &[&[u8]], key: &[u8], is_write: bool) -> Self {
        Self {
            slot: slot_of(key),
            action: command(db, args),
            keys: smallvec![(db, key.to_vec())],
            written: is_write.into(),
        }
    }

    /// Creates a part for a write with several keys, all on one shard.
    pub(super) fn combination((spec, db, args): Command<'_>, databases: u16) -> Self {
        let changed = match changed_keys(spec, db, databases, args) {
            ChangedKeys::Keys(keys) => keys,
            ChangedKeys::Databases(_) | ChangedKeys::All => SmallVec::new(),
        };
        let all = changed.iter().copied().chain(used_keys(spec, db, databases, args));
        let keys: SmallVec<[Key; 1]> = all.map(|(db, key)| (db, key.to_vec())).collect();
        Self { slot: slot_of(&keys[0].1), action: command(db, args), keys, written: changed.len() }
    }

    /// Creates a part for a read whose key is `args[1]`.
    pub(super) fn read(db: Db, args: &[&[u8]]) -> Self {
        Self::of_key(db, args, args[1], false)
    }

    /// Creates a part for a write whose key is `args[1]`.
    pub(super) fn write(db: Db, args: &[&[u8]]) -> Self {
        Self::of_key(db, args, args[1], true)
    }

    /// Creates a part for a read of keys that are all on the shard of `slot`.
    pub(super) fn read_at(slot: Slot, db: Db, args: &[&[u8]], keys: &[&[u8]]) -> Self {
        let keys = keys.iter().map(|key| (db, key.to_vec())).collect();
        Self { slot, action: command(db, args), keys, written: 0 }
    }

    pub(super) fn type_of(db: Db, key: &[u8]) -> Self {
        Self::read(db, &[b"TYPE", key])
    }
}

/// Returns a reader for the reply to a probe that should not fail. An error reply fails the request.
pub(super) fn checked(reply: &[u8]) -> Result<ReplyReader<'_>, Stop> {
    let reader = ReplyReader::new(reply);
    match reader.error() {
        Some(text) => Err(Stop::Failed(Refusal::of_shard(String::from_utf8_lossy(text).into_owned()))),
        None => Ok(reader),
    }
}

/// Parses a reply to TYPE.
pub(super) fn kind_of(reply: &[u8]) -> Result<Option<Kind>, Stop> {
    let name = checked(reply)?.rest().trim_ascii_end().strip_prefix(b"+");
    Ok(Kind::all().find(|kind| name == Some(kind.name().as_bytes())))
}

fn reply_of(outcome: Outcome) -> Result<Vec<u8>, Stop> {
    if let Outcome::Replied { reply, .. } = outcome { Ok(reply) } else { Err(failed(UNEXPECTED)) }
}

/// Returns a command that repeats a dry-run write at the commit. SPOP would pick other members, so it becomes SREM.
fn repeatable(args: Vec<Vec<u8>>, reply: &[u8]) -> Vec<Vec<u8>> {
    if !args[0].eq_ignore_ascii_case(b"SPOP") {
        return args;
    }
    let mut reader = ReplyReader::new(reply);
    let count = match reply {
        _ if reader.is_nil() => 0,
        [b'$', ..] => 1,
        [b'*' | b'~', ..] => reader.array(),
        _ => 0,
    };
    if count == 0 {
        return args;
    }
    [b"SREM".to_vec(), args[1].clone()].into_iter().chain((0..count).map(|_| reader.bulk().to_vec())).collect()
}

impl TrialExecutor {
    /// Executes commands on the client's behalf, records their writes and events, and returns their replies.
    pub(super) async fn execute(&mut self, parts: Vec<Part>, may_predict: bool) -> Result<Vec<Vec<u8>>, Stop> {
        let needs_keys = self.access.hints.needs_overlay || !self.unchanged.is_empty();
        let mut writes = SmallVec::<[_; 1]>::new();
        for part in &parts {
            let keys = &part.keys[..if needs_keys { part.written } else { 0 }];
            writes.push((part.written > 0).then(|| (part.slot, keys.to_vec(), part.action.clone())));
        }
        let outcomes = self.send(parts, may_predict).await?;
        let mut replies = Vec::with_capacity(outcomes.len());
        for (outcome, write) in outcomes.into_iter().zip(writes) {
            let Outcome::Replied { reply, has_changed, must_prepare, events } = outcome else {
                return Err(failed(UNEXPECTED));
            };
            self.add_events(events);
            if must_prepare && let Some((slot, keys, Action::Command { db, args })) = write {
                self.add_write(slot, keys, Operation::Command { db, args: repeatable(args, &reply) }, has_changed)?;
            }
            replies.push(reply);
        }
        Ok(replies)
    }

    /// Executes internal reads, without recording events, and returns their replies.
    pub(super) async fn probe(&mut self, parts: Vec<Part>) -> Result<Vec<Vec<u8>>, Stop> {
        self.send(parts, false).await?.into_iter().map(reply_of).collect()
    }

    /// Like `probe`, but the replies may be predictions, which can contradict each other.
    pub(super) async fn probe_or_predict(&mut self, parts: Vec<Part>) -> Result<Vec<Vec<u8>>, Stop> {
        self.send(parts, true).await?.into_iter().map(reply_of).collect()
    }

    /// Fetches the values of `keys` and the replies to `probes` in one round trip.
    pub(super) async fn fetch(
        &mut self,
        keys: &[Key],
        mut probes: Vec<Part>,
        may_predict: bool,
    ) -> Result<(Vec<Option<Value>>, Vec<Vec<u8>>), Stop> {
        for key in keys {
            let action = Action::Fetch { db: key.0, key: key.1.clone() };
            probes.push(Part { slot: slot_of(&key.1), action, keys: smallvec![key.clone()], written: 0 });
        }
        let (mut values, mut replies) = (Vec::with_capacity(keys.len()), Vec::new());
        for outcome in self.send(probes, may_predict).await? {
            match outcome {
                Outcome::Fetched(value) => {
                    self.fetched_bytes += value.as_ref().map_or(0, |value| value.object.len() as u64);
                    values.push(value);
                }
                other => replies.push(reply_of(other)?),
            }
        }
        self.check_bytes(self.fetched_bytes)?;
        Ok((values, replies))
    }

    /// Replaces or removes a key, without a round trip and without an event.
    pub(super) fn replace(&mut self, (db, key): Key, value: Option<Value>) -> Result<(), Stop> {
        if !self.access.may_write() {
            return Err(Stop::NeedsLocks);
        }
        self.access.note_slot(slot_of(&key));
        let (action, operation) = match value {
            Some(Value { object, expires_at }) => (
                Action::Put { db, key: key.clone(), expires_at, object: object.clone() },
                Operation::Put { db, key: key.clone(), expires_at, object },
            ),
            None => {
                let args = vec![b"DEL".to_vec(), key.clone()];
                (Action::Command { db, args: args.clone() }, Operation::Command { db, args })
            }
        };
        self.results.overtaking.note_use(&(db, key.clone()));
        self.replaced.insert((db, key.clone()), operation.bytes());
        self.noted.insert((db, key.clone()), action);
        self.add_write(slot_of(&key), vec![(db, key)], operation, true)
    }

    pub(super) fn add_events(&mut self, events: Vec<Event>) {
        self.results.events.extend(events.into_iter().map(|event| (slot_of(&event.key), event)));
    }

    fn add_write(&mut self, slot: Slot, keys: Vec<Key>, operation: Operation, has_changed: bool) -> Result<(), Stop> {
        self.written_bytes += operation.bytes() as u64;
        self.results.writes.push((slot, operation));
        for key in keys {
            if has_changed {
                self.unchanged.remove(&key);
            }
            if self.access.hints.needs_overlay {
                self.overlay.note_write(key);
            }
        }
        self.check_bytes(self.written_bytes)
    }

    /// Sends the parts, each after any unsent replacement (`noted`) of its keys. Returns the outcomes of the parts.
    async fn send(&mut self, parts: Vec<Part>, may_predict: bool) -> Result<Vec<Outcome>, Stop> {
        if parts.is_empty() {
            return Ok(Vec::new());
        }
        let (mut actions, mut purposes) = (Vec::with_capacity(parts.len()), SmallVec::<[Purpose; 2]>::new());
        for Part { slot, action, keys, written } in parts {
            let is_write = written > 0;
            if is_write && !self.access.may_write() {
                return Err(Stop::NeedsLocks);
            }
            for key in keys {
                self.results.overtaking.note_use(&key);
                let (key_slot, noted) = (slot_of(&key.1), self.noted.remove(&key));
                if key_slot != slot {
                    self.access.note_slot(key_slot);
                }
                // Look up the stored type first: once the trial has written a key, no action can reveal it.
                if (is_write || noted.is_some()) && self.access.hints.needs_overlay && self.overlay.is_first_write(&key)
                {
                    actions.push((key_slot, Part::type_of(key.0, &key.1).action));
                    purposes.push(Purpose::StoredKind(key));
                }
                if let Some(noted) = noted {
                    actions.push((key_slot, noted));
                    purposes.push(Purpose::NotedWrite);
                }
            }
            actions.push((slot, action));
            purposes.push(Purpose::Part);
        }
        let all = self.access.act(actions, may_predict).await?;
        if purposes.iter().all(|purpose| matches!(purpose, Purpose::Part)) {
            return Ok(all);
        }
        let mut outcomes = Vec::with_capacity(all.len());
        for (outcome, purpose) in all.into_iter().zip(purposes) {
            match purpose {
                Purpose::Part => outcomes.push(outcome),
                Purpose::NotedWrite => {}
                Purpose::StoredKind(key) => self.overlay.set_stored_kind(key, kind_of(&reply_of(outcome)?)?),
            }
        }
        Ok(outcomes)
    }
}

//! Keyspace notifications: publishes the events of commands, expiry and eviction as pub/sub messages.
//!
//! Only the process that proposed a log entry publishes its events. Followers and replays execute the entry with
//! [`EventFilter::OFF`]. So no event is published twice, and none for an uncommitted write. The events are lost if the
//! proposing process exits before it applies the entry.
//!
//! Handlers emit most events. The following are derived from the state of the declared keys before the write:
//!
//! | event | the key before the write |
//! |---|---|
//! | `expired` | had expired but was not swept yet, and the write removed or replaced it |
//! | `keymiss` | was absent, and the write reads it |
//! | `new` | was absent, and the handler emits an event for it |
//! | `overwritten`, `type_changed` | existed, and the handler's event replaces the whole value |
//!
//! Nothing here changes the store, and an engine error counts as an absent key. So replicas with different filters do
//! not diverge.

use std::collections::{BTreeMap, BTreeSet};

use super::Events;
use super::channels::publish;
use super::key_events::{ChangedKeys, changed_keys, is_there};
use crate::command::events::{EventClass, EventFilter, Notification};
use crate::command::{Access, CommandSpec, ReadContext, WriteContext, keys_of};
use crate::storage::store::Store;
use crate::storage::{Address, Engine, KeyMeta, Kind};
use crate::types::{Db, UnixMs};

#[derive(Default)]
pub(in crate::shard) struct PriorKeys<'k> {
    /// The absent keys that the write may create.
    written: BTreeSet<(Db, &'k [u8])>,
    /// The keys in `written` that have expired but were not swept yet, with their expiry times.
    expired: BTreeMap<(Db, &'k [u8]), UnixMs>,
    /// The types of the keys that the write may replace; `None` unless `overwritten` or `type_changed` is enabled.
    kinds: Option<BTreeMap<(Db, &'k [u8]), Kind>>,
    /// `keymiss` events for the absent keys that the write reads.
    missed: Vec<Notification>,
}

impl<'k> PriorKeys<'k> {
    /// Captures the state of a write's keys before it runs. Returns `None` if notifications are off.
    #[inline]
    pub(in crate::shard) fn before(
        context: &WriteContext<'_>,
        spec: &CommandSpec,
        args: &[&'k [u8]],
    ) -> Option<Box<Self>> {
        context.shared.events.is_on().then(|| Box::new(Self::look(context, spec, args)))
    }

    #[cold]
    fn look(context: &WriteContext<'_>, spec: &CommandSpec, args: &[&'k [u8]]) -> Self {
        let (store, now, filter) = (&*context.store, context.now, context.shared.events);
        let mut prior = Self::default();
        if filter.has(EventClass::KeyMiss) {
            let keys = keys_of(spec, args).unwrap_or_default().into_iter();
            let read = keys.filter(|(_, access)| matches!(access, Access::Read | Access::ReadInsert));
            prior.missed = misses(store, now, context.db, read.map(|(index, _)| args[index]));
        }
        prior.kinds = (filter.has(EventClass::Overwritten) || filter.has(EventClass::TypeChanged)).then(BTreeMap::new);
        if (prior.kinds.is_some() || filter.has(EventClass::New) || filter.has(EventClass::Expired))
            && let ChangedKeys::Keys(keys) = changed_keys(spec, context.db, context.shared.databases, args)
        {
            for (db, key) in keys {
                if let Some(meta) = stored(store.engine(db, key), db, key) {
                    let Some(expired_at) = meta.expires_at.filter(|&at| at < now) else {
                        if let Some(kinds) = &mut prior.kinds {
                            kinds.insert((db, key), meta.kind);
                        }
                        continue;
                    };
                    prior.expired.insert((db, key), expired_at);
                }
                prior.written.insert((db, key));
            }
        }
        prior
    }

    /// Returns all events of the write, in order. A failed write yields only `expired` events.
    #[cold]
    pub(in crate::shard) fn events(&self, context: &WriteContext<'_>, has_succeeded: bool) -> Vec<Notification> {
        let mut events = Vec::new();
        for (&(db, key), &expired_at) in &self.expired {
            if stored_expiry(context.store, db, key) != Some(expired_at) {
                events.push(Notification::new(EventClass::Expired, "expired", db, key));
            }
        }
        if !has_succeeded {
            return events;
        }
        events.extend_from_slice(&self.missed);
        let mut absent = self.written.clone();
        let (mut kinds, replacing) = (self.kinds.clone(), replacing_event(&context.notifications));
        for event in &context.notifications {
            let creates = event.class != EventClass::KeyMiss && absent.remove(&(event.db, &event.key[..]));
            if creates && event.class != EventClass::New {
                events.push(Notification::new(EventClass::New, "new", event.db, &event.key));
            }
            let start = events.len();
            if let Some(kinds) = kinds.as_mut().filter(|_| Some(event.name) == replacing) {
                let (db, key) = (event.db, &event.key[..]);
                let kind = stored(context.store.engine(db, key), db, key).map_or(Kind::String, |meta| meta.kind);
                if let Some(former) = kinds.insert((db, key), kind) {
                    events.push(Notification::new(EventClass::Overwritten, "overwritten", db, key));
                    events.extend(
                        (former != kind).then(|| Notification::new(EventClass::TypeChanged, "type_changed", db, key)),
                    );
                }
            }
            events.insert(if TRANSFERS.contains(&event.name) { start } else { events.len() }, event.clone());
        }
        events
    }
}

/// The events that Redis publishes before `overwritten`. Other replacing events come after it.
const TRANSFERS: [&str; 3] = ["rename_to", "copy_to", "restore"];

/// Returns the name of the event, if any, that signals the replacement of a whole value.
fn replacing_event(events: &[Notification]) -> Option<&'static str> {
    if let [Notification { name: "expire", .. }, Notification { name: "set", .. }, ..] = events {
        // MSETEX emits `expire` before `set`.
        return Some("expire");
    }
    events
        .iter()
        .map(|event| event.name)
        .find(|name| *name == "set" || name.ends_with("store") || TRANSFERS.contains(name))
}

/// Returns a key's type and expiry time, even if the key has expired and awaits the sweep.
fn stored(engine: &dyn Engine, db: Db, key: &[u8]) -> Option<KeyMeta> {
    engine.meta(Address::new(db, key), UnixMs(i64::MIN)).ok().flatten()
}

fn stored_expiry(store: &Store, db: Db, key: &[u8]) -> Option<UnixMs> {
    stored(store.engine(db, key), db, key)?.expires_at
}

fn misses<'k>(store: &Store, now: UnixMs, db: Db, keys: impl Iterator<Item = &'k [u8]>) -> Vec<Notification> {
    let absent = keys.filter(|key| !is_there(store, now, db, key));
    absent.map(|key| Notification::new(EventClass::KeyMiss, "keymiss", db, key)).collect()
}

/// Returns the `keymiss` events of a completed read.
#[cold]
pub(in crate::shard) fn misses_of_read(
    context: &ReadContext<'_>,
    spec: &CommandSpec,
    args: &[&[u8]],
) -> Vec<Notification> {
    // OBJECT counts a miss, but publishes no event.
    if context.misses.get() == 0 || spec.name == "OBJECT" {
        return Vec::new();
    }
    let keys = keys_of(spec, args).unwrap_or_default().into_iter().map(|(index, _)| args[index]);
    misses(context.store, context.now, context.db, keys)
}

/// Returns the `hexpired` event for a hash that is about to be removed because all its fields have expired.
pub(in crate::shard) fn of_expired_hash(store: &Store, filter: EventFilter, at: Address<'_>) -> Notification {
    let mut event = Notification::new(EventClass::Hash, "hexpired", at.db, at.key);
    if filter.names_fields()
        && let Ok(Some(hash)) = store.engine(at.db, at.key).hash(at, UnixMs(i64::MIN))
    {
        drop(hash.for_each(&mut |field, _| {
            event.fields.push(field.to_vec());
            true
        }));
    }
    event
}

impl Events {
    pub(in crate::shard) fn notify(&self, filter: EventFilter, class: EventClass, name: &str, db: Db, key: &[u8]) {
        if filter.has(class) {
            publish(&self.channels, filter, (name, db, key), &[]);
        }
    }

    pub(in crate::shard) fn notify_all(&self, filter: EventFilter, events: &[Notification]) {
        for event in events.iter().filter(|event| filter.has(event.class)) {
            publish(&self.channels, filter, (event.name, event.db, &event.key), &event.fields);
        }
    }

    /// Publishes `expired` if a key that is about to be replaced or removed has expired but was not swept yet.
    pub(in crate::shard) fn notify_if_expired(&self, filter: EventFilter, store: &Store, at: Address<'_>, now: UnixMs) {
        if filter.has(EventClass::Expired) && stored_expiry(store, at.db, at.key).is_some_and(|expiry| expiry < now) {
            self.notify(filter, EventClass::Expired, "expired", at.db, at.key);
        }
    }

    /// Publishes the events for hashes from which a sweep removed fields.
    pub(in crate::shard) fn notify_expired_fields(
        &self,
        filter: EventFilter,
        engine: &dyn Engine,
        hashes: &[Notification],
    ) {
        for event @ Notification { db, key, .. } in hashes {
            self.notify_all(filter, std::slice::from_ref(event));
            if stored(engine, *db, key).is_none() {
                self.notify(filter, EventClass::Generic, "del", *db, key);
            }
        }
    }

    /// Sends the message of a PUBLISH or SPUBLISH that is part of a script or a MULTI block.
    pub(in crate::shard) fn publish_for_script(&self, spec: &CommandSpec, args: &[&[u8]]) {
        self.channels.publish_to(spec.is_sharded_message(), args[1], args[2]);
    }
}

//! Keyspace notifications: the events of commands, of expiry and of eviction become messages of pub/sub.
//!
//! Only the process that proposed a log entry publishes its events. Followers and replays execute the entry with
//! [`EventFilter::OFF`]. So nobody hears an event twice, and nobody hears of a write that is not committed. The events are
//! lost if the proposer ends before it has applied the entry.
//!
//! Handlers name most events. Three follow from a look at the declared keys before the write:
//!
//! | event | the key before the write |
//! |---|---|
//! | `expired` | had expired and was not swept yet; the write has removed or replaced it |
//! | `keymiss` | was absent, and the write reads it |
//! | `new` | was absent, and the handler names an event of it |
//!
//! Nothing here changes the store, and an error of an engine counts as an absent key. So replicas agree whatever their filters are.

use std::collections::{BTreeMap, BTreeSet};

use super::Events;
use super::key_events::{ChangedKeys, changed_keys, is_there};
use crate::command::events::{EventClass, EventFilter, Notification};
use crate::command::{Access, CommandSpec, ReadContext, WriteContext, keys_of};
use crate::pubsub::PubSub;
use crate::storage::store::Store;
use crate::storage::{Address, Engine, KeyMeta};
use crate::types::{Db, UnixMs};

/// The keys of a write that were absent before it.
#[derive(Default)]
pub(in crate::shard) struct AbsentKeys<'k> {
    /// Those that the write may create.
    written: BTreeSet<(Db, &'k [u8])>,
    /// Those of them that wait for the sweep, with their expiries.
    expired: BTreeMap<(Db, &'k [u8]), UnixMs>,
    /// Those that the write reads.
    missed: Vec<Notification>,
}

impl<'k> AbsentKeys<'k> {
    /// Looks at the keys of a write that is about to run, if notifications are on.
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
        let mut absent = Self::default();
        if filter.has(EventClass::KeyMiss) {
            let keys = keys_of(spec, args).unwrap_or_default().into_iter();
            let read = keys.filter(|(_, access)| matches!(access, Access::Read | Access::ReadInsert));
            absent.missed = misses(store, now, context.db, read.map(|(index, _)| args[index]));
        }
        if (filter.has(EventClass::New) || filter.has(EventClass::Expired))
            && let ChangedKeys::Keys(keys) = changed_keys(spec, context.db, context.shared.databases, args)
        {
            for (db, key) in keys {
                if let Some(meta) = stored(store.engine(db, key), db, key) {
                    let Some(expired_at) = meta.expires_at.filter(|&at| at < now) else { continue };
                    absent.expired.insert((db, key), expired_at);
                }
                absent.written.insert((db, key));
            }
        }
        absent
    }

    /// All events of the write, in order. A write that failed has no events of its own.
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
        for event in &context.notifications {
            let creates = event.class != EventClass::KeyMiss && absent.remove(&(event.db, &event.key[..]));
            if creates && event.class != EventClass::New {
                events.push(Notification::new(EventClass::New, "new", event.db, &event.key));
            }
            events.push(event.clone());
        }
        events
    }
}

/// Kind and expiry of a key, also of one that has expired and waits for the sweep.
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

/// The `keymiss` events of a read that has run.
#[cold]
pub(in crate::shard) fn misses_of_read(
    context: &ReadContext<'_>,
    spec: &CommandSpec,
    args: &[&[u8]],
) -> Vec<Notification> {
    // OBJECT counts a miss, but does not announce it.
    if context.misses.get() == 0 || spec.name == "OBJECT" {
        return Vec::new();
    }
    let keys = keys_of(spec, args).unwrap_or_default().into_iter().map(|(index, _)| args[index]);
    misses(context.store, context.now, context.db, keys)
}

/// Publishes an event on the filter's kinds of channel.
pub(in crate::shard) fn publish(pubsub: &PubSub, filter: EventFilter, name: &str, db: Db, key: &[u8]) {
    if filter.has_keyspace_channels() {
        let channel = [format!("__keyspace@{}__:", db.0).as_bytes(), key].concat();
        pubsub.publish_event(&channel, name.as_bytes());
    }
    if filter.has_keyevent_channels() {
        pubsub.publish_event(format!("__keyevent@{}__:{name}", db.0).as_bytes(), key);
    }
}

impl Events {
    /// Publishes an event if the filter has its class.
    pub(in crate::shard) fn notify(&self, filter: EventFilter, class: EventClass, name: &str, db: Db, key: &[u8]) {
        if filter.has(class) {
            publish(&self.channels, filter, name, db, key);
        }
    }

    /// Publishes the events whose classes the filter has.
    pub(in crate::shard) fn notify_all(&self, filter: EventFilter, events: &[Notification]) {
        for event in events {
            self.notify(filter, event.class, event.name, event.db, &event.key);
        }
    }

    /// Publishes `expired` for a key that waits for the sweep and is about to be replaced or removed.
    pub(in crate::shard) fn notify_if_expired(&self, filter: EventFilter, store: &Store, at: Address<'_>, now: UnixMs) {
        if filter.has(EventClass::Expired) && stored_expiry(store, at.db, at.key).is_some_and(|expiry| expiry < now) {
            self.notify(filter, EventClass::Expired, "expired", at.db, at.key);
        }
    }

    /// Publishes the events of hashes that have lost fields to a sweep.
    pub(in crate::shard) fn notify_expired_fields(
        &self,
        filter: EventFilter,
        engine: &dyn Engine,
        hashes: &[(Db, Vec<u8>)],
    ) {
        for (db, key) in hashes {
            self.notify(filter, EventClass::Hash, "hexpired", *db, key);
            if stored(engine, *db, key).is_none() {
                self.notify(filter, EventClass::Generic, "del", *db, key);
            }
        }
    }

    /// Sends the message of a script's PUBLISH or SPUBLISH.
    pub(in crate::shard) fn publish_for_script(&self, spec: &CommandSpec, args: &[&[u8]]) {
        self.channels.publish_to(spec.name == "SPUBLISH", args[1], args[2]);
    }
}

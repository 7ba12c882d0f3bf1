//! Key events: determines which keys changed, and notifies subscribers in order.
//!
//! The state machine calls [`Events::before_write`] and [`Events::after_write`] around each write, and [`Events::tell`]
//! for all other changes, while holding the store's write lock. So subscribers see changes in log order, and a
//! subscription made under the read lock misses no change. An undoable request skips `after_write`: its changes go
//! through `tell` if it is kept.
//!
//! # What counts as a change
//! As in Redis, a write that changed anything counts as changing all keys that it declares as written. There are two
//! exceptions. A key that exists neither before nor after the write has not changed. And a handler may name the only
//! key that it changed (`only_changed` in [`WriteContext`](crate::command::WriteContext)), as a multi-key pop does, or
//! an SMOVE whose destination already has the member. A change to a stream's groups or settings is a separate event.
//!
//! # Subscribers
//! A subscriber implements [`KeySubscriber`] and is listed in [`Events::subscribers`]. While there are no
//! subscriptions, a write costs one atomic load per subscriber.

use std::collections::BTreeMap;

use smallvec::SmallVec;

use super::Events;
use crate::command::{Access, CommandSpec, Databases, Group, keys_of};
use crate::storage::Address;
use crate::storage::store::Store;
use crate::types::{Db, SlotSet, UnixMs};

#[derive(Clone, Copy)]
pub(in crate::shard) enum KeyEvent<'k> {
    /// The key was modified or explicitly deleted.
    Changed(Db, &'k [u8]),
    /// A stream's groups or settings changed, but not its entries. As in Redis, WATCH and client tracking ignore this.
    StreamMetadata(Db, &'k [u8]),
    /// The key was removed because it had expired.
    Expired(Db, &'k [u8]),
    Evicted(Db, &'k [u8]),
    /// The shard no longer owns these slots.
    Given(&'k SlotSet),
    /// A snapshot replaced all keys. Sent after the store's lock is released.
    Restored,
}

pub(in crate::shard) trait KeySubscriber {
    /// Returns whether any key is subscribed. Called for every write, so it must be just a relaxed atomic load.
    fn any(&self) -> bool;

    fn has(&self, db: Db, key: &[u8]) -> bool;

    /// Returns the subscribed keys in the selected databases. Used for commands such as FLUSHALL that name no keys.
    fn keys_of(&self, wanted: &dyn Fn(Db) -> bool) -> Vec<(Db, Vec<u8>)>;

    /// Handles an event, possibly for a key that is not subscribed. All clients of the shard are blocked meanwhile.
    fn hear(&self, event: KeyEvent<'_>);
}

pub(in crate::shard) struct KeyBefore {
    was_there: bool,
    /// The stream's length, if the write cannot add entries. If it stays the same, only metadata has changed.
    stream_length: Option<u64>,
    db: Db,
    key: Vec<u8>,
}

impl KeyBefore {
    pub(in crate::shard) fn new(store: &Store, now: UnixMs, spec: &CommandSpec, db: Db, key: Vec<u8>) -> Self {
        let stream_length = may_keep_entries(spec).then(|| stream_length(store, now, db, &key)).flatten();
        Self { was_there: is_there(store, now, db, &key), stream_length, db, key }
    }

    /// Returns the change to this key after a write that changed something. `only` is the handler's `only_changed`.
    pub(in crate::shard) fn change(self, store: &Store, now: UnixMs, only: Option<&[u8]>) -> Option<KeyChange> {
        let Self { was_there, stream_length: length, db, key } = self;
        let is_changed = only.is_none_or(|only| only == key) && (was_there || is_there(store, now, db, &key));
        let is_metadata = length.is_some() && length == stream_length(store, now, db, &key);
        is_changed.then_some(KeyChange { db, key, is_metadata })
    }
}

pub(in crate::shard) struct KeyChange {
    pub(in crate::shard) db: Db,
    pub(in crate::shard) key: Vec<u8>,
    /// See [`KeyEvent::StreamMetadata`].
    pub(in crate::shard) is_metadata: bool,
}

impl KeyChange {
    pub(in crate::shard) fn event(&self) -> KeyEvent<'_> {
        if self.is_metadata {
            KeyEvent::StreamMetadata(self.db, &self.key)
        } else {
            KeyEvent::Changed(self.db, &self.key)
        }
    }
}

/// Returns whether a write might change only a stream's metadata.
pub(in crate::shard) fn may_keep_entries(spec: &CommandSpec) -> bool {
    spec.group == Group::Stream && !spec.is_plain_push()
}

fn stream_length(store: &Store, now: UnixMs, db: Db, key: &[u8]) -> Option<u64> {
    Some(store.engine(db, key).stream(Address::new(db, key), now).ok()??.head().len)
}

/// Returns the keys that a command reads or writes, sorted and deduplicated.
pub(crate) fn used_keys<'k>(spec: &CommandSpec, db: Db, databases: u16, args: &[&'k [u8]]) -> Vec<(Db, &'k [u8])> {
    let mut keys: Vec<_> =
        keys_of(spec, args).unwrap_or_default().iter().map(|&(index, _)| (db, args[index])).collect();
    if matches!(spec.databases, Databases::Destination(_))
        && let ChangedKeys::Keys(changed) = changed_keys(spec, db, databases, args)
    {
        keys.extend(changed);
    }
    keys.sort_unstable();
    keys.dedup();
    keys
}

impl Events {
    /// Returns all subscribers in notification order.
    #[inline]
    fn subscribers(&self) -> [&dyn KeySubscriber; 4] {
        [&self.watches, &self.blocked, &self.probes, &self.invalidations]
    }

    pub(in crate::shard) fn tell(&self, event: KeyEvent<'_>) {
        for subscriber in self.subscribers().iter().filter(|subscriber| subscriber.any()) {
            subscriber.hear(event);
        }
    }

    /// Captures the state of the subscribed keys that a write may change. Calls `changed` only if subscriptions exist.
    #[inline]
    pub(in crate::shard) fn before_write<'k>(
        &self,
        store: &Store,
        now: UnixMs,
        spec: &CommandSpec,
        changed: impl FnOnce() -> ChangedKeys<'k>,
    ) -> Vec<KeyBefore> {
        let is_any_wanted = self.subscribers().iter().any(|subscriber| subscriber.any());
        if is_any_wanted { self.keys_before(store, now, spec, changed()) } else { Vec::new() }
    }

    #[cold]
    fn keys_before(&self, store: &Store, now: UnixMs, spec: &CommandSpec, changed: ChangedKeys<'_>) -> Vec<KeyBefore> {
        let keys = match changed {
            ChangedKeys::Keys(keys) => {
                let is_wanted = |db, key| self.subscribers().iter().any(|subscriber| subscriber.has(db, key));
                let wanted = keys.into_iter().filter(|&(db, key)| is_wanted(db, key));
                wanted.map(|(db, key)| (db, key.to_vec())).collect()
            }
            ChangedKeys::Databases(databases) => self.wanted_keys(&|db| databases.contains(&db)),
            ChangedKeys::All => self.wanted_keys(&|_| true),
        };
        let before: Vec<_> = keys.into_iter().map(|(db, key)| KeyBefore::new(store, now, spec, db, key)).collect();
        before.iter().for_each(|it| self.invalidations.note_expired(store, now, it.db, &it.key));
        before
    }

    /// Returns all subscribed keys in the selected databases, sorted and deduplicated.
    fn wanted_keys(&self, of: &dyn Fn(Db) -> bool) -> Vec<(Db, Vec<u8>)> {
        let mut keys: Vec<_> = self.subscribers().iter().flat_map(|subscriber| subscriber.keys_of(of)).collect();
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// Notifies the subscribers after a write that changed something. `only` is the handler's `only_changed`.
    #[inline]
    pub(in crate::shard) fn after_write(
        &self,
        store: &Store,
        now: UnixMs,
        before: Vec<KeyBefore>,
        only: Option<&[u8]>,
    ) {
        if !before.is_empty() {
            self.emit_changes(store, now, before, only);
        }
    }

    #[cold]
    fn emit_changes(&self, store: &Store, now: UnixMs, before: Vec<KeyBefore>, only: Option<&[u8]>) {
        for change in before.into_iter().filter_map(|key| key.change(store, now, only)) {
            self.tell(change.event());
        }
    }
}

/// Returns whether a key exists. An engine error counts as absent.
pub(in crate::shard) fn is_there(store: &Store, now: UnixMs, db: Db, key: &[u8]) -> bool {
    matches!(store.engine(db, key).meta(Address::new(db, key), now), Ok(Some(_)))
}

/// The keys that a write may change, according to its declaration and arguments.
pub(crate) enum ChangedKeys<'a> {
    Keys(SmallVec<[(Db, &'a [u8]); 4]>),
    Databases(SmallVec<[Db; 2]>),
    All,
}

/// Returns the keys that a write may change. Without key arguments, that is any key of the databases it may affect.
pub(crate) fn changed_keys<'a>(spec: &CommandSpec, db: Db, databases: u16, args: &[&'a [u8]]) -> ChangedKeys<'a> {
    match spec.databases {
        Databases::Whole(which) => return ChangedKeys::Databases(which(db, args)),
        Databases::All => return ChangedKeys::All,
        Databases::Selected | Databases::Destination(_) => {}
    }
    let keys = match keys_of(spec, args) {
        // The handler will reject the command.
        Err(_) => return ChangedKeys::Keys(SmallVec::new()),
        Ok(keys) if keys.is_empty() => return ChangedKeys::All,
        Ok(keys) => keys,
    };
    let changed = keys.iter().filter(|(_, access)| !matches!(access, Access::Read | Access::ReadMeta));
    let mut changed_keys: SmallVec<[(Db, &[u8]); 4]> = changed.map(|&(index, _)| (db, args[index])).collect();
    if let (Databases::Destination(of), [.., (last, _)]) = (spec.databases, &keys[..])
        && let Ok(to) = of(db, databases, args)
    {
        if keys.len() > 1 {
            // The last key is changed in the destination database, not in the selected one.
            changed_keys.pop();
        }
        changed_keys.push((to, args[*last]));
    }
    ChangedKeys::Keys(changed_keys)
}

/// Maps each subscribed key to its subscriptions `W`.
#[derive(Default)]
pub(in crate::shard) struct KeyIndex<W>(BTreeMap<Db, BTreeMap<Vec<u8>, W>>);

impl<W: Default> KeyIndex<W> {
    pub(in crate::shard) fn get(&self, db: Db, key: &[u8]) -> Option<&W> {
        self.0.get(&db)?.get(key)
    }

    /// Returns a key's subscriptions, inserting an empty set if there are none.
    pub(in crate::shard) fn entry(&mut self, db: Db, key: &[u8]) -> &mut W {
        self.0.entry(db).or_default().entry(key.to_vec()).or_default()
    }

    /// Calls `remove` on a key's subscriptions, and drops the key if it returns true, meaning that none are left.
    pub(in crate::shard) fn remove(&mut self, db: Db, key: &[u8], remove: impl FnOnce(&mut W) -> bool) {
        if let Some(keys) = self.0.get_mut(&db)
            && keys.get_mut(key).is_some_and(remove)
        {
            keys.remove(key);
        }
    }

    pub(in crate::shard) fn keys_of(&self, wanted: &dyn Fn(Db) -> bool) -> Vec<(Db, Vec<u8>)> {
        let databases = self.0.iter().filter(|(db, _)| wanted(**db));
        databases.flat_map(|(&db, keys)| keys.keys().map(move |key| (db, key.clone()))).collect()
    }

    pub(in crate::shard) fn len(&self) -> usize {
        self.0.values().map(BTreeMap::len).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_in_the_index_while_somebody_wants_it() {
        let mut index = KeyIndex::<Vec<u64>>::default();
        for (db, key, who) in [(0, b"b", 1), (0, b"b", 2), (0, b"a", 1), (1, b"a", 3)] {
            index.entry(Db(db), key).push(who);
        }
        let mut leave = |db, key: &[u8], who| {
            index.remove(Db(db), key, |all| {
                all.retain(|other| *other != who);
                all.is_empty()
            });
        };
        leave(0, b"b", 1);
        leave(1, b"a", 3);
        leave(1, b"nobody's", 3);
        assert_eq!(index.get(Db(0), b"b"), Some(&vec![2]));
        assert_eq!(index.get(Db(1), b"a"), None);
        assert_eq!(index.keys_of(&|_| true), [(Db(0), b"a".to_vec()), (Db(0), b"b".to_vec())]);
        assert_eq!((index.keys_of(&|db| db == Db(1)).len(), index.len()), (0, 2));
    }
}

//! Key events: which keys changed, in which order, and who is told.
//!
//! The machine calls [`Events::before_write`] and [`Events::after_write`] around each write, and [`Events::tell`] for all
//! other changes. It holds the store's write lock meanwhile. So subscribers hear of changes in the order of the log, and a
//! subscriber that begins to want a key under the read lock misses no change of it.
//!
//! # What counts as a change
//! As in Redis, a write that changed something counts for all keys that its declaration says it changes. There are two
//! exceptions. A key that was not there before and is not there now has not changed. And a command may name the only key
//! that it changed (`only_changed` in [`WriteContext`](crate::command::WriteContext)): a pop of the first of several keys
//! does so, and SMOVE of a member that the destination has. A change of a stream's groups or settings is an event of its own.
//!
//! # Subscribers
//! A subscriber implements [`KeySubscriber`] and has its place in [`Events::subscribers`]. While nobody wants any key, a
//! write costs one load of an atomic for each subscriber.

use std::collections::BTreeMap;

use smallvec::SmallVec;

use super::Events;
use crate::command::{Access, CommandSpec, Databases, Group, keys_of};
use crate::storage::Address;
use crate::storage::store::Store;
use crate::types::{Db, SlotSet, UnixMs};

/// Something that happened to keys.
#[derive(Clone, Copy)]
pub(in crate::shard) enum KeyEvent<'k> {
    /// The key was changed, or removed by somebody.
    Changed(Db, &'k [u8]),
    /// A stream has the same entries, but other groups or settings. As in Redis, WATCH and client tracking ignore that.
    StreamMetadata(Db, &'k [u8]),
    /// The key was removed because it had expired.
    Expired(Db, &'k [u8]),
    /// The key was removed to free memory.
    Evicted(Db, &'k [u8]),
    /// The shard owns these slots no more.
    Given(&'k SlotSet),
    /// A snapshot took the place of all keys. The store is unlocked again when this is told.
    Restored,
}

/// A part of the shard that is told of key events.
pub(in crate::shard) trait KeySubscriber {
    /// Whether it wants any key. Every write asks, so the answer is a relaxed load of an atomic.
    fn any(&self) -> bool;

    /// Whether it wants this key.
    fn has(&self, db: Db, key: &[u8]) -> bool;

    /// The keys that it wants, of some databases: FLUSHALL and its like name no keys.
    fn keys_of(&self, wanted: &dyn Fn(Db) -> bool) -> Vec<(Db, Vec<u8>)>;

    /// Takes note of an event, which may be of a key that it does not want. All clients of the shard wait meanwhile.
    fn hear(&self, event: KeyEvent<'_>);
}

/// A key that a write may change, as it was before the write.
pub(in crate::shard) struct KeyBefore {
    was_there: bool,
    /// The length of a stream, if the write cannot add entries.
    stream_length: Option<u64>,
    db: Db,
    key: Vec<u8>,
}

impl KeyBefore {
    /// Looks at a key before the write.
    pub(in crate::shard) fn new(store: &Store, now: UnixMs, spec: &CommandSpec, db: Db, key: Vec<u8>) -> Self {
        let stream_length = may_keep_entries(spec).then(|| stream_length(store, now, db, &key)).flatten();
        Self { was_there: is_there(store, now, db, &key), stream_length, db, key }
    }

    /// What a write that did change something means for this key. `only` is the key that it names as the only one.
    pub(in crate::shard) fn change(self, store: &Store, now: UnixMs, only: Option<&[u8]>) -> Option<KeyChange> {
        let Self { was_there, stream_length: length, db, key } = self;
        let is_changed = only.is_none_or(|only| only == key) && (was_there || is_there(store, now, db, &key));
        let is_metadata = length.is_some() && length == stream_length(store, now, db, &key);
        is_changed.then_some(KeyChange { db, key, is_metadata })
    }
}

/// A key that a write has changed.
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

/// Whether a write may change nothing but the metadata of streams.
pub(in crate::shard) fn may_keep_entries(spec: &CommandSpec) -> bool {
    spec.group == Group::Stream && !spec.is_plain_push()
}

fn stream_length(store: &Store, now: UnixMs, db: Db, key: &[u8]) -> Option<u64> {
    Some(store.engine(db, key).stream(Address::new(db, key), now).ok()??.head().len)
}

/// The keys that a command reads or writes, each once.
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
    /// All subscribers, in the order in which they are told.
    #[inline]
    fn subscribers(&self) -> [&dyn KeySubscriber; 4] {
        [&self.watches, &self.blocked, &self.probes, &self.invalidations]
    }

    /// Tells the subscribers of an event.
    pub(in crate::shard) fn tell(&self, event: KeyEvent<'_>) {
        for subscriber in self.subscribers().iter().filter(|subscriber| subscriber.any()) {
            subscriber.hear(event);
        }
    }

    /// Looks at the keys that a write is about to change. `changed` is asked only if there is a subscriber for any key.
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

    /// The keys of some databases that any subscriber wants, in order and each once.
    fn wanted_keys(&self, of: &dyn Fn(Db) -> bool) -> Vec<(Db, Vec<u8>)> {
        let mut keys: Vec<_> = self.subscribers().iter().flat_map(|subscriber| subscriber.keys_of(of)).collect();
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// Tells the subscribers which keys were changed by a write that did change something. `only` is the key that the write
    /// names as the only one.
    #[inline]
    pub(in crate::shard) fn after_write(
        &self,
        store: &Store,
        now: UnixMs,
        before: Vec<KeyBefore>,
        only: Option<&[u8]>,
    ) {
        if !before.is_empty() {
            self.tell_changed(store, now, before, only);
        }
    }

    #[cold]
    fn tell_changed(&self, store: &Store, now: UnixMs, before: Vec<KeyBefore>, only: Option<&[u8]>) {
        for change in before.into_iter().filter_map(|key| key.change(store, now, only)) {
            self.tell(change.event());
        }
    }
}

/// Whether a key exists and can be read.
pub(in crate::shard) fn is_there(store: &Store, now: UnixMs, db: Db, key: &[u8]) -> bool {
    matches!(store.engine(db, key).meta(Address::new(db, key), now), Ok(Some(_)))
}

/// The keys that a write may change, by its declaration and its arguments.
pub(crate) enum ChangedKeys<'a> {
    /// These keys.
    Keys(SmallVec<[(Db, &'a [u8]); 4]>),
    /// Any key of these databases.
    Databases(SmallVec<[Db; 2]>),
    /// Any key.
    All,
}

/// Finds the keys that a write may change. A command that names no key is taken to change any.
pub(crate) fn changed_keys<'a>(spec: &CommandSpec, db: Db, databases: u16, args: &[&'a [u8]]) -> ChangedKeys<'a> {
    match spec.databases {
        Databases::Whole(which) => return ChangedKeys::Databases(which(db, args)),
        Databases::All => return ChangedKeys::All,
        Databases::Selected | Databases::Destination(_) => {}
    }
    let keys = match keys_of(spec, args) {
        // It will be refused.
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
            // It is the one that is changed there, and not here.
            changed_keys.pop();
        }
        changed_keys.push((to, args[*last]));
    }
    ChangedKeys::Keys(changed_keys)
}

/// A subscriber's index: `W` is who wants a key.
#[derive(Default)]
pub(in crate::shard) struct KeyIndex<W>(BTreeMap<Db, BTreeMap<Vec<u8>, W>>);

impl<W: Default> KeyIndex<W> {
    /// Gets who wants a key.
    pub(in crate::shard) fn get(&self, db: Db, key: &[u8]) -> Option<&W> {
        self.0.get(&db)?.get(key)
    }

    /// Gets who wants a key, perhaps nobody yet, to add somebody.
    pub(in crate::shard) fn entry(&mut self, db: Db, key: &[u8]) -> &mut W {
        self.0.entry(db).or_default().entry(key.to_vec()).or_default()
    }

    /// Removes somebody from those who want a key. `remove` returns whether nobody is left.
    pub(in crate::shard) fn remove(&mut self, db: Db, key: &[u8], remove: impl FnOnce(&mut W) -> bool) {
        if let Some(keys) = self.0.get_mut(&db)
            && keys.get_mut(key).is_some_and(remove)
        {
            keys.remove(key);
        }
    }

    /// The keys of some databases.
    pub(in crate::shard) fn keys_of(&self, wanted: &dyn Fn(Db) -> bool) -> Vec<(Db, Vec<u8>)> {
        let databases = self.0.iter().filter(|(db, _)| wanted(**db));
        databases.flat_map(|(&db, keys)| keys.keys().map(move |key| (db, key.clone()))).collect()
    }

    /// Number of keys.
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

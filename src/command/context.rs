//! The contexts through which read and write handlers access the store.

use std::cell::Cell;

use super::effects::Effects;
use super::error::{CommandError, STRING_TOO_LONG};
use super::events::{EventClass, EventFilter, Notification};
use crate::level::Level;
use crate::storage::store::Store;
use crate::storage::streams::StreamView;
use crate::storage::strings::{Patch, StringRead};
use crate::storage::{
    Address, Engine, Expiry, HashRead, KeyMeta, Kind, ListRead, SetRead, StorageResult, StringValue, ZsetRead,
};
use crate::types::rng::Rng;
use crate::types::slot::slot_of;
use crate::types::{ClockStep, Db, SlotSet, UnixMs};

/// Settings that handlers use. Except for `events`, a write sees the same values on every replica, because
/// `one_shard` does not change and the others come from the log.
#[derive(Clone, Copy, Debug)]
pub struct Shared {
    pub databases: u16,
    /// `proto-max-bulk-len`: the maximum length of a string that a command may build.
    pub bulk_max_bytes: i64,
    /// Whether this is a standalone server with one shard, or a cluster that was converted from such a server. If so, a
    /// command may access undeclared keys as long as its shard owns all slots. From feature level 5 on, any cluster
    /// allows that; see `has_all_keys`.
    pub one_shard: bool,
    /// `notify-keyspace-events`. It may differ between replicas, so it must not affect the store.
    pub events: EventFilter,
    /// Converts the absolute times of requests and replies.
    pub clock_step: ClockStep,
}

/// The context of a read handler: an immutable store, the current time, and hit and miss counters.
pub struct ReadContext<'a> {
    pub store: &'a Store,
    pub db: Db,
    /// The time against which expiry is checked.
    pub now: UnixMs,
    /// The feature level that determines the reply. Normally the active one, but the log entry's if the read can affect
    /// a write, as in a logged script.
    pub level: Level,
    pub shared: &'a Shared,
    /// The address of the command's probable key, if prefetching has computed it.
    pub known: Option<&'a Address<'a>>,
    /// Random generator for reads such as RANDOMKEY. In a logged script, it is the same on every replica.
    pub rng: Cell<Rng>,
    pub hits: Cell<u64>,
    pub misses: Cell<u64>,
    /// Whether lookups update the access time that OBJECT IDLETIME reports. `CLIENT NO-TOUCH` turns this off.
    pub touch: bool,
    /// Set by XREAD or RANDOMKEY if it found nothing.
    pub found_nothing: Cell<bool>,
    /// Restricts a command over all keys, such as SCAN, to these slots. The shard owns them, and may own others too.
    pub scope: Option<&'a SlotSet>,
}

impl<'a> ReadContext<'a> {
    /// Returns `now` on the wall clock.
    pub(crate) fn wall(&self) -> UnixMs {
        self.shared.clock_step.on_wall_clock(self.now)
    }

    #[inline]
    pub fn at<'k>(&self, key: &'k [u8]) -> Address<'k> {
        Address::with_known(self.db, key, self.known)
    }

    #[inline]
    pub fn engine(&self, at: Address<'_>) -> &'a dyn Engine {
        self.store.engine(at.db, at.key)
    }

    /// Returns the number of keys in scope in the selected database, including expired keys that are not yet removed.
    pub(crate) fn key_count(&self) -> usize {
        match self.scope.filter(|&scope| scope != self.store.owned()) {
            Some(scope) => self.store.keys_in_slots(self.db, scope) as usize,
            None => self.store.engines_of(self.db).map(|(_, engine)| engine.len(self.db) as usize).sum(),
        }
    }

    /// Returns whether the key's slot is in `scope`. Always true without a scope.
    pub(crate) fn is_in_scope(&self, key: &[u8]) -> bool {
        self.scope.is_none_or(|scope| scope.contains(slot_of(key)))
    }

    fn count_only(&self, found: bool) {
        let counter = if found { &self.hits } else { &self.misses };
        counter.set(counter.get() + 1);
    }

    pub(super) fn count<T>(&self, found: Option<T>) -> Option<T> {
        self.count_only(found.is_some());
        found
    }

    /// Looks up a string, counting a hit or a miss.
    #[inline(always)]
    pub fn string(&self, key: &[u8]) -> StorageResult<Option<StringValue<'a>>> {
        let at = self.at(key).touching(self.touch);
        Ok(self.count(self.engine(at).string(at, self.now)?))
    }

    /// Like `string`, for reading only parts of the value.
    pub(super) fn read_string(&self, key: &[u8]) -> StorageResult<Option<StringRead<'a>>> {
        let at = self.at(key).touching(self.touch);
        Ok(self.count(self.engine(at).read_string(at, self.now)?))
    }

    /// Looks up a hash, counting a hit or a miss.
    pub fn hash(&self, key: &[u8]) -> StorageResult<Option<HashRead<'a>>> {
        let at = self.at(key).touching(self.touch);
        Ok(self.count(self.engine(at).hash(at, self.now)?))
    }

    /// Looks up a list, counting a hit or a miss.
    pub fn list(&self, key: &[u8]) -> StorageResult<Option<ListRead<'a>>> {
        let at = self.at(key).touching(self.touch);
        Ok(self.count(self.engine(at).list(at, self.now)?))
    }

    /// Looks up a sorted set, counting a hit or a miss.
    pub fn zset(&self, key: &[u8]) -> StorageResult<Option<ZsetRead<'a>>> {
        let at = self.at(key).touching(self.touch);
        Ok(self.count(self.engine(at).zset(at, self.now)?))
    }

    /// Looks up a stream, counting a hit or a miss.
    pub fn stream(&self, key: &[u8]) -> StorageResult<Option<Box<dyn StreamView + 'a>>> {
        let at = self.at(key).touching(self.touch);
        Ok(self.count(self.engine(at).stream(at, self.now)?))
    }

    /// Looks up a set, counting a hit or a miss.
    pub fn members(&self, key: &[u8]) -> StorageResult<Option<SetRead<'a>>> {
        let at = self.at(key).touching(self.touch);
        Ok(self.count(self.engine(at).members(at, self.now)?))
    }

    /// Returns a key's type and expiry without counting a hit or a miss.
    pub fn meta(&self, key: &[u8]) -> StorageResult<Option<KeyMeta>> {
        self.meta_at(self.at(key))
    }

    fn meta_at(&self, at: Address<'_>) -> StorageResult<Option<KeyMeta>> {
        let meta = self.engine(at).meta(at, self.now)?;
        let is_expired = meta.as_ref().is_some_and(|meta| meta.kind == Kind::Hash)
            && self.level >= Level::EXPIRED_HASHES
            && self.store.may_have_due_fields(at.db, self.now)
            && self.store.is_expired_hash(at, self.now)?;
        Ok(meta.filter(|_| !is_expired))
    }

    /// Returns a key's type and expiry, counting a hit or a miss and updating the access time.
    pub(crate) fn lookup_meta(&self, key: &[u8]) -> StorageResult<Option<KeyMeta>> {
        let at = self.at(key);
        let found = self.count(self.meta_at(at)?);
        if self.touch && found.is_some() {
            self.engine(at).touch(at, self.now);
        }
        Ok(found)
    }

    /// Returns a key's type and expiry, counting a hit or a miss but not updating the access time.
    pub fn probe(&self, key: &[u8]) -> StorageResult<Option<KeyMeta>> {
        let found = self.meta(key)?;
        self.count_only(found.is_some());
        Ok(found)
    }

    pub(crate) fn with_rng<T>(&self, body: impl FnOnce(&mut Rng) -> T) -> T {
        let mut rng = self.rng.get();
        let result = body(&mut rng);
        self.rng.set(rng);
        result
    }
}

/// The context of a write handler: the mutable store, and the log entry's time and random generator.
pub struct WriteContext<'a> {
    pub store: &'a mut Store,
    pub db: Db,
    /// The log entry's time.
    pub now: UnixMs,
    /// The log entry's feature level. Options that were introduced at a later level are treated as unknown.
    pub level: Level,
    pub shared: &'a Shared,
    /// The address of the command's probable key, if prefetching has computed it.
    pub(crate) known: Option<&'a Address<'a>>,
    /// Seeded from the log entry, so it is the same on every replica.
    pub rng: &'a mut Rng,
    /// Set by a multi-key command that changed only this key. With `None`, all declared write keys count as changed.
    pub(crate) only_changed: Option<Vec<u8>>,
    /// Number of changes made, for `rdb_changes_since_last_save`. If it is 0, the write causes no key events, and
    /// a command on keys is not propagated to Redis replicas unless it records `effects`.
    pub dirty: u64,
    pub hits: u64,
    pub misses: u64,
    /// Set by a blocking command, or one that shares its handler, if it found nothing to pop or read.
    pub found_nothing: bool,
    /// The keyspace events that the handler has recorded, not yet filtered by class. Empty while notifications are off.
    pub(crate) notifications: Vec<Notification>,
    /// The effects that the handler has recorded. `None` unless a Redis replica needs them.
    pub(crate) effects: Option<Box<Effects>>,
    /// Restricts a command over all keys, such as FLUSHDB, to these slots. The shard owns them, and may own others too.
    pub scope: Option<&'a SlotSet>,
}

impl<'a> WriteContext<'a> {
    #[inline]
    pub fn new(store: &'a mut Store, db: Db, now: UnixMs, level: Level, shared: &'a Shared, rng: &'a mut Rng) -> Self {
        Self {
            store,
            db,
            now,
            level,
            shared,
            known: None,
            rng,
            only_changed: None,
            dirty: 0,
            hits: 0,
            misses: 0,
            found_nothing: false,
            notifications: Vec::new(),
            effects: None,
            scope: None,
        }
    }

    /// Returns `now` on the wall clock.
    #[inline]
    pub(crate) fn wall(&self) -> UnixMs {
        self.shared.clock_step.on_wall_clock(self.now)
    }

    #[inline]
    pub fn at<'k>(&self, key: &'k [u8]) -> Address<'k> {
        Address::with_known(self.db, key, self.known)
    }

    #[inline]
    pub fn engine(&self, at: Address<'_>) -> &dyn Engine {
        self.store.engine(at.db, at.key)
    }

    #[inline]
    pub fn engine_mut(&mut self, at: Address<'_>) -> &mut dyn Engine {
        self.store.engine_mut(at.db, at.key)
    }

    pub fn meta(&self, key: &[u8]) -> StorageResult<Option<KeyMeta>> {
        let at = self.at(key);
        self.engine(at).meta(at, self.now)
    }

    #[inline]
    pub fn string(&self, key: &[u8]) -> StorageResult<Option<StringValue<'_>>> {
        let at = self.at(key);
        self.engine(at).string(at, self.now)
    }

    /// Like `string`, for reading only parts of the value.
    pub(super) fn read_string(&self, key: &[u8]) -> StorageResult<Option<StringRead<'_>>> {
        let at = self.at(key);
        self.engine(at).read_string(at, self.now)
    }

    pub(super) fn write_string(&mut self, key: &[u8], patches: &[Patch<'_>]) -> StorageResult<()> {
        let (at, now) = (self.at(key), self.now);
        self.engine_mut(at).write_string(at, now, patches)
    }

    pub fn hash(&self, key: &[u8]) -> StorageResult<Option<HashRead<'_>>> {
        let at = self.at(key);
        self.engine(at).hash(at, self.now)
    }

    pub fn list(&self, key: &[u8]) -> StorageResult<Option<ListRead<'_>>> {
        let at = self.at(key);
        self.engine(at).list(at, self.now)
    }

    pub fn zset(&self, key: &[u8]) -> StorageResult<Option<ZsetRead<'_>>> {
        let at = self.at(key);
        self.engine(at).zset(at, self.now)
    }

    pub fn members(&self, key: &[u8]) -> StorageResult<Option<SetRead<'_>>> {
        let at = self.at(key);
        self.engine(at).members(at, self.now)
    }

    /// Counts a hit or a miss, for writes that also return the value they found.
    pub fn count(&mut self, found: bool) {
        let counter = if found { &mut self.hits } else { &mut self.misses };
        *counter += 1;
    }

    /// Records an encoded request that Redis replicas execute instead of this command.
    #[inline]
    pub(crate) fn effect(&mut self, request: impl FnOnce() -> Vec<u8>) {
        if let Some(effects) = &mut self.effects {
            effects.push_encoded(self.db, request);
        }
    }

    #[inline]
    pub fn notify(&mut self, class: EventClass, name: &'static str, key: &[u8]) {
        self.notify_in(self.db, class, name, key);
    }

    #[inline]
    pub(crate) fn notify_in(&mut self, db: Db, class: EventClass, name: &'static str, key: &[u8]) {
        if self.shared.events.is_on() {
            self.notifications.push(Notification::new(class, name, db, key));
        }
    }

    /// Records a `keymiss` event for an absent key that the command would have changed. The shard generates these
    /// events itself for keys that the command only reads.
    pub(crate) fn notify_miss(&mut self, key: &[u8]) {
        self.notify(EventClass::KeyMiss, "keymiss", key);
    }

    /// Records an event that removed elements from a collection, followed by `del` if the collection is now empty.
    #[inline]
    pub(crate) fn notify_removal(&mut self, class: EventClass, name: &'static str, key: &[u8]) {
        self.notify(class, name, key);
        self.notify_if_emptied(key);
    }

    #[inline]
    pub(crate) fn notify_field(&mut self, name: &'static str, key: &[u8], field: &[u8]) {
        if self.shared.events.is_on() {
            Notification::add_field(&mut self.notifications, self.shared.events, (name, self.db, key), field);
        }
    }

    /// Records `del` if a collection that the command changed no longer exists.
    #[inline]
    pub(crate) fn notify_if_emptied(&mut self, key: &[u8]) {
        if self.shared.events.has(EventClass::Generic) && matches!(self.meta(key), Ok(None)) {
            self.notify(EventClass::Generic, "del", key);
        }
    }

    /// Adds `count` to `dirty`, and records the event if `count` is nonzero.
    #[inline]
    pub fn changed(&mut self, count: u64, class: EventClass, name: &'static str, key: &[u8]) {
        self.dirty += count;
        if count > 0 {
            self.notify(class, name, key);
        }
    }

    /// Like `changed`, for elements removed from a collection: also records `del` if the collection is now empty.
    #[inline]
    pub fn removed(&mut self, count: u64, class: EventClass, name: &'static str, key: &[u8]) {
        self.dirty += count;
        if count > 0 {
            self.notify_removal(class, name, key);
        }
    }

    /// Creates or replaces a key with a string, and counts the change.
    #[inline]
    pub fn set_string(&mut self, key: &[u8], value: &[u8], expiry: Expiry) -> StorageResult<()> {
        let (at, now) = (self.at(key), self.now);
        self.engine_mut(at).set_string(at, value, expiry, now)?;
        self.dirty += 1;
        Ok(())
    }

    /// Removes a key. If it existed and had not expired, counts the change, records `del` and returns true.
    pub fn remove(&mut self, key: &[u8]) -> StorageResult<bool> {
        let (at, now) = (self.at(key), self.now);
        let removed = self.engine_mut(at).remove(at, now)?;
        self.changed(u64::from(removed), EventClass::Generic, "del", key);
        Ok(removed)
    }

    /// Rejects a string length above `proto-max-bulk-len`.
    pub(crate) fn check_string_length(&self, length: u64) -> Result<(), CommandError> {
        if length > self.shared.bulk_max_bytes.unsigned_abs() {
            return Err(STRING_TOO_LONG);
        }
        Ok(())
    }
}

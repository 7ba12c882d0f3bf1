//! What a handler is given.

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
use crate::types::{Db, Slot, SlotSet, UnixMs};

/// Settings that handlers use. For writes they are the same on every replica: the log has the first two, and the third
/// cannot be changed.
#[derive(Clone, Copy, Debug)]
pub struct Shared {
    /// Number of databases.
    pub databases: u16,
    /// `proto-max-bulk-len`: longest string a command may build, in bytes.
    pub bulk_max_bytes: i64,
    /// The server, or the one that became this cluster, had one shard. While a shard owns all slots, a command may then look at
    /// keys that its arguments do not name.
    pub one_shard: bool,
    /// `notify-keyspace-events`. It differs between replicas, and decides nothing about the store.
    pub events: EventFilter,
}

/// What a read sees: a store that cannot be changed, a time, and counters.
pub struct ReadContext<'a> {
    /// The shard's store.
    pub store: &'a Store,
    /// The selected database.
    pub db: Db,
    /// The time that decides what has expired.
    pub now: UnixMs,
    /// The feature level that decides the reply: the log entry's in a logged script, else the one in force.
    pub level: Level,
    /// Settings.
    pub shared: &'a Shared,
    /// Randomness of reads (RANDOMKEY, HRANDFIELD). In a script of the log it is the same on every replica.
    pub rng: Cell<Rng>,
    /// Keys that were looked up and found.
    pub hits: Cell<u64>,
    /// Keys that were looked up and not found.
    pub misses: Cell<u64>,
    /// Whether lookups leave a trace for OBJECT IDLETIME (`CLIENT NO-TOUCH` turns it off).
    pub touch: bool,
    /// A command that may wait has found nothing to read.
    pub found_nothing: Cell<bool>,
    /// The slots that a command about all keys concerns, if it names them. The shard owns them, and may own more.
    pub scope: Option<&'a SlotSet>,
}

impl<'a> ReadContext<'a> {
    /// The address of `key` in the selected database.
    #[inline]
    pub fn at<'k>(&self, key: &'k [u8]) -> Address<'k> {
        Address::new(self.db, key)
    }

    /// The engine that keeps the key.
    #[inline]
    pub fn engine(&self, at: Address<'_>) -> &'a dyn Engine {
        self.store.engine(at.db, at.key)
    }

    /// Number of keys of the selected database, expired ones that are still there included.
    pub fn key_count(&self) -> usize {
        match self.scope.filter(|&scope| scope != self.store.owned()) {
            Some(scope) => self.store.keys_in_slots(self.db, scope) as usize,
            None => self.store.engines_of(self.db).map(|(_, engine)| engine.len(self.db) as usize).sum(),
        }
    }

    /// Is true if a command about all keys concerns this one.
    pub fn is_in_scope(&self, key: &[u8]) -> bool {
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
    #[inline]
    pub fn string(&self, key: &[u8]) -> StorageResult<Option<StringValue<'a>>> {
        let at = self.at(key).touching(self.touch);
        Ok(self.count(self.engine(at).string(at, self.now)?))
    }

    /// The same, to read parts of the string.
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

    /// Kind and expiry of a key; counts nothing.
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

    /// Kind and expiry of a key, counting a hit or a miss.
    pub fn lookup_meta(&self, key: &[u8]) -> StorageResult<Option<KeyMeta>> {
        let at = self.at(key);
        let found = self.count(self.meta_at(at)?);
        if self.touch && found.is_some() {
            self.engine(at).touch(at, self.now);
        }
        Ok(found)
    }

    /// Kind and expiry of a key, counting a hit or a miss but leaving no trace for OBJECT IDLETIME.
    pub fn probe(&self, key: &[u8]) -> StorageResult<Option<KeyMeta>> {
        let found = self.meta(key)?;
        self.count_only(found.is_some());
        Ok(found)
    }

    /// Runs `body` with the generator of this context.
    pub fn with_rng<T>(&self, body: impl FnOnce(&mut Rng) -> T) -> T {
        let mut rng = self.rng.get();
        let result = body(&mut rng);
        self.rng.set(rng);
        result
    }
}

/// What a write sees: the store to change, the entry's time and generator, and no clock.
pub struct WriteContext<'a> {
    /// The shard's store.
    pub store: &'a mut Store,
    /// The selected database.
    pub db: Db,
    /// The log entry's time.
    pub now: UnixMs,
    /// The log entry's feature level. What an option of a later one would do, the command does not know.
    pub level: Level,
    /// Settings.
    pub shared: &'a Shared,
    /// The first argument, with the slot of that as a key, where that was computed before.
    pub first_argument: Option<(&'a [u8], Slot)>,
    /// Seeded from the log entry: the same on every replica.
    pub rng: &'a mut Rng,
    /// Where a command that names several keys changed one of them only: which. Else all count as changed that it may
    /// have changed by its declaration.
    pub only_changed: Option<Vec<u8>>,
    /// Number of changes made, for `rdb_changes_since_last_save` and for key events.
    pub dirty: u64,
    /// Keys that were looked up and found.
    pub hits: u64,
    /// Keys that were looked up and not found.
    pub misses: u64,
    /// A command that may wait has found nothing to pop or to read.
    pub found_nothing: bool,
    /// The events that the handler has named, of all classes; none while notifications are off.
    pub notifications: Vec<Notification>,
    /// The effects that the handler has named; `None` unless a Redis replica needs them.
    pub effects: Option<Box<Effects>>,
    /// The slots that a command about all keys concerns, if it names them. The shard owns them, and may own more.
    pub scope: Option<&'a SlotSet>,
}

impl<'a> WriteContext<'a> {
    /// The context of a write that has done nothing yet.
    #[inline]
    pub fn new(store: &'a mut Store, db: Db, now: UnixMs, level: Level, shared: &'a Shared, rng: &'a mut Rng) -> Self {
        Self {
            store,
            db,
            now,
            level,
            shared,
            first_argument: None,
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

    /// The address of `key` in the selected database.
    #[inline]
    pub fn at<'k>(&self, key: &'k [u8]) -> Address<'k> {
        Address::with_known(self.db, key, self.first_argument)
    }

    /// The engine that keeps the key.
    #[inline]
    pub fn engine(&self, at: Address<'_>) -> &dyn Engine {
        self.store.engine(at.db, at.key)
    }

    /// The engine that keeps the key, to change it.
    #[inline]
    pub fn engine_mut(&mut self, at: Address<'_>) -> &mut dyn Engine {
        self.store.engine_mut(at.db, at.key)
    }

    /// Kind and expiry of a key.
    pub fn meta(&self, key: &[u8]) -> StorageResult<Option<KeyMeta>> {
        let at = self.at(key);
        self.engine(at).meta(at, self.now)
    }

    /// Looks up a string.
    #[inline]
    pub fn string(&self, key: &[u8]) -> StorageResult<Option<StringValue<'_>>> {
        let at = self.at(key);
        self.engine(at).string(at, self.now)
    }

    /// The same, to read parts of the string.
    pub(super) fn read_string(&self, key: &[u8]) -> StorageResult<Option<StringRead<'_>>> {
        let at = self.at(key);
        self.engine(at).read_string(at, self.now)
    }

    pub(super) fn write_string(&mut self, key: &[u8], patches: &[Patch<'_>]) -> StorageResult<()> {
        let (at, now) = (self.at(key), self.now);
        self.engine_mut(at).write_string(at, now, patches)
    }

    /// Looks up a hash.
    pub fn hash(&self, key: &[u8]) -> StorageResult<Option<HashRead<'_>>> {
        let at = self.at(key);
        self.engine(at).hash(at, self.now)
    }

    /// Looks up a list.
    pub fn list(&self, key: &[u8]) -> StorageResult<Option<ListRead<'_>>> {
        let at = self.at(key);
        self.engine(at).list(at, self.now)
    }

    /// Looks up a sorted set.
    pub fn zset(&self, key: &[u8]) -> StorageResult<Option<ZsetRead<'_>>> {
        let at = self.at(key);
        self.engine(at).zset(at, self.now)
    }

    /// Looks up a set.
    pub fn members(&self, key: &[u8]) -> StorageResult<Option<SetRead<'_>>> {
        let at = self.at(key);
        self.engine(at).members(at, self.now)
    }

    /// Counts a hit or a miss, for the writes that also answer what they found.
    pub fn count(&mut self, found: bool) {
        let counter = if found { &mut self.hits } else { &mut self.misses };
        *counter += 1;
    }

    /// Names an encoded request that Redis replicas execute instead of this command.
    #[inline]
    pub fn effect(&mut self, request: impl FnOnce() -> Vec<u8>) {
        if let Some(effects) = &mut self.effects {
            effects.push_encoded(self.db, request);
        }
    }

    /// Names an event of a key of the selected database.
    #[inline]
    pub fn notify(&mut self, class: EventClass, name: &'static str, key: &[u8]) {
        self.notify_in(self.db, class, name, key);
    }

    /// Names an event of a key of any database.
    #[inline]
    pub fn notify_in(&mut self, db: Db, class: EventClass, name: &'static str, key: &[u8]) {
        if self.shared.events.is_on() {
            self.notifications.push(Notification::new(class, name, db, key));
        }
    }

    /// Names the miss of a key that the command would have changed. The shard finds those of keys that it only reads.
    pub fn notify_miss(&mut self, key: &[u8]) {
        self.notify(EventClass::KeyMiss, "keymiss", key);
    }

    /// Names an event that took elements from a collection, and `del` if they were the last.
    #[inline]
    pub fn notify_removal(&mut self, class: EventClass, name: &'static str, key: &[u8]) {
        self.notify(class, name, key);
        self.notify_if_emptied(key);
    }

    /// Names an event of a hash's field.
    #[inline]
    pub fn notify_field(&mut self, name: &'static str, key: &[u8], field: &[u8]) {
        if self.shared.events.is_on() {
            Notification::add_field(&mut self.notifications, self.shared.events, (name, self.db, key), field);
        }
    }

    /// Names `del` if a collection that the command has changed is gone.
    #[inline]
    pub fn notify_if_emptied(&mut self, key: &[u8]) {
        if self.shared.events.has(EventClass::Generic) && matches!(self.meta(key), Ok(None)) {
            self.notify(EventClass::Generic, "del", key);
        }
    }

    /// Counts changes of a key, and names their event if there are any.
    #[inline]
    pub fn changed(&mut self, count: u64, class: EventClass, name: &'static str, key: &[u8]) {
        self.dirty += count;
        if count > 0 {
            self.notify(class, name, key);
        }
    }

    /// Counts elements that were taken from a collection, and names their events if there are any.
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

    /// Removes a key, and counts the change with its event if a live one was there.
    pub fn remove(&mut self, key: &[u8]) -> StorageResult<bool> {
        let (at, now) = (self.at(key), self.now);
        let removed = self.engine_mut(at).remove(at, now)?;
        self.changed(u64::from(removed), EventClass::Generic, "del", key);
        Ok(removed)
    }

    /// Refuses a string that would be longer than a client may send.
    pub fn check_string_length(&self, length: u64) -> Result<(), CommandError> {
        if length > self.shared.bulk_max_bytes.unsigned_abs() {
            return Err(STRING_TOO_LONG);
        }
        Ok(())
    }
}

//! The `Engine` implementation of the hash engine.

use std::borrow::Cow;
use std::ops::{Bound, Range};

use super::blob::Blob;
use super::database::{Database, NewValue};
use super::dense::hash_of;
use super::expiry::DUE_BYTES;
use super::extension_value::ExtensionValue;
use super::fields::FieldExpiry;
use super::list_view::ListElements;
use super::prefetch;
use super::record::{Payload, Record};
use super::savepoint::Shift;
use super::slot_table::{Large, SlotTable};
use super::sorted::SortedSet;
use super::walk::walk;
use super::{
    HashEngine, HashFields, INLINE_EDITED_MAX_BYTES, INLINE_MAX_BYTES, access, clock_of, compact, database_mut, hashes,
    small_set,
};
use crate::storage::extension::{ExtensionEngine, ExtensionObject};
use crate::storage::field_expiry::FieldExpiryEngine;
use crate::storage::sets::SetEncoding;
use crate::storage::settings::EMBSTR_MAX_BYTES;
use crate::storage::streams::{StreamEngine, StreamObject};
use crate::storage::value::EngineUsage;
use crate::storage::{
    Address, EncodingSettings, Engine, Expiry, HashRead, KeyMeta, Kind, ListEngine, LookUp, Object, ScanCursor,
    SetEngine, StorageError, StorageResult, StringValue, SyncJob, ValueView, VisitKey, ZsetEngine,
};
use crate::types::rng::Rng;
use crate::types::{Db, UnixMs};

#[derive(Clone, Copy)]
pub(super) struct Found<'a> {
    pub(super) table: &'a SlotTable,
    pub(super) position: usize,
    pub(super) record: Record<'a>,
}

enum View<'a> {
    String(StringValue<'a>),
    Hash(HashFields<'a>),
    Zset(SortedSet<'a>),
    /// Any other type. The caller must look the key up again with that type's own method.
    Other(Kind),
}

impl<'a> Found<'a> {
    #[inline]
    pub(super) fn blob(self) -> &'a Blob {
        &self.table.table.entries()[self.position]
    }

    #[inline(always)]
    fn view(self, now: UnixMs) -> View<'a> {
        match self.record.payload() {
            Payload::Bytes { bytes, .. } => View::String(StringValue::Bytes(Cow::Borrowed(bytes))),
            Payload::Int(number) => View::String(StringValue::Int(number)),
            Payload::Compact(bytes) => View::Hash(HashFields::compact(bytes, now)),
            Payload::List(_) => View::Other(Kind::List),
            Payload::Set(_) => View::Other(Kind::Set),
            Payload::Zset(bytes) => View::Zset(SortedSet::compact(bytes)),
            Payload::Large(index) => match self.table.large(index) {
                Large::String(bytes) => View::String(StringValue::Bytes(Cow::Borrowed(bytes))),
                Large::Hash(hash) => View::Hash(HashFields::large(hash, now)),
                Large::List(_) => View::Other(Kind::List),
                Large::Set(_) => View::Other(Kind::Set),
                Large::Zset(zset) => View::Zset(SortedSet::large(zset)),
                Large::Stream(_) => View::Other(Kind::Stream),
                Large::Extension(value) => View::Other(Kind::Extension(value.head.identity().id)),
            },
        }
    }

    fn list(self) -> Option<ListElements<'a>> {
        match self.record.payload() {
            Payload::List(payload) => Some(ListElements::small(payload)),
            Payload::Large(index) => match self.table.large(index) {
                Large::List(list) => Some(ListElements::large(list)),
                _ => None,
            },
            _ => None,
        }
    }

    fn encoding(self) -> &'static str {
        match self.record.payload() {
            Payload::Bytes { bytes, edited: false } if bytes.len() <= EMBSTR_MAX_BYTES => "embstr",
            Payload::Bytes { .. } => "raw",
            Payload::Int(_) => "int",
            Payload::Compact(_) | Payload::Zset(_) => "listpack",
            Payload::List(_) => "quicklist",
            Payload::Set(bytes) => small_set::encoding(bytes).name(),
            Payload::Large(index) => match self.table.large(index) {
                Large::String(_) | Large::Extension(_) => "raw",
                Large::Hash(hash) if hash.is_small() => "listpackex",
                Large::Hash(_) | Large::Set(_) => "hashtable",
                Large::List(_) => "quicklist",
                Large::Zset(_) => "skiplist",
                Large::Stream(_) => "stream",
            },
        }
    }
}

#[inline]
fn kind_of(table: &SlotTable, record: Record<'_>) -> Kind {
    match record.payload() {
        Payload::Bytes { .. } | Payload::Int(_) => Kind::String,
        Payload::Compact(_) => Kind::Hash,
        Payload::List(_) => Kind::List,
        Payload::Set(_) => Kind::Set,
        Payload::Zset(_) => Kind::Zset,
        Payload::Large(index) => match table.large(index) {
            Large::String(_) => Kind::String,
            Large::Hash(_) => Kind::Hash,
            Large::List(_) => Kind::List,
            Large::Set(_) => Kind::Set,
            Large::Zset(_) => Kind::Zset,
            Large::Stream(_) => Kind::Stream,
            Large::Extension(value) => Kind::Extension(value.head.identity().id),
        },
    }
}

/// Chooses the stored form of a string that is set as a whole.
#[inline(always)]
fn string_value(bytes: &[u8]) -> NewValue<'_> {
    if bytes.len() <= INLINE_MAX_BYTES {
        NewValue::Inline(Payload::of_string(bytes))
    } else {
        NewValue::Large(Large::string(bytes.to_vec()))
    }
}

impl HashEngine {
    /// Looks up a key, even if it has expired.
    #[inline(always)]
    fn found(&self, at: Address<'_>) -> Option<Found<'_>> {
        let table = self.database(at.db)?.slot(at.slot)?;
        let position = table.table.find(at.hash, at.key)?;
        Some(Found { table, position, record: table.table.record(position) })
    }

    /// Looks up an unexpired key.
    #[inline(always)]
    pub(super) fn live(&self, at: Address<'_>, now: UnixMs) -> Option<Found<'_>> {
        self.found(at).filter(|found| !found.record.is_expired(now))
    }

    /// Looks up an unexpired key, and records an access if `at.touch` is set.
    #[inline(always)]
    pub(super) fn lookup_and_touch(&self, at: Address<'_>, now: UnixMs) -> Option<Found<'_>> {
        let found = self.live(at, now)?;
        if at.touch {
            access::touch(found.blob(), clock_of(now));
        }
        Some(found)
    }

    pub(super) fn list_elements(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<ListElements<'_>>> {
        let found = self.lookup_and_touch(at, now);
        found.map(|found| found.list().ok_or(StorageError::WrongType)).transpose()
    }

    pub(super) fn sorted_set(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<SortedSet<'_>>> {
        match self.lookup_and_touch(at, now).map(|found| found.view(now)) {
            None => Ok(None),
            Some(View::Zset(zset)) => Ok(Some(zset)),
            Some(_) => Err(StorageError::WrongType),
        }
    }

    /// Like `lookup_and_touch`, but returns the table and the record.
    #[inline]
    pub(super) fn lookup_record_and_touch(&self, at: Address<'_>, now: UnixMs) -> Option<(&SlotTable, Record<'_>)> {
        self.lookup_and_touch(at, now).map(|found| (found.table, found.record))
    }

    /// Returns the position of an unexpired key. Removes the key if it has expired.
    pub(super) fn live_position(&mut self, at: Address<'_>, hash: u64, now: UnixMs) -> Option<usize> {
        let database = self.databases.get_mut(usize::from(at.db.0))?.as_mut()?;
        let (position, record) = database.find_record(at.slot, hash, at.key)?;
        if record.is_expired(now) {
            database.remove(at.slot, hash, position);
            return None;
        }
        Some(position)
    }

    #[inline(always)]
    pub(super) fn put_value(&mut self, at: Address<'_>, expiry: Expiry, value: NewValue<'_>, now: UnixMs) {
        let hash = at.hash;
        let clock = clock_of(now);
        self.clock = clock;
        let database = database_mut(&mut self.databases, at.db);
        let position = database.find(at.slot, hash, at.key);
        let expires_at = match (expiry, position) {
            (Expiry::At(time), _) => Some(time),
            (Expiry::Clear, _) | (Expiry::Keep, None) => None,
            // An expired key is overwritten in place, but its expiry is not kept.
            (Expiry::Keep, Some(position)) => {
                database.record(at.slot, position).expires_at().filter(|&time| now <= time)
            }
        };
        database.put(at, hash, position, expires_at, value, clock);
    }

    /// Edits a string. If `ranges` is given, `edit` must not change existing bytes outside them.
    fn edit_bytes(
        &mut self,
        at: Address<'_>,
        now: UnixMs,
        ranges: Option<&[Range<usize>]>,
        edit: &mut dyn FnMut(&mut Vec<u8>),
    ) -> StorageResult<()> {
        let hash = at.hash;
        let clock = clock_of(now);
        self.clock = clock;
        let position = self.live_position(at, hash, now);
        let database = database_mut(&mut self.databases, at.db);
        let mut expires_at = None;
        let mut bytes = Vec::new();
        if let Some(position) = position {
            let table = database.slot(at.slot).expect("the position was found");
            let record = table.table.record(position);
            expires_at = record.expires_at();
            match record.payload() {
                Payload::Bytes { bytes: old, .. } => bytes.extend_from_slice(old),
                Payload::Int(number) => bytes = number.to_string().into_bytes(),
                Payload::Large(index) if matches!(table.large(index), Large::String(_)) => {
                    database.touch(at.slot, position, clock);
                    database.edit_large_string(at.slot, position, index, ranges, edit);
                    return Ok(());
                }
                _ => return Err(StorageError::WrongType),
            }
        }
        edit(&mut bytes);
        let value = if bytes.len() <= INLINE_EDITED_MAX_BYTES {
            NewValue::Inline(Payload::Bytes { bytes: &bytes, edited: true })
        } else {
            NewValue::Large(Large::string(bytes))
        };
        database.put(at, hash, position, expires_at, value, clock);
        Ok(())
    }
}

impl Engine for HashEngine {
    fn meta(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<KeyMeta>> {
        Ok(self.live(at, now).map(|Found { table, record, .. }| KeyMeta {
            kind: kind_of(table, record),
            expires_at: record.expires_at(),
        }))
    }

    fn encoding(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<&'static str>> {
        Ok(self.live(at, now).map(Found::encoding))
    }

    fn memory_usage(&self, at: Address<'_>, _samples: usize, now: UnixMs) -> StorageResult<Option<usize>> {
        Ok(self.live(at, now).map(|found| {
            let expiry = found.record.expires_at().map_or(0, |_| DUE_BYTES);
            let mut bytes = found.table.key_bytes(found.blob()) + expiry;
            if let Payload::Large(index) = found.record.payload()
                && let Large::Extension(value) = found.table.large(index)
            {
                bytes += value.uncounted_bytes();
            }
            bytes
        }))
    }

    fn idle_seconds(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<u64>> {
        Ok(self.live(at, now).map(|found| access::idle_seconds(found.blob().clock(), clock_of(now)).into()))
    }

    #[inline]
    fn touch(&self, at: Address<'_>, now: UnixMs) {
        if let Some(found) = self.found(at) {
            access::touch(found.blob(), clock_of(now));
        }
    }

    fn prefetch(&self, look_ups: &[LookUp<'_>]) {
        prefetch::read(self, look_ups);
    }

    fn len(&self, db: Db) -> u64 {
        self.database(db).map_or(0, Database::visible_len)
    }

    fn expires(&self, db: Db) -> u64 {
        self.database(db).map_or(0, Database::with_expiry)
    }

    fn random_key(&self, db: Db, now: UnixMs, rng: &mut Rng) -> StorageResult<Option<Vec<u8>>> {
        Ok(self.database(db).and_then(|database| database.random(now, rng)).map(<[u8]>::to_vec))
    }

    fn scan(
        &self,
        db: Db,
        cursor: ScanCursor,
        count: usize,
        now: UnixMs,
        visit: &mut VisitKey<'_>,
    ) -> StorageResult<ScanCursor> {
        let Some(database) = self.database(db) else { return Ok(ScanCursor::START) };
        let mut left = count.max(1);
        Ok(walk(database, cursor, now, |table, record| {
            left -= 1;
            visit(record.key(), kind_of(table, record)) && left > 0
        }))
    }

    fn for_each_key(&self, db: Db, prefix: &[u8], now: UnixMs, visit: &mut VisitKey<'_>) -> StorageResult<()> {
        if let Some(database) = self.database(db) {
            walk(database, ScanCursor::START, now, |table, record| {
                !record.key().starts_with(prefix) || visit(record.key(), kind_of(table, record))
            });
        }
        Ok(())
    }

    fn range(
        &self,
        _: Db,
        _: Bound<&[u8]>,
        _: Bound<&[u8]>,
        _: bool,
        _: UnixMs,
        _: &mut VisitKey<'_>,
    ) -> StorageResult<Option<()>> {
        Ok(None)
    }

    fn object(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<(Object, Option<UnixMs>)>> {
        let Some(found) = self.live(at, now) else { return Ok(None) };
        let object = match found.view(now) {
            View::String(value) => Some(Object::String(value.into_bytes().into_owned())),
            View::Hash(hash) => HashRead::Native(hash).object()?,
            View::Other(Kind::List) => self.list_object(at, now)?,
            View::Other(Kind::Set) => self.set_object(at, now)?,
            View::Zset(_) => self.zset_object(at, now)?,
            View::Other(Kind::Zset) => self.zset_object(at, now)?,
            View::Other(Kind::Stream) => match self.stream(at, now)? {
                Some(stream) => Some(Object::Stream(Box::new(StreamObject::of(&*stream)?))),
                None => None,
            },
            View::Other(Kind::Extension(id)) => match self.extension(at, id, now)? {
                Some(value) => Some(Object::Extension(Box::new(ExtensionObject::of(&*value)?))),
                None => None,
            },
            View::Other(_) => return Err(StorageError::WrongType),
        };
        Ok(object.map(|object| (object, found.record.expires_at())))
    }

    fn value_view(&self, at: Address<'_>, now: UnixMs) -> Option<(ValueView<'_>, Option<UnixMs>)> {
        let found = self.live(at, now)?;
        let view = match found.view(now) {
            View::String(value) => ValueView::String(value.into_bytes()),
            View::Hash(hash) if !hash.has_expiries() => ValueView::Hash(hash),
            View::Zset(zset) => ValueView::Zset(zset),
            View::Other(Kind::List) => ValueView::List(found.list()?),
            View::Other(Kind::Set) => ValueView::Set(super::sets::view(found).ok()?),
            View::Hash(_) | View::Other(_) => return None,
        };
        Some((view, found.record.expires_at()))
    }

    fn first_expiries(&self, db: Db, count: usize) -> StorageResult<Vec<UnixMs>> {
        Ok(self.database(db).into_iter().flat_map(|it| it.expiry_times()).take(count).collect())
    }

    fn next_expiry(&self) -> Option<UnixMs> {
        let first = self.databases.iter().flatten().filter_map(|database| database.first_due(UnixMs(i64::MAX)));
        first.map(|due| due.at).min()
    }

    fn has_due(&self, now: UnixMs) -> bool {
        let mut first = self.databases.iter().flatten().flat_map(|it| [it.first_due(now), it.first_field_due(now)]);
        first.any(|due| due.is_some_and(|due| due.at < now))
    }

    fn usage(&self) -> EngineUsage {
        let memory: usize = self.databases.iter().flatten().map(|database| database.bytes()).sum();
        EngineUsage { memory_bytes: memory as u64, ..EngineUsage::default() }
    }

    fn remove(&mut self, at: Address<'_>, now: UnixMs) -> StorageResult<bool> {
        let hash = at.hash;
        let Some(position) = self.live_position(at, hash, now) else { return Ok(false) };
        database_mut(&mut self.databases, at.db).remove(at.slot, hash, position);
        Ok(true)
    }

    fn set_expiry(&mut self, at: Address<'_>, expires_at: Option<UnixMs>, now: UnixMs) -> StorageResult<bool> {
        let hash = at.hash;
        let Some(position) = self.live_position(at, hash, now) else { return Ok(false) };
        let database = database_mut(&mut self.databases, at.db);
        database.touch(at.slot, position, clock_of(now));
        if database.record(at.slot, position).expires_at() != expires_at {
            database.set_expiry((at.slot, hash, at.key), position, expires_at);
        }
        Ok(true)
    }

    fn put_object(&mut self, at: Address<'_>, object: Object, expires_at: Option<UnixMs>) -> StorageResult<()> {
        let hash = at.hash;
        let clock = self.clock;
        let database = database_mut(&mut self.databases, at.db);
        let position = database.find(at.slot, hash, at.key);
        match object {
            Object::String(bytes) => {
                let value = if bytes.len() <= INLINE_MAX_BYTES {
                    NewValue::Inline(Payload::of_string(&bytes))
                } else {
                    NewValue::Large(Large::string(bytes))
                };
                database.put(at, hash, position, expires_at, value, clock);
            }
            Object::Hash(fields) => {
                match position {
                    Some(position) if fields.is_empty() => database.remove(at.slot, hash, position),
                    // Overwrite the key in place instead of removing it, so that a running scan still visits it.
                    Some(position) => {
                        compact::clear(&mut self.scratch);
                        let nothing = NewValue::Inline(Payload::Compact(&self.scratch));
                        database.put(at, hash, Some(position), None, nothing, clock);
                    }
                    None => {}
                }
                let pairs: Vec<(&[u8], &[u8])> =
                    fields.iter().map(|(field, value)| (field.as_slice(), value.as_slice())).collect();
                // The key is now absent or an empty hash, so the time that is passed affects only its access clock.
                hashes::set(self, at, hash, &pairs, FieldExpiry::Clear, access::time_of(clock))?;
                let database = database_mut(&mut self.databases, at.db);
                if let (Some(position), Some(_)) = (database.find(at.slot, hash, at.key), expires_at) {
                    database.set_expiry((at.slot, hash, at.key), position, expires_at);
                }
            }
            Object::ExpiringHash(fields) => self.put_expiring_hash(at, &fields, expires_at)?,
            Object::List(elements) => self.put_list(at, elements, expires_at)?,
            Object::Set(members) => self.put_set(at, members, SetEncoding::Intset, expires_at)?,
            Object::Zset(members) => self.put_zset(at, members, expires_at)?,
            Object::Stream(stream) => self.put_stream(at, &stream, expires_at)?,
            Object::Extension(object) => {
                let value = NewValue::Large(Large::Extension(ExtensionValue::new(*object)));
                database.put(at, hash, position, expires_at, value, clock);
            }
        }
        Ok(())
    }

    fn transfer(&mut self, from: Address<'_>, to: Address<'_>, take: bool, now: UnixMs) -> StorageResult<bool> {
        if take { Ok(self.move_value(from, to, now)) } else { self.copy_value(from, to, now) }
    }

    fn expire_due(&mut self, now: UnixMs, limit: usize, removed: &mut dyn FnMut(Db, &[u8])) -> StorageResult<usize> {
        for count in 0..limit {
            let first = self.databases.iter_mut().enumerate().filter_map(|(number, database)| {
                let database = database.as_mut()?;
                Some((database.first_due(now)?, Db(number as u16), database))
            });
            let Some((due, db, database)) = first.min_by_key(|(due, db, _)| (due.at, *db)) else { return Ok(count) };
            if due.at >= now {
                return Ok(count);
            }
            let position = database.find_due(due).expect("a key has every expiry of the index");
            let key = database.record(due.slot, position).key();
            let hash = hash_of(key);
            removed(db, key);
            database.remove(due.slot, hash, position);
        }
        Ok(limit)
    }

    fn flush_db(&mut self, db: Db) -> StorageResult<()> {
        match self.databases.get_mut(usize::from(db.0)).and_then(Option::take) {
            Some(database) if self.has_savepoint() => self.shifts.push(Shift::Flush(db, database)),
            Some(database) => database.retire(),
            None => {}
        }
        Ok(())
    }

    fn swap_db(&mut self, a: Db, b: Db) -> StorageResult<()> {
        if self.has_savepoint() {
            self.shifts.push(Shift::Swap(a, b));
        }
        let (a, b) = (usize::from(a.0), usize::from(b.0));
        if self.databases.len() <= a.max(b) {
            self.databases.resize_with(a.max(b) + 1, || None);
        }
        self.databases.swap(a, b);
        Ok(())
    }

    fn set_encoding(&mut self, settings: &EncodingSettings) {
        self.encoding = settings.clone();
    }

    fn encoding_settings(&self) -> &EncodingSettings {
        &self.encoding
    }

    #[inline]
    fn string(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<StringValue<'_>>> {
        match self.lookup_and_touch(at, now).map(|found| found.view(now)) {
            None => Ok(None),
            Some(View::String(value)) => Ok(Some(value)),
            Some(_) => Err(StorageError::WrongType),
        }
    }

    #[inline]
    fn set_string(&mut self, at: Address<'_>, value: &[u8], expiry: Expiry, now: UnixMs) -> StorageResult<()> {
        self.put_value(at, expiry, string_value(value), now);
        Ok(())
    }

    fn increment(&mut self, at: Address<'_>, increment: i64, now: UnixMs) -> Option<i64> {
        let hash = at.hash;
        let database = database_mut(&mut self.databases, at.db);
        let (position, record) = database.find_record(at.slot, hash, at.key).unzip();
        let live = record.filter(|record| !record.is_expired(now));
        let Payload::Int(old) = live.map_or(Payload::Int(0), Record::payload) else { return None };
        let (new, expires_at) = (old.checked_add(increment)?, live.and_then(Record::expires_at));
        self.clock = clock_of(now);
        database.put(at, hash, position, expires_at, NewValue::Inline(Payload::Int(new)), self.clock);
        Some(new)
    }

    fn set_text(&mut self, at: Address<'_>, value: &[u8], expiry: Expiry, now: UnixMs) -> StorageResult<()> {
        let value = match string_value(value) {
            NewValue::Inline(_) => NewValue::Inline(Payload::Bytes { bytes: value, edited: false }),
            large => large,
        };
        self.put_value(at, expiry, value, now);
        Ok(())
    }

    fn edit_string(&mut self, at: Address<'_>, now: UnixMs, edit: &mut dyn FnMut(&mut Vec<u8>)) -> StorageResult<()> {
        self.edit_bytes(at, now, None, edit)
    }

    fn patch_string(
        &mut self,
        at: Address<'_>,
        now: UnixMs,
        ranges: &[Range<usize>],
        edit: &mut dyn FnMut(&mut Vec<u8>),
    ) -> StorageResult<()> {
        self.edit_bytes(at, now, Some(ranges), edit)
    }

    fn hash(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<HashRead<'_>>> {
        match self.lookup_and_touch(at, now).map(|found| found.view(now)) {
            None => Ok(None),
            Some(View::Hash(hash)) => Ok(Some(HashRead::Native(hash))),
            Some(_) => Err(StorageError::WrongType),
        }
    }

    fn hash_set(&mut self, at: Address<'_>, pairs: &[(&[u8], &[u8])], now: UnixMs) -> StorageResult<usize> {
        hashes::set(self, at, at.hash, pairs, FieldExpiry::Clear, now)
    }

    fn hash_make_table(&mut self, at: Address<'_>, now: UnixMs) -> StorageResult<()> {
        hashes::make_table(self, at, at.hash, now)
    }

    fn hash_remove(&mut self, at: Address<'_>, fields: &[&[u8]], now: UnixMs) -> StorageResult<usize> {
        hashes::remove(self, at, at.hash, fields, now)
    }

    fn commit(&mut self, _: u64) -> StorageResult<()> {
        Ok(())
    }

    fn applied(&self) -> Option<u64> {
        None
    }

    fn prepare_sync(&mut self) -> StorageResult<Option<SyncJob>> {
        Ok(None)
    }
}

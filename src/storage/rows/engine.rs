//! The `Engine` implementation of the row engines.

use std::ops::Bound;

use super::counted_btree::scaled_bytes;
use super::databases::Database;
use super::field_times::FieldTimes;
use super::format::{Garbage, KeyOrder, Meta, RowRange, Shape, elements_from, is_digested, key_row, split_expiry};
use super::hash_view::RowHash;
use super::known::{Known, expires_at};
use super::strings::Pages;
use super::{RowEngine, SWEEP_ROWS_PER_COMMIT};
use crate::storage::extension::{ExtensionEngine, ExtensionObject};
use crate::storage::field_expiry::FieldExpiryEngine;
use crate::storage::sets::SetEncoding;
use crate::storage::settings::EMBSTR_MAX_BYTES;
use crate::storage::streams::{StreamEngine, StreamObject};
use crate::storage::strings::{Patch, StringRead};
use crate::storage::value::EngineUsage;
use crate::storage::{
    Address, EncodingSettings, Engine, Expiry, HashRead, KeyMeta, Kind, ListEngine, LookUp, Object, ScanCursor,
    SetEngine, StorageError, StorageResult, StringValue, SyncJob, VisitKey, ZsetEngine,
};
use crate::types::rng::Rng;
use crate::types::{Db, UnixMs};

/// Estimated overhead of each row that holds a key's name: its fixed fields, plus what the file format adds.
const KEY_OVERHEAD_BYTES: usize = 48;
/// Estimated overhead that the file format adds to an element row.
const ROW_OVERHEAD_BYTES: usize = 12;

impl RowEngine {
    /// Makes a collection report its non-compact encoding, whatever its size.
    fn make_big(&mut self, at: Address<'_>) -> StorageResult<()> {
        let old = self.known(at)?;
        let read =
            self.read_key(&self.reads(), at, |meta| Ok((meta.shape, meta.expires_at, meta.big, meta.body.to_vec())));
        let Some((shape, expires_at, false, body)) = read? else { return Ok(()) };
        let meta = Meta { expires_at, big: true, ..Meta::new(shape, at.key, &body) };
        self.replace(at, old, Some(&meta))
    }

    /// Estimates the size of `count` elements of the collection at a key, from the size of its first `samples`.
    pub(in crate::storage) fn bytes_of_elements(&self, at: Address<'_>, count: u64, samples: usize) -> u64 {
        let Ok(Some(Known { kind, collection: Some((_, len @ 1..)), .. })) = self.known(at) else { return 0 };
        let bytes = match kind {
            // The member rows of a queue begin with tombstones, which each call would have to skip.
            Kind::Zset => self.sampled_order_bytes(at, samples, UnixMs(i64::MIN)).ok(),
            _ => self.memory_usage(at, samples, UnixMs(i64::MIN)).ok().flatten(),
        };
        bytes.unwrap_or(0) as u64 / len * count.min(len)
    }

    /// Estimates the size of a collection's element rows from the first `samples` rows, or from all if `samples` is 0.
    fn sampled_element_bytes(
        &self,
        (version, len): (u64, u64),
        trimmed: &[RowRange],
        samples: usize,
    ) -> StorageResult<usize> {
        if let Some(head) = self.heads.unwritten(version) {
            return Ok(super::extensions::head_row(version).len() + head.encoded().len() + ROW_OVERHEAD_BYTES);
        }
        let (mut bytes, mut rows) = (0, 0);
        self.reads().walk_except(&elements_from(version, 0), trimmed, &mut |row, value| {
            bytes += row.len() + value.len() + ROW_OVERHEAD_BYTES;
            rows += 1;
            Ok(rows != samples)
        })?;
        Ok(scaled_bytes(bytes, rows as u64, len))
    }
}

impl Engine for RowEngine {
    fn prefetch(&self, look_ups: &[LookUp<'_>]) {
        let runs = || look_ups.chunk_by(|one, next| one.at.key == next.at.key);
        // Prefetching helps only if there are at least two lookups to overlap.
        if runs().nth(1).is_some() {
            let row = |at: Address<'_>| Some(key_row(self.order, self.databases.get(at.db)?.physical, at.slot, at.key));
            self.files.prefetch(&mut runs().filter_map(|run| row(run[0].at)));
        }
    }

    fn meta(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<KeyMeta>> {
        let known = self.known(at)?.filter(|known| known.is_live(now));
        Ok(known.map(|known| KeyMeta { kind: known.kind, expires_at: known.expires_at }))
    }

    fn encoding(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<&'static str>> {
        self.read_live(&self.reads(), at, now, |meta| {
            Ok(match meta.shape {
                Shape::Int => "int",
                Shape::Bytes if !meta.edited && meta.body.len() <= EMBSTR_MAX_BYTES => "embstr",
                Shape::Bytes | Shape::Paged | Shape::Logged | Shape::Extension(_) => "raw",
                Shape::Set => meta.set_encoding().name(),
                Shape::Hash if !meta.big && FieldTimes::of(meta)?.is_some() => "listpackex",
                Shape::Hash | Shape::List | Shape::Zset if !meta.big => "listpack",
                Shape::Hash => "hashtable",
                Shape::List => "quicklist",
                Shape::Zset => "skiplist",
                Shape::Stream => "stream",
            })
        })
    }

    fn memory_usage(&self, at: Address<'_>, samples: usize, now: UnixMs) -> StorageResult<Option<usize>> {
        let found = self.read_live(&self.reads(), at, now, |meta| {
            let collection = if meta.shape.is_collection() { Some(meta.collection()?) } else { None };
            let body_bytes = if meta.shape == Shape::Paged { Pages::of(meta)?.len } else { meta.body.len() };
            Ok((meta.shape, body_bytes, meta.expires_at.is_some(), collection, self.trimmed_rows(meta)?))
        })?;
        let Some((shape, body_bytes, expires, collection, trimmed)) = found else { return Ok(None) };
        // The key is stored in its own row, and possibly in the B+ tree's slot index and in the expiry index.
        let copies = 1 + usize::from(self.order == KeyOrder::Bytes) + usize::from(expires);
        let key_bytes = (at.key.len() + KEY_OVERHEAD_BYTES) * copies + usize::from(is_digested(at.key)) * 32;
        let elements = match collection {
            Some(_) if shape == Shape::Paged => 0,
            Some(_) if shape == Shape::List => self.sampled_list_bytes(at, samples, now)?,
            Some(collection) => {
                let order = if shape == Shape::Zset { self.sampled_order_bytes(at, samples, now)? } else { 0 };
                order + self.sampled_element_bytes(collection, &trimmed, samples)?
            }
            None => 0,
        };
        Ok(Some(key_bytes + body_bytes + elements))
    }

    fn idle_seconds(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<u64>> {
        self.read_live(&self.reads(), at, now, |_| Ok(0))
    }

    fn touch(&self, _at: Address<'_>, _now: UnixMs) {}

    fn len(&self, db: Db) -> u64 {
        self.count_visible(db).0
    }

    fn expires(&self, db: Db) -> u64 {
        self.count_visible(db).1
    }

    fn random_key(&self, db: Db, now: UnixMs, rng: &mut Rng) -> StorageResult<Option<Vec<u8>>> {
        self.pick_random_key(db, now, rng)
    }

    fn scan(
        &self,
        db: Db,
        cursor: ScanCursor,
        count: usize,
        now: UnixMs,
        visit: &mut VisitKey<'_>,
    ) -> StorageResult<ScanCursor> {
        self.scan_keys(db, cursor, count, now, visit)
    }

    fn for_each_key(&self, db: Db, prefix: &[u8], now: UnixMs, visit: &mut VisitKey<'_>) -> StorageResult<()> {
        self.walk_prefix(db, prefix, now, visit)
    }

    fn range(
        &self,
        db: Db,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        reverse: bool,
        now: UnixMs,
        visit: &mut VisitKey<'_>,
    ) -> StorageResult<Option<()>> {
        match self.order {
            KeyOrder::Slot => Ok(None),
            KeyOrder::Bytes => self.walk_range(db, (start, end), reverse, now, visit).map(Some),
        }
    }

    fn object(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<(Object, Option<UnixMs>)>> {
        let Some(KeyMeta { kind, expires_at }) = self.meta(at, now)? else { return Ok(None) };
        let object = match kind {
            Kind::String => self.string(at, now)?.map(|value| Object::String(value.into_bytes().into_owned())),
            Kind::Hash => match self.hash(at, now)? {
                Some(hash) => hash.object()?,
                None => None,
            },
            Kind::List => self.list_object(at, now)?,
            Kind::Set => self.set_object(at, now)?,
            Kind::Zset => self.zset_object(at, now)?,
            Kind::Extension(id) => match self.extension(at, id, now)? {
                Some(value) => Some(Object::Extension(Box::new(ExtensionObject::of(&*value)?))),
                None => None,
            },
            Kind::Stream => match self.stream(at, now)? {
                Some(stream) => Some(Object::Stream(Box::new(StreamObject::of(&*stream)?))),
                None => None,
            },
        };
        Ok(object.map(|object| (object, expires_at)))
    }

    fn first_expiries(&self, db: Db, count: usize) -> StorageResult<Vec<UnixMs>> {
        let mut times = Vec::new();
        if let Some(database) = self.databases.get(db) {
            database.expiries_until(&self.reads(), UnixMs(i64::MAX), &mut |row, _| {
                times.push(split_expiry(row)?.0);
                Ok(times.len() < count)
            })?;
        }
        Ok(times)
    }

    fn next_expiry(&self) -> Option<UnixMs> {
        let reads = self.reads();
        self.databases.iter().filter_map(|(_, database)| database.next_expiry(&reads, UnixMs(i64::MAX))).min()
    }

    fn has_due(&self, now: UnixMs) -> bool {
        let reads = self.reads();
        let first = |(_, database): (Db, &Database)| {
            [database.next_expiry(&reads, now), database.next_field_expiry(&reads, now)]
        };
        self.databases.iter().flat_map(first).flatten().any(|at| at < now)
    }

    fn usage(&self) -> EngineUsage {
        let files = self.files.usage();
        EngineUsage { memory_bytes: files.memory_bytes + (self.overlay.bytes() + self.heads.bytes()) as u64, ..files }
    }

    fn remove(&mut self, at: Address<'_>, now: UnixMs) -> StorageResult<bool> {
        let Some(old) = self.known(at)? else { return Ok(false) };
        self.replace(at, Some(old), None)?;
        Ok(old.is_live(now))
    }

    fn set_expiry(&mut self, at: Address<'_>, expires_at: Option<UnixMs>, now: UnixMs) -> StorageResult<bool> {
        let Some(old) = self.known(at)? else { return Ok(false) };
        if !old.is_live(now) {
            self.replace(at, Some(old), None)?;
            return Ok(false);
        }
        if old.expires_at == expires_at {
            return Ok(true);
        }
        let read =
            self.read_key(&self.reads(), at, |meta| Ok((meta.shape, meta.edited, meta.big, meta.body.to_vec())))?;
        let (shape, edited, big, body) = read.expect("the key was just there");
        let meta = Meta { expires_at, edited, big, ..Meta::new(shape, at.key, &body) };
        self.replace(at, Some(old), Some(&meta))?;
        Ok(true)
    }

    fn put_object(&mut self, at: Address<'_>, object: Object, expires_at: Option<UnixMs>) -> StorageResult<()> {
        match object {
            Object::String(value) => {
                let old = self.known(at)?;
                self.put_string(at, old, &value, expires_at)
            }
            Object::Hash(pairs) => {
                let old = self.known(at)?;
                if old.is_some() {
                    self.replace(at, old, None)?;
                }
                let pairs: Vec<(&[u8], &[u8])> = pairs.iter().map(|(field, value)| (&field[..], &value[..])).collect();
                self.new_hash(at, &pairs, expires_at)
            }
            Object::ExpiringHash(fields) => self.put_expiring_hash(at, &fields, expires_at),
            Object::List(elements) => self.put_list(at, elements, expires_at),
            Object::Set(members) => self.put_set(at, members, SetEncoding::Intset, expires_at),
            Object::Zset(members) => self.put_zset(at, members, expires_at),
            Object::Stream(stream) => self.put_stream(at, &stream, expires_at),
            // `now` matters only for `Expiry::Keep`.
            Object::Extension(object) => {
                self.put_extension(at, *object, expires_at.map_or(Expiry::Clear, Expiry::At), UnixMs(0))
            }
        }
    }

    fn transfer(&mut self, from: Address<'_>, to: Address<'_>, take: bool, now: UnixMs) -> StorageResult<bool> {
        let is_same = (from.db, from.key) == (to.db, to.key);
        let found = self.read_live(&self.reads(), from, now, |meta| {
            Ok((meta.shape, meta.edited, meta.big, meta.expires_at, meta.body.to_vec()))
        })?;
        let Some((shape, edited, big, expires_at, mut body)) = found else { return Ok(false) };
        if shape.is_collection() && !take {
            if let Some(version) = self.copy_version(from, shape)? {
                body[..size_of::<u64>()].copy_from_slice(&version.to_be_bytes());
                let (old, meta) = (self.known(to)?, Meta { expires_at, big, ..Meta::new(shape, to.key, &body) });
                return self.replace(to, old, Some(&meta)).map(|()| true);
            }
            let Some((object, expires_at)) = self.object(from, now)? else { return Ok(false) };
            self.put_object(to, object, expires_at)?;
            if big {
                self.make_big(to)?;
            }
        } else if !is_same {
            let (known, old) = (self.known(from)?, self.known(to)?);
            let meta = Meta { expires_at, edited, big, ..Meta::new(shape, to.key, &body) };
            self.replace(to, old, Some(&meta))?;
            if take {
                // The element rows now belong to the new key, so they must not become garbage.
                self.replace(from, known.map(|known| Known { collection: None, ..known }), None)?;
            }
        }
        Ok(true)
    }

    fn expire_due(&mut self, now: UnixMs, limit: usize, removed: &mut dyn FnMut(Db, &[u8])) -> StorageResult<usize> {
        self.remove_expired(now, limit, removed)
    }

    fn flush_db(&mut self, db: Db) -> StorageResult<()> {
        let Some(former) = self.databases.empty(db) else { return Ok(()) };
        self.note_garbage(Garbage::Database(former.physical), Vec::new());
        if let Some(savepoint) = &mut self.savepoint {
            savepoint.note_flush(db, former);
        }
        self.entry_open = true;
        Ok(())
    }

    fn swap_db(&mut self, a: Db, b: Db) -> StorageResult<()> {
        self.databases.swap(a, b);
        if let Some(savepoint) = &mut self.savepoint {
            savepoint.note_swap(a, b);
        }
        self.entry_open = true;
        Ok(())
    }

    fn set_encoding(&mut self, settings: &EncodingSettings) {
        self.encoding = settings.clone();
    }

    fn encoding_settings(&self) -> &EncodingSettings {
        &self.encoding
    }

    fn string(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<StringValue<'_>>> {
        self.whole_string(at, now)
    }

    fn read_string(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<StringRead<'_>>> {
        self.view_string(at, now)
    }

    fn set_string(&mut self, at: Address<'_>, value: &[u8], expiry: Expiry, now: UnixMs) -> StorageResult<()> {
        let old = self.known(at)?;
        self.put_string(at, old, value, expires_at(old, expiry, now))
    }

    fn set_text(&mut self, at: Address<'_>, value: &[u8], expiry: Expiry, now: UnixMs) -> StorageResult<()> {
        let old = self.known(at)?;
        let expires_at = expires_at(old, expiry, now);
        self.put_bytes(at, old, Meta { expires_at, ..Meta::new(Shape::Bytes, at.key, value) })
    }

    fn edit_string(&mut self, at: Address<'_>, now: UnixMs, edit: &mut dyn FnMut(&mut Vec<u8>)) -> StorageResult<()> {
        let old = self.known(at)?;
        let mut value = match self.string(at, now)? {
            Some(value) => value.into_bytes().into_owned(),
            None => Vec::new(),
        };
        edit(&mut value);
        let expires_at = old.filter(|known| known.is_live(now)).and_then(|known| known.expires_at);
        self.put_bytes(at, old, Meta { expires_at, edited: true, ..Meta::new(Shape::Bytes, at.key, &value) })
    }

    fn write_string(&mut self, at: Address<'_>, now: UnixMs, patches: &[Patch<'_>]) -> StorageResult<()> {
        self.patch_rows(at, now, patches)
    }

    fn hash(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<HashRead<'_>>> {
        let reads = self.reads();
        let found = self.read_collection(&reads, at, now, |meta| match meta.shape {
            Shape::Hash => Ok((meta.collection()?, meta.big, FieldTimes::of(meta)?)),
            _ => Err(StorageError::WrongType),
        })?;
        Ok(found.map(|(collection, big, times)| HashRead::Rows(RowHash::new(reads, collection, big).at(times, now))))
    }

    fn hash_set(&mut self, at: Address<'_>, pairs: &[(&[u8], &[u8])], now: UnixMs) -> StorageResult<usize> {
        self.set_fields(at, pairs, false, now)
    }

    fn hash_make_table(&mut self, at: Address<'_>, _: UnixMs) -> StorageResult<()> {
        self.make_big(at)
    }

    fn hash_remove(&mut self, at: Address<'_>, fields: &[&[u8]], now: UnixMs) -> StorageResult<usize> {
        self.remove_fields(at, fields, now)
    }

    fn commit(&mut self, index: u64) -> StorageResult<()> {
        self.committed = self.committed.max(index);
        self.entry_open = false;
        if self.has_garbage() {
            self.sweep(SWEEP_ROWS_PER_COMMIT)?;
        }
        self.flush_if_large()
    }

    fn applied(&self) -> Option<u64> {
        Some(self.opened_at)
    }

    fn prepare_sync(&mut self) -> StorageResult<Option<SyncJob>> {
        assert!(!self.entry_open, "a sync is prepared between log entries");
        self.finish_batch()?;
        if self.overlay.len() > 0 || self.flushed != self.committed {
            self.flush_overlay()?;
        }
        Ok(Some(self.users.during(self.files.sync_job())))
    }
}

//! Hashes: the large form, and the read view of both forms.

use super::blob::Blob;
use super::compact;
use super::dense::{DenseTable, hash_of, prefetched, record_bytes};
use super::expiry::{FieldDue, FieldExpiries};
use super::paged::Paged;
use super::record::{self, Payload, Record};
use crate::storage::value::VisitField;
use crate::storage::{EncodingSettings, ScanCursor};
use crate::types::UnixMs;
use crate::types::compaction::{Compaction, DONE, Step};
use crate::types::rng::Rng;

/// If this many randomly chosen fields have all expired, `random` takes the first unexpired field instead.
const RANDOM_TRIES: usize = 100;

/// The effect of setting a field on its expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FieldExpiry {
    Clear,
    Keep,
}

/// A hash with its own table. Its encoding is reported as `hashtable`, or as `listpackex` while it is within the
/// listpack thresholds and uses this form only because of field expiries.
#[derive(Clone)]
pub(super) struct LargeHash {
    table: DenseTable,
    bytes: usize,
    /// `None` until a field gets an expiry or `make_small` is called.
    expiries: Option<Box<FieldExpiries>>,
}

impl LargeHash {
    pub(super) fn with_capacity(fields: usize) -> Self {
        Self { table: DenseTable::with_capacity(fields), bytes: 0, expiries: None }
    }

    /// Converts a compact hash, preserving the order of its fields.
    pub(super) fn from_compact(bytes: &[u8]) -> Self {
        let mut hash = Self::with_capacity(compact::len(bytes) + 1);
        for (field, value) in compact::iter(bytes) {
            hash.add(hash_of(field), create(field, value, None));
        }
        hash
    }

    /// Number of fields, expired ones included.
    pub(super) fn len(&self) -> usize {
        self.table.len()
    }

    /// Approximate bytes of all fields and expiries.
    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.expiries.as_ref().map_or(0, |expiries| expiries.bytes())
    }

    pub(super) fn table(&self) -> &DenseTable {
        &self.table
    }

    pub(super) fn records(&self) -> &Paged<Blob> {
        self.table.entries()
    }

    pub(super) fn reserve(&mut self, fields: usize) {
        self.table.reserve(fields);
    }

    pub(super) fn is_small(&self) -> bool {
        self.expiries.as_ref().is_some_and(|expiries| expiries.small)
    }

    /// Reports the encoding as `listpackex` until the hash exceeds a threshold.
    pub(super) fn make_small(&mut self) {
        self.expiries.get_or_insert_default().small = true;
    }

    /// Reports the encoding as `hashtable`.
    pub(super) fn make_table(&mut self) {
        if let Some(expiries) = &mut self.expiries {
            expiries.small = false;
        }
    }

    /// Switches from `listpackex` to `hashtable` if setting `pairs` has exceeded a threshold.
    pub(super) fn check_small(&mut self, settings: &EncodingSettings, pairs: &[(&[u8], &[u8])]) {
        let len = self.table.len();
        if let Some(expiries) = self.expiries.as_mut().filter(|expiries| expiries.small) {
            let longest = pairs.iter().map(|(field, value)| field.len().max(value.len())).max().unwrap_or(0);
            expiries.small = len <= settings.hash_max_listpack_entries && longest <= settings.hash_max_listpack_value;
        }
    }

    /// Returns the record of a field, even if it has expired.
    pub(super) fn record(&self, field: &[u8]) -> Option<Record<'_>> {
        Some(self.table.record(self.table.find(hash_of(field), field)?))
    }

    /// Sets a field. Returns `true` if it did not exist or had expired.
    pub(super) fn set(&mut self, field: &[u8], value: &[u8], expiry: FieldExpiry, now: UnixMs) -> bool {
        let hash = hash_of(field);
        let Some(position) = self.table.find(hash, field) else {
            self.add(hash, create(field, value, None));
            return true;
        };
        let blob = self.table.blob_mut(position);
        let old = Record::of(blob).expires_at();
        let is_new = Record::of(blob).is_expired(now);
        let new = old.filter(|_| expiry == FieldExpiry::Keep && !is_new);
        if !record::overwrite(blob, new, Payload::Bytes { bytes: value, edited: false }) {
            self.bytes -= record_bytes(blob);
            *blob = create(field, value, new);
            self.bytes += record_bytes(blob);
        }
        self.change_expiry((hash, field), old, new);
        is_new
    }

    /// Sets or clears the expiry of a field. Returns `false` if the field does not exist or has expired.
    pub(super) fn set_expiry(&mut self, field: &[u8], expires_at: Option<UnixMs>, now: UnixMs) -> bool {
        let hash = hash_of(field);
        let Some(position) = self.table.find(hash, field) else { return false };
        let blob = self.table.blob_mut(position);
        let record = Record::of(blob);
        if record.is_expired(now) {
            return false;
        }
        let old = record.expires_at();
        let new = create(field, record.payload_bytes(), expires_at);
        self.bytes = self.bytes - record_bytes(blob) + record_bytes(&new);
        *blob = new;
        self.change_expiry((hash, field), old, expires_at);
        true
    }

    /// Adds a field's record. Returns `false`, adding nothing, if the field exists.
    pub(super) fn load(&mut self, blob: Blob) -> bool {
        let record = Record::of(&blob);
        let (hash, expires_at) = (hash_of(record.key()), record.expires_at());
        let is_new = self.table.find(hash, record.key()).is_none();
        if is_new {
            if let Some(at) = expires_at {
                let due = FieldDue::of(at, record.key());
                self.expiries.get_or_insert_default().by_time.insert(due, hash, record.key());
            }
            self.add(hash, blob);
        }
        is_new
    }

    /// Like `load`, but builds the record.
    pub(super) fn load_field(&mut self, field: &[u8], value: &[u8], expires_at: Option<UnixMs>) -> bool {
        self.load(create(field, value, expires_at))
    }

    fn add(&mut self, hash: u64, blob: Blob) {
        self.bytes += record_bytes(&blob);
        self.table.push(hash, blob);
    }

    /// Removes a field. Returns whether it existed and had not expired.
    pub(super) fn remove(&mut self, field: &[u8], now: UnixMs) -> bool {
        let hash = hash_of(field);
        let Some(position) = self.table.find(hash, field) else { return false };
        let blob = self.table.swap_remove(hash, position);
        self.bytes -= record_bytes(&blob);
        let record = Record::of(&blob);
        self.change_expiry((hash, field), record.expires_at(), None);
        !record.is_expired(now)
    }

    /// Reinserts a removed field at its former position.
    pub(super) fn restore(&mut self, position: usize, blob: Blob) {
        self.load(blob);
        self.table.swap_with_last(position);
    }

    /// Replaces the field at `position` with its earlier record.
    pub(super) fn restore_value(&mut self, position: usize, blob: Blob) {
        let expires_at = Record::of(&blob).expires_at();
        self.bytes += record_bytes(&blob);
        let old = std::mem::replace(self.table.blob_mut(position), blob);
        self.bytes -= record_bytes(&old);
        let old = Record::of(&old);
        self.change_expiry((hash_of(old.key()), old.key()), old.expires_at(), expires_at);
    }

    /// Updates the expiry index after a field's record has changed.
    fn change_expiry(&mut self, (hash, field): (u64, &[u8]), old: Option<UnixMs>, new: Option<UnixMs>) {
        if old == new {
            return;
        }
        if let (Some(at), Some(expiries)) = (old, &mut self.expiries) {
            expiries.by_time.remove(FieldDue::of(at, field), field);
        }
        if let Some(at) = new {
            self.expiries.get_or_insert_default().by_time.insert(FieldDue::of(at, field), hash, field);
        }
    }

    pub(super) fn first_expiry(&self) -> Option<UnixMs> {
        self.expiries.as_ref()?.by_time.first().map(|due| due.at)
    }

    /// Returns the field that expires first, if its expiry is before `now`.
    pub(super) fn first_due(&self, now: UnixMs) -> Option<Vec<u8>> {
        let by_time = &self.expiries.as_ref()?.by_time;
        let due = by_time.first().filter(|due| due.at < now)?;
        let due_of = |record: Record<'_>| Some(FieldDue::of(record.expires_at()?, record.key()));
        let position = by_time.find_first(due, &self.table, due_of).expect("a field has every expiry of the index");
        Some(self.table.record(position).key().to_vec())
    }

    pub(super) fn compact(self: &mut Box<Self>, compaction: &mut Compaction) -> Step {
        let Self { table, expiries, .. } = compaction.boxed(self, || Self::with_capacity(0));
        compaction.each(2, |compaction, part| match (part, &mut *expiries) {
            (0, _) => table.compact(compaction, |_, _| DONE),
            (_, Some(expiries)) => compaction.boxed(expiries, FieldExpiries::default).by_time.compact(compaction),
            (_, None) => DONE,
        })
    }
}

fn create(field: &[u8], value: &[u8], expires_at: Option<UnixMs>) -> Blob {
    record::create(field, expires_at, Payload::Bytes { bytes: value, edited: false }, 0)
}

/// A read view of a hash at a given time. Fields that have expired by then are not visible.
#[derive(Clone, Copy)]
pub struct HashFields<'a> {
    form: Form<'a>,
    now: UnixMs,
}

#[derive(Clone, Copy)]
enum Form<'a> {
    Compact(&'a [u8]),
    Large(&'a LargeHash),
}

impl<'a> HashFields<'a> {
    pub(super) fn compact(bytes: &'a [u8], now: UnixMs) -> Self {
        Self { form: Form::Compact(bytes), now }
    }

    pub(super) fn large(hash: &'a LargeHash, now: UnixMs) -> Self {
        Self { form: Form::Large(hash), now }
    }

    /// Returns the number of fields, including expired fields that have not been removed yet.
    pub(crate) fn len(&self) -> u64 {
        match self.form {
            Form::Compact(bytes) => compact::len(bytes) as u64,
            Form::Large(hash) => hash.len() as u64,
        }
    }

    /// Whether all fields have expired.
    pub(crate) fn is_expired(&self) -> bool {
        let Form::Large(hash) = self.form else { return false };
        let last = hash.expiries.as_ref().and_then(|expiries| expiries.by_time.last_and_count());
        last.is_some_and(|(last, count)| last.at < self.now && count == hash.len())
    }

    pub(crate) fn live_len(&self) -> u64 {
        match self.form {
            Form::Large(hash) if self.has_due_fields() => {
                hash.records().iter().filter(|blob| !Record::of(blob).is_expired(self.now)).count() as u64
            }
            _ => self.len(),
        }
    }

    pub(crate) fn get(&self, field: &[u8]) -> Option<&'a [u8]> {
        match self.form {
            Form::Compact(bytes) => compact::get(bytes, field),
            Form::Large(hash) => {
                hash.record(field).filter(|record| !record.is_expired(self.now)).map(Record::payload_bytes)
            }
        }
    }

    /// Returns `None` if the field does not exist, and `Some(None)` if it has no expiry.
    pub(crate) fn field_expiry(&self, field: &[u8]) -> Option<Option<UnixMs>> {
        match self.form {
            Form::Compact(bytes) => compact::get(bytes, field).map(|_| None),
            Form::Large(hash) => {
                hash.record(field).filter(|record| !record.is_expired(self.now)).map(Record::expires_at)
            }
        }
    }

    pub(crate) fn has_expiries(&self) -> bool {
        matches!(self.form, Form::Large(hash) if hash.first_expiry().is_some())
    }

    pub(crate) fn has_due_fields(&self) -> bool {
        matches!(self.form, Form::Large(hash) if hash.first_expiry().is_some_and(|at| self.now > at))
    }

    /// Visits the fields in order until `visit` returns false.
    pub(crate) fn for_each(&self, visit: &mut VisitField<'_>) {
        match self.form {
            Form::Compact(bytes) => {
                compact::iter(bytes).all(|(field, value)| visit(field, value));
            }
            Form::Large(hash) => {
                let records = prefetched(hash.records()).map(Record::of).filter(|record| !record.is_expired(self.now));
                records.into_iter().all(|record| visit(record.key(), record.payload_bytes()));
            }
        }
    }

    /// Runs one step of `HSCAN`. A `hashtable` is scanned downwards, and the cursor is the position below which to
    /// resume. Other encodings are returned in a single step.
    pub(crate) fn scan(&self, cursor: ScanCursor, count: usize, visit: &mut VisitField<'_>) -> ScanCursor {
        let hash = match self.form {
            Form::Large(hash) if !hash.is_small() => hash,
            _ => {
                self.for_each(visit);
                return ScanCursor::START;
            }
        };
        let below = if cursor == ScanCursor::START { usize::MAX } else { cursor.0 as usize };
        let mut left = count.max(1);
        let next = hash.table.scan_descending(below, &mut |record| {
            left -= 1;
            (record.is_expired(self.now) || visit(record.key(), record.payload_bytes())) && left > 0
        });
        ScanCursor(next as u64)
    }

    /// Visits one random unexpired field, if there is any.
    pub(crate) fn random(&self, rng: &mut Rng, visit: &mut VisitField<'_>) {
        match self.form {
            Form::Compact(bytes) => {
                if let Some((field, value)) = compact::iter(bytes).nth(rng.below(self.len()) as usize) {
                    visit(field, value);
                }
            }
            Form::Large(hash) => {
                let mut draws = (0..RANDOM_TRIES).map(|_| hash.table.record(rng.below(self.len()) as usize));
                match draws.find(|record| !record.is_expired(self.now)) {
                    Some(record) => {
                        visit(record.key(), record.payload_bytes());
                    }
                    None => self.for_each(&mut |field, value| {
                        visit(field, value);
                        false
                    }),
                }
            }
        }
    }
}

//! The read view of a hash.

use std::borrow::Cow;

use super::field_times::FieldTimes;
use super::format::{RowRange, decode_element, element_body, element_prefix, element_row, elements_from};
use super::overlay::Merged;
use crate::storage::value::VisitField;
use crate::storage::{ScanCursor, StorageError, StorageResult};
use crate::types::UnixMs;
use crate::types::rng::Rng;

/// Largest hash from which a random field is drawn by counting, with an exactly uniform distribution.
const COUNTED_MAX: u64 = 128;

/// From larger ones it is drawn among this many after a random place, which evens out the gaps
/// between hashes.
const RANDOM_WINDOW: u64 = 16;

/// A read view of a hash kept as rows.
pub struct RowHash<'a> {
    reads: Merged<'a>,
    version: u64,
    len: u64,
    big: bool,
    /// The expiries of fields, if any ever had one.
    times: Option<FieldTimes>,
    /// The same with the time of reading, if any is due.
    due: Option<(FieldTimes, UnixMs)>,
}

impl<'a> RowHash<'a> {
    pub(super) fn new(reads: Merged<'a>, meta: (u64, u64), big: bool) -> Self {
        let (version, len) = meta;
        Self { reads, version, len, big, times: None, due: None }
    }

    /// The same hash as of a time: fields that have expired by then are not seen.
    pub(super) fn at(self, times: Option<FieldTimes>, now: UnixMs) -> Self {
        let due = times.filter(|times| times.due().is_some_and(|at| now > at)).map(|times| (times, now));
        Self { times, due, ..self }
    }

    /// Number of fields, those included that have expired and were not yet removed.
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Never true: empty hashes do not exist.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The value of a field.
    ///
    /// # Errors
    /// When the files cannot be read.
    pub fn get(&self, field: &[u8]) -> StorageResult<Option<Cow<'a, [u8]>>> {
        if self.is_due(field)? {
            return Ok(None);
        }
        let row = element_row(self.version, field);
        self.reads.get_with(&row, |bytes| Ok(Cow::Owned(element_body(field, bytes)?.to_vec())))
    }

    /// Whether a field has expired.
    fn is_due(&self, field: &[u8]) -> StorageResult<bool> {
        match self.due {
            Some((times, now)) => Ok(field_time(&self.reads, times, field)?.is_some_and(|at| now > at)),
            None => Ok(false),
        }
    }

    /// Whether all fields have expired.
    ///
    /// # Errors
    /// When the files cannot be read.
    pub fn is_expired(&self) -> StorageResult<bool> {
        let Some((times, now)) = self.due.filter(|(times, _)| times.count == self.len) else { return Ok(false) };
        let mut is_expired = true;
        self.reads.walk(&FieldTimes { earliest: now, ..times }.rows(), &mut |_, _| {
            is_expired = false;
            Ok(false)
        })?;
        Ok(is_expired)
    }

    /// Number of fields that have not expired.
    ///
    /// # Errors
    /// When the files cannot be read.
    pub fn live_len(&self) -> StorageResult<u64> {
        let mut live = self.len;
        if let Some((times, now)) = self.due {
            self.reads.walk(&times.rows_before(now), &mut |_, _| {
                live -= 1;
                Ok(true)
            })?;
        }
        Ok(live)
    }

    /// The expiry of a field, if the field is there.
    ///
    /// # Errors
    /// When the files cannot be read.
    pub fn field_expiry(&self, field: &[u8]) -> StorageResult<Option<Option<UnixMs>>> {
        if self.is_due(field)? || !self.contains(field)? {
            return Ok(None);
        }
        match self.times.filter(|times| times.count > 0) {
            Some(times) => field_time(&self.reads, times, field).map(Some),
            None => Ok(Some(None)),
        }
    }

    /// Whether any field has an expiry.
    pub fn has_expiries(&self) -> bool {
        self.times.is_some_and(|times| times.count > 0)
    }

    /// Is true if a field has expired and waits for the sweep.
    pub fn has_due_fields(&self) -> bool {
        self.due.is_some()
    }

    /// Whether a field is there, expired or not.
    ///
    /// # Errors
    /// When the files cannot be read.
    pub(super) fn contains(&self, field: &[u8]) -> StorageResult<bool> {
        self.reads.contains(&element_row(self.version, field))
    }

    /// Visits every field, in the order of their hashes.
    ///
    /// # Errors
    /// When the files cannot be read.
    pub fn for_each(&self, visit: &mut VisitField<'_>) -> StorageResult<()> {
        self.reads.walk(&RowRange::with_prefix(element_prefix(self.version)), &mut |row, bytes| {
            let (_, field, value) = decode_element(row, bytes)?;
            Ok(self.is_due(field)? || visit(field, value))
        })
    }

    /// One step of `HSCAN`. The cursor is one more than the hash to go on at; fields of the same hash are
    /// visited in one step. A compact hash is visited whole, also where it has become that since the walk began.
    ///
    /// # Errors
    /// When the files cannot be read.
    pub fn scan(&self, cursor: ScanCursor, count: usize, visit: &mut VisitField<'_>) -> StorageResult<ScanCursor> {
        if !self.big {
            self.for_each(visit)?;
            return Ok(ScanCursor::START);
        }
        let Ok(from) = u32::try_from(cursor.0.saturating_sub(1)) else { return Ok(ScanCursor::START) };
        let mut next = ScanCursor::START;
        let (mut visited, mut last, mut stopped) = (0, None, false);
        self.reads.walk(&elements_from(self.version, from), &mut |row, bytes| {
            let (hash, field, value) = decode_element(row, bytes)?;
            if stopped || (visited >= count.max(1) && last != Some(hash)) {
                next = ScanCursor(u64::from(hash) + 1);
                return Ok(false);
            }
            visited += 1;
            last = Some(hash);
            stopped = !self.is_due(field)? && !visit(field, value);
            Ok(true)
        })?;
        Ok(next)
    }

    /// Visits one field chosen at random; none if all have expired.
    ///
    /// # Errors
    /// When the files cannot be read.
    pub fn random(&self, rng: &mut Rng, visit: &mut VisitField<'_>) -> StorageResult<()> {
        let len = self.live_len()?;
        if len == 0 {
            return Ok(());
        }
        let (from, skip) =
            if len <= COUNTED_MAX { (0, rng.below(len)) } else { (rng.next_u64() as u32, rng.below(RANDOM_WINDOW)) };
        // From the place to the end, then from the beginning.
        let mut left = skip;
        let mut found = false;
        for start in [from, 0] {
            self.reads.walk(&elements_from(self.version, start), &mut |row, bytes| {
                if left > 0 && self.due.is_none() {
                    left -= 1;
                    return Ok(true);
                }
                let (_, field, value) = decode_element(row, bytes)?;
                if self.is_due(field)? {
                    return Ok(true);
                }
                if left > 0 {
                    left -= 1;
                    return Ok(true);
                }
                found = true;
                visit(field, value);
                Ok(false)
            })?;
            if found {
                break;
            }
        }
        Ok(())
    }
}

/// The expiry of a field.
pub(super) fn field_time(reads: &Merged<'_>, times: FieldTimes, field: &[u8]) -> StorageResult<Option<UnixMs>> {
    reads.get_with(&element_row(times.expiries, field), |bytes| {
        let body = element_body(field, bytes)?;
        let at = body.try_into().map_err(|_| StorageError::Corrupt {
            what: "expiry of a field",
            detail: format!("{} bytes", body.len()),
        })?;
        Ok(UnixMs(i64::from_be_bytes(at)))
    })
}

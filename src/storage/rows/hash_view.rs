//! The read view of a hash.

use std::borrow::Cow;

use super::field_times::FieldTimes;
use super::format::{RowRange, decode_element, element_body, element_prefix, element_row, elements_from};
use super::overlay::Merged;
use crate::storage::value::VisitField;
use crate::storage::{ScanCursor, StorageError, StorageResult};
use crate::types::UnixMs;
use crate::types::rng::Rng;

/// Up to this many fields, a random field is chosen by index, which is exactly uniform.
const COUNTED_MAX: u64 = 128;

/// In a larger hash, a random field is one of this many that follow a random name hash. That reduces the bias from
/// unequal gaps between name hashes.
const RANDOM_WINDOW: u64 = 16;

pub struct RowHash<'a> {
    reads: Merged<'a>,
    version: u64,
    len: u64,
    big: bool,
    /// `None` if the hash has never had a field expiry.
    times: Option<FieldTimes>,
    /// `times` and the time of the read, if any field has expired by then.
    due: Option<(FieldTimes, UnixMs)>,
}

impl<'a> RowHash<'a> {
    pub(super) fn new(reads: Merged<'a>, meta: (u64, u64), big: bool) -> Self {
        let (version, len) = meta;
        Self { reads, version, len, big, times: None, due: None }
    }

    /// Returns the view as of `now`, which hides expired fields.
    pub(super) fn at(self, times: Option<FieldTimes>, now: UnixMs) -> Self {
        let due = times.filter(|times| times.due().is_some_and(|at| now > at)).map(|times| (times, now));
        Self { times, due, ..self }
    }

    /// Returns the number of fields, including expired ones that have not been swept yet.
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    pub(crate) fn get(&self, field: &[u8]) -> StorageResult<Option<Cow<'a, [u8]>>> {
        if self.is_due(field)? {
            return Ok(None);
        }
        let row = element_row(self.version, field);
        self.reads.get_with(&row, |bytes| Ok(Cow::Owned(element_body(field, bytes)?.to_vec())))
    }

    fn is_due(&self, field: &[u8]) -> StorageResult<bool> {
        match self.due {
            Some((times, now)) => Ok(field_time(&self.reads, times, field)?.is_some_and(|at| now > at)),
            None => Ok(false),
        }
    }

    pub(crate) fn is_expired(&self) -> StorageResult<bool> {
        let Some((times, now)) = self.due.filter(|(times, _)| times.count == self.len) else { return Ok(false) };
        let mut is_expired = true;
        self.reads.walk(&FieldTimes { earliest: now, ..times }.rows(), &mut |_, _| {
            is_expired = false;
            Ok(false)
        })?;
        Ok(is_expired)
    }

    pub(crate) fn live_len(&self) -> StorageResult<u64> {
        let mut live = self.len;
        if let Some((times, now)) = self.due {
            self.reads.walk(&times.rows_before(now), &mut |_, _| {
                live -= 1;
                Ok(true)
            })?;
        }
        Ok(live)
    }

    /// Returns `None` if the field is absent or expired, and `Some(None)` if it has no expiry.
    pub(crate) fn field_expiry(&self, field: &[u8]) -> StorageResult<Option<Option<UnixMs>>> {
        if self.is_due(field)? || !self.contains(field)? {
            return Ok(None);
        }
        match self.times.filter(|times| times.count > 0) {
            Some(times) => field_time(&self.reads, times, field).map(Some),
            None => Ok(Some(None)),
        }
    }

    pub(crate) fn has_expiries(&self) -> bool {
        self.times.is_some_and(|times| times.count > 0)
    }

    pub(crate) fn has_due_fields(&self) -> bool {
        self.due.is_some()
    }

    /// Returns whether a field exists, even if it has expired.
    pub(super) fn contains(&self, field: &[u8]) -> StorageResult<bool> {
        self.reads.contains(&element_row(self.version, field))
    }

    /// Visits the fields that have not expired, ordered by name hash.
    pub(crate) fn for_each(&self, visit: &mut VisitField<'_>) -> StorageResult<()> {
        self.reads.walk(&RowRange::with_prefix(element_prefix(self.version)), &mut |row, bytes| {
            let (_, field, value) = decode_element(row, bytes)?;
            Ok(self.is_due(field)? || visit(field, value))
        })
    }

    /// Runs one step of `HSCAN`. The cursor is the name hash to resume at, plus 1. Fields with the same name hash are
    /// visited in the same step. A compact hash is visited whole, whatever the cursor.
    pub(crate) fn scan(
        &self,
        cursor: ScanCursor,
        count: usize,
        visit: &mut VisitField<'_>,
    ) -> StorageResult<ScanCursor> {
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

    /// Visits one random field, or none if all have expired.
    pub(crate) fn random(&self, rng: &mut Rng, visit: &mut VisitField<'_>) -> StorageResult<()> {
        let len = self.live_len()?;
        if len == 0 {
            return Ok(());
        }
        let (from, skip) =
            if len <= COUNTED_MAX { (0, rng.below(len)) } else { (rng.next_u64() as u32, rng.below(RANDOM_WINDOW)) };
        // Scan from the random start to the end, then wrap around.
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

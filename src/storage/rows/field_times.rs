//! Encodes the rows for hash field expiry, and their summary in the key's row. See [`format`](super::format).

use std::collections::BTreeMap;

use super::format::{
    COLLECTION_BYTES, EXPIRY_HEADER_BYTES, Meta, Physical, RowRange, Shape, after_prefix, be_u64, collection_body,
    corrupt, element_prefix, index_name, push_part, push_physical, push_time, row_with,
};
use crate::storage::StorageResult;
use crate::types::UnixMs;

/// Returns the row key that indexes a hash by its earliest field expiry `at`.
pub(super) fn field_due_row(physical: Physical, at: UnixMs, key: &[u8]) -> Vec<u8> {
    let mut row = field_due_start(physical, at);
    push_part(&mut row, key);
    row
}

pub(super) fn field_due_prefix(physical: Physical) -> Vec<u8> {
    let mut row = row_with(b'Y', EXPIRY_HEADER_BYTES);
    push_physical(&mut row, physical);
    row
}

/// Returns the prefix of the index rows of hashes whose earliest field expiry is `at`.
pub(super) fn field_due_start(physical: Physical, at: UnixMs) -> Vec<u8> {
    let mut row = field_due_prefix(physical);
    push_time(&mut row, at);
    row
}

/// Returns the row key that orders a field by expiry within its hash.
pub(super) fn field_time_row(times: u64, at: UnixMs, field: &[u8]) -> Vec<u8> {
    let mut row = element_prefix(times);
    push_time(&mut row, at);
    push_part(&mut row, field);
    row
}

/// Decodes the time and field of a `field_time_row`.
pub(super) fn split_field_time<'r>(row: &'r [u8], value: &'r [u8]) -> StorageResult<(UnixMs, &'r [u8])> {
    const WHAT: &str = "field expiry row";
    let header = element_prefix(0).len();
    let at = be_u64(row.get(header..).unwrap_or_default(), WHAT)? ^ 1 << 63;
    Ok((UnixMs(at.cast_signed()), index_name(&row[header + 8..], value)))
}

/// The summary of field expiries in the row of a hash's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FieldTimes {
    /// The version of the element rows that hold the expiries.
    pub(super) expiries: u64,
    pub(super) count: u64,
    /// The earliest expiry, if `count` is not 0. Only a lower bound while expiries are being removed.
    pub(super) earliest: UnixMs,
}

impl FieldTimes {
    /// Decodes the summary. Returns `None` unless the key is a hash that has had a field expiry.
    pub(super) fn of(meta: &Meta<'_>) -> StorageResult<Option<Self>> {
        const WHAT: &str = "hash";
        if meta.shape != Shape::Hash || meta.body.len() == COLLECTION_BYTES {
            return Ok(None);
        }
        let rest = meta.body.get(COLLECTION_BYTES..).filter(|rest| rest.len() == 24);
        let rest = rest.ok_or_else(|| corrupt(WHAT, meta.body))?;
        Ok(Some(Self {
            expiries: be_u64(rest, WHAT)?,
            count: be_u64(&rest[8..], WHAT)?,
            earliest: UnixMs(be_u64(&rest[16..], WHAT)?.cast_signed()),
        }))
    }

    /// Returns the version of the rows that order the fields by expiry.
    pub(super) fn times(&self) -> u64 {
        self.expiries + 1
    }

    /// Returns the range of the rows that order the fields by expiry. It starts at `earliest`, past older tombstones.
    pub(super) fn rows(&self) -> RowRange {
        let prefix = element_prefix(self.times());
        let end = after_prefix(&prefix);
        let mut start = prefix;
        push_time(&mut start, self.earliest);
        RowRange { start, end }
    }

    /// Like `rows`, but only for fields that expire before `end`.
    pub(super) fn rows_before(&self, end: UnixMs) -> RowRange {
        let mut range = RowRange { end: element_prefix(self.times()), ..self.rows() };
        push_time(&mut range.end, end);
        range
    }

    pub(super) fn due(&self) -> Option<UnixMs> {
        (self.count > 0).then_some(self.earliest)
    }
}

const FIRST_TIMES_MAX: usize = 1 << 12;

/// Maps a hash's [`FieldTimes::times`] to a lower bound for its first time-ordered row. Without the bound, if fields
/// get new expiries one by one, each search for the earliest would scan the tombstones of all earlier changes. Kept in
/// memory only; no result depends on it.
#[derive(Default)]
pub(super) struct FirstTimes(BTreeMap<u64, Vec<u8>>);

impl FirstTimes {
    /// Moves the start of `range` forward to the lower bound recorded for the hash, if there is one.
    pub(super) fn narrow(&self, times: u64, range: &mut RowRange) {
        if let Some(first) = self.0.get(&times).filter(|first| **first > range.start) {
            range.start.clone_from(first);
        }
    }

    /// Records `row` as the hash's first row.
    pub(super) fn found(&mut self, times: u64, row: &[u8]) {
        if self.0.len() >= FIRST_TIMES_MAX {
            self.0.clear();
        }
        self.0.insert(times, row.to_vec());
    }

    /// Lowers the hash's bound if the new `row` precedes it.
    pub(super) fn added(&mut self, times: u64, row: &[u8]) {
        if let Some(first) = self.0.get_mut(&times).filter(|first| row < &first[..]) {
            *first = row.to_vec();
        }
    }
}

/// Encodes the body in the row of a hash's key.
pub(super) fn hash_body(version: u64, len: u64, times: Option<FieldTimes>) -> Vec<u8> {
    let mut body = collection_body(version, len).to_vec();
    if let Some(times) = times {
        body.extend_from_slice(&times.expiries.to_be_bytes());
        body.extend_from_slice(&times.count.to_be_bytes());
        body.extend_from_slice(&times.earliest.0.to_be_bytes());
    }
    body
}

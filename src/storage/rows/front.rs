//! Where an index begins whose first rows are removed all the time.
//!
//! An LSM tree has the places of removed rows for a while, and a search for the first row steps over them. The first row that was
//! found last time is a bound that saves this. A row that is added before it does not move the bound back, which would bring
//! all of those places back with it: a few such rows are remembered one by one. All this is in memory only, and nobody sees
//! the difference.

use std::collections::BTreeMap;
use std::ops::Bound;

use parking_lot::Mutex;

use super::format::RowRange;
use super::overlay::Merged;
use super::store::VisitRow;
use crate::storage::StorageResult;

/// Most rows that are remembered one by one.
const EARLY_MAX: usize = 1024;
/// The length of a row from which on none is: one of a long name has the name as its value.
const EARLY_MAX_BYTES: usize = 4096;

/// The beginning of an index.
#[derive(Debug, Default)]
pub(super) struct Front {
    /// All rows before this one are among the early ones.
    first: Mutex<Vec<u8>>,
    early: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Clone for Front {
    fn clone(&self) -> Self {
        Self { first: self.first.lock().clone().into(), early: self.early.clone() }
    }
}

impl Front {
    /// Notes that a row was written.
    pub(super) fn added(&mut self, row: &[u8], value: &[u8]) {
        let first = self.first.get_mut();
        if row >= &first[..] {
            return;
        }
        let is_long = row.len() + value.len() > EARLY_MAX_BYTES;
        self.early.insert(row.to_vec(), if is_long { Vec::new() } else { value.to_vec() });
        if (is_long || self.early.len() > EARLY_MAX)
            && let Some((earliest, _)) = std::mem::take(&mut self.early).pop_first()
        {
            *first = earliest;
        }
    }

    /// Notes that a row was removed.
    pub(super) fn removed(&mut self, row: &[u8]) {
        self.early.remove(row);
    }

    /// Whether there may be a row before `end`.
    pub(super) fn may_have_any(&self, end: &[u8]) -> bool {
        !self.early.is_empty() || &self.first.lock()[..] < end
    }

    /// Visits the rows of a range until `visit` wants no more. There must be none before the range.
    pub(super) fn walk(&self, reads: &Merged<'_>, range: RowRange, visit: &mut VisitRow<'_>) -> StorageResult<()> {
        self.walk_without(reads, range, |_, _| false, visit)
    }

    /// The same, but hidden rows count as removed. The front must be rebuilt before a row stops being hidden.
    pub(super) fn walk_without(
        &self,
        reads: &Merged<'_>,
        range: RowRange,
        is_hidden: impl Fn(&[u8], &[u8]) -> bool,
        visit: &mut VisitRow<'_>,
    ) -> StorageResult<()> {
        if range.start >= range.end {
            return Ok(());
        }
        for (row, value) in
            self.early.range::<[u8], _>((Bound::Included(&range.start[..]), Bound::Excluded(&range.end[..])))
        {
            if !is_hidden(row, value) && !visit(row, value)? {
                return Ok(());
            }
        }
        let first = self.first.lock().clone();
        let range = RowRange { start: first.max(range.start), end: range.end };
        if range.start >= range.end {
            return Ok(());
        }
        let mut found = None;
        reads.walk(&range, &mut |row, value| {
            if is_hidden(row, value) {
                return Ok(true);
            }
            found.get_or_insert_with(|| row.to_vec());
            visit(row, value)
        })?;
        *self.first.lock() = found.unwrap_or(range.end);
        Ok(())
    }
}

//! Tracks the start of an index whose first rows are constantly being deleted.
//!
//! A search for the first row of an LSM tree has to skip the tombstones of deleted rows. Starting at the first row
//! found last time avoids that. Moving this bound back for a new row that sorts before it would expose those
//! tombstones again. Instead, a limited number of such *early* rows are kept in a map. All of this is in memory only,
//! and no result depends on it.

use std::collections::BTreeMap;
use std::ops::Bound;

use parking_lot::Mutex;

use super::format::RowRange;
use super::overlay::Merged;
use super::store::VisitRow;
use crate::storage::StorageResult;

/// Maximum number of early rows. Beyond that, the bound moves back.
const EARLY_MAX: usize = 1024;
/// Maximum size of an early row; a larger one moves the bound back. A row can be large if its value holds a long key.
const EARLY_MAX_BYTES: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct Front {
    /// The bound at which scans start. Every visible row before it is in `early`.
    first: Mutex<Vec<u8>>,
    early: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Clone for Front {
    fn clone(&self) -> Self {
        Self { first: self.first.lock().clone().into(), early: self.early.clone() }
    }
}

impl Front {
    /// Must be called when a row of the index is written.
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

    /// Must be called when a row of the index is deleted.
    pub(super) fn removed(&mut self, row: &[u8]) {
        self.early.remove(row);
    }

    /// Returns whether there may be a row before `end`.
    pub(super) fn may_have_any(&self, end: &[u8]) -> bool {
        !self.early.is_empty() || &self.first.lock()[..] < end
    }

    /// Visits the rows of a range until `visit` returns false. The index must have no rows before the range.
    pub(super) fn walk(&self, reads: &Merged<'_>, range: RowRange, visit: &mut VisitRow<'_>) -> StorageResult<()> {
        self.walk_without(reads, range, |_, _| false, visit)
    }

    /// Like `walk`, but treats hidden rows as deleted. The `Front` must be reset before such a row is visible again.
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

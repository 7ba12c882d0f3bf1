//! The overlay of rows that are not yet in the files, and reads that merge the two.
//!
//! Writes go to the [`Overlay`] first. This lets a log entry read its own writes, keeps an entry's rows together until
//! it ends, and combines many small LMDB commits, each of which would rewrite a path of pages. While a batch is written
//! in the background (`writer`), its rows form a frozen layer between the new rows and the files.

use std::cell::OnceCell;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::format::{Meta, RowRange};
use super::interrupt;
use super::known::Known;
use super::layer::{Change, Layer};
use super::long_rows::LongRows;
use super::store::{OrderedStore, StoreView, VisitRow};
use crate::storage::StorageResult;

/// Bytes that a scan reads between checks for an interrupt. Less than a disk block, so that each block gets a check.
const UNCHECKED_MAX_BYTES: usize = 1024;

/// For each row changed under a savepoint, its previous entry in the overlay, or `None` if it had none.
type Journal = BTreeMap<Vec<u8>, Option<Option<Vec<u8>>>>;

/// Rows written or deleted since the last flush.
#[derive(Default)]
pub(super) struct Overlay {
    /// The changes since the last batch started.
    rows: Layer,
    /// The batch that is being written.
    frozen: Option<Arc<Layer>>,
    /// Whether a row was deleted since the last batch started.
    has_removals: bool,
    /// Range deletions. No command reads or writes these ranges again, so `Merged` ignores this list.
    removed: Vec<RowRange>,
    /// Cached existence and key attributes of long rows, to avoid rereading them. Reset when the next batch starts.
    long: LongRows,
    /// `Some` while a savepoint is open.
    journal: Option<Journal>,
}

impl Overlay {
    fn set(&mut self, row: Vec<u8>, value: Option<Vec<u8>>) {
        self.has_removals |= value.is_none();
        let noted = self.journal.as_mut().map(|journal| journal.entry(row.clone()));
        let old = self.rows.insert(row, value);
        if let Some(entry) = noted {
            entry.or_insert(old);
        }
    }

    /// Iterates over the changes of both layers in a range. The newer layer takes precedence.
    fn range<'a>(&'a self, range: &'a RowRange, reverse: bool) -> impl Iterator<Item = Change<'a>> {
        let mut newer = self.rows.range(range, reverse).peekable();
        let mut older = self.frozen.as_ref().map(|frozen| frozen.range(range, reverse).peekable());
        std::iter::from_fn(move || {
            let Some(older) = &mut older else { return newer.next() };
            let order = match (newer.peek(), older.peek()) {
                (Some(&(new, _)), Some(&(old, _))) if reverse => old.cmp(new),
                (Some(&(new, _)), Some(&(old, _))) => new.cmp(old),
                (Some(_), None) => Ordering::Less,
                (None, _) => Ordering::Greater,
            };
            if order.is_eq() {
                older.next();
            }
            if order.is_gt() { older.next() } else { newer.next() }
        })
    }

    /// Opens or releases a savepoint. While one is open, there must be no flush and no range deletion.
    pub(super) fn set_savepoint(&mut self, is_open: bool) {
        self.journal = is_open.then(BTreeMap::new);
    }

    /// Closes the savepoint, and restores the rows to their state when it was opened.
    pub(super) fn roll_back(&mut self) {
        for (row, old) in self.journal.take().unwrap_or_default() {
            match old {
                Some(value) => self.set(row, value),
                None => self.rows.forget(&row),
            }
        }
        // The cache may describe a row that was just rolled back.
        self.long = LongRows::default();
    }

    /// Copies the rows, for an engine that never flushes them.
    pub(super) fn copy(&self) -> Self {
        Self { rows: self.rows.clone(), frozen: self.frozen.clone(), ..Self::default() }
    }

    /// Copies another overlay's changes in a range, including deletions.
    pub(super) fn copy_from(&mut self, other: &Self, range: &RowRange) {
        for (row, value) in other.range(range, false) {
            self.set(row.clone(), value.clone());
        }
    }

    pub(super) fn put(&mut self, row: Vec<u8>, value: Vec<u8>) {
        self.set(row, Some(value));
    }

    pub(super) fn remove(&mut self, row: Vec<u8>) {
        self.set(row, None);
    }

    /// Deletes a range of rows, none of which may be read or written again.
    pub(super) fn remove_range(&mut self, range: RowRange) {
        debug_assert!(self.frozen.is_none(), "a store that removes ranges has no background writer");
        let rows: Vec<Vec<u8>> = self.rows.range(&range, false).map(|(row, _)| row.clone()).collect();
        for row in rows {
            self.rows.forget(&row);
        }
        self.removed.push(range);
    }

    /// Returns `None` if the overlay has no change for the row, and `Some(None)` if the row is deleted.
    pub(super) fn get(&self, row: &[u8]) -> Option<Option<&[u8]>> {
        self.rows.get(row).or_else(|| self.frozen.as_ref()?.get(row))
    }

    pub(super) fn removed(&self) -> &[RowRange] {
        &self.removed
    }

    /// Returns the number of changes that are not yet in a batch.
    pub(super) fn len(&self) -> usize {
        self.rows.rows().len() + self.removed.len()
    }

    /// Returns the approximate size of the changes that are not yet in a batch.
    pub(super) fn new_bytes(&self) -> usize {
        self.rows.bytes()
    }

    /// Returns the approximate size of all changes, including frozen ones.
    pub(super) fn bytes(&self) -> usize {
        self.rows.bytes() + self.frozen.as_ref().map_or(0, |frozen| frozen.bytes())
    }

    pub(super) fn has_removals(&self) -> bool {
        self.has_removals
    }

    /// Writes all changes to `store`, and clears them only if that succeeds.
    pub(super) fn flush(&mut self, store: &dyn OrderedStore) -> StorageResult<()> {
        assert!(self.frozen.is_none(), "batches are written in order");
        store.write(self.rows.rows(), &self.removed)?;
        *self = Self::default();
        Ok(())
    }

    /// Freezes the rows as a batch. They stay readable until [`forget_frozen`](Self::forget_frozen).
    pub(super) fn freeze(&mut self) -> Arc<Layer> {
        assert!(self.frozen.is_none() && self.removed.is_empty(), "batches are written in order");
        let frozen = Arc::new(std::mem::take(self).rows);
        self.frozen = Some(Arc::clone(&frozen));
        frozen
    }

    pub(super) fn share_frozen(&self) -> Option<Arc<Layer>> {
        self.frozen.clone()
    }

    /// Drops the frozen rows, once their batch is in the files.
    pub(super) fn forget_frozen(&mut self) {
        self.frozen = None;
    }

    /// Merges the frozen rows back after their batch has failed, so that the next batch includes them.
    pub(super) fn thaw(&mut self) {
        if let Some(frozen) = self.frozen.take() {
            self.has_removals |= frozen.rows().values().any(Option::is_none);
            self.rows.add_older(Arc::unwrap_or_clone(frozen));
        }
    }
}

/// A read view that merges the overlay with the files.
pub(super) struct Merged<'a> {
    overlay: &'a Overlay,
    store: &'a dyn OrderedStore,
    /// Opened by the first read that needs the files, and reused afterwards.
    view: OnceCell<Box<dyn StoreView + 'a>>,
}

impl<'a> Merged<'a> {
    pub(super) fn new(overlay: &'a Overlay, store: &'a dyn OrderedStore) -> Self {
        Self { overlay, store, view: OnceCell::new() }
    }

    fn view(&self) -> StorageResult<&(dyn StoreView + 'a)> {
        interrupt::check()?;
        let view = match self.view.get() {
            Some(view) => view,
            None => {
                let opened = self.store.view()?;
                self.view.get_or_init(|| opened)
            }
        };
        Ok(&**view)
    }

    /// Calls `read` on a row's value. Returns `None` if the row does not exist.
    pub(super) fn get_with<T>(
        &self,
        row: &[u8],
        read: impl FnOnce(&[u8]) -> StorageResult<T>,
    ) -> StorageResult<Option<T>> {
        self.look_up(row, read, |view, found| view.get(row, found))
    }

    /// Looks a row up in the overlay, and then in the files.
    fn look_up<T>(
        &self,
        row: &[u8],
        read: impl FnOnce(&[u8]) -> StorageResult<T>,
        get: impl FnOnce(&dyn StoreView, &mut dyn FnMut(&[u8])) -> StorageResult<()>,
    ) -> StorageResult<Option<T>> {
        if let Some(value) = self.overlay.get(row) {
            return value.map(read).transpose();
        }
        let mut read = Some(read);
        let mut result = None;
        get(self.view()?, &mut |value| {
            interrupt::note_read(value.len());
            result = read.take().map(|read| read(value));
        })?;
        result.transpose()
    }

    pub(super) fn contains(&self, row: &[u8]) -> StorageResult<bool> {
        if self.long_row(row).is_some() {
            return Ok(true);
        }
        let found = self.get_with(row, |value| {
            self.overlay.long.note(row, value, None);
            Ok(())
        })?;
        Ok(found.is_some())
    }

    pub(super) fn known(&self, row: &[u8]) -> StorageResult<Option<Known>> {
        if let Some(Some(known)) = self.long_row(row) {
            return Ok(Some(known));
        }
        if let Some(known) = self.store.known(row).filter(|_| self.overlay.get(row).is_none()) {
            return interrupt::check().map(|()| known);
        }
        let read = |value: &[u8]| {
            let known = Known::of(&Meta::decode(value)?)?;
            // A collection's row can be long too, as with a long name. It is not cached, because reads need its body.
            if known.collection.is_none() {
                self.note_long(row, value, known);
            }
            Ok(known)
        };
        self.look_up(row, read, |view, found| view.get_attributes(row, found))
    }

    /// Caches the attributes of a string key, if its row is long.
    pub(super) fn note_long(&self, row: &[u8], value: &[u8], known: Known) {
        self.overlay.long.note(row, value, Some(known));
    }

    /// Looks up a row in the `LongRows` cache. Returns `None` if it is not cached, or the overlay has changed it.
    pub(super) fn long_row(&self, row: &[u8]) -> Option<Option<Known>> {
        self.overlay.long.get(row).filter(|_| self.overlay.get(row).is_none())
    }

    /// Visits the rows of a range in order.
    pub(super) fn walk(&self, range: &RowRange, visit: &mut VisitRow<'_>) -> StorageResult<()> {
        self.walk_either_way(range, false, visit)
    }

    /// Like `walk`, but a string may be a stub, which has its attributes and not its value.
    pub(super) fn walk_attributes(&self, range: &RowRange, visit: &mut VisitRow<'_>) -> StorageResult<()> {
        self.merge(range, false, visit, |view, visit| view.walk_attributes(&range.start, &range.end, false, visit))
    }

    /// Like `walk`, but skips the ranges in `skipped`, which must be sorted by start.
    pub(super) fn walk_except<'r>(
        &self,
        range: &RowRange,
        skipped: impl IntoIterator<Item = &'r RowRange>,
        visit: &mut VisitRow<'_>,
    ) -> StorageResult<()> {
        let (mut start, mut goes_on) = (range.start.clone(), true);
        for gap in skipped {
            let part = RowRange { start, end: gap.start.as_slice().min(&range.end).to_vec() };
            self.walk(&part, &mut |row, value| {
                goes_on = visit(row, value)?;
                Ok(goes_on)
            })?;
            if !goes_on {
                return Ok(());
            }
            start = part.start.max(gap.end.clone());
        }
        self.walk(&RowRange { start, end: range.end.clone() }, visit)
    }

    /// Visits the rows of a range, in descending order if `reverse` is set.
    pub(super) fn walk_either_way(
        &self,
        range: &RowRange,
        reverse: bool,
        visit: &mut VisitRow<'_>,
    ) -> StorageResult<()> {
        self.merge(range, reverse, visit, |view, visit| view.walk(&range.start, &range.end, reverse, visit))
    }

    /// Merges the overlay into a walk of the files.
    fn merge(
        &self,
        range: &RowRange,
        reverse: bool,
        visit: &mut VisitRow<'_>,
        walk: impl FnOnce(&dyn StoreView, &mut VisitRow<'_>) -> StorageResult<()>,
    ) -> StorageResult<()> {
        if range.start >= range.end {
            return Ok(());
        }
        let mut ours = self.overlay.range(range, reverse);
        let mut take = move || ours.next();
        let mut next = take();
        let (mut going, mut unchecked_bytes) = (true, 0);
        walk(self.view()?, &mut |row, value| {
            if unchecked_bytes >= UNCHECKED_MAX_BYTES {
                interrupt::note_read(std::mem::take(&mut unchecked_bytes));
                interrupt::check()?;
            }
            unchecked_bytes += row.len() + value.len();
            while let Some((our_row, our_value)) = next {
                let order = if reverse { row.cmp(our_row) } else { our_row[..].cmp(row) };
                if order.is_gt() {
                    break;
                }
                next = take();
                if let Some(our_value) = our_value {
                    going = visit(our_row, our_value)?;
                }
                if order.is_eq() || !going {
                    return Ok(going);
                }
            }
            going = visit(row, value)?;
            Ok(going)
        })?;
        while let Some((row, value)) = next.filter(|_| going) {
            next = take();
            if let Some(value) = value {
                going = visit(row, value)?;
            }
        }
        Ok(())
    }
}

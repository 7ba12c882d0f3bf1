//! Rows that are not yet in the database files, and reads that see both.
//!
//! Writes go to the [`Overlay`] first. This gives a log entry its own writes before it is complete, keeps
//! an entry's rows together until its end, and turns many small LMDB commits, each of which
//! rewrites a path of pages, into one. While a batch is written in the background (`writer`), its rows are a frozen layer
//! between the new rows and the files.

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

/// A walk may be interrupted after so many bytes. That is less than a read from the disk brings.
const UNCHECKED_MAX_BYTES: usize = 1024;

/// What each row that has changed was in the overlay before; `None` if the overlay did not have it.
type Journal = BTreeMap<Vec<u8>, Option<Option<Vec<u8>>>>;

/// Rows written or removed since the last flush.
#[derive(Default)]
pub(super) struct Overlay {
    /// The rows since the last batch was begun.
    rows: Layer,
    /// The batch that is being written.
    frozen: Option<Arc<Layer>>,
    /// Whether a row was removed since the last batch was begun.
    has_removals: bool,
    /// Ranges removed as a whole. Nothing in them is ever read or written again, so reads need not
    /// look at them.
    removed: Vec<RowRange>,
    /// Of the files and the frozen rows, as they are until the next batch is begun.
    long: LongRows,
    /// There while a savepoint is.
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

    /// The changes of both layers in a range, in order or in reverse.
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

    /// Begins or ends a savepoint. Nothing is flushed and no range is removed under one.
    pub(super) fn set_savepoint(&mut self, is_open: bool) {
        self.journal = is_open.then(BTreeMap::new);
    }

    /// Ends the savepoint, and brings back the rows as they were at its beginning.
    pub(super) fn roll_back(&mut self) {
        for (row, old) in self.journal.take().unwrap_or_default() {
            match old {
                Some(value) => self.set(row, value),
                None => self.rows.forget(&row),
            }
        }
        // It may describe a row that was written here.
        self.long = LongRows::default();
    }

    /// The rows, for an engine that never writes them.
    pub(super) fn copy(&self) -> Self {
        Self { rows: self.rows.clone(), frozen: self.frozen.clone(), ..Self::default() }
    }

    /// Copies what another overlay has of a range, removals included.
    pub(super) fn copy_from(&mut self, other: &Self, range: &RowRange) {
        for (row, value) in other.range(range, false) {
            self.set(row.clone(), value.clone());
        }
    }

    /// Writes a row.
    pub(super) fn put(&mut self, row: Vec<u8>, value: Vec<u8>) {
        self.set(row, Some(value));
    }

    /// Removes a row.
    pub(super) fn remove(&mut self, row: Vec<u8>) {
        self.set(row, None);
    }

    /// Removes rows of which none will be read or written again.
    pub(super) fn remove_range(&mut self, range: RowRange) {
        debug_assert!(self.frozen.is_none(), "a store that removes ranges has no background writer");
        let rows: Vec<Vec<u8>> = self.rows.range(&range, false).map(|(row, _)| row.clone()).collect();
        for row in rows {
            self.rows.forget(&row);
        }
        self.removed.push(range);
    }

    /// The value of a row written here, `Some(None)` when it was removed here.
    pub(super) fn get(&self, row: &[u8]) -> Option<Option<&[u8]>> {
        self.rows.get(row).or_else(|| self.frozen.as_ref()?.get(row))
    }

    /// The ranges removed as a whole.
    pub(super) fn removed(&self) -> &[RowRange] {
        &self.removed
    }

    /// Number of rows that are in no batch yet.
    pub(super) fn len(&self) -> usize {
        self.rows.rows().len() + self.removed.len()
    }

    /// Approximate bytes of the rows that are in no batch yet.
    pub(super) fn new_bytes(&self) -> usize {
        self.rows.bytes()
    }

    /// Approximate bytes of all rows.
    pub(super) fn bytes(&self) -> usize {
        self.rows.bytes() + self.frozen.as_ref().map_or(0, |frozen| frozen.bytes())
    }

    /// Whether the next batch removes rows.
    pub(super) fn has_removals(&self) -> bool {
        self.has_removals
    }

    /// Writes everything to a store and, only if that succeeded, forgets it.
    pub(super) fn flush(&mut self, store: &dyn OrderedStore) -> StorageResult<()> {
        assert!(self.frozen.is_none(), "batches are written in order");
        store.write(self.rows.rows(), &self.removed)?;
        *self = Self::default();
        Ok(())
    }

    /// Makes the rows a batch. They stay readable until [`forget_frozen`](Self::forget_frozen).
    pub(super) fn freeze(&mut self) -> Arc<Layer> {
        assert!(self.frozen.is_none() && self.removed.is_empty(), "batches are written in order");
        let frozen = Arc::new(std::mem::take(self).rows);
        self.frozen = Some(Arc::clone(&frozen));
        frozen
    }

    /// The batch is in the files.
    pub(super) fn forget_frozen(&mut self) {
        self.frozen = None;
    }

    /// The batch was not written, so its rows belong to the next one.
    pub(super) fn thaw(&mut self) {
        if let Some(frozen) = self.frozen.take() {
            self.has_removals |= frozen.rows().values().any(Option::is_none);
            self.rows.add_older(Arc::unwrap_or_clone(frozen));
        }
    }
}

/// The rows of the files with those of the overlay over them.
pub(super) struct Merged<'a> {
    overlay: &'a Overlay,
    store: &'a dyn OrderedStore,
    /// Opened by the first read that the overlay cannot answer, used by all after it.
    view: OnceCell<Box<dyn StoreView + 'a>>,
}

impl<'a> Merged<'a> {
    pub(super) fn new(overlay: &'a Overlay, store: &'a dyn OrderedStore) -> Self {
        Self { overlay, store, view: OnceCell::new() }
    }

    /// The files, for one more read.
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

    /// What `read` makes of a row's value, `None` when there is no such row.
    pub(super) fn get_with<T>(
        &self,
        row: &[u8],
        read: impl FnOnce(&[u8]) -> StorageResult<T>,
    ) -> StorageResult<Option<T>> {
        if let Some(value) = self.overlay.get(row) {
            return value.map(read).transpose();
        }
        let mut read = Some(read);
        let mut result = None;
        self.view()?.get(row, &mut |value| {
            interrupt::note_read(value.len());
            result = read.take().map(|read| read(value));
        })?;
        result.transpose()
    }

    /// Whether a row is there.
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

    /// What the row of a key says of it.
    pub(super) fn known(&self, row: &[u8]) -> StorageResult<Option<Known>> {
        if let Some(Some(known)) = self.long_row(row) {
            return Ok(Some(known));
        }
        self.get_with(row, |value| {
            let known = Known::of(&Meta::decode(value)?)?;
            // The row of a collection with a long name is long too, but reads want what else is in it.
            if known.collection.is_none() {
                self.note_long(row, value, known);
            }
            Ok(known)
        })
    }

    /// Notes a string whose row was read, if the row is long.
    pub(super) fn note_long(&self, row: &[u8], value: &[u8], known: Known) {
        self.overlay.long.note(row, value, Some(known));
    }

    /// What is known of a long row of the files, if it was not changed since.
    pub(super) fn long_row(&self, row: &[u8]) -> Option<Option<Known>> {
        self.overlay.long.get(row).filter(|_| self.overlay.get(row).is_none())
    }

    /// Visits the rows of a range in order.
    pub(super) fn walk(&self, range: &RowRange, visit: &mut VisitRow<'_>) -> StorageResult<()> {
        self.walk_either_way(range, false, visit)
    }

    /// The same without the rows of some ranges, which are sorted by their starts.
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

    /// Visits the rows of a range in order, or in the opposite one.
    pub(super) fn walk_either_way(
        &self,
        range: &RowRange,
        reverse: bool,
        visit: &mut VisitRow<'_>,
    ) -> StorageResult<()> {
        if range.start >= range.end {
            return Ok(());
        }
        let mut ours = self.overlay.range(range, reverse);
        let mut take = move || ours.next();
        let mut next = take();
        let (mut going, mut unchecked_bytes) = (true, 0);
        self.view()?.walk(&range.start, &range.end, reverse, &mut |row, value| {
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

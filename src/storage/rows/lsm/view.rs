//! Reads from an LSM engine, sped up by the row cache, the key directory and known runs of tombstones (`gaps`).

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use rocksdb::{DB, DBRawIterator, ErrorKind, ReadOptions, ReadTier};

use super::directory::{Directory, Whereabouts};
use super::gaps::Gaps;
use super::row_cache::{Owner, RowCache};
use super::value_log::{ValueLog, is_read_again, logged_id};
use crate::fail_point;
use crate::storage::rows::damage::DamageReport;
use crate::storage::rows::format::{KEY_ROWS, RowRange, after_row, is_of_expiry_index};
use crate::storage::rows::store::{DirectRead, Rows, StoreView, VisitRow};
use crate::storage::{StorageError, StorageResult};

/// A run of this many tombstones is recorded as a gap. Skipping them costs about as much as a few seeks.
const SKIPPED_MAX: u64 = 64;

/// An engine's cached rows and gaps. Both match the database, except that rows in a deleted range may stay cached.
pub(super) struct ReadCaches {
    rows: &'static RowCache,
    owner: AtomicU64,
    gaps: Mutex<Gaps>,
    /// Held exclusively during a write, and shared by readers while they cache a result.
    writing: RwLock<()>,
    /// Number of completed writes. A read caches its result only if this has not changed since it began, so a write
    /// need not wait for reads of the database.
    writes: AtomicU64,
    options: ReadOptions,
    memory_options: ReadOptions,
}

impl ReadCaches {
    pub(super) fn new(rows: &'static RowCache) -> Self {
        Self {
            rows,
            owner: AtomicU64::new(Owner::unused().0),
            gaps: Mutex::default(),
            writing: RwLock::default(),
            writes: AtomicU64::new(0),
            options: ReadOptions::default(),
            memory_options: memory_options(),
        }
    }

    pub(super) fn owner(&self) -> Owner {
        Owner(self.owner.load(Ordering::Acquire))
    }

    fn cache(&self, owner: Owner, row: &[u8], value: Option<&[u8]>) {
        if !is_of_expiry_index(row) {
            self.rows.set(owner, row, value);
        }
    }

    /// Calls `note` unless a write has completed since the counter was `writes`.
    fn unless_written_since(&self, writes: u64, note: impl FnOnce()) {
        let _unchanged = self.writing.read();
        if self.writes.load(Ordering::Acquire) == writes {
            note();
        }
    }

    /// Runs `write`, which must write this batch to the database and the key directory, and updates the caches to match.
    pub(super) fn write(
        &self,
        rows: &Rows,
        removed: &[RowRange],
        write: impl FnOnce() -> Result<(), rocksdb::Error>,
    ) -> StorageResult<()> {
        let _writing = self.writing.write();
        let written = write();
        self.writes.fetch_add(1, Ordering::Release);
        let mut gaps = self.gaps.lock();
        // The rows of a deleted collection or database are never looked up again, so they may stay cached. But a range
        // across several row tags clears the engine for a copy from another replica, which may reuse the same row keys.
        if written.is_err() || removed.iter().any(|range| range.start.first() != range.end.first()) {
            self.owner.store(Owner::unused().0, Ordering::Release);
            *gaps = Gaps::default();
        }
        written?;
        let owner = self.owner();
        for (row, value) in rows {
            self.cache(owner, row, value.as_deref());
            if value.is_some() {
                gaps.written(row);
            } else {
                gaps.removed(row);
            }
        }
        Ok(())
    }
}

/// Returns options with which a read fails as `Incomplete` if it needs a block that is not cached.
fn memory_options() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_read_tier(ReadTier::BlockCache);
    options
}

/// A view of the live database. It needs no snapshot, because nothing is written while a command's view is alive.
pub(super) struct LsmView<'a> {
    pub(super) db: &'a DB,
    pub(super) values: &'a ValueLog,
    pub(super) shortcuts: &'a Arc<ReadCaches>,
    pub(super) directory: &'a Arc<Directory>,
    pub(super) damage: &'a DamageReport,
}

impl StoreView for LsmView<'_> {
    fn get(&self, row: &[u8], found: &mut dyn FnMut(&[u8])) -> StorageResult<()> {
        self.damage.watch(self.get_with(row, Wanted::Value, true, found))
    }

    fn get_from_memory(&self, row: &[u8], found: &mut dyn FnMut(&[u8])) -> bool {
        !needs_disk(&self.get_with(row, Wanted::Value, false, found))
    }

    fn get_attributes(&self, row: &[u8], found: &mut dyn FnMut(&[u8])) -> StorageResult<()> {
        self.damage.watch(self.get_with(row, Wanted::Attributes, true, found))
    }

    fn attributes_from_memory(&self, row: &[u8], found: &mut dyn FnMut(&[u8])) -> bool {
        !needs_disk(&self.get_with(row, Wanted::Attributes, false, found))
    }

    fn begins_in_memory(&self, range: &RowRange) -> bool {
        let mut options = memory_options();
        options.set_max_skippable_internal_keys(SKIPPED_MAX);
        seek(self.db, options, (&range.start, &range.end), false).status().is_ok()
    }

    fn walk(&self, start: &[u8], end: &[u8], reverse: bool, visit: &mut VisitRow<'_>) -> StorageResult<()> {
        if end <= KEY_ROWS.start || KEY_ROWS.end <= start {
            return self.walk_attributes(start, end, reverse, visit);
        }
        let stubs = |start: &[u8], visit: &mut VisitRow<'_>| self.walk_attributes(start, end, reverse, visit);
        self.damage.watch(self.values.files().walk(start, reverse, &stubs, visit))
    }

    fn walk_attributes(&self, start: &[u8], end: &[u8], reverse: bool, visit: &mut VisitRow<'_>) -> StorageResult<()> {
        let mut rest = RowRange { start: start.to_vec(), end: end.to_vec() };
        loop {
            let Some(part) = self.shortcuts.gaps.lock().take_part(&mut rest, reverse) else { return Ok(()) };
            if !self.damage.watch(self.walk_part(part, reverse, visit))? {
                return Ok(());
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Wanted {
    Value,
    /// A stub will do.
    Attributes,
}

fn needs_disk(read: &StorageResult<()>) -> bool {
    match read {
        Err(StorageError::Lsm(error)) => error.kind() == ErrorKind::Incomplete,
        Err(StorageError::Io(error)) => error.kind() == io::ErrorKind::WouldBlock,
        _ => false,
    }
}

impl LsmView<'_> {
    fn get_with(&self, row: &[u8], wanted: Wanted, may_wait: bool, found: &mut dyn FnMut(&[u8])) -> StorageResult<()> {
        let shortcuts = self.shortcuts;
        if let Some(value) = shortcuts.rows.get(shortcuts.owner(), row) {
            value.as_deref().into_iter().for_each(found);
            return Ok(());
        }
        let writes = shortcuts.writes.load(Ordering::Acquire);
        let mut conclude = |value: Option<&[u8]>| {
            if may_wait {
                fail_point::reach_read(row);
            }
            if value.is_none_or(|value| logged_id(row, value).is_none()) {
                shortcuts.unless_written_since(writes, || shortcuts.cache(shortcuts.owner(), row, value));
            }
            value.into_iter().for_each(&mut *found);
            Ok(())
        };
        let id = match self.directory.whereabouts(row) {
            Whereabouts::Absent => return Ok(()),
            Whereabouts::Logged(id) if wanted == Wanted::Value => id,
            _ => {
                let options = if may_wait { &shortcuts.options } else { &shortcuts.memory_options };
                let value = self.db.get_pinned_opt(row, options)?;
                let Some(id) =
                    value.as_ref().filter(|_| wanted == Wanted::Value).and_then(|value| logged_id(row, value))
                else {
                    return conclude(value.as_deref());
                };
                id
            }
        };
        if !may_wait && fail_point::wants_read(row) {
            return Err(io::Error::from(io::ErrorKind::WouldBlock).into());
        }
        match self.values.files().read(id, row, may_wait) {
            Ok(value) => conclude(Some(&value)),
            // Only a prefetch runs beside a write, after which the cleaner may have dropped the record.
            Err(_) if shortcuts.writes.load(Ordering::Acquire) != writes => {
                Err(io::Error::from(io::ErrorKind::WouldBlock).into())
            }
            Err(error) => Err(error),
        }
    }

    /// Needs the key directory, by which the row is cached unless this very key is written meanwhile.
    pub(super) fn direct_read(&self, row: &[u8]) -> Option<DirectRead> {
        let Whereabouts::Logged(id) = self.directory.whereabouts(row) else { return None };
        let (block, max_bytes) = (self.values.files().block_of(id, false).ok()?, self.shortcuts.rows.long_max_bytes());
        let file = block.direct_file()?;
        if block.bytes() > max_bytes || is_read_again(&block) || fail_point::wants_read(row) {
            return None;
        }
        let (range, row) = (block.range.clone(), row.to_vec());
        let (caches, directory) = (Arc::clone(self.shortcuts), Arc::clone(self.directory));
        let accept = Box::new(move |bytes: &[u8]| {
            let Some(value) = block.value_in(bytes, id, &row).ok().filter(|it| it.len() <= max_bytes) else {
                return false;
            };
            let _unchanged = caches.writing.read();
            let is_current = directory.whereabouts(&row) == Whereabouts::Logged(id);
            if is_current {
                caches.rows.set_long(caches.owner(), &row, &value);
            }
            is_current
        });
        Some(DirectRead { file, range, accept })
    }

    /// Visits the rows of a range, and records any gaps between them. Returns false if `visit` stopped the scan.
    fn walk_part(&self, mut part: RowRange, reverse: bool, visit: &mut VisitRow<'_>) -> StorageResult<bool> {
        while part.start < part.end {
            let mut options = ReadOptions::default();
            options.set_max_skippable_internal_keys(SKIPPED_MAX);
            let mut rows = seek(self.db, options, (&part.start, &part.end), reverse);
            while let Some((row, value)) = rows.item() {
                if !visit(row, value)? {
                    return Ok(false);
                }
                pass(&mut part, row, reverse);
                step(&mut rows, reverse);
            }
            match rows.status() {
                Ok(()) => break,
                Err(error) if error.kind() == ErrorKind::Incomplete => {}
                Err(error) => return Err(error.into()),
            }
            if part.start >= part.end {
                break;
            }
            let rows = self.cross_gap(&part, reverse)?;
            let Some((row, value)) = rows.item() else { break };
            if !visit(row, value)? {
                return Ok(false);
            }
            pass(&mut part, row, reverse);
        }
        Ok(true)
    }

    /// Seeks to the next row however many tombstones precede it, and records their range as a gap.
    fn cross_gap(&self, part: &RowRange, reverse: bool) -> StorageResult<DBRawIterator<'_>> {
        let writes = self.shortcuts.writes.load(Ordering::Acquire);
        let rows = seek(self.db, ReadOptions::default(), (&part.start, &part.end), reverse);
        rows.status()?;
        let mut gap = part.clone();
        match rows.key() {
            Some(row) if reverse => gap.start = after_row(row),
            Some(row) => gap.end = row.to_vec(),
            None => {}
        }
        self.shortcuts.unless_written_since(writes, || self.shortcuts.gaps.lock().add(gap));
        Ok(rows)
    }
}

/// Shrinks a range to the part that remains after `row`, in the direction of the scan.
fn pass(range: &mut RowRange, row: &[u8], reverse: bool) {
    if reverse {
        row.clone_into(&mut range.end);
    } else {
        row.clone_into(&mut range.start);
        range.start.push(0);
    }
}

/// Returns an iterator at the first row between two bounds, or at the last if `reverse` is set.
fn seek<'d>(db: &'d DB, mut options: ReadOptions, (start, end): (&[u8], &[u8]), reverse: bool) -> DBRawIterator<'d> {
    options.set_iterate_lower_bound(start);
    options.set_iterate_upper_bound(end);
    let mut rows = db.raw_iterator_opt(options);
    if reverse {
        rows.seek_to_last();
    } else {
        rows.seek_to_first();
    }
    rows
}

fn step(rows: &mut DBRawIterator<'_>, reverse: bool) {
    if reverse {
        rows.prev();
    } else {
        rows.next();
    }
}

/// Visits the rows between two bounds, without using the gaps.
pub(super) fn walk_rows(
    db: &DB,
    options: ReadOptions,
    bounds: (&[u8], &[u8]),
    reverse: bool,
    visit: &mut VisitRow<'_>,
) -> StorageResult<()> {
    let mut rows = seek(db, options, bounds, reverse);
    while let Some((row, value)) = rows.item() {
        if !visit(row, value)? {
            return Ok(());
        }
        step(&mut rows, reverse);
    }
    Ok(rows.status()?)
}

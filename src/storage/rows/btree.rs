//! The `OrderedStore` on LMDB.
//!
//! LMDB has no checksums and trusts its file, so the library is used only for writes. Reads parse the pages themselves
//! (`page`, `cursor`, `tree`) and verify each row (`checksum`), and the pages that a write needs are checked before
//! LMDB sees them. Corruption therefore gives an error that names the file, instead of a wrong row, a missing row or a
//! signal (`map`).
//!
//! A durable environment uses `NO_META_SYNC` without `WRITE_MAP`: a commit syncs its data pages, but not the meta page
//! that points to them. A machine crash thus loses at most the last commit, which is in the raft log, and never
//! corrupts the file. Without any sync, a crash could leave the whole file unreadable, and the raft log could not
//! rebuild it, because the entries before the last snapshot are gone.
//!
//! The file is memory-mapped, and only scans and long values use read-ahead. The kernel decides which pages stay in
//! memory, and these may be a small part of the file. Reads run concurrently with a commit. All views of one commit
//! share a read transaction, which keeps its pages from being reused.

mod audit;
mod checksum;
mod cursor;
mod header;
mod journal;
mod map;
mod mirror;
mod packed_rows;
mod page;
mod read_ahead;
mod sync;
#[cfg(test)]
mod tests;
mod tree;

use std::fs::File;
use std::io::{self, Write};
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use heed::types::Bytes;
use heed::{CommitOrAbort, Database, Env, MdbError, RoTxn, RwTxn, WithoutTls};
use parking_lot::{Mutex, RwLock};

use super::damage::DamageReport;
use super::format::RowRange;
use super::frozen::PinnedRows;
use super::lmdb::open_environment;
use super::options::{LogSync, RowOptions, process_memory_bytes};
use super::pinned::{Pinned, PinnedStore};
use super::store::{FrozenRows, OrderedStore, Rows, StoreView, VisitRow};
use super::writer;
use crate::storage::value::EngineUsage;
use crate::storage::{StorageError, StorageResult, SyncJob};
use crate::{disk, fail_point};
use checksum::{Coverage, FIRST_ROW, MARKER_ROW};
use journal::Journal;
use mirror::Mirror;
use page::META_PAGES;
use sync::SyncedFile;
use tree::{Origin, Tree};

const DATA_FILE: &str = "data.mdb";
/// With less free space than this, a short write is attributed to a full disk.
const FULL_DISK_BYTES: u64 = 8 << 20;
/// Adding checksums grows the file, so with less free disk space than this only the final step may run.
const CONVERSION_RESERVE_BYTES: u64 = 256 << 20;
/// In `add_checksums`, each row counts as this many bytes of work in addition to its own size.
const CONVERSION_ROW_BYTES: usize = 64;
/// The slot index's `journal` starts moving into the index once it exceeds this many bytes per row of the tree. That
/// rewrites about eight bytes of index for each byte of journal.
const JOURNAL_ROW_BYTES: u64 = 4;
/// A tree whose journal limit would be lower gets no journal: its slot index has too few pages to benefit.
const JOURNAL_MIN_BYTES: u64 = 64 << 10;
/// All journals of the process together may use its memory divided by this.
const JOURNAL_MEMORY_DIVISOR: u64 = 32;
/// Greater than every row key, because row keys start with an ASCII character.
const END: &[u8] = &[0xff];

/// A row key with its new value, or with `None` to delete the row.
type Change<'r> = (&'r [u8], Option<&'r [u8]>);

fn changes_of(rows: &Rows) -> Vec<Change<'_>> {
    rows.iter().map(|(row, value)| (&row[..], value.as_deref())).collect()
}

pub(super) struct BTreeStore {
    env: Env<WithoutTls>,
    table: Database<'static, Bytes, Bytes>,
    file: Arc<SyncedFile>,
    last: RwLock<Arc<Commit>>,
    /// Held during a commit, when the file may be ahead of `last`. Holds the compact copy that `shrink` is building.
    committing: Mutex<Option<Mirror>>,
    peak_row_bytes: AtomicU64,
    map_bytes: u64,
    damage: DamageReport,
    directory: PathBuf,
    log: LogSync,
}

impl BTreeStore {
    pub(super) fn open(path: &Path, options: &RowOptions) -> StorageResult<Self> {
        disk::create_dir_all(path)?;
        let damage = DamageReport::default();
        let origin = Origin { path: path.join(DATA_FILE).into(), report: damage.clone() };
        let existing = match File::open(&origin.path) {
            Ok(file) if file.metadata()?.len() > 0 => Some(Tree::open(&file, origin.clone())?),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
            _ => None,
        };
        let env = open_environment(path, options)?;
        let file = env.try_clone_inner_file()?;
        if existing.is_none() && options.durable {
            file.sync_all()?;
        }
        let tree = existing.map_or_else(|| Tree::open(&file, origin.clone()), Ok)?;
        if options.durable {
            // Sync even an existing file's directory: the process that created it may have died before this point.
            disk::sync_dir(path)?;
        }
        let table = env
            .open_databases_and_commit(env.read_txn()?, |opener, read| {
                opener.open_database::<Bytes, Bytes>(read, None).map(CommitOrAbort::<_, ()>::Commit)
            })?
            .commit()
            .flatten()
            .ok_or_else(|| origin.damaged("the environment has no main table"))?;
        let file = Arc::new(SyncedFile::new(file, META_PAGES as usize * tree.page_bytes(), options.durable));
        let journal = Journal::load(&tree)?;
        let (last, committing) = (RwLock::new(Commit::new(tree, journal, &env)?), Mutex::new(None));
        let (map_bytes, log) = (env.info().map_size as u64, options.log.clone());
        let (peak_row_bytes, directory) = (AtomicU64::new(0), path.to_owned());
        Ok(Self { env, table, file, last, committing, peak_row_bytes, map_bytes, damage, directory, log })
    }

    fn last(&self) -> Arc<Commit> {
        Arc::clone(&self.last.read())
    }

    fn classify_error(&self, error: heed::Error) -> StorageError {
        if matches!(&error, heed::Error::Io(error) if error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error()))
            && self.lacks_room()
        {
            // LMDB reports a short write as EIO.
            return StorageError::Io(io::Error::from(io::ErrorKind::StorageFull));
        }
        if !matches!(error, heed::Error::Mdb(MdbError::MapFull)) {
            return StorageError::BTree(error);
        }
        let text = format!("the B+ tree file has reached its limit of {} bytes (MDB_MAP_FULL)", self.map_bytes);
        StorageError::Io(io::Error::new(io::ErrorKind::StorageFull, text))
    }

    /// Returns whether the disk is nearly full. A quota shows only in a write, so this also writes a temporary file.
    fn lacks_room(&self) -> bool {
        let probe = || {
            let mut file = tempfile::tempfile_in(&self.directory)?;
            io::copy(&mut io::Read::take(io::repeat(1), FULL_DISK_BYTES), &mut file)?;
            file.sync_data()
        };
        self.has_less_room_than(FULL_DISK_BYTES) || probe().is_err_and(|error| disk::is_full(error.kind()))
    }

    fn has_less_room_than(&self, bytes: u64) -> bool {
        disk::free_bytes(&self.directory).is_some_and(|free| free < bytes)
    }

    fn put(&self, write: &mut RwTxn<'_>, row: &[u8], value: &[u8]) -> heed::Result<()> {
        let trailer = checksum::trailer(row, value);
        self.table.put_reserved(write, row, value.len() + trailer.len(), |space| {
            space.write_all(value)?;
            space.write_all(&trailer)
        })
    }

    fn write_in_transaction(&self, rows: &[Change<'_>], removed: &[RowRange], coverage: &Coverage) -> heed::Result<()> {
        let mut write = self.env.write_txn()?;
        for range in removed {
            let bounds = (Bound::Included(range.start.as_slice().max(FIRST_ROW)), Bound::Excluded(&range.end[..]));
            self.table.delete_range(&mut write, &bounds)?;
        }
        for &(row, value) in rows {
            match value {
                Some(value) if coverage.covers(row) => self.put(&mut write, row, value)?,
                Some(value) => self.table.put(&mut write, row, value)?,
                None => {
                    self.table.delete(&mut write, row)?;
                }
            }
        }
        // The raft log must be durable before these rows are. Sync it as late as possible, just before the commit.
        self.log.run().map_err(heed::Error::Io)?;
        self.file.syncing(|| write.commit())
    }

    fn write_deferring(&self, rows: &Rows, removed: &[RowRange], journal_max_bytes: u64) -> StorageResult<()> {
        let last = self.last();
        let plan = last.journal.plan(rows, removed, journal_max_bytes);
        self.commit(&plan.changes(), &plan.removed, &last.tree.coverage, plan.journal.clone())
    }

    /// Commits sorted changes without deferring any, and installs `journal`. Rows within `coverage` get a checksum.
    fn commit(
        &self,
        rows: &[Change<'_>],
        removed: &[RowRange],
        coverage: &Coverage,
        journal: Journal,
    ) -> StorageResult<()> {
        let mut committing = self.committing.lock();
        // Take the mirror out, so that a failed commit discards it: the mirror might then differ from the file.
        let mirror = committing.take();
        let last = self.last();
        let tree = &last.tree;
        tree.check_file(&self.file.file)?;
        for range in removed {
            tree.walk(&range.start, &range.end, false, &mut |_, _| Ok(true))?;
        }
        tree.check_before_writing(rows)?;
        self.write_in_transaction(rows, removed, coverage).map_err(|error| self.classify_error(error))?;
        let next = Commit::new(tree.reload(&self.file.file)?, journal, &self.env)?;
        *self.last.write() = next;
        self.peak_row_bytes.fetch_max(tree.used_bytes(), Relaxed);
        *committing = mirror.and_then(|mirror| mirror.follow(rows, removed, coverage));
        Ok(())
    }
}

impl OrderedStore for BTreeStore {
    fn view(&self) -> StorageResult<Box<dyn StoreView + '_>> {
        Ok(Box::new(self.last()))
    }

    fn write(&self, rows: &Rows, removed: &[RowRange]) -> StorageResult<()> {
        let share_bytes = process_memory_bytes() / JOURNAL_MEMORY_DIVISOR / writer::count() as u64;
        let bytes = self.last().tree.row_count().saturating_mul(JOURNAL_ROW_BYTES).min(share_bytes);
        let has_journal = bytes >= JOURNAL_MIN_BYTES && !self.lacks_checksums();
        self.write_deferring(rows, removed, if has_journal { bytes } else { 0 })
    }

    fn sync_job(&self) -> SyncJob {
        let file = Arc::clone(&self.file);
        Box::new(move || Ok(file.syncing(|| file.file.sync_data())?))
    }

    fn growth_bytes(&self) -> u64 {
        self.map_bytes.saturating_sub(self.usage().disk_bytes)
    }

    fn reusable_bytes(&self) -> u64 {
        self.usage().disk_bytes.saturating_sub(self.last().tree.used_bytes())
    }

    fn peak_row_bytes(&self) -> u64 {
        self.peak_row_bytes.load(Relaxed)
    }

    fn begin_mirror(&self, path: &Path, options: &RowOptions, is_cancelled: &dyn Fn() -> bool) -> StorageResult<()> {
        self.open_mirror(path, options, is_cancelled)
    }

    fn extend_mirror(&self) -> StorageResult<bool> {
        self.copy_to_mirror()
    }

    fn end_mirror(&self) -> StorageResult<bool> {
        self.close_mirror()
    }

    fn removes_ranges_cheaply(&self) -> bool {
        false
    }

    fn freeze(&self) -> StorageResult<Box<dyn FrozenRows>> {
        Ok(Box::new(PinnedRows::new(self.pin()?)))
    }

    fn pin(&self) -> StorageResult<Box<dyn OrderedStore>> {
        // Skip the check of the file if a commit is in flight: that commit checks it, and may be ahead of `last`.
        if let Some(_idle) = self.committing.try_lock() {
            self.last().tree.check_file(&self.file.file)?;
        }
        Ok(Box::new(PinnedStore(self.last())))
    }

    fn usage(&self) -> EngineUsage {
        // Mapped pages belong to the kernel's page cache, so they do not count as this process's memory.
        let memory_bytes = self.last.read().journal.memory_bytes() as u64;
        let disk_bytes = self.file.file.metadata().map_or(0, |file| file.len());
        EngineUsage { memory_bytes, disk_bytes, ..EngineUsage::default() }
    }

    fn damage(&self) -> Option<&str> {
        self.damage.first()
    }

    fn lacks_checksums(&self) -> bool {
        self.last.read().tree.coverage != Coverage::All
    }

    fn add_checksums(&self, bytes_max: usize) -> StorageResult<()> {
        let last = self.last();
        let tree = &last.tree;
        let start = match &tree.coverage {
            Coverage::None => FIRST_ROW,
            Coverage::Below(boundary) => boundary.as_slice(),
            Coverage::All => return Ok(()),
        };
        let (mut rows, mut bytes, mut boundary) = (Rows::new(), 0, None);
        tree.walk(start, END, false, &mut |row, value| {
            if bytes >= bytes_max {
                boundary = Some(row.to_vec());
                return Ok(false);
            }
            bytes += row.len() + value.len() + CONVERSION_ROW_BYTES;
            rows.insert(row.to_vec(), Some(value.to_vec()));
            Ok(true)
        })?;
        if boundary.is_some() && self.has_less_room_than(CONVERSION_RESERVE_BYTES) {
            return Err(io::Error::from(io::ErrorKind::StorageFull).into());
        }
        // The rows and the boundary change in one transaction, so they agree after a crash.
        rows.insert(MARKER_ROW.to_vec(), Some(Coverage::marker(boundary.as_deref())));
        self.commit(&changes_of(&rows), &[], &Coverage::All, last.journal.clone())
    }
}

impl StoreView for Arc<Commit> {
    fn get(&self, row: &[u8], found: &mut dyn FnMut(&[u8])) -> StorageResult<()> {
        fail_point::reach_read(row);
        Pinned::get(self, row, found)
    }

    fn get_from_memory(&self, row: &[u8], found: &mut dyn FnMut(&[u8])) -> bool {
        self.tree.get_from_memory(row, found)
    }

    fn begins_in_memory(&self, range: &RowRange) -> bool {
        self.tree.get_from_memory(&range.start, &mut |_| {})
    }

    fn walk(&self, start: &[u8], end: &[u8], reverse: bool, visit: &mut VisitRow<'_>) -> StorageResult<()> {
        Pinned::walk(self, start, end, reverse, visit)
    }
}

/// The tree as of one commit, with a read transaction that keeps its pages from being reused. The file grows while an
/// old `Commit` is alive.
struct Commit {
    tree: Tree,
    journal: Journal,
    _read: Mutex<RoTxn<'static, WithoutTls>>,
}

impl Commit {
    /// `tree` must be the file's last commit. Loading it has verified the meta pages, which LMDB reads here.
    fn new(tree: Tree, journal: Journal, env: &Env<WithoutTls>) -> StorageResult<Arc<Self>> {
        Ok(Arc::new(Self { tree, journal, _read: Mutex::new(env.clone().static_read_txn()?) }))
    }
}

impl Pinned for Arc<Commit> {
    fn get(&self, row: &[u8], found: &mut dyn FnMut(&[u8])) -> StorageResult<()> {
        if self.journal.defers(row) {
            found(&[]);
            return Ok(());
        }
        self.tree.get(row, found)
    }

    fn walk(&self, start: &[u8], end: &[u8], reverse: bool, visit: &mut VisitRow<'_>) -> StorageResult<()> {
        self.journal.walk(&self.tree, (start, end), reverse, visit)
    }

    fn verify_structure(&self) -> StorageResult<()> {
        self.tree.audit()
    }
}

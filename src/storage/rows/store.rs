//! What rows need of an ordered key-value store.

use std::collections::BTreeMap;
use std::path::Path;

use super::format::RowRange;
use super::options::RowOptions;
use crate::level::Level;
use crate::storage::value::EngineUsage;
use crate::storage::{StorageResult, SyncJob};

/// Rows to write: a value, or `None` to remove the row.
pub(super) type Rows = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// Called with a row and its value; returns whether to continue.
pub(super) type VisitRow<'v> = dyn FnMut(&[u8], &[u8]) -> StorageResult<bool> + 'v;

/// What the background work of a store needs of the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Demand {
    /// The size of the files that it rewrites.
    pub(crate) file_bytes: u64,
    /// The free space that it needs now.
    pub(crate) free_bytes: u64,
    /// It is far behind and fails, so further writes would only add to the space that it needs.
    pub(crate) is_failing: bool,
    /// It is rewriting files to free a full disk.
    pub(crate) is_reclaiming: bool,
    /// The bytes that it has yet to rewrite.
    pub(crate) backlog_bytes: u64,
    pub(crate) level_0_files: u64,
    /// Memtables wait for flushes that make progress, so further writes would pile up in memory.
    pub(crate) has_full_memtables: bool,
    /// Flushes and compactions that have failed since the files were opened.
    pub(crate) errors: u64,
}

/// How full the disk is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fill {
    Full,
    /// It takes writes, but would soon be full again.
    Tight,
    Roomy,
}

/// An ordered key-value store with atomic batches.
pub(super) trait OrderedStore: Send + Sync {
    /// A view to read from. No batch is begun while one is alive. One in flight changes only rows that the overlay covers.
    /// The exception is the view of a prefetch, which may see any state and must leave the caches correct.
    fn view(&self) -> StorageResult<Box<dyn StoreView + '_>>;
    /// Removes the ranges and then writes the rows, all or nothing, visible to views opened afterwards
    /// and to the next process after a crash of this one (LSM: at the latest once a sync job has run).
    fn write(&self, rows: &Rows, removed: &[RowRange]) -> StorageResult<()>;
    /// Sets the feature level whose files later writes may make.
    fn set_level(&self, _level: Level) {}
    /// Makes everything written so far durable, once the log is. Must be called while nobody writes; the job runs without any
    /// lock, also beside reads and writes.
    fn sync_job(&self) -> SyncJob;
    /// Brings the cached copies of rows into the CPU caches. Only a hint.
    fn prefetch(&self, _rows: &mut dyn Iterator<Item = Vec<u8>>) {}
    /// Whether removing a range costs about as much as removing one row.
    fn removes_ranges_cheaply(&self) -> bool;
    /// All rows as of now, to be read later.
    fn freeze(&self) -> StorageResult<Box<dyn FrozenRows>>;
    /// The store as it is now, to be read only; not every store has a past.
    fn pin(&self) -> StorageResult<Box<dyn OrderedStore>> {
        Err(std::io::Error::from(std::io::ErrorKind::Unsupported).into())
    }
    /// Bytes in memory and on disk.
    fn usage(&self) -> EngineUsage;
    /// About how many bytes the rows take, wherever they are.
    fn stored_bytes(&self) -> u64 {
        self.usage().disk_bytes
    }
    /// Bytes that the files may still grow by, whatever room the disk has.
    fn growth_bytes(&self) -> u64 {
        u64::MAX
    }
    /// Bytes of free pages inside of the files.
    fn reusable_bytes(&self) -> u64 {
        0
    }
    /// The most bytes that the rows of a file with free pages have taken since it was opened.
    fn peak_row_bytes(&self) -> u64 {
        0
    }
    /// Begins a compact copy in a new directory, which follows all writes. Slow, but fails soon after it is cancelled.
    fn begin_mirror(&self, _path: &Path, _options: &RowOptions, _is_cancelled: &dyn Fn() -> bool) -> StorageResult<()> {
        Err(std::io::Error::from(std::io::ErrorKind::Unsupported).into())
    }
    /// Copies a few more rows to the mirror, and returns whether it has all. Runs beside reads and writes.
    fn extend_mirror(&self) -> StorageResult<bool> {
        Err(std::io::Error::from(std::io::ErrorKind::Unsupported).into())
    }
    /// Closes the mirror, and returns whether it is durable and has exactly the store's rows.
    fn end_mirror(&self) -> StorageResult<bool> {
        Ok(false)
    }
    /// A job that measures the latest removals for `is_worth_compacting`, if there are any. It runs beside reads and writes.
    /// In an idle store it measures overwrites too.
    fn estimation_job(&self, _is_idle: bool) -> Option<SyncJob> {
        None
    }
    /// Whether removed rows and ranges, with these that are about to be, take enough space for a `compaction_job`.
    fn is_worth_compacting(&self, _pending: &[RowRange], _is_idle: bool) -> bool {
        false
    }
    /// A sync job that also drops the rows of removed ranges from the files and, in an idle store, overwritten values.
    fn compaction_job(&self, _is_idle: bool) -> SyncJob {
        self.sync_job()
    }
    /// Whether the next write should wait for background work. Only for the writer.
    fn is_behind(&self) -> bool {
        false
    }
    fn demand(&self) -> Demand {
        Demand::default()
    }
    /// A job that frees the space of deleted rows on a full disk, or ends that work. It runs beside reads and writes, and is to be
    /// repeated every few seconds.
    fn reclaim_job(&self, _fill: Fill) -> Option<SyncJob> {
        None
    }
    /// The first damage that any read has found.
    fn damage(&self) -> Option<&str> {
        None
    }
    /// Verifies what reading all rows of a pinned store would not.
    fn verify_structure(&self) -> StorageResult<()> {
        Ok(())
    }
    /// Whether some rows have no checksum.
    fn lacks_checksums(&self) -> bool {
        false
    }
    /// Adds checksums to about so many bytes of rows, atomically. Must be called while nobody reads or writes.
    fn add_checksums(&self, _bytes_max: usize) -> StorageResult<()> {
        Ok(())
    }
}

/// Reads of one engine call.
pub(super) trait StoreView: Send {
    /// Passes the value of a row to `found`, if the row is there.
    fn get(&self, row: &[u8], found: &mut dyn FnMut(&[u8])) -> StorageResult<()>;
    /// Visits the rows from `start` to before `end` in order, or in the opposite one.
    fn walk(&self, start: &[u8], end: &[u8], reverse: bool, visit: &mut VisitRow<'_>) -> StorageResult<()>;
    /// Like [`get`](Self::get), but returns false instead of reading from the disk. Only a hint: errors are ignored.
    fn get_from_memory(&self, _row: &[u8], _found: &mut dyn FnMut(&[u8])) -> bool {
        true
    }
    /// Whether the first row of a range can be found without the disk. Only a hint.
    fn begins_in_memory(&self, _range: &RowRange) -> bool {
        true
    }
}

/// Rows as of one moment, in chunks.
pub trait FrozenRows: Send {
    /// The next chunk; `None` after the last.
    ///
    /// # Errors
    /// When the files cannot be read.
    fn next(&mut self) -> StorageResult<Option<Vec<u8>>>;
}

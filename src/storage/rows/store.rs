//! The ordered key-value interface on which the row engines are built.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use super::format::RowRange;
use super::known::Known;
use super::options::RowOptions;
use crate::disk::DirectFile;
use crate::storage::value::EngineUsage;
use crate::storage::{StorageResult, SyncJob};

/// A batch of changes: row keys with their new values, or with `None` to delete the row.
pub(super) type Rows = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// Called with a row's key and value; returns whether to continue.
pub(super) type VisitRow<'v> = dyn FnMut(&[u8], &[u8]) -> StorageResult<bool> + 'v;

/// The number of keys in all databases, and of those with an expiry.
#[derive(Clone, Copy)]
pub(super) struct KeyCounts {
    pub(super) keys: u64,
    pub(super) expires: u64,
    /// At least the number of keys whose value is in a value log.
    pub(super) logged: u64,
}

/// The outcome of a step of cleaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cleaning {
    Continues,
    /// Other work may come first, but the next step should follow soon.
    HasMore,
    IsDone,
}

/// A read past the page cache that loads a row into the store's cache.
pub(crate) struct DirectRead {
    pub(crate) file: Arc<DirectFile>,
    pub(crate) range: Range<u64>,
    /// Takes the bytes that were read. Returns false if the row must still be loaded in another way.
    pub(crate) accept: Box<AcceptBytes>,
}

type AcceptBytes = dyn FnOnce(&[u8]) -> bool + Send + Sync;

pub(crate) struct Verified {
    /// The cost of a step of verification, in bytes.
    pub(crate) bytes: usize,
    /// The position at which the next step starts, or `None` after the last.
    pub(crate) next: Option<Vec<u8>>,
}

/// The state and disk space needs of a store's background work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Demand {
    /// Total size of the files that compactions rewrite.
    pub(crate) file_bytes: u64,
    /// The free disk space that pending flushes and compactions need.
    pub(crate) free_bytes: u64,
    /// Background work is far behind and failing, so further writes would only increase the space that it needs.
    pub(crate) is_failing: bool,
    /// Files are being rewritten to free space on a full disk.
    pub(crate) is_reclaiming: bool,
    pub(crate) backlog_bytes: u64,
    pub(crate) level_0_files: u64,
    /// Too many memtables await flushing and the flushes are not failing, so further writes would pile up in memory.
    pub(crate) has_full_memtables: bool,
    /// Number of flushes and compactions that have failed since the files were opened.
    pub(crate) errors: u64,
    pub(crate) directory_bytes: u64,
    /// The key directory of an LSM tree is incomplete, or does not fit into memory.
    pub(crate) lacks_directory: bool,
    /// The size of the value log, its estimated garbage, and the size of the files that its cleaner has replaced.
    pub(crate) value_log_bytes: u64,
    pub(crate) dead_value_bytes: u64,
    pub(crate) cleaned_value_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fill {
    Full,
    /// The disk is not full, but has little free space. Reclaiming may continue, but does not start.
    Tight,
    Roomy,
}

/// An ordered key-value store with atomic batches.
pub(super) trait OrderedStore: Send + Sync {
    /// Opens a read view. No batch starts while a view is alive, and a batch in flight changes only rows that the
    /// overlay covers. The exception is a prefetch's view, which may see any state and must keep the caches correct.
    fn view(&self) -> StorageResult<Box<dyn StoreView + '_>>;
    /// Atomically deletes the ranges and then applies `rows`. Views opened afterwards see the batch. In a B+ tree it
    /// survives a process crash at once; in an LSM tree only once its memtable is flushed, as by a sync job.
    fn write(&self, rows: &Rows, removed: &[RowRange]) -> StorageResult<()>;
    /// Returns a job that makes all writes so far durable, but never ahead of the log. The job needs no lock, and may
    /// run concurrently with reads and writes.
    fn sync_job(&self) -> SyncJob;
    /// Loads the cached copies of rows into the CPU caches. Only a hint.
    fn prefetch(&self, _rows: &mut dyn Iterator<Item = Vec<u8>>) {}
    /// Returns what a key's row says about the key, or `Some(None)` if it is absent, if that is known without the row.
    fn known(&self, _row: &[u8]) -> Option<Option<Known>> {
        None
    }
    /// Returns a read that loads a row without a thread, if that is possible and better than [`StoreView::get`].
    fn direct_read(&self, _row: &[u8]) -> Option<DirectRead> {
        None
    }
    /// Does a step of freeing the value log's dead records. Runs concurrently with reads and writes.
    fn clean(&self, _skips_flush: bool) -> StorageResult<Cleaning> {
        Ok(Cleaning::IsDone)
    }
    /// Drops the key directory behind `known` if its memory is needed. Returns whether `extend_directory` has work.
    fn review_directory(&self, _counts: KeyCounts) -> bool {
        false
    }
    /// Adds some keys to the directory, and returns whether more remain. Runs concurrently with reads and writes.
    fn extend_directory(&self, _counts: KeyCounts) -> StorageResult<bool> {
        Ok(false)
    }
    /// Returns whether deleting a range costs about as much as deleting one row.
    fn removes_ranges_cheaply(&self) -> bool;
    /// Takes a snapshot of all rows, to be read in chunks.
    fn freeze(&self) -> StorageResult<Box<dyn FrozenRows>>;
    /// Takes a read-only snapshot. Not every store supports this.
    fn pin(&self) -> StorageResult<Box<dyn OrderedStore>> {
        Err(std::io::Error::from(std::io::ErrorKind::Unsupported).into())
    }
    fn usage(&self) -> EngineUsage;
    /// Returns the approximate size of the stored data, on disk and in memtables.
    fn stored_bytes(&self) -> u64 {
        self.usage().disk_bytes
    }
    /// Returns how much the files may still grow, regardless of free disk space.
    fn growth_bytes(&self) -> u64 {
        u64::MAX
    }
    /// Returns the size of the free pages inside the files.
    fn reusable_bytes(&self) -> u64 {
        0
    }
    /// Returns the peak size of the used pages since the file was opened. Only for stores with free pages.
    fn peak_row_bytes(&self) -> u64 {
        0
    }
    /// Starts a mirror: a compact copy in a new directory, to which all later writes are also applied. Slow, but fails
    /// soon after `is_cancelled` becomes true.
    fn begin_mirror(&self, _path: &Path, _options: &RowOptions, _is_cancelled: &dyn Fn() -> bool) -> StorageResult<()> {
        Err(std::io::Error::from(std::io::ErrorKind::Unsupported).into())
    }
    /// Copies more rows to the mirror, and returns whether it is complete. Runs concurrently with reads and writes.
    fn extend_mirror(&self) -> StorageResult<bool> {
        Err(std::io::Error::from(std::io::ErrorKind::Unsupported).into())
    }
    /// Closes the mirror, and returns whether it is durable and has exactly the store's rows.
    fn end_mirror(&self) -> StorageResult<bool> {
        Ok(false)
    }
    /// Returns a job that measures recent deletions for `is_worth_compacting`, and in an idle store also overwrites.
    /// Returns `None` if there is nothing to measure. The job runs concurrently with reads and writes.
    fn estimation_job(&self, _is_idle: bool) -> Option<SyncJob> {
        None
    }
    /// Returns whether deleted rows and ranges, including the `pending` ranges, justify a `compaction_job`.
    fn is_worth_compacting(&self, _pending: &[RowRange], _is_idle: bool) -> bool {
        false
    }
    /// Returns a sync job that also compacts away deleted ranges and, in an idle store, overwritten values.
    fn compaction_job(&self, _is_idle: bool) -> SyncJob {
        self.sync_job()
    }
    /// Returns whether the next write should wait for flushes or compactions. Call it only from the task that writes.
    fn is_behind(&self) -> bool {
        false
    }
    fn demand(&self) -> Demand {
        Demand::default()
    }
    /// Returns a job that starts or stops freeing the space of deleted rows on a full disk. The job runs concurrently
    /// with reads and writes. Call this every few seconds.
    fn reclaim_job(&self, _fill: Fill) -> Option<SyncJob> {
        None
    }
    fn damage(&self) -> Option<&str> {
        None
    }
    /// Checks a pinned store for corruption that reading all rows would not reveal.
    fn verify_structure(&self) -> StorageResult<()> {
        Ok(())
    }
    /// Verifies the next part of a pinned store's value log. The first step passes an empty position.
    fn verify_values(&self, _position: &[u8]) -> StorageResult<Verified> {
        Ok(Verified { bytes: 0, next: None })
    }
    fn lacks_checksums(&self) -> bool {
        false
    }
    /// Atomically adds checksums to about `bytes_max` bytes of rows. Must not run concurrently with a write.
    fn add_checksums(&self, _bytes_max: usize) -> StorageResult<()> {
        Ok(())
    }
}

/// A read view of the store, used for one engine call.
pub(super) trait StoreView: Send {
    /// Passes a row's value to `found`, if the row exists.
    fn get(&self, row: &[u8], found: &mut dyn FnMut(&[u8])) -> StorageResult<()>;
    /// Visits the rows from `start` (inclusive) to `end` (exclusive), in descending order if `reverse` is set.
    fn walk(&self, start: &[u8], end: &[u8], reverse: bool, visit: &mut VisitRow<'_>) -> StorageResult<()>;
    /// Like [`get`](Self::get), but a string may be a stub, which has its attributes and not its value.
    fn get_attributes(&self, row: &[u8], found: &mut dyn FnMut(&[u8])) -> StorageResult<()> {
        self.get(row, found)
    }
    /// Like [`walk`](Self::walk), but a string may be a stub.
    fn walk_attributes(&self, start: &[u8], end: &[u8], reverse: bool, visit: &mut VisitRow<'_>) -> StorageResult<()> {
        self.walk(start, end, reverse, visit)
    }
    /// Like [`get`](Self::get), but returns false instead of reading from the disk. Only a hint: errors are ignored.
    fn get_from_memory(&self, _row: &[u8], _found: &mut dyn FnMut(&[u8])) -> bool {
        true
    }
    /// Like [`get_from_memory`](Self::get_from_memory), but a string may be a stub.
    fn attributes_from_memory(&self, row: &[u8], found: &mut dyn FnMut(&[u8])) -> bool {
        self.get_from_memory(row, found)
    }
    /// Returns whether the first row of a range can be found without a disk read. Only a hint.
    fn begins_in_memory(&self, _range: &RowRange) -> bool {
        true
    }
}

/// A snapshot of rows that is read in chunks.
pub(crate) trait FrozenRows: Send {
    /// Returns the next chunk, or `None` after the last.
    fn next(&mut self) -> StorageResult<Option<Vec<u8>>>;
}

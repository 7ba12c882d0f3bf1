//! Returns the disk space of dead rows to the file system.
//!
//! LMDB never shrinks its file. RocksDB frees space by compactions (`lsm/compactions.rs`), but if a tree was sized for
//! a larger disk, they may need more free space than there is. So on a full disk, and when a file is mostly unused
//! (`shrink`), the live rows are copied into a new directory that replaces the old one:
//!
//! 1. `ENGINE.new` is written and synced. If that fails, the old files stay in use.
//! 2. The engine is closed, and `ENGINE` is renamed to `ENGINE.old`. This is the commit point.
//! 3. `ENGINE.new` is renamed to `ENGINE`, and `ENGINE.old` to `ENGINE.dead`, which is deleted without the store's
//!    lock.
//!
//! [`RowEngine::finish_replacement`] completes or undoes these steps after a crash.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use super::format::{KeyOrder, RowRange};
use super::idle::IDLE_MIN_BYTES;
use super::store::{Demand, Fill, FrozenRows, Rows, VisitRow};
use super::{RowEngine, RowOptions};
use crate::disk;
use crate::ordered::ColdSort;
use crate::storage::{Engine, StorageResult, SyncJob};

/// Maximum size of an offline copy of a B+ tree, and of an LSM tree. The shard serves no requests while it is made.
const COPY_MAX_BYTES: u64 = 256 << 20;
const LSM_COPY_MAX_BYTES: u64 = 32 << 20;
const COPY_BATCH_BYTES: usize = 4 << 20;
/// Approximate overhead that the file format adds to each row.
const ROW_OVERHEAD_BYTES: u64 = 16;
/// A copy must free at least this much.
const GAIN_MIN_BYTES: u64 = 256 << 10;
/// From this size on, mostly unused files are replaced even if the disk has room and the engine is busy.
pub(super) const REPLACE_MIN_BYTES: u64 = 16 << 20;
/// An overlay with deletions and at least this many rows is written soon, however small the files are.
const WAITING_ROWS_MIN: usize = 128;
/// Maximum number of rows of deleted data to sweep before measuring the live rows.
const SWEEP_MAX_ROWS: usize = 100_000;

/// Counts the background jobs and snapshots that use an engine's files, which cannot be replaced while there are any.
#[derive(Clone, Default)]
pub(super) struct Users(Arc<()>);

impl Users {
    pub(super) fn during(&self, job: SyncJob) -> SyncJob {
        let user = self.clone();
        Box::new(move || {
            let _user = user;
            job()
        })
    }

    pub(super) fn reading(&self, rows: Box<dyn FrozenRows>) -> Box<dyn FrozenRows> {
        Box::new(CountedRows { rows, _user: self.clone() })
    }
}

struct CountedRows {
    rows: Box<dyn FrozenRows>,
    _user: Users,
}

impl FrozenRows for CountedRows {
    fn next(&mut self) -> StorageResult<Option<Vec<u8>>> {
        self.rows.next()
    }
}

impl RowEngine {
    pub(in crate::storage) fn has_no_keys(&self) -> bool {
        self.databases.iter().all(|(_, database)| database.len == 0)
    }

    pub(in crate::storage) fn is_large_without_keys(&self) -> bool {
        self.has_no_keys() && self.files.stored_bytes() >= REPLACE_MIN_BYTES
    }

    /// Returns the approximate size of all rows, excluding free pages.
    pub(in crate::storage) fn row_bytes(&self) -> u64 {
        self.files.stored_bytes().saturating_sub(self.reusable_bytes()) + self.overlay.bytes() as u64
    }

    pub(super) fn can_be_replaced(&self) -> bool {
        let is_in_use = self.entry_open || Arc::strong_count(&self.users.0) > 1;
        // During an unfinished copy from another replica, a replacement would lose the `loading` marker file.
        !is_in_use && matches!(Self::must_rebuild(&self.directory), Ok(false))
    }

    /// Returns whether [`advance_batches`](Self::advance_batches) has work to do.
    pub(in crate::storage) fn has_waiting_batch(&self) -> bool {
        self.has_ended_batch() || self.has_waiting_rows()
    }

    /// Returns whether the overlay should be written although it is small. A few deletions or overwrites in it may make
    /// most of a file obsolete, and every scan has to skip the deletions. Also, an edited head in `heads` cannot be
    /// evicted until it is written.
    fn has_waiting_rows(&self) -> bool {
        let may_write = || !self.entry_open && self.backlog.is_none();
        let has_removals = self.overlay.has_removals()
            && (self.overlay.len() >= WAITING_ROWS_MIN || self.files.stored_bytes() >= REPLACE_MIN_BYTES);
        let has_idle_rows = self.is_idle() && self.overlay.len() > 0 && self.files.stored_bytes() >= IDLE_MIN_BYTES;
        (has_removals || has_idle_rows || self.heads.awaits_write())
            && if self.writer.is_some() { self.can_start_batch() } else { may_write() }
    }

    /// Completes a finished batch and writes any waiting rows. Needed by an idle engine, which gets no commits.
    pub(in crate::storage) fn advance_batches(&mut self) -> StorageResult<()> {
        self.retry()?;
        match self.writer {
            _ if !self.has_waiting_rows() => Ok(()),
            Some(_) => self.start_batch(None),
            None => self.flush_overlay(),
        }
    }

    /// Returns the size of the rows that are only in memory.
    pub(in crate::storage) fn unwritten_bytes(&self) -> u64 {
        let in_memory = self.overlay.bytes() as u64 + self.files.stored_bytes();
        in_memory.saturating_sub(self.files.usage().disk_bytes + self.reusable_bytes())
    }

    pub(in crate::storage) fn reusable_bytes(&self) -> u64 {
        self.files.reusable_bytes()
    }

    pub(in crate::storage) fn has_dead_ranges(&self) -> bool {
        self.files.is_worth_compacting(self.overlay.removed(), self.is_idle())
    }

    pub(in crate::storage) fn estimation_job(&self) -> Option<SyncJob> {
        self.files.estimation_job(self.is_idle()).map(|job| self.users.during(job))
    }

    pub(in crate::storage) fn demand(&self) -> Demand {
        self.files.demand()
    }

    pub(in crate::storage) fn reclaim_job(&self, fill: Fill) -> Option<SyncJob> {
        self.files.reclaim_job(fill).map(|job| self.users.during(job))
    }

    /// Flushes the overlay, and returns a job that makes the range deletions durable and compacts their rows away.
    pub(in crate::storage) fn prepare_compaction(&mut self) -> StorageResult<SyncJob> {
        self.flush_overlay()?;
        Ok(self.users.during(self.files.compaction_job(self.is_idle())))
    }

    /// Copies the live rows to `ENGINE.new`. Returns false instead if the files are in use, or if the copy would free
    /// too little space, be too large to make offline, or exceed `room_bytes`.
    pub(in crate::storage) fn write_replacement(
        &mut self,
        options: &RowOptions,
        room_bytes: u64,
    ) -> StorageResult<bool> {
        // Cancel any online shrink: its copy takes space and uses the same directory.
        self.shrinker = None;
        if !self.can_be_replaced() {
            return Ok(false);
        }
        let stored_bytes = self.files.stored_bytes();
        let Some(most_bytes) = stored_bytes.checked_sub(GAIN_MIN_BYTES) else { return Ok(false) };
        let copy_max_bytes = if self.order == KeyOrder::Slot { LSM_COPY_MAX_BYTES } else { COPY_MAX_BYTES };
        if !self.has_no_keys() && !self.live_rows_fit(room_bytes.min(copy_max_bytes).min(most_bytes / 4 * 3))? {
            return Ok(false);
        }
        self.finish_batch()?;
        if !self.has_no_keys() {
            // Verify first: a corrupt page pointer may lead to stale rows, which would look valid in the copy.
            self.files.pin()?.verify_structure()?;
        }
        let path = self.directory.with_extension("new");
        remove(&path)?;
        let written = self.copy_to(&path, options);
        if written.is_err() {
            remove(&path)?;
        }
        written.map(|()| true)
    }

    fn live_rows_fit(&mut self, room_bytes: u64) -> StorageResult<bool> {
        if room_bytes == 0 {
            return Ok(false);
        }
        match self.sweep(SWEEP_MAX_ROWS) {
            Err(error) if !error.is_storage_full() => return Err(error),
            _ => {}
        }
        // Spare the walk, which reads logged values in random order. The files know nothing of waiting deletions.
        let Demand { value_log_bytes, dead_value_bytes, .. } = self.files.demand();
        let has_deletions = self.overlay.has_removals() || !self.overlay.removed().is_empty();
        if !has_deletions && value_log_bytes.saturating_sub(dead_value_bytes) > room_bytes {
            return Ok(false);
        }
        let mut bytes = 0;
        self.walk_live_rows(&mut |row, value| {
            bytes += (row.len() + value.len()) as u64 + ROW_OVERHEAD_BYTES;
            Ok(bytes <= room_bytes)
        })?;
        Ok(bytes <= room_bytes)
    }

    /// Visits all rows, except those covered by a pending range deletion.
    fn walk_live_rows(&self, visit: &mut VisitRow<'_>) -> StorageResult<()> {
        let mut dead: Vec<&RowRange> = self.overlay.removed().iter().collect();
        dead.cold_sort_by(|one, other| one.start.cmp(&other.start));
        // This range covers all rows, because every row key starts with a letter.
        self.reads().walk_except(&RowRange { start: vec![0], end: vec![0xff] }, dead, visit)
    }

    fn copy_to(&mut self, path: &Path, options: &RowOptions) -> StorageResult<()> {
        let mut copy = match self.order {
            KeyOrder::Slot => Self::open_lsm_with(path, options)?,
            KeyOrder::Bytes => Self::open_btree_with(path, options)?,
        };
        if !self.lacks_checksums() {
            copy.add_checksums(0)?;
        }
        if !self.has_no_keys() {
            self.encode_heads();
            self.databases.write(&mut self.overlay);
            let (mut rows, mut bytes) = (Rows::new(), 0);
            self.walk_live_rows(&mut |row, value| {
                bytes += row.len() + value.len();
                rows.insert(row.to_vec(), Some(value.to_vec()));
                if bytes >= COPY_BATCH_BYTES {
                    copy.files.write(&std::mem::take(&mut rows), &[])?;
                    bytes = 0;
                }
                Ok(true)
            })?;
            copy.files.write(&rows, &[])?;
            let reads = copy.reads();
            let databases = super::Databases::load(&reads, self.databases.next_physical())?;
            drop(reads);
            copy.databases = databases;
        }
        (copy.committed, copy.term, copy.next_version) = (self.committed, self.term, self.next_version);
        copy.flush_overlay()?;
        copy.prepare_sync()?.map_or(Ok(()), |job| job())?;
        Ok(path.ancestors().take(2).try_for_each(disk::sync_dir)?)
    }

    /// Replaces a closed engine's directory with the copy.
    pub(in crate::storage) fn install_replacement(path: &Path) -> io::Result<()> {
        fs::rename(path, path.with_extension("old"))?;
        path.parent().map_or(Ok(()), disk::sync_dir)?;
        Self::finish_replacement(path)
    }

    /// Completes a replacement of the directory that has passed its commit point, and undoes any other.
    pub(in crate::storage) fn finish_replacement(path: &Path) -> io::Result<()> {
        let (new, old) = (path.with_extension("new"), path.with_extension("old"));
        if !old.try_exists()? {
            return remove(&new);
        }
        if !path.try_exists()? {
            fs::rename(&new, path)?;
        }
        path.parent().map_or(Ok(()), disk::sync_dir)?;
        Self::remove_replaced(path)?;
        fs::rename(&old, path.with_extension("dead"))?;
        path.parent().map_or(Ok(()), disk::sync_dir)
    }

    /// Deletes the old files that a replacement has left behind. Slow.
    pub(crate) fn remove_replaced(path: &Path) -> io::Result<()> {
        remove(&path.with_extension("dead"))
    }
}

pub(super) fn remove(directory: &Path) -> io::Result<()> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replacement_survives_a_crash_at_each_step() {
        let steps: [(&[(&str, &str)], &str); 3] = [
            (&[("lsm", "original"), ("lsm.new", "partial copy")], "original"),
            (&[("lsm.old", "original"), ("lsm.new", "copy")], "copy"),
            (&[("lsm.old", "original"), ("lsm", "copy")], "copy"),
        ];
        for (found, expected) in steps {
            let dir = tempfile::tempdir().unwrap();
            for (name, content) in found {
                fs::create_dir(dir.path().join(name)).unwrap();
                fs::write(dir.path().join(name).join("rows"), content).unwrap();
            }
            RowEngine::finish_replacement(&dir.path().join("lsm")).unwrap();
            RowEngine::remove_replaced(&dir.path().join("lsm")).unwrap();
            assert_eq!(fs::read_to_string(dir.path().join("lsm/rows")).unwrap(), expected);
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        }
    }
}

//! Measures a store's disk usage, and returns the space of deleted values to the file system.

use std::path::PathBuf;

use super::Store;
use crate::storage::rows::{Demand, Fill, RowEngine, RowOptions, ValueCleaner};
use crate::storage::{Address, Engine, EngineKind, SlotUsage, StorageResult, SyncJob};
use crate::types::SlotSet;

/// Approximate sizes of a store's data, for planning disk space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    /// The size of a snapshot taken now.
    pub(crate) snapshot_bytes: u64,
    /// Rows in memory, which taking a snapshot would flush to the engines' files.
    pub(crate) unwritten_bytes: u64,
    /// Free pages inside the engines' files.
    pub(crate) reusable_bytes: u64,
    /// The store has no keys, not even hidden ones.
    pub is_empty: bool,
}

impl Store {
    /// Measures the store without reading its values.
    pub fn footprint(&self) -> Footprint {
        let in_memory: SlotUsage = SlotSet::all().iter().map(|slot| self.hash.slot_usage(slot)).sum();
        let rows = || self.lsm.iter().chain(&self.btree);
        Footprint {
            snapshot_bytes: in_memory.bytes,
            unwritten_bytes: self.unwritten_bytes(),
            reusable_bytes: rows().map(RowEngine::reusable_bytes).sum(),
            is_empty: in_memory.keys == 0 && rows().all(RowEngine::has_no_keys),
        }
    }

    /// Returns the directories of both row engines, whether or not they exist.
    pub(crate) fn row_directories(&self) -> [PathBuf; 2] {
        [EngineKind::Lsm, EngineKind::BTree].map(|kind| self.files.0.join(kind.name()))
    }

    /// Returns whether a row engine has large files but no keys.
    pub(crate) fn has_hollow_files(&self) -> bool {
        self.lsm.iter().chain(&self.btree).any(RowEngine::is_large_without_keys)
    }

    /// Returns the approximate size of all data, in memory and in files. Unlike [`Self::footprint`], visits no slots.
    pub(crate) fn data_bytes(&self) -> u64 {
        self.hash.usage().memory_bytes + self.lsm.iter().chain(&self.btree).map(RowEngine::row_bytes).sum::<u64>()
    }

    /// Returns the part of [`Self::data_bytes`] that the row engines have only in memory.
    pub(crate) fn unwritten_bytes(&self) -> u64 {
        self.lsm.iter().chain(&self.btree).map(RowEngine::unwritten_bytes).sum()
    }

    pub(crate) fn is_due_for_shrinking(&self, room_bytes: u64) -> bool {
        self.btree.as_ref().is_some_and(|engine| engine.is_due_for_shrinking(room_bytes))
    }

    /// Starts a background copy of a sparse B+ tree file if it fits into `room_bytes`, or replaces the file with a
    /// finished copy. Must be called between log entries. Fails like [`Self::shrink_files`].
    pub(crate) fn advance_shrinking(&mut self, room_bytes: u64) -> StorageResult<()> {
        self.replace_files(EngineKind::BTree, |engine, options| engine.advance_shrinking(options, room_bytes))
    }

    pub(crate) fn has_waiting_batch(&self) -> bool {
        self.lsm.iter().chain(&self.btree).any(RowEngine::has_waiting_batch)
    }

    /// Completes the B+ tree's finished background write, and starts writing each engine's buffered rows if a write is
    /// due. Must be called between log entries. Fails like [`Self::commit`].
    pub(crate) fn advance_batches(&mut self) -> StorageResult<()> {
        self.lsm.iter_mut().chain(&mut self.btree).try_for_each(RowEngine::advance_batches)
    }

    /// Returns a job that measures the LSM engine's recent deletions for [`Self::has_dead_ranges`]. Must be called
    /// periodically: an engine that commits nothing between two calls counts as idle.
    pub(crate) fn estimation_job(&self) -> Option<SyncJob> {
        self.lsm.iter().chain(&self.btree).for_each(RowEngine::start_period);
        self.lsm.as_ref()?.estimation_job()
    }

    /// Returns whether the next entry should wait for the LSM engine's flushes and compactions. Only the thread that
    /// applies entries may call this, and it should wait without holding the store's lock.
    #[inline]
    pub(crate) fn is_behind(&self) -> bool {
        self.lsm.as_ref().is_some_and(RowEngine::is_behind)
    }

    pub(crate) fn demand(&self) -> Demand {
        self.lsm.as_ref().map(RowEngine::demand).unwrap_or_default()
    }

    /// Returns a job that starts or stops freeing the LSM engine's deleted rows on a full disk. Call it periodically.
    pub(crate) fn reclaim_job(&self, fill: Fill) -> Option<SyncJob> {
        self.lsm.as_ref()?.reclaim_job(fill)
    }

    pub(crate) fn value_cleaner(&self) -> Option<ValueCleaner> {
        self.lsm.as_ref().map(RowEngine::value_cleaner)
    }

    /// Estimates the size of `count` elements of the collection at a key. Returns 0 if the key is in memory.
    pub(crate) fn bytes_of_elements(&self, at: Address<'_>, count: u64, samples: usize) -> u64 {
        self.row_engine_of(at).map_or(0, |engine| engine.bytes_of_elements(at, count, samples))
    }

    /// Returns whether every trim of the list or sorted set at a key would take bounded memory. A row engine does a
    /// long trim by copying the remaining elements, so this is false if the disk lacks room for the copy.
    pub(crate) fn trims_in_bounded_memory(&self, at: Address<'_>) -> bool {
        self.row_engine_of(at).is_none_or(|engine| engine.removes_in_bounded_memory(at))
    }

    pub(crate) fn has_dead_ranges(&self) -> bool {
        self.lsm.as_ref().is_some_and(RowEngine::has_dead_ranges)
    }

    /// Returns a job that compacts deleted ranges out of the LSM engine's files. Must be called between log entries.
    pub(crate) fn prepare_compaction(&mut self) -> StorageResult<Option<SyncJob>> {
        self.lsm.as_mut().map(RowEngine::prepare_compaction).transpose()
    }

    /// Replaces each row engine's files with a copy of its live rows. Skips an engine if its files are in use, or if
    /// the copy would free too little space, be too large to make offline, or exceed `room_bytes`. An engine without
    /// keys needs no room. Must be called between log entries.
    ///
    /// # Errors
    /// If an engine was closed and cannot be reopened. The store must not be used afterwards.
    pub(crate) fn shrink_files(&mut self, room_bytes: u64) -> StorageResult<()> {
        [EngineKind::Lsm, EngineKind::BTree].into_iter().try_for_each(|kind| {
            self.replace_files(kind, |engine, options| engine.write_replacement(options, room_bytes))
        })
    }

    /// Fails if a failed file replacement left an engine closed. No entry may be applied then, nor a snapshot taken.
    #[inline]
    pub(crate) fn check_open(&self) -> StorageResult<()> {
        if self.lacks_engine { Err(std::io::Error::other("an engine could not be reopened").into()) } else { Ok(()) }
    }

    /// Reopens an engine on a compacted copy of its files, if `prepare` returns true to say that the copy is ready.
    fn replace_files(
        &mut self,
        kind: EngineKind,
        prepare: impl FnOnce(&mut RowEngine, &RowOptions) -> StorageResult<bool>,
    ) -> StorageResult<()> {
        let options = self.files.1.clone();
        let Some(engine) = self.slot_of_engine(kind) else { return Ok(()) };
        match prepare(engine, &options) {
            Ok(true) => {}
            Ok(false) => return Ok(()),
            Err(error) => {
                tracing::warn!(engine = kind.name(), %error, "the engine's files cannot be shrunk now");
                return Ok(());
            }
        }
        let before_bytes = engine.usage().disk_bytes;
        *self.slot_of_engine(kind) = None;
        self.lacks_engine = true;
        RowEngine::install_replacement(&self.files.0.join(kind.name()))?;
        self.open_engine(kind)?;
        self.lacks_engine = false;
        tracing::info!(engine = kind.name(), before_bytes, "compacted the engine's files by copying their live rows");
        Ok(())
    }
}

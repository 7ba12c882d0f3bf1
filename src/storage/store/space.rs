//! Gives the disk space of deleted values back to the file system.

use std::path::PathBuf;

use super::Store;
use crate::level::Level;
use crate::storage::rows::{Demand, Fill, RowEngine, RowOptions};
use crate::storage::{Address, Engine, EngineKind, SlotUsage, StorageResult, SyncJob};
use crate::types::SlotSet;

/// What a store's data means for the disk, approximately.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    /// The size of a snapshot taken now.
    pub snapshot_bytes: u64,
    /// Rows in memory, which a snapshot adds to the engines' files.
    pub unwritten_bytes: u64,
    /// Free pages inside of those files.
    pub reusable_bytes: u64,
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

    /// The directories that row engines have, or would have.
    pub fn row_directories(&self) -> [PathBuf; 2] {
        [EngineKind::Lsm, EngineKind::BTree].map(|kind| self.files.0.join(kind.name()))
    }

    /// Whether a row engine has large files and no keys.
    pub fn has_hollow_files(&self) -> bool {
        self.lsm.iter().chain(&self.btree).any(RowEngine::is_hollow)
    }

    /// The bytes of all data, in memory or in files, about. Unlike [`Self::footprint`] it does not look at each slot.
    pub fn data_bytes(&self) -> u64 {
        self.hash.usage().memory_bytes + self.lsm.iter().chain(&self.btree).map(RowEngine::row_bytes).sum::<u64>()
    }

    /// The part of [`Self::data_bytes`] that row engines have only in memory.
    pub fn unwritten_bytes(&self) -> u64 {
        self.lsm.iter().chain(&self.btree).map(RowEngine::unwritten_bytes).sum()
    }

    /// Whether [`Self::advance_shrinking`] has work to do.
    pub fn is_due_for_shrinking(&self, room_bytes: u64) -> bool {
        self.btree.as_ref().is_some_and(|engine| engine.is_due_for_shrinking(room_bytes))
    }

    /// Starts a background copy of a sparse B+ tree file if that fits into `room_bytes`, or puts a finished copy in the file's
    /// place. Must be called between entries.
    ///
    /// # Errors
    /// As for [`Self::shrink_files`].
    pub fn advance_shrinking(&mut self, room_bytes: u64) -> StorageResult<()> {
        self.replace_files(EngineKind::BTree, |engine, options| engine.advance_shrinking(options, room_bytes))
    }

    /// Whether [`Self::advance_batches`] has work to do.
    pub fn has_waiting_batch(&self) -> bool {
        self.lsm.iter().chain(&self.btree).any(RowEngine::has_waiting_batch)
    }

    /// Ends the B+ tree's last batch, and writes the rows that wait. Must be called between entries.
    ///
    /// # Errors
    /// As for [`Self::commit`].
    pub fn advance_batches(&mut self) -> StorageResult<()> {
        self.lsm.iter_mut().chain(&mut self.btree).try_for_each(RowEngine::advance_batches)
    }

    /// A job that measures the LSM engine's latest removals for [`Self::has_dead_ranges`]. Must be called periodically: an engine
    /// that commits nothing between two calls counts as idle.
    pub fn estimation_job(&self) -> Option<SyncJob> {
        self.lsm.iter().chain(&self.btree).for_each(RowEngine::start_period);
        self.lsm.as_ref()?.estimation_job()
    }

    /// Whether the next entry should wait, without the lock, for the LSM engine's flushes and compactions. Only for the writer.
    #[inline]
    pub(crate) fn is_behind(&self) -> bool {
        self.lsm.as_ref().is_some_and(RowEngine::is_behind)
    }

    pub(crate) fn demand(&self) -> Demand {
        self.lsm.as_ref().map(RowEngine::demand).unwrap_or_default()
    }

    /// A job that frees the space of the LSM engine's deleted rows on a full disk, or ends that work. Must be called periodically.
    pub(crate) fn reclaim_job(&self, fill: Fill) -> Option<SyncJob> {
        self.lsm.as_ref()?.reclaim_job(fill)
    }

    /// Sets the feature level whose rows the disk engines may write.
    #[inline]
    pub(crate) fn set_row_level(&mut self, level: Level) {
        self.lsm.iter_mut().chain(&mut self.btree).for_each(|engine| engine.level = level);
    }

    /// Whether any trim of a list or a sorted set takes bounded memory. On disk, a long one needs room for a copy of the rest.
    pub(crate) fn trims_in_bounded_memory(&self, at: Address<'_>) -> bool {
        self.row_engine_of(at).is_none_or(|engine| engine.removes_in_bounded_memory(at))
    }

    /// Whether [`Self::prepare_compaction`] has work to do.
    pub fn has_dead_ranges(&self) -> bool {
        self.lsm.as_ref().is_some_and(RowEngine::has_dead_ranges)
    }

    /// A job that drops removed ranges from the files of the LSM engine. Must be called between entries.
    ///
    /// # Errors
    /// When the files cannot be written.
    pub fn prepare_compaction(&mut self) -> StorageResult<Option<SyncJob>> {
        self.lsm.as_mut().map(RowEngine::prepare_compaction).transpose()
    }

    /// Replaces the files of each row engine by a copy of its live rows, where that frees space and the copy fits into `room_bytes`.
    /// Engines without keys need no room. Must be called between entries.
    ///
    /// # Errors
    /// When an engine was closed and cannot be opened again. The store must not be used then.
    pub fn shrink_files(&mut self, room_bytes: u64) -> StorageResult<()> {
        [EngineKind::Lsm, EngineKind::BTree].into_iter().try_for_each(|kind| {
            self.replace_files(kind, |engine, options| engine.write_replacement(options, room_bytes))
        })
    }

    /// Checks that entries can be applied, and snapshots taken.
    ///
    /// # Errors
    /// When a failed replacement of its files has left an engine closed.
    #[inline]
    pub fn check_open(&self) -> StorageResult<()> {
        if self.lacks_engine { Err(std::io::Error::other("an engine could not be reopened").into()) } else { Ok(()) }
    }

    /// Reopens an engine on its copy, if `prepare` says that one is ready.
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

//! Gives the disk space of deleted values back to the file system.

use std::path::PathBuf;

use super::Store;
use crate::storage::rows::RowEngine;
use crate::storage::{Engine, EngineKind, SlotUsage, StorageResult, SyncJob};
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
            unwritten_bytes: rows().map(RowEngine::unwritten_bytes).sum(),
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

    /// The room that a copy of the B+ tree needs, if its file is mostly free pages.
    pub fn sparse_copy_bytes(&self) -> Option<u64> {
        self.btree.as_ref()?.sparse_copy_bytes()
    }

    /// Whether [`Self::advance_batches`] has work to do.
    pub fn has_waiting_batch(&self) -> bool {
        self.btree.as_ref().is_some_and(RowEngine::has_waiting_batch)
    }

    /// Ends the B+ tree's last batch, and starts one for the removals that wait. To be called between entries.
    ///
    /// # Errors
    /// As for [`Self::commit`].
    pub fn advance_batches(&mut self) -> StorageResult<()> {
        self.btree.as_mut().map_or(Ok(()), RowEngine::advance_batches)
    }

    /// Whether [`Self::prepare_compaction`] has work to do.
    pub fn has_dead_ranges(&self) -> bool {
        self.lsm.as_ref().is_some_and(RowEngine::has_dead_ranges)
    }

    /// A job that drops removed ranges from the files of the LSM engine. To be called between entries.
    ///
    /// # Errors
    /// When the files cannot be written.
    pub fn prepare_compaction(&mut self) -> StorageResult<Option<SyncJob>> {
        self.lsm.as_mut().map(RowEngine::prepare_compaction).transpose()
    }

    /// Replaces the files of these row engines by a copy of its live rows, where that frees space and the copy fits into `room_bytes`.
    /// Engines without keys need no room. To be called between entries.
    ///
    /// # Errors
    /// When an engine was closed and cannot be opened again. The store must not be used then.
    pub fn shrink_files(&mut self, kinds: &[EngineKind], room_bytes: u64) -> StorageResult<()> {
        for &kind in kinds {
            let options = self.files.1.clone();
            let Some(engine) = self.slot_of_engine(kind) else { continue };
            match engine.write_replacement(&options, room_bytes) {
                Ok(true) => {}
                Ok(false) => continue,
                Err(error) => {
                    tracing::warn!(engine = kind.name(), %error, "the engine's files cannot be shrunk now");
                    continue;
                }
            }
            let before_bytes = engine.usage().disk_bytes;
            *self.slot_of_engine(kind) = None;
            RowEngine::install_replacement(&self.files.0.join(kind.name()))?;
            self.open_engine(kind)?;
            tracing::info!(
                engine = kind.name(),
                before_bytes,
                "compacted the engine's files by copying their live rows"
            );
        }
        Ok(())
    }
}

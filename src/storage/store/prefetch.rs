//! Predicts which operations of the row engines would wait for the disk.

use super::Store;
use crate::storage::rows::{DirectoryScan, RowEngine, RowRead, ValuePart};
use crate::storage::{Address, EngineKind};
use crate::types::UnixMs;

impl Store {
    #[inline]
    pub fn has_files(&self) -> bool {
        self.lsm.is_some() || self.btree.is_some()
    }

    /// Returns the first disk read that a lookup needs, if any. Never waits for the disk itself.
    pub(crate) fn missing_rows(&self, at: Address<'_>, part: ValuePart<'_>) -> Option<RowRead> {
        self.row_engine_of(at)?.missing_rows(at, part)
    }

    /// Returns the disk reads that a sweep of up to `limit` expired keys needs. May read the expiry index from disk.
    pub(crate) fn missing_due_rows(&self, now: UnixMs, limit: usize) -> Vec<RowRead> {
        let now = self.sweep_limit(now);
        self.lsm.iter().chain(&self.btree).flat_map(|engine| engine.missing_due_rows(now, limit)).collect()
    }

    /// Drops the LSM engine's key directory if its memory is needed, or returns the scan that completes it.
    pub(crate) fn review_directory(&self) -> Option<DirectoryScan> {
        self.lsm.as_ref()?.review_directory()
    }

    /// Returns whether a lookup needs no disk read, and its rows are small in total.
    pub(crate) fn reads_quickly(&self, at: Address<'_>, part: ValuePart<'_>) -> bool {
        self.row_engine_of(at).is_none_or(|engine| engine.reads_quickly(at, part))
    }

    /// Returns whether [`commit`](Self::commit) may read or write files.
    pub(crate) fn commit_uses_files(&self) -> bool {
        self.lsm.iter().chain(&self.btree).any(|engine| engine.has_garbage() || engine.is_overlay_large())
    }

    /// Returns whether the caller should pause before the next entry, because writes outpace the B+ tree's commits.
    /// Each true result asks for one pause, so call again after pausing.
    pub(crate) fn asks_for_pause(&self) -> bool {
        self.btree.as_ref().is_some_and(RowEngine::asks_for_pause)
    }

    pub(super) fn row_engine_of(&self, at: Address<'_>) -> Option<&RowEngine> {
        match self.placement.engine_for(at.db, at.key) {
            EngineKind::Hash => None,
            EngineKind::Lsm => self.lsm.as_ref(),
            EngineKind::BTree => self.btree.as_ref(),
        }
    }
}

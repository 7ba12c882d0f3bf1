//! Integrity checks of a store's files.

use super::Store;
use crate::storage::rows::{FileCheck, RowEngine};
use crate::storage::{EngineKind, StorageResult};

impl Store {
    pub fn damage(&self) -> Option<&str> {
        self.lsm.iter().chain(&self.btree).find_map(RowEngine::damage)
    }

    /// Takes a snapshot of an engine's files for verification. Returns `None` if the engine has no files.
    pub(crate) fn check_files(&self, kind: EngineKind) -> StorageResult<Option<FileCheck>> {
        let engine = match kind {
            EngineKind::Hash => None,
            EngineKind::Lsm => self.lsm.as_ref(),
            EngineKind::BTree => self.btree.as_ref(),
        };
        engine.map(RowEngine::check_files).transpose()
    }

    pub(crate) fn lacks_files(&self) -> bool {
        self.lsm.iter().chain(&self.btree).any(RowEngine::lacks_files)
    }

    pub(crate) fn lacks_checksums(&self) -> bool {
        self.btree.as_ref().is_some_and(RowEngine::lacks_checksums)
    }

    /// See [`RowEngine::add_checksums`].
    pub(crate) fn add_checksums(&mut self, bytes_max: usize) -> StorageResult<()> {
        self.btree.as_mut().map_or(Ok(()), |engine| engine.add_checksums(bytes_max))
    }
}

//! The integrity of a store's files.

use super::Store;
use crate::storage::rows::{FileCheck, RowEngine};
use crate::storage::{EngineKind, StorageResult};

impl Store {
    /// The first damage that any read has found in an engine's files.
    pub fn damage(&self) -> Option<&str> {
        self.lsm.iter().chain(&self.btree).find_map(RowEngine::damage)
    }

    /// Holds on to an engine's files to verify them; `None` if it has none.
    ///
    /// # Errors
    /// When the files are damaged or cannot be read.
    pub fn check_files(&self, kind: EngineKind) -> StorageResult<Option<FileCheck>> {
        let engine = match kind {
            EngineKind::Hash => None,
            EngineKind::Lsm => self.lsm.as_ref(),
            EngineKind::BTree => self.btree.as_ref(),
        };
        engine.map(RowEngine::check_files).transpose()
    }

    /// Whether some rows of the B+ tree have no checksum.
    pub fn lacks_checksums(&self) -> bool {
        self.btree.as_ref().is_some_and(RowEngine::lacks_checksums)
    }

    /// See [`RowEngine::add_checksums`].
    ///
    /// # Errors
    /// When the file cannot be read or written.
    pub fn add_checksums(&mut self, bytes_max: usize) -> StorageResult<()> {
        self.btree.as_mut().map_or(Ok(()), |engine| engine.add_checksums(bytes_max))
    }
}

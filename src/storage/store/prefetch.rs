//! What the row engines would have to read from the disk.

use super::Store;
use crate::storage::rows::{RowRead, ValuePart};
use crate::storage::{Address, EngineKind};

impl Store {
    /// Whether any engine on disk is open.
    #[inline]
    pub fn has_files(&self) -> bool {
        self.lsm.is_some() || self.btree.is_some()
    }

    /// The first read from the disk that a lookup needs, if any. This never waits for the disk itself.
    pub fn missing_rows(&self, at: Address<'_>, part: ValuePart<'_>) -> Option<RowRead> {
        let engine = match self.placement.engine_for(at.db, at.key) {
            EngineKind::Hash => return None,
            EngineKind::Lsm => &self.lsm,
            EngineKind::BTree => &self.btree,
        };
        engine.as_ref()?.missing_rows(at, part)
    }
}

//! The keys of a store's disk engines as of one moment, to be used without the store's lock.

use super::Store;
use crate::storage::StorageResult;
use crate::storage::rows::RowEngine;

impl Store {
    /// A store with this one's rows and slots, and without the keys of its hash engine. What is written to it stays in its memory.
    /// It should be dropped soon, because a B+ tree reuses no page while it lives. Must be called between entries.
    pub(crate) fn view(&self) -> StorageResult<Self> {
        Ok(Self {
            placement: self.placement.clone(),
            hash: self.hash.fork(),
            lsm: self.lsm.as_ref().map(RowEngine::view).transpose()?,
            btree: self.btree.as_ref().map(RowEngine::view).transpose()?,
            slots: self.slots.clone(),
            asked: None,
            ..Self::scratch(self.encoding())
        })
    }
}

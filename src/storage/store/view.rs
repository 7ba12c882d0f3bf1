//! Views: snapshots of a store's row engines that can be used without the store's lock.

use super::Store;
use crate::storage::StorageResult;
use crate::storage::rows::RowEngine;

impl Store {
    /// Returns a private store with the row engines' keys and the same slot state, but none of the hash engine's keys.
    /// Writes to it stay in its own memory. Drop it soon, because a B+ tree cannot reuse pages while it exists. Must be
    /// called between log entries.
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

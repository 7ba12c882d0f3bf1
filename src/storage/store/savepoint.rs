//! Savepoints, which can undo the writes of part of one log entry.
//!
//! A rollback restores each key's value, expiry and encoding, and the order of keys and elements. It may not restore
//! access times. An engine whose files already include the entry is not written, so it has nothing to undo.

use super::Store;
use crate::storage::StorageResult;

impl Store {
    /// Journals all writes until [`Self::roll_back`], [`Self::release_savepoint`] or the end of the entry. Savepoints
    /// do not nest: an open one is released first. Clearing slots cannot be rolled back. Only the hash engine checks
    /// for that under a savepoint, and panics.
    pub fn begin_savepoint(&mut self) {
        self.release_savepoint();
        self.hash.set_savepoint(true);
        self.row_engines().for_each(|engine| engine.set_savepoint(true));
    }

    /// Closes the savepoint, if any, and undoes its writes. Cannot fail, because all engines undo in memory.
    pub fn roll_back(&mut self) -> StorageResult<()> {
        self.hash.roll_back();
        self.row_engines().for_each(|engine| engine.roll_back());
        Ok(())
    }

    /// Closes the savepoint, if any, and keeps its writes.
    #[inline]
    pub(crate) fn release_savepoint(&mut self) {
        if self.hash.has_savepoint() {
            self.hash.release_savepoint();
            self.row_engines().for_each(|engine| engine.set_savepoint(false));
        }
    }
}

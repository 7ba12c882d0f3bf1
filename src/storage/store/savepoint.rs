//! Savepoints: the writes of a part of one log entry can be undone.
//!
//! After a roll back every key has its former value, expiry and encoding, and keys and elements have their former order. Access
//! clocks may remember the accesses. An engine whose files are ahead of the log is not written, so it has nothing to undo.

use super::Store;
use crate::storage::StorageResult;

impl Store {
    /// Notes all writes from now on, until [`Self::roll_back`], [`Self::release_savepoint`] or the end of the entry. Savepoints do
    /// not nest: one that is open is released. Flushing or swapping databases and clearing slots under one panics.
    pub fn begin_savepoint(&mut self) {
        self.release_savepoint();
        self.hash.set_savepoint(true);
        self.row_engines().for_each(|engine| engine.set_savepoint(true));
    }

    /// Ends the savepoint, if there is one, and undoes its writes.
    ///
    /// # Errors
    /// None with today's engines, which undo in memory.
    pub fn roll_back(&mut self) -> StorageResult<()> {
        self.hash.roll_back();
        self.row_engines().for_each(|engine| engine.roll_back());
        Ok(())
    }

    /// Ends the savepoint, if there is one, and keeps its writes.
    #[inline]
    pub fn release_savepoint(&mut self) {
        if self.hash.has_savepoint() {
            self.hash.release_savepoint();
            self.row_engines().for_each(|engine| engine.set_savepoint(false));
        }
    }
}

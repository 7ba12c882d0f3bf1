//! The engine's savepoint. Each database has its own undo journal; a `Move` links the two entries of a moved value.

use super::blob::Blob;
use super::changes::KEPT_ENTRIES_MAX;
use super::{HashEngine, database_mut};
use crate::storage::Address;
use crate::types::Db;

/// A large value that was moved to another key. `from` and `to` each name a database and an index into its journal.
pub(super) struct Move {
    from: (Db, usize),
    to: (Db, usize),
}

impl HashEngine {
    #[inline]
    pub(in crate::storage) fn has_savepoint(&self) -> bool {
        self.databases.has_savepoint
    }

    pub(in crate::storage) fn set_savepoint(&mut self, is_open: bool) {
        self.databases.has_savepoint = is_open;
        for database in self.databases.iter_mut().flatten() {
            database.set_savepoint(is_open);
        }
    }

    /// Journals the removal of a record that the caller will store under another key next. `large_to` is the database
    /// that receives its large value, if it has one.
    pub(super) fn journal_move(&mut self, from: Address<'_>, position: usize, record: Blob, large_to: Option<Db>) {
        let source = database_mut(&mut self.databases, from.db);
        let taken = (from.db, source.journal_len());
        source.after_take(from.slot, position, record, None);
        if let Some(db) = large_to {
            let put = (db, database_mut(&mut self.databases, db).journal_len());
            self.moves.push(Move { from: taken, to: put });
        }
    }

    /// Ends the savepoint and undoes its writes.
    pub(in crate::storage) fn roll_back(&mut self) {
        self.set_savepoint(false);
        while let Some(Move { from, to }) = self.moves.pop() {
            let value = database_mut(&mut self.databases, to.0).roll_back_to(to.1, None);
            database_mut(&mut self.databases, from.0).roll_back_to(from.1, value);
        }
        for database in self.databases.iter_mut().flatten() {
            database.roll_back();
        }
        self.release_savepoint();
    }

    /// Ends the savepoint and keeps its writes.
    pub(in crate::storage) fn release_savepoint(&mut self) {
        self.databases.has_savepoint = false;
        for database in self.databases.iter_mut().flatten() {
            database.set_savepoint(false);
            database.clear_journal();
        }
        self.moves.clear();
        self.moves.shrink_to(KEPT_ENTRIES_MAX);
    }
}

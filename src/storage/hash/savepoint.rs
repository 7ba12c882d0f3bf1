//! The engine's savepoint. Each database has its own undo journal; a `Shift` is a change that spans journals.

use super::blob::Blob;
use super::changes::KEPT_ENTRIES_MAX;
use super::database::Database;
use super::{HashEngine, database_mut};
use crate::storage::Address;
use crate::types::Db;

pub(super) enum Shift {
    /// A large value was moved to another key. `from` and `to` each name a database and an index into its journal.
    Move {
        from: (Db, usize),
        to: (Db, usize),
    },
    /// A database was flushed. Holds its former keys and their journal.
    Flush(Db, Box<Database>),
    Swap(Db, Db),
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
        let is_new = source.has_new_value(from.slot, position);
        source.after_take(from.slot, position, record, None);
        if let Some(db) = large_to {
            let target = database_mut(&mut self.databases, db);
            target.before_arrival(is_new);
            self.shifts.push(Shift::Move { from: taken, to: (db, target.journal_len()) });
        }
    }

    /// Ends the savepoint and undoes its writes.
    pub(in crate::storage) fn roll_back(&mut self) {
        self.set_savepoint(false);
        while let Some(shift) = self.shifts.pop() {
            match shift {
                Shift::Move { from, to } => {
                    let value = database_mut(&mut self.databases, to.0).roll_back_to(to.1, None);
                    database_mut(&mut self.databases, from.0).roll_back_to(from.1, value);
                }
                Shift::Flush(db, mut former) => {
                    former.set_savepoint(false);
                    if let Some(later) = self.databases[usize::from(db.0)].replace(former) {
                        later.retire();
                    }
                }
                Shift::Swap(a, b) => self.databases.swap(usize::from(a.0), usize::from(b.0)),
            }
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
        while let Some(shift) = self.shifts.pop() {
            if let Shift::Flush(_, mut former) = shift {
                former.clear_journal();
                former.retire();
            }
        }
        self.shifts.shrink_to(KEPT_ENTRIES_MAX);
    }
}

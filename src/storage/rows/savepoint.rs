//! Savepoints in a row engine. No live row reaches the files during a log entry, so a rollback restores only the
//! overlay and other in-memory state.
//!
//! A rollback does not free allocated versions and physical numbers, or restore the counts of removed elements. Clients
//! can observe neither.

use super::RowEngine;
use super::databases::Database;
use super::field_times::FirstTimes;
use super::known::Known;
use crate::storage::Address;
use crate::types::{Db, UnixMs};

enum Change {
    /// A write changed a key's index rows or the counters.
    Key {
        db: Db,
        key: Vec<u8>,
        old: Option<Known>,
        new: Option<Known>,
    },
    /// A database was flushed. Its rows stay in the files until a later sweep.
    Flush(Db, Box<Database>),
    Swap(Db, Db),
}

/// The changes to undo other than rows, which the overlay journals itself.
#[derive(Default)]
pub(super) struct Savepoint {
    changes: Vec<Change>,
    /// The garbage rows added under the savepoint.
    garbage: Vec<Vec<u8>>,
}

/// Returns the indexed attributes of a key: its expiry and its earliest field expiry.
fn indexed(known: Known) -> [Option<UnixMs>; 2] {
    [known.expires_at, known.times.and_then(|times| times.due())]
}

impl Savepoint {
    pub(super) fn note_key(&mut self, at: Address<'_>, old: Option<Known>, new: Option<Known>) {
        if old.map(indexed) != new.map(indexed) {
            self.changes.push(Change::Key { db: at.db, key: at.key.to_vec(), old, new });
        }
    }

    pub(super) fn note_flush(&mut self, db: Db, former: Database) {
        self.changes.push(Change::Flush(db, Box::new(former)));
    }

    pub(super) fn note_swap(&mut self, a: Db, b: Db) {
        self.changes.push(Change::Swap(a, b));
    }

    pub(super) fn note_garbage(&mut self, row: &[u8]) {
        self.garbage.push(row.to_vec());
    }
}

impl RowEngine {
    /// Opens a savepoint, or releases it and keeps its writes.
    pub(in crate::storage) fn set_savepoint(&mut self, is_open: bool) {
        self.savepoint = is_open.then(Savepoint::default);
        self.overlay.set_savepoint(is_open);
        self.heads.set_savepoint(is_open);
    }

    pub(in crate::storage) fn roll_back(&mut self) {
        let Some(savepoint) = self.savepoint.take() else { return };
        for change in savepoint.changes.into_iter().rev() {
            match change {
                Change::Key { db, key, old, new } => _ = self.index_key(Address::new(db, &key), new, old),
                Change::Flush(db, former) => self.databases.put_back(db, *former),
                Change::Swap(a, b) => self.databases.swap(a, b),
            }
        }
        for row in &savepoint.garbage {
            self.garbage.removed(row);
        }
        self.overlay.roll_back();
        self.heads.roll_back();
        // The rollback may have restored rows that precede the lower bounds in `first_times`.
        self.first_times = FirstTimes::default();
    }
}

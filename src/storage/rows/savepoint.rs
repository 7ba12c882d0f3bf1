//! Savepoints in a row engine. No live row reaches the files during a log entry, so a rollback restores only the
//! overlay and other in-memory state.
//!
//! A rollback does not free allocated versions and physical numbers, or restore the counts of removed elements. Clients
//! can observe neither.

use super::RowEngine;
use super::field_times::FirstTimes;
use super::known::Known;
use crate::storage::Address;
use crate::types::{Db, UnixMs};

/// A write that changed a key's index rows or the counters.
struct KeyChange {
    db: Db,
    key: Vec<u8>,
    old: Option<Known>,
    new: Option<Known>,
}

/// The changes to undo other than rows, which the overlay journals itself.
#[derive(Default)]
pub(super) struct Savepoint {
    keys: Vec<KeyChange>,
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
            self.keys.push(KeyChange { db: at.db, key: at.key.to_vec(), old, new });
        }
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
        for KeyChange { db, key, old, new } in savepoint.keys.into_iter().rev() {
            self.index_key(Address::new(db, &key), new, old);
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

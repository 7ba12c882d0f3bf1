//! The savepoint of a row engine. No live row reaches the files inside an entry, so only the overlay and what is in memory go back.
//!
//! Versions and physical numbers that were drawn stay unused, and the counts of removed elements stay too high. No reply shows either.

use super::RowEngine;
use super::field_times::FirstTimes;
use super::known::Known;
use crate::storage::Address;
use crate::types::{Db, UnixMs};

/// A write that has changed what the indexes and counters have of a key.
struct KeyChange {
    db: Db,
    key: Vec<u8>,
    old: Option<Known>,
    new: Option<Known>,
}

/// What has changed besides the rows, which the overlay notes itself.
#[derive(Default)]
pub(super) struct Savepoint {
    keys: Vec<KeyChange>,
    /// The new rows of garbage.
    garbage: Vec<Vec<u8>>,
}

/// What the indexes have of a key: its expiry, and that of its earliest field.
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
    /// Begins a savepoint, or ends it and keeps its writes.
    pub(in crate::storage) fn set_savepoint(&mut self, is_open: bool) {
        self.savepoint = is_open.then(Savepoint::default);
        self.overlay.set_savepoint(is_open);
        self.heads.set_savepoint(is_open);
    }

    /// Ends the savepoint and undoes its writes.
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
        // Rows may have come back before these bounds.
        self.first_times = FirstTimes::default();
    }
}

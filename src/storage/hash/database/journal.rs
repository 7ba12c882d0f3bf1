//! A database's undo journal for the savepoint.
//!
//! Entries are undone in reverse order, and each key returns to its former position in its slot. So an entry can store
//! a position instead of a key. Undoing uses the normal write path, which maintains counts and indexes and notifies
//! running snapshots.
//!
//! A large value that was created under the savepoint is not kept when it is replaced or removed, or a loop over a
//! temporary result would hold all its versions. An empty string stands in for the value during the rollback.

use std::collections::BTreeSet;
use std::ops::Range;

use super::{Database, NewValue, free};
use crate::storage::hash::blob::Blob;
use crate::storage::hash::changes::{Changes, KEPT_ENTRIES_MAX};
use crate::storage::hash::dense::hash_of;
use crate::storage::hash::record::{Payload, Record};
use crate::storage::hash::slot_table::Large;
use crate::types::{Slot, UnixMs};

/// An inline record of at least this size is saved only once in a series of overwrites with inline values.
const COPIED_ONCE_MIN_BYTES: usize = 256;

/// A change to the key at a position, with its previous state.
enum Undo {
    Added,
    /// The key's previous record and large value.
    Replaced(Blob, Option<Large>),
    /// The record and large value of a removed key; `None` if the value was inline or has moved to another key.
    Removed(Blob, Option<Large>),
    /// The key's previous expiry.
    Expiry(Option<UnixMs>),
    /// The key's large value was modified. Holds the index of its first entry in `Changes`.
    Changed(usize),
}

/// The writes to a database since the savepoint began.
pub(super) struct Journal {
    entries: Vec<(Slot, usize, Undo)>,
    pub(super) changes: Changes,
    /// Keys whose whole inline or string value an earlier entry has saved. Further writes to that value need no entry.
    copied: BTreeSet<(Slot, usize)>,
    /// Keys whose large value was created since the savepoint began.
    new_values: BTreeSet<(Slot, usize)>,
    /// Whether the next value that is stored comes from another key, and is older than the savepoint.
    is_old_arriving: bool,
}

impl Journal {
    pub(super) fn new(is_open: bool) -> Self {
        let (entries, copied, new_values) = Default::default();
        Self { entries, changes: Changes::new(is_open), copied, new_values, is_old_arriving: false }
    }

    /// Returns what to save of a large value that leaves its key.
    fn saved(&mut self, at: (Slot, usize), large: Option<Large>) -> Option<Large> {
        let is_new = !self.new_values.is_empty() && self.new_values.remove(&at);
        match large {
            Some(large) if is_new => {
                free(large);
                Some(Large::string(Vec::new()))
            }
            other => other,
        }
    }
}

/// Rebuilds the value of a saved record.
fn value_of(record: Record<'_>, large: Option<Large>) -> NewValue<'_> {
    large.map_or_else(|| NewValue::Inline(record.payload()), NewValue::Large)
}

impl Database {
    #[inline]
    pub(super) fn has_savepoint(&self) -> bool {
        self.journal.changes.is_open
    }

    pub(in crate::storage::hash) fn set_savepoint(&mut self, is_open: bool) {
        self.journal.changes.is_open = is_open;
    }

    pub(in crate::storage::hash) fn journal_len(&self) -> usize {
        self.journal.entries.len()
    }

    pub(in crate::storage::hash) fn has_new_value(&self, slot: Slot, position: usize) -> bool {
        self.journal.new_values.contains(&(slot, position))
    }

    /// Call before a large value from another key is stored. `is_new` is true if it was created under the savepoint.
    pub(in crate::storage::hash) fn before_arrival(&mut self, is_new: bool) {
        self.journal.is_old_arriving = !is_new;
    }

    fn blob(&self, slot: Slot, position: usize) -> &Blob {
        &self.slot(slot).expect("the position was found").table.entries()[position]
    }

    fn slot_len(&self, slot: Slot) -> usize {
        self.slot(slot).map_or(0, |table| table.table.len())
    }

    fn large_index(&self, slot: Slot, position: usize) -> Option<u32> {
        match self.record(slot, position).payload() {
            Payload::Large(index) => Some(index),
            _ => None,
        }
    }

    /// Takes the large value out of a key that is about to be replaced, leaving an empty string.
    fn detach(&mut self, slot: Slot, position: usize) -> Option<Large> {
        let index = self.large_index(slot, position)?;
        Some(self.change_large_unjournaled(slot, position, index, |large, _| {
            std::mem::replace(large, Large::string(Vec::new()))
        }))
    }

    #[inline(never)]
    pub(super) fn before_put(&mut self, slot: Slot, position: Option<usize>, is_inline: bool) {
        let is_new = !is_inline && !std::mem::take(&mut self.journal.is_old_arriving);
        let Some(position) = position else {
            let position = self.slot_len(slot);
            self.journal.new_values.extend(is_new.then_some((slot, position)));
            self.journal.entries.push((slot, position, Undo::Added));
            return;
        };
        let large = self.detach(slot, position);
        let large = self.journal.saved((slot, position), large);
        self.journal.new_values.extend(is_new.then_some((slot, position)));
        if !is_inline {
            self.journal.copied.remove(&(slot, position));
        } else if large.is_none()
            && self.blob(slot, position).len() >= COPIED_ONCE_MIN_BYTES
            && !self.journal.copied.insert((slot, position))
        {
            return;
        }
        let record = self.blob(slot, position).clone();
        self.journal.entries.push((slot, position, Undo::Replaced(record, large)));
    }

    #[inline(never)]
    pub(super) fn before_set_expiry(&mut self, slot: Slot, position: usize) {
        let expires_at = self.record(slot, position).expires_at();
        self.journal.entries.push((slot, position, Undo::Expiry(expires_at)));
    }

    #[inline(never)]
    pub(super) fn before_change_large(&mut self, slot: Slot, position: usize) {
        let first = self.journal.changes.len();
        self.journal.entries.push((slot, position, Undo::Changed(first)));
    }

    /// Journals a key that [`Self::take`] has removed.
    #[inline(never)]
    pub(in crate::storage::hash) fn after_take(
        &mut self,
        slot: Slot,
        position: usize,
        record: Blob,
        large: Option<Large>,
    ) {
        // The slot's last key has moved to `position`, so what `copied` says about either position no longer holds.
        let last = self.slot_len(slot);
        self.journal.copied.remove(&(slot, position));
        self.journal.copied.remove(&(slot, last));
        let large = self.journal.saved((slot, position), large);
        if self.journal.new_values.remove(&(slot, last)) {
            self.journal.new_values.insert((slot, position));
        }
        self.journal.entries.push((slot, position, Undo::Removed(record, large)));
    }

    /// Edits a large string. Under a savepoint, first saves the bytes in `ranges`, or the whole string if `ranges` is
    /// `None`, unless the journal already has the whole string.
    pub(in crate::storage::hash) fn edit_large_string(
        &mut self,
        slot: Slot,
        position: usize,
        index: u32,
        ranges: Option<&[Range<usize>]>,
        edit: &mut dyn FnMut(&mut Vec<u8>),
    ) {
        let is_noted = self.has_savepoint() && !self.journal.copied.contains(&(slot, position));
        if is_noted && ranges.is_some() {
            self.before_change_large(slot, position);
        } else if is_noted {
            let string = if self.has_new_value(slot, position) {
                Some(Large::string(Vec::new()))
            } else {
                self.slot(slot).map(|table| table.large(index).clone())
            };
            let record = self.blob(slot, position).clone();
            self.journal.entries.push((slot, position, Undo::Replaced(record, string)));
            self.journal.copied.insert((slot, position));
        }
        self.change_large_unjournaled(slot, position, index, |large, changes| {
            if let (true, Some(ranges), Large::String(string)) = (is_noted, ranges, &*large) {
                changes.before_patch(string, ranges);
            }
            large.edit_string(edit);
        });
    }

    /// Undoes all entries from index `len` on. Journaling must be off. If entry `len` moved a large value to another
    /// key, `moved` must be that value. If entry `len` stored a large value, returns that value instead of freeing it.
    pub(in crate::storage::hash) fn roll_back_to(&mut self, len: usize, mut moved: Option<Large>) -> Option<Large> {
        let mut displaced = None;
        while self.journal.entries.len() > len
            && let Some((slot, position, undo)) = self.journal.entries.pop()
        {
            if let Some(large) = displaced.take() {
                free(large);
            }
            let undo = match undo {
                Undo::Removed(record, None) if self.journal.entries.len() == len => Undo::Removed(record, moved.take()),
                other => other,
            };
            displaced = self.undo(slot, position, undo);
        }
        displaced
    }

    pub(in crate::storage::hash) fn roll_back(&mut self) {
        if let Some(large) = self.roll_back_to(0, None) {
            free(large);
        }
    }

    /// Undoes one entry. Returns the large value that this displaces, if any.
    fn undo(&mut self, slot: Slot, position: usize, undo: Undo) -> Option<Large> {
        match undo {
            Undo::Added => {
                let hash = hash_of(self.record(slot, position).key());
                self.take(slot, hash, position).1
            }
            Undo::Replaced(blob, large) => {
                let displaced = self.detach(slot, position);
                let record = Record::of(&blob);
                let place = super::HashedKey { slot, hash: hash_of(record.key()), key: record.key() };
                self.replace(place, position, record.expires_at(), value_of(record, large), blob.clock());
                self.blob(slot, position).set_clock(blob.clock());
                displaced
            }
            Undo::Removed(blob, large) => {
                let record = Record::of(&blob);
                let place = super::HashedKey { slot, hash: hash_of(record.key()), key: record.key() };
                self.insert(place, record.expires_at(), value_of(record, large), blob.clock());
                self.slot_to_reorder(slot, position).table.swap_with_last(position);
                self.blob(slot, position).set_clock(blob.clock());
                None
            }
            Undo::Expiry(expires_at) => {
                let key = self.record(slot, position).key().to_vec();
                self.set_expiry((slot, hash_of(&key), &key), position, expires_at);
                None
            }
            Undo::Changed(first) => {
                let index = self.large_index(slot, position).expect("the value was large when it changed");
                self.change_large_unjournaled(slot, position, index, |large, changes| changes.undo_from(first, large));
                None
            }
        }
    }

    /// Clears the journal and frees the values saved in it.
    pub(in crate::storage::hash) fn clear_journal(&mut self) {
        for (_, _, undo) in self.journal.entries.drain(..) {
            if let Undo::Replaced(_, Some(large)) | Undo::Removed(_, Some(large)) = undo {
                free(large);
            }
        }
        self.journal.entries.shrink_to(KEPT_ENTRIES_MAX);
        self.journal.changes.clear();
        self.journal.copied.clear();
        self.journal.new_values.clear();
    }
}

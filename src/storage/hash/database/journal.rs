//! What a database must do to return to its savepoint.
//!
//! Entries are undone in the opposite order, and each key returns to its position in its slot. So an entry names a position instead
//! of a key. Undoing goes the way of all writes, which keeps counts and indexes and serves running snapshots.

use std::collections::BTreeSet;
use std::ops::Range;

use super::{Database, NewValue, free};
use crate::storage::hash::blob::Blob;
use crate::storage::hash::changes::{Changes, KEPT_ENTRIES_MAX};
use crate::storage::hash::dense::hash_of;
use crate::storage::hash::record::{Payload, Record};
use crate::storage::hash::slot_table::Large;
use crate::types::{Slot, UnixMs};

/// Bytes from which a record is copied only for the first of several writes.
const COPIED_ONCE_MIN_BYTES: usize = 256;

/// What happened at a position.
enum Undo {
    /// The key is new.
    Added,
    /// The key had this record and this large value.
    Replaced(Blob, Option<Large>),
    /// The same of a key that is gone. A large value that went to another key is not here.
    Removed(Blob, Option<Large>),
    /// The key had this expiry.
    Expiry(Option<UnixMs>),
    /// Its large value had the changes from this one on.
    Changed(usize),
}

/// The writes to a database since the savepoint began.
pub(super) struct Journal {
    entries: Vec<(Slot, usize, Undo)>,
    pub(super) changes: Changes,
    /// Keys that an entry brings back whole. They hold a value in their record or a string, whose writes need no further entry.
    copied: BTreeSet<(Slot, usize)>,
}

impl Journal {
    pub(super) fn new(is_open: bool) -> Self {
        Self { entries: Vec::new(), changes: Changes::new(is_open), copied: BTreeSet::new() }
    }
}

/// The value of a record that was kept.
fn value_of(record: Record<'_>, large: Option<Large>) -> NewValue<'_> {
    large.map_or_else(|| NewValue::Inline(record.payload()), NewValue::Large)
}

impl Database {
    #[inline]
    pub(super) fn has_savepoint(&self) -> bool {
        self.journal.changes.is_open
    }

    /// Begins or stops to note writes.
    pub(in crate::storage::hash) fn set_savepoint(&mut self, is_open: bool) {
        self.journal.changes.is_open = is_open;
    }

    /// Number of entries in the journal.
    pub(in crate::storage::hash) fn journal_len(&self) -> usize {
        self.journal.entries.len()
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

    /// Takes the large value from a key that is about to be replaced, and leaves an empty string.
    fn detach(&mut self, slot: Slot, position: usize) -> Option<Large> {
        let index = self.large_index(slot, position)?;
        Some(self.alter_large(slot, position, index, |large, _| std::mem::replace(large, Large::string(Vec::new()))))
    }

    #[inline(never)]
    pub(super) fn before_put(&mut self, slot: Slot, position: Option<usize>, is_inline: bool) {
        let Some(position) = position else {
            let position = self.slot_len(slot);
            self.journal.entries.push((slot, position, Undo::Added));
            return;
        };
        let large = self.detach(slot, position);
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

    /// Keeps what [`Self::take`] gave out.
    #[inline(never)]
    pub(in crate::storage::hash) fn after_take(
        &mut self,
        slot: Slot,
        position: usize,
        record: Blob,
        large: Option<Large>,
    ) {
        // The last key has taken its place.
        let last = self.slot_len(slot);
        self.journal.copied.remove(&(slot, position));
        self.journal.copied.remove(&(slot, last));
        self.journal.entries.push((slot, position, Undo::Removed(record, large)));
    }

    /// Edits a large string. A savepoint keeps the bytes of `ranges`, or without them the string.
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
            let string = self.slot(slot).map(|table| table.large(index).clone());
            let record = self.blob(slot, position).clone();
            self.journal.entries.push((slot, position, Undo::Replaced(record, string)));
            self.journal.copied.insert((slot, position));
        }
        self.alter_large(slot, position, index, |large, changes| {
            if let (true, Some(ranges), Large::String(string)) = (is_noted, ranges, &*large) {
                changes.before_patch(string, ranges);
            }
            large.edit_string(edit);
        });
    }

    /// Undoes all but the first `len` entries; the savepoint must have stopped. `moved` is the large value that the earliest of
    /// them let go to another key. Returns the large value that the earliest had put, if it put one.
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

    /// Undoes all entries.
    pub(in crate::storage::hash) fn roll_back(&mut self) {
        if let Some(large) = self.roll_back_to(0, None) {
            free(large);
        }
    }

    /// Returns the large value that no key has any more.
    fn undo(&mut self, slot: Slot, position: usize, undo: Undo) -> Option<Large> {
        match undo {
            Undo::Added => {
                let hash = hash_of(self.record(slot, position).key());
                self.take(slot, hash, position).1
            }
            Undo::Replaced(blob, large) => {
                let displaced = self.detach(slot, position);
                let record = Record::of(&blob);
                let place = (slot, hash_of(record.key()), record.key());
                self.replace(place, position, record.expires_at(), value_of(record, large), blob.clock());
                self.blob(slot, position).set_clock(blob.clock());
                displaced
            }
            Undo::Removed(blob, large) => {
                let record = Record::of(&blob);
                let place = (slot, hash_of(record.key()), record.key());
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
                self.alter_large(slot, position, index, |large, changes| changes.undo_from(first, large));
                None
            }
        }
    }

    /// Forgets the journal, and frees the values that only it has.
    pub(in crate::storage::hash) fn clear_journal(&mut self) {
        for (_, _, undo) in self.journal.entries.drain(..) {
            if let Undo::Replaced(_, Some(large)) | Undo::Removed(_, Some(large)) = undo {
                free(large);
            }
        }
        self.journal.entries.shrink_to(KEPT_ENTRIES_MAX);
        self.journal.changes.clear();
        self.journal.copied.clear();
    }
}

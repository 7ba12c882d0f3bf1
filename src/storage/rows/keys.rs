//! Looks up and replaces the row of a key.

use super::RowEngine;
use super::field_times::{FieldTimes, field_due_row};
use super::format::{Garbage, Meta, Physical, expiry_row, index_value, key_row, slot_row};
use super::known::{Known, is_live};
use super::overlay::Merged;
use super::slot_counts::SlotCount;
use crate::storage::{Address, StorageError, StorageResult};
use crate::types::UnixMs;

impl RowEngine {
    /// Calls `read` on a key's row, even if the key has expired.
    pub(super) fn read_key<T>(
        &self,
        reads: &Merged<'_>,
        at: Address<'_>,
        read: impl FnOnce(&Meta<'_>) -> StorageResult<T>,
    ) -> StorageResult<Option<T>> {
        let Some(database) = self.databases.get(at.db) else { return Ok(None) };
        let row = key_row(self.order, database.physical, at.slot, at.key);
        reads.get_with(&row, |value| read(&Meta::decode(value)?))
    }

    /// Calls `read` on a key's row, unless the key has expired.
    pub(super) fn read_live<T>(
        &self,
        reads: &Merged<'_>,
        at: Address<'_>,
        now: UnixMs,
        read: impl FnOnce(&Meta<'_>) -> StorageResult<T>,
    ) -> StorageResult<Option<T>> {
        let found = self
            .read_key(reads, at, |meta| if is_live(meta.expires_at, now) { read(meta).map(Some) } else { Ok(None) })?;
        Ok(found.flatten())
    }

    /// Returns the attributes of a key, even if it has expired.
    pub(super) fn known(&self, at: Address<'_>) -> StorageResult<Option<Known>> {
        let Some(database) = self.databases.get(at.db) else { return Ok(None) };
        self.reads().known(&key_row(self.order, database.physical, at.slot, at.key))
    }

    /// Like `read_live`, for a key that should hold a collection. Caches the attributes of a string whose row is
    /// long, so that repeated `WrongType` errors do not reread that row.
    pub(super) fn read_collection<T>(
        &self,
        reads: &Merged<'_>,
        at: Address<'_>,
        now: UnixMs,
        read: impl FnOnce(&Meta<'_>) -> StorageResult<T>,
    ) -> StorageResult<Option<T>> {
        let Some(database) = self.databases.get(at.db) else { return Ok(None) };
        let row = key_row(self.order, database.physical, at.slot, at.key);
        if let Some(Some(known)) = reads.long_row(&row) {
            return if known.is_live(now) { Err(StorageError::WrongType) } else { Ok(None) };
        }
        let found = reads.get_with(&row, |value| {
            let meta = Meta::decode(value)?;
            if !meta.shape.is_collection() {
                reads.note_long(&row, value, Known::of(&meta)?);
            }
            if is_live(meta.expires_at, now) { read(&meta).map(Some) } else { Ok(None) }
        })?;
        Ok(found.flatten())
    }

    /// Replaces a key's row, whose current state is `old`, or removes it if `new` is `None`. Updates the indexes,
    /// counters and garbage rows accordingly.
    pub(super) fn replace(&mut self, at: Address<'_>, old: Option<Known>, new: Option<&Meta<'_>>) -> StorageResult<()> {
        let new_known = new.map(Known::of).transpose()?;
        if let Some(savepoint) = &mut self.savepoint {
            savepoint.note_key(at, old, new_known);
        }
        let physical = self.index_key(at, old, new_known);
        let row = key_row(self.order, physical, at.slot, at.key);
        match new {
            Some(meta) => self.overlay.put(row, meta.encode()),
            None if old.is_some() => self.overlay.remove(row),
            None => {}
        }
        let old_collection = old.and_then(|known| known.collection);
        let new_version = new_known.and_then(|known| known.collection).map(|(version, _)| version);
        match old_collection {
            // An emptied collection has no elements left to sweep.
            Some((version, len)) if Some(version) != new_version && len > 0 => {
                self.note_garbage(Garbage::Collection(version), len.to_be_bytes().to_vec());
                self.note_field_garbage(old.and_then(|known| known.times));
            }
            _ => {}
        }
        self.entry_open = true;
        Ok(())
    }

    /// Updates the indexes and counters as a key changes from `old` to `new`. Returns its physical database number.
    #[inline]
    pub(super) fn index_key(&mut self, at: Address<'_>, old: Option<Known>, new: Option<Known>) -> Physical {
        let database = self.databases.get_mut(at.db);
        let physical = database.physical;
        let old_expiry = old.and_then(|known| known.expires_at);
        let new_expiry = new.and_then(|known| known.expires_at);
        if old_expiry != new_expiry {
            if let Some(expires_at) = old_expiry {
                let row = expiry_row(physical, expires_at, at.key);
                database.expiry_removed(expires_at, &row);
                self.overlay.remove(row);
            }
            if let Some(expires_at) = new_expiry {
                let (row, value) = (expiry_row(physical, expires_at, at.key), index_value(at.key));
                database.expiry_added(at.slot, expires_at, &row, &value);
                self.overlay.put(row, value);
            }
        }
        let old_due = old.and_then(|known| known.times?.due());
        let new_due = new.and_then(|known| known.times?.due());
        if old_due != new_due {
            if let Some(due) = old_due {
                let row = field_due_row(physical, due, at.key);
                database.field_due_removed(due, &row);
                self.overlay.remove(row);
            }
            if let Some(due) = new_due {
                let (row, value) = (field_due_row(physical, due, at.key), index_value(at.key));
                database.field_due_added(at.slot, due, &row, &value);
                self.overlay.put(row, value);
            }
        }
        let count = |known: Option<Known>| known.map(|it| SlotCount::one(it.expires_at.is_some())).unwrap_or_default();
        if count(old) != count(new) {
            database.counts.lock().change(at.slot, count(new) - count(old));
        }
        match (old.is_some(), new.is_some()) {
            (false, true) => {
                database.key_added(at.slot);
                self.index_slot(physical, at, true);
            }
            (true, false) => {
                database.key_removed();
                self.index_slot(physical, at, false);
            }
            (true, true) | (false, false) => {}
        }
        physical
    }

    fn index_slot(&mut self, physical: Physical, at: Address<'_>, present: bool) {
        match self.order {
            super::KeyOrder::Slot => {}
            super::KeyOrder::Bytes if present => {
                self.overlay.put(slot_row(physical, at.slot, at.key), index_value(at.key));
            }
            super::KeyOrder::Bytes => self.overlay.remove(slot_row(physical, at.slot, at.key)),
        }
    }

    /// Marks the field expiry rows of a deleted hash as garbage.
    pub(super) fn note_field_garbage(&mut self, times: Option<FieldTimes>) {
        if let Some(times) = times.filter(|times| times.count > 0) {
            for version in [times.expiries, times.times()] {
                self.note_garbage(Garbage::Collection(version), times.count.to_be_bytes().to_vec());
            }
        }
    }

    /// Allocates a version that has never been used.
    pub(super) fn new_version(&mut self) -> u64 {
        let version = self.next_version;
        self.next_version += 1;
        version
    }
}

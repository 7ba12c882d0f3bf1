//! Operations on whole slots: hiding, counting and clearing.

use super::dense::hash_of;
use super::record::Record;
use super::slot_table::{Large, SlotTable};
use super::{HashEngine, access, chunk, free_later};
use crate::storage::hidden::Hidden;
use crate::storage::{Address, SlotUsage, StorageResult};
use crate::types::{Db, Slot, SlotSet};

/// Cleared large values of at least this total size are freed on a background thread.
const LAZY_FREE_MIN_BYTES: usize = 1 << 20;

impl HashEngine {
    /// Replaces the set of hidden slots. Counts and scans skip the keys in those slots.
    pub(in crate::storage) fn hide(&mut self, hidden: &Hidden) {
        self.databases.hidden = hidden.clone();
        self.databases.iter_mut().flatten().for_each(|database| database.hide(hidden));
    }

    /// Like [`Self::load_chunk`], but reports corruption for any key that `admits` rejects.
    pub(in crate::storage) fn load_admitted(
        &mut self,
        chunk: &[u8],
        admits: &dyn Fn(Address<'_>) -> bool,
    ) -> StorageResult<()> {
        chunk::load(chunk, access::first(self.clock), &mut self.databases, Some(admits))
    }

    /// Returns the count and size of a slot's keys across all databases.
    pub(in crate::storage) fn slot_usage(&self, slot: Slot) -> SlotUsage {
        let tables = self.databases.iter().flatten().filter_map(|database| database.slot(slot));
        tables.map(|table| SlotUsage { keys: table.table.len() as u64, bytes: table.bytes as u64 }).sum()
    }

    pub(in crate::storage) fn keys_in_slots(&self, db: Db, slots: &SlotSet) -> u64 {
        self.database(db).map_or(0, |database| database.keys_in(slots.iter()))
    }

    pub(in crate::storage) fn has_keys_in(&self, slots: &SlotSet) -> bool {
        self.tables_in(slots).any(|(_, table)| table.table.len() > 0)
    }

    /// Visits the keys of some slots, expired ones included.
    pub(in crate::storage) fn for_each_key_in(
        &self,
        slots: &SlotSet,
        visit: &mut dyn FnMut(Db, &[u8]) -> StorageResult<()>,
    ) -> StorageResult<()> {
        for (db, table) in self.tables_in(slots) {
            table.table.entries().iter().try_for_each(|blob| visit(db, Record::of(blob).key()))?;
        }
        Ok(())
    }

    fn tables_in<'a>(&'a self, slots: &'a SlotSet) -> impl Iterator<Item = (Db, &'a SlotTable)> {
        self.numbered()
            .flat_map(move |(db, database)| slots.iter().filter_map(move |slot| Some((db, database.slot(slot)?))))
    }

    /// Removes up to `limit` keys of `slots`, in the database `only` or in all. Returns the number removed.
    pub(in crate::storage) fn clear_slots(&mut self, slots: &SlotSet, only: Option<Db>, limit: usize) -> usize {
        assert!(!self.has_savepoint(), "clearing slots cannot be rolled back");
        let (mut removed, mut values) = (0, Vec::new());
        for (number, database) in self.databases.iter_mut().enumerate() {
            let is_meant = only.is_none_or(|db| usize::from(db.0) == number);
            let Some(database) = database.as_mut().filter(|_| is_meant) else { continue };
            for slot in slots.iter() {
                // Remove from the end, so that no other key has to move.
                while removed < limit
                    && let Some(last) = database.slot(slot).and_then(|table| table.table.len().checked_sub(1))
                {
                    let hash = hash_of(database.record(slot, last).key());
                    values.extend(database.take(slot, hash, last).1);
                    removed += 1;
                }
            }
        }
        if values.iter().any(Large::is_slow_to_free)
            || values.iter().map(Large::bytes).sum::<usize>() >= LAZY_FREE_MIN_BYTES
        {
            free_later(values);
        }
        removed
    }
}

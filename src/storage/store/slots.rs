//! Tracks which slots the shard owns, which are locked, and which are hidden. A *hidden* slot is not owned but may
//! still have keys, as during a migration. Here a slot counts as *locked* if a transaction has locked it or any of its
//! keys; `shard/locks` knows which keys.

use super::Store;
use crate::storage::hidden::Hidden;
use crate::storage::rows::RowEngine;
use crate::storage::{Address, Engine, EngineKind, SlotUsage, StorageResult};
use crate::types::slot::slot_of;
use crate::types::{Db, SLOT_COUNT, Slot, SlotSet, UnixMs};

type VisitAddress<'v> = dyn FnMut(&dyn Engine, Address<'_>) -> StorageResult<()> + 'v;

/// The state of the shard's slots, as set by the shard.
#[derive(Clone)]
pub(super) struct Visibility {
    owned: SlotSet,
    owns_all: bool,
    /// The slots that are owned and not locked.
    served: SlotSet,
    serves_all: bool,
    locked: SlotSet,
    locked_count: usize,
    /// The time of the oldest lock.
    locked_since: Option<UnixMs>,
    hidden: SlotSet,
    /// Number of slots that are owned or hidden.
    held: u64,
    has_given: bool,
    has_arrivals: bool,
    arrivals: SlotSet,
    /// The last key of database 0 that each incoming migration has loaded. The next chunk may hold more of its value,
    /// so the observer has not been notified of the key yet.
    loading: Vec<Vec<u8>>,
    is_in_cluster: bool,
}

impl Default for Visibility {
    fn default() -> Self {
        Self {
            owned: SlotSet::all(),
            owns_all: true,
            served: SlotSet::all(),
            serves_all: true,
            locked: SlotSet::new(),
            locked_count: 0,
            locked_since: None,
            hidden: SlotSet::new(),
            held: SLOT_COUNT.into(),
            has_given: false,
            has_arrivals: false,
            arrivals: SlotSet::new(),
            loading: Vec::new(),
            is_in_cluster: false,
        }
    }
}

impl Store {
    /// Sets the owned slots, and the hidden ones: those that are not owned but may have keys. `has_given` means that a
    /// migration to another shard is still open, so its slots may come back. Changes no key, and so also applies to
    /// engines whose files already include the current entry.
    pub fn set_slots(&mut self, owned: SlotSet, hidden: SlotSet, has_given: bool) {
        self.note_ownership(&owned.difference(self.owned()), &self.owned().difference(&owned));
        if hidden != self.slots.hidden {
            let hidden = Hidden::new(hidden.clone());
            self.hash.hide(&hidden);
            self.row_engines().for_each(|engine| engine.hide(&hidden));
        }
        let slots = &mut self.slots;
        slots.held = (owned.len() + hidden.len()) as u64;
        slots.served = owned.difference(&slots.locked);
        (slots.owns_all, slots.serves_all) = (owned.is_all(), slots.served.is_all());
        (slots.owned, slots.hidden, slots.has_given) = (owned, hidden, has_given);
    }

    /// Unlocks the `freed` slots, which have lost their last lock, then locks the `taken` ones, which have got their
    /// first. `oldest` is the time of the oldest remaining lock.
    pub(crate) fn set_locked(&mut self, taken: &[Slot], freed: &[Slot], oldest: Option<UnixMs>) {
        let slots = &mut self.slots;
        for &slot in freed {
            slots.locked.remove(slot);
            if slots.owned.contains(slot) {
                slots.served.insert(slot);
            }
        }
        for &slot in taken {
            slots.locked.insert(slot);
            slots.served.remove(slot);
        }
        slots.locked_count = slots.locked_count + taken.len() - freed.len();
        slots.serves_all = slots.owns_all && slots.locked_count == 0;
        slots.locked_since = oldest;
    }

    /// Returns whether the shard owns a slot, and neither the slot nor any of its keys is locked.
    #[inline]
    pub fn serves(&self, slot: Slot) -> bool {
        self.slots.served.contains(slot)
    }

    #[inline]
    pub(crate) fn serves_all(&self) -> bool {
        self.slots.serves_all
    }

    /// Returns the slots that are owned and not locked.
    pub(crate) fn served(&self) -> &SlotSet {
        &self.slots.served
    }

    #[inline]
    pub(crate) fn has_locks(&self) -> bool {
        self.slots.locked_count > 0
    }

    /// Returns the time up to which expired keys may be swept. A transaction executes at the time of its locks, so it
    /// may still read keys that expired later.
    #[inline]
    pub(crate) fn sweep_limit(&self, now: UnixMs) -> UnixMs {
        self.slots.locked_since.map_or(now, |since| since.min(now))
    }

    pub(crate) fn set_has_arrivals(&mut self, has_arrivals: bool) {
        self.slots.has_arrivals = has_arrivals;
    }

    /// Sets the hidden slots that are migrating to this shard. Must be called after [`Self::set_slots`].
    pub(crate) fn set_arrivals(&mut self, arrivals: SlotSet) {
        let ended = self.slots.arrivals.difference(&arrivals);
        self.note_ownership(&SlotSet::new(), &ended.difference(self.owned()));
        self.set_has_arrivals(!arrivals.is_empty());
        self.slots.arrivals = arrivals;
        self.note_loaded(&ended, Vec::new());
    }

    pub(crate) fn arrivals(&self) -> &SlotSet {
        &self.slots.arrivals
    }

    /// Notifies the observer of a chunk's keys in database 0, deferring the last key until its value is complete.
    pub(super) fn note_loaded(&mut self, slots: &SlotSet, mut keys: Vec<Vec<u8>>) {
        keys.splice(..0, self.slots.loading.extract_if(.., |key| slots.contains(slot_of(key))));
        keys.dedup();
        self.slots.loading.extend(keys.pop_if(|_| slots.is_subset(&self.slots.arrivals)));
        keys.iter().for_each(|key| self.note_write(Db(0), key));
    }

    /// Returns whether any hidden slots are migrating to this shard. A flush must not remove their keys.
    pub(crate) fn has_arrivals(&self) -> bool {
        self.slots.has_arrivals
    }

    pub(crate) fn join_cluster(&mut self) {
        self.slots.is_in_cluster = true;
    }

    /// In a cluster, each slot has one owner. On a standalone server, every shard owns all slots.
    pub(crate) fn is_in_cluster(&self) -> bool {
        self.slots.is_in_cluster
    }

    pub fn owned(&self) -> &SlotSet {
        &self.slots.owned
    }

    /// Returns the slots that the shard does not own but that may have keys.
    pub(crate) fn hidden(&self) -> &SlotSet {
        &self.slots.hidden
    }

    #[inline]
    pub(crate) fn owns(&self, slot: Slot) -> bool {
        self.slots.owned.contains(slot)
    }

    /// Returns whether the shard owns every slot, as on a standalone server.
    #[inline]
    pub(crate) fn owns_all(&self) -> bool {
        self.slots.owns_all
    }

    /// Returns whether `slots` is exactly the owned set, and no slots that were migrated away can still come back.
    pub fn is_whole(&self, slots: &SlotSet) -> bool {
        !self.has_given() && slots == self.owned()
    }

    /// Returns whether a migration to another shard is still open. Its slots may come back, so their keys must be kept.
    pub fn has_given(&self) -> bool {
        self.slots.has_given
    }

    /// Returns a slot's usage across all databases and engines, even if it is hidden. Does not read from disk.
    ///
    /// The bytes are an estimate. So is the key count of a row engine that has not scanned the slot since it was
    /// opened.
    pub(crate) fn slot_usage(&self, slot: Slot) -> SlotUsage {
        let held = if self.owns(slot) || self.hidden().contains(slot) { self.slots.held } else { 0 };
        self.rows().map(|engine| engine.slot_usage(slot, held)).chain([self.hash.slot_usage(slot)]).sum()
    }

    /// Estimates a slot's bytes in the row engines from a sample of its keys. Reads from disk.
    pub(crate) fn sample_slot_row_bytes(&self, slot: Slot) -> StorageResult<u64> {
        self.rows().map(|engine| engine.sample_slot_bytes(slot)).sum()
    }

    pub(crate) fn slot_memory_bytes(&self, slot: Slot) -> u64 {
        self.hash.slot_usage(slot).bytes
    }

    /// Returns the exact number of keys in some slots of a database, including hidden ones. A row engine has to scan
    /// each slot once after it is opened, and omits slots that it cannot read.
    pub(crate) fn keys_in_slots(&self, db: Db, slots: &SlotSet) -> u64 {
        self.hash.keys_in_slots(db, slots) + self.rows().map(|engine| engine.keys_in_slots(db, slots)).sum::<u64>()
    }

    /// Returns whether any database has a key in these slots, even a hidden one. Reads at most one key.
    pub(crate) fn has_keys_in(&self, slots: &SlotSet) -> StorageResult<bool> {
        self.rows().try_fold(self.hash.has_keys_in(slots), |any, engine| Ok(any || engine.has_keys_in(slots)?))
    }

    /// Removes up to `limit` keys of some slots from each engine, within a log entry. Covers the database `db` or all,
    /// including hidden and expired keys. Returns how many were removed. Skips engines whose files already include the
    /// entry, so the result may differ during replay.
    pub(crate) fn clear_slots(&mut self, slots: &SlotSet, db: Option<Db>, limit: usize) -> StorageResult<usize> {
        self.is_changing = true;
        if db.is_none_or(|db| db == Db(0)) {
            self.note_slots(&slots.intersection(self.owned()));
            self.note_slots(&slots.intersection(self.arrivals()));
        }
        let mut removed = self.hash.clear_slots(slots, db, limit);
        for (kind, engine) in [(EngineKind::Lsm, &mut self.lsm), (EngineKind::BTree, &mut self.btree)] {
            if let Some(engine) = engine.as_mut().filter(|_| !self.ahead[kind as usize]) {
                removed += engine.clear_slots(slots, db, limit)?;
            }
        }
        Ok(removed)
    }

    /// Visits the keys of some slots with their engines, including hidden and expired keys.
    pub(in crate::storage) fn for_each_key_in(
        &self,
        slots: &SlotSet,
        visit: &mut VisitAddress<'_>,
    ) -> StorageResult<()> {
        self.hash.for_each_key_in(slots, &mut |db, key| visit(&self.hash, Address::new(db, key)))?;
        self.rows()
            .try_for_each(|engine| engine.for_each_key_in(slots, &mut |db, key| visit(engine, Address::new(db, key))))
    }

    fn rows(&self) -> impl Iterator<Item = &RowEngine> {
        self.lsm.iter().chain(&self.btree)
    }
}

#[cfg(test)]
mod tests;

//! The slots of a store: those that its shard owns, those that transactions have locked, and those whose keys are hidden.

use super::Store;
use crate::storage::hidden::Hidden;
use crate::storage::rows::RowEngine;
use crate::storage::{Address, Engine, EngineKind, SlotUsage, StorageResult};
use crate::types::slot::slot_of;
use crate::types::{Db, SLOT_COUNT, Slot, SlotSet, UnixMs};

/// Called with a key and the engine that keeps it.
type VisitAddress<'v> = dyn FnMut(&dyn Engine, Address<'_>) -> StorageResult<()> + 'v;

/// What the shard has told the store of its slots.
#[derive(Clone)]
pub(super) struct Visibility {
    owned: SlotSet,
    owns_all: bool,
    /// Owned and not locked.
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
    /// The last key of each arriving image so far. The next chunk may have more of its value, so no observer has been told yet.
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
    /// Says which slots the shard owns, which others may have keys, and whether some of these may be owned again.
    /// It touches no key. Engines that are ahead of the log are told too.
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

    /// Says which locked slots were freed, which free ones were taken after that, and the time of the oldest lock.
    pub fn set_locked(&mut self, taken: &[Slot], freed: &[Slot], oldest: Option<UnixMs>) {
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

    /// Whether the shard executes commands on a slot now: it owns it, and no transaction has locked it.
    #[inline]
    pub fn serves(&self, slot: Slot) -> bool {
        self.slots.served.contains(slot)
    }

    /// Whether the shard serves every slot.
    #[inline]
    pub fn serves_all(&self) -> bool {
        self.slots.serves_all
    }

    /// The slots that the shard serves.
    pub fn served(&self) -> &SlotSet {
        &self.slots.served
    }

    /// Whether any slot is locked.
    #[inline]
    pub fn has_locks(&self) -> bool {
        self.slots.locked_count > 0
    }

    /// The time up to which keys may be swept. A transaction executes at the time of its locks, so it may still see later ones.
    #[inline]
    pub fn sweep_limit(&self, now: UnixMs) -> UnixMs {
        self.slots.locked_since.map_or(now, |since| since.min(now))
    }

    /// Says whether some hidden slots are arriving from another shard.
    pub fn set_has_arrivals(&mut self, has_arrivals: bool) {
        self.slots.has_arrivals = has_arrivals;
    }

    /// Says which hidden slots are arriving, after [`Self::set_slots`].
    pub fn set_arrivals(&mut self, arrivals: SlotSet) {
        let ended = self.slots.arrivals.difference(&arrivals);
        self.note_ownership(&SlotSet::new(), &ended.difference(self.owned()));
        self.set_has_arrivals(!arrivals.is_empty());
        self.slots.arrivals = arrivals;
        self.note_loaded(&ended, Vec::new());
    }

    /// The hidden slots that are arriving.
    pub fn arrivals(&self) -> &SlotSet {
        &self.slots.arrivals
    }

    /// Tells the observer of the keys of database 0 in a chunk of an image, once their values are whole.
    pub(super) fn note_loaded(&mut self, slots: &SlotSet, mut keys: Vec<Vec<u8>>) {
        keys.splice(..0, self.slots.loading.extract_if(.., |key| slots.contains(slot_of(key))));
        keys.dedup();
        self.slots.loading.extend(keys.pop_if(|_| slots.is_subset(&self.slots.arrivals)));
        keys.iter().for_each(|key| self.note_write(Db(0), key));
    }

    /// Whether some hidden slots are arriving. A flush must leave their keys alone.
    pub fn has_arrivals(&self) -> bool {
        self.slots.has_arrivals
    }

    /// Notes that the shard is one of a cluster.
    pub fn join_cluster(&mut self) {
        self.slots.is_in_cluster = true;
    }

    /// Whether no other shard owns a slot that this one owns. Each shard of a standalone server owns them all.
    pub fn is_in_cluster(&self) -> bool {
        self.slots.is_in_cluster
    }

    /// The slots that the shard owns.
    pub fn owned(&self) -> &SlotSet {
        &self.slots.owned
    }

    /// The slots that the shard does not own and that may have keys.
    pub fn hidden(&self) -> &SlotSet {
        &self.slots.hidden
    }

    /// Whether the shard owns a slot.
    #[inline]
    pub fn owns(&self, slot: Slot) -> bool {
        self.slots.owned.contains(slot)
    }

    /// Whether the shard owns every slot, as those of a standalone server do.
    #[inline]
    pub fn owns_all(&self) -> bool {
        self.slots.owns_all
    }

    /// Whether these are all slots that the shard owns, and none may come back with its keys.
    pub fn is_whole(&self, slots: &SlotSet) -> bool {
        !self.has_given() && slots == self.owned()
    }

    /// Whether hidden keys must be kept, because their slots may be owned again.
    pub fn has_given(&self) -> bool {
        self.slots.has_given
    }

    /// The keys of a slot in all databases and engines, hidden or not. It reads nothing from a disk.
    ///
    /// The bytes are an estimate. So are the keys of a row engine that has not walked the slot since it opened its files.
    pub fn slot_usage(&self, slot: Slot) -> SlotUsage {
        let held = if self.owns(slot) || self.hidden().contains(slot) { self.slots.held } else { 0 };
        self.rows().map(|engine| engine.slot_usage(slot, held)).chain([self.hash.slot_usage(slot)]).sum()
    }

    /// The part of a slot's bytes that the row engines keep, from a sample of its keys. It reads from the disk.
    ///
    /// # Errors
    /// When an engine's files cannot be read.
    pub fn sample_slot_row_bytes(&self, slot: Slot) -> StorageResult<u64> {
        self.rows().map(|engine| engine.sample_slot_bytes(slot)).sum()
    }

    /// The part of a slot's bytes that the hash engine keeps in memory.
    pub fn slot_memory_bytes(&self, slot: Slot) -> u64 {
        self.hash.slot_usage(slot).bytes
    }

    /// The exact number of keys in some slots of a database, hidden or not. A row engine walks each slot once after it has
    /// opened its files, and leaves out slots that it cannot read.
    pub fn keys_in_slots(&self, db: Db, slots: &SlotSet) -> u64 {
        self.hash.keys_in_slots(db, slots) + self.rows().map(|engine| engine.keys_in_slots(db, slots)).sum::<u64>()
    }

    /// Whether any database has a key in these slots, hidden or not. It reads one key at most.
    ///
    /// # Errors
    /// When an engine's files cannot be read.
    pub fn has_keys_in(&self, slots: &SlotSet) -> StorageResult<bool> {
        self.rows().try_fold(self.hash.has_keys_in(slots), |any, engine| Ok(any || engine.has_keys_in(slots)?))
    }

    /// Removes up to `limit` keys of some slots from each engine, inside an entry: of one database or of all, hidden or not,
    /// due or not. Returns how many. Engines whose files hold the entry are left alone, so the answer differs in a replay.
    ///
    /// # Errors
    /// When an engine's files cannot be read.
    pub fn clear_slots(&mut self, slots: &SlotSet, db: Option<Db>, limit: usize) -> StorageResult<usize> {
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

    /// Visits the keys of some slots with their engines, hidden and expired ones included.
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

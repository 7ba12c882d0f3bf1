//! Notifies an observer of changes in database 0, the only one that has search indexes.

use std::sync::Arc;

use super::Store;
use crate::types::{Db, SlotSet};

/// Called under the store's write lock. Not called for keys or fields that the expiry sweep removes.
pub trait Observer: Send + Sync {
    /// Called before a key may change, while it has its old value. For a key that arrives with a slot migration, it is
    /// instead called after the key has been loaded.
    fn before_write(&self, store: &Store, key: &[u8]);
    /// Called when any keys in these slots may have been added, removed or changed.
    fn slots_change(&self, slots: &SlotSet);
    /// Called when these slots, which are still empty, start migrating to this shard. Each loaded key is later reported
    /// through `before_write`.
    fn slots_arrive(&self, _slots: &SlotSet) {}
    /// Called when the shard gains or loses slots. `lost` also covers slots whose incoming migration was abandoned.
    fn ownership_changes(&self, gained: &SlotSet, lost: &SlotSet) {
        self.slots_change(gained);
        self.slots_change(lost);
    }
}

impl Store {
    /// Sets the observer, unless one is already set.
    pub fn observe(&self, observer: Arc<dyn Observer>) {
        self.observer.get_or_init(|| observer);
    }

    /// Must be called before a key is changed other than through [`Self::engine_mut`].
    #[inline]
    pub(crate) fn note_write(&self, db: Db, key: &[u8]) {
        if let Some(observer) = self.observer.get().filter(|_| db == Db(0)) {
            observer.before_write(self, key);
        }
    }

    /// Must be called when all keys of a database are about to be replaced, as by a flush, a swap or a snapshot load.
    pub(crate) fn note_replacement(&self, db: Db) {
        if db == Db(0) {
            self.note_slots(self.owned());
            self.note_slots(self.arrivals());
        }
    }

    /// Must be called when a migration to this shard begins.
    pub(crate) fn note_arrival(&self, slots: &SlotSet) {
        self.observer.get().inspect(|observer| observer.slots_arrive(slots));
    }

    pub(super) fn note_ownership(&self, gained: &SlotSet, lost: &SlotSet) {
        if let Some(observer) = self.observer.get().filter(|_| !gained.is_empty() || !lost.is_empty()) {
            observer.ownership_changes(gained, lost);
        }
    }

    pub(super) fn note_slots(&self, slots: &SlotSet) {
        if let Some(observer) = self.observer.get().filter(|_| !slots.is_empty()) {
            observer.slots_change(slots);
        }
    }
}

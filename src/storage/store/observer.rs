//! Tells an observer of the changes in database 0, which is the one that has search indexes.

use std::sync::Arc;

use super::Store;
use crate::types::{Db, SlotSet};

/// It is told under the store's write lock, but not of what a sweep of expired keys or fields removes.
pub trait Observer: Send + Sync {
    /// A key may be about to change. The store still has its old value.
    fn before_write(&self, store: &Store, key: &[u8]);
    /// Any keys of these slots may have come, gone or changed.
    fn slots_change(&self, slots: &SlotSet);
    /// Slots without keys begin to arrive from another shard. It will be told of their keys as of others.
    fn slots_arrive(&self, _slots: &SlotSet) {}
    /// The shard owns other slots than before, or has stopped expecting some.
    fn ownership_changes(&self, gained: &SlotSet, lost: &SlotSet) {
        self.slots_change(gained);
        self.slots_change(lost);
    }
}

impl Store {
    /// Sets the observer, unless there is one.
    pub fn observe(&self, observer: Arc<dyn Observer>) {
        self.observer.get_or_init(|| observer);
    }

    /// Must be called before a key is changed other than through [`Self::engine_mut`].
    #[inline]
    pub fn note_write(&self, db: Db, key: &[u8]) {
        if let Some(observer) = self.observer.get().filter(|_| db == Db(0)) {
            observer.before_write(self, key);
        }
    }

    /// The same for all keys of a database.
    pub fn note_replacement(&self, db: Db) {
        if db == Db(0) {
            self.note_slots(self.owned());
            self.note_slots(self.arrivals());
        }
    }

    /// Must be called when a migration to this shard begins.
    pub fn note_arrival(&self, slots: &SlotSet) {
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

//! Forks: private copies of some keys of a store, on which commands can run without changing the real data.

use std::collections::BTreeMap;

use hashbrown::HashSet;

use super::Store;
use crate::storage::rows::RowEngine;
use crate::storage::{Address, EngineKind, StorageResult};
use crate::types::{Db, SlotSet, UnixMs};

/// A store with only the included keys, each as of the time it was included. Commands return the same replies on it as
/// they would on the real store. Neither store sees the other's later writes.
///
/// A fork may be held and dropped anywhere, but used only under the real store's read lock, because it reads the row
/// engines' files. Once those are closed or replaced, reading a collection from them fails with an error that does not
/// count as damage.
pub struct Fork {
    store: Store,
    included: BTreeMap<Db, HashSet<Vec<u8>>>,
    /// For each database flushed or swapped in the fork, the real database that supplies its keys; `None` if flushed.
    origins: BTreeMap<Db, Option<Db>>,
    /// Total length of the included keys' names.
    name_bytes: usize,
    /// The in-memory size of large values when they were included, which `bytes` does not count.
    shared_bytes: usize,
}

impl Fork {
    /// Creates an empty fork of `real`.
    pub fn new(real: &Store) -> Self {
        let mut store = Store {
            placement: real.placement.clone(),
            hash: real.hash.fork(),
            lsm: real.lsm.as_ref().map(RowEngine::fork),
            btree: real.btree.as_ref().map(RowEngine::fork),
            asked: None,
            ..Store::scratch(real.encoding())
        };
        store.set_slots(real.owned().clone(), SlotSet::new(), false);
        Self { store, included: BTreeMap::new(), origins: BTreeMap::new(), name_bytes: 0, shared_bytes: 0 }
    }

    /// Copies a key from the real store, unless it is already included. The key may be absent, expired or hidden there.
    ///
    /// # Errors
    /// If an engine's files cannot be read, or if the fork already has this collection under another key, because the
    /// real store has renamed it since.
    pub fn include(&mut self, real: &Store, db: Db, key: &[u8]) -> StorageResult<()> {
        let Some(origin) = self.origin(db).filter(|_| !self.has(db, key)) else { return Ok(()) };
        let (from, at) = (Address::new(origin, key), Address::new(db, key));
        let kind = real.placement.engine_for(origin, key);
        if kind != self.store.placement.engine_for(db, key) {
            // The key has moved to another engine since the fork was created, and the fork keeps the old placement.
            if let Some((object, expires_at)) = real.engine(origin, key).object(from, UnixMs(i64::MIN))? {
                self.store.engine_mut(db, key).put_object(at, object, expires_at)?;
            }
        } else if kind == EngineKind::Hash {
            self.shared_bytes += self.store.hash.include(&real.hash, from, at);
        } else {
            let rows = if kind == EngineKind::Lsm { &real.lsm } else { &real.btree };
            let rows = rows.as_ref().expect("rules name only open engines");
            self.shared_bytes +=
                self.store.slot_of_engine(kind).get_or_insert_with(|| rows.fork()).include(rows, from, at)?;
        }
        self.included.entry(db).or_default().insert(key.to_vec());
        self.name_bytes += key.len();
        Ok(())
    }

    pub fn has(&self, db: Db, key: &[u8]) -> bool {
        self.included.get(&db).is_some_and(|keys| keys.contains(key))
    }

    /// Returns the real database from which keys of `db` are included, or `None` if `db` was flushed in the fork.
    pub fn origin(&self, db: Db) -> Option<Db> {
        self.origins.get(&db).copied().unwrap_or(Some(db))
    }

    /// Records that `db` was flushed in the fork, so that `include` no longer copies its keys from the real store.
    pub(crate) fn note_flush(&mut self, db: Db) {
        self.origins.insert(db, None);
    }

    /// Records a SWAPDB in the fork, so that `include` copies further keys from the right real database.
    pub(crate) fn note_swap(&mut self, a: Db, b: Db) {
        let swapped = [(a, b), (b, a)].map(|(from, to)| (to, self.origin(from), self.included.remove(&from)));
        for (db, origin, included) in swapped {
            self.origins.insert(db, origin);
            self.included.extend(included.map(|keys| (db, keys)));
        }
    }

    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Returns the fork's store for writing. A key must be included before it is written.
    pub fn store_mut(&mut self) -> &mut Store {
        &mut self.store
    }

    /// Returns the approximate memory used by the fork. A large value counts only by its growth, so that a limit on
    /// this figure does not limit the size of values.
    pub fn bytes(&self) -> usize {
        let rows: usize = self.store.lsm.iter().chain(&self.store.btree).map(RowEngine::overlay_bytes).sum();
        self.name_bytes + (rows + self.store.hash.data_bytes()).saturating_sub(self.shared_bytes)
    }
}

//! A private copy of some keys of a store, on which commands are tried.

use std::collections::BTreeMap;

use hashbrown::HashSet;

use super::Store;
use crate::storage::rows::RowEngine;
use crate::storage::{Address, EngineKind, StorageResult};
use crate::types::{Db, SlotSet, UnixMs};

/// A store that has only the keys that were included, each as it was then. Handlers give the replies on it that they would have given
/// on the real store. Neither store sees the other's later writes.
///
/// It may be kept and dropped anywhere, but used only under the real store's read lock, because it reads the files of row engines.
/// Once these are closed or replaced, reading a collection from them fails with an error that is no damage.
pub struct Fork {
    store: Store,
    included: BTreeMap<Db, HashSet<Vec<u8>>>,
    /// The databases that were flushed or swapped here, each with the real one that has its other keys.
    origins: BTreeMap<Db, Option<Db>>,
    /// Bytes of the included keys' names.
    name_bytes: usize,
    /// Bytes that large values had in memory when they were included.
    shared_bytes: usize,
}

impl Fork {
    /// A fork without keys.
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

    /// Copies a key from the real store, unless it was included before. It may be absent, due or hidden there.
    ///
    /// # Errors
    /// When an engine's files cannot be read, or the value is that of an included key which was renamed since.
    pub fn include(&mut self, real: &Store, db: Db, key: &[u8]) -> StorageResult<()> {
        let Some(origin) = self.origin(db).filter(|_| !self.has(db, key)) else { return Ok(()) };
        let (from, at) = (Address::new(origin, key), Address::new(db, key));
        let kind = real.placement.engine_for(origin, key);
        if kind != self.store.placement.engine_for(db, key) {
            // The key has moved to another engine since the fork began, which keeps its own placement.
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

    /// Whether a key was included.
    pub fn has(&self, db: Db, key: &[u8]) -> bool {
        self.included.get(&db).is_some_and(|keys| keys.contains(key))
    }

    /// The real database that has the keys of `db` which were not included; `None` after a flush.
    pub fn origin(&self, db: Db) -> Option<Db> {
        self.origins.get(&db).copied().unwrap_or(Some(db))
    }

    /// Extends a flush of the copies to the keys that were not included.
    pub fn note_flush(&mut self, db: Db) {
        self.origins.insert(db, None);
    }

    /// Extends a swap of the copies to the keys that were not included.
    pub fn note_swap(&mut self, a: Db, b: Db) {
        let swapped = [(a, b), (b, a)].map(|(from, to)| (to, self.origin(from), self.included.remove(&from)));
        for (db, origin, included) in swapped {
            self.origins.insert(db, origin);
            self.included.extend(included.map(|keys| (db, keys)));
        }
    }

    /// The copies, to read them.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// The copies, to change them. A key must be included before it is written.
    pub fn store_mut(&mut self) -> &mut Store {
        &mut self.store
    }

    /// Approximate bytes of its own keys and rows. A large value counts only with what it has grown by, so
    /// that a limit on this figure does not limit the size of values.
    pub fn bytes(&self) -> usize {
        let rows: usize = self.store.lsm.iter().chain(&self.store.btree).map(RowEngine::overlay_bytes).sum();
        self.name_bytes + (rows + self.store.hash.data_bytes()).saturating_sub(self.shared_bytes)
    }
}

//! Finds the indexes that cover a key, and adds the store's changes to their backlogs.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, RwLock};

use super::indexed::Indexed;
use super::walk::Walks;
use crate::clock;
use crate::ordered::ColdSort;
use crate::search::{Catalog, Definition, Summary};
use crate::storage::StorageResult;
use crate::storage::store::{Observer, Store};
use crate::types::prefixes::prefixes_of;
use crate::types::slot::slot_of;
use crate::types::{Db, SlotSet, UnixMs};

/// The reason why an index is incomplete, in order of increasing urgency.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Build {
    /// The first build of an index created while this replica was open, or the indexing of fields added by FT.ALTER.
    First,
    /// Any other key scan, as after a restart. The index has usually served queries, here or on another replica.
    Repeated,
}

impl Build {
    /// Returns the kind of build with which a replica opened at `opened` starts an index.
    pub(super) fn of(definition: &Definition, opened: UnixMs) -> Self {
        let is_new = (opened.0..clock::now().0 + clock::SKEW_MAX_MS).contains(&definition.created_at().0);
        if is_new { Self::First } else { Self::Repeated }
    }
}

#[derive(Default)]
pub(super) struct Table {
    epoch: u64,
    by_id: BTreeMap<u64, Arc<Indexed>>,
    by_prefix: BTreeMap<Vec<u8>, Vec<Arc<Indexed>>>,
}

impl Table {
    pub(super) fn for_each_of(&self, key: &[u8], mut visit: impl FnMut(&Indexed)) {
        let floor = |bound: &[u8]| {
            let found = self.by_prefix.range::<[u8], _>((Bound::Unbounded, Bound::Included(bound))).next_back();
            found.map(|(prefix, indexes)| (&prefix[..], indexes))
        };
        prefixes_of(key, floor).flat_map(|(_, indexes)| indexes).for_each(|indexed| visit(indexed));
    }

    /// Removes an index. It receives no more changes, so it is marked to never appear complete again.
    fn remove(&mut self, id: u64) -> Option<Arc<Indexed>> {
        let indexed = self.by_id.remove(&id)?;
        let mut backlog = indexed.backlog.lock();
        backlog.note_slots(&SlotSet::all(), u64::MAX);
        for prefix in &backlog.definition.prefixes {
            let others = self.by_prefix.entry(prefix.clone()).or_default();
            others.retain(|other| other.id != id);
            if others.is_empty() {
                self.by_prefix.remove(prefix);
            }
        }
        drop(backlog);
        Some(indexed)
    }
}

#[derive(Default)]
pub(super) struct Watcher {
    pub(super) table: RwLock<Table>,
    pub(super) walks: Mutex<Walks>,
    pub(super) is_committing: AtomicBool,
    pub(super) is_behind: AtomicBool,
}

impl Observer for Watcher {
    fn before_write(&self, store: &Store, key: &[u8]) {
        self.table.read().for_each_of(key, |indexed| {
            let mut backlog = indexed.backlog.lock();
            backlog.snapshots.retain(|snapshot| snapshot.strong_count() > 0);
            for snapshot in
                backlog.snapshots.iter().filter_map(Weak::upgrade).filter(|it| it.owned.contains(slot_of(key)))
            {
                snapshot.preserve(store, &backlog.definition, key);
            }
            backlog.note_key(key);
            backlog.stamp = backlog.stamp.wrapping_add(self.is_committing.load(Relaxed).into());
            if backlog.is_behind() {
                self.is_behind.store(true, Relaxed);
            }
        });
    }

    fn slots_change(&self, slots: &SlotSet) {
        self.table.read().by_id.values().for_each(|indexed| self.reread(indexed, slots));
    }

    fn slots_arrive(&self, slots: &SlotSet) {
        self.table
            .read()
            .by_id
            .values()
            .for_each(|it| it.backlog.lock().arriving.get_or_insert_default().insert_all(slots));
    }

    fn ownership_changes(&self, gained: &SlotSet, lost: &SlotSet) {
        for indexed in self.table.read().by_id.values() {
            let mut backlog = indexed.backlog.lock();
            let (arriving, walk) = (backlog.arriving.take().unwrap_or_default(), backlog.walk);
            backlog.arriving = Some(arriving.difference(gained)).filter(|left| !left.is_empty());
            backlog.note_slots(lost, walk);
            drop(backlog);
            if !gained.is_subset(&arriving) {
                self.reread(indexed, &gained.difference(&arriving));
            }
        }
    }
}

impl Watcher {
    pub(super) fn epoch(&self) -> u64 {
        self.table.read().epoch
    }

    pub(super) fn get(&self, id: u64) -> Option<Arc<Indexed>> {
        self.table.read().by_id.get(&id).cloned()
    }

    pub(super) fn all(&self) -> Vec<Arc<Indexed>> {
        self.table.read().by_id.values().cloned().collect()
    }

    /// Schedules an index to reread all keys of `slots`.
    pub(super) fn reread(&self, indexed: &Indexed, slots: &SlotSet) {
        let (mut walks, mut backlog) = (self.walks.lock(), indexed.backlog.lock());
        let walk = walks.request(slots).max(backlog.walk);
        backlog.note_slots(slots, walk);
    }

    /// Adds and alters indexes to match `catalog`, and returns those that were dropped.
    pub(super) fn define(&self, catalog: &Catalog, store: &Store, opened: UnixMs) -> Vec<Arc<Indexed>> {
        let table = &mut *self.table.write();
        if table.epoch >= catalog.epoch {
            return Vec::new();
        }
        table.epoch = catalog.epoch;
        let mut gone = hashbrown::HashSet::<u64>::from_iter(table.by_id.keys().copied());
        for definition in catalog.indexes() {
            let indexed = table.by_id.entry(definition.id).or_insert_with(|| {
                let is_new = Build::of(definition, opened) == Build::First;
                let indexed =
                    Arc::new(Indexed::new(definition, store.is_in_memory(Db(0), &definition.prefixes[0]), is_new));
                let mut prefixes = definition.prefixes.clone();
                prefixes.cold_sort();
                prefixes.dedup_by(|later, first| later.starts_with(first));
                prefixes.into_iter().for_each(|it| table.by_prefix.entry(it).or_default().push(Arc::clone(&indexed)));
                indexed
            });
            let (mut walks, mut backlog) = (self.walks.lock(), indexed.backlog.lock());
            let needs_walk =
                !gone.remove(&definition.id) || backlog.definition.filtered_by() != definition.filtered_by();
            if needs_walk {
                backlog.arriving = None;
                backlog.note_slots(&SlotSet::new(), walks.request(&definition.slots()));
            }
            if backlog.definition.version() < definition.version() {
                backlog.definition = Arc::clone(definition);
                backlog.stale.get_or_insert_default();
            }
        }
        gone.into_iter().filter_map(|id| table.remove(id)).collect()
    }

    /// Removes all indexes. The next `define` rebuilds them.
    pub(super) fn clear(&self) -> Vec<Arc<Indexed>> {
        let mut table = self.table.write();
        table.epoch = 0;
        std::iter::from_fn(|| table.by_id.keys().next().copied().and_then(|id| table.remove(id))).collect()
    }

    pub(super) fn walk(&self, store: &Store) -> StorageResult<()> {
        let table = self.table.read();
        self.walks.lock().step(store, &mut |number, key| {
            table.for_each_of(key, |indexed| {
                let mut backlog = indexed.backlog.lock();
                if backlog.walk >= number {
                    backlog.note_key(key);
                }
            });
        })
    }

    pub(super) fn awaits_walk(&self, indexed: &Indexed) -> bool {
        !self.walks.lock().has_finished(indexed.backlog.lock().walk)
    }

    pub(super) fn build(&self, indexed: &Indexed) -> Option<Build> {
        let (walks, backlog) = (self.walks.lock(), indexed.backlog.lock());
        match walks.has_finished(backlog.walk) {
            true => (backlog.summary.unread > 0.0).then_some(Build::First),
            false if backlog.is_new => Some(Build::First),
            false => Some(Build::Repeated),
        }
    }

    pub(super) fn is_behind_for(&self, key: &[u8]) -> bool {
        let mut is_behind = false;
        self.table.read().for_each_of(key, |indexed| is_behind |= indexed.backlog.lock().is_behind());
        is_behind
    }

    pub(super) fn summary(&self, indexed: &Indexed) -> Summary {
        let (walks, backlog) = (self.walks.lock(), indexed.backlog.lock());
        let waiting = (backlog.waiting() + backlog.deferred) as u64;
        Summary {
            unread: walks.share_left(backlog.walk).max(backlog.summary.unread),
            backlog: waiting,
            ..backlog.summary.clone()
        }
    }
}

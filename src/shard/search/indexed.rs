//! One index of a replica, and its backlog of unindexed changes.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::Semaphore;

use super::contents::{Changes, Contents};
use super::snapshot::Snapshot;
use crate::clock;
use crate::search::{Definition, Summary};
use crate::shard::Space;
use crate::storage::store::Store;
use crate::types::{SlotSet, UnixMs};

/// A search must index the changed keys first, so writes are delayed while that would take longer than this.
const BACKLOG_TIME_MAX: Duration = Duration::from_millis(15);
/// Upper limit on the backlog, because the next documents may be larger than the recent ones.
const BACKLOG_KEYS_MAX: usize = 1000;
/// The backlog limit during a build, when no search waits for the changed keys.
const BUILDING_KEYS_MAX: usize = 10_000;

pub(super) static CORES: LazyLock<usize> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));

/// The state that the state machine shares with the index's threads. It is locked only briefly.
pub(super) struct Backlog {
    pub(super) definition: Arc<Definition>,
    pub(super) dirty: BTreeSet<Box<[u8]>>,
    /// The slots whose documents must all be read again.
    pub(super) stale: Option<SlotSet>,
    /// The sequence number of the last key scan (see `Walks`) that must finish before the index is complete.
    pub(super) walk: u64,
    /// A change counter that starts at a random value. It is incremented when an atomic transaction across shards
    /// writes to the index's keys, and when slots change owner or must be read again.
    pub(super) stamp: u64,
    pub(super) snapshots: Vec<Weak<Snapshot>>,
    /// The slots migrating to this shard whose every write the index has seen, so that they need no key scan.
    pub(super) arriving: Option<SlotSet>,
    /// The latest time used to decide which documents have expired.
    pub(super) now: UnixMs,
    /// This field and the next four describe the index as of the last work on it.
    pub(super) summary: Summary,
    pub(super) next_expiry: Option<UnixMs>,
    pub(super) has_graph_work: bool,
    pub(super) deferred: usize,
    pub(super) keys_max: usize,
    /// Whether the index awaits a key scan. It is cleared only by the next `start_if_due` after the scan has ended.
    pub(super) is_building: bool,
    /// Whether the current build is the first one after FT.CREATE.
    pub(super) is_new: bool,
    /// The number of evicted keys that are still in the index.
    evicted: u64,
    /// The bytes reported to the memory budget for persistent and volatile keys. `None` if eviction cannot free them.
    reported_bytes: Option<[u64; 2]>,
}

pub(super) struct Indexed {
    pub(super) id: u64,
    pub(super) contents: RwLock<Contents>,
    pub(super) backlog: Mutex<Backlog>,
    /// Held by the query that brings the index up to date. Queries that wait for it can share its snapshot.
    pub(super) entrance: Mutex<()>,
    pub(super) threads: Arc<Semaphore>,
    /// A permit for one more thread, so that a fast query can run while slow queries hold all permits of `threads`.
    pub(super) spare_thread: Arc<Semaphore>,
    /// Whether the last query was fast enough to run inline.
    pub(super) was_quick: AtomicBool,
}

impl Backlog {
    pub(super) fn note_key(&mut self, key: &[u8]) {
        if !self.dirty.contains(key) {
            self.dirty.insert(key.into());
        }
    }

    /// Marks the documents of whole slots to be read again. The index is incomplete until key scan `walk` has finished.
    pub(super) fn note_slots(&mut self, slots: &SlotSet, walk: u64) {
        self.is_building |= walk > self.walk;
        self.stale.get_or_insert_default().insert_all(slots);
        self.arriving.iter_mut().for_each(|arriving| arriving.remove_all(slots));
        (self.walk, self.stamp) = (walk, self.stamp.wrapping_add(1));
        if !slots.is_empty() {
            self.snapshots.drain(..).filter_map(|it| it.upgrade()).for_each(|snapshot| snapshot.outdate());
        }
    }

    pub(super) fn take(&mut self, store: &Store) -> Changes {
        let (dirty, slots) =
            (std::mem::take(&mut self.dirty), self.stale.take().map(|stale| (store.owned().clone(), stale)));
        // The keys keep counting towards backpressure until they are indexed.
        self.summary.backlog += dirty.len() as u64;
        Changes { definition: Arc::clone(&self.definition), dirty, slots, now: self.now }
    }

    /// Returns the number of keys that a query would have to index first.
    pub(super) fn waiting(&self) -> usize {
        self.dirty.len() + self.summary.backlog as usize
    }

    pub(super) fn is_behind(&self) -> bool {
        if self.is_building { self.dirty.len() > BUILDING_KEYS_MAX } else { self.waiting() > self.keys_max }
    }

    /// Returns whether the index reflects all recorded changes, except deferred ones, and has no expired documents.
    pub(super) fn is_empty(&self, now: UnixMs) -> bool {
        let has_due = self.next_expiry.is_some_and(|at| at < now);
        self.dirty.is_empty() && self.stale.is_none() && self.summary.backlog == 0 && !has_due
    }

    pub(super) fn bytes_per_key(&self) -> u64 {
        self.summary.bytes.checked_div(self.summary.documents).unwrap_or(0)
    }

    fn report(&mut self, space: &Space, documents: u64) {
        let volatile = self.summary.expiring.saturating_sub(self.evicted).min(documents);
        let bytes = [documents - volatile, volatile].map(|count| count * self.bytes_per_key());
        if let Some(reported) = self.reported_bytes.as_mut().filter(|reported| **reported != bytes) {
            space.report_index(&self.definition.prefixes[0], std::mem::replace(reported, bytes), bytes);
        }
    }
}

impl Indexed {
    pub(super) fn new(definition: &Arc<Definition>, is_evictable: bool, is_new: bool) -> Self {
        let backlog = Backlog {
            definition: Arc::clone(definition),
            dirty: BTreeSet::new(),
            stale: None,
            walk: 0,
            stamp: clock::entropy(),
            snapshots: Vec::new(),
            arriving: None,
            now: UnixMs(0),
            summary: Summary::default(),
            next_expiry: None,
            has_graph_work: false,
            deferred: 0,
            keys_max: 1,
            is_building: true,
            is_new,
            evicted: 0,
            reported_bytes: is_evictable.then_some([0; 2]),
        };
        let threads = Arc::new(Semaphore::new(*CORES + 1));
        Self {
            id: definition.id,
            contents: Contents::new(definition).into(),
            backlog: backlog.into(),
            entrance: Mutex::default(),
            threads,
            spare_thread: Arc::new(Semaphore::new(1)),
            was_quick: false.into(),
        }
    }

    /// Copies the statistics into the backlog, for readers that do not lock the index. Call under its write lock.
    pub(super) fn publish(&self, contents @ Contents { index, pending, .. }: &Contents, space: &Space) {
        let (summary, backlog) = (index.summary(), &mut *self.backlog.lock());
        backlog.summary = Summary { backlog: pending.len() as u64, ..summary };
        (backlog.next_expiry, backlog.has_graph_work) = (index.next_expiry(), index.has_graph_work());
        (backlog.deferred, backlog.keys_max) =
            (index.deferred_keys().len(), contents.keys_in(BACKLOG_TIME_MAX).min(BACKLOG_KEYS_MAX));
        backlog.evicted = backlog.evicted.min((pending.len() + backlog.dirty.len()) as u64);
        backlog.report(space, backlog.summary.documents.saturating_sub(backlog.evicted));
    }

    pub(super) fn credit_eviction(&self, space: &Space) {
        let backlog = &mut *self.backlog.lock();
        backlog.evicted += 1;
        backlog.report(space, backlog.summary.documents.saturating_sub(backlog.evicted));
    }

    pub(super) fn retire(&self, space: &Space) {
        let mut backlog = self.backlog.lock();
        backlog.report(space, 0);
        backlog.reported_bytes = None;
    }
}

//! One index of a replica, and the changes that it lacks.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use hashbrown::HashMap;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Semaphore;

use super::records::Image;
use crate::clock;
use crate::search::{Definition, Index, Result, Source, Summary};
use crate::shard::Space;
use crate::storage::store::Store;
use crate::types::{SlotSet, UnixMs};

/// With so many changed keys, writes to an index are delayed. A search has to index them first.
const DIRTY_MAX: usize = 10_000;
/// The most memory for the old documents of one snapshot.
const IMAGES_MAX_BYTES: usize = 64 << 20;
/// Keys that are indexed in one step.
pub(super) const STEP_KEYS: usize = 512;

pub(super) static CORES: LazyLock<usize> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));

/// The state of the store between two log entries, which queries read while writes go on.
pub(super) struct Snapshot {
    pub(super) readers: usize,
    pub(super) taken: Instant,
    pub(super) now: UnixMs,
    pub(super) stamp: u64,
    /// The documents that have changed since, as they were. `None` once it cannot be read any more.
    pub(super) images: Option<HashMap<Box<[u8]>, Image>>,
    pub(super) image_bytes: usize,
}

/// What the state machine shares with the index's threads. It is only locked briefly.
pub(super) struct Backlog {
    pub(super) definition: Arc<Definition>,
    pub(super) dirty: BTreeSet<Box<[u8]>>,
    /// All documents of these slots have to be read again.
    pub(super) stale: Option<SlotSet>,
    /// The number of the last walk whose keys it needs.
    pub(super) walk: u64,
    /// Changes with each transaction across shards that touches the index, and with the shard's slots. It begins at random.
    pub(super) stamp: u64,
    pub(super) snapshot: Option<Snapshot>,
    /// The latest time by which documents were judged to have expired.
    pub(super) now: UnixMs,
    /// These three describe the index after the last work on it.
    pub(super) summary: Summary,
    pub(super) next_expiry: Option<UnixMs>,
    pub(super) has_graph_work: bool,
    /// Whether it has been complete before.
    pub(super) is_built: bool,
    /// Evicted keys that the index still has.
    evicted: u64,
    /// What the memory budget counts for persistent and for volatile keys. `None` if eviction could not free it.
    reported_bytes: Option<[u64; 2]>,
}

/// An index with the changed keys that have left the backlog and are not indexed yet.
pub(super) struct Contents {
    pub(super) index: Index,
    pub(super) pending: Vec<Box<[u8]>>,
    /// The steps of work on its graphs since their file was read or written.
    pub(super) unsaved: Option<u64>,
}

pub(super) struct Indexed {
    pub(super) id: u64,
    pub(super) contents: RwLock<Contents>,
    pub(super) backlog: Mutex<Backlog>,
    /// Held by the query that brings the index up to date. Those behind it can share its snapshot.
    pub(super) entrance: Mutex<()>,
    /// Bounds the threads of its queries.
    pub(super) threads: Arc<Semaphore>,
    /// Whether its last query was.
    pub(super) was_quick: AtomicBool,
}

impl Backlog {
    pub(super) fn note_key(&mut self, key: &[u8]) {
        if !self.dirty.contains(key) {
            self.dirty.insert(key.into());
        }
    }

    /// Keeps a document for the queries that are running.
    pub(super) fn preserve(&mut self, store: &Store, key: &[u8]) {
        let Some(snapshot) = &mut self.snapshot else { return };
        let Some(images) = snapshot.images.as_mut().filter(|images| !images.contains_key(key)) else { return };
        let image = Image::of(store, &self.definition, key, snapshot.now);
        snapshot.image_bytes += key.len() + image.bytes();
        images.insert(key.into(), image);
        if snapshot.image_bytes > IMAGES_MAX_BYTES {
            snapshot.images = None;
        }
    }

    /// Has whole slots read again, by the walk with this number.
    pub(super) fn note_slots(&mut self, slots: &SlotSet, walk: u64) {
        self.stale.get_or_insert_default().insert_all(slots);
        (self.walk, self.stamp) = (walk, self.stamp.wrapping_add(1));
        self.snapshot.iter_mut().for_each(|snapshot| snapshot.images = None);
    }

    pub(super) fn is_behind(&self) -> bool {
        self.dirty.len() > DIRTY_MAX
    }

    /// Whether the index has all that was noted, and nothing that has expired.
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

impl Contents {
    /// Adds changed keys, stale slots and expired documents to the pending keys.
    pub(super) fn take_on(&mut self, dirty: BTreeSet<Box<[u8]>>, stale: Option<SlotSet>, now: UnixMs) {
        self.pending.extend(stale.iter().flat_map(|slots| self.index.keys_in(slots)).map(Box::from));
        self.pending.extend(self.index.due_keys(now).map(Box::from).chain(dirty));
    }

    /// Indexes some pending keys.
    pub(super) fn step(&mut self, source: &dyn Source) -> Result<()> {
        let (definition, mut done) = (Arc::clone(&self.index.definition), 0);
        let keys = Vec::from_iter(self.pending.iter().rev().take(STEP_KEYS).map(|key| &**key));
        let read = source.read(&keys, Some(&Index::paths(&definition)), &mut |at, record| {
            self.index.set(keys[at], record.as_ref());
            done += 1;
            Ok(())
        });
        self.pending.truncate(self.pending.len() - done);
        self.pending.shrink_to(2 * self.pending.len());
        read
    }
}

impl Indexed {
    pub(super) fn new(definition: &Arc<Definition>, is_evictable: bool) -> Self {
        let backlog = Backlog {
            definition: Arc::clone(definition),
            dirty: BTreeSet::new(),
            stale: None,
            walk: 0,
            stamp: clock::entropy(),
            snapshot: None,
            now: UnixMs(0),
            summary: Summary::default(),
            next_expiry: None,
            has_graph_work: false,
            is_built: false,
            evicted: 0,
            reported_bytes: is_evictable.then_some([0; 2]),
        };
        let contents = Contents { index: Index::new(Arc::clone(definition)), pending: Vec::new(), unsaved: None };
        let threads = Arc::new(Semaphore::new(*CORES + 1));
        Self {
            id: definition.id,
            contents: contents.into(),
            backlog: backlog.into(),
            entrance: Mutex::default(),
            threads,
            was_quick: false.into(),
        }
    }

    /// Describes the index to those who do not lock it. Must be called before its write lock is released.
    pub(super) fn publish(&self, Contents { index, pending, .. }: &Contents, space: &Space) {
        let (summary, backlog) = (index.summary(), &mut *self.backlog.lock());
        backlog.summary = Summary { backlog: pending.len() as u64, ..summary };
        (backlog.next_expiry, backlog.has_graph_work) = (index.next_expiry(), index.has_graph_work());
        backlog.evicted = backlog.evicted.min((pending.len() + backlog.dirty.len()) as u64);
        backlog.report(space, backlog.summary.documents.saturating_sub(backlog.evicted));
    }

    pub(super) fn credit_eviction(&self, space: &Space) {
        let backlog = &mut *self.backlog.lock();
        backlog.evicted += 1;
        backlog.report(space, backlog.summary.documents.saturating_sub(backlog.evicted));
    }

    /// Takes it out of the memory budget.
    pub(super) fn retire(&self, space: &Space) {
        let mut backlog = self.backlog.lock();
        backlog.report(space, 0);
        backlog.reported_bytes = None;
    }
}

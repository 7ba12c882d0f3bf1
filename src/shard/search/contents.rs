//! The newest version of an index, and the keys that are waiting to be indexed.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::snapshot::Snapshot;
use crate::clock;
use crate::search::{Definition, Index, Result, Source};
use crate::types::{SlotSet, UnixMs};

pub(super) const STEP_KEYS: usize = 512;
/// How long a writer waits for running queries. Slower queries keep their version, and changed pages are copied.
const READERS_WAIT_MAX: Duration = Duration::from_millis(5);
const READERS_POLL: Duration = Duration::from_micros(50);
/// The moving average of the time per key weighs its previous value like this many keys.
const REMEMBERED_KEYS: u32 = 16;

pub(super) struct Changes {
    pub(super) definition: Arc<Definition>,
    pub(super) dirty: BTreeSet<Box<[u8]>>,
    /// The owned slots and the slots whose documents must be read again, if either set has changed.
    pub(super) slots: Option<(SlotSet, SlotSet)>,
    pub(super) now: UnixMs,
}

pub(super) struct Contents {
    pub(super) index: Arc<Index>,
    /// The snapshot that the index reflects exactly, if any.
    pub(super) exact_at: Weak<Snapshot>,
    pub(super) pending: Vec<Box<[u8]>>,
    /// Moving average of the time to index one key.
    pub(super) time_per_key: Duration,
    /// The number of graph edits since the graph file was read or written; `None` until it has been loaded.
    pub(super) unsaved: Option<u64>,
}

impl Contents {
    pub(super) fn new(definition: &Arc<Definition>) -> Self {
        let (index, time_per_key) = (Index::new(Arc::clone(definition)).into(), Duration::from_micros(100));
        Self { index, exact_at: Weak::new(), pending: Vec::new(), time_per_key, unsaved: None }
    }

    pub(super) fn index_mut(&mut self) -> &mut Index {
        let begun = clock::instant();
        while Arc::strong_count(&self.index) > 1 && begun.elapsed() < READERS_WAIT_MAX {
            std::thread::sleep(READERS_POLL);
        }
        self.exact_at = Weak::new();
        Arc::make_mut(&mut self.index)
    }

    /// Queues changed, stale and expired documents for indexing, but defers changed and stale ones in slots not owned.
    pub(super) fn enqueue_changes(&mut self, Changes { definition, dirty, slots, now }: Changes) {
        let index = self.index_mut();
        let mut keys = slots.map(|(owned, stale)| index.set_owned_slots(&owned, &stale)).unwrap_or_default();
        index.extend(&definition);
        keys.extend(index.due_keys(now).map(Box::from));
        keys.extend(dirty.into_iter().filter(|key| !index.defer(key)));
        self.pending.append(&mut keys);
    }

    pub(super) fn step(&mut self, source: &dyn Source, count: usize) -> Result<()> {
        let (definition, mut pending, mut done) =
            (Arc::clone(&self.index.definition), std::mem::take(&mut self.pending), 0);
        let keys = Vec::from_iter(pending.iter().rev().take(count).map(|key| &**key));
        let (index, begun) = (self.index_mut(), clock::instant());
        let read = source.read(&keys, Some(&definition.paths()), &mut |at, record| {
            index.set(keys[at], record.as_ref());
            done += 1;
            Ok(())
        });
        self.time_per_key = (self.time_per_key * REMEMBERED_KEYS + begun.elapsed()) / (REMEMBERED_KEYS + done);
        pending.truncate(pending.len() - done as usize);
        pending.shrink_to(2 * pending.len());
        self.pending = pending;
        read
    }

    pub(super) fn keys_in(&self, time: Duration) -> usize {
        (time.as_nanos() / self.time_per_key.as_nanos().max(1)).max(1) as usize
    }
}

//! Point-in-time snapshots that run concurrently with writes, without forking the process or copying the data.
//!
//! Beginning a snapshot only registers a [`Part`] with each database. A `Part` has a *done* bit for every slot. The
//! snapshot's task then serializes the slots in order, in bounded steps under the shard's read lock
//! ([`HashSnapshot::serialise_slot`]). A write first saves the one or two keys that it changes, unless they have been
//! serialized already ([`Part::before_change`], `originals`).
//!
//! So each slot is written as it was at the start. If a database is flushed meanwhile, its `Part` takes over the old
//! contents and serializes those. After SWAPDB, a `Part` stays with the data for which it was created.
//!
//! Values above a size limit are not serialized under the lock: the snapshot shares their pieces, copy-on-write
//! (`frozen`). If the task stalls, the saved keys can grow to the size of the data set.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;

use super::HashEngine;
use super::chunk::{self, ChunkWriter, Piece};
use super::database::Database;
use super::originals::Originals;
use super::slot_table::SlotTable;
use crate::types::{Db, SLOT_COUNT, Slot};

/// A step ends after this many bytes, so that the lock is held only briefly. It may overshoot by about one chunk.
const STEP_BYTES: usize = 64 * 1024;

#[derive(Default)]
struct Shared {
    writer: Mutex<ChunkWriter>,
    /// Set when the snapshot has finished or was abandoned, so that writes stop saving keys.
    over: AtomicBool,
}

/// A snapshot's state for one database.
pub(super) struct Part {
    /// The database's number at the start of the snapshot.
    db: Db,
    /// A slot's bit is set once the slot needs no more work: it is serialized, excluded, or known to have been empty.
    done: Vec<AtomicU64>,
    /// The saved keys and the progress of each unfinished slot that has changed or is partly serialized.
    changed: Mutex<BTreeMap<Slot, Originals>>,
    shared: Arc<Shared>,
    /// The database, if it was flushed after the snapshot began.
    retired: Mutex<Option<Arc<Database>>>,
}

impl Part {
    pub(super) fn is_over(&self) -> bool {
        self.shared.over.load(Ordering::Relaxed)
    }

    /// Returns a slot's word and bit in `done`. The shard's lock orders all accesses, so they can be `Relaxed`.
    fn done_bit(&self, slot: Slot) -> (&AtomicU64, u64) {
        (&self.done[usize::from(slot.0) / 64], 1 << (slot.0 % 64))
    }

    /// Saves the length of a slot that is about to change, and the keys at `positions`.
    pub(super) fn before_change(&self, slot: Slot, table: Option<&SlotTable>, positions: &[usize]) {
        let (word, bit) = self.done_bit(slot);
        if word.load(Ordering::Relaxed) & bit != 0 {
            return;
        }
        let mut changed = self.changed.lock();
        if let Some(table) = table {
            let originals = changed.entry(slot).or_insert_with(|| Originals::of(table));
            positions.iter().for_each(|&position| originals.note(table, position));
        } else if !changed.contains_key(&slot) {
            word.fetch_or(bit, Ordering::Relaxed);
        }
    }

    /// Returns the first slot at or after `from` that had keys and is not fully serialized.
    fn next_slot(&self, database: &Database, from: usize) -> Option<Slot> {
        let is_wanted = |&slot: &Slot| {
            let (word, bit) = self.done_bit(slot);
            word.load(Ordering::Relaxed) & bit == 0
        };
        let next = |slot: &Slot| database.next_occupied(usize::from(slot.0) + 1);
        let occupied = std::iter::successors(database.next_occupied(from), next).find(is_wanted);
        let changed = self.changed.lock().range(Slot(from as u16)..).next().map(|(&slot, _)| slot);
        occupied.into_iter().chain(changed).min()
    }

    /// Serializes the next keys of `slot`, which `next_slot` must have returned. Returns the work done, in bytes.
    fn serialise(&self, slot: Slot, table: Option<&SlotTable>) -> usize {
        let mut changed = self.changed.lock();
        let mut originals = changed.remove(&slot).or_else(|| table.map(Originals::of)).expect("the slot had keys");
        let written = self.shared.writer.lock().write_keys((self.db, slot), table, &mut originals);
        if originals.given < originals.len {
            changed.insert(slot, originals);
        } else {
            let (word, bit) = self.done_bit(slot);
            word.fetch_or(bit, Ordering::Relaxed);
        }
        written
    }

    /// Takes ownership of a database that was removed from the engine.
    pub(super) fn take_over(&self, database: Arc<Database>) {
        *self.retired.lock() = Some(database);
    }
}

/// Where a snapshot's serialization resumes. The default is the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlotCursor {
    part: usize,
    slot: usize,
}

/// A running snapshot. Dropping it before [`finish`](Self::finish) abandons it.
pub struct HashSnapshot {
    parts: Vec<Arc<Part>>,
    shared: Arc<Shared>,
    walked: AtomicBool,
}

impl HashSnapshot {
    /// Begins a snapshot of `databases`. The `unwanted` slots are marked as done.
    pub(super) fn begin<'d>(
        databases: impl Iterator<Item = (Db, &'d mut Database)>,
        unwanted: impl Iterator<Item = Slot>,
    ) -> Self {
        let mut done = [0; SLOT_COUNT as usize / 64];
        unwanted.for_each(|slot| done[usize::from(slot.0) / 64] |= 1 << (slot.0 % 64));
        let shared = Arc::new(Shared::default());
        let mut parts = Vec::new();
        for (db, database) in databases {
            let done = done.into_iter().map(AtomicU64::new).collect();
            let part = Arc::new(Part {
                db,
                done,
                changed: Mutex::default(),
                shared: Arc::clone(&shared),
                retired: Mutex::new(None),
            });
            database.register_snapshot(Arc::clone(&part));
            parts.push(part);
        }
        Self { parts, shared, walked: AtomicBool::new(false) }
    }

    /// Serializes the next keys, at least one if any is left. Returns where to resume, or `None` when all are done.
    ///
    /// # Panics
    /// If `engine` is not the engine on which the snapshot began.
    pub fn serialise_slot(&self, engine: &HashEngine, next: SlotCursor) -> Option<SlotCursor> {
        let SlotCursor { mut part, mut slot } = next;
        let mut written = 0;
        while let Some(current) = self.parts.get(part) {
            let retired = current.retired.lock().clone();
            let database = retired.as_deref().or_else(|| engine.database_of(current));
            let database = database.expect("a database is in its engine or was handed over");
            while let Some(next) = current.next_slot(database, slot) {
                written += current.serialise(next, database.slot(next));
                slot = usize::from(next.0);
                if written >= STEP_BYTES {
                    return Some(SlotCursor { part, slot });
                }
            }
            part += 1;
            slot = 0;
        }
        self.walked.store(true, Ordering::Relaxed);
        None
    }

    /// Returns whether the last value of a chunk continues in the next chunk.
    pub(crate) fn is_unfinished(chunk: &[u8]) -> bool {
        chunk::is_unfinished(chunk)
    }

    /// Takes the completed chunks from the queue. The caller must write them in order.
    pub(crate) fn drain(&self) -> impl Iterator<Item = Vec<u8>> + use<> {
        let pieces = self.shared.writer.lock().take_full();
        pieces.into_iter().flat_map(Piece::into_chunks)
    }

    /// Ends the snapshot and returns the remaining chunks.
    ///
    /// # Panics
    /// If [`serialise_slot`](Self::serialise_slot) has not returned `None` yet.
    pub fn finish(self) -> impl Iterator<Item = Vec<u8>> + use<> {
        assert!(self.walked.load(Ordering::Relaxed), "a snapshot is finished after its walk");
        self.shared.over.store(true, Ordering::Relaxed);
        let pieces = self.shared.writer.lock().take();
        pieces.into_iter().flat_map(Piece::into_chunks)
    }
}

impl Drop for HashSnapshot {
    fn drop(&mut self) {
        self.shared.over.store(true, Ordering::Relaxed);
        // The engine drops the parts lazily, so free their contents now.
        self.shared.writer.lock().take();
        for part in &self.parts {
            part.retired.lock().take();
            part.changed.lock().clear();
        }
    }
}

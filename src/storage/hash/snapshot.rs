//! Snapshots of the engine beside writes, without fork and without a copy of the data.
//!
//! Beginning one costs nothing: each database notes a [`Part`], with a bit for every slot that is done. The snapshot's task then
//! serialises the slots in order, in steps of at most a chunk under the shard's read lock ([`HashSnapshot::serialise_slot`]).
//! A write first keeps the one or two keys that it changes, unless they are serialised ([`Part::before_change`], `originals`).
//!
//! So each slot is written as it was at the beginning. A database that is flushed meanwhile is
//! handed to the part whole, and read from there. Databases that are swapped take their parts along.
//!
//! Large values are not serialised under the lock: the snapshot shares their pieces, and a write copies the piece that it
//! changes (`frozen`). What writes have kept is at worst, with the task stalled, the data set.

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

/// Bytes after which one step of the walk ends, so that the lock is held for less than a millisecond.
const STEP_BYTES: usize = 64 * 1024;

/// What all parts of a snapshot share.
#[derive(Default)]
struct Shared {
    writer: Mutex<ChunkWriter>,
    /// The snapshot was finished or abandoned: nothing wants the slots any more.
    over: AtomicBool,
}

/// One database as of the beginning of a snapshot.
pub(super) struct Part {
    /// Its number at that time.
    db: Db,
    /// A bit for each slot that was serialised, or had no keys.
    done: Vec<AtomicU64>,
    /// Of the other slots, those that have changed or are serialised in part.
    changed: Mutex<BTreeMap<Slot, Originals>>,
    shared: Arc<Shared>,
    /// The database itself, if it was flushed since.
    retired: Mutex<Option<Arc<Database>>>,
}

impl Part {
    /// Whether nothing wants the slots any more.
    pub(super) fn is_over(&self) -> bool {
        self.shared.over.load(Ordering::Relaxed)
    }

    /// The word and the bit of a slot in `done`. The shard's lock orders the walk and the writes: they never use it concurrently.
    fn done_bit(&self, slot: Slot) -> (&AtomicU64, u64) {
        (&self.done[usize::from(slot.0) / 64], 1 << (slot.0 % 64))
    }

    /// Secures the length of a slot that is about to change, and the keys at some positions.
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

    /// The first slot from `from` on that had keys and is not serialised.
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

    /// Serialises the next keys of such a slot; returns the bytes written.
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

    /// Takes a database that leaves the engine.
    pub(super) fn take_over(&self, database: Arc<Database>) {
        *self.retired.lock() = Some(database);
    }
}

/// Where the walk of a snapshot goes on. The default is its beginning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlotCursor {
    part: usize,
    slot: usize,
}

/// A snapshot being taken. Dropping it before [`finish`](Self::finish) abandons it.
pub struct HashSnapshot {
    parts: Vec<Arc<Part>>,
    shared: Arc<Shared>,
    walked: AtomicBool,
}

impl HashSnapshot {
    /// Begins with the databases that have keys. Slots that are not wanted count as done.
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
            database.freeze_for(Arc::clone(&part));
            parts.push(part);
        }
        Self { parts, shared, walked: AtomicBool::new(false) }
    }

    /// Serialises some keys from `next` on, at least one if any is left. Returns where to resume,
    /// or `None` when all are done.
    ///
    /// # Panics
    /// When `engine` is not the one the snapshot was begun on.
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

    /// With `whole`, writes only chunks that builds before feature level 4 read: a value other than a list stands in one chunk.
    /// Must be called before the engine changes.
    #[must_use]
    pub fn with_whole_values(self, whole: bool) -> Self {
        self.shared.writer.lock().whole_values = whole;
        self
    }

    /// Whether the last value in a chunk goes on in the next.
    pub fn is_unfinished(chunk: &[u8]) -> bool {
        chunk::is_unfinished(chunk)
    }

    /// Takes the full chunks out of the queue, to write them out. Their order matters.
    pub fn drain(&self) -> impl Iterator<Item = Vec<u8>> + use<> {
        let pieces = self.shared.writer.lock().take_full();
        pieces.into_iter().flat_map(Piece::into_chunks)
    }

    /// Ends the snapshot and gives out the last chunks.
    ///
    /// # Panics
    /// When [`serialise_slot`](Self::serialise_slot) has not answered that all is done.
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
        // The engine lets go of the parts at its next writes. What they hold is freed here.
        self.shared.writer.lock().take();
        for part in &self.parts {
            part.retired.lock().take();
            part.changed.lock().clear();
        }
    }
}

//! The hash engine: a shard's keys in memory, by hash slot.
//!
//! ```text
//! HashEngine -> Database (one per number, made on first use)
//!            -> SlotTable (one per slot with keys)  = DenseTable + large values
//!            -> Blob (one block of memory per key)  = record: tag, expiry, key, value
//! ```
//!
//! | file | what it is |
//! |---|---|
//! | `blob` | bytes behind a six-byte address; with `slab` and `cpu` the only unsafe code |
//! | `slab` | memory for blobs, in steps of four bytes |
//! | `allocation` | the allocator's size classes |
//! | `record` | the bytes of a key with its value |
//! | `compact` | a small hash inside its key's record |
//! | `dense` | records in order, found by key |
//! | `index`, `segmented` | their positions by hash |
//! | `prefetch`, `cpu` | overlapping the cache misses of lookups; the instructions for it |
//! | `fields` | large hashes, and the read view of all hashes |
//! | `compact_zset`, `sorted`, `ranking` | sorted sets: small, large, and the order of large ones |
//! | `slot_table`, `slot_map` | the keys of a slot; the tables of a database by slot |
//! | `expiry`, `due_keys` | keys in order of expiry; the same without hidden slots |
//! | `slots` | hiding, counting and clearing slots |
//! | `database` | the slots of a database, its counts, and the gate that all changes pass |
//! | `access`, `census`, `sampling` | for eviction: access clocks, counts of keys by class, samples |
//! | `engine` | the [`Engine`](super::Engine) interface |
//! | `hashes` | its writes of hashes |
//! | `list_view`, `lists` | lists: the small form and the read view; the writes |
//! | `packed` | elements of a list as bytes that are read from both ends |
//! | `quicklist` | a large list |
//! | `hashes`, `zsets` | its writes of hashes and of sorted sets |
//! | `stream` | one stream: packed entries, groups |
//! | `streams` | the engine's interface to streams |
//! | `extension_value`, `extensions` | a value of an extension type; the engine's operations on it |
//! | `field_expiry` | fields that expire |
//! | `small_map` | the ordered map of streams and expiries |
//! | `small_set` | a small set inside its key's record |
//! | `set_members` | large sets, and the read view of all sets |
//! | `sets` | the engine's operations of sets |
//! | `chunk`, `layout`, `snapshot`, `originals` | serialised slots, beside writes |
//! | `paged`, `shared_bytes` | vectors and bytes that snapshots share |
//! | `savepoint`, `database/journal`, `changes` | undoing writes: of the engine, of keys, inside large values |
//! | `fork` | private copies of keys |
//! | `frozen`, `parts` | large values as they were, written in parts; the loading of parts |
//!
//! # Invariants
//! - The order of keys in a slot and of fields in a hash depends on the history of writes alone, and
//!   a snapshot keeps it: replicas iterate alike.
//! - A slot changes only after `Database::before_change` has served the running snapshots.
//! - Compaction moves allocations, and changes nothing that a command or a snapshot can see.
//! - No value counts for more bytes than in an earlier release, or an upgrade would evict data that fitted a limit.
//! - A hash that has become large stays so until its key goes.
//!
//! Each process hashes with a secret of its own, and nothing of this follows from the hashes: what expires in one
//! millisecond goes in the order of `expiry::Tiebreaker` and of the names.

mod access;
mod allocation;
#[allow(unsafe_code, reason = "a header and bytes behind a six-byte address; see the module")]
mod blob;
mod census;
mod changes;
mod chunk;
mod clocks;
mod compact;
mod compact_zset;
#[allow(unsafe_code, reason = "prefetch and vector instructions; see the module")]
pub(super) mod cpu;
mod database;
mod dense;
mod due_keys;
mod engine;
mod expiry;
mod extension_value;
mod extensions;
mod field_expiry;
mod fields;
mod fork;
mod frozen;
mod hashes;
mod index;
mod layout;
mod list_view;
mod lists;
mod originals;
mod packed;
mod paged;
mod parts;
mod prefetch;
mod quicklist;
mod ranking;
mod record;
mod sampling;
mod savepoint;
mod segmented;
mod set_members;
mod sets;
mod shared_bytes;
mod sharing;
#[allow(unsafe_code, reason = "hands out memory; see the module")]
mod slab;
mod slot_map;
mod slot_table;
mod slots;
mod small_map;
mod small_set;
mod snapshot;
mod sorted;
mod stream;
mod streams;
#[cfg(test)]
mod tests;
mod transfer;
mod zsets;

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

pub use access::{IgnoredAccesses, Tracking, counts_accesses, track_accesses};
pub use clocks::ClockCursor;
pub use fields::HashFields;
pub use list_view::ListElements;
pub use sampling::{KeyClass, Sample, SeenAmounts};
pub use set_members::SetMembers;
pub use sharing::snapshot_bytes;
pub use slab::{idle_bytes, release_spare_blocks};
pub use snapshot::{HashSnapshot, SlotCursor};
pub use sorted::SortedSet;
pub(in crate::storage) use stream::MemoryStream;

use self::access::clock_of;
use self::census::Prefixes;
use self::database::Database;
use self::savepoint::Move;
use self::snapshot::Part;
use super::hidden::Hidden;
use super::{EncodingSettings, StorageResult};
use crate::types::compaction::{Compaction, DONE, Step};
use crate::types::{Db, SLOT_COUNT, Slot, SlotSet, UnixMs};

/// Keys or fields from which what holds them is freed by another thread.
const LAZY_FREE_MIN_ITEMS: usize = 4096;

/// Longest string that stands in its key's record. Longer ones stand beside it, so that a change
/// of the expiry does not copy them.
const INLINE_MAX_BYTES: usize = 16 * 1024;

/// Longest edited string that stands in its key's record. Longer ones keep their room to grow.
const INLINE_EDITED_MAX_BYTES: usize = 256;

/// Databases by number.
#[derive(Default)]
struct Databases {
    by_number: Vec<Option<Box<Database>>>,
    /// The prefixes that each of them meters.
    prefixes: Prefixes,
    /// The slots that each of them hides.
    hidden: Hidden,
    /// Each of them keeps a journal.
    has_savepoint: bool,
}

impl Deref for Databases {
    type Target = Vec<Option<Box<Database>>>;

    #[inline]
    fn deref(&self) -> &Self::Target {
        &self.by_number
    }
}

impl DerefMut for Databases {
    #[inline]
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.by_number
    }
}

/// The hash engine of one shard.
pub struct HashEngine {
    databases: Databases,
    encoding: EncodingSettings,
    /// Time of the last write, for keys that come without one. See `access`.
    clock: u32,
    /// Room to build compact hashes in.
    scratch: Vec<u8>,
    /// The large values that went to another key under the savepoint.
    moves: Vec<Move>,
}

impl HashEngine {
    /// An empty engine.
    pub fn new(encoding: EncodingSettings) -> Self {
        Self { databases: Databases::default(), encoding, clock: 0, scratch: Vec::new(), moves: Vec::new() }
    }

    /// The thresholds of the compact encodings.
    pub fn encoding_settings(&self) -> &EncodingSettings {
        &self.encoding
    }

    /// Removes all keys of all databases.
    pub fn clear(&mut self) {
        for database in self.databases.drain(..).flatten() {
            database.retire();
        }
    }

    /// Tells the time to engines that are loaded before the first write, so that idle times count
    /// from there.
    pub fn set_clock(&mut self, now: UnixMs) {
        self.clock = clock_of(now);
    }

    /// Begins a snapshot of the state as it is now, hidden slots included. Several may run concurrently.
    pub fn begin_snapshot(&mut self) -> HashSnapshot {
        self.begin_snapshot_without(std::iter::empty())
    }

    /// Begins a snapshot of the slots that are not hidden.
    pub fn begin_visible_snapshot(&mut self) -> HashSnapshot {
        let hidden = self.databases.hidden.clone();
        self.begin_snapshot_without(hidden.iter())
    }

    /// Begins a snapshot of some slots, hidden or not.
    pub(super) fn begin_snapshot_of(&mut self, slots: &SlotSet) -> HashSnapshot {
        self.begin_snapshot_without((0..SLOT_COUNT).map(Slot).filter(|&slot| !slots.contains(slot)))
    }

    fn begin_snapshot_without(&mut self, unwanted: impl Iterator<Item = Slot>) -> HashSnapshot {
        let databases = self.databases.iter_mut().enumerate().filter_map(|(number, database)| {
            Some((Db(number as u16), database.as_deref_mut()?)).filter(|(_, database)| database.len() > 0)
        });
        HashSnapshot::begin(databases, unwanted)
    }

    /// Adds the keys of one chunk of a snapshot. Loaded into an empty engine, all chunks of a
    /// snapshot in order give its state with all orders the same.
    ///
    /// # Errors
    /// `Corrupt` when the bytes are not a chunk or name a key that is there already; keys before
    /// the damage are there then.
    pub fn load_chunk(&mut self, chunk: &[u8]) -> StorageResult<()> {
        self.load_admitted(chunk, &|_| true)
    }

    /// Goes on with a [compaction](crate::types::compaction) of all its data.
    pub fn compact(&mut self, compaction: &mut Compaction) -> Step {
        compaction.each(self.databases.len(), |compaction, number| {
            self.databases[number].as_mut().map_or(DONE, |database| database.compact(compaction))
        })
    }

    /// Number of keys in a slot of a database, expired ones included.
    pub fn keys_in_slot(&self, db: Db, slot: Slot) -> usize {
        self.database(db).and_then(|database| database.slot(slot)).map_or(0, |slot| slot.table.len())
    }

    #[inline]
    fn database(&self, db: Db) -> Option<&Database> {
        self.databases.get(usize::from(db.0))?.as_deref()
    }

    /// The database that holds the slots of a part of a snapshot.
    fn database_of(&self, part: &Arc<Part>) -> Option<&Database> {
        self.databases.iter().flatten().map(Box::as_ref).find(|database| database.is_frozen_for(part))
    }
}

/// A database, made if it is not there.
#[inline]
fn database_mut(databases: &mut Databases, db: Db) -> &mut Database {
    let index = usize::from(db.0);
    if databases.len() <= index {
        databases.resize_with(index + 1, || None);
    }
    let new =
        || Box::new(Database::new(Arc::clone(&databases.prefixes), databases.hidden.clone(), databases.has_savepoint));
    databases.by_number[index].get_or_insert_with(new)
}

/// Frees something on another thread.
fn free_later<T: Send + 'static>(garbage: T) {
    // If no thread can be had, the closure is dropped immediately, and the garbage with it.
    let _ = std::thread::Builder::new().name("lazyfree".to_owned()).spawn(move || drop(garbage));
}

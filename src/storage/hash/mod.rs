//! The hash engine: a shard's keys in memory, organized by hash slot.
//!
//! ```text
//! HashEngine -> Database (one per number, created on first use)
//!            -> SlotTable (one per non-empty slot)   = DenseTable + large values
//!            -> Blob (one allocation per key)        = record: tag, expiry, key, value
//! ```
//!
//! A key and its value share one packed *record* (`record`). Short strings and small collections are inline in the
//! record (`compact`, `compact_zset`, `small_set`, `list_view`). A *large* value is a separate structure that the
//! record refers to by index (`fields`, `set_members`, `sorted`, `quicklist`, `stream`, `extension_value`). A slot's
//! keys, like the elements of a large hash, set or sorted set, are in a `DenseTable`, where each record has a
//! *position*. Scan cursors and random choices use positions, never hashes.
//!
//! All writes go through `Database`, which maintains the expiry indexes (`expiry`, `due_keys`), the counts for eviction
//! (`census`, `sampling`), and the undo journal of a savepoint (`database/journal`, `changes`). Snapshots run
//! concurrently with writes: a write first saves the keys that it changes (`snapshot`, `originals`), and the largest
//! values are shared copy-on-write (`frozen`, `paged`, `sharing`). Only `blob`, `slab` and `cpu` contain unsafe code.
//!
//! See `docs/internals/memory.md` and `docs/internals/snapshots.md` for the design.
//!
//! # Invariants
//! - The order of keys in a slot and of fields in a hash depends only on the history of writes, and snapshots preserve
//!   it. So all replicas iterate in the same order.
//! - Each process hashes with its own secret key, so nothing observable may depend on those hashes. Items that expire
//!   in the same millisecond are ordered by `expiry::Tiebreaker` and by name.
//! - A slot changes only after `Database::save_for_snapshots` has let the running snapshots save its state.
//! - Compaction moves allocations, but changes nothing that a command or a snapshot can observe.
//! - No value is accounted at more bytes than in an earlier release. Otherwise an upgrade would evict data that used to
//!   fit its limit.
//! - A large hash is never converted back to the compact form when it shrinks.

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
mod walk;
mod zsets;

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

pub(crate) use access::{IgnoredAccesses, Tracking, counts_accesses, track_accesses};
pub(crate) use clocks::ClockCursor;
pub(crate) use fields::HashFields;
pub(crate) use list_view::ListElements;
pub(crate) use sampling::{KeyClass, SeenAmounts};
pub(crate) use set_members::SetMembers;
pub(crate) use sharing::snapshot_bytes;
pub(crate) use slab::{idle_bytes, release_spare_blocks};
pub(crate) use snapshot::HashSnapshot;
pub use snapshot::SlotCursor;
pub(crate) use sorted::SortedSet;
pub(in crate::storage) use stream::MemoryStream;

use self::access::clock_of;
use self::census::Prefixes;
use self::database::Database;
use self::savepoint::Shift;
use self::snapshot::Part;
use super::hidden::Hidden;
use super::{EncodingSettings, StorageResult};
use crate::types::compaction::{Compaction, DONE, Step};
use crate::types::{Db, SLOT_COUNT, Slot, SlotSet, UnixMs};

/// A database, hash, set, sorted set or stream with at least this many items is freed on a background thread. For a
/// stream, the items are its allocations.
const LAZY_FREE_MIN_ITEMS: usize = 4096;

/// Longest string stored in its key's record. Longer ones are separate, so that changing the expiry does not copy them.
const INLINE_MAX_BYTES: usize = 16 * 1024;

/// Longest string that stays in its key's record after an edit. Longer ones are separate, to keep their spare capacity.
const INLINE_EDITED_MAX_BYTES: usize = 256;

/// The databases, indexed by number, and the settings that new databases start with.
#[derive(Default)]
struct Databases {
    by_number: Vec<Option<Box<Database>>>,
    /// The key prefixes for which every database counts keys and bytes.
    prefixes: Prefixes,
    hidden: Hidden,
    /// Whether a savepoint is open, so that every database keeps an undo journal.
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
    /// Time of a recent write or of `set_clock`, as an access clock. For operations that get no time, such as loading.
    clock: u32,
    /// Reusable buffer for editing small collections and the pages of extension values.
    scratch: Vec<u8>,
    /// The moves of large values, flushes and swaps since the savepoint began.
    shifts: Vec<Shift>,
}

impl HashEngine {
    pub fn new(encoding: EncodingSettings) -> Self {
        Self { databases: Databases::default(), encoding, clock: 0, scratch: Vec::new(), shifts: Vec::new() }
    }

    pub(crate) fn encoding_settings(&self) -> &EncodingSettings {
        &self.encoding
    }

    pub fn clear(&mut self) {
        for database in self.databases.drain(..).flatten() {
            database.retire();
        }
    }

    /// Sets the current time. Call it before loading, so that the idle time of loaded keys counts from `now`.
    pub(crate) fn set_clock(&mut self, now: UnixMs) {
        self.clock = clock_of(now);
    }

    /// Begins a snapshot of the current state, including hidden slots. Several snapshots may run concurrently.
    pub fn begin_snapshot(&mut self) -> HashSnapshot {
        self.begin_snapshot_without(std::iter::empty())
    }

    /// Begins a snapshot of the slots that are not hidden.
    pub(crate) fn begin_visible_snapshot(&mut self) -> HashSnapshot {
        let hidden = self.databases.hidden.clone();
        self.begin_snapshot_without(hidden.iter())
    }

    /// Begins a snapshot of `slots`, whether they are hidden or not.
    pub(super) fn begin_snapshot_of(&mut self, slots: &SlotSet) -> HashSnapshot {
        self.begin_snapshot_without((0..SLOT_COUNT).map(Slot).filter(|&slot| !slots.contains(slot)))
    }

    fn begin_snapshot_without(&mut self, unwanted: impl Iterator<Item = Slot>) -> HashSnapshot {
        let databases = self.databases.iter_mut().enumerate().filter_map(|(number, database)| {
            Some((Db(number as u16), database.as_deref_mut()?)).filter(|(_, database)| database.len() > 0)
        });
        HashSnapshot::begin(databases, unwanted)
    }

    /// Adds the keys of one snapshot chunk. Loading all chunks in order into an empty engine reproduces the state,
    /// including every iteration order.
    ///
    /// # Errors
    /// `Corrupt` if the chunk is malformed or contains a key that already exists. The keys before the error stay
    /// loaded.
    pub fn load_chunk(&mut self, chunk: &[u8]) -> StorageResult<()> {
        chunk::load(chunk, access::first(self.clock), &mut self.databases, None)
    }

    /// Continues a [compaction](crate::types::compaction) of all databases.
    pub(crate) fn compact(&mut self, compaction: &mut Compaction) -> Step {
        compaction.each(self.databases.len(), |compaction, number| {
            self.databases[number].as_mut().map_or(DONE, |database| database.compact(compaction))
        })
    }

    #[inline]
    fn database(&self, db: Db) -> Option<&Database> {
        self.databases.get(usize::from(db.0))?.as_deref()
    }

    /// Returns the database that `part`, a snapshot's state for one database, reads from.
    fn database_of(&self, part: &Arc<Part>) -> Option<&Database> {
        self.databases.iter().flatten().map(Box::as_ref).find(|database| database.has_snapshot_part(part))
    }
}

/// Returns a database, creating it if necessary.
#[inline]
fn database_mut(databases: &mut Databases, db: Db) -> &mut Database {
    let index = usize::from(db.0);
    if databases.by_number.get(index).is_none_or(Option::is_none) {
        return create_database(databases, index);
    }
    databases.by_number[index].as_mut().expect("the database exists")
}

#[cold]
fn create_database(databases: &mut Databases, index: usize) -> &mut Database {
    if databases.len() <= index {
        databases.resize_with(index + 1, || None);
    }
    let new = Database::new(Arc::clone(&databases.prefixes), databases.hidden.clone(), databases.has_savepoint);
    databases.by_number[index].insert(Box::new(new))
}

/// Drops `garbage` on a new thread.
fn free_later<T: Send + 'static>(garbage: T) {
    // If the thread cannot be spawned, the closure is dropped here, which frees the garbage too.
    let _ = std::thread::Builder::new().name("lazyfree".to_owned()).spawn(move || drop(garbage));
}

//! Slot images: serialises the keys of some slots, and loads them into a row engine of another shard.
//!
//! ```text
//! chunk   := record*
//! record  := 0: u8 | database: u16 | key | the value of the key's row       a new key
//!            1: u8 | database: u16 | key                                    continues the previous chunk's collection
//!            2 + table: u8 | the row key after its version | its value      a row of the current collection
//! table   := 0: elements   1: nodes   2: field expiries   3: field expiries ordered by time
//! ```
//!
//! Keys, row keys and values are prefixed with their lengths, as in `codec::reader`. Rows are transferred unchanged, so
//! a value keeps its encoding and internal order. The loader allocates its own versions and builds the index rows. A
//! key's row precedes its elements, so removing a partly loaded key turns them into garbage.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use super::RowEngine;
use super::field_times::FieldTimes;
use super::format::{
    COLLECTION_BYTES, Garbage, Meta, Physical, Position, ROW_KEY_MAX_BYTES, RowRange, after_prefix, after_row,
    element_prefix, is_digested, node_prefix, slot_of_position, slot_runs,
};
use super::known::Known;
use super::overlay::Merged;
use super::slot_counts::{SlotCount, SlotCounts};
use super::stream::{group_of_row, group_prefix};
use crate::codec::{Reader, push_sized};
use crate::limits::SLOT_CHUNK_BYTES;
use crate::storage::object_codec::corrupt;
use crate::storage::{Address, Kind, StorageResult};
use crate::types::{Db, SLOT_COUNT, SlotSet};

const NEW_KEY: u8 = 0;
const SAME_KEY: u8 = 1;
const FIRST_TABLE: u8 = 2;
const TABLES: u8 = 4;
/// Each row counts as this many extra bytes towards a chunk's size limit, which caps a chunk at about 2,048 rows.
const ROW_WEIGHT_BYTES: usize = SLOT_CHUNK_BYTES / 2048;

/// Returns the row prefix of one of a value's tables, or `None` if the value lacks that table.
fn table_prefix(known: &Known, table: u8) -> Option<Vec<u8>> {
    let (version, _) = known.collection?;
    let times = known.times.filter(|times| times.count > 0);
    match table {
        0 if known.kind != Kind::List => Some(element_prefix(version)),
        1 if matches!(known.kind, Kind::List | Kind::Zset) => Some(node_prefix(version)),
        2 => Some(element_prefix(times?.expiries)),
        3 => Some(element_prefix(times?.times())),
        _ => None,
    }
}

#[derive(Default)]
struct Chunk {
    bytes: Vec<u8>,
    rows: usize,
}

impl Chunk {
    /// Returns the size plus a fixed weight per row, because the time for which loading a chunk blocks the receiving
    /// shard grows with its rows.
    fn weight(&self) -> usize {
        self.bytes.len() + self.rows * ROW_WEIGHT_BYTES
    }

    fn begin_row(&mut self, tag: u8) {
        self.bytes.push(tag);
        self.rows += 1;
    }

    fn push_key(&mut self, tag: u8, db: Db, key: &[u8]) {
        self.begin_row(tag);
        self.bytes.extend_from_slice(&db.0.to_le_bytes());
        push_sized(&mut self.bytes, key);
    }
}

/// A collection that is only partly serialised.
struct Unfinished {
    key: Vec<u8>,
    known: Known,
    trimmed: Vec<RowRange>,
    table: u8,
    /// The row key to resume at; empty at the start of a table.
    next: Vec<u8>,
}

impl Unfinished {
    /// Appends rows until the chunk's weight reaches `full`. Returns whether the collection is complete.
    fn write(&mut self, reads: &Merged<'_>, chunk: &mut Chunk, full: usize) -> StorageResult<bool> {
        while self.table < TABLES {
            let next = std::mem::take(&mut self.next);
            if let Some(prefix) = table_prefix(&self.known, self.table) {
                let rows = RowRange { end: after_prefix(&prefix), start: next.max(prefix.clone()) };
                let mut live_group = None;
                reads.walk_except(&rows, &self.trimmed, &mut |row, value| {
                    if chunk.weight() >= full {
                        self.next = row.to_vec();
                        return Ok(false);
                    }
                    // Skip the unswept rows of a destroyed group, which the loader would keep forever.
                    if let Some((version, group)) = group_of_row(row).filter(|_| self.known.kind == Kind::Stream) {
                        if live_group != Some(group) && reads.contains(&Garbage::Group(version, group).row())? {
                            self.next = after_prefix(&group_prefix(version, group));
                            return Ok(false);
                        }
                        live_group = Some(group);
                    }
                    chunk.begin_row(FIRST_TABLE + self.table);
                    push_sized(&mut chunk.bytes, &row[prefix.len()..]);
                    push_sized(&mut chunk.bytes, value);
                    Ok(true)
                })?;
            }
            if self.next.is_empty() {
                self.table += 1;
            } else if chunk.weight() >= full {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// The progress of the scan over one database.
struct Walk {
    db: Db,
    physical: Physical,
    /// The position and row key to resume at. The row key is needed because several keys may share a position.
    next: (Position, Vec<u8>),
    unfinished: Option<Unfinished>,
    /// The live database's slot counts. The scan stores its own counts here, so that the image's slots need not be
    /// counted under the shard's lock once they are hidden.
    counts: Arc<Mutex<SlotCounts>>,
    /// A copy of `counts` from when the image was taken.
    counts_then: SlotCounts,
    found: Vec<SlotCount>,
}

/// A snapshot of some slots of a row engine.
pub(in crate::storage) struct RowImage {
    pinned: RowEngine,
    slots: SlotSet,
    walks: VecDeque<Walk>,
}

impl RowImage {
    /// Returns the next chunk, or `None` after the last.
    pub(in crate::storage) fn next(&mut self) -> StorageResult<Option<Vec<u8>>> {
        let mut chunk = Chunk::default();
        while let Some(walk) = self.walks.front_mut() {
            if !walk.write(&self.pinned, &self.slots, &mut chunk)? {
                break;
            }
            let mut counts = walk.counts.lock();
            for slot in self.slots.iter() {
                counts.set_past(slot, walk.found[usize::from(slot.0)], &walk.counts_then);
            }
            drop(counts);
            self.walks.pop_front();
        }
        Ok((chunk.rows > 0).then_some(chunk.bytes))
    }
}

impl Walk {
    /// Appends keys until the chunk is full. Returns whether the database is complete.
    fn write(&mut self, engine: &RowEngine, slots: &SlotSet, chunk: &mut Chunk) -> StorageResult<bool> {
        let reads = engine.reads();
        self.found.resize(SLOT_COUNT.into(), SlotCount::default());
        if let Some(unfinished) = &mut self.unfinished {
            chunk.push_key(SAME_KEY, self.db, &unfinished.key);
            // The repeated key does not count against the limit, because it may be longer than a chunk.
            if !unfinished.write(&reads, chunk, chunk.weight() + SLOT_CHUNK_BYTES)? {
                return Ok(false);
            }
            self.unfinished = None;
        }
        for run in slot_runs(self.next.0, |slot| slots.contains(slot) && self.counts_then.may_have_keys(slot)) {
            let mut rows = engine.rows_of_run(self.physical, &run);
            rows.start = rows.start.max(self.next.1.clone());
            let mut is_full = false;
            reads.walk(&rows, &mut |row, value| {
                if chunk.weight() >= SLOT_CHUNK_BYTES {
                    is_full = true;
                    return Ok(false);
                }
                engine.visit_position(&reads, self.physical, (row, value), &mut |position, key, meta| {
                    self.next = (position, after_row(row));
                    let count = &mut self.found[usize::from(slot_of_position(position).0)];
                    *count = *count + SlotCount::one(meta.expires_at.is_some());
                    chunk.push_key(NEW_KEY, self.db, key);
                    push_sized(&mut chunk.bytes, &Meta { name: None, ..*meta }.encode());
                    if meta.shape.is_collection() {
                        let (known, trimmed) = (Known::of(meta)?, engine.trimmed_rows(meta)?);
                        let mut rest = Unfinished { key: key.to_vec(), known, trimmed, table: 0, next: Vec::new() };
                        is_full = !rest.write(&reads, chunk, SLOT_CHUNK_BYTES)?;
                        self.unfinished = is_full.then_some(rest);
                    }
                    Ok(!is_full)
                })
            })?;
            if is_full {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl RowEngine {
    /// Takes an image of some slots, including hidden and expired keys. Returns `None` if they are known to be empty.
    /// Must be called between log entries.
    pub(in crate::storage) fn slot_image(&mut self, slots: &SlotSet) -> StorageResult<Option<RowImage>> {
        let mut walks = VecDeque::new();
        for (db, database) in self.databases.iter().filter(|(_, database)| database.len > 0) {
            let counts_then = database.counts.lock().clone();
            if slots.iter().any(|slot| counts_then.may_have_keys(slot)) {
                walks.push_back(Walk {
                    db,
                    physical: database.physical,
                    next: (0, Vec::new()),
                    unfinished: None,
                    counts: Arc::clone(&database.counts),
                    counts_then,
                    found: Vec::new(),
                });
            }
        }
        if walks.is_empty() {
            return Ok(None);
        }
        Ok(Some(RowImage { pinned: self.pin()?, slots: slots.clone(), walks }))
    }

    /// Loads a chunk. A key that `admits` rejects, or a new key that already exists, is reported as corruption. The
    /// records before an error stay loaded.
    pub(in crate::storage) fn load_admitted(
        &mut self,
        chunk: &[u8],
        admits: &dyn Fn(Address<'_>) -> bool,
    ) -> StorageResult<()> {
        let mut reader = Reader::new(chunk, "chunk of slots");
        let mut current = None;
        while reader.remaining() > 0 {
            let tag = reader.u8()?;
            if let Some(table) = tag.checked_sub(FIRST_TABLE) {
                let (rest, value) = (reader.sized()?, reader.sized()?);
                let row = current.and_then(|known| Some([&table_prefix(&known, table)?, rest].concat()));
                let row = row.filter(|row| row.len() < ROW_KEY_MAX_BYTES);
                self.overlay
                    .put(row.ok_or_else(|| corrupt(&reader, "a row that belongs to no collection"))?, value.to_vec());
                self.entry_open = true;
                continue;
            }
            let at = Address::new(Db(reader.u16()?), reader.sized()?);
            if !admits(at) {
                return Err(corrupt(&reader, "unexpected key"));
            }
            current = Some(match (tag, self.known(at)?) {
                (NEW_KEY, None) => self.load_key(at, reader.sized()?)?,
                (SAME_KEY, Some(known)) => known,
                (NEW_KEY, Some(_)) => return Err(corrupt(&reader, "duplicate key")),
                _ => return Err(corrupt(&reader, "continuation of a missing key")),
            });
        }
        Ok(())
    }

    /// Writes the row of a new key, replacing its versions with newly allocated ones.
    fn load_key(&mut self, at: Address<'_>, value: &[u8]) -> StorageResult<Known> {
        const VERSION_BYTES: usize = size_of::<u64>();
        let theirs = Meta::decode(value)?;
        let mut body = theirs.body.to_vec();
        if Known::of(&theirs)?.collection.is_some() {
            body[..VERSION_BYTES].copy_from_slice(&self.new_version().to_be_bytes());
        }
        if FieldTimes::of(&theirs)?.is_some() {
            body[COLLECTION_BYTES..][..VERSION_BYTES].copy_from_slice(&self.new_times().expiries.to_be_bytes());
        }
        let ours = Meta { name: is_digested(at.key).then_some(at.key), body: &body, ..theirs };
        self.replace(at, None, Some(&ours))?;
        Known::of(&ours)
    }
}

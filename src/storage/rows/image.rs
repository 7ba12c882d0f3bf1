//! The keys of some slots as bytes, for a row engine of another shard.
//!
//! ```text
//! chunk   := record*
//! record  := 0: u8 | database: u16 | key | the value of the key's row       a new key
//!            1: u8 | database: u16 | key                                    a collection of the last chunk goes on
//!            2 + table: u8 | the row behind its version | its value         a row of that collection
//! table   := 0: elements   1: nodes   2: expiries of fields   3: the same in order of time
//! ```
//!
//! Keys, rows and values stand behind their lengths, as `codec::reader` has it. Rows travel as they are, so a value keeps its
//! encoding and every order. The loader draws its own versions and makes the rows of the indexes. A key's row comes before
//! its elements, so that removing a half-loaded key makes them garbage.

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
/// With this a chunk has 2,048 rows at most.
const ROW_WEIGHT_BYTES: usize = SLOT_CHUNK_BYTES / 2048;

/// The beginning of the rows of one of a value's tables, if it has that table.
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

/// A chunk that is being written.
#[derive(Default)]
struct Chunk {
    bytes: Vec<u8>,
    rows: usize,
}

impl Chunk {
    /// Its size, with rows counted as bytes. The loader's clients wait for a whole chunk, and its time is proportional to the rows.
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

/// A collection whose rows are being written.
struct Unfinished {
    key: Vec<u8>,
    known: Known,
    trimmed: Vec<RowRange>,
    table: u8,
    /// The row to go on at; empty at the beginning of a table.
    next: Vec<u8>,
}

impl Unfinished {
    /// Writes rows until the chunk weighs `full`. Returns whether all are written.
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
                    // The rows of a destroyed group wait for the sweep. The loader would keep them forever.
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

/// The walk over one database.
struct Walk {
    db: Db,
    physical: Physical,
    /// The position to resume from, and the row there. Several keys may share a position.
    next: (Position, Vec<u8>),
    unfinished: Option<Unfinished>,
    /// The counts of the living database. They learn what the walk finds, so that nobody has to walk these slots under the
    /// shard's lock once they are hidden.
    counts: Arc<Mutex<SlotCounts>>,
    /// The same as of the image.
    counts_then: SlotCounts,
    found: Vec<SlotCount>,
}

/// Some slots of a row engine as of one moment.
pub(in crate::storage) struct RowImage {
    pinned: RowEngine,
    slots: SlotSet,
    walks: VecDeque<Walk>,
}

impl RowImage {
    /// The next chunk; `None` after the last.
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
    /// Writes keys until the chunk is full. Returns whether all are written.
    fn write(&mut self, engine: &RowEngine, slots: &SlotSet, chunk: &mut Chunk) -> StorageResult<bool> {
        let reads = engine.reads();
        self.found.resize(SLOT_COUNT.into(), SlotCount::default());
        if let Some(unfinished) = &mut self.unfinished {
            chunk.push_key(SAME_KEY, self.db, &unfinished.key);
            // The key does not count: it may be longer than a chunk.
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
    /// Holds on to the keys of some slots, hidden and due ones included; `None` if there is certainly none. Must be called
    /// between entries.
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

    /// Adds the keys and rows of a chunk. A key that `admits` refuses counts as damage, and so does one that is there
    /// already. What stands before the damage is loaded.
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
                self.wrote()?;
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

    /// Writes the row of a new key, with versions of this engine.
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

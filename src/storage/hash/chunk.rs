//! The snapshot chunk format: serializes and loads the keys of a database.
//!
//! ```text
//! chunk   := version: u8 | section*
//!          | version: u8 | before: varint | after: varint | section           versions 4 and 5
//! version := 1: whole keys
//!            2: one key with a list that continues in the next chunk
//!            3: one key with the last part of such a list
//!            4: one key with a part of a non-list value; `before` and `after` count the value's other elements
//!            5: some whole keys of a slot; `before` and `after` count the slot's other keys
//! section := database: u16 | slot: u16 | count: u32 | count * record
//! record  := length: varint | length bytes, laid out as in `record`
//!            and then, if its form is LARGE:
//!            0: u8 | length: varint | length bytes                            a string
//!            1: u8 | count: varint | count * (length: varint | length bytes)  a hash: records of its fields
//!            2: u8 | count: varint | count * (length: varint | length bytes)  a list: its chunks, see `packed`
//!            4: u8 | count: varint | count * (length: varint | length bytes | score: f64)  a sorted set
//!            5: u8 | as in `stream::snapshot`                                 a stream
//!            8: u8 | as for 1                                                 a hash that reports `listpackex`
//!            3: u8 | count: varint | count * (length: varint | length bytes)  a set: records of its members
//!            6: u8 | count: varint | count * element                          an extension type: first its head, as
//!                                                                             `type: u8 | length: varint | head`, then
//!                                                                             its pages, as records of fields
//! ```
//!
//! A record of the form LARGE has no payload in a chunk. All other records are copied verbatim from memory. A slot's
//! sections follow the order of its keys, and a large slot spans several chunks. So does a frozen value (`frozen`).
//! Each part is encoded like a value that has only the part's elements: bytes of a string, nodes of a stream, fields or
//! members.

use super::blob::Blob;
use super::compact;
use super::compact_zset;
use super::database::Database;
use super::frozen::{FrozenKey, part_has_space, part_header};
use super::layout::{CHUNK_FULL_BYTES, RECORD_MIN_BYTES, VERSION, VERSION_KEYS, push_section, split_record};
use super::originals::Originals;
use super::paged::FLAT_MAX;
use super::parts::Position;
use super::record::{FORM_BYTES, FORM_COMPACT, FORM_INT, FORM_LARGE, FORM_LIST, FORM_MASK, FORM_SET, FORM_ZSET};
use super::sharing::Counted;
use super::slot_table::SlotTable;
use super::{Databases, database_mut, list_view, small_set};
use crate::codec::Reader;
use crate::storage::object_codec::corrupt;
use crate::storage::{Address, StorageResult};
use crate::types::slot::slot_of;
use crate::types::{Db, SLOT_COUNT, Slot};

/// The work of freezing a large value (`frozen`), expressed as a number of bytes written.
const FROZEN_BYTES: usize = CHUNK_FULL_BYTES;

/// An item of a snapshot's output.
pub(super) enum Piece {
    Chunk(Vec<u8>, Counted),
    /// A large value that has yet to be serialized into chunks.
    Frozen(FrozenKey),
}

impl Piece {
    /// Returns the chunks. Those of a frozen value are serialized lazily.
    pub(super) fn into_chunks(self) -> impl Iterator<Item = Vec<u8>> {
        let (chunk, frozen) = match self {
            Self::Chunk(chunk, _counted) => (Some(chunk), None),
            Self::Frozen(frozen) => (None, Some(frozen)),
        };
        chunk.into_iter().chain(frozen.into_iter().flatten())
    }
}

/// Returns whether the chunk's value continues in the next chunk.
pub(super) fn is_unfinished(chunk: &[u8]) -> bool {
    Position::read(&mut Reader::new(chunk, "snapshot chunk")).is_ok_and(Position::is_unfinished)
}

#[derive(Default)]
pub(super) struct ChunkWriter {
    full: Vec<Piece>,
    open: Vec<u8>,
}

impl ChunkWriter {
    /// Writes a slot's next keys, as of the start of the snapshot, up to the end of a chunk. Returns the bytes written,
    /// plus `FROZEN_BYTES` if a value was frozen.
    pub(super) fn write_keys(
        &mut self,
        (db, slot): (Db, Slot),
        table: Option<&SlotTable>,
        originals: &mut Originals,
    ) -> usize {
        // A slot with many keys gets its own chunks, whose headers let the loader preallocate the slot's index.
        let (before, is_part) = (originals.given, originals.len > FLAT_MAX);
        if is_part {
            self.close();
        } else if self.open.is_empty() {
            self.open.push(VERSION);
        }
        let start = self.open.len();
        let count_at = push_section(&mut self.open, db, slot, 0);
        let (count, frozen) =
            originals.take(table, &mut self.open, |count, bytes| count == 0 || part_has_space(count, bytes));
        self.open[count_at..count_at + 4].copy_from_slice(&(count as u32).to_le_bytes());
        let written = self.open.len() - start;
        if count == 0 {
            self.open.truncate(if start > 1 { start } else { 0 });
        } else if is_part {
            self.open.splice(..0, part_header(VERSION_KEYS, before, originals.len - before - count));
        }
        if let Some((blob, value)) = frozen {
            self.close();
            self.full.push(Piece::Frozen(FrozenKey::new((db, slot), &blob, value)));
            return written + FROZEN_BYTES;
        }
        if is_part || self.open.len() >= CHUNK_FULL_BYTES {
            self.close();
            // More keys are likely to follow. Reserve extra room, so the record that fills the chunk fits too.
            self.open.reserve_exact(CHUNK_FULL_BYTES + CHUNK_FULL_BYTES / 4);
        }
        written
    }

    fn close(&mut self) {
        if !self.open.is_empty() {
            let chunk = std::mem::take(&mut self.open);
            let counted = Counted::new(chunk.capacity());
            self.full.push(Piece::Chunk(chunk, counted));
        }
    }

    /// Closes the open chunk and returns all output.
    pub(super) fn take(&mut self) -> Vec<Piece> {
        self.close();
        self.take_full()
    }

    /// Returns the completed output, and keeps the open chunk.
    pub(super) fn take_full(&mut self) -> Vec<Piece> {
        std::mem::take(&mut self.full)
    }
}

/// Adds the keys of a chunk to `databases`, in order. Fails with `Corrupt` if the chunk is malformed, or contains a key
/// that `admits` rejects or that already exists, unless the chunk continues that key's value. Fails with `TooNew` for
/// an unknown extension type. The keys before the error stay loaded.
pub(super) fn load(
    chunk: &[u8],
    clock: u32,
    databases: &mut Databases,
    admits: Option<&dyn Fn(Address<'_>) -> bool>,
) -> StorageResult<()> {
    let mut reader = Reader::new(chunk, "snapshot chunk");
    let position = Position::read(&mut reader)?;
    while reader.remaining() > 0 {
        let db = Db(reader.u16()?);
        let slot = Slot(reader.u16()?);
        let count = reader.u32()?;
        if slot.0 >= SLOT_COUNT || count == 0 || count as usize > reader.remaining() / RECORD_MIN_BYTES {
            return Err(corrupt(&reader, format_args!("{count} keys in slot {}", slot.0)));
        }
        let database = database_mut(databases, db);
        database.reserve(slot, count as usize);
        position.reserve_keys(database, slot, count as usize);
        for _ in 0..count {
            load_record(&mut reader, slot, clock, database, position, &|key| {
                admits.is_none_or(|admits| admits(Address::in_slot(db, slot, key)))
            })?;
        }
    }
    Ok(())
}

fn load_record(
    reader: &mut Reader<'_>,
    slot: Slot,
    clock: u32,
    database: &mut Database,
    position: Position,
    admits: &dyn Fn(&[u8]) -> bool,
) -> StorageResult<()> {
    let bytes = reader.sized()?;
    let (tag, key, payload) = split_record(bytes)?;
    if slot_of(key) != slot {
        return Err(corrupt(reader, format_args!("a key that does not belong to slot {}", slot.0)));
    }
    if !admits(key) {
        return Err(corrupt(reader, "unexpected key"));
    }
    if position.is_value_part() && !(tag & FORM_MASK == FORM_LARGE && payload.is_empty()) {
        return Err(corrupt(reader, "a partial value of a type that is never split"));
    }
    let large = match tag & FORM_MASK {
        FORM_BYTES => None,
        FORM_INT if payload.len() == size_of::<i64>() => None,
        FORM_COMPACT => {
            compact::verify(payload)?;
            None
        }
        FORM_LIST => {
            list_view::verify(payload)?;
            None
        }
        FORM_ZSET => {
            compact_zset::verify(payload)?;
            None
        }
        FORM_SET => {
            small_set::verify(payload)?;
            None
        }
        FORM_LARGE if payload.is_empty() => match position.load_value(reader, database, slot, key)? {
            None => return Ok(()),
            large => large,
        },
        form => return Err(corrupt(reader, format_args!("a value of type {form} and {} bytes", payload.len()))),
    };
    let is_new = database.load(slot, key, large, |index| match index {
        Some(index) => Blob::concat(&[bytes, &index.to_le_bytes()], clock),
        None => Blob::concat(&[bytes], clock),
    });
    if is_new { Ok(()) } else { Err(corrupt(reader, "duplicate key")) }
}

//! The on-disk format of rows.
//!
//! Integers are big-endian, so that they sort numerically; a `time` is an i64 with its sign bit flipped. `part` is the
//! piece of a row key that stands for a Redis key or field. It is the name itself or, for a name longer than
//! [`NAME_MAX_BYTES`], its first 400 bytes and its SHA-256; such a name is *digested*, and the row's value holds it in
//! full. This is needed because LMDB limits keys to 511 bytes, while Redis allows 512 MiB. A part of 432 bytes is
//! always digested, since a whole name has at most 400. RocksDB has no such limit, but uses the same format, so that
//! both engines share code and tests.
//!
//! ```text
//! row key                                                 row value
//! 'A'                                                     format u8, applied u64, next version u64, next physical u32,
//!                                                         from format 2 on: term u64
//! 'D' logical u16                                         physical u32, keys u64, keys with expiry u64
//! 'K' physical u32  slot u16  hash u32  part  (LSM)       a key, see below
//! 'K' physical u32  part  (B+ tree)                       a key, see below
//! 'S' physical u32  slot u16  hash u32  part  (B+ tree)   slot index: the full name if digested, else empty
//! 'J' number u64  (B+ tree)                               deferred rows of the slot index, see `btree::journal`
//! 'X' physical u32  expires_at time  part                 expiry index: the full name if digested, else empty
//! 'Y' physical u32  due at time  part                     like 'X', for hashes by their earliest field expiry
//! 'E' version u64   hash u32  part                        an element: [name length u32, name] if digested, the value
//! 'E' version u64   number u32                            a page of a long string, see `strings`
//! 'N' version u64   node u64                              a node of a collection's tree, see `counted_btree`
//! 'G' 0 version u64                                       garbage, a collection: elements u64
//! 'G' 1 physical u32                                      garbage, a database: the row key to resume at
//! 'G' 2 version u64  group u64                            garbage, a stream's group: empty
//! 'G' 3 version u64  id                                   garbage, a stream up to the ID: the row key to resume at
//! ```
//!
//! The value of a key's row:
//!
//! ```text
//! u8     bits 0-3: 0 string, 1 integer, 2 hash, 3 list, 4 set, 5 sorted set, 6 stream, 7 extension, 8 paged string,
//!        9 string in the value log
//!        bit 4: expires   bit 5: edited, so reported as raw   bit 6: left the compact encoding   bit 7: digested name
//! u8     the extension type's ID, only for an extension type
//! i64    expires_at, if bit 4 is set
//! u32 …  length and bytes of the full name, if bit 7 is set
//! …      string: its bytes    integer: i64    collection: version u64, elements u64, then depending on its kind:
//!        paged string: its length u64; the element count is the number of pages, including missing ones
//!        string in the value log: only the ID of its record u64, see `lsm::value_log`
//!        set: u8, 1 for an intset
//!        list, sorted set, stream: see `counted_btree`, `zsets` and `stream::format`
//!        hash that has had a field expiry: expiries u64, fields with an expiry u64, earliest expiry i64
//!        extension type: its head, unless that is long and stored as the element with the empty name; the other
//!        elements are its pages, named by their number as a u32
//! ```
//!
//! A hash stores its field expiries as elements under a separate version, `expiries`. The next version, `times`, orders
//! them by time:
//!
//! ```text
//! 'E' expiries u64  hash u32  part                               an element: expires_at i64
//! 'E' times u64     expires_at i64 with its sign flipped  part   the full name if digested, else empty
//! ```
//!
//! `hash` is the low 32 bits of the name's XXH3. It makes SCAN and HSCAN stateless: a cursor is a position in row
//! order, and names that share a position are returned in the same step.

use std::ops::Range;

use sha2::{Digest, Sha256};
use twox_hash::XxHash3_64;

use crate::storage::extension::registered;
use crate::storage::sets::SetEncoding;
use crate::storage::{Kind, StorageError, StorageResult};
use crate::types::extension::ExtensionId;
use crate::types::{Db, SLOT_COUNT, Slot, StreamId, UnixMs};

pub(super) const FORMAT_VERSION: u8 = 2;
/// The older format, whose state row has no term.
const FORMAT_WITHOUT_TERM: u8 = 1;
/// A name longer than this is *digested*: row keys hold only its prefix and its SHA-256.
pub(super) const NAME_MAX_BYTES: usize = 400;
const DIGEST_BYTES: usize = 32;
const DIGESTED_PART_BYTES: usize = NAME_MAX_BYTES + DIGEST_BYTES;
/// LMDB's limit on the length of a key.
pub(super) const ROW_KEY_MAX_BYTES: usize = 511;
/// Length of `'K' physical slot hash`.
const POSITION_HEADER_BYTES: usize = 11;
pub(super) const EXPIRY_HEADER_BYTES: usize = 13;
const ELEMENT_HEADER_BYTES: usize = 13;
const DATABASE_HEADER_BYTES: usize = 5;
const NODE_ROW_BYTES: usize = 17;
/// Length of the version and element count that start every collection's body.
pub(super) const COLLECTION_BYTES: usize = 16;
const GARBAGE_DATABASE: u8 = 1;
const GARBAGE_GROUP: u8 = 2;
const GARBAGE_TRIMMED: u8 = 3;
const GARBAGE_VERSION: u8 = 0;

// Leave room for one more byte, because a range may end at a row key with a zero appended.
const _: () = assert!(DIGESTED_PART_BYTES + EXPIRY_HEADER_BYTES < ROW_KEY_MAX_BYTES);

/// The key of the row that holds the engine's applied index and counters.
pub(super) const STATE_ROW: &[u8] = b"A";

/// The number under which a logical database's rows are stored. FLUSHDB assigns a new one, and SWAPDB exchanges two.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Physical(pub(super) u32);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyOrder {
    /// By slot and hash, which needs no separate slot index.
    Slot,
    /// Bytewise by key, with a separate slot index.
    Bytes,
}

pub(super) fn corrupt(what: &'static str, bytes: &[u8]) -> StorageError {
    // Leave out the bytes: they are user data, and the error reaches logs and other clients.
    StorageError::Corrupt { what, detail: format!("{} bytes that cannot be decoded", bytes.len()) }
}

/// Returns the hash that orders names within a slot or a collection.
pub(super) fn name_hash(name: &[u8]) -> u32 {
    XxHash3_64::oneshot(name) as u32
}

/// Returns whether a row key holds the name's prefix and digest instead of the whole name.
pub(super) fn is_digested(name: &[u8]) -> bool {
    name.len() > NAME_MAX_BYTES
}

pub(super) fn push_part(row: &mut Vec<u8>, name: &[u8]) {
    if is_digested(name) {
        row.extend_from_slice(&name[..NAME_MAX_BYTES]);
        row.extend_from_slice(&Sha256::digest(name));
    } else {
        row.extend_from_slice(name);
    }
}

pub(super) fn row_with(tag: u8, room: usize) -> Vec<u8> {
    let mut row = Vec::with_capacity(room + 1);
    row.push(tag);
    row
}

fn part_room(name: &[u8]) -> usize {
    name.len().min(DIGESTED_PART_BYTES)
}

/// A range of row keys, from `start` (inclusive) to `end` (exclusive).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RowRange {
    pub(super) start: Vec<u8>,
    pub(super) end: Vec<u8>,
}

impl RowRange {
    /// Returns the range of rows that start with `prefix`, which must not consist only of `0xff` bytes.
    pub(super) fn with_prefix(prefix: Vec<u8>) -> Self {
        let end = after_prefix(&prefix);
        Self { start: prefix, end }
    }

    pub(super) fn overlaps(&self, other: Range<&[u8]>) -> bool {
        self.start[..] < *other.end && *other.start < self.end[..]
    }

    pub(super) fn covers(&self, other: Range<&[u8]>) -> bool {
        self.start[..] <= *other.start && *other.end <= self.end[..]
    }
}

/// Returns the smallest row key that is greater than all keys with this prefix.
pub(super) fn after_prefix(prefix: &[u8]) -> Vec<u8> {
    let last = prefix.iter().rposition(|&byte| byte != 0xff).expect("a row starts with an ASCII tag");
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    end
}

/// Returns the smallest row key greater than `row`.
pub(super) fn after_row(row: &[u8]) -> Vec<u8> {
    let mut next = Vec::with_capacity(row.len() + 1);
    next.extend_from_slice(row);
    next.push(0);
    next
}

pub(super) fn be_u64(bytes: &[u8], what: &'static str) -> StorageResult<u64> {
    let head = bytes.first_chunk().ok_or_else(|| corrupt(what, bytes))?;
    Ok(u64::from_be_bytes(*head))
}

fn be_u32(bytes: &[u8], what: &'static str) -> StorageResult<u32> {
    let head = bytes.first_chunk().ok_or_else(|| corrupt(what, bytes))?;
    Ok(u32::from_be_bytes(*head))
}

/// Splits `[length u32, name]` off the front.
fn split_name<'r>(bytes: &'r [u8], what: &'static str) -> StorageResult<(&'r [u8], &'r [u8])> {
    let length = be_u32(bytes, what)? as usize;
    bytes[4..].split_at_checked(length).ok_or_else(|| corrupt(what, bytes))
}

fn push_name(value: &mut Vec<u8>, name: &[u8]) {
    let length = u32::try_from(name.len()).expect("the parser bounds names to 512 MiB");
    value.extend_from_slice(&length.to_be_bytes());
    value.extend_from_slice(name);
}

// ---- state and databases ----

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StateRow {
    pub(super) applied: u64,
    pub(super) next_version: u64,
    pub(super) next_physical: u32,
    /// The term of the last applied entry, or 0 if unknown.
    pub(super) term: u64,
}

impl StateRow {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut value = Vec::with_capacity(29);
        value.push(FORMAT_VERSION);
        value.extend_from_slice(&self.applied.to_be_bytes());
        value.extend_from_slice(&self.next_version.to_be_bytes());
        value.extend_from_slice(&self.next_physical.to_be_bytes());
        value.extend_from_slice(&self.term.to_be_bytes());
        value
    }

    pub(super) fn decode(value: &[u8]) -> StorageResult<Self> {
        const WHAT: &str = "state row";
        let term = match (value.first(), value.len()) {
            (Some(&FORMAT_VERSION), 29) => be_u64(&value[21..], WHAT)?,
            (Some(&FORMAT_WITHOUT_TERM), 21) => 0,
            _ => return Err(corrupt(WHAT, value)),
        };
        Ok(Self {
            applied: be_u64(&value[1..], WHAT)?,
            next_version: be_u64(&value[9..], WHAT)?,
            next_physical: be_u32(&value[17..], WHAT)?,
            term,
        })
    }
}

pub(super) fn database_rows() -> RowRange {
    RowRange::with_prefix(b"D".to_vec())
}

pub(super) fn database_row(db: Db) -> Vec<u8> {
    let mut row = row_with(b'D', 2);
    row.extend_from_slice(&db.0.to_be_bytes());
    row
}

pub(super) fn database_value(physical: Physical, len: u64, expires: u64) -> Vec<u8> {
    let mut value = Vec::with_capacity(20);
    value.extend_from_slice(&physical.0.to_be_bytes());
    value.extend_from_slice(&len.to_be_bytes());
    value.extend_from_slice(&expires.to_be_bytes());
    value
}

/// Decodes a database's row into its logical number, physical number, key count and count of keys with an expiry.
pub(super) fn decode_database(row: &[u8], value: &[u8]) -> StorageResult<(Db, Physical, u64, u64)> {
    const WHAT: &str = "database row";
    if row.len() != 3 || value.len() != 20 {
        return Err(corrupt(WHAT, row));
    }
    let db = Db(u16::from_be_bytes([row[1], row[2]]));
    Ok((db, Physical(be_u32(value, WHAT)?), be_u64(&value[4..], WHAT)?, be_u64(&value[12..], WHAT)?))
}

// ---- positions: the order of SCAN ----

/// A key's slot (14 bits) followed by its hash (32 bits).
pub(crate) type Position = u64;

pub(in crate::storage) const POSITION_COUNT: u64 = 1 << 46;

pub(in crate::storage) fn position_of(slot: Slot, key: &[u8]) -> Position {
    u64::from(slot.0) << 32 | u64::from(name_hash(key))
}

pub(super) fn slot_of_position(position: Position) -> Slot {
    Slot((position >> 32) as u16)
}

/// Returns the position ranges of the wanted slots, starting at `from`. Adjacent slots are merged into one range, which
/// needs only one seek.
pub(super) fn slot_runs(from: Position, is_wanted: impl Fn(Slot) -> bool) -> impl Iterator<Item = Range<Position>> {
    let mut next = slot_of_position(from).0;
    std::iter::from_fn(move || {
        let first = (next..SLOT_COUNT).find(|&slot| is_wanted(Slot(slot)))?;
        next = (first + 1..SLOT_COUNT).find(|&slot| !is_wanted(Slot(slot))).unwrap_or(SLOT_COUNT);
        Some(from.max(u64::from(first) << 32)..u64::from(next) << 32)
    })
}

fn tag_of_positions(order: KeyOrder) -> u8 {
    match order {
        KeyOrder::Slot => b'K',
        KeyOrder::Bytes => b'S',
    }
}

pub(super) fn push_physical(row: &mut Vec<u8>, physical: Physical) {
    row.extend_from_slice(&physical.0.to_be_bytes());
}

fn push_position(row: &mut Vec<u8>, position: Position) {
    row.extend_from_slice(&position.to_be_bytes()[2..]);
}

/// Returns the range of rows, in SCAN order, from `position` to the end of the database.
pub(super) fn rows_from_position(order: KeyOrder, physical: Physical, position: Position) -> RowRange {
    let mut start = row_with(tag_of_positions(order), POSITION_HEADER_BYTES);
    push_physical(&mut start, physical);
    let end = after_prefix(&start);
    push_position(&mut start, position);
    RowRange { start, end }
}

/// Splits a row key in SCAN order into its position and its `part` (the name, possibly in digested form).
pub(super) fn split_position(row: &[u8]) -> StorageResult<(Position, &[u8])> {
    if row.len() < POSITION_HEADER_BYTES {
        return Err(corrupt("slot row", row));
    }
    let mut position = [0; 8];
    position[2..].copy_from_slice(&row[5..POSITION_HEADER_BYTES]);
    Ok((u64::from_be_bytes(position), &row[POSITION_HEADER_BYTES..]))
}

pub(super) fn slot_row(physical: Physical, slot: Slot, key: &[u8]) -> Vec<u8> {
    positioned_row(b'S', physical, slot, key)
}

fn positioned_row(tag: u8, physical: Physical, slot: Slot, key: &[u8]) -> Vec<u8> {
    let mut row = row_with(tag, POSITION_HEADER_BYTES + part_room(key));
    push_physical(&mut row, physical);
    push_position(&mut row, position_of(slot, key));
    push_part(&mut row, key);
    row
}

/// Returns the value of an index row: the full name if it is digested, otherwise empty.
pub(super) fn index_value(name: &[u8]) -> Vec<u8> {
    if is_digested(name) { name.to_vec() } else { Vec::new() }
}

/// Returns the full name that an index row refers to.
pub(super) fn index_name<'r>(part: &'r [u8], value: &'r [u8]) -> &'r [u8] {
    if is_digested(part) { value } else { part }
}

// ---- keys ----

/// The rows of the keys of all databases.
pub(super) const KEY_ROWS: Range<&[u8]> = b"K"..b"L";

/// Returns the database of a key's row, or `None` for any other row.
#[inline]
pub(super) fn physical_of_key(row: &[u8]) -> Option<Physical> {
    Some(Physical(u32::from_be_bytes(*row.strip_prefix(KEY_ROWS.start)?.first_chunk()?)))
}

pub(super) fn key_row(order: KeyOrder, physical: Physical, slot: Slot, key: &[u8]) -> Vec<u8> {
    match order {
        KeyOrder::Slot => positioned_row(b'K', physical, slot, key),
        KeyOrder::Bytes => {
            let mut row = row_with(b'K', DATABASE_HEADER_BYTES + part_room(key));
            push_physical(&mut row, physical);
            push_part(&mut row, key);
            row
        }
    }
}

pub(super) fn key_prefix(physical: Physical) -> Vec<u8> {
    let mut row = row_with(b'K', DATABASE_HEADER_BYTES + NAME_MAX_BYTES);
    push_physical(&mut row, physical);
    row
}

/// Strips the header from the row key of a Redis key. The rest (`part`) is the name, possibly in digested form.
pub(super) fn key_part(order: KeyOrder, row: &[u8]) -> StorageResult<&[u8]> {
    let header = match order {
        KeyOrder::Slot => POSITION_HEADER_BYTES,
        KeyOrder::Bytes => DATABASE_HEADER_BYTES,
    };
    row.get(header..).ok_or_else(|| corrupt("key row", row))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    /// A string stored as bytes.
    Bytes,
    /// A string stored as an integer.
    Int,
    /// A long string whose pages are element rows.
    Paged,
    /// The stub of a string in an LSM engine's value log. Only a walk of attributes sees one.
    Logged,
    Hash,
    List,
    Set,
    Zset,
    Stream,
    Extension(ExtensionId),
}

impl Shape {
    pub(super) fn kind(self) -> Kind {
        match self {
            Self::Bytes | Self::Int | Self::Paged | Self::Logged => Kind::String,
            Self::Hash => Kind::Hash,
            Self::List => Kind::List,
            Self::Set => Kind::Set,
            Self::Zset => Kind::Zset,
            Self::Stream => Kind::Stream,
            Self::Extension(id) => Kind::Extension(id),
        }
    }

    /// Returns whether the value may have further rows, stored under a version.
    pub(super) fn is_collection(self) -> bool {
        !matches!(self, Self::Bytes | Self::Int | Self::Logged)
    }
}

const FLAG_EXPIRES: u8 = 1 << 4;
const FLAG_EDITED: u8 = 1 << 5;
const FLAG_BIG: u8 = 1 << 6;
const FLAG_DIGESTED: u8 = 1 << 7;

/// The decoded value of a key's row. Borrows the name and the body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Meta<'r> {
    pub(super) shape: Shape,
    pub(super) expires_at: Option<UnixMs>,
    /// The string was edited in place, so its encoding is `raw`.
    pub(super) edited: bool,
    /// The collection has left its compact encoding.
    pub(super) big: bool,
    /// The full name, if the row key holds it in digested form.
    pub(super) name: Option<&'r [u8]>,
    pub(super) body: &'r [u8],
}

impl<'r> Meta<'r> {
    /// Creates the metadata of a key with no expiry and no flags set.
    pub(super) fn new(shape: Shape, key: &'r [u8], body: &'r [u8]) -> Self {
        let name = is_digested(key).then_some(key);
        Self { shape, expires_at: None, edited: false, big: false, name, body }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut value = Vec::with_capacity(2 + 8 + 4 + self.name.map_or(0, <[u8]>::len) + self.body.len());
        let mut head = match self.shape {
            Shape::Bytes => 0,
            Shape::Int => 1,
            Shape::Hash => 2,
            Shape::List => 3,
            Shape::Set => 4,
            Shape::Zset => 5,
            Shape::Stream => 6,
            Shape::Extension(_) => 7,
            Shape::Paged => 8,
            Shape::Logged => 9,
        };
        for (set, flag) in [
            (self.expires_at.is_some(), FLAG_EXPIRES),
            (self.edited, FLAG_EDITED),
            (self.big, FLAG_BIG),
            (self.name.is_some(), FLAG_DIGESTED),
        ] {
            head |= if set { flag } else { 0 };
        }
        value.push(head);
        if let Shape::Extension(ExtensionId(id)) = self.shape {
            value.push(id);
        }
        if let Some(UnixMs(at)) = self.expires_at {
            value.extend_from_slice(&at.to_be_bytes());
        }
        if let Some(name) = self.name {
            push_name(&mut value, name);
        }
        value.extend_from_slice(self.body);
        value
    }

    pub(super) fn decode(value: &'r [u8]) -> StorageResult<Self> {
        const WHAT: &str = "key row";
        let (&head, mut rest) = value.split_first().ok_or_else(|| corrupt(WHAT, value))?;
        let shape = match head & 0x0f {
            0 => Shape::Bytes,
            1 => Shape::Int,
            2 => Shape::Hash,
            3 => Shape::List,
            4 => Shape::Set,
            5 => Shape::Zset,
            6 => Shape::Stream,
            7 => {
                let id = rest.split_off_first().ok_or_else(|| corrupt(WHAT, value))?;
                Shape::Extension(registered(ExtensionId(*id))?.identity.id)
            }
            8 => Shape::Paged,
            9 => Shape::Logged,
            _ => return Err(corrupt(WHAT, value)),
        };
        let mut expires_at = None;
        if head & FLAG_EXPIRES != 0 {
            expires_at = Some(UnixMs(be_u64(rest, WHAT)?.cast_signed()));
            rest = &rest[8..];
        }
        let mut name = None;
        if head & FLAG_DIGESTED != 0 {
            let (full, after) = split_name(rest, WHAT)?;
            name = Some(full);
            rest = after;
        }
        Ok(Self { shape, expires_at, edited: head & FLAG_EDITED != 0, big: head & FLAG_BIG != 0, name, body: rest })
    }

    /// Returns the full Redis key, given the `part` of its row key.
    pub(super) fn key<'k>(&self, part: &'k [u8]) -> &'k [u8]
    where
        'r: 'k,
    {
        self.name.unwrap_or(part)
    }

    pub(super) fn int(&self) -> StorageResult<i64> {
        Ok(be_u64(self.body, "integer string")?.cast_signed())
    }

    pub(super) fn logged_id(&self) -> Option<u64> {
        self.body.try_into().ok().filter(|_| self.shape == Shape::Logged).map(u64::from_be_bytes)
    }

    pub(super) fn set_encoding(&self) -> SetEncoding {
        match self.body.get(COLLECTION_BYTES) {
            _ if self.big => SetEncoding::Hashtable,
            Some(1) => SetEncoding::Intset,
            _ => SetEncoding::Listpack,
        }
    }

    pub(super) fn collection(&self) -> StorageResult<(u64, u64)> {
        const WHAT: &str = "collection";
        if self.body.len() < 16 {
            return Err(corrupt(WHAT, self.body));
        }
        Ok((be_u64(self.body, WHAT)?, be_u64(&self.body[8..], WHAT)?))
    }
}

/// Encodes the version and element count that start a collection's body.
pub(super) fn collection_body(version: u64, len: u64) -> [u8; 16] {
    let mut body = [0; 16];
    body[..8].copy_from_slice(&version.to_be_bytes());
    body[8..].copy_from_slice(&len.to_be_bytes());
    body
}

/// Parses `bytes` if they are the canonical decimal form of an `i64`.
pub(super) fn canonical_int(bytes: &[u8]) -> Option<i64> {
    let digits = bytes.strip_prefix(b"-").unwrap_or(bytes);
    let canonical = match digits {
        [b'0'] => digits.len() == bytes.len(),
        [b'1'..=b'9', ..] => digits.len() <= 19,
        _ => false,
    };
    if !canonical {
        return None;
    }
    std::str::from_utf8(bytes).ok()?.parse().ok()
}

// ---- expiry ----

/// Returns whether a row belongs to an expiry index. Such rows are only scanned, and never looked up.
#[inline]
pub(super) fn is_of_expiry_index(row: &[u8]) -> bool {
    matches!(row, [b'X' | b'Y', ..])
}

pub(super) fn expiry_prefix(physical: Physical) -> Vec<u8> {
    let mut row = row_with(b'X', EXPIRY_HEADER_BYTES);
    push_physical(&mut row, physical);
    row
}

/// Returns the prefix of the expiry index rows for the time `at`.
pub(super) fn expiry_start(physical: Physical, at: UnixMs) -> Vec<u8> {
    let mut row = expiry_prefix(physical);
    row.extend_from_slice(&(at.0.cast_unsigned() ^ 1 << 63).to_be_bytes());
    row
}

/// Appends a time with its sign bit flipped, so that byte order equals time order.
pub(super) fn push_time(row: &mut Vec<u8>, at: UnixMs) {
    row.extend_from_slice(&(at.0.cast_unsigned() ^ 1 << 63).to_be_bytes());
}

pub(super) fn expiry_row(physical: Physical, at: UnixMs, key: &[u8]) -> Vec<u8> {
    let mut row = expiry_start(physical, at);
    push_part(&mut row, key);
    row
}

/// Splits a row key of an expiry index into its time and its `part` (the name, possibly in digested form).
pub(super) fn split_expiry(row: &[u8]) -> StorageResult<(UnixMs, &[u8])> {
    const WHAT: &str = "expiry row";
    if row.len() < EXPIRY_HEADER_BYTES {
        return Err(corrupt(WHAT, row));
    }
    let at = be_u64(&row[DATABASE_HEADER_BYTES..], WHAT)? ^ 1 << 63;
    Ok((UnixMs(at.cast_signed()), &row[EXPIRY_HEADER_BYTES..]))
}

// ---- elements ----

pub(super) fn element_prefix(version: u64) -> Vec<u8> {
    let mut row = row_with(b'E', ELEMENT_HEADER_BYTES);
    row.extend_from_slice(&version.to_be_bytes());
    row
}

/// Returns the range of a collection's elements whose name hash is at least `hash`.
pub(super) fn elements_from(version: u64, hash: u32) -> RowRange {
    let mut start = element_prefix(version);
    let end = after_prefix(&start);
    start.extend_from_slice(&hash.to_be_bytes());
    RowRange { start, end }
}

pub(super) fn element_row(version: u64, name: &[u8]) -> Vec<u8> {
    let mut row = row_with(b'E', ELEMENT_HEADER_BYTES + part_room(name));
    row.extend_from_slice(&version.to_be_bytes());
    row.extend_from_slice(&name_hash(name).to_be_bytes());
    push_part(&mut row, name);
    row
}

pub(super) fn element_value(name: &[u8], value: &[u8]) -> Vec<u8> {
    if !is_digested(name) {
        return value.to_vec();
    }
    let mut bytes = Vec::with_capacity(4 + name.len() + value.len());
    push_name(&mut bytes, name);
    bytes.extend_from_slice(value);
    bytes
}

/// Decodes an element row into its name hash, name and value.
pub(super) fn decode_element<'r>(row: &'r [u8], bytes: &'r [u8]) -> StorageResult<(u32, &'r [u8], &'r [u8])> {
    const WHAT: &str = "element row";
    if row.len() < ELEMENT_HEADER_BYTES {
        return Err(corrupt(WHAT, row));
    }
    let hash = be_u32(&row[9..], WHAT)?;
    let part = &row[ELEMENT_HEADER_BYTES..];
    if is_digested(part) {
        let (name, value) = split_name(bytes, WHAT)?;
        Ok((hash, name, value))
    } else {
        Ok((hash, part, bytes))
    }
}

/// Returns the value in an element row, without the full name that precedes it if `name` is digested.
pub(super) fn element_body<'r>(name: &[u8], bytes: &'r [u8]) -> StorageResult<&'r [u8]> {
    if is_digested(name) { Ok(split_name(bytes, "element row")?.1) } else { Ok(bytes) }
}

pub(super) fn node_prefix(version: u64) -> Vec<u8> {
    let mut row = row_with(b'N', NODE_ROW_BYTES);
    row.extend_from_slice(&version.to_be_bytes());
    row
}

pub(super) fn node_row(version: u64, node: u64) -> Vec<u8> {
    let mut row = node_prefix(version);
    row.extend_from_slice(&node.to_be_bytes());
    row
}

// ---- garbage ----

/// Deleted data whose rows have not been swept yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Garbage {
    /// A collection, by version.
    Collection(u64),
    Database(Physical),
    /// A consumer group, by the stream's version and the group's ID.
    Group(u64, u64),
    /// A stream's entries and nodes up to an ID, by the stream's version.
    Trimmed(u64, StreamId),
}

impl Garbage {
    pub(super) fn row(self) -> Vec<u8> {
        let mut row = row_with(b'G', 9);
        match self {
            Self::Collection(version) => {
                row.push(GARBAGE_VERSION);
                row.extend_from_slice(&version.to_be_bytes());
            }
            Self::Database(physical) => {
                row.push(GARBAGE_DATABASE);
                push_physical(&mut row, physical);
            }
            Self::Group(version, group) => {
                row.push(GARBAGE_GROUP);
                row.extend_from_slice(&version.to_be_bytes());
                row.extend_from_slice(&group.to_be_bytes());
            }
            Self::Trimmed(version, last) => {
                row.push(GARBAGE_TRIMMED);
                row.extend_from_slice(&version.to_be_bytes());
                row.extend_from_slice(&last.to_bytes());
            }
        }
        row
    }

    pub(super) fn decode(row: &[u8]) -> StorageResult<Self> {
        const WHAT: &str = "garbage row";
        match (row.get(1), row.len()) {
            (Some(&GARBAGE_VERSION), 10) => Ok(Self::Collection(be_u64(&row[2..], WHAT)?)),
            (Some(&GARBAGE_DATABASE), 6) => Ok(Self::Database(Physical(be_u32(&row[2..], WHAT)?))),
            (Some(&GARBAGE_GROUP), 18) => Ok(Self::Group(be_u64(&row[2..], WHAT)?, be_u64(&row[10..], WHAT)?)),
            (Some(&GARBAGE_TRIMMED), 26) => {
                let last = StreamId::new(be_u64(&row[10..], WHAT)?, be_u64(&row[18..], WHAT)?);
                Ok(Self::Trimmed(be_u64(&row[2..], WHAT)?, last))
            }
            _ => Err(corrupt(WHAT, row)),
        }
    }
}

/// The garbage rows of all flushed databases.
pub(super) const DATABASE_GARBAGE_ROWS: Range<&[u8]> = &[b'G', GARBAGE_DATABASE]..&[b'G', GARBAGE_DATABASE + 1];

/// Greater than the key of every garbage row.
pub(super) const GARBAGE_END: &[u8] = b"H";

pub(super) fn garbage_rows() -> RowRange {
    RowRange { start: b"G".to_vec(), end: GARBAGE_END.to_vec() }
}

pub(super) fn decode_garbage_len(value: &[u8]) -> StorageResult<u64> {
    be_u64(value, "garbage row")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_numbers_are_integers() {
        for (text, number) in [
            ("0", Some(0)),
            ("-1", Some(-1)),
            ("9223372036854775807", Some(i64::MAX)),
            ("-9223372036854775808", Some(i64::MIN)),
            ("9223372036854775808", None),
            ("", None),
            ("-", None),
            ("-0", None),
            ("00", None),
            ("01", None),
            ("+1", None),
            (" 1", None),
            ("1.0", None),
            ("12345678901234567890", None),
        ] {
            assert_eq!(canonical_int(text.as_bytes()), number, "{text:?}");
        }
    }

    #[test]
    fn key_rows_round_trip() {
        let long = vec![b'k'; 1000];
        for key in [&b"key"[..], b"", &long] {
            let mut meta = Meta::new(Shape::Bytes, key, b"value");
            for expires_at in [None, Some(UnixMs(-5)), Some(UnixMs(i64::MAX))] {
                meta.expires_at = expires_at;
                meta.edited = !meta.edited;
                let value = meta.encode();
                assert_eq!(Meta::decode(&value).unwrap(), meta);
                for order in [KeyOrder::Slot, KeyOrder::Bytes] {
                    let row = key_row(order, Physical(7), Slot(3), key);
                    assert!(row.len() < ROW_KEY_MAX_BYTES);
                    assert_eq!(meta.key(key_part(order, &row).unwrap()), key);
                }
            }
        }
    }

    #[test]
    fn damaged_values_are_errors() {
        assert!(Meta::decode(b"").is_err());
        assert!(Meta::decode(&[0x0f]).is_err());
        assert!(Meta::decode(&[FLAG_EXPIRES, 1]).is_err());
        assert!(Meta::decode(&[FLAG_DIGESTED, 0, 0, 0, 9, 1]).is_err());
        assert!(StateRow::decode(b"x").is_err());
        // A state row in format 1.
        let old = b"\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x04\0\0\0\x05";
        let read = StateRow::decode(old).unwrap();
        assert_eq!((read.applied, read.next_version, read.next_physical, read.term), (2, 4, 5, 0));
        let new = StateRow { term: 7, ..read };
        assert_eq!(StateRow::decode(&new.encode()).unwrap().term, 7);
        assert!(Garbage::decode(b"G").is_err());
    }

    #[test]
    fn expiry_rows_sort_by_time() {
        let times = [i64::MIN, -1, 0, 1, i64::MAX].map(|at| expiry_row(Physical(1), UnixMs(at), b"k"));
        assert!(times.is_sorted());
        assert_eq!(split_expiry(&times[1]).unwrap(), (UnixMs(-1), &b"k"[..]));
    }

    #[test]
    fn long_names_keep_their_prefix_and_stay_distinct() {
        let a = element_row(1, &[b'f'; 401]);
        let b = element_row(1, &[b'f'; 402]);
        assert_ne!(a, b);
        assert!(a.len() < ROW_KEY_MAX_BYTES);
        let value = element_value(&[b'f'; 401], b"v");
        let (_, name, body) = decode_element(&a, &value).unwrap();
        assert_eq!((name, body), (&[b'f'; 401][..], &b"v"[..]));
    }

    #[test]
    fn ranges_end_behind_their_prefix() {
        assert_eq!(after_prefix(&[b'E', 0xff, 0xff]), [b'F']);
        assert_eq!(after_prefix(&[b'E', 1]), [b'E', 2]);
        let range = rows_from_position(KeyOrder::Bytes, Physical(0xff), POSITION_COUNT - 1);
        assert!(range.start < range.end);
        assert!(slot_row(Physical(0xff), Slot(16383), b"zz") < range.end);
    }
}

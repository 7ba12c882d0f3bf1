//! The value log's files and rows. Integers are big-endian.
//!
//! ```text
//! file NUMBER.values := record* | index, once the file is sealed
//! record := CRC-32 of the rest: u32 | ID - the file's first ID: u32 | payload length: u32 | row key length: u16
//!           | compressed: u8 | row key | payload
//! index  := a record without a row key, whose payload is: dictionary length: u16 | dictionary | block*
//! block  := ID of its first record - the file's first ID: u32 | offset of that record: u32
//!
//! row key                   row value
//! ff ff ff ff NUMBER: u64   first ID: u64 | ID after the last: u64 | records: u32 | bytes of the records: u32
//!                           | bytes of the index, 0 until the file is sealed: u32 | bytes saved by compression: u64
//! ```
//!
//! A payload is the whole value of a key's row. A compressed one is its length as a little-endian u32 and an LZ4 block,
//! which may refer to the file's dictionary. The dictionary is made of the first [`DICTIONARY_PIECE_BYTES`] of the
//! file's first values, so that a short value is compressed as well as among its neighbours in a RocksDB block.
//!
//! The rows of the files sort after all rows of the engine, so no walk and no deleted range reaches them.

use std::borrow::Cow;

use crate::storage::rows::format::{Meta, Shape, physical_of_key};

pub(super) const HEADER_BYTES: usize = 15;
/// A block ends at this size, and a longer record has a block of its own.
pub(super) const BLOCK_BYTES: usize = 4096;
pub(super) const DICTIONARY_BYTES: usize = 2048;
pub(super) const DICTIONARY_PIECE_BYTES: usize = 1024;
pub(super) const FILE_ROWS: [u8; 4] = [0xff; 4];
const SUFFIX: &str = ".values";

/// Returns the value that stands in the tree for a string with this ID.
pub(super) fn stub(meta: Meta<'_>, id: u64) -> Vec<u8> {
    Meta { shape: Shape::Logged, body: &id.to_be_bytes(), ..meta }.encode()
}

/// Returns the ID in a row that is a stub.
#[inline]
pub(in crate::storage::rows::lsm) fn logged_id(row: &[u8], value: &[u8]) -> Option<u64> {
    physical_of_key(row)?;
    Meta::decode(value).ok()?.logged_id()
}

pub(super) fn file_name(number: u64) -> String {
    format!("{number:06}{SUFFIX}")
}

pub(super) fn number_of_name(name: &str) -> Option<u64> {
    name.strip_suffix(SUFFIX)?.parse().ok().filter(|&number| file_name(number) == name)
}

pub(super) fn file_row(number: u64) -> Vec<u8> {
    [&FILE_ROWS[..], &number.to_be_bytes()].concat()
}

pub(super) fn number_of_row(row: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(row.strip_prefix(&FILE_ROWS)?.try_into().ok()?))
}

/// The value of a file's row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::storage::rows::lsm) struct Extent {
    pub(in crate::storage::rows::lsm) first_id: u64,
    pub(in crate::storage::rows::lsm) end_id: u64,
    pub(in crate::storage::rows::lsm) records: u32,
    pub(in crate::storage::rows::lsm) record_bytes: u32,
    pub(super) index_bytes: u32,
    pub(super) saved_bytes: u64,
}

impl Extent {
    pub(super) fn empty(first_id: u64) -> Self {
        Self { first_id, end_id: first_id, ..Self::default() }
    }

    pub(in crate::storage::rows::lsm) fn is_sealed(&self) -> bool {
        self.index_bytes > 0
    }

    pub(in crate::storage::rows::lsm) fn bytes(&self) -> u64 {
        u64::from(self.record_bytes) + u64::from(self.index_bytes)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let ids = [self.first_id, self.end_id].map(u64::to_be_bytes);
        let counts = [self.records, self.record_bytes, self.index_bytes].map(u32::to_be_bytes);
        [ids.as_flattened(), counts.as_flattened(), &self.saved_bytes.to_be_bytes()].concat()
    }

    pub(super) fn decode(mut value: &[u8]) -> Option<Self> {
        let extent = Self {
            first_id: u64::from_be_bytes(take(&mut value)?),
            end_id: u64::from_be_bytes(take(&mut value)?),
            records: u32::from_be_bytes(take(&mut value)?),
            record_bytes: u32::from_be_bytes(take(&mut value)?),
            index_bytes: u32::from_be_bytes(take(&mut value)?),
            saved_bytes: u64::from_be_bytes(take(&mut value)?),
        };
        value.is_empty().then_some(extent)
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}

#[derive(Clone, Copy)]
pub(super) struct Header {
    pub(super) checksum: u32,
    /// Relative to the file's first ID.
    pub(super) id: u32,
    pub(super) payload_bytes: usize,
    pub(super) row_bytes: usize,
    pub(super) is_compressed: bool,
}

impl Header {
    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        Some(Self {
            checksum: u32::from_be_bytes(take(&mut bytes)?),
            id: u32::from_be_bytes(take(&mut bytes)?),
            payload_bytes: u32::from_be_bytes(take(&mut bytes)?) as usize,
            row_bytes: u16::from_be_bytes(take(&mut bytes)?).into(),
            is_compressed: take(&mut bytes)? != [0],
        })
    }

    pub(super) fn record_bytes(&self) -> usize {
        HEADER_BYTES + self.row_bytes + self.payload_bytes
    }
}

pub(super) fn push_record(out: &mut Vec<u8>, id: u32, row: &[u8], payload: &[u8], is_compressed: bool) {
    let start = out.len();
    out.extend_from_slice([0, id, payload.len() as u32].map(u32::to_be_bytes).as_flattened());
    out.extend_from_slice(&(row.len() as u16).to_be_bytes());
    out.push(is_compressed.into());
    out.extend_from_slice(row);
    out.extend_from_slice(payload);
    let checksum = crc32fast::hash(&out[start + 4..]);
    out[start..start + 4].copy_from_slice(&checksum.to_be_bytes());
}

/// A record whose checksum has not been verified.
pub(super) struct Record<'b> {
    pub(super) header: Header,
    pub(super) row: &'b [u8],
    /// Starts with the record, but may end before its payload does.
    bytes: &'b [u8],
}

impl<'b> Record<'b> {
    /// Iterates over the records that start in `bytes`, as far as their row keys are there.
    pub(super) fn all_in(mut bytes: &'b [u8]) -> impl Iterator<Item = Self> {
        std::iter::from_fn(move || {
            let header = Header::decode(bytes)?;
            let record = Self { header, row: bytes[HEADER_BYTES..].get(..header.row_bytes)?, bytes };
            bytes = bytes.get(header.record_bytes()..).unwrap_or_default();
            Some(record)
        })
    }

    /// Returns `None` if the record is corrupt.
    pub(super) fn payload(&self) -> Option<Payload<'b>> {
        let whole = self.bytes.get(..self.header.record_bytes())?;
        let (bytes, is_compressed) = (&whole[HEADER_BYTES + self.row.len()..], self.header.is_compressed);
        (crc32fast::hash(&whole[4..]) == self.header.checksum).then_some(Payload { bytes, is_compressed })
    }
}

#[derive(Clone, Copy)]
pub(super) struct Payload<'b> {
    bytes: &'b [u8],
    is_compressed: bool,
}

impl<'b> Payload<'b> {
    pub(super) fn value(self, dictionary: &[u8]) -> Option<Cow<'b, [u8]>> {
        if self.is_compressed {
            lz4_flex::block::decompress_size_prepended_with_dict(self.bytes, dictionary).ok().map(Cow::Owned)
        } else {
            Some(Cow::Borrowed(self.bytes))
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Block {
    pub(super) id: u32,
    pub(super) offset: u32,
}

pub(super) fn encode_index(dictionary: &[u8], blocks: impl Iterator<Item = Block>) -> Vec<u8> {
    let mut payload = [&(dictionary.len() as u16).to_be_bytes()[..], dictionary].concat();
    payload.extend(blocks.flat_map(|block| [block.id, block.offset]).flat_map(u32::to_be_bytes));
    payload
}

pub(super) fn decode_index(mut payload: &[u8]) -> Option<(&[u8], Vec<Block>)> {
    let dictionary_bytes = usize::from(u16::from_be_bytes(take(&mut payload)?));
    let dictionary = payload.split_off(..dictionary_bytes)?;
    let (pairs, []) = payload.as_chunks::<8>() else { return None };
    let block = |pair: u64| Block { id: (pair >> 32) as u32, offset: pair as u32 };
    Some((dictionary, pairs.iter().map(|pair| block(u64::from_be_bytes(*pair))).collect()))
}

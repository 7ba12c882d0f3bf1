//! Encodes and decodes section headers and large values, in the format that `chunk` documents.

use super::blob::Blob;
use super::dense::prefetched;
use super::extension_value::ExtensionValue;
use super::fields::LargeHash;
use super::packed;
use super::quicklist::Quicklist;
use super::record::{EDITED, EXPIRES, FORM_BYTES, FORM_MASK};
use super::set_members::LargeSet;
use super::slot_table::Large;
use super::sorted::LargeZset;
use super::stream::MemoryStream;
use crate::codec::{Reader, push_sized, push_varint};
use crate::storage::StorageResult;
use crate::storage::extension::{ExtensionObject, push_head, read_head};
use crate::storage::object_codec::corrupt;
use crate::types::{Db, Slot};

pub(super) const VERSION: u8 = 1;
pub(super) const VERSION_PART: u8 = 2;
pub(super) const VERSION_LAST_PART: u8 = 3;
pub(super) const VERSION_VALUE: u8 = 4;
pub(super) const VERSION_KEYS: u8 = 5;
pub(super) const LARGE_STRING: u8 = 0;
const LARGE_HASH: u8 = 1;
pub(super) const LARGE_LIST: u8 = 2;
pub(super) const LARGE_ZSET: u8 = 4;
pub(super) const LARGE_STREAM: u8 = 5;
pub(super) const LARGE_SET: u8 = 3;
pub(super) const LARGE_EXTENSION: u8 = 6;
const LARGE_SMALL_HASH: u8 = 8;

/// A chunk is closed when it reaches this length.
pub(super) const CHUNK_FULL_BYTES: usize = 256 * 1024;
/// Minimum encoded size of a record: its length, its tag, and the key's length.
pub(super) const RECORD_MIN_BYTES: usize = 3;
/// Size of the large-value index at the end of a record.
const LARGE_INDEX_BYTES: usize = size_of::<u32>();

/// Writes a section header and returns the offset of its count.
pub(super) fn push_section(out: &mut Vec<u8>, db: Db, slot: Slot, count: u32) -> usize {
    out.extend_from_slice(&db.0.to_le_bytes());
    out.extend_from_slice(&slot.0.to_le_bytes());
    out.extend_from_slice(&count.to_le_bytes());
    out.len() - size_of::<u32>()
}

/// Returns the type byte of a large hash.
pub(super) fn kind_of_hash(hash: &LargeHash) -> u8 {
    if hash.is_small() { LARGE_SMALL_HASH } else { LARGE_HASH }
}

/// Writes a record of the form LARGE, without its payload.
pub(super) fn push_large_head(out: &mut Vec<u8>, blob: &Blob) {
    let bytes = blob.bytes();
    push_sized(out, &bytes[..bytes.len() - LARGE_INDEX_BYTES]);
}

pub(super) fn write_large(out: &mut Vec<u8>, value: &Large) {
    match value {
        Large::String(value) => {
            out.push(LARGE_STRING);
            push_sized(out, value);
        }
        Large::Hash(hash) => {
            out.push(kind_of_hash(hash));
            push_varint(out, hash.len() as u64);
            for field in prefetched(hash.records()) {
                push_sized(out, field.bytes());
            }
        }
        Large::List(list) => {
            out.push(LARGE_LIST);
            push_varint(out, list.chunk_count() as u64);
            list.packed_chunks().for_each(|packed| push_sized(out, packed));
        }
        Large::Zset(zset) => {
            out.push(LARGE_ZSET);
            push_varint(out, zset.len() as u64);
            for (score, member) in zset.unordered() {
                push_sized(out, member);
                out.extend_from_slice(&score.to_le_bytes());
            }
        }
        Large::Stream(stream) => {
            out.push(LARGE_STREAM);
            stream.write(out);
        }
        Large::Extension(ExtensionValue { head, pages }) => {
            out.push(LARGE_EXTENSION);
            push_varint(out, value.elements() as u64);
            push_head(out, &***head);
            pages.0.iter().flat_map(|hash| prefetched(hash.records())).for_each(|page| push_sized(out, page.bytes()));
        }
        Large::Set(set) => {
            out.push(LARGE_SET);
            push_varint(out, set.len() as u64);
            for member in prefetched(set.records()) {
                push_sized(out, member.bytes());
            }
        }
    }
}

/// Splits an untrusted record into tag, key and payload.
pub(super) fn split_record(bytes: &[u8]) -> StorageResult<(u8, &[u8], &[u8])> {
    let mut reader = Reader::new(bytes, "snapshot record");
    let tag = reader.u8()?;
    let edited_of_other_form = tag & EDITED != 0 && tag & FORM_MASK != FORM_BYTES;
    if tag & !(FORM_MASK | EDITED | EXPIRES) != 0 || edited_of_other_form {
        return Err(corrupt(&reader, format_args!("tag {tag:#04x}")));
    }
    if tag & EXPIRES != 0 {
        reader.array::<8>()?;
    }
    let key = reader.sized()?;
    let payload = reader.take_rest();
    Ok((tag, key, payload))
}

pub(super) fn load_large(reader: &mut Reader<'_>) -> StorageResult<Large> {
    match reader.u8()? {
        LARGE_STRING => Ok(Large::string(reader.sized()?.to_vec())),
        kind @ (LARGE_HASH | LARGE_SMALL_HASH) => {
            let count = read_count(reader)?;
            let mut hash = LargeHash::with_capacity(count);
            load_fields(reader, &mut hash, count)?;
            if kind == LARGE_SMALL_HASH {
                hash.make_small();
            }
            Ok(Large::Hash(Box::new(hash)))
        }
        LARGE_LIST => {
            let count = read_count(reader)?;
            let mut list = Quicklist::new();
            for _ in 0..count {
                let chunk = reader.sized()?;
                let elements = packed::verify(chunk)?;
                if elements == 0 {
                    return Err(corrupt(reader, "a chunk without elements"));
                }
                list.load(chunk, elements);
            }
            Ok(Large::List(Box::new(list)))
        }
        LARGE_ZSET => load_zset(reader).map(|zset| Large::Zset(Box::new(zset))),
        LARGE_STREAM => Ok(Large::Stream(Box::new(MemoryStream::read(reader)?))),
        LARGE_EXTENSION => {
            let pages = read_count(reader)? - 1;
            let mut value = ExtensionValue::new(ExtensionObject::new(read_head(reader)?));
            if pages > 0 {
                load_fields(reader, value.pages.fields_mut(), pages)?;
            }
            Ok(Large::Extension(value))
        }
        LARGE_SET => {
            let count = read_count(reader)?;
            let mut set = LargeSet::with_capacity(count);
            load_members(reader, &mut set, count)?;
            Ok(Large::Set(Box::new(set)))
        }
        kind => Err(corrupt(reader, format_args!("a large value of kind {kind}"))),
    }
}

/// Reads a collection's element count. Rejects 0, and counts that the remaining bytes cannot hold.
pub(super) fn read_count(reader: &mut Reader<'_>) -> StorageResult<usize> {
    let count = reader.varint()?;
    if count == 0 || count > (reader.remaining() / RECORD_MIN_BYTES) as u64 {
        return Err(corrupt(reader, format_args!("a value of {count} elements")));
    }
    Ok(count as usize)
}

pub(super) fn load_fields(reader: &mut Reader<'_>, hash: &mut LargeHash, count: usize) -> StorageResult<()> {
    for _ in 0..count {
        let bytes = reader.sized()?;
        let (tag, ..) = split_record(bytes)?;
        if tag & !EXPIRES != FORM_BYTES {
            return Err(corrupt(reader, format_args!("a field with tag {tag:#04x}")));
        }
        if !hash.load(Blob::concat(&[bytes], 0)) {
            return Err(corrupt(reader, "duplicate field"));
        }
    }
    Ok(())
}

pub(super) fn read_scored<'a>(reader: &mut Reader<'a>) -> StorageResult<(f64, &'a [u8])> {
    let member = reader.sized()?;
    let score = f64::from_le_bytes(reader.array()?);
    if score.is_nan() {
        return Err(corrupt(reader, "a score that is not a number"));
    }
    Ok((score, member))
}

fn load_zset(reader: &mut Reader<'_>) -> StorageResult<LargeZset> {
    let count = read_count(reader)?;
    let members = (0..count).map(|_| read_scored(reader)).collect::<StorageResult<Vec<_>>>()?;
    LargeZset::from_unordered(members.into_iter()).ok_or_else(|| corrupt(reader, "duplicate member"))
}

pub(super) fn load_members(reader: &mut Reader<'_>, set: &mut LargeSet, count: usize) -> StorageResult<()> {
    for _ in 0..count {
        let bytes = reader.sized()?;
        let (tag, _, payload) = split_record(bytes)?;
        if tag != FORM_BYTES || !payload.is_empty() {
            return Err(corrupt(reader, format_args!("a member with tag {tag:#04x}")));
        }
        if !set.load(Blob::concat(&[bytes], 0)) {
            return Err(corrupt(reader, "duplicate member"));
        }
    }
    Ok(())
}

//! Loads values and slots that span several chunks.
//!
//! Between two parts, a value is an ordinary value with the elements loaded so far. So it can be snapshotted or
//! removed, and loading can continue after a restart. Except in a list, each part states how many elements follow, so
//! the first part can reserve capacity for all of them, which avoids repeated rehashing. Later parts request that
//! capacity again, because a restart loses it.

use super::database::Database;
use super::dense::hash_of;
use super::layout::{
    LARGE_EXTENSION, LARGE_SET, LARGE_STRING, LARGE_ZSET, VERSION, VERSION_KEYS, VERSION_LAST_PART, VERSION_PART,
    VERSION_VALUE, kind_of_hash, load_fields, load_large, load_members, read_count, read_scored,
};
use super::record::Payload;
use super::slot_table::Large;
use crate::codec::Reader;
use crate::storage::StorageResult;
use crate::storage::object_codec::corrupt;
use crate::types::Slot;

/// Maximum number of elements or keys to preallocate, so that a corrupt count cannot exhaust memory.
const PREALLOCATE_MAX_ITEMS: usize = 1 << 26;
/// Maximum number of bytes to preallocate for a string.
const PREALLOCATE_MAX_BYTES: usize = 512 << 20;

/// How a chunk relates to its neighbours.
#[derive(Clone, Copy)]
pub(super) enum Position {
    /// Whole keys.
    Alone,
    /// A part of a list.
    InList { is_last: bool },
    /// A part of any other value, with the number of elements before and after the part.
    InValue { before: usize, after: usize },
    /// Some whole keys of a slot, with the number of keys before and after them.
    InSlot { before: usize, after: usize },
}

impl Position {
    pub(super) fn read(reader: &mut Reader<'_>) -> StorageResult<Self> {
        Ok(match reader.u8()? {
            VERSION => Self::Alone,
            VERSION_PART => Self::InList { is_last: false },
            VERSION_LAST_PART => Self::InList { is_last: true },
            VERSION_VALUE => Self::InValue { before: reader.varint()? as usize, after: reader.varint()? as usize },
            VERSION_KEYS => Self::InSlot { before: reader.varint()? as usize, after: reader.varint()? as usize },
            version => return Err(corrupt(reader, format_args!("version {version}"))),
        })
    }

    pub(super) fn is_value_part(self) -> bool {
        matches!(self, Self::InList { .. } | Self::InValue { .. })
    }

    pub(super) fn is_unfinished(self) -> bool {
        matches!(self, Self::InList { is_last: false } | Self::InValue { after: 1.., .. })
    }

    /// Reserves capacity for a section's `count` keys and all that follow. Does nothing unless the slot has as many
    /// keys as precede the section, because an engine that loads just one chunk needs no room for the rest.
    pub(super) fn reserve_keys(self, database: &mut Database, slot: Slot, count: usize) {
        if let Self::InSlot { before, after } = self
            && database.slot(slot).is_some_and(|table| table.table.len() == before)
        {
            database.reserve_more(slot, count + after.min(PREALLOCATE_MAX_ITEMS));
        }
    }

    /// Reads the large value that follows a record. Returns `None` if it was a later part, which is appended to the
    /// existing value.
    ///
    /// # Errors
    /// `Corrupt` if the value is malformed, or a part does not continue the existing value. A missing or repeated part
    /// of a list is not detected here. The elements before the error may stay loaded.
    pub(super) fn load_value(
        self,
        reader: &mut Reader<'_>,
        database: &mut Database,
        slot: Slot,
        key: &[u8],
    ) -> StorageResult<Option<Large>> {
        let found = if self.is_value_part() { database.find(slot, hash_of(key), key) } else { None };
        let Some(position) = found else { return self.begin_value(reader).map(Some) };
        let Payload::Large(index) = database.record(slot, position).payload() else {
            return Err(corrupt(reader, "a part whose key has another value"));
        };
        database.change_large_untouched(slot, position, index, |value, _| self.extend_value(reader, value))?;
        Ok(None)
    }

    fn begin_value(self, reader: &mut Reader<'_>) -> StorageResult<Large> {
        let mut value = load_large(reader)?;
        match (self, matches!(value, Large::List(_))) {
            (Self::Alone | Self::InSlot { .. }, _) | (Self::InList { .. }, true) => {}
            (Self::InValue { before: 0, after }, false) => reserve(&mut value, after),
            _ => return Err(corrupt(reader, "a part that cannot begin a value")),
        }
        Ok(value)
    }

    fn extend_value(self, reader: &mut Reader<'_>, value: &mut Large) -> StorageResult<()> {
        let follows = match (self, &mut *value) {
            (Self::InList { .. }, Large::List(list)) => match load_large(reader)? {
                Large::List(part) => {
                    list.extend(*part);
                    true
                }
                _ => false,
            },
            (Self::InValue { before, after }, value) if before == value.elements() && before > 0 => {
                add_elements(reader, value, after)?
            }
            _ => false,
        };
        if follows { Ok(()) } else { Err(corrupt(reader, "a part that does not continue its key's value")) }
    }
}

/// Reserves capacity for `elements` more elements, within the preallocation limits.
fn reserve(value: &mut Large, elements: usize) {
    let items = elements.min(PREALLOCATE_MAX_ITEMS);
    match value {
        Large::String(_) => value.edit_string(|bytes| bytes.reserve_exact(elements.min(PREALLOCATE_MAX_BYTES))),
        Large::Hash(hash) => hash.reserve(items),
        Large::Set(set) => set.reserve(items),
        Large::Zset(zset) => zset.reserve(items),
        Large::Extension(value) if items > 0 => value.pages.fields_mut().reserve(items),
        Large::List(_) | Large::Stream(_) | Large::Extension(_) => {}
    }
}

/// Appends a part's elements to a value, and reserves capacity for `after` more. Returns `false` if the part does not
/// match the value.
fn add_elements(reader: &mut Reader<'_>, value: &mut Large, after: usize) -> StorageResult<bool> {
    if let Large::Stream(stream) = value {
        let Large::Stream(part) = load_large(reader)? else { return Ok(false) };
        return Ok(stream.extend(*part));
    }
    let kind = reader.u8()?;
    if let (LARGE_STRING, Large::String(_)) = (kind, &*value) {
        let part = reader.sized()?;
        reserve(value, after.saturating_add(part.len()));
        value.edit_string(|bytes| bytes.extend_from_slice(part));
        return Ok(true);
    }
    let count = read_count(reader)?;
    reserve(value, after.saturating_add(count));
    match value {
        Large::Hash(hash) if kind == kind_of_hash(hash) => load_fields(reader, hash, count)?,
        Large::Extension(value) if kind == LARGE_EXTENSION => load_fields(reader, value.pages.fields_mut(), count)?,
        Large::Set(set) if kind == LARGE_SET => load_members(reader, set, count)?,
        Large::Zset(zset) if kind == LARGE_ZSET => {
            for _ in 0..count {
                let (score, member) = read_scored(reader)?;
                if !zset.load(member, score) {
                    return Err(corrupt(reader, "duplicate member"));
                }
            }
        }
        _ => return Ok(false),
    }
    Ok(true)
}

//! Row checksums. They exist only in the B+ tree's file: the row engine and other nodes see rows without them.
//!
//! ```text
//! value of up to 240 bytes = value | check u32                   check = XXH3(value, seed = h)
//! longer value             = value | check u32 | key check u32   check = CRC32(value) ^ (h >> 32), key check = h
//! row "@checksums"         = version u8 = 1 | boundary           stored with a checksum like any other value
//! ```
//!
//! `h` is XXH3 of the row's key. Checks keep the low 32 bits and are little-endian. The separate key check lets a
//! lookup verify a neighbouring key without reading a long value.
//!
//! Rows below the boundary have a checksum; an empty boundary means all rows. In a file without the `@checksums` row,
//! none does.

use smallvec::SmallVec;
use twox_hash::XxHash3_64;

use crate::storage::{StorageError, StorageResult};

/// The row that records which rows have a checksum. It sorts before all rows of the engine.
pub(super) const MARKER_ROW: &[u8] = b"@checksums";
/// No row of the engine sorts before this.
pub(super) const FIRST_ROW: &[u8] = b"A";
const VERSION: u8 = 1;
const SHORT_MAX_BYTES: usize = 240;
const CHECK_BYTES: usize = 4;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Coverage {
    None,
    Below(Vec<u8>),
    All,
}

impl Coverage {
    #[inline]
    pub(super) fn covers(&self, row: &[u8]) -> bool {
        match self {
            Self::All => true,
            Self::Below(boundary) => row < boundary.as_slice(),
            Self::None => false,
        }
    }

    /// Encodes the marker row's value. `boundary` is the first row without a checksum, or `None` if all have one.
    pub(super) fn marker(boundary: Option<&[u8]>) -> Vec<u8> {
        [&[VERSION][..], boundary.unwrap_or_default()].concat()
    }

    pub(super) fn of_marker(value: &[u8]) -> StorageResult<Self> {
        match value {
            [VERSION] => Ok(Self::All),
            [VERSION, boundary @ ..] => Ok(Self::Below(boundary.to_vec())),
            _ => Err(StorageError::TooNew { what: "B+ tree file", detail: "unknown checksum version".to_owned() }),
        }
    }
}

/// Returns the checksum bytes to append to a value.
#[inline]
pub(super) fn trailer(row: &[u8], value: &[u8]) -> SmallVec<[u8; 2 * CHECK_BYTES]> {
    let key_hash = XxHash3_64::oneshot(row);
    if value.len() <= SHORT_MAX_BYTES {
        let check = XxHash3_64::oneshot_with_seed(key_hash, value);
        return SmallVec::from_buf_and_len(check.to_le_bytes(), CHECK_BYTES);
    }
    let check = crc32fast::hash(value) ^ (key_hash >> 32) as u32;
    SmallVec::from_buf((u64::from(check) | key_hash << 32).to_le_bytes())
}

#[inline]
fn is_short(stored: &[u8]) -> bool {
    stored.len() <= SHORT_MAX_BYTES + CHECK_BYTES
}

/// Returns the value without its trailer, or `None` if the checksum does not match.
#[inline]
pub(super) fn verified<'s>(row: &[u8], stored: &'s [u8]) -> Option<&'s [u8]> {
    let trailer_bytes = if is_short(stored) { CHECK_BYTES } else { 2 * CHECK_BYTES };
    let (value, found) = stored.split_at(stored.len().checked_sub(trailer_bytes)?);
    (trailer(row, value).as_slice() == found).then_some(value)
}

/// Returns whether the key matches its checksum, at a cost that is bounded however long the value is.
#[inline]
pub(super) fn is_key_intact(row: &[u8], stored: &[u8]) -> bool {
    if is_short(stored) {
        return verified(row, stored).is_some();
    }
    stored.ends_with(&XxHash3_64::oneshot(row).to_le_bytes()[..CHECK_BYTES])
}

//! The record format: a key with its value, or a field with its value.
//!
//! ```text
//! record  := tag: u8 | [expires at: i64, if EXPIRES] | key length: varint | key | payload
//! tag     := form (bits 0-2) | EDITED (bit 6) | EXPIRES (bit 7)
//! payload := BYTES    the string
//!            INT      i64: a string that is the decimal form of this number
//!            COMPACT  a small hash, see `compact`
//!            LARGE    u32: an index into the slot's large values
//!            LIST     a small list, SET a small set, ZSET a small sorted set
//! ```
//!
//! Numbers are little-endian. EDITED marks a string that was edited in place, as by APPEND or SETRANGE; its encoding is
//! reported as `raw` regardless of its length. A field of a large hash is a record of the form BYTES, with the field
//! name as its key.

use super::blob::Blob;
use crate::codec::{VARINT_MAX_BYTES, read_varint, write_varint};
use crate::types::UnixMs;

pub(super) const FORM_MASK: u8 = 0b111;
pub(super) const FORM_BYTES: u8 = 0;
pub(super) const FORM_INT: u8 = 1;
pub(super) const FORM_COMPACT: u8 = 2;
pub(super) const FORM_LARGE: u8 = 3;
pub(super) const FORM_LIST: u8 = 4;
pub(super) const FORM_SET: u8 = 5;
pub(super) const FORM_ZSET: u8 = 6;
pub(super) const EDITED: u8 = 1 << 6;
pub(super) const EXPIRES: u8 = 1 << 7;

/// Maximum size of a record's header: tag, expiry and key length.
const HEAD_MAX_BYTES: usize = 1 + 8 + VARINT_MAX_BYTES;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Payload<'a> {
    Bytes {
        bytes: &'a [u8],
        edited: bool,
    },
    /// A string that is the canonical decimal form of this integer.
    Int(i64),
    /// A small hash.
    Compact(&'a [u8]),
    /// An index into the slot's large values.
    Large(u32),
    List(&'a [u8]),
    Set(&'a [u8]),
    Zset(&'a [u8]),
}

impl<'a> Payload<'a> {
    /// Returns the payload of an unedited inline string, as an integer if possible.
    #[inline]
    pub(super) fn of_string(bytes: &'a [u8]) -> Self {
        match parse_canonical(bytes) {
            Some(number) => Self::Int(number),
            None => Self::Bytes { bytes, edited: false },
        }
    }
}

/// Parses an integer, accepting only its canonical decimal form.
#[inline]
fn parse_canonical(bytes: &[u8]) -> Option<i64> {
    let first = *bytes.first()?;
    if bytes.len() > 20 || !(first == b'-' || first.is_ascii_digit()) {
        return None;
    }
    crate::types::number::parse_i64(bytes)
}

/// Calls `with` with a payload's tag and encoding.
#[inline(always)]
fn with_encoded<T>(payload: Payload<'_>, with: impl FnOnce(u8, &[u8]) -> T) -> T {
    let number: [u8; 8];
    let index: [u8; 4];
    let (tag, payload) = match payload {
        Payload::Bytes { bytes, edited } => (if edited { FORM_BYTES | EDITED } else { FORM_BYTES }, bytes),
        Payload::Int(value) => {
            number = value.to_le_bytes();
            (FORM_INT, &number[..])
        }
        Payload::Compact(bytes) => (FORM_COMPACT, bytes),
        Payload::List(bytes) => (FORM_LIST, bytes),
        Payload::Set(bytes) => (FORM_SET, bytes),
        Payload::Zset(bytes) => (FORM_ZSET, bytes),
        Payload::Large(value) => {
            index = value.to_le_bytes();
            (FORM_LARGE, &index[..])
        }
    };
    with(tag, payload)
}

/// Writes a record's tag and expiry, and returns their length.
#[inline(always)]
fn write_start(record: &mut [u8], tag: u8, expires_at: Option<UnixMs>) -> usize {
    record[0] = tag;
    let Some(UnixMs(at)) = expires_at else { return 1 };
    record[0] |= EXPIRES;
    record[1..9].copy_from_slice(&at.to_le_bytes());
    9
}

#[inline]
pub(super) fn create(key: &[u8], expires_at: Option<UnixMs>, payload: Payload<'_>, clock: u32) -> Blob {
    with_encoded(payload, |tag, payload| {
        let mut head = [0; HEAD_MAX_BYTES];
        let start = write_start(&mut head, tag, expires_at);
        let length = start + write_varint(&mut head[start..], key.len() as u64);
        Blob::concat(&[&head[..length], key, payload], clock)
    })
}

/// Changes a record's expiry and payload in place. Returns `false`, changing nothing, if either would change its size,
/// the blob is shared, or the record names a large value.
#[inline(always)]
pub(super) fn overwrite(blob: &mut Blob, expires_at: Option<UnixMs>, payload: Payload<'_>) -> bool {
    let Some(record) = blob.bytes_mut() else { return false };
    let old = Record(record);
    if old.tag() & FORM_MASK == FORM_LARGE || old.expires_at().is_some() != expires_at.is_some() {
        return false;
    }
    let start = record.len() - old.payload_bytes().len();
    with_encoded(
        payload,
        #[inline(always)]
        |tag, payload| {
            let fits = payload.len() == record.len() - start;
            if fits {
                write_start(record, tag, expires_at);
                record[start..].copy_from_slice(payload);
            }
            fits
        },
    )
}

/// Decodes a multi-byte key length. Returns the length and the size of its varint.
#[cold]
fn long_key_length(bytes: &[u8]) -> (usize, usize) {
    let (length, used) = read_varint(bytes).expect("records are verified when they are made");
    (length as usize, used)
}

/// A read view of a record. Reading cannot fail, because every record was built by this module or validated on loading.
#[derive(Clone, Copy)]
pub(super) struct Record<'a>(&'a [u8]);

impl<'a> Record<'a> {
    #[inline]
    pub(super) fn of(blob: &'a Blob) -> Self {
        Self(blob.bytes())
    }

    #[inline]
    fn tag(self) -> u8 {
        self.0[0]
    }

    #[inline]
    pub(super) fn expires_at(self) -> Option<UnixMs> {
        if self.tag() & EXPIRES == 0 {
            return None;
        }
        Some(UnixMs(i64::from_le_bytes(self.0[1..9].try_into().expect("eight bytes"))))
    }

    /// As in Redis, a key still exists during the millisecond of its expiry.
    #[inline]
    pub(super) fn is_expired(self, now: UnixMs) -> bool {
        self.expires_at().is_some_and(|at| now > at)
    }

    #[inline(always)]
    fn split(self) -> (&'a [u8], &'a [u8]) {
        let start = if self.tag() & EXPIRES == 0 { 1 } else { 9 };
        let rest = &self.0[start..];
        let first = rest[0];
        let (length, used) = if first < 0x80 { (usize::from(first), 1) } else { long_key_length(rest) };
        rest[used..].split_at(length)
    }

    #[inline]
    pub(super) fn key(self) -> &'a [u8] {
        self.split().0
    }

    /// Returns the raw payload. For a hash field, this is its value.
    #[inline]
    pub(super) fn payload_bytes(self) -> &'a [u8] {
        self.split().1
    }

    #[inline(always)]
    pub(super) fn payload(self) -> Payload<'a> {
        let bytes = self.payload_bytes();
        match self.tag() & FORM_MASK {
            FORM_BYTES => Payload::Bytes { bytes, edited: self.tag() & EDITED != 0 },
            FORM_INT => Payload::Int(i64::from_le_bytes(bytes.try_into().expect("eight bytes"))),
            FORM_COMPACT => Payload::Compact(bytes),
            FORM_LIST => Payload::List(bytes),
            FORM_SET => Payload::Set(bytes),
            FORM_ZSET => Payload::Zset(bytes),
            _ => Payload::Large(u32::from_le_bytes(bytes.try_into().expect("four bytes"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips() {
        let long_key = vec![b'k'; 300];
        for key in [&b""[..], b"key", &long_key] {
            for expires_at in [None, Some(UnixMs(-1)), Some(UnixMs(i64::MAX))] {
                for payload in [
                    Payload::Bytes { bytes: b"value", edited: false },
                    Payload::Bytes { bytes: b"", edited: true },
                    Payload::Int(i64::MIN),
                    Payload::Compact(b"compact"),
                    Payload::Large(u32::MAX),
                ] {
                    let blob = create(key, expires_at, payload, 3);
                    let record = Record::of(&blob);
                    assert_eq!(record.key(), key);
                    assert_eq!(record.expires_at(), expires_at);
                    assert_eq!(record.payload(), payload);
                }
            }
        }
    }

    #[test]
    fn a_record_is_overwritten_only_if_its_layout_stays() {
        let text = |bytes, edited| Payload::Bytes { bytes, edited };
        let payloads = [
            (text(b"12345678", true), 8),
            (Payload::Int(7), 8),
            (Payload::Set(b"abcd"), 4),
            (text(b"", false), 0),
            (Payload::Large(1), 4),
        ];
        let records = [None, Some(UnixMs(1)), Some(UnixMs(-2))].map(|at| payloads.map(|payload| (at, payload)));
        for key in [&b"key"[..], &[b'k'; 300]] {
            for &(old_at, (old, old_bytes)) in records.as_flattened() {
                for &(new_at, (new, new_bytes)) in records.as_flattened() {
                    let mut blob = create(key, old_at, old, 3);
                    let fits =
                        (old_at.is_some(), old_bytes) == (new_at.is_some(), new_bytes) && old != Payload::Large(1);
                    assert_eq!(overwrite(&mut blob, new_at, new), fits);
                    let (at, payload) = if fits { (new_at, new) } else { (old_at, old) };
                    assert_eq!(blob.bytes(), create(key, at, payload, 3).bytes());
                }
            }
        }
    }

    #[test]
    fn expires_after_its_millisecond() {
        let blob = create(b"key", Some(UnixMs(10)), Payload::Int(1), 0);
        assert!(!Record::of(&blob).is_expired(UnixMs(10)));
        assert!(Record::of(&blob).is_expired(UnixMs(11)));
    }

    #[test]
    fn only_canonical_numbers_are_ints() {
        assert_eq!(Payload::of_string(b"-12"), Payload::Int(-12));
        assert_eq!(Payload::of_string(b"9223372036854775807"), Payload::Int(i64::MAX));
        for text in [&b""[..], b"-", b"+1", b"01", b"-0", b" 1", b"9223372036854775808", b"1x"] {
            assert_eq!(Payload::of_string(text), Payload::Bytes { bytes: text, edited: false });
        }
    }
}

//! Listpacks: Redis's encoding of small collections since 7.0, and of stream entries since 5.0.
//!
//! ```text
//! listpack := bytes: u32 | count: u16 | entry* | 255                         little-endian
//! entry    := encoding | data | length of both, for backward traversal
//! encoding := 0vvvvvvv                        the integer v
//!             10llllll                        a string of l bytes
//!             110vvvvv vvvvvvvv               a signed 13-bit integer
//!             1110llll llllllll               a string of l bytes
//!             11110000 and a u32              a string of that many bytes
//!             11110001 .. 11110100            an integer of two, three, four, eight bytes
//! length   := seven bits per byte, most significant first; the high bit is set in all bytes but the first
//! ```
//! A count of 65535 means that the count is unknown.

use std::borrow::Cow;
use std::hint::select_unpredictable;

use super::input::Memory;
use crate::codec::{DecodeError, Reader};
use crate::types::number::parse_i64;

const COUNT_UNKNOWN: u16 = u16::MAX;
const HEADER_BYTES: usize = 6;
const END: u8 = 255;
/// The initial capacity of a writer.
const INITIAL_BYTES: usize = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Item<'a> {
    Bytes(&'a [u8]),
    /// An integer, which stands for its decimal form.
    Int(i64),
}

impl<'a> Item<'a> {
    pub(super) fn into_bytes(self) -> Cow<'a, [u8]> {
        match self {
            Self::Bytes(bytes) => Cow::Borrowed(bytes),
            Self::Int(number) => Cow::Owned(number.to_string().into_bytes()),
        }
    }

    /// Returns the entry as an integer, parsing it if it is a string.
    pub(super) fn int(self) -> Option<i64> {
        match self {
            Self::Bytes(bytes) => parse_i64(bytes),
            Self::Int(number) => Some(number),
        }
    }
}

/// Returns the size of the length that trails an entry. For compatibility with Redis, the multi-byte forms stop one
/// short of the largest value that they could hold.
fn back_length_bytes(length: usize) -> usize {
    match length {
        0..=127 => 1,
        128..16_383 => 2,
        16_383..2_097_151 => 3,
        2_097_151..268_435_455 => 4,
        _ => 5,
    }
}

fn back_length(length: usize) -> ([u8; 5], usize) {
    let used = back_length_bytes(length);
    let mut bytes = [0; 5];
    for (index, byte) in bytes[..used].iter_mut().enumerate() {
        let bits = (length >> (7 * (used - 1 - index))) as u8 & 0x7f;
        *byte = if index == 0 { bits } else { bits | 0x80 };
    }
    (bytes, used)
}

/// Decodes a listpack, charging its entries to `memory`.
pub(super) fn decode<'a>(bytes: &'a [u8], memory: &mut Memory) -> Result<Vec<Item<'a>>, DecodeError> {
    let mut reader = Reader::new(bytes, "listpack");
    if reader.u32()? as usize != bytes.len() {
        return Err(reader.error("total length mismatch"));
    }
    let count = reader.u16()?;
    let mut items = Vec::new();
    loop {
        let start = reader.offset();
        let encoding = reader.u8()?;
        if encoding == END {
            break;
        }
        memory.take_items(1).map_err(|reason| reader.error(reason))?;
        items.push(item(&mut reader, encoding)?);
        let (expected, used) = back_length(reader.offset() - start);
        if reader.bytes(used)? != &expected[..used] {
            return Err(reader.error("entry length mismatch"));
        }
    }
    if count != COUNT_UNKNOWN && usize::from(count) != items.len() {
        return Err(reader.error("entry count mismatch"));
    }
    reader.end()?;
    Ok(items)
}

fn item<'a>(reader: &mut Reader<'a>, encoding: u8) -> Result<Item<'a>, DecodeError> {
    let length = match encoding {
        0x00..=0x7f => return Ok(Item::Int(i64::from(encoding))),
        0x80..=0xbf => usize::from(encoding & 0x3f),
        0xc0..=0xdf => {
            let bits = u16::from(encoding & 0x1f) << 8 | u16::from(reader.u8()?);
            // Sign-extend from 13 bits.
            return Ok(Item::Int(i64::from((bits << 3) as i16 >> 3)));
        }
        0xe0..=0xef => usize::from(encoding & 0x0f) << 8 | usize::from(reader.u8()?),
        0xf0 => reader.u32()? as usize,
        0xf1 => return Ok(Item::Int(i64::from(i16::from_le_bytes(reader.array()?)))),
        0xf2 => {
            let [a, b, c] = reader.array()?;
            return Ok(Item::Int(i64::from(i32::from_le_bytes([0, a, b, c]) >> 8)));
        }
        0xf3 => return Ok(Item::Int(i64::from(i32::from_le_bytes(reader.array()?)))),
        0xf4 => return reader.i64().map(Item::Int),
        _ => return Err(reader.error("unknown entry encoding")),
    };
    reader.bytes(length).map(Item::Bytes)
}

/// Returns the encoded size of an integer entry.
pub(super) fn int_bytes(number: i64) -> usize {
    let mut writer = Writer::new();
    let before = writer.size();
    writer.push_int(number);
    writer.size() - before
}

pub(super) struct Writer {
    bytes: Vec<u8>,
    count: usize,
}

impl Writer {
    pub(super) fn new() -> Self {
        let mut bytes = Vec::with_capacity(INITIAL_BYTES);
        bytes.resize(HEADER_BYTES, 0);
        Self { bytes, count: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(super) fn len(&self) -> usize {
        self.count
    }

    /// Returns the size that the finished listpack would have, including the terminator.
    pub(super) fn size(&self) -> usize {
        self.bytes.len() + 1
    }

    /// Appends a string, encoded as an integer if it is the canonical decimal form of an `i64`.
    #[inline(always)]
    pub(super) fn push(&mut self, bytes: &[u8]) {
        match parse_i64(bytes) {
            Some(number) => self.push_int(number),
            None => self.push_string(bytes),
        }
    }

    fn push_string(&mut self, bytes: &[u8]) {
        let start = self.bytes.len();
        match bytes.len() {
            length @ 0..64 => self.bytes.push(0x80 | length as u8),
            length @ 64..4096 => self.bytes.extend_from_slice(&[0xe0 | (length >> 8) as u8, length as u8]),
            length => {
                self.bytes.push(0xf0);
                self.bytes.extend_from_slice(&(length as u32).to_le_bytes());
            }
        }
        self.bytes.extend_from_slice(bytes);
        self.end_entry(start);
    }

    #[inline(always)]
    pub(super) fn push_int(&mut self, number: i64) {
        let Ok(number) = i32::try_from(number) else {
            let start = self.bytes.len();
            self.bytes.push(0xf4);
            self.bytes.extend_from_slice(&number.to_le_bytes());
            return self.end_entry(start);
        };
        // Builds the entry in one word, without branches: the widths of consecutive numbers are unpredictable.
        let (bits, magnitude) = (u64::from(number.cast_unsigned()), number ^ (number >> 31));
        let wide = 3 + u64::from(magnitude >= 0x8000) + u64::from(magnitude >= 0x80_0000);
        let form = (bits << 8 | (0xf1 + wide - 3), wide);
        let form = select_unpredictable(magnitude < 4096, (bits << 8 | 0xc0 | (bits >> 8 & 0x1f), 2), form);
        let (encoded, length) = select_unpredictable(bits < 128, (bits, 1), form);
        let entry = (encoded & ((1 << (8 * length)) - 1)) | length << (8 * length);
        let end = self.bytes.len() + length as usize + 1;
        self.bytes.extend_from_slice(&entry.to_le_bytes());
        self.bytes.truncate(end);
        self.count += 1;
    }

    fn end_entry(&mut self, start: usize) {
        match self.bytes.len() - start {
            length @ 0..128 => self.bytes.push(length as u8),
            length => {
                let (bytes, used) = back_length(length);
                self.bytes.extend_from_slice(&bytes[..used]);
            }
        }
        self.count += 1;
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        self.bytes.push(END);
        let length = u32::try_from(self.bytes.len()).expect("writers stop far below 4 GiB");
        self.bytes[..4].copy_from_slice(&length.to_le_bytes());
        let count = u16::try_from(self.count).unwrap_or(COUNT_UNKNOWN);
        self.bytes[4..HEADER_BYTES].copy_from_slice(&count.to_le_bytes());
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(bytes: &[u8]) -> Result<Vec<Item<'_>>, DecodeError> {
        super::decode(bytes, &mut Memory::new(1 << 24))
    }

    fn listpack(items: &[&[u8]]) -> Vec<u8> {
        let mut writer = Writer::new();
        items.iter().for_each(|item| writer.push(item));
        let size = writer.size();
        let bytes = writer.finish();
        assert_eq!(bytes.len(), size);
        bytes
    }

    #[test]
    fn entries_of_all_lengths_come_back() {
        for length in [0, 1, 63, 64, 125, 126, 127, 128, 4095, 4096, 16_380, 16_384, 70_000, 2_097_145, 2_097_151] {
            let text = vec![b'x'; length];
            let bytes = listpack(&[b"a", &text, b"b"]);
            let items = decode(&bytes).expect("sound");
            assert_eq!(items, [Item::Bytes(b"a"), Item::Bytes(&text), Item::Bytes(b"b")], "{length}");
        }
        let many: Vec<&[u8]> = vec![b"x"; 70_000];
        assert_eq!(decode(&listpack(&many)).expect("sound").len(), 70_000);
    }

    #[test]
    fn integers_of_all_widths_come_back() {
        let mut numbers = vec![0, 1, 127, 128, i64::MIN, i64::MAX];
        for bits in [7, 12, 15, 23, 31, 47, 62] {
            let bound = 1i64 << bits;
            numbers.extend([bound - 1, bound, bound + 1, -bound - 1, -bound, 1 - bound]);
        }
        for number in numbers {
            let text = number.to_string();
            let bytes = listpack(&[text.as_bytes()]);
            assert_eq!(decode(&bytes).expect("sound"), [Item::Int(number)]);
            let fits = |bits: u32| (-(1 << (bits - 1))..1 << (bits - 1)).contains(&number);
            let forms = [((0..128).contains(&number), 2), (fits(13), 3), (fits(16), 4), (fits(24), 5), (fits(32), 6)];
            assert_eq!(int_bytes(number), forms.iter().find(|form| form.0).map_or(10, |form| form.1), "{number}");
        }
        assert_eq!(decode(&listpack(&[b"-0", b"01", b"+1", b""])).expect("sound").len(), 4);
    }

    #[test]
    fn the_format_is_that_of_others() {
        // The listpack that redis-server 7.0.15 creates for RPUSH l a 5 -1 300.
        assert_eq!(
            listpack(&[b"a", b"5", b"-1", b"300"]),
            b"\x12\0\0\0\x04\0\x81a\x02\x05\x01\xdf\xff\x02\xc1\x2c\x02\xff"
        );
    }

    #[test]
    fn damage_is_seen() {
        let bytes = listpack(&[b"hello", b"-1", b"70000"]);
        for cut in 0..bytes.len() {
            assert!(decode(&bytes[..cut]).is_err());
        }
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x40;
            if let Ok(items) = decode(&damaged) {
                assert_eq!(items.len(), 3, "at most a value has changed");
            }
        }
        assert!(decode(b"\x0c\0\0\0\x01\0\xf0\xff\xff\xff\xff\xff").is_err(), "absurd");
    }
}

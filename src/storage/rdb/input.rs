//! Decodes RDB lengths and strings from untrusted bytes.
//!
//! ```text
//! length := 00llllll | 01llllll llllllll | 10000000 and a u32 | 10000001 and a u64        big-endian
//! string := length | bytes
//!           11000000, 11000001, 11000010 | an integer of one, two, four bytes, little-endian
//!           11000011 | compressed length | length | LZF
//! ```

use std::borrow::Cow;

use super::lzf;
use crate::codec::{DecodeError, Reader};
use crate::limits::EXPANDED_VALUE_MAX_BYTES;

/// Maximum number of strings to reserve capacity for before they have been read.
const RESERVED_MAX_ITEMS: usize = 1 << 16;

/// Memory overhead of an item in addition to its bytes: a `Vec` and its allocation.
const ITEM_BYTES: usize = 40;

/// Memory allowed per payload byte, beyond a fixed allowance. Valid values made of tiny items need about this much.
const MEMORY_PER_BYTE: usize = 32;

pub(super) const TOO_MUCH_MEMORY: &str = "a value that would take too much memory";

/// The remaining memory budget for decoding one value. Without it, a malicious payload could expand thousands of times.
pub(super) struct Memory {
    left: usize,
    /// The part of the budget that decompressed strings may still use.
    expandable: usize,
}

impl Memory {
    pub(super) fn new(bytes: usize) -> Self {
        Self { left: bytes, expandable: bytes }
    }

    /// Returns the budget of feature level 1, which limits only decompression.
    pub(super) fn of_first_level() -> Self {
        Self { left: usize::MAX, expandable: EXPANDED_VALUE_MAX_BYTES }
    }

    /// Charges the budget. Call this before allocating.
    pub(super) fn take(&mut self, bytes: usize) -> Result<(), &'static str> {
        self.left = self.left.checked_sub(bytes).ok_or(TOO_MUCH_MEMORY)?;
        Ok(())
    }

    /// Charges the decompressed size of a string.
    fn expand(&mut self, bytes: usize) -> Result<(), &'static str> {
        self.expandable = self.expandable.checked_sub(bytes).ok_or(TOO_MUCH_MEMORY)?;
        self.take(bytes)
    }

    /// Charges the fixed overhead of `count` items.
    pub(super) fn take_items(&mut self, count: usize) -> Result<(), &'static str> {
        self.take(count.saturating_mul(ITEM_BYTES))
    }

    /// Refunds the overhead of items that are discarded.
    pub(super) fn refund_items(&mut self, count: usize) {
        self.left += count * ITEM_BYTES;
    }
}

pub(super) enum Length {
    Plain(u64),
    /// Not a length, but the number of a special string encoding.
    Special(u8),
}

pub(super) struct Input<'a> {
    reader: Reader<'a>,
    pub(super) memory: Memory,
    /// Whether to accept only the input that feature levels below 5 accepted.
    pub(super) is_before_redis_8: bool,
}

impl<'a> Input<'a> {
    /// Creates a reader. `what` names the input in errors.
    pub(super) fn new(bytes: &'a [u8], what: &'static str) -> Self {
        let memory = EXPANDED_VALUE_MAX_BYTES.saturating_add(bytes.len().saturating_mul(MEMORY_PER_BYTE));
        Self { reader: Reader::new(bytes, what), memory: Memory::new(memory), is_before_redis_8: false }
    }

    pub(super) fn error(&self, reason: &'static str) -> DecodeError {
        self.reader.error(reason)
    }

    pub(super) fn bytes(&mut self, count: usize) -> Result<&'a [u8], DecodeError> {
        self.reader.bytes(count)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        self.reader.array()
    }

    pub(super) fn u8(&mut self) -> Result<u8, DecodeError> {
        self.reader.u8()
    }

    pub(super) fn end(&self) -> Result<(), DecodeError> {
        self.reader.end()
    }

    fn any_length(&mut self) -> Result<Length, DecodeError> {
        let first = self.reader.u8()?;
        Ok(Length::Plain(match first {
            0x00..=0x3f => u64::from(first),
            0x40..=0x7f => u64::from(first & 0x3f) << 8 | u64::from(self.reader.u8()?),
            0x80 => u64::from(u32::from_be_bytes(self.reader.array()?)),
            0x81 => u64::from_be_bytes(self.reader.array()?),
            0xc0.. => return Ok(Length::Special(first & 0x3f)),
            _ => return Err(self.error("unknown length encoding")),
        }))
    }

    pub(super) fn length(&mut self) -> Result<u64, DecodeError> {
        match self.any_length()? {
            Length::Plain(length) => Ok(length),
            Length::Special(_) => Err(self.error("a string where a number is expected")),
        }
    }

    fn size(&mut self) -> Result<usize, DecodeError> {
        let length = self.length()?;
        // A length that overflows `usize` also exceeds the input, so saturating still leads to an error.
        Ok(usize::try_from(length).unwrap_or(usize::MAX))
    }

    /// Reads an item count. Rejects a count that cannot fit in the remaining input at `item_bytes` or more per item.
    pub(super) fn count(&mut self, item_bytes: usize) -> Result<usize, DecodeError> {
        let count = self.size()?;
        if count > self.reader.remaining() / item_bytes {
            return Err(self.error("item count exceeds the remaining bytes"));
        }
        Ok(count)
    }

    /// Like `count`, but also rejects zero, because collections cannot be empty.
    pub(super) fn nonzero_count(&mut self, item_bytes: usize) -> Result<usize, DecodeError> {
        match self.count(item_bytes)? {
            0 => Err(self.error("a value without items")),
            count => Ok(count),
        }
    }

    pub(super) fn string(&mut self) -> Result<Cow<'a, [u8]>, DecodeError> {
        let special = match self.any_length()? {
            Length::Plain(length) => {
                let length = usize::try_from(length).unwrap_or(usize::MAX);
                return self.reader.bytes(length).map(Cow::Borrowed);
            }
            Length::Special(special) => special,
        };
        let number = match special {
            0 => i32::from(i8::from_le_bytes(self.reader.array()?)),
            1 => i32::from(i16::from_le_bytes(self.reader.array()?)),
            2 => i32::from_le_bytes(self.reader.array()?),
            3 => return self.compressed().map(Cow::Owned),
            _ => return Err(self.error("unknown string encoding")),
        };
        Ok(Cow::Owned(number.to_string().into_bytes()))
    }

    fn compressed(&mut self) -> Result<Vec<u8>, DecodeError> {
        let compressed = self.size()?;
        let length = self.size()?;
        let bytes = self.reader.bytes(compressed)?;
        self.memory.expand(length).map_err(|reason| self.error(reason))?;
        lzf::decompress(bytes, length).ok_or_else(|| self.error("a damaged compressed string"))
    }

    pub(super) fn keep(&mut self, bytes: usize) -> Result<(), DecodeError> {
        self.memory.take(bytes).map_err(|reason| self.error(reason))
    }

    pub(super) fn keep_items(&mut self, count: usize) -> Result<(), DecodeError> {
        self.memory.take_items(count).map_err(|reason| self.error(reason))
    }

    pub(super) fn strings(&mut self, count: usize) -> Result<Vec<Vec<u8>>, DecodeError> {
        self.keep_items(count)?;
        let mut strings = Vec::with_capacity(count.min(RESERVED_MAX_ITEMS));
        for _ in 0..count {
            strings.push(self.string()?.into_owned());
        }
        Ok(strings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn string(bytes: &[u8]) -> Option<Vec<u8>> {
        let mut input = Input::new(bytes, "sample");
        let string = input.string().ok()?.into_owned();
        input.end().ok().map(|()| string)
    }

    #[test]
    fn strings_of_all_forms() {
        assert_eq!(string(b"\x02hi"), Some(b"hi".to_vec()));
        assert_eq!(string(&[&b"\x41\x00"[..], &[b'x'; 256]].concat()), Some(vec![b'x'; 256]));
        assert_eq!(string(b"\x80\0\0\0\x01y"), Some(b"y".to_vec()));
        assert_eq!(string(b"\x81\0\0\0\0\0\0\0\x01y"), Some(b"y".to_vec()));
        assert_eq!(string(b"\xc0\xff"), Some(b"-1".to_vec()));
        assert_eq!(string(b"\xc1\x00\x80"), Some(b"-32768".to_vec()));
        assert_eq!(string(b"\xc2\xff\xff\xff\x7f"), Some(b"2147483647".to_vec()));
        assert_eq!(string(b"\xc3\x05\x14\x00a\xe0\x0a\x00"), Some(vec![b'a'; 20]));
    }

    #[test]
    fn damage_is_seen() {
        for bad in [
            &b""[..],
            b"\x05hi",
            b"\x82",
            b"\xc4\x00",
            b"\x81\xff\xff\xff\xff\xff\xff\xff\xff",
            b"\xc3\x05\x15\x00a\xe0\x0a\x00",
            b"\xc3\x05\x81\xff\xff\xff\xff\xff\xff\xff\xff\x00a\xe0\x0a\x00",
            b"\xc3\x81\xff\xff\xff\xff\xff\xff\xff\xff\x14\x00a\xe0\x0a\x00",
        ] {
            assert_eq!(string(bad), None, "{bad:?}");
        }
        assert!(Input::new(b"\xc0\x01", "sample").length().is_err());
        assert!(Input::new(b"\x03ab", "sample").count(1).is_err());
    }
}

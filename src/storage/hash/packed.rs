//! List elements packed into a byte string that can be read from both ends.
//!
//! ```text
//! packed  := element*
//! element := length: varint | length bytes | size: varint, reversed
//! ```
//!
//! `size` is the size of the element's first two fields. Its bytes are reversed, so that it can be decoded backwards
//! from the element's end. The number of elements is stored elsewhere.

use std::ops::Range;

use crate::codec::{Reader, VARINT_MAX_BYTES, push_varint, read_varint, varint_bytes, write_varint};
use crate::storage::StorageResult;
use crate::storage::object_codec::corrupt;

/// Returns the encoded size of an element of `length` bytes.
pub(super) fn element_bytes(length: usize) -> usize {
    let size = varint_bytes(length as u64) + length;
    size + varint_bytes(size as u64)
}

pub(super) fn push(out: &mut Vec<u8>, element: &[u8]) {
    push_varint(out, element.len() as u64);
    out.extend_from_slice(element);
    push_size(out, varint_bytes(element.len() as u64) + element.len());
}

fn push_size(out: &mut Vec<u8>, size: usize) {
    let mut reversed = [0; VARINT_MAX_BYTES];
    let used = write_varint(&mut reversed, size as u64);
    reversed[..used].reverse();
    out.extend_from_slice(&reversed[..used]);
}

/// Encodes one element into `out`, which must have exactly the encoded size.
pub(super) fn write(mut out: &mut [u8], element: &[u8]) {
    let used = write_varint(out, element.len() as u64);
    out = &mut out[used..];
    let (body, tail) = out.split_at_mut(element.len());
    body.copy_from_slice(element);
    write_varint(tail, (used + element.len()) as u64);
    tail.reverse();
}

/// A double-ended iterator over packed elements.
#[derive(Clone, Copy)]
pub(super) struct Elements<'a> {
    rest: &'a [u8],
}

impl<'a> Elements<'a> {
    pub(super) fn of(packed: &'a [u8]) -> Self {
        Self { rest: packed }
    }

    /// Returns the encoded size of the remaining elements.
    pub(super) fn remaining(&self) -> usize {
        self.rest.len()
    }
}

const VERIFIED: &str = "packed elements are verified when they are made";

impl<'a> Iterator for Elements<'a> {
    type Item = &'a [u8];

    #[inline(always)]
    fn next(&mut self) -> Option<&'a [u8]> {
        let first = usize::from(*self.rest.first()?);
        // Fast path for a one-byte length and size, because decoding varints would dominate the time of an iteration.
        if first < 0x7f {
            let (element, rest) = self.rest.split_at(first + 2);
            self.rest = rest;
            return Some(&element[1..=first]);
        }
        let (length, used) = read_varint(self.rest).expect(VERIFIED);
        let size = used + length as usize;
        let element = &self.rest[used..size];
        self.rest = &self.rest[size + varint_bytes(size as u64)..];
        Some(element)
    }
}

impl<'a> DoubleEndedIterator for Elements<'a> {
    #[inline]
    fn next_back(&mut self) -> Option<&'a [u8]> {
        if self.rest.is_empty() {
            return None;
        }
        let (mut size, mut used) = (0, 0);
        loop {
            let byte = self.rest[self.rest.len() - 1 - used];
            size |= usize::from(byte & 0x7f) << (7 * used);
            used += 1;
            if byte < 0x80 {
                break;
            }
        }
        let end = self.rest.len() - used;
        let start = end - size;
        let (_, length_bytes) = read_varint(&self.rest[start..]).expect(VERIFIED);
        let element = &self.rest[start + length_bytes..end];
        self.rest = &self.rest[..start];
        Some(element)
    }
}

/// Returns the byte offset of element `index` out of `count`, or the total length if `index == count`.
pub(super) fn offset_of(packed: &[u8], index: usize, count: usize) -> usize {
    let mut elements = Elements::of(packed);
    if index <= count / 2 {
        elements.by_ref().take(index).for_each(drop);
        packed.len() - elements.remaining()
    } else {
        elements.by_ref().rev().take(count - index).for_each(drop);
        elements.remaining()
    }
}

/// Returns the byte range of a range of elements.
pub(super) fn offsets_of(packed: &[u8], range: &Range<usize>, count: usize) -> Range<usize> {
    let start = offset_of(packed, range.start, count);
    let end = start + offset_of(&packed[start..], range.len(), count - range.start);
    start..end
}

/// Validates untrusted bytes and returns the element count. The module's other functions assume a valid encoding.
pub(super) fn verify(packed: &[u8]) -> StorageResult<u64> {
    let mut reader = Reader::new(packed, "packed list");
    let mut count = 0;
    while reader.remaining() > 0 {
        let before = reader.remaining();
        let element = reader.sized()?;
        let size = before - reader.remaining();
        if size != varint_bytes(element.len() as u64) + element.len() {
            return Err(corrupt(&reader, "non-canonical length encoding"));
        }
        let mut expected = Vec::with_capacity(VARINT_MAX_BYTES);
        push_size(&mut expected, size);
        for byte in expected {
            if reader.u8()? != byte {
                return Err(corrupt(&reader, "an element whose trailing size does not match"));
            }
        }
        count += 1;
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packed(elements: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = Vec::new();
        elements.iter().for_each(|element| push(&mut bytes, element));
        bytes
    }

    fn elements() -> Vec<Vec<u8>> {
        [0, 1, 5, 125, 126, 127, 128, 129, 16_380, 16_381, 16_382, 16_383, 16_384, 3]
            .map(|length| vec![7; length])
            .into()
    }

    #[test]
    fn reads_alike_from_both_ends() {
        let elements = elements();
        let bytes = packed(&elements);
        assert_eq!(bytes.len(), elements.iter().map(|element| element_bytes(element.len())).sum::<usize>());
        assert!(Elements::of(&bytes).eq(elements.iter().map(Vec::as_slice)));
        assert!(Elements::of(&bytes).rev().eq(elements.iter().rev().map(Vec::as_slice)));
        assert_eq!(verify(&bytes).unwrap(), elements.len() as u64);
        let mut start = 0;
        for (index, element) in elements.iter().enumerate() {
            assert_eq!(offset_of(&bytes, index, elements.len()), start);
            start += element_bytes(element.len());
        }
        assert_eq!(offset_of(&bytes, elements.len(), elements.len()), start);
        for element in &elements {
            let mut written = vec![0; element_bytes(element.len())];
            write(&mut written, element);
            assert_eq!(written, packed(std::slice::from_ref(element)));
        }
    }

    #[test]
    fn damage_is_found() {
        let bytes = packed(&[b"abc".to_vec(), vec![1; 200], b"".to_vec()]);
        for end in 1..bytes.len() {
            if let Ok(count) = verify(&bytes[..end]) {
                assert!(count < 3);
            }
        }
        for index in [0, 4] {
            let mut damaged = bytes.clone();
            damaged[index] ^= 1;
            assert!(verify(&damaged).is_err());
        }
        assert!(verify(b"\x81\x00a\x03").is_err(), "a length that is not the shortest");
    }
}

//! Reads documents as Redis 8.8 stores them in RDB: CBOR (RFC 8949) with definite lengths.
//!
//! Arrays of numbers are little-endian typed arrays (RFC 8746). Redis adds the tag 65536 for bfloat16.

use super::limits::{check_depth, check_size};
use super::value::{CONTAINER_BYTES, VALUE_BYTES};
use super::{Array, Object, Precision, Text, Value};

const UNSIGNED: u8 = 0;
const NEGATIVE: u8 = 1;
const BYTES: u8 = 2;
const TEXT: u8 = 3;
const ARRAY: u8 = 4;
const MAP: u8 = 5;
const TAG: u8 = 6;
const SIMPLE: u8 = 7;

/// Returns `None` unless the bytes are exactly one value within the limits.
pub(super) fn decode(bytes: &[u8]) -> Option<Value> {
    let mut decoder = Decoder { rest: bytes, size_bytes: VALUE_BYTES };
    decoder.value(0).filter(|_| decoder.rest.is_empty())
}

struct Decoder<'a> {
    rest: &'a [u8],
    size_bytes: usize,
}

impl Decoder<'_> {
    /// Reads an item's major type, additional information and argument.
    fn head(&mut self) -> Option<(u8, u8, u64)> {
        let first = *self.rest.split_off_first()?;
        let information = first & 0x1f;
        let argument = match information {
            0..24 => information.into(),
            24..28 => big_endian(self.rest.split_off(..1 << (information - 24))?.iter()),
            _ => return None,
        };
        Some((first >> 5, information, argument))
    }

    /// Validates a length, and charges its memory against the size limit before it is allocated.
    fn length(&mut self, len: u64, heap_bytes: impl Fn(usize) -> usize) -> Option<usize> {
        let len = usize::try_from(len).ok().filter(|&len| len <= self.rest.len())?;
        self.size_bytes += heap_bytes(len);
        check_size(self.size_bytes).is_ok().then_some(len)
    }

    fn value(&mut self, depth: usize) -> Option<Value> {
        Some(match self.head()? {
            (UNSIGNED, _, number) => number.into(),
            (NEGATIVE, _, number) => Value::Int(-1 - i64::try_from(number).ok()?),
            (TEXT, _, len) => {
                let len = self.length(len, Text::heap_bytes_for)?;
                Value::String(Text::from_utf8(self.rest.split_off(..len)?)?)
            }
            (ARRAY | MAP | TAG, ..) if check_depth(depth + 1).is_err() => return None,
            (ARRAY, _, len) => {
                let len = self.length(len, |len| CONTAINER_BYTES + len * VALUE_BYTES)?;
                Value::Array(collect_exact((0..len).map(|_| self.value(depth + 1)))?.into())
            }
            (MAP, _, len) => {
                let len = self.length(len, Object::heap_bytes_for)?;
                Value::Object(collect_exact((0..len).map(|_| self.member(depth + 1)))?.into())
            }
            (TAG, _, tag) => Value::Array(self.typed_array(tag)?),
            (SIMPLE, 20, _) => Value::Bool(false),
            (SIMPLE, 21, _) => Value::Bool(true),
            (SIMPLE, 22, _) => Value::Null,
            (SIMPLE, 25, bits) => Value::Float(Precision::F16.decode(bits)?),
            (SIMPLE, 26, bits) => Value::Float(Precision::F32.decode(bits)?),
            (SIMPLE, 27, bits) => Value::Float(Precision::F64.decode(bits)?),
            _ => return None,
        })
    }

    fn member(&mut self, depth: usize) -> Option<(Text, Value)> {
        let Value::String(name) = self.value(depth)? else { return None };
        Some((name, self.value(depth)?))
    }

    fn typed_array(&mut self, tag: u64) -> Option<Array> {
        let integer_bytes = 1 << (tag & 3);
        let precision = match tag {
            64 | 69..=71 => return self.packed(integer_bytes, |bits| Some(bits.into())).map(Array::from),
            72 | 77..=79 => {
                let padding_bits = 64 - 8 * integer_bytes;
                let signed = |bits: u64| Some(Value::Int((bits << padding_bits).cast_signed() >> padding_bits));
                return self.packed(integer_bytes, signed).map(Array::from);
            }
            84 => Precision::F16,
            85 => Precision::F32,
            86 => Precision::F64,
            65536 => Precision::Bf16,
            _ => return None,
        };
        let elements = self.packed(precision.width_bytes(), |bits| precision.decode(bits).map(Value::Float))?;
        Some(Array::new(elements, precision))
    }

    fn packed(&mut self, width_bytes: usize, element: impl Fn(u64) -> Option<Value>) -> Option<Vec<Value>> {
        let (BYTES, _, len) = self.head()? else { return None };
        let len = self.length(len, |len| CONTAINER_BYTES + len / width_bytes * VALUE_BYTES)?;
        let bytes = self.rest.split_off(..len).filter(|_| len.is_multiple_of(width_bytes))?;
        collect_exact(bytes.chunks_exact(width_bytes).map(|bytes| element(big_endian(bytes.iter().rev()))))
    }
}

fn big_endian<'a>(bytes: impl Iterator<Item = &'a u8>) -> u64 {
    bytes.fold(0, |number, &byte| number << 8 | u64::from(byte))
}

/// Like `collect`, but leaves no spare capacity.
fn collect_exact<T>(items: impl ExactSizeIterator<Item = Option<T>>) -> Option<Vec<T>> {
    let mut all = Vec::with_capacity(items.len());
    for item in items {
        all.push(item?);
    }
    Some(all)
}

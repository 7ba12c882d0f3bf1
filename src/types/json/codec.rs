//! The stored form of a document.
//!
//! ```text
//! document = 01 value                    version 1
//! value    = 00 | 01 | 02                null, false, true
//!          | 03 varint                   an i64, zigzag encoded
//!          | 04 varint                   an integer above i64::MAX
//!          | 05 f64                      finite, little endian
//!          | 06 text                     a string
//!          | 07 varint value*            an array: length, elements
//!          | 08 varint (text value)*     an object: length, members with unique names
//!          | (09 | 0a | 0b) varint value*  an array that was created as F32, F16 or BF16
//! text     = varint byte*                length, UTF-8
//! varint   = unsigned LEB128 in its shortest form
//! ```
//!
//! A document has exactly one encoding.

use super::limits::{check_depth, check_size};
use super::value::{CONTAINER_BYTES, Size, VALUE_BYTES};
use super::{Array, Object, Precision, Text, Value};
use crate::codec::{push_sized, push_varint, read_varint};
use crate::types::extension::Malformed;

const VERSION: u8 = 1;

const NULL: u8 = 0;
const FALSE: u8 = 1;
const TRUE: u8 = 2;
const INT: u8 = 3;
const UINT: u8 = 4;
const FLOAT: u8 = 5;
const STRING: u8 = 6;
const ARRAY: u8 = 7;
const OBJECT: u8 = 8;
const F32_ARRAY: u8 = 9;
const F16_ARRAY: u8 = 10;
const BF16_ARRAY: u8 = 11;

pub(super) fn encode(root: &Value, out: &mut Vec<u8>) {
    out.push(VERSION);
    put_value(root, out);
}

fn put_value(value: &Value, out: &mut Vec<u8>) {
    match value {
        Value::Null => out.push(NULL),
        Value::Bool(value) => out.push(if *value { TRUE } else { FALSE }),
        Value::Int(number) => put_tagged(INT, ((number << 1) ^ (number >> 63)).cast_unsigned(), out),
        Value::UInt(number) => put_tagged(UINT, *number, out),
        Value::Float(number) => {
            out.push(FLOAT);
            out.extend_from_slice(&number.to_le_bytes());
        }
        Value::String(text) => {
            out.push(STRING);
            push_sized(out, text.as_bytes());
        }
        Value::Array(array) => {
            let tag = match array.precision() {
                Precision::F64 => ARRAY,
                Precision::F32 => F32_ARRAY,
                Precision::F16 => F16_ARRAY,
                Precision::Bf16 => BF16_ARRAY,
            };
            put_tagged(tag, array.len() as u64, out);
            array.iter().for_each(|element| put_value(&element, out));
        }
        Value::Object(object) => {
            put_tagged(OBJECT, object.len() as u64, out);
            for (name, value) in object.iter() {
                push_sized(out, name.as_bytes());
                put_value(value, out);
            }
        }
    }
}

fn put_tagged(tag: u8, number: u64, out: &mut Vec<u8>) {
    out.push(tag);
    push_varint(out, number);
}

pub(super) fn decode(bytes: &[u8]) -> Result<(Value, Size), Malformed> {
    let [VERSION, rest @ ..] = bytes else { return Err(Malformed("an unknown version of a JSON document")) };
    let mut decoder = Decoder { rest, size: VALUE_BYTES.into() };
    match decoder.value(0) {
        Some(root) if decoder.rest.is_empty() => Ok((root, decoder.size)),
        _ => Err(Malformed("a malformed JSON document")),
    }
}

struct Decoder<'a> {
    rest: &'a [u8],
    size: Size,
}

impl Decoder<'_> {
    fn value(&mut self, depth: usize) -> Option<Value> {
        Some(match *self.rest.split_off_first()? {
            NULL => Value::Null,
            FALSE => Value::Bool(false),
            TRUE => Value::Bool(true),
            INT => {
                let zigzag = self.varint()?;
                Value::Int((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
            }
            UINT => Value::UInt(self.varint().filter(|&number| i64::try_from(number).is_err())?),
            FLOAT => {
                let number = f64::from_le_bytes(self.rest.split_off(..8)?.try_into().ok()?);
                number.is_finite().then_some(Value::Float(number))?
            }
            STRING => Value::String(self.text()?),
            ARRAY => self.array(depth + 1, Precision::F64)?,
            F32_ARRAY => self.array(depth + 1, Precision::F32)?,
            F16_ARRAY => self.array(depth + 1, Precision::F16)?,
            BF16_ARRAY => self.array(depth + 1, Precision::Bf16)?,
            OBJECT => self.object(depth + 1)?,
            _ => return None,
        })
    }

    fn array(&mut self, depth: usize, precision: Precision) -> Option<Value> {
        check_depth(depth).ok()?;
        let len = self.length(|len| CONTAINER_BYTES + len * VALUE_BYTES)?;
        let mut elements = Vec::with_capacity(len);
        for _ in 0..len {
            elements.push(self.value(depth)?);
        }
        let array = Array::new(elements, precision);
        self.size.saved_bytes += array.saved_bytes();
        Some(Value::Array(array))
    }

    fn object(&mut self, depth: usize) -> Option<Value> {
        check_depth(depth).ok()?;
        let len = self.length(Object::heap_bytes_for)?;
        let mut members = Vec::with_capacity(len);
        for _ in 0..len {
            members.push((self.text()?, self.value(depth)?));
        }
        let object = Object::from(members);
        (object.len() == len).then_some(Value::Object(object))
    }

    #[inline]
    fn text(&mut self) -> Option<Text> {
        let len = self.length(Text::heap_bytes_for)?;
        Text::from_utf8(self.rest.split_off(..len)?)
    }

    /// Reads a length, and charges its memory against the size limit before it is allocated.
    #[inline]
    fn length(&mut self, heap_bytes: impl Fn(usize) -> usize) -> Option<usize> {
        let len = usize::try_from(self.varint()?).ok().filter(|&len| len <= self.rest.len())?;
        self.size.bytes += heap_bytes(len);
        check_size(self.size.bytes).is_ok().then_some(len)
    }

    #[inline]
    fn varint(&mut self) -> Option<u64> {
        let (number, len) = read_varint(self.rest)?;
        // A trailing zero byte means that a shorter form exists.
        let bytes = self.rest.split_off(..len)?;
        (!matches!(bytes, [_, .., 0])).then_some(number)
    }
}

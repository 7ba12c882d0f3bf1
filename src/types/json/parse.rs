//! Parses JSON text. Redis also uses `serde_json`, so the error messages are the same.

use std::cell::Cell;
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use smallvec::SmallVec;

use super::limits::{check_depth, check_size};
use super::value::{CONTAINER_BYTES, VALUE_BYTES};
use super::{Array, Object, Precision, Text, Value};

/// A syntax or limit error, with its line and column.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct ParseError(#[from] serde_json::Error);

/// Parses exactly one value. Fails as soon as it becomes too deep or too large for a document.
pub fn parse(text: &[u8]) -> Result<Value, ParseError> {
    parse_with_precision(text, None)
}

/// Like [`parse`]. With a precision, the elements of every all-numeric array are rounded to floats of that precision,
/// and an element out of range is an error.
pub(crate) fn parse_with_precision(text: &[u8], precision: Option<Precision>) -> Result<Value, ParseError> {
    // Validating the whole text once is faster than validating each string.
    match str::from_utf8(text) {
        Ok(text) => read(serde_json::Deserializer::from_str(text), precision),
        Err(_) => read(serde_json::Deserializer::from_slice(text), precision),
    }
}

fn read<'de>(
    mut input: serde_json::Deserializer<impl serde_json::de::Read<'de>>,
    precision: Option<Precision>,
) -> Result<Value, ParseError> {
    input.disable_recursion_limit();
    let value = Builder { depth: 0, precision, size_bytes: &Cell::new(VALUE_BYTES) }.deserialize(&mut input)?;
    input.end()?;
    Ok(value)
}

/// Collects the items of a small container on the stack, so that it is allocated once.
type Items<T> = SmallVec<[T; 16]>;

fn exact_vec<T>(items: Items<T>) -> Vec<T> {
    if items.spilled() {
        return items.into_boxed_slice().into();
    }
    let mut exact = Vec::with_capacity(items.len());
    exact.extend(items);
    exact
}

#[derive(Clone, Copy)]
struct Builder<'a> {
    depth: usize,
    precision: Option<Precision>,
    size_bytes: &'a Cell<usize>,
}

impl Builder<'_> {
    fn grow<E: Error>(self, bytes: usize) -> Result<(), E> {
        self.size_bytes.set(self.size_bytes.get() + bytes);
        check_size(self.size_bytes.get()).map_err(E::custom)
    }

    fn nested<E: Error>(self) -> Result<Self, E> {
        check_depth(self.depth + 1).map_err(E::custom)?;
        self.grow(CONTAINER_BYTES)?;
        Ok(Self { depth: self.depth + 1, ..self })
    }
}

impl<'de> DeserializeSeed<'de> for Builder<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<Value, D::Error> {
        input.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Builder<'_> {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Value, E> {
        Ok(Value::Int(number))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_f64<E>(self, number: f64) -> Result<Value, E> {
        Ok(Value::Float(number))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Value, E> {
        self.grow(Text::heap_bytes_for(text.len()))?;
        Ok(Value::String(text.into()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut input: A) -> Result<Value, A::Error> {
        let nested = self.nested()?;
        let mut elements = Items::new();
        while let Some(element) = input.next_element_seed(nested)? {
            self.grow(VALUE_BYTES)?;
            elements.push(element);
        }
        let is_numeric = || !elements.is_empty() && elements.iter().all(|element| element.as_f64().is_some());
        let precision = self.precision.filter(|_| is_numeric());
        if let Some(precision) = precision {
            let out_of_range = || Error::custom(format_args!("value out of range for {}", precision.name()));
            for element in &mut elements {
                let rounded = element.as_f64().and_then(|number| precision.round(number));
                *element = Value::Float(rounded.ok_or_else(out_of_range)?);
            }
        }
        Ok(Value::Array(Array::new(exact_vec(elements), precision.unwrap_or_default())))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut input: A) -> Result<Value, A::Error> {
        let nested = self.nested()?;
        let mut members = Items::new();
        while let Some(Value::String(name)) = input.next_key_seed(nested)? {
            self.grow(Object::heap_bytes_for(members.len() + 1) - Object::heap_bytes_for(members.len()))?;
            members.push((name, input.next_value_seed(nested)?));
        }
        Ok(Value::Object(exact_vec(members).into()))
    }
}

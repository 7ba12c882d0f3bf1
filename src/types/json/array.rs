//! JSON arrays. A new long array of numbers is packed as `f32` or `f64` if that is lossless. An edit unpacks it.

use std::borrow::Cow;
use std::sync::Arc;

use super::value::VALUE_BYTES;
use super::{Precision, Value};
use crate::types::compaction::{Compaction, DONE, Step};

/// Packing a shorter array would save too little.
const PACKED_LEN_MIN: usize = 16;

#[derive(Clone, Debug)]
enum Elements {
    Values(Vec<Value>),
    Singles(Box<[f32]>),
    Doubles(Box<[f64]>),
}

#[derive(Clone, Debug)]
struct Contents {
    elements: Elements,
    precision: Precision,
    /// Whether packed whole numbers read back as integers (`0`, as JavaScript writes) or floats (`0.0`, as in Python).
    has_integers: bool,
}

fn number_value(number: f64, has_integers: bool) -> Value {
    if has_integers && number as i64 as f64 == number { Value::Int(number as i64) } else { Value::Float(number) }
}

/// Packs an array of at least `PACKED_LEN_MIN` numbers if that is lossless. Also returns `has_integers`.
fn pack(values: &[Value]) -> Option<(Elements, bool)> {
    if values.len() < PACKED_LEN_MIN || values[0].as_f64().is_none() {
        return None;
    }
    let has_integers = values.iter().any(|value| matches!(value, Value::Int(_)));
    let mut numbers = Vec::with_capacity(values.len());
    for value in values {
        numbers.push(value.as_f64().filter(|&number| number_value(number, has_integers) == *value)?);
    }
    if numbers.iter().all(|&number| f64::from(number as f32) == number) {
        return Some((Elements::Singles(numbers.iter().map(|&number| number as f32).collect()), has_integers));
    }
    Some((Elements::Doubles(numbers.into()), has_integers))
}

#[derive(Clone, Debug)]
pub struct Array(Arc<Contents>);

impl Array {
    pub(super) fn new(values: Vec<Value>, precision: Precision) -> Self {
        let (elements, has_integers) = pack(&values).unwrap_or((Elements::Values(values), false));
        Self(Arc::new(Contents { elements, precision, has_integers }))
    }

    /// Returns the precision with which the array was created. It only shortens the printed numbers, and only while all
    /// elements are representable in it.
    pub(super) fn precision(&self) -> Precision {
        self.0.precision
    }

    pub fn len(&self) -> usize {
        match &self.0.elements {
            Elements::Values(values) => values.len(),
            Elements::Singles(numbers) => numbers.len(),
            Elements::Doubles(numbers) => numbers.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns an element. It is borrowed unless the array is packed.
    pub fn get(&self, position: usize) -> Option<Cow<'_, Value>> {
        let number = match &self.0.elements {
            Elements::Values(values) => return values.get(position).map(Cow::Borrowed),
            Elements::Singles(numbers) => f64::from(*numbers.get(position)?),
            Elements::Doubles(numbers) => *numbers.get(position)?,
        };
        Some(Cow::Owned(number_value(number, self.0.has_integers)))
    }

    pub fn iter(&self) -> impl Iterator<Item = Cow<'_, Value>> {
        (0..self.len()).map(|position| self.get(position).expect("it is within the array"))
    }

    /// Returns the elements, or an empty slice if the array is packed.
    pub(super) fn unpacked(&self) -> &[Value] {
        if let Elements::Values(values) = &self.0.elements { values } else { &[] }
    }

    /// Returns the bytes that packing currently saves.
    pub(super) fn saved_bytes(&self) -> usize {
        match &self.0.elements {
            Elements::Values(_) => 0,
            Elements::Singles(numbers) => numbers.len() * (VALUE_BYTES - size_of::<f32>()),
            Elements::Doubles(numbers) => numbers.len() * (VALUE_BYTES - size_of::<f64>()),
        }
    }

    /// Returns the bytes that packing saves, or would save if the array were packed.
    pub(super) fn savable_bytes(&self) -> usize {
        let Some((elements, has_integers)) = pack(self.unpacked()) else { return self.saved_bytes() };
        Self(Arc::new(Contents { elements, has_integers, precision: self.precision() })).saved_bytes()
    }

    /// Returns the elements for editing, after unpacking them if necessary.
    pub(super) fn elements_mut(&mut self) -> &mut Vec<Value> {
        if self.saved_bytes() > 0 {
            let elements = Elements::Values(self.iter().map(Cow::into_owned).collect());
            self.0 = Arc::new(Contents { elements, ..*self.0 });
        }
        let Elements::Values(values) = &mut Arc::make_mut(&mut self.0).elements else { unreachable!("it is unpacked") };
        values
    }

    pub(super) fn compact(&mut self, compaction: &mut Compaction) -> Step {
        let filler = Contents { elements: Elements::Values(Vec::new()), ..*self.0 };
        match compaction.arc(&mut self.0, || filler).map(|contents| &mut contents.elements) {
            Some(Elements::Values(values)) => {
                compaction.vec(values);
                compaction.each(values.len(), |compaction, position| values[position].compact(compaction))?;
            }
            Some(Elements::Singles(numbers)) => compaction.slice(numbers),
            Some(Elements::Doubles(numbers)) => compaction.slice(numbers),
            None => {}
        }
        DONE
    }
}

impl PartialEq for Array {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().eq(other.iter())
    }
}

impl Default for Array {
    fn default() -> Self {
        Vec::new().into()
    }
}

impl From<Vec<Value>> for Array {
    fn from(elements: Vec<Value>) -> Self {
        Self::new(elements, Precision::F64)
    }
}

impl FromIterator<Value> for Array {
    fn from_iter<I: IntoIterator<Item = Value>>(elements: I) -> Self {
        Vec::from_iter(elements).into()
    }
}

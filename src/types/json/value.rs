//! A JSON value.

use std::ops::Deref;
use std::sync::Arc;

use super::{Object, Precision, Text};

pub(super) const VALUE_BYTES: usize = 16;

/// The shared part of an empty array or object, as the allocator rounds it.
pub(super) const CONTAINER_BYTES: usize = 48;

const _: () = assert!(size_of::<Value>() <= VALUE_BYTES);

/// A JSON value. Clones share containers and long strings, and an edit copies only the shared containers on its path.
///
/// `==` ignores the order of members, and tells an integer from a float of the same value.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Value {
    /// `null`.
    #[default]
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// An integer.
    Int(i64),
    /// An integer above `i64::MAX`.
    UInt(u64),
    /// Any other number. It is finite.
    Float(f64),
    /// A string.
    String(Text),
    /// An array.
    Array(Array),
    /// An object.
    Object(Object),
}

impl Value {
    /// The element or member at a position.
    pub fn child(&self, position: usize) -> Option<&Self> {
        match self {
            Self::Array(array) => array.get(position),
            Self::Object(object) => object.get_index(position).map(|(_, value)| value),
            _ => None,
        }
    }

    /// The elements or the values of the members, in order.
    pub fn children(&self) -> impl Iterator<Item = &Self> {
        (0..).map_while(|position| self.child(position))
    }

    /// The value that a sequence of positions leads to.
    pub fn descendant(&self, positions: &[usize]) -> Option<&Self> {
        positions.iter().try_fold(self, |value, &position| value.child(position))
    }

    pub(super) fn descendant_mut(&mut self, positions: &[usize]) -> Option<&mut Self> {
        positions.iter().try_fold(self, |value, &position| value.child_mut(position))
    }

    fn child_mut(&mut self, position: usize) -> Option<&mut Self> {
        match self {
            Self::Array(array) => array.elements_mut().get_mut(position),
            Self::Object(object) => object.value_mut(position),
            _ => None,
        }
    }

    /// The name that JSON.TYPE gives.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Bool(_) => "boolean",
            Self::Int(_) | Self::UInt(_) => "integer",
            Self::Float(_) => "number",
            Self::String(_) => "string",
            Self::Array(_) => "array",
            Self::Object(_) => "object",
        }
    }

    /// The approximate memory of the value. It depends only on the content, not on sharing or spare capacity.
    pub fn size_bytes(&self) -> usize {
        VALUE_BYTES + self.heap_bytes()
    }

    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            Self::String(text) => text.heap_bytes(),
            Self::Array(array) => CONTAINER_BYTES + array.iter().map(Self::size_bytes).sum::<usize>(),
            Self::Object(object) => {
                let members = object.iter().map(|(name, value)| name.heap_bytes() + value.heap_bytes());
                Object::heap_bytes_for(object.len()) + members.sum::<usize>()
            }
            _ => 0,
        }
    }

    /// The most arrays and objects that are nested in each other.
    pub fn depth(&self) -> usize {
        match self {
            Self::Array(_) | Self::Object(_) => 1 + self.children().map(Self::depth).max().unwrap_or(0),
            _ => 0,
        }
    }

    /// The nearest float to a number.
    pub fn as_f64(&self) -> Option<f64> {
        match *self {
            Self::Int(number) => Some(number as f64),
            Self::UInt(number) => Some(number as f64),
            Self::Float(number) => Some(number),
            _ => None,
        }
    }
}

impl From<u64> for Value {
    fn from(number: u64) -> Self {
        i64::try_from(number).map_or(Self::UInt(number), Self::Int)
    }
}

/// An array. It dereferences to a slice, and is made from a vector or an iterator.
#[derive(Clone, Debug, Default)]
pub struct Array(Arc<(Vec<Value>, Precision)>);

impl PartialEq for Array {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Array {
    pub(super) fn new(elements: Vec<Value>, precision: Precision) -> Self {
        Self(Arc::new((elements, precision)))
    }

    /// The precision that the array was created with. It only shortens the text, while all elements fit it.
    pub(super) fn precision(&self) -> Precision {
        self.0.1
    }

    pub(super) fn elements_mut(&mut self) -> &mut Vec<Value> {
        &mut Arc::make_mut(&mut self.0).0
    }
}

impl Deref for Array {
    type Target = [Value];

    fn deref(&self) -> &[Value] {
        &self.0.0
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

/// Shrinks a vector that is mostly empty, so that real memory follows the computed size. Returns whether it did.
pub(super) fn release_spare<T>(items: &mut Vec<T>) -> bool {
    let is_sparse = items.capacity() > 3 * items.len() + 4;
    if is_sparse {
        items.shrink_to_fit();
    }
    is_sparse
}

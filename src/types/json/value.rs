//! A JSON value.

use std::borrow::Cow;
use std::ops::{Add, Sub};

use super::{Array, Object, Text};
use crate::types::compaction::{Compaction, DONE, Step};

pub(super) const VALUE_BYTES: usize = 16;

/// Allocated size of the `Arc` of an empty array or object.
pub(super) const CONTAINER_BYTES: usize = 48;

const _: () = assert!(size_of::<Value>() <= VALUE_BYTES);

/// A JSON value. Clones share containers and long strings, and an edit copies only the shared ones on its path.
///
/// `==` ignores the order of members, and distinguishes an integer from a float of the same value.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Value {
    #[default]
    Null,
    Bool(bool),
    Int(i64),
    /// An integer above `i64::MAX`.
    UInt(u64),
    /// Any other number. Always finite.
    Float(f64),
    String(Text),
    Array(Array),
    Object(Object),
}

impl Value {
    /// Returns the array element or member value at `position`.
    pub(crate) fn child(&self, position: usize) -> Option<Cow<'_, Self>> {
        match self {
            Self::Array(array) => array.get(position),
            Self::Object(object) => object.get_index(position).map(|(_, value)| Cow::Borrowed(value)),
            _ => None,
        }
    }

    pub(crate) fn children(&self) -> impl Iterator<Item = Cow<'_, Self>> {
        (0..).map_while(|position| self.child(position))
    }

    /// Follows a sequence of child positions.
    pub fn descendant(&self, positions: &[usize]) -> Option<Cow<'_, Self>> {
        positions.iter().try_fold(Cow::Borrowed(self), |value, &position| match value {
            Cow::Borrowed(value) => value.child(position),
            Cow::Owned(_number) => None,
        })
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

    /// Returns the name that JSON.TYPE reports.
    pub(crate) fn type_name(&self) -> &'static str {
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

    /// Returns the approximate memory use. It depends only on the content, not on sharing, packing or spare capacity.
    pub(crate) fn size_bytes(&self) -> usize {
        self.size().bytes
    }

    /// Returns `size_bytes` as it would be if every packable array were packed.
    pub(crate) fn packed_bytes(&self) -> usize {
        self.size_bytes() - self.savable_bytes()
    }

    fn savable_bytes(&self) -> usize {
        let own = if let Self::Array(array) = self { array.savable_bytes() } else { 0 };
        own + self.children().map(|child| child.savable_bytes()).sum::<usize>()
    }

    pub(super) fn size(&self) -> Size {
        self.heap_size() + VALUE_BYTES.into()
    }

    pub(super) fn heap_size(&self) -> Size {
        match self {
            Self::String(text) => text.heap_bytes().into(),
            Self::Array(array) => {
                let own = Size { bytes: CONTAINER_BYTES + array.len() * VALUE_BYTES, saved_bytes: array.saved_bytes() };
                array.unpacked().iter().map(Self::heap_size).fold(own, Add::add)
            }
            Self::Object(object) => {
                let members = object.iter().map(|(name, value)| value.heap_size() + name.heap_bytes().into());
                members.fold(Object::heap_bytes_for(object.len()).into(), Add::add)
            }
            _ => Size::default(),
        }
    }

    /// Returns the nesting depth of arrays and objects, which is 0 for a scalar.
    pub(crate) fn depth(&self) -> usize {
        match self {
            Self::Array(array) => 1 + array.unpacked().iter().map(Self::depth).max().unwrap_or(0),
            Self::Object(object) => 1 + object.iter().map(|(_, value)| value.depth()).max().unwrap_or(0),
            _ => 0,
        }
    }

    /// Converts a number to the nearest float. Returns `None` for other types.
    pub(crate) fn as_f64(&self) -> Option<f64> {
        match *self {
            Self::Int(number) => Some(number as f64),
            Self::UInt(number) => Some(number as f64),
            Self::Float(number) => Some(number),
            _ => None,
        }
    }

    pub(super) fn compact(&mut self, compaction: &mut Compaction) -> Step {
        match self {
            Self::String(text) => {
                text.compact(compaction);
                DONE
            }
            Self::Array(array) => array.compact(compaction),
            Self::Object(object) => object.compact(compaction),
            _ => DONE,
        }
    }
}

impl From<u64> for Value {
    fn from(number: u64) -> Self {
        i64::try_from(number).map_or(Self::UInt(number), Self::Int)
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Size {
    /// The size that limits apply to. It depends only on the content.
    pub(super) bytes: usize,
    /// The part of `bytes` that packing saves.
    pub(super) saved_bytes: usize,
}

impl From<usize> for Size {
    fn from(bytes: usize) -> Self {
        Self { bytes, saved_bytes: 0 }
    }
}

impl Add for Size {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { bytes: self.bytes + other.bytes, saved_bytes: self.saved_bytes + other.saved_bytes }
    }
}

impl Sub for Size {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self { bytes: self.bytes - other.bytes, saved_bytes: self.saved_bytes - other.saved_bytes }
    }
}

/// Shrinks a mostly empty vector, so that the real memory use stays close to the computed size. Returns whether it did.
pub(super) fn release_spare<T>(items: &mut Vec<T>) -> bool {
    let is_sparse = items.capacity() > 3 * items.len() + 4;
    if is_sparse {
        items.shrink_to_fit();
    }
    is_sparse
}

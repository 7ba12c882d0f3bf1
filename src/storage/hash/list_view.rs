//! The read view of a list, and the encoding of a small list.
//!
//! ```text
//! small list := count: varint | packed elements
//! ```

use super::packed::{self, Elements};
use super::quicklist::Quicklist;
use crate::codec::{read_varint, varint_bytes};
use crate::storage::StorageResult;
use crate::storage::lists::VisitElement;
use crate::storage::object_codec::corrupt;

#[derive(Clone, Copy)]
pub struct ListElements<'a>(Form<'a>);

#[derive(Clone, Copy)]
enum Form<'a> {
    Small { packed: &'a [u8], count: usize },
    Large(&'a Quicklist),
}

impl<'a> ListElements<'a> {
    pub(super) fn small(payload: &'a [u8]) -> Self {
        let (count, packed) = split(payload);
        Self(Form::Small { packed, count })
    }

    pub(super) fn large(list: &'a Quicklist) -> Self {
        Self(Form::Large(list))
    }

    pub(crate) fn len(&self) -> u64 {
        match self.0 {
            Form::Small { count, .. } => count as u64,
            Form::Large(list) => list.len(),
        }
    }

    pub(crate) fn get(&self, index: u64) -> Option<&'a [u8]> {
        match self.0 {
            Form::Small { count, .. } if index >= count as u64 => None,
            Form::Small { packed, count } => {
                Elements::of(&packed[packed::offset_of(packed, index as usize, count)..]).next()
            }
            Form::Large(list) => list.get(index),
        }
    }

    /// Visits the elements starting at index `from`, towards the head if `reverse`, until `visit` returns false.
    pub(crate) fn walk(&self, from: u64, reverse: bool, visit: &mut VisitElement<'_>) {
        match self.0 {
            Form::Small { count, .. } if from >= count as u64 => {}
            Form::Small { packed, count } if reverse => {
                let end = packed::offset_of(packed, from as usize + 1, count);
                Elements::of(&packed[..end]).rev().all(visit);
            }
            Form::Small { packed, count } => {
                let start = packed::offset_of(packed, from as usize, count);
                Elements::of(&packed[start..]).all(visit);
            }
            Form::Large(list) => list.walk(from, reverse, visit),
        }
    }
}

/// Splits a small list into its element count and its packed elements.
pub(super) fn split(payload: &[u8]) -> (usize, &[u8]) {
    let (count, used) = read_varint(payload).expect("small lists are verified when they are made");
    (count as usize, &payload[used..])
}

/// Validates an untrusted small list.
pub(super) fn verify(payload: &[u8]) -> StorageResult<()> {
    let mut reader = crate::codec::Reader::new(payload, "small list");
    let count = reader.varint()?;
    let used = payload.len() - reader.remaining();
    if count == 0 || used != varint_bytes(count) || packed::verify(reader.take_rest())? != count {
        return Err(corrupt(&reader, format_args!("{count} elements")));
    }
    Ok(())
}

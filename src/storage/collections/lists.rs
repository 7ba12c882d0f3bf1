//! The read view of a list, and the list operations that every engine implements.

use std::borrow::Cow;
use std::ops::Range;

use crate::storage::hash::ListElements;
use crate::storage::lists::{ListEnd, VisitElement};
use crate::storage::rows::RowList;
use crate::storage::{Address, Object, StorageResult};
use crate::types::UnixMs;

pub enum ListRead<'a> {
    Native(ListElements<'a>),
    Rows(RowList<'a>),
}

impl<'a> ListRead<'a> {
    pub(crate) fn len(&self) -> u64 {
        match self {
            Self::Native(list) => list.len(),
            Self::Rows(list) => list.len(),
        }
    }

    /// Returns `None` if `index` is out of range.
    pub(crate) fn get(&self, index: u64) -> StorageResult<Option<Cow<'a, [u8]>>> {
        match self {
            Self::Native(list) => Ok(list.get(index).map(Cow::Borrowed)),
            Self::Rows(list) => Ok(list.get(index)?.map(Cow::Owned)),
        }
    }

    /// Visits the elements from index `from` on, towards the head if `reverse`, until `visit` returns false.
    pub(crate) fn walk(&self, from: u64, reverse: bool, visit: &mut VisitElement<'_>) -> StorageResult<()> {
        match self {
            Self::Native(list) => {
                list.walk(from, reverse, visit);
                Ok(())
            }
            Self::Rows(list) => list.walk(from, reverse, visit),
        }
    }

    pub(in crate::storage) fn to_object(&self) -> StorageResult<Object> {
        let mut elements = Vec::with_capacity(usize::try_from(self.len()).unwrap_or(0));
        self.walk(0, false, &mut |element| {
            elements.push(element.to_vec());
            true
        })?;
        Ok(Object::List(elements))
    }
}

/// All operations except `put_list` fail with `WrongType` if the key holds another type.
pub trait ListEngine {
    fn list_object(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<Object>> {
        self.list(at, now)?.map(|list| list.to_object()).transpose()
    }
    /// Creates or replaces a key with a whole list.
    fn put_list(&mut self, at: Address<'_>, elements: Vec<Vec<u8>>, expires_at: Option<UnixMs>) -> StorageResult<()>;

    fn list(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<ListRead<'_>>>;
    /// Pushes elements in order, creating the list if necessary. Returns its new length.
    fn list_push(&mut self, at: Address<'_>, end: ListEnd, elements: &[&[u8]], now: UnixMs) -> StorageResult<u64>;
    /// Removes up to `count` elements from one end, and the key if the list becomes empty. Passes each element to
    /// `popped` in pop order, and returns their number.
    fn list_pop(
        &mut self,
        at: Address<'_>,
        end: ListEnd,
        count: u64,
        now: UnixMs,
        popped: &mut dyn FnMut(&[u8]),
    ) -> StorageResult<u64>;
    /// Inserts an element before the one at `index`, which must exist.
    fn list_insert(&mut self, at: Address<'_>, index: u64, element: &[u8], now: UnixMs) -> StorageResult<()>;
    /// Replaces the element at `index`, which must exist.
    fn list_set(&mut self, at: Address<'_>, index: u64, element: &[u8], now: UnixMs) -> StorageResult<()>;
    /// Removes sorted, disjoint, non-empty, in-bounds ranges of elements, and the key if the list becomes empty.
    fn list_remove(&mut self, at: Address<'_>, ranges: &[Range<u64>], now: UnixMs) -> StorageResult<()>;
}

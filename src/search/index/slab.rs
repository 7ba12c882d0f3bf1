//! Containers indexed by small integers.

use std::sync::Arc;

use roaring::RoaringBitmap;

use super::pages::Pages;

/// A slab that always allocates the lowest free number, so that it can shrink from the end.
#[derive(Clone, Default)]
pub(in crate::search) struct Slab<T> {
    items: Pages<T>,
    end: u32,
    free: RoaringBitmap,
}

impl<T: Clone + Default> Slab<T> {
    pub(in crate::search) fn insert(&mut self, item: T) -> u32 {
        let number = self.free.min().unwrap_or(self.end);
        self.free.remove(number);
        self.end = self.end.max(number + 1);
        self[number] = item;
        number
    }

    pub(in crate::search) fn remove(&mut self, number: u32) {
        self[number] = T::default();
        self.free.insert(number);
        while self.end > 0 && self.free.remove(self.end - 1) {
            self.end -= 1;
        }
        self.items.truncate(self.end);
    }

    /// Returns an exclusive upper bound on the numbers in use. Free numbers below it hold the default value.
    pub(in crate::search) fn end(&self) -> u32 {
        self.end
    }
}

impl<T: Clone + Default> std::ops::Index<u32> for Slab<T> {
    type Output = T;

    #[inline]
    fn index(&self, number: u32) -> &T {
        self.items.get(number).expect("the number was given out")
    }
}

impl<T: Clone + Default> std::ops::IndexMut<u32> for Slab<T> {
    #[inline]
    fn index_mut(&mut self, number: u32) -> &mut T {
        self.items.get_mut(number)
    }
}

/// A list that stores a single element inline, and is no larger than an `Arc<[T]>`.
#[derive(Clone)]
pub(in crate::search) enum List<T> {
    One(T),
    Other(Arc<[T]>),
}

impl<T> Default for List<T> {
    fn default() -> Self {
        Self::Other(Arc::default())
    }
}

impl<T> std::ops::Deref for List<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        match self {
            Self::One(only) => std::slice::from_ref(only),
            Self::Other(all) => all,
        }
    }
}

/// A list for each document, optimized for lists of one element.
#[derive(Clone, Default)]
pub(in crate::search) struct Lists<T> {
    lists: Pages<List<T>>,
    pub(in crate::search) bytes: usize,
}

impl<T: Copy> Lists<T> {
    pub(in crate::search) fn get(&self, document: u32) -> &[T] {
        self.lists.get(document).map_or(&[], |list| list)
    }

    pub(in crate::search) fn replace(&mut self, document: u32, new: &[T]) -> List<T> {
        if new.is_empty() && self.get(document).is_empty() {
            return List::default();
        }
        let list = match *new {
            [] => List::default(),
            [only] => List::One(only),
            _ => List::Other(new.into()),
        };
        let old = std::mem::replace(self.lists.get_mut(document), list);
        let bytes = |list: &[T]| if list.is_empty() { 0 } else { size_of_val(&old) + size_of_val(&list[1..]) };
        self.bytes = self.bytes + bytes(new) - bytes(&old);
        old
    }

    /// Frees the space of the documents from `end` on, whose lists must be empty.
    pub(in crate::search) fn truncate(&mut self, end: u32) {
        self.lists.truncate(end);
    }
}

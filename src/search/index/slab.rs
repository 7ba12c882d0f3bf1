//! Containers for things that are known by small numbers.

use roaring::RoaringBitmap;

/// Gives out the lowest free number, so that it can shrink from the end.
#[derive(Default)]
pub(in crate::search) struct Slab<T> {
    items: Vec<T>,
    free: RoaringBitmap,
}

/// Frees the spare capacity of a vector that is mostly unused.
fn shrink<T>(items: &mut Vec<T>) {
    if items.len() < items.capacity() / 4 {
        items.shrink_to_fit();
    }
}

/// Grows by an eighth instead of doubling.
fn extend_to<T: Default>(items: &mut Vec<T>, len: usize) {
    if len > items.capacity() {
        items.reserve_exact(len - items.len() + len / 8);
    }
    items.resize_with(len.max(items.len()), T::default);
}

impl<T: Default> Slab<T> {
    pub(in crate::search) fn insert(&mut self, item: T) -> u32 {
        let number = self.free.min().unwrap_or(self.end());
        self.free.remove(number);
        extend_to(&mut self.items, number as usize + 1);
        self[number] = item;
        number
    }

    pub(in crate::search) fn remove(&mut self, number: u32) -> T {
        let item = std::mem::take(&mut self[number]);
        self.free.insert(number);
        while self.end() > 0 && self.free.remove(self.end() - 1) {
            self.items.pop();
        }
        shrink(&mut self.items);
        item
    }

    /// All numbers are below this. A free one has the default value.
    pub(in crate::search) fn end(&self) -> u32 {
        self.items.len() as u32
    }
}

impl<T> std::ops::Index<u32> for Slab<T> {
    type Output = T;

    fn index(&self, number: u32) -> &T {
        &self.items[number as usize]
    }
}

impl<T> std::ops::IndexMut<u32> for Slab<T> {
    fn index_mut(&mut self, number: u32) -> &mut T {
        &mut self.items[number as usize]
    }
}

/// It is no larger than a boxed slice.
pub(in crate::search) enum List<T> {
    One(T),
    Other(Box<[T]>),
}

impl<T> Default for List<T> {
    fn default() -> Self {
        Self::Other(Box::default())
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

/// A list for each document. Most have one element.
#[derive(Default)]
pub(in crate::search) struct Lists<T> {
    lists: Vec<List<T>>,
    pub(in crate::search) bytes: usize,
}

impl<T: Copy> Lists<T> {
    pub(in crate::search) fn get(&self, document: u32) -> &[T] {
        self.lists.get(document as usize).map_or(&[], |list| list)
    }

    pub(in crate::search) fn replace(&mut self, document: u32, new: &[T]) -> List<T> {
        if new.is_empty() && self.get(document).is_empty() {
            return List::default();
        }
        extend_to(&mut self.lists, document as usize + 1);
        let list = if let &[only] = new { List::One(only) } else { List::Other(new.into()) };
        let old = std::mem::replace(&mut self.lists[document as usize], list);
        let bytes = |list: &[T]| if list.is_empty() { 0 } else { size_of_val(&old) + size_of_val(&list[1..]) };
        self.bytes = self.bytes + bytes(new) - bytes(&old);
        old
    }

    /// Frees the room of documents from `end` on, which must have no elements.
    pub(in crate::search) fn truncate(&mut self, end: u32) {
        self.lists.truncate(end as usize);
        shrink(&mut self.lists);
    }
}

/// The documents that have a term or a vector.
#[derive(Default)]
pub(in crate::search) enum Postings {
    #[default]
    None,
    One(u32),
    Many(Box<RoaringBitmap>),
}

impl Postings {
    pub(in crate::search) fn is_empty(&self) -> bool {
        matches!(self, Self::None)
    }

    pub(in crate::search) fn insert(&mut self, document: u32) {
        match self {
            Self::None => *self = Self::One(document),
            Self::One(only) if *only == document => {}
            Self::One(only) => *self = Self::Many(Box::new([*only, document].into())),
            Self::Many(all) => _ = all.insert(document),
        }
    }

    pub(in crate::search) fn remove(&mut self, document: u32) {
        match self {
            Self::One(only) if *only == document => *self = Self::None,
            Self::Many(all) => {
                all.remove(document);
                if all.len() == 1 {
                    *self = all.min().map_or(Self::None, Self::One);
                }
            }
            _ => {}
        }
    }

    pub(in crate::search) fn iter(&self) -> impl Iterator<Item = u32> {
        let (one, many) = match self {
            Self::None => (None, None),
            Self::One(only) => (Some(*only), None),
            Self::Many(all) => (None, Some(all.iter())),
        };
        one.into_iter().chain(many.into_iter().flatten())
    }

    pub(in crate::search) fn add_to(&self, documents: &mut RoaringBitmap) {
        match self {
            Self::None => {}
            Self::One(only) => _ = documents.insert(*only),
            Self::Many(all) => *documents |= &**all,
        }
    }

    /// Whether one of them passes a filter.
    pub(in crate::search) fn meets(&self, filter: Option<&RoaringBitmap>) -> bool {
        match (self, filter) {
            (Self::None, _) => false,
            (_, None) => true,
            (Self::One(only), Some(filter)) => filter.contains(*only),
            (Self::Many(all), Some(filter)) => !all.is_disjoint(filter),
        }
    }

    /// An estimate of its memory on the heap.
    pub(in crate::search) fn bytes(&self) -> usize {
        const BITMAP_BYTES: usize = 192;
        if let Self::Many(all) = self { BITMAP_BYTES + 2 * all.len() as usize } else { 0 }
    }
}

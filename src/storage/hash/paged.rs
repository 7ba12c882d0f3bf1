//! A vector whose pages are shared with snapshots, copy-on-write.
//!
//! ```text
//! short: | item | item | ...                          one vector, up to FLAT_MAX items
//! long:  | page | page | ... | tail |                 full pages behind `Arc`s, and a vector with the rest
//! ```
//!
//! Freezing a long vector takes one reference per page and copies the tail. A write to a shared page copies that page
//! first. The last owner of a page frees its items, on whichever thread drops it.
//!
//! A short vector has no pages: it is the size of a `Vec` and needs no extra indirection.

use std::collections::VecDeque;
use std::ops::{Index, IndexMut};

use super::cpu;
use super::dense::grown;
use super::sharing::{Frozen, Keep, Live};
use crate::types::compaction::{Compaction, DONE, Step};

/// Items per page. Together with the three reference counts (`sharing`), a page of blobs fills a 3 KiB allocation, and
/// a page of scores 4 KiB.
pub(super) const PAGE_ITEMS: usize = 508;
/// Maximum number of items without paging. A slot's table stays below it with a hundred million evenly spread keys.
pub(super) const FLAT_MAX: usize = 16 * PAGE_ITEMS;
/// A removal does not shrink a capacity of up to this many items.
pub(super) const SHRINK_MIN: usize = 32;

#[derive(Clone)]
pub(super) struct Paged<T: Keep>(Form<T>);

#[derive(Clone)]
enum Form<T: Keep> {
    Flat(Vec<T>),
    Pages(Box<Pages<T>>),
}

const _: () = assert!(size_of::<Paged<f64>>() == size_of::<Vec<f64>>());

#[derive(Clone)]
struct Pages<T: Keep> {
    full: Vec<Live<[T; PAGE_ITEMS]>>,
    /// Up to a page of items.
    tail: Vec<T>,
}

impl<T: Keep> Pages<T> {
    fn push(&mut self, item: T) {
        if self.tail.len() == PAGE_ITEMS {
            let page: Vec<T> = self.tail.drain(..).collect();
            self.full.push(Live::new(page.try_into().ok().expect("the tail was as long as a page")));
        }
        self.tail.push(item);
    }

    fn pop(&mut self) -> Option<T> {
        if self.tail.is_empty() {
            self.tail.extend(self.full.pop()?.into_inner());
        }
        self.tail.pop()
    }
}

impl<T: Keep> Paged<T> {
    /// Creates an empty vector with capacity for `items`, up to `FLAT_MAX`.
    pub(super) fn with_capacity(items: usize) -> Self {
        Self(Form::Flat(Vec::with_capacity(items.min(FLAT_MAX))))
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        match &self.0 {
            Form::Flat(items) => items.len(),
            Form::Pages(pages) => pages.full.len() * PAGE_ITEMS + pages.tail.len(),
        }
    }

    pub(super) fn has_pages(&self) -> bool {
        matches!(self.0, Form::Pages(_))
    }

    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        match &self.0 {
            Form::Flat(items) => items.capacity(),
            Form::Pages(pages) => pages.full.len() * PAGE_ITEMS + pages.tail.capacity(),
        }
    }

    /// Returns the full pages and the remaining items.
    fn split(&self) -> (&[Live<[T; PAGE_ITEMS]>], &[T]) {
        match &self.0 {
            Form::Flat(items) => (&[], items),
            Form::Pages(pages) => (&pages.full, &pages.tail),
        }
    }

    /// Iterates over the items in order, as contiguous slices.
    pub(super) fn runs(&self) -> impl Iterator<Item = &[T]> {
        let (full, tail) = self.split();
        full.iter().map(|page| &page[..]).chain([tail])
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.runs().flatten()
    }

    #[inline]
    pub(super) fn prefetch(&self, position: usize) {
        cpu::prefetch(&self[position]);
    }

    /// Prefetches an item that is about to change, and the reference counts at the start of its page.
    #[inline]
    pub(super) fn prefetch_for_write(&self, position: usize) {
        self.prefetch(position);
        self.prefetch(position - position % PAGE_ITEMS);
    }

    /// Prefetches the memory that the next push writes.
    #[inline]
    pub(super) fn prefetch_end(&self) {
        cpu::prefetch_bytes(self.split().1.as_ptr_range().end.addr(), size_of::<T>());
    }

    /// Appends an item. A short vector grows by one allocator size class at a time.
    #[inline]
    pub(super) fn push(&mut self, item: T) {
        match &mut self.0 {
            Form::Flat(items) if items.len() < FLAT_MAX => {
                if items.len() == items.capacity() {
                    items.reserve_exact(grown::<T>(items.len()) - items.len());
                }
                items.push(item);
            }
            Form::Flat(items) => {
                let mut pages = Pages { full: Vec::new(), tail: Vec::with_capacity(PAGE_ITEMS) };
                items.drain(..).chain([item]).for_each(|item| pages.push(item));
                self.0 = Form::Pages(Box::new(pages));
            }
            Form::Pages(pages) => pages.push(item),
        }
    }

    /// Removes an item and moves the last one into its place. Shrinks when three quarters of the capacity are unused.
    pub(super) fn swap_remove(&mut self, position: usize) -> T {
        let last = match &mut self.0 {
            Form::Flat(items) => {
                let removed = items.swap_remove(position);
                if items.capacity() > SHRINK_MIN && items.len() < items.capacity() / 4 {
                    items.shrink_to(grown::<T>(items.len()));
                }
                return removed;
            }
            Form::Pages(pages) => pages.pop().expect("a vector with pages has items"),
        };
        let len = self.len();
        let removed = if position == len { last } else { std::mem::replace(&mut self[position], last) };
        if len < FLAT_MAX / 4
            && let Form::Pages(pages) = &mut self.0
        {
            let mut items = Vec::with_capacity(grown::<T>(len));
            pages.full.drain(..).for_each(|page| items.extend(page.into_inner()));
            items.append(&mut pages.tail);
            self.0 = Form::Flat(items);
        }
        removed
    }

    /// Returns a point-in-time view. Full pages are shared, and the other items are cloned.
    pub(super) fn freeze(&self) -> FrozenPages<T> {
        let (full, tail) = self.split();
        FrozenPages { full: full.iter().map(Live::freeze).collect(), tail: Some(Frozen::alone(tail.into())), taken: 0 }
    }

    /// Compacts the vector, and calls `visit` to compact each slice of items that is not shared.
    pub(super) fn compact(
        &mut self,
        compaction: &mut Compaction,
        mut visit: impl FnMut(&mut Compaction, &mut [T]) -> Step,
    ) -> Step {
        let Pages { full, tail } = match &mut self.0 {
            Form::Flat(items) => {
                compaction.vec_within(items, grown::<T>(items.len()));
                return visit(compaction, items);
            }
            Form::Pages(pages) => compaction.boxed(pages, || Pages { full: Vec::new(), tail: Vec::new() }),
        };
        compaction.vec_within(full, 2 * full.len());
        compaction.vec(tail);
        compaction.each(full.len() + 1, |compaction, number| match full.get_mut(number) {
            Some(page) => page.compact(compaction).map_or(DONE, |items| visit(compaction, items)),
            None => visit(compaction, tail),
        })
    }
}

impl<T: Keep> Index<usize> for Paged<T> {
    type Output = T;

    #[inline]
    fn index(&self, position: usize) -> &T {
        match &self.0 {
            Form::Flat(items) => &items[position],
            Form::Pages(pages) => match pages.full.get(position / PAGE_ITEMS) {
                Some(page) => &page[position % PAGE_ITEMS],
                None => &pages.tail[position - pages.full.len() * PAGE_ITEMS],
            },
        }
    }
}

impl<T: Keep> IndexMut<usize> for Paged<T> {
    #[inline]
    fn index_mut(&mut self, position: usize) -> &mut T {
        match &mut self.0 {
            Form::Flat(items) => &mut items[position],
            Form::Pages(pages) => {
                let Pages { full, tail } = &mut **pages;
                let in_pages = full.len() * PAGE_ITEMS;
                match full.get_mut(position / PAGE_ITEMS) {
                    Some(page) => &mut page.make_mut()[position % PAGE_ITEMS],
                    None => &mut tail[position - in_pages],
                }
            }
        }
    }
}

/// A point-in-time view of a `Paged`, consumed from the front. Each page is released after its last item.
pub(super) struct FrozenPages<T: Keep> {
    full: VecDeque<Frozen<[T; PAGE_ITEMS]>>,
    /// A copy of the items after the full pages: all items of a short vector. Can be empty.
    tail: Option<Frozen<Box<[T]>>>,
    /// Number of items consumed from the first page.
    taken: usize,
}

impl<T: Keep> FrozenPages<T> {
    /// Returns the next contiguous items, or an empty slice at the end.
    pub(super) fn front(&self) -> &[T] {
        match (self.full.front(), &self.tail) {
            (Some(page), _) => &page[self.taken..],
            (None, Some(tail)) => &tail[self.taken..],
            (None, None) => &[],
        }
    }

    /// Consumes the first `items` items of [`front`](Self::front).
    pub(super) fn advance(&mut self, items: usize) {
        self.taken += items;
        if self.front().is_empty() {
            if self.full.pop_front().is_none() {
                self.tail = None;
            }
            self.taken = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::rng::Rng;

    impl Keep for u64 {}

    fn thawed(mut frozen: FrozenPages<u64>) -> Vec<u64> {
        let mut items = Vec::new();
        while let Some(&item) = frozen.front().first() {
            items.push(item);
            frozen.advance(1);
        }
        items
    }

    #[test]
    fn agrees_with_a_vector_and_what_is_frozen_stays() {
        let mut rng = Rng::new(3);
        let (mut paged, mut plain) = (Paged::with_capacity(0), Vec::new());
        let mut frozen = Vec::new();
        for (growing, has_pages) in [(70, true), (10, false), (70, true)] {
            for step in 0..30_000 {
                let (item, position) = (rng.next_u64(), rng.below(plain.len().max(1) as u64) as usize);
                if plain.is_empty() || rng.below(100) < growing {
                    paged.push(item);
                    plain.push(item);
                } else if rng.below(4) == 0 {
                    (paged[position], plain[position]) = (item, item);
                } else {
                    assert_eq!(paged.swap_remove(position), plain.swap_remove(position));
                }
                if step % 1500 == 0 {
                    frozen.push((paged.freeze(), plain.clone()));
                }
            }
            assert_eq!((paged.len(), paged.has_pages()), (plain.len(), has_pages));
            assert!(paged.iter().eq(&plain));
        }
        for (frozen, plain) in frozen {
            assert!(thawed(frozen) == plain);
        }
    }
}

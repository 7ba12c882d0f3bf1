//! Copy-on-write sequences. Clones share their pages, and a write to a shared page copies only that page.

use std::sync::Arc;

/// Not 64, because the `Arc`'s two reference counts would then push a page into the allocator's next size class.
const PAGE_ITEMS: usize = 62;
const RUN_ITEMS_MAX: usize = 512;

/// A paged array. Items that were never set have the default value.
#[derive(Clone, Default)]
pub(super) struct Pages<T>(Vec<Arc<[T; PAGE_ITEMS]>>);

impl<T: Clone + Default> Pages<T> {
    #[inline]
    pub(super) fn get(&self, at: u32) -> Option<&T> {
        Some(&self.0.get(at as usize / PAGE_ITEMS)?[at as usize % PAGE_ITEMS])
    }

    #[inline]
    pub(super) fn get_mut(&mut self, at: u32) -> &mut T {
        let page = at as usize / PAGE_ITEMS;
        if page >= self.0.len() {
            self.0.resize(page + 1, Arc::new(std::array::from_fn(|_| T::default())));
        }
        &mut Arc::make_mut(&mut self.0[page])[at as usize % PAGE_ITEMS]
    }

    /// Frees the pages beyond `end`. The items from `end` on must have the default value.
    pub(super) fn truncate(&mut self, end: u32) {
        self.0.truncate((end as usize).div_ceil(PAGE_ITEMS));
        self.0.shrink_to(4 * self.0.len());
    }
}

/// A sorted set, stored as non-empty runs. The caller defines the order by passing `is_before`, which must be true
/// exactly for the items before the target position.
#[derive(Clone, Default)]
pub(super) struct Sorted<T> {
    runs: Vec<Arc<Vec<T>>>,
    len: usize,
}

impl<T: Copy + PartialEq> Sorted<T> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns the index of the run that contains the target position, and the offset in that run.
    fn place(&self, is_before: impl Fn(&T) -> bool) -> (usize, usize) {
        let Some((_, others)) = self.runs.split_last() else { return (0, 0) };
        let run = others.partition_point(|run| run.last().is_some_and(&is_before));
        (run, self.runs[run].partition_point(is_before))
    }

    pub(super) fn insert(&mut self, item: T, is_before: impl Fn(&T) -> bool) {
        let (number, at) = self.place(is_before);
        self.runs.resize_with(self.runs.len().max(1), Arc::default);
        let run = Arc::make_mut(&mut self.runs[number]);
        if run.get(at) != Some(&item) {
            run.insert(at, item);
            self.len += 1;
        }
        if run.len() == RUN_ITEMS_MAX {
            let half = run.split_off(RUN_ITEMS_MAX / 2);
            run.shrink_to_fit();
            self.runs.insert(number + 1, half.into());
        }
    }

    pub(super) fn remove(&mut self, item: T, is_before: impl Fn(&T) -> bool) {
        let (number, at) = self.place(is_before);
        let Some(run) = self.runs.get_mut(number).filter(|run| run.get(at) == Some(&item)) else { return };
        let run = Arc::make_mut(run);
        run.remove(at);
        self.len -= 1;
        if run.is_empty() {
            self.runs.remove(number);
        } else if run.len() < run.capacity() / 4 {
            run.shrink_to_fit();
        }
    }

    /// Iterates over the items in order, starting at the first one for which `is_before` is false.
    pub(super) fn starting(&self, is_before: impl Fn(&T) -> bool) -> impl Iterator<Item = T> {
        let (run, at) = self.place(is_before);
        self.runs[run..].iter().flat_map(|run| run.iter()).skip(at).copied()
    }

    /// Estimates the number of items between two positions.
    pub(super) fn estimate(&self, start: impl Fn(&T) -> bool, end: impl Fn(&T) -> bool) -> usize {
        let ((first, skipped), (last, taken)) = (self.place(start), self.place(end));
        match self.runs.get(first..last) {
            Some([run, others @ ..]) => run.len() - skipped + others.len() * self.len / self.runs.len() + taken,
            Some([]) => taken.saturating_sub(skipped),
            None => 0,
        }
    }
}

impl<T: Copy + Ord> Sorted<T> {
    /// Inserts or removes an item, using the natural order of `T`.
    pub(super) fn set(&mut self, item: T, is_member: bool) {
        if is_member { self.insert(item, |it| *it < item) } else { self.remove(item, |it| *it < item) }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::types::rng::Rng;

    #[test]
    fn each_clone_keeps_its_items() {
        let (mut rng, mut clones) = (Rng::new(1), Vec::new());
        let (mut sorted, mut pages, mut model) = (Sorted::default(), Pages::default(), BTreeSet::new());
        for step in 0..40_000 {
            let (item, is_member) = (rng.next_u64() as u32 % 3000, step < 10_000 && step % 4 > 0);
            sorted.set(item, is_member);
            *pages.get_mut(item) = is_member;
            let _ = if is_member { model.insert(item) } else { model.remove(&item) };
            clones.extend((step % 999 == 0).then(|| (sorted.clone(), pages.clone(), model.clone(), item)));
        }
        for (sorted, pages, model, least) in clones {
            assert_eq!(sorted.len(), model.len());
            assert!(sorted.starting(|it| *it < least).eq(model.range(least..).copied()));
            assert!((0..3000).filter(|&at| pages.get(at) == Some(&true)).eq(model));
        }
    }
}

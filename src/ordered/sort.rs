//! A sort that is compiled once for all element types.

use std::cmp::Ordering;

/// Stable sorts like those of slices. They cost an allocation, and an indirect call for each comparison.
pub(crate) trait ColdSort<T> {
    fn cold_sort_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    fn cold_sort_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.cold_sort_by(|one, other| key(one).cmp(&key(other)));
    }

    fn cold_sort(&mut self)
    where
        T: Ord,
    {
        self.cold_sort_by(T::cmp);
    }
}

impl<T> ColdSort<T> for [T] {
    fn cold_sort_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        if self.len() > 1 {
            let sources = sorted_positions(self.len(), &mut |one, other| compare(&self[one], &self[other]));
            permute(sources, &mut |one, other| self.swap(one, other));
        }
    }
}

#[inline(never)]
fn sorted_positions(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut positions = Vec::from_iter(0..len);
    positions.sort_by(|&one, &other| compare(one, other));
    positions
}

/// Moves the item at `sources[n]` to position `n`, one cycle at a time.
#[inline(never)]
fn permute(mut sources: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..sources.len() {
        let mut at = start;
        loop {
            let source = std::mem::replace(&mut sources[at], at);
            if source == start {
                break;
            }
            swap(at, source);
            at = source;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ordered::scrambled;

    #[test]
    fn the_order_is_that_of_the_standard_stable_sort() {
        for len in (0..70).chain([2000]) {
            let mut ours = Vec::from_iter((0..len).map(|at| (scrambled(at) % (len / 2 + 2), at)));
            let mut expected = ours.clone();
            ours.cold_sort_by_key(|it| it.0);
            expected.sort_by_key(|it| it.0);
            assert_eq!(ours, expected);
        }
    }
}

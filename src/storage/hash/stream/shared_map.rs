//! An ordered map with copy-on-write pages, so that forking a stream does not copy all its pending entries.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::storage::hash::small_map::SmallMap;
use crate::types::compaction::{Compaction, DONE, Step};

/// A page with more entries is split in half. A write copies at most one page.
const PAGE_MAX_ENTRIES: usize = 1024;

/// Until the map first exceeds `PAGE_MAX_ENTRIES`, all its entries are in `tail`.
#[derive(Clone)]
pub(super) struct SharedMap<K, V> {
    /// Each page is keyed by the highest key that it may hold. No page is empty.
    pages: BTreeMap<K, Arc<SmallMap<K, V>>>,
    /// The entries above all pages. Never shared.
    tail: SmallMap<K, V>,
    len: usize,
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self { pages: BTreeMap::new(), tail: SmallMap::default(), len: 0 }
    }
}

impl<K: Copy + Ord, V: Clone> SharedMap<K, V> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, key: &K) -> Option<&V> {
        self.pages.range(key..).next().map_or(&self.tail, |(_, page)| page).get(key)
    }

    pub(super) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let page = self.pages.range_mut(key..).next().map_or(&mut self.tail, |(_, page)| Arc::make_mut(page));
        let old = page.insert(key, value);
        self.len += usize::from(old.is_none());
        if page.len() > PAGE_MAX_ENTRIES {
            let (bound, next) = {
                let mut middle = page.iter().map(|(&key, _)| key).skip(PAGE_MAX_ENTRIES / 2);
                middle.next().zip(middle.next()).expect("the page is full")
            };
            let upper = page.split_off(&next);
            let lower = std::mem::replace(page, upper);
            self.pages.insert(bound, Arc::new(lower));
        }
        old
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        let old = match self.pages.range_mut(key..).next() {
            None => self.tail.remove(key),
            Some((&bound, page)) => {
                let old = Arc::make_mut(page).remove(key);
                if page.is_empty() {
                    self.pages.remove(&bound);
                }
                old
            }
        };
        self.len -= usize::from(old.is_some());
        old
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.pages.values().flat_map(|page| page.iter()).chain(self.tail.iter())
    }

    pub(super) fn keys(&self) -> impl DoubleEndedIterator<Item = K> {
        self.iter().map(|(&key, _)| key)
    }

    /// Iterates from `first` to `last`, both inclusive.
    pub(super) fn between(&self, first: K, last: K) -> impl Iterator<Item = (&K, &V)> {
        let pages = self.pages.range(first..).map(|(_, page)| &**page).chain([&self.tail]);
        pages.flat_map(move |page| page.range(first..)).take_while(move |(key, _)| **key <= last)
    }

    pub(super) fn compact(&mut self, compaction: &mut Compaction) -> Step {
        compaction.each(self.pages.len() + 1, |compaction, number| {
            let page = match self.pages.values_mut().nth(number) {
                Some(page) => compaction.arc(page, SmallMap::default),
                None => Some(&mut self.tail),
            };
            page.into_iter().for_each(|page| page.compact_short(compaction, |entry| entry));
            DONE
        })
    }
}

impl<K: Copy + Ord> FromIterator<K> for SharedMap<K, ()> {
    fn from_iter<I: IntoIterator<Item = K>>(keys: I) -> Self {
        let mut map = Self::default();
        for key in keys {
            map.insert(key, ());
        }
        map
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::rng::Rng;

    #[test]
    fn it_and_its_clones_equal_plain_trees() {
        let (mut rng, mut map, mut model) = (Rng::new(1), SharedMap::default(), BTreeMap::new());
        for round in 0..12 {
            let before = (map.clone(), model.clone());
            for _ in 0..4000 {
                let key = rng.below(10_000);
                assert_eq!(map.get(&key), model.get(&key));
                assert_eq!(map.insert(key, round), model.insert(key, round));
            }
            for key in (rng.below(10_000)..).take(3000) {
                assert_eq!(map.remove(&key), model.remove(&key));
            }
            let first = rng.below(10_000);
            assert!(map.between(first, first + 3000).eq(model.range(first..=first + 3000)));
            assert!(map.len() == model.len() && map.iter().eq(&model));
            assert!(before.0.iter().rev().eq(before.1.iter().rev()));
            assert!(map.pages.values().all(|page| !page.is_empty()));
        }
    }

    #[test]
    fn a_write_to_a_clone_copies_one_page() {
        let original = SharedMap::from_iter(0..20_000);
        let mut clone = original.clone();
        clone.remove(&7000);
        let own = clone.pages.values().filter(|page| Arc::strong_count(page) == 1);
        assert!(own.map(|page| page.len()).sum::<usize>() + clone.tail.len() <= 2 * PAGE_MAX_ENTRIES);
        assert_eq!(original.get(&7000), Some(&()));
    }
}

//! An ordered map that is a sorted vector while it is small.
//!
//! A `BTreeMap` allocates a node for eleven entries on its first insert. That node would dominate the memory of a short
//! stream or of a hash with a few expiring fields, and the per-entry memory accounting would miss it.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::{Bound, RangeBounds};

use crate::types::compaction::{Compaction, DONE, Step, TreeKey};

/// Above this length the map becomes a tree.
const VECTOR_MAX_ENTRIES: usize = 32;
/// A map that shrinks to this length becomes a vector without spare capacity.
const SHRUNK_ENTRIES: usize = 11;

/// The methods behave like those of `BTreeMap`.
#[derive(Clone)]
pub(super) enum SmallMap<K, V> {
    Vector(Vec<(K, V)>),
    #[allow(clippy::box_collection, reason = "the map is then no larger than a tree")]
    Tree(Box<BTreeMap<K, V>>),
}

impl<K, V> Default for SmallMap<K, V> {
    fn default() -> Self {
        Self::Vector(Vec::new())
    }
}

fn search<K: Borrow<Q>, Q: Ord + ?Sized, V>(entries: &[(K, V)], key: &Q) -> Result<usize, usize> {
    entries.binary_search_by(|(own, _)| own.borrow().cmp(key))
}

impl<K: Ord, V> SmallMap<K, V> {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Vector(entries) => entries.len(),
            Self::Tree(tree) => tree.len(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        match self {
            Self::Vector(entries) => search(entries, key).ok().map(|at| &entries[at].1),
            Self::Tree(tree) => tree.get(key),
        }
    }

    pub(super) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        match self {
            Self::Vector(entries) => search(entries, key).ok().map(|at| &mut entries[at].1),
            Self::Tree(tree) => tree.get_mut(key),
        }
    }

    pub(super) fn first_key_value(&self) -> Option<(&K, &V)> {
        match self {
            Self::Vector(entries) => entries.first().map(|(key, value)| (key, value)),
            Self::Tree(tree) => tree.first_key_value(),
        }
    }

    pub(super) fn last_key_value(&self) -> Option<(&K, &V)> {
        match self {
            Self::Vector(entries) => entries.last().map(|(key, value)| (key, value)),
            Self::Tree(tree) => tree.last_key_value(),
        }
    }

    pub(super) fn last_mut(&mut self) -> Option<(&K, &mut V)> {
        match self {
            Self::Vector(entries) => entries.last_mut().map(|(key, value)| (&*key, value)),
            Self::Tree(tree) => tree.iter_mut().next_back(),
        }
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.range(..)
    }

    pub(super) fn range(&self, range: impl RangeBounds<K>) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        let (of_vector, of_tree) = match self {
            Self::Vector(entries) => {
                let from_start = (range.start_bound(), Bound::Unbounded);
                let rest = &entries[entries.partition_point(|(key, _)| !from_start.contains(key))..];
                (&rest[..rest.partition_point(|(key, _)| range.contains(key))], Default::default())
            }
            Self::Tree(tree) => (&[][..], tree.range(range)),
        };
        of_vector.iter().map(|(key, value)| (key, value)).chain(of_tree)
    }

    pub(super) fn into_entries(self) -> Vec<(K, V)> {
        match self {
            Self::Vector(entries) => entries,
            Self::Tree(tree) => Vec::from_iter(*tree),
        }
    }

    /// Adds an entry. If the key exists, returns its current value and the rejected value instead.
    #[inline]
    pub(super) fn try_insert(&mut self, key: K, value: V) -> Result<(), (&mut V, V)> {
        if let Self::Vector(entries) = self
            && entries.len() == VECTOR_MAX_ENTRIES
        {
            *self = Self::Tree(Box::new(BTreeMap::from_iter(std::mem::take(entries))));
        }
        match self {
            Self::Vector(entries) => match search(entries, &key) {
                Ok(at) => return Err((&mut entries[at].1, value)),
                Err(at) => {
                    if entries.len() == entries.capacity() {
                        entries.reserve_exact(1 + entries.len() / 4);
                    }
                    entries.insert(at, (key, value));
                }
            },
            Self::Tree(tree) => match tree.entry(key) {
                Entry::Occupied(entry) => return Err((entry.into_mut(), value)),
                Entry::Vacant(entry) => _ = entry.insert(value),
            },
        }
        Ok(())
    }

    pub(super) fn insert(&mut self, key: K, value: V) -> Option<V> {
        self.try_insert(key, value).err().map(|(present, value)| std::mem::replace(present, value))
    }

    pub(super) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let value = match self {
            Self::Vector(entries) => entries.remove(search(entries, key).ok()?).1,
            Self::Tree(tree) => tree.remove(key)?,
        };
        if self.len() == SHRUNK_ENTRIES {
            let mut entries = std::mem::take(self).into_entries();
            entries.shrink_to_fit();
            *self = Self::Vector(entries);
        }
        Some(value)
    }

    pub(super) fn split_off(&mut self, key: &K) -> Self {
        match self {
            Self::Vector(entries) => Self::Vector(entries.split_off(entries.partition_point(|(own, _)| own < key))),
            Self::Tree(tree) => Self::Tree(Box::new(tree.split_off(key))),
        }
    }

    /// Compacts the map in one step, skipping the nodes of a long tree. Each moved entry is passed through `renew`.
    pub(super) fn compact_short(&mut self, compaction: &mut Compaction, renew: impl FnMut((K, V)) -> (K, V)) {
        match self {
            Self::Vector(entries) => {
                if compaction.must_move(entries.as_ptr(), entries.capacity() * size_of::<(K, V)>()) {
                    let mut moved = Vec::with_capacity(entries.len());
                    moved.extend(entries.drain(..).map(renew));
                    *entries = moved;
                }
            }
            Self::Tree(tree) => {
                let tree = compaction.boxed(tree, BTreeMap::new);
                compaction.short_tree(tree, renew);
            }
        }
    }
}

impl<K: TreeKey, V> SmallMap<K, V> {
    /// Compacts a map of any length.
    pub(super) fn compact(&mut self, compaction: &mut Compaction) -> Step {
        match self {
            Self::Vector(entries) => {
                compaction.vec(entries);
                DONE
            }
            Self::Tree(tree) => {
                let tree = compaction.boxed(tree, BTreeMap::new);
                compaction.tree(tree)
            }
        }
    }

    /// Compacts the map, and calls `visit` to compact each value.
    pub(super) fn compact_with_values(
        &mut self,
        compaction: &mut Compaction,
        mut visit: impl FnMut(&mut Compaction, &mut V) -> Step,
    ) -> Step {
        match self {
            Self::Vector(entries) => {
                compaction.vec(entries);
                compaction.each(entries.len(), |compaction, at| visit(compaction, &mut entries[at].1))
            }
            Self::Tree(tree) => {
                let tree = compaction.boxed(tree, BTreeMap::new);
                compaction.tree_with_values(tree, visit)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::rng::Rng;

    #[test]
    fn it_equals_a_tree_while_it_grows_and_shrinks() {
        let (mut rng, mut map, mut model) = (Rng::new(1), SmallMap::default(), BTreeMap::new());
        for is_growing in [true, false].repeat(5) {
            for value in 0..200 {
                let key = rng.below(50);
                if is_growing {
                    assert_eq!(map.insert(key, value), model.insert(key, value));
                } else {
                    assert_eq!(map.remove(&key), model.remove(&key));
                }
                let key = rng.below(50);
                assert_eq!(map.get(&key), model.get(&key));
                assert_eq!(map.get_mut(&key), model.get_mut(&key));
                assert_eq!(map.first_key_value(), model.first_key_value());
                assert_eq!(map.last_key_value(), model.last_key_value());
                assert_eq!(map.last_mut(), model.iter_mut().next_back());
                assert!(map.len() == model.len() && map.iter().eq(&model));
                assert!(map.range(key..=key + 9).rev().eq(model.range(key..=key + 9).rev()));
                let open = (Bound::Excluded(key), Bound::Excluded(key + 9));
                assert!(map.range(open).eq(model.range(open)));
                assert!(map.clone().split_off(&key).iter().eq(model.range(key..)));
            }
            assert_eq!(matches!(map, SmallMap::Tree(_)), is_growing);
        }
    }
}

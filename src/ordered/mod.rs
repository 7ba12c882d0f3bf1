//! Maps and sorts that generate little machine code.
//!
//! The standard library compiles a whole B-tree for each pair of key and value types, and a whole sort for each
//! comparison function, including one for each `collect()` into a B-tree. That is worthwhile only where a request
//! handles many items. Elsewhere, use `VecMap`, `ColdSort` and `IntoTree` (see "Keep generated code small" in
//! `CONTRIBUTING.md`).
//!
//! A `VecMap` has the same order and encoding as a `BTreeMap`. Its insertions take linear time, so clients must not be
//! able to control its size.

mod sort;
mod vec_map;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use sort::ColdSort;
pub(crate) use vec_map::VecMap;

/// Collects into a B-tree by inserting each item, which avoids the sort that `collect()` instantiates.
pub(crate) trait IntoTree: IntoIterator + Sized {
    fn into_set(self) -> BTreeSet<Self::Item>
    where
        Self::Item: Ord,
    {
        let mut set = BTreeSet::new();
        for item in self {
            set.insert(item);
        }
        set
    }

    /// The last value of a repeated key wins.
    fn into_map<K: Ord, V>(self) -> BTreeMap<K, V>
    where
        Self: IntoIterator<Item = (K, V)>,
    {
        let mut map = BTreeMap::new();
        for (key, value) in self {
            map.insert(key, value);
        }
        map
    }
}

impl<I: IntoIterator> IntoTree for I {}

#[cfg(test)]
fn scrambled(number: u64) -> u64 {
    twox_hash::XxHash3_64::oneshot(&number.to_le_bytes())
}

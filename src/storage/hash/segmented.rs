//! The positions of a large table, in segments that grow and shrink one by one.
//!
//! A hashbrown table hashes all its keys again when it doubles: seconds for ten million. Here ten bits of the hash choose one of
//! 1,024 such tables, so one write hashes a thousandth of the keys at most. The methods are those of [`HashTable`].

use hashbrown::HashTable;
use hashbrown::hash_table::{AbsentEntry, OccupiedEntry};

const SEGMENTS: usize = 1024;

/// Positions by hash.
#[derive(Clone)]
pub(super) struct Segmented(Box<[HashTable<u32>; SEGMENTS]>);

/// hashbrown takes the lowest and the highest bits of a hash.
#[inline]
fn segment_of(hash: u64) -> usize {
    (hash >> 32) as usize % SEGMENTS
}

impl Segmented {
    /// With room for about so many positions: a segment that gets more than its share grows.
    pub(super) fn with_capacity(positions: usize) -> Self {
        Self(Box::new(std::array::from_fn(|_| HashTable::with_capacity(positions.div_ceil(SEGMENTS)))))
    }

    pub(super) fn capacity(&self) -> usize {
        self.0.iter().map(HashTable::capacity).sum()
    }

    /// The segment of a hash.
    #[inline]
    pub(super) fn segment_mut(&mut self, hash: u64) -> &mut HashTable<u32> {
        &mut self.0[segment_of(hash)]
    }

    #[inline]
    pub(super) fn find(&self, hash: u64, is: impl FnMut(&u32) -> bool) -> Option<&u32> {
        self.0[segment_of(hash)].find(hash, is)
    }

    #[inline]
    pub(super) fn find_mut(&mut self, hash: u64, is: impl FnMut(&u32) -> bool) -> Option<&mut u32> {
        self.segment_mut(hash).find_mut(hash, is)
    }

    #[inline]
    pub(super) fn find_entry(
        &mut self,
        hash: u64,
        is: impl FnMut(&u32) -> bool,
    ) -> Result<OccupiedEntry<'_, u32>, AbsentEntry<'_, u32>> {
        self.segment_mut(hash).find_entry(hash, is)
    }

    #[inline]
    pub(super) fn insert_unique(&mut self, hash: u64, position: u32, hash_at: impl Fn(&u32) -> u64) {
        self.segment_mut(hash).insert_unique(hash, position, hash_at);
    }

    pub(super) fn iter_hash(&self, hash: u64) -> impl Iterator<Item = &u32> {
        self.0[segment_of(hash)].iter_hash(hash)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::types::rng::Rng;

    #[test]
    fn no_insertion_hashes_more_than_a_small_share() {
        let mut rng = Rng::new(5);
        let hashes: Vec<u64> = (0..300_000).map(|_| rng.next_u64()).collect();
        let (mut table, mut most) = (Segmented::with_capacity(0), 0);
        for (position, &hash) in (0..).zip(&hashes) {
            let hashed = Cell::new(0);
            table.insert_unique(hash, position, |&other| {
                hashed.set(hashed.get() + 1);
                hashes[other as usize]
            });
            most = most.max(hashed.get());
        }
        assert!((1..hashes.len() / 500).contains(&most), "{most}");
        assert!((0..).zip(&hashes).all(|(position, &hash)| table.find(hash, |&other| other == position).is_some()));
    }
}

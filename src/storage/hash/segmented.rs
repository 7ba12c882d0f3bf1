//! The index of a large table, split into segments that are resized independently.
//!
//! Up to ten bits of the hash select a segment, which is an [`Index`]. So a resize moves only one segment's positions.
//! These bits also tell records apart, in addition to the sixteen hash bits that an `Index` stores.

use super::index::Index;
use crate::types::compaction::{Compaction, DONE, Step};

/// An index for up to this many records has `FEW_SEGMENTS` segments; a larger one has `MANY_SEGMENTS`.
pub(super) const FEW_SEGMENTS_MAX: usize = 1 << 16;
const FEW_SEGMENTS: usize = 16;
const MANY_SEGMENTS: usize = 1024;

/// Maps hashes to record positions. The number of segments is a power of two.
#[derive(Clone)]
pub(super) struct Segmented(Box<[Index<u32>]>);

impl Segmented {
    /// Divides the capacity evenly among the segments. A segment that gets more than its share grows.
    pub(super) fn with_capacity(positions: usize) -> Self {
        let segments = if positions <= FEW_SEGMENTS_MAX { FEW_SEGMENTS } else { MANY_SEGMENTS };
        Self((0..segments).map(|_| Index::with_capacity(positions.div_ceil(segments))).collect())
    }

    pub(super) fn capacity(&self) -> usize {
        self.0.iter().map(Index::capacity).sum()
    }

    /// Returns whether the index is sized for more than [`FEW_SEGMENTS_MAX`] positions.
    pub(super) fn has_many_segments(&self) -> bool {
        self.0.len() == MANY_SEGMENTS
    }

    /// Uses the middle bits of the hash, because an [`Index`] uses the highest.
    #[inline]
    fn segment_of(&self, hash: u64) -> usize {
        (hash >> 32) as usize & (self.0.len() - 1)
    }

    #[inline]
    pub(super) fn prefetch(&self, hash: u64) {
        self.0[self.segment_of(hash)].prefetch(hash);
    }

    #[inline]
    pub(super) fn find(&self, hash: u64, is: impl FnMut(usize) -> bool) -> Option<usize> {
        self.0[self.segment_of(hash)].find(hash, is)
    }

    pub(super) fn insert(&mut self, hash: u64, position: usize) {
        let segment = self.segment_of(hash);
        self.0[segment].insert(hash, position);
    }

    pub(super) fn remove(&mut self, hash: u64, position: usize) {
        let segment = self.segment_of(hash);
        self.0[segment].remove(hash, position);
    }

    pub(super) fn rename(&mut self, hash: u64, from: usize, to: usize) {
        let segment = self.segment_of(hash);
        self.0[segment].rename(hash, from, to);
    }

    pub(super) fn compact(&mut self, compaction: &mut Compaction) -> Step {
        compaction.slice(&mut self.0);
        compaction.each(self.0.len(), |compaction, segment| {
            self.0[segment].compact(compaction);
            DONE
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::rng::Rng;

    #[test]
    fn no_segment_has_more_than_a_small_share() {
        let mut rng = Rng::new(5);
        let hashes: Vec<u64> = (0..300_000).map(|_| rng.next_u64()).collect();
        let mut table = Segmented::with_capacity(FEW_SEGMENTS_MAX + 1);
        for (position, &hash) in hashes.iter().enumerate() {
            table.insert(hash, position);
        }
        assert!(table.0.iter().all(|segment| segment.capacity() < hashes.len() / 500));
        let mut compared = 0;
        for (position, &hash) in hashes.iter().enumerate() {
            let found = table.find(hash, |other| {
                compared += 1;
                other == position
            });
            assert_eq!(found, Some(position));
        }
        assert!(compared < hashes.len() * 101 / 100, "{compared}");
    }
}

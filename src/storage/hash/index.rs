//! A hash table of record positions, with ordered linear probing.
//!
//! ```text
//! | tag, position | empty | tag, position | tag, position | empty | ...      tags ascend
//! ```
//!
//! A tag is the highest sixteen bits of a hash. Its *home* is the bucket at the same fraction of the table. A lookup
//! probes from the home and usually stays within one cache line, which can be prefetched. The tags alone determine
//! placement, so the table can be resized in small steps without reading any record.
//!
//! # Invariants
//! - The tags of non-empty buckets are in ascending order.
//! - No tag is stored before its home, and no bucket between its home and the tag is empty.

use super::allocation::allocated_bytes;
use super::cpu;
use super::paged::SHRINK_MIN;
use crate::types::compaction::Compaction;

/// The tag of an empty bucket. It is greater than all other tags, so it ends a probe.
const EMPTY: u16 = u16::MAX;
/// A new table has at most this many overflow buckets after the last home. When they run out, this many are added.
const OVERFLOW_MAX: usize = 16;
/// Most probes stay within this many bytes from the home.
const PROBE_BYTES: usize = 48;

pub(super) trait Position: Copy + Default {
    fn narrow(position: usize) -> Self;
    fn widen(self) -> usize;
}

impl Position for u16 {
    #[inline]
    fn narrow(position: usize) -> Self {
        position as Self
    }

    #[inline]
    fn widen(self) -> usize {
        self.into()
    }
}

impl Position for u32 {
    #[inline]
    fn narrow(position: usize) -> Self {
        position as Self
    }

    #[inline]
    fn widen(self) -> usize {
        self as usize
    }
}

#[derive(Clone, Copy)]
#[repr(C, packed(2))]
struct Bucket<P: Position> {
    tag: u16,
    position: P,
}

impl<P: Position> Bucket<P> {
    fn empty() -> Self {
        Self { tag: EMPTY, position: P::default() }
    }
}

#[inline]
fn tag_of(hash: u64) -> u16 {
    ((hash >> 48) as u16).min(EMPTY - 1)
}

#[derive(Clone)]
pub(super) struct Index<P: Position> {
    buckets: Vec<Bucket<P>>,
    /// Number of leading buckets that can be homes. The rest are for overflow.
    homes: usize,
    len: usize,
}

impl<P: Position> Index<P> {
    /// Creates an index for at least `positions` entries, rounded up to fill the allocation.
    pub(super) fn with_capacity(positions: usize) -> Self {
        let homes = (positions * 8).div_ceil(7);
        let overflow = (homes / 8).min(OVERFLOW_MAX);
        let buckets = allocated_bytes((homes + overflow) * size_of::<Bucket<P>>()) / size_of::<Bucket<P>>();
        Self { buckets: vec![Bucket::empty(); buckets], homes: buckets - overflow, len: 0 }
    }

    pub(super) fn capacity(&self) -> usize {
        self.homes * 7 / 8
    }

    #[inline]
    fn home(&self, tag: u16) -> usize {
        ((u64::from(tag) * self.homes as u64) >> u16::BITS) as usize
    }

    /// Returns the first bucket at or after the tag's home whose tag is not lower, or the table's length.
    #[inline]
    fn seek(&self, tag: u16) -> usize {
        let home = self.home(tag);
        home + self.buckets[home..].iter().take_while(|bucket| bucket.tag < tag).count()
    }

    /// Returns the first bucket that has the hash's tag and a position for which `is` returns true.
    #[inline]
    fn find_bucket(&self, hash: u64, mut is: impl FnMut(usize) -> bool) -> Option<usize> {
        let tag = tag_of(hash);
        let first = self.seek(tag);
        let mut candidates = self.buckets[first..].iter().take_while(|bucket| bucket.tag == tag);
        Some(first + candidates.position(|bucket| is(P::widen(bucket.position)))?)
    }

    fn bucket_of(&self, hash: u64, position: usize) -> usize {
        self.find_bucket(hash, |other| other == position).expect("every record has a position")
    }

    #[inline]
    pub(super) fn prefetch(&self, hash: u64) {
        cpu::prefetch_bytes(self.buckets.as_ptr().wrapping_add(self.home(tag_of(hash))).addr(), PROBE_BYTES);
    }

    /// Returns the first position that has the hash's tag and for which `is` returns true.
    #[inline]
    pub(super) fn find(&self, hash: u64, is: impl FnMut(usize) -> bool) -> Option<usize> {
        self.find_bucket(hash, is).map(|at| P::widen(self.buckets[at].position))
    }

    pub(super) fn insert(&mut self, hash: u64, position: usize) {
        if self.len >= self.capacity() {
            self.resize(self.len + self.len / 4 + 4);
        }
        let tag = tag_of(hash);
        let at = self.seek(tag);
        let gap = at + self.buckets[at..].iter().take_while(|bucket| bucket.tag != EMPTY).count();
        if gap == self.buckets.len() {
            self.lengthen();
        }
        self.buckets.copy_within(at..gap, at + 1);
        self.buckets[at] = Bucket { tag, position: P::narrow(position) };
        self.len += 1;
    }

    /// Removes an entry, which must exist. Shrinks the table when three quarters of it are unused.
    pub(super) fn remove(&mut self, hash: u64, position: usize) {
        let mut at = self.bucket_of(hash, position);
        while let Some(&next) = self.buckets.get(at + 1)
            && next.tag != EMPTY
            && self.home(next.tag) <= at
        {
            self.buckets[at] = next;
            at += 1;
        }
        self.buckets[at] = Bucket::empty();
        self.len -= 1;
        if self.capacity() > SHRINK_MIN && self.len < self.capacity() / 4 {
            self.resize(self.len * 2);
        }
    }

    /// Updates the position of a record that has moved.
    pub(super) fn rename(&mut self, hash: u64, from: usize, to: usize) {
        let at = self.bucket_of(hash, from);
        self.buckets[at].position = P::narrow(to);
    }

    /// Appends more overflow buckets.
    #[cold]
    fn lengthen(&mut self) {
        self.buckets.reserve_exact(OVERFLOW_MAX);
        self.buckets.resize(self.buckets.len() + OVERFLOW_MAX, Bucket::empty());
    }

    #[cold]
    fn resize(&mut self, positions: usize) {
        let mut resized = Self { len: self.len, ..Self::with_capacity(positions) };
        let mut next = 0;
        for &bucket in self.buckets.iter().filter(|bucket| bucket.tag != EMPTY) {
            let at = resized.home(bucket.tag).max(next);
            if at == resized.buckets.len() {
                resized.lengthen();
            }
            resized.buckets[at] = bucket;
            next = at + 1;
        }
        *self = resized;
    }

    pub(super) fn compact(&mut self, compaction: &mut Compaction) {
        if self.capacity() > SHRINK_MIN && self.len < self.capacity() / 2 {
            self.resize(self.len);
            compaction.note(size_of_val(&self.buckets[..]), true);
        } else {
            compaction.vec(&mut self.buckets);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::rng::Rng;

    #[test]
    fn agrees_with_a_list_however_the_hashes_cluster() {
        // The hashes are evenly spread, limited to four tags, clustered at the table's end, or equal to `EMPTY`.
        for fixed_bits in [0, u64::MAX >> 2, u64::MAX << 54, u64::MAX] {
            let mut rng = Rng::new(fixed_bits);
            let (mut index, mut hashes) = (Index::<u32>::with_capacity(0), Vec::new());
            for (steps, growing) in [(1500, 80), (3000, 20)] {
                for _ in 0..steps {
                    if hashes.is_empty() || rng.below(100) < growing {
                        let hash = rng.next_u64() | fixed_bits;
                        index.insert(hash, hashes.len());
                        hashes.push(hash);
                    } else {
                        let position = rng.below(hashes.len() as u64) as usize;
                        let hash = hashes.swap_remove(position);
                        index.remove(hash, position);
                        assert_eq!(index.find(hash, |other| other == position), None);
                        if let Some(&moved) = hashes.get(position) {
                            index.rename(moved, hashes.len(), position);
                        }
                    }
                }
                for (position, &hash) in hashes.iter().enumerate() {
                    assert_eq!(index.find(hash, |other| other == position), Some(position));
                }
                assert_eq!(index.buckets.iter().filter(|bucket| bucket.tag != EMPTY).count(), hashes.len());
                assert!(index.capacity() <= SHRINK_MIN.max(4 * hashes.len() + 3));
            }
        }
    }

    #[test]
    fn has_the_room_that_was_asked_for_and_little_more() {
        for positions in 0..3000 {
            let index = Index::<u16>::with_capacity(positions);
            assert!((positions..=positions * 4 / 3 + 8).contains(&index.capacity()), "{positions}");
        }
    }
}

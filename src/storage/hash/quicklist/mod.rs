//! A large list: a deque of chunks of packed elements.
//!
//! ```text
//! chunks:  [ ···aabbcc ] [ ddeeff ] [ gghh··· ]        ··· is free space, at either end
//! ```
//!
//! Pushes fill a chunk up to the limit that `list-max-listpack-size` sets for a Redis quicklist node. An element above
//! that limit gets its own chunk. Pushes and pops move elements only to make room in a chunk, to shrink a full one, or
//! to copy a shared one. Access by index sums the chunk counts from the nearer end, and then scans one chunk.

mod chunk;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::ops::Range;

pub(super) use chunk::{Chunk, ChunkLimits, FrozenChunk};

use super::allocation::allocated_bytes;
use super::packed::{self, Elements};
use crate::storage::lists::{ListEnd, VisitElement};
use crate::types::compaction::{Compaction, DONE, Step};

/// A list of chunks. It is empty only temporarily, while it is built or emptied.
#[derive(Clone)]
pub(super) struct Quicklist {
    chunks: VecDeque<Chunk>,
    len: u64,
    /// Total allocated size of the chunks.
    chunk_bytes: usize,
}

impl Quicklist {
    pub(super) fn new() -> Self {
        Self { chunks: VecDeque::new(), len: 0, chunk_bytes: 0 }
    }

    pub(super) fn of_packed(packed: &[u8], limits: ChunkLimits) -> Self {
        let mut list = Self::new();
        Elements::of(packed).for_each(|element| list.push(ListEnd::Tail, element, limits));
        list
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn bytes(&self) -> usize {
        self.chunk_bytes + allocated_bytes(self.chunks.capacity() * size_of::<Chunk>())
    }

    pub(super) fn chunk_count(&self) -> usize {
        self.chunks.len()
    }

    pub(super) fn packed_chunks(&self) -> impl Iterator<Item = &[u8]> {
        self.chunks.iter().map(Chunk::packed)
    }

    pub(super) fn freeze(&self) -> VecDeque<FrozenChunk> {
        self.chunks.iter().map(Chunk::freeze).collect()
    }

    /// Appends a chunk of `count` packed elements.
    pub(super) fn load(&mut self, packed: &[u8], count: u64) {
        self.add_chunk(self.chunks.len(), Chunk::of(packed.to_vec(), count as usize));
        self.len += count;
    }

    pub(super) fn extend(&mut self, other: Self) {
        self.len += other.len;
        self.chunk_bytes += other.chunk_bytes;
        self.chunks.extend(other.chunks);
    }

    // ---- reading ----

    /// Returns the chunk that holds element `index`, and the element's index within it. `index` must be in range.
    fn find(&self, index: u64) -> (usize, usize) {
        if index <= self.len / 2 {
            let mut left = index;
            for (at, chunk) in self.chunks.iter().enumerate() {
                if left < chunk.len() as u64 {
                    return (at, left as usize);
                }
                left -= chunk.len() as u64;
            }
        } else {
            let mut behind = self.len - index;
            for (at, chunk) in self.chunks.iter().enumerate().rev() {
                if behind <= chunk.len() as u64 {
                    return (at, chunk.len() - behind as usize);
                }
                behind -= chunk.len() as u64;
            }
        }
        unreachable!("the index is within the list, and the chunks hold all its elements")
    }

    pub(super) fn get(&self, index: u64) -> Option<&[u8]> {
        if index >= self.len {
            return None;
        }
        let (at, within) = self.find(index);
        let chunk = &self.chunks[at];
        let offset = packed::offset_of(chunk.packed(), within, chunk.len());
        Elements::of(&chunk.packed()[offset..]).next()
    }

    /// Visits the elements starting at index `from`, towards the head if `reverse`, until `visit` returns false.
    pub(super) fn walk(&self, from: u64, reverse: bool, visit: &mut VisitElement<'_>) {
        if from >= self.len {
            return;
        }
        let (at, within) = self.find(from);
        let chunk = &self.chunks[at];
        if reverse {
            let end = packed::offset_of(chunk.packed(), within + 1, chunk.len());
            let _ = Elements::of(&chunk.packed()[..end]).rev().all(&mut *visit)
                && self.chunks.range(..at).rev().all(|chunk| Elements::of(chunk.packed()).rev().all(&mut *visit));
        } else {
            let start = packed::offset_of(chunk.packed(), within, chunk.len());
            let _ = Elements::of(&chunk.packed()[start..]).all(&mut *visit)
                && self.chunks.range(at + 1..).all(|chunk| Elements::of(chunk.packed()).all(&mut *visit));
        }
    }

    /// Copies a range of elements, which must be in bounds. Whole chunks are shared instead of copied.
    pub(super) fn copy_range(&self, range: Range<u64>) -> Vec<Chunk> {
        let mut copies = Vec::new();
        if range.is_empty() {
            return copies;
        }
        let (mut at, mut within) = self.find(range.start);
        let mut left = (range.end - range.start) as usize;
        while left > 0 {
            let chunk = &self.chunks[at];
            let here = left.min(chunk.len() - within);
            copies.push(if here == chunk.len() {
                chunk.clone()
            } else {
                let offsets = packed::offsets_of(chunk.packed(), &(within..within + here), chunk.len());
                Chunk::of(chunk.packed()[offsets].to_vec(), here)
            });
            (at, within, left) = (at + 1, 0, left - here);
        }
        copies
    }

    // ---- changing ----

    /// Inserts chunks from [`copy_range`](Self::copy_range) before element `index`, which may equal the length.
    pub(super) fn insert_chunks(&mut self, index: u64, chunks: Vec<Chunk>, limits: ChunkLimits) {
        if chunks.is_empty() {
            return;
        }
        let (mut at, within) = if index == self.len { (self.chunks.len(), 0) } else { self.find(index) };
        if within > 0 {
            let tail = self.change(at, |chunk| chunk.split_off(within));
            at += 1;
            self.add_chunk(at, tail);
        }
        let end = at + chunks.len();
        self.len += chunks.iter().map(|chunk| chunk.len() as u64).sum::<u64>();
        self.chunk_bytes += chunks.iter().map(Chunk::memory).sum::<usize>();
        // Rotating moves the other chunks twice in total, instead of once per new chunk.
        self.chunks.rotate_left(at);
        self.chunks.extend(chunks);
        self.chunks.rotate_right(end);
        self.join(end - 1, limits);
        if at > 0 {
            self.join(at - 1, limits);
        }
    }

    fn add_chunk(&mut self, at: usize, chunk: Chunk) {
        self.chunk_bytes += chunk.memory();
        self.chunks.insert(at, chunk);
    }

    fn change<T>(&mut self, at: usize, change: impl FnOnce(&mut Chunk) -> T) -> T {
        let chunk = &mut self.chunks[at];
        let before = chunk.memory();
        let result = change(chunk);
        self.chunk_bytes = self.chunk_bytes - before + chunk.memory();
        result
    }

    fn drop_chunk(&mut self, at: usize) {
        let chunk = self.chunks.remove(at).expect("the chunk is there");
        self.chunk_bytes -= chunk.memory();
    }

    fn fits(&self, at: usize, element: &[u8], limits: ChunkLimits) -> bool {
        let chunk = &self.chunks[at];
        limits.fits(chunk.packed().len() + packed::element_bytes(element.len()), chunk.len() + 1)
    }

    pub(super) fn push(&mut self, end: ListEnd, element: &[u8], limits: ChunkLimits) {
        let last = self.chunks.len().saturating_sub(1);
        let at = if end == ListEnd::Head { 0 } else { last };
        if self.chunks.is_empty() {
            self.add_chunk(0, Chunk::default());
        } else if !self.fits(at, element, limits) {
            // The chunk is full, so release its free space.
            self.change(at, Chunk::shrink);
            match end {
                ListEnd::Head => self.add_chunk(0, Chunk::default()),
                ListEnd::Tail => self.add_chunk(self.chunks.len(), Chunk::default()),
            }
        }
        let at = if end == ListEnd::Head { 0 } else { self.chunks.len() - 1 };
        self.change(at, |chunk| chunk.push(end, element, limits));
        self.len += 1;
    }

    /// Removes up to `count` elements from one end and passes each to `popped`. Returns the number removed.
    pub(super) fn pop(&mut self, end: ListEnd, count: u64, popped: &mut dyn FnMut(&[u8])) -> u64 {
        let taken = count.min(self.len);
        let mut left = taken;
        while left > 0 {
            let at = if end == ListEnd::Head { 0 } else { self.chunks.len() - 1 };
            let here = left.min(self.chunks[at].len() as u64);
            self.change(at, |chunk| chunk.pop(end, here as usize, popped));
            if self.chunks[at].len() == 0 {
                self.drop_chunk(at);
            }
            left -= here;
        }
        self.len -= taken;
        if self.chunks.capacity() > 64 && self.chunks.len() < self.chunks.capacity() / 4 {
            self.chunks.shrink_to(self.chunks.len() * 2);
        }
        taken
    }

    /// Inserts an element before the element at `index`.
    pub(super) fn insert(&mut self, index: u64, element: &[u8], limits: ChunkLimits) {
        let (at, within) = self.find(index);
        self.len += 1;
        if self.fits(at, element, limits) {
            let mut packed = Vec::with_capacity(packed::element_bytes(element.len()));
            packed::push(&mut packed, element);
            self.change(at, |chunk| chunk.splice(within..within, &packed, 1));
        } else if within == 0 {
            self.put_between(at, element, limits);
        } else {
            let tail = self.change(at, |chunk| chunk.split_off(within));
            self.add_chunk(at + 1, tail);
            self.put_between(at + 1, element, limits);
        }
    }

    /// Inserts an element between chunks `at - 1` and `at`: into whichever has space, or else into a new chunk.
    fn put_between(&mut self, at: usize, element: &[u8], limits: ChunkLimits) {
        if at > 0 && self.fits(at - 1, element, limits) {
            self.change(at - 1, |chunk| chunk.push(ListEnd::Tail, element, limits));
        } else if self.chunks.get(at).is_some() && self.fits(at, element, limits) {
            self.change(at, |chunk| chunk.push(ListEnd::Head, element, limits));
        } else {
            self.add_chunk(at, Chunk::default());
            self.change(at, |chunk| chunk.push(ListEnd::Tail, element, limits));
        }
    }

    pub(super) fn set(&mut self, index: u64, element: &[u8], limits: ChunkLimits) {
        let (at, within) = self.find(index);
        let chunk = &self.chunks[at];
        let old = packed::offsets_of(chunk.packed(), &(within..within + 1), chunk.len()).len();
        let bytes = chunk.packed().len() - old + packed::element_bytes(element.len());
        if limits.fits(bytes, chunk.len()) || bytes <= chunk.packed().len() {
            let mut packed = Vec::with_capacity(packed::element_bytes(element.len()));
            packed::push(&mut packed, element);
            self.change(at, |chunk| chunk.splice(within..within + 1, &packed, 1));
        } else {
            let mut tail = self.change(at, |chunk| chunk.split_off(within));
            tail.splice(0..1, &[], 0);
            if tail.len() > 0 {
                self.add_chunk(at + 1, tail);
            }
            if self.chunks[at].len() == 0 {
                self.drop_chunk(at);
                self.put_between(at, element, limits);
            } else {
                self.put_between(at + 1, element, limits);
            }
        }
    }

    /// Removes ranges of elements. The ranges must be sorted and disjoint.
    pub(super) fn remove(&mut self, ranges: &[Range<u64>], limits: ChunkLimits) {
        // One or two ranges get a pass each, so that trimming both ends does not visit the chunks in between. The later
        // range is removed first, which keeps the indexes of the earlier one valid.
        let together = if ranges.len() > 2 { ranges.len() } else { 1 };
        ranges.rchunks(together).for_each(|ranges| self.remove_in_one_pass(ranges, limits));
    }

    /// Like `remove`, in one pass over the chunks from the first range to the last.
    fn remove_in_one_pass(&mut self, mut ranges: &[Range<u64>], limits: ChunkLimits) {
        let (mut at, within) = self.find(ranges[0].start);
        // The list index of the first element of chunk `at`.
        let mut start = ranges[0].start - within as u64;
        self.len -= ranges.iter().map(|range| range.end - range.start).sum::<u64>();
        // The index at which the next chunk that still has elements is stored.
        let mut kept = at;
        while !ranges.is_empty() {
            let mut chunk = self.change(at, std::mem::take);
            let end = start + chunk.len() as u64;
            let here = ranges.partition_point(|range| range.start < end);
            let within = |index: u64| (index.clamp(start, end) - start) as usize;
            let cuts: Vec<Range<usize>> =
                ranges[..here].iter().map(|range| within(range.start)..within(range.end)).collect();
            // A fully removed chunk is dropped unmodified, since modifying a shared chunk would copy it.
            if cuts.iter().map(Range::len).sum::<usize>() < chunk.len() {
                chunk.remove(&cuts);
                if kept > 0 && should_merge(&self.chunks[kept - 1], &chunk, limits) {
                    self.change(kept - 1, |last| last.append(&chunk));
                } else {
                    self.change(kept, |place| *place = chunk);
                    kept += 1;
                }
            }
            // The last range may continue in the next chunk.
            ranges = &ranges[ranges[..here].partition_point(|range| range.end <= end)..];
            start = end;
            at += 1;
        }
        for chunk in self.chunks.drain(kept..at) {
            self.chunk_bytes -= chunk.memory();
        }
        if kept > 0 {
            self.join(kept - 1, limits);
        }
    }

    /// Merges chunk `at` with the next chunk, if together they fill at most half a chunk.
    fn join(&mut self, at: usize, limits: ChunkLimits) {
        let (Some(chunk), Some(next)) = (self.chunks.get(at), self.chunks.get(at + 1)) else { return };
        if !should_merge(chunk, next, limits) {
            return;
        }
        let next = self.chunks.remove(at + 1).expect("the chunk is there");
        self.chunk_bytes -= next.memory();
        self.change(at, |chunk| chunk.append(&next));
    }

    pub(super) fn compact(self: &mut Box<Self>, compaction: &mut Compaction) -> Step {
        let chunks = &mut compaction.boxed(self, Self::new).chunks;
        compaction.deque(chunks);
        compaction.each(chunks.len(), |compaction, chunk| {
            chunks[chunk].compact(compaction);
            DONE
        })
    }
}

/// Returns whether two chunks together fill at most half a chunk.
fn should_merge(chunk: &Chunk, next: &Chunk, limits: ChunkLimits) -> bool {
    chunk.packed().len() + next.packed().len() <= limits.bytes_max / 2
        && chunk.len() + next.len() <= limits.count_max / 2
}

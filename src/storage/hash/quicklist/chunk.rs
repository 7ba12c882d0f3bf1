//! A chunk of a list: packed elements with free space at both ends.

use std::ops::Range;

use super::super::allocation::allocated_bytes;
use super::super::packed::{self, Elements};
use super::super::sharing::{Frozen, Live};
use crate::storage::lists::ListEnd;
use crate::types::compaction::Compaction;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::storage::hash) struct ChunkLimits {
    pub(in crate::storage::hash) bytes_max: usize,
    pub(in crate::storage::hash) count_max: usize,
}

/// Size limit of a chunk if `list-max-listpack-size` is a count. It equals Redis's SIZE_SAFETY_LIMIT.
const COUNTED_CHUNK_MAX_BYTES: usize = 8192;

impl ChunkLimits {
    /// Converts a `list-max-listpack-size`: a count, or if negative a size from 4 to 64 KiB.
    pub(in crate::storage::hash) fn of(list_max_listpack_size: i64) -> Self {
        match usize::try_from(list_max_listpack_size) {
            Ok(count) => Self { bytes_max: COUNTED_CHUNK_MAX_BYTES, count_max: count.max(1) },
            Err(_) => {
                let class = (-1 - list_max_listpack_size).clamp(0, 4);
                Self { bytes_max: 4096 << class, count_max: usize::MAX }
            }
        }
    }

    /// Returns whether a chunk of this size is allowed. A single element always is.
    pub(in crate::storage::hash) fn fits(self, bytes: usize, count: usize) -> bool {
        count <= 1 || (bytes <= self.bytes_max && count <= self.count_max)
    }
}

/// Overhead per chunk: the reference counts and the `Vec` header.
const SHARED_BYTES: usize = 48;

#[derive(Clone, Default)]
pub(in crate::storage::hash) struct Chunk {
    /// `room` bytes of free space, then the elements. The vector's spare capacity is the free space at the tail. Shared
    /// with snapshots, copy-on-write.
    bytes: Live<Vec<u8>>,
    room: u32,
    count: u32,
}

impl Chunk {
    pub(in crate::storage::hash) fn packed(&self) -> &[u8] {
        &self.bytes[self.room as usize..]
    }

    pub(in crate::storage::hash) fn len(&self) -> usize {
        self.count as usize
    }

    pub(super) fn of(packed: Vec<u8>, count: usize) -> Self {
        Self::behind(packed, 0, count)
    }

    /// Wraps a buffer in which `count` elements follow `room` bytes of free space.
    pub(in crate::storage::hash) fn behind(bytes: Vec<u8>, room: usize, count: usize) -> Self {
        Self { bytes: Live::new(bytes), room: room as u32, count: count as u32 }
    }

    pub(super) fn freeze(&self) -> FrozenChunk {
        FrozenChunk { bytes: self.bytes.freeze(), room: self.room }
    }

    /// Returns the buffer and the offset of its first element.
    pub(in crate::storage::hash) fn into_bytes(self) -> (Vec<u8>, usize) {
        (self.bytes.into_inner(), self.room as usize)
    }

    pub(super) fn memory(&self) -> usize {
        allocated_bytes(self.bytes.capacity()) + SHARED_BYTES
    }

    pub(in crate::storage::hash) fn push(&mut self, end: ListEnd, element: &[u8], limits: ChunkLimits) {
        match end {
            ListEnd::Tail => {
                let needed = packed::element_bytes(element.len());
                let bytes = self.bytes.make_mut();
                if bytes.len() + needed > bytes.capacity() && self.room as usize >= bytes.len() / 4 {
                    // Pops at the head have freed enough space to make shifting the elements worthwhile.
                    bytes.drain(..self.room as usize);
                    self.room = 0;
                }
                if bytes.len() + needed > bytes.capacity() {
                    let wanted = grown(bytes.len(), needed, limits);
                    bytes.reserve_exact(wanted - bytes.len());
                }
                packed::push(bytes, element);
            }
            ListEnd::Head => {
                let needed = packed::element_bytes(element.len());
                if (self.room as usize) < needed {
                    let used = self.packed().len();
                    let room = grown(used, needed, limits) - used;
                    let mut bytes = vec![0; room];
                    bytes.reserve_exact(used);
                    bytes.extend_from_slice(self.packed());
                    self.bytes = Live::new(bytes);
                    self.room = room as u32;
                }
                let start = self.room as usize - needed;
                packed::write(&mut self.bytes.make_mut()[start..start + needed], element);
                self.room = start as u32;
            }
        }
        self.count += 1;
    }

    /// Removes `count` elements from one end, passing each to `popped`.
    pub(in crate::storage::hash) fn pop(&mut self, end: ListEnd, count: usize, popped: &mut dyn FnMut(&[u8])) {
        let mut elements = Elements::of(&self.bytes[self.room as usize..]);
        match end {
            ListEnd::Head => elements.by_ref().take(count).for_each(popped),
            ListEnd::Tail => elements.by_ref().rev().take(count).for_each(popped),
        }
        let left = elements.remaining();
        match end {
            ListEnd::Head => self.room = (self.bytes.len() - left) as u32,
            ListEnd::Tail => self.bytes.make_mut().truncate(self.room as usize + left),
        }
        self.count -= count as u32;
    }

    pub(super) fn shrink(&mut self) {
        let bytes = self.bytes.make_mut();
        bytes.drain(..self.room as usize);
        self.room = 0;
        bytes.shrink_to_fit();
    }

    /// Replaces a range of elements with `count` packed elements.
    pub(in crate::storage::hash) fn splice(&mut self, range: Range<usize>, packed: &[u8], count: usize) {
        let offsets = packed::offsets_of(self.packed(), &range, self.len());
        let room = self.room as usize;
        self.bytes.make_mut().splice(room + offsets.start..room + offsets.end, packed.iter().copied());
        self.count = self.count - range.len() as u32 + count as u32;
    }

    /// Removes ranges of elements. The ranges must be sorted and disjoint.
    pub(super) fn remove(&mut self, ranges: &[Range<usize>]) {
        let [first, _, ..] = ranges else {
            return ranges.iter().for_each(|range| self.splice(range.clone(), &[], 0));
        };
        let packed = self.packed();
        let mut elements = Elements::of(packed);
        let mut index = 0;
        let mut offset_of = |wanted: usize| {
            elements.by_ref().take(wanted - index).for_each(drop);
            index = wanted;
            packed.len() - elements.remaining()
        };
        let mut kept = offset_of(first.start);
        let cuts: Vec<Range<usize>> = ranges.iter().map(|range| offset_of(range.start)..offset_of(range.end)).collect();
        let (room, end) = (self.room as usize, packed.len());
        let bytes = self.bytes.make_mut();
        for (number, cut) in cuts.iter().enumerate() {
            let next = cuts.get(number + 1).map_or(end, |next| next.start);
            bytes.copy_within(room + cut.end..room + next, room + kept);
            kept += next - cut.end;
        }
        bytes.truncate(room + kept);
        self.count -= ranges.iter().map(Range::len).sum::<usize>() as u32;
    }

    pub(super) fn append(&mut self, other: &Self) {
        self.bytes.make_mut().extend_from_slice(other.packed());
        self.count += other.count;
    }

    pub(super) fn split_off(&mut self, index: usize) -> Self {
        let offset = packed::offset_of(self.packed(), index, self.len());
        let tail = self.bytes.make_mut().split_off(self.room as usize + offset);
        let count = self.len() - index;
        self.count = index as u32;
        Self::of(tail, count)
    }

    pub(super) fn compact(&mut self, compaction: &mut Compaction) {
        self.bytes.compact(compaction).into_iter().for_each(|bytes| compaction.vec(bytes));
    }
}

/// A snapshot's read-only view of a chunk.
pub(in crate::storage::hash) struct FrozenChunk {
    bytes: Frozen<Vec<u8>>,
    room: u32,
}

impl FrozenChunk {
    pub(in crate::storage::hash) fn packed(&self) -> &[u8] {
        &self.bytes[self.room as usize..]
    }
}

/// Returns 1.5 times `used`, at least 64 and at most the chunk limit, but always enough for `needed` more bytes.
fn grown(used: usize, needed: usize, limits: ChunkLimits) -> usize {
    let enough = used + needed;
    enough.max((used + used / 2).max(64).min(limits.bytes_max))
}

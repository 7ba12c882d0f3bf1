//! An immutable sorted set of row keys, barely larger than their bytes. Modified copies share unchanged chunks.

use std::sync::Arc;

use crate::storage::rows::format::ROW_KEY_MAX_BYTES;

const CHUNK_MAX_ROWS: usize = 128;
const _: () = assert!(CHUNK_MAX_ROWS * ROW_KEY_MAX_BYTES <= u16::MAX as usize);

#[derive(Clone, Default)]
pub(super) struct PackedRows {
    chunks: Vec<Arc<Chunk>>,
    bytes: usize,
}

/// One or more row keys, concatenated in order. `ends` holds the end offset of each key.
struct Chunk {
    bytes: Vec<u8>,
    ends: Vec<u16>,
}

impl Chunk {
    fn of(rows: &[&[u8]]) -> Arc<Self> {
        let mut ends = Vec::with_capacity(rows.len());
        for row in rows {
            ends.push(ends.last().unwrap_or(&0) + row.len() as u16);
        }
        Arc::new(Self { bytes: rows.concat(), ends })
    }

    fn row(&self, index: usize) -> &[u8] {
        let start = index.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.bytes[start.into()..self.ends[index].into()]
    }

    fn last(&self) -> &[u8] {
        self.row(self.ends.len() - 1)
    }

    fn rows(&self) -> impl DoubleEndedIterator<Item = &[u8]> {
        (0..self.ends.len()).map(|index| self.row(index))
    }
}

impl PackedRows {
    pub(super) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn contains(&self, row: &[u8]) -> bool {
        let chunk = self.chunks.get(self.chunks.partition_point(|chunk| chunk.last() < row));
        chunk.is_some_and(|chunk| chunk.rows().find(|it| *it >= row) == Some(row))
    }

    /// Iterates over the rows from `start` (inclusive) to `end` (exclusive).
    pub(super) fn range(&self, start: &[u8], end: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
        let chunks = &self.chunks[self.chunks.partition_point(|chunk| chunk.last() < start)..];
        let chunks = &chunks[..chunks.partition_point(|chunk| chunk.row(0) < end)];
        chunks.iter().flat_map(|chunk| chunk.rows()).filter(move |row| (start..end).contains(row))
    }

    /// Returns a copy with sorted `changes` applied: true inserts the row, and false removes it.
    pub(super) fn with(&self, mut changes: &[(&[u8], bool)]) -> Self {
        let mut chunks = Vec::with_capacity(self.chunks.len());
        for chunk in &self.chunks {
            let is_last = self.chunks.last().is_some_and(|last| Arc::ptr_eq(last, chunk));
            let count = changes.iter().take_while(|(row, _)| is_last || *row <= chunk.last()).count();
            match changes.split_off(..count) {
                Some([]) | None => chunks.push(Arc::clone(chunk)),
                Some(own) => pack(chunk.rows(), own, &mut chunks),
            }
        }
        pack(std::iter::empty(), changes, &mut chunks);
        Self { bytes: chunks.iter().map(|it| it.bytes.len() + size_of_val(&it.ends[..])).sum(), chunks }
    }
}

fn pack<'r>(old: impl Iterator<Item = &'r [u8]>, changes: &[(&'r [u8], bool)], chunks: &mut Vec<Arc<Chunk>>) {
    let (mut old, mut rows) = (old.peekable(), Vec::with_capacity(CHUNK_MAX_ROWS + changes.len()));
    for &(row, is_present) in changes {
        rows.extend(std::iter::from_fn(|| old.next_if(|it| *it < row)));
        old.next_if_eq(&row);
        rows.extend(is_present.then_some(row));
    }
    rows.extend(old);
    if let count @ 1.. = rows.len().div_ceil(CHUNK_MAX_ROWS) {
        chunks.extend(rows.chunks(rows.len().div_ceil(count)).map(Chunk::of));
    }
}

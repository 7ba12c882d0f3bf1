//! A snapshot of all rows of an engine, for copying to another replica while the shard keeps serving.
//!
//! ```text
//! chunk = (row key | value)*, each prefixed with its length as in `codec::reader`
//! ```
//!
//! The rows may come in any order.

use super::format::after_row;
use super::store::{FrozenRows, OrderedStore, Rows};
use crate::codec::{Reader, push_sized};
use crate::storage::{StorageError, StorageResult};

/// A chunk is closed once it reaches this size.
pub(super) const CHUNK_BYTES: usize = 1 << 20;

pub(super) fn push_row(chunk: &mut Vec<u8>, row: &[u8], value: &[u8]) {
    push_sized(chunk, row);
    push_sized(chunk, value);
}

pub(super) fn rows_of(chunk: &[u8]) -> StorageResult<Rows> {
    let corrupt = |error: crate::codec::DecodeError| StorageError::Corrupt { what: "rows", detail: error.to_string() };
    let mut reader = Reader::new(chunk, "chunk of rows");
    let mut rows = Rows::new();
    while reader.remaining() > 0 {
        let row = reader.sized().map_err(corrupt)?.to_vec();
        rows.insert(row, Some(reader.sized().map_err(corrupt)?.to_vec()));
    }
    Ok(rows)
}

/// The rows of a pinned store, verified as they are read.
pub(super) struct PinnedRows {
    store: Box<dyn OrderedStore>,
    /// The row key at which the next chunk starts, or `None` after the last chunk.
    next: Option<Vec<u8>>,
}

impl PinnedRows {
    pub(super) fn new(store: Box<dyn OrderedStore>) -> Self {
        Self { store, next: Some(vec![0]) }
    }
}

impl FrozenRows for PinnedRows {
    fn next(&mut self) -> StorageResult<Option<Vec<u8>>> {
        let Some(start) = &self.next else { return Ok(None) };
        let (mut chunk, mut next) = (Vec::new(), None);
        self.store.view()?.walk(start, &[0xff], false, &mut |row, value| {
            push_row(&mut chunk, row, value);
            next = (chunk.len() >= CHUNK_BYTES).then(|| after_row(row));
            Ok(next.is_none())
        })?;
        self.next = next;
        Ok((!chunk.is_empty()).then_some(chunk))
    }
}

//! Finds values among the files of a value log.

use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};

use twox_hash::XxHash3_64;

use super::file::{Span, ValueFile};
use super::format::logged_id;
use crate::storage::rows::damage::VALUE_FILE;
use crate::storage::rows::options::process_memory_bytes;
use crate::storage::rows::store::VisitRow;
use crate::storage::{StorageError, StorageResult};

/// A scan reads this much at a time.
const SCAN_BYTES: u32 = if cfg!(test) { 16 << 10 } else { 1 << 20 };
/// A walk in key order starts the reads of this many values or bytes at once, and looks at most this many rows ahead.
const AHEAD_VALUES: usize = 64;
const AHEAD_BYTES: usize = 2 << 20;
const AHEAD_ROWS: usize = 1024;
/// One read is remembered for this much memory: a block takes two pages, and the page cache has about half the memory.
const CACHED_BLOCK_BYTES: u64 = 16 << 10;
const REMEMBERED_MAX: u64 = 1 << 24;

/// Visits the rows of a walk as the tree stores them, from a row key on.
pub(in crate::storage::rows::lsm) type WalkStubs<'w> = dyn Fn(&[u8], &mut VisitRow<'_>) -> StorageResult<()> + 'w;

/// The files of a log at one time, sorted by their IDs. Holding a file keeps it from being deleted.
#[derive(Clone, Default)]
pub(in crate::storage::rows::lsm) struct Files(pub(super) Arc<[Arc<ValueFile>]>);

impl Files {
    pub(in crate::storage::rows::lsm) fn all(&self) -> &[Arc<ValueFile>] {
        &self.0
    }

    pub(in crate::storage::rows::lsm) fn part(&self, range: std::ops::Range<usize>) -> Self {
        Self(self.0[range].into())
    }

    pub(in crate::storage::rows::lsm) fn bytes(&self) -> u64 {
        self.0.iter().map(|file| file.extent().bytes()).sum()
    }

    pub(in crate::storage::rows::lsm) fn records(&self) -> u64 {
        self.0.iter().map(|file| u64::from(file.extent().records)).sum()
    }

    pub(in crate::storage::rows::lsm) fn highest_number(&self) -> Option<u64> {
        self.0.iter().map(|file| file.number).max()
    }

    pub(in crate::storage::rows::lsm) fn end_id(&self) -> u64 {
        self.0.last().map_or(0, |file| file.extent().end_id)
    }

    /// Returns the only file that can have an ID.
    pub(super) fn file_of(&self, id: u64) -> Option<&Arc<ValueFile>> {
        self.0[..self.0.partition_point(|file| file.first_id <= id)].last()
    }

    pub(in crate::storage::rows::lsm) fn block_of(&self, id: u64, may_wait: bool) -> StorageResult<Span> {
        self.file_of(id).ok_or_else(|| missing(id))?.span(id, 1, may_wait)
    }

    /// Returns the value of a row whose stub has this ID. Without `may_wait`, fails with `WouldBlock` if that needs the
    /// disk.
    pub(in crate::storage::rows::lsm) fn read(&self, id: u64, row: &[u8], may_wait: bool) -> StorageResult<Vec<u8>> {
        self.block_of(id, may_wait)?.read_value(id, row, may_wait)
    }

    /// Returns the next span of a scan that has passed the IDs below `id`. The span may start with some of those.
    pub(in crate::storage::rows::lsm) fn span_from(&self, id: u64) -> StorageResult<Option<Span>> {
        let file = self.0.get(self.0.partition_point(|file| file.extent().end_id <= id));
        file.map(|file| file.span(id, SCAN_BYTES, true)).transpose()
    }

    /// Verifies the next span of a scan, and a file's index after its last span.
    pub(in crate::storage::rows::lsm) fn verify_from(&self, id: u64) -> StorageResult<Option<Span>> {
        let Some(span) = self.span_from(id)? else { return Ok(None) };
        span.for_each(&mut |_| Ok(()))?;
        let extent = span.file.extent();
        if extent.is_sealed() && extent.end_id == span.end_id {
            span.file.read_index()?;
        }
        Ok(Some(span))
    }

    /// Visits the rows of a walk, with their values in place of stubs.
    pub(in crate::storage::rows::lsm) fn walk(
        &self,
        start: &[u8],
        reverse: bool,
        walk: &WalkStubs<'_>,
        visit: &mut VisitRow<'_>,
    ) -> StorageResult<()> {
        let mut started = 0;
        walk(start, &mut |row, value| {
            let Some(id) = logged_id(row, value) else { return visit(row, value) };
            started = if started > 1 || reverse { started.max(1) - 1 } else { self.read_ahead(row, walk)? };
            visit(row, &self.read(id, row, true)?)
        })
    }

    /// Starts the reads of the next values, which lie anywhere in the files. Returns their number.
    fn read_ahead(&self, start: &[u8], walk: &WalkStubs<'_>) -> StorageResult<usize> {
        let (mut values, mut bytes, mut rows) = (0, 0, 0);
        walk(start, &mut |row, value| {
            if let Some(id) = logged_id(row, value) {
                let block = self.block_of(id, true)?;
                block.read_ahead()?;
                (values, bytes) = (values + 1, bytes + block.bytes());
            }
            rows += 1;
            Ok(values < AHEAD_VALUES && bytes < AHEAD_BYTES && rows < AHEAD_ROWS)
        })?;
        Ok(values)
    }
}

pub(in crate::storage::rows::lsm) fn missing(id: u64) -> StorageError {
    StorageError::Corrupt { what: VALUE_FILE, detail: format!("no file has the value with ID {id}") }
}

/// Notes a read of a block from the disk, and returns whether another was recent enough for the page cache to have
/// spared this one. Only such a block is worth the cache's memory, and the CPU time that a read through it takes.
pub(in crate::storage::rows::lsm) fn is_read_again(block: &Span) -> bool {
    static TAGS: LazyLock<Vec<AtomicU8>> = LazyLock::new(|| {
        let blocks = (process_memory_bytes() / CACHED_BLOCK_BYTES).clamp(1, REMEMBERED_MAX);
        std::iter::repeat_with(AtomicU8::default).take(blocks as usize).collect()
    });
    let hash = XxHash3_64::oneshot(&block.identity().to_ne_bytes());
    let tag = (hash as u8).max(1);
    TAGS[(hash >> 8) as usize % TAGS.len()].swap(tag, Relaxed) == tag
}

//! Writes past the page cache (`O_DIRECT`). A sync then has no page to write back, and only flushes the disk's cache.
//!
//! A direct write covers whole pages, so it repeats the earlier records of its first page, as a writeback would. Readers
//! use the ordinary descriptor: Linux drops the cached pages that a direct write replaces.

use std::io::{self, IoSlice};
use std::sync::Arc;

use super::file::{Access, LogFile, PAGE_BYTES, read_full, write_all};

/// A larger batch goes through the page cache, because replication and backups are likely to read it back soon.
const BATCH_MAX_BYTES: usize = 512 * 1024;
const PAGE: usize = PAGE_BYTES as usize;

/// The direct descriptor of one segment.
#[derive(Default)]
pub(super) struct DirectWriter {
    /// `None` until the first write. `Some(None)` if the file system refuses direct writes.
    file: Option<Option<Arc<dyn LogFile>>>,
    /// Has a page-aligned part, which is written.
    buffer: Vec<u8>,
    /// The bytes of the last page before `end`.
    last_page: Vec<u8>,
    /// The offset at which the records of the last write ended.
    end: u64,
}

impl DirectWriter {
    /// Writes `records` at `start` of `segment`, and zeros to the end of the page. Returns false if the caller must
    /// write through the page cache instead.
    pub(super) fn write(&mut self, segment: &dyn LogFile, records: &[IoSlice<'_>], start: u64) -> io::Result<bool> {
        let bytes: usize = records.iter().map(|slice| slice.len()).sum();
        let file = self.file.get_or_insert_with(|| segment.reopen(Access::Direct).ok());
        let Some(file) = file.as_ref().filter(|_| bytes <= BATCH_MAX_BYTES) else { return Ok(false) };
        let before = (start % PAGE_BYTES) as usize;
        let first_page = start - before as u64;
        if self.end != start {
            self.end = 0;
            self.last_page.resize(before, 0);
            if read_full(segment, &mut self.last_page, first_page).ok() != Some(before) {
                return Ok(false);
            }
        }
        let length = (before + bytes).next_multiple_of(PAGE);
        self.buffer.clear();
        self.buffer.reserve(length + PAGE);
        let aligned = self.buffer.as_ptr().addr().wrapping_neg() % PAGE;
        self.buffer.resize(aligned, 0);
        self.buffer.extend_from_slice(&self.last_page);
        records.iter().for_each(|slice| self.buffer.extend_from_slice(slice));
        self.end = start + bytes as u64;
        self.last_page.clear();
        self.last_page.extend_from_slice(&self.buffer[self.buffer.len() - (before + bytes) % PAGE..]);
        self.buffer.resize(aligned + length, 0);
        match write_all(&**file, &self.buffer[aligned..], first_page) {
            // Some file systems accept the flag and refuse the write, for example because their blocks are larger.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                self.file = Some(None);
                Ok(false)
            }
            written => written.map(|()| true).inspect_err(|_| self.end = 0),
        }
    }
}

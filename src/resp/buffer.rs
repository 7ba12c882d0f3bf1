//! Outgoing replies, buffered in chunks.

use std::collections::VecDeque;
use std::io::IoSlice;

use super::{Protocol, Reply};
use crate::limits::OUTPUT_CHUNK_BYTES;

/// A queue of reply bytes, appended at one end and sent from the other.
///
/// Bytes are appended to the *open* chunk, an ordinary vector. When a string does not fit and that chunk is not small,
/// it is closed and another is opened. So a large buffer of strings grows without much copying or spare capacity. Other
/// values just grow the open chunk. Short replies that the client reads promptly need only the open chunk. A large
/// string ends its chunk, which is sized to fit.
///
/// A buffer can have a [limit](Self::limit), which is checked when a string needs more capacity. A string that would
/// exceed the limit is dropped: the buffer is then *cut*, and its replies must not be sent.
#[derive(Debug, Default)]
pub struct ReplyBuffer {
    closed: Closed,
    open: Vec<u8>,
    /// Bytes of the first chunk that have been sent.
    sent: usize,
}

/// The chunks before the open one, oldest first. None is empty.
#[derive(Debug, Default)]
pub(super) struct Closed {
    chunks: VecDeque<Vec<u8>>,
    bytes: usize,
    allocated: usize,
    /// Limit on the length of the closed and open chunks together; 0 for no limit.
    limit: usize,
    is_cut: bool,
}

impl Closed {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_cut(&self) -> bool {
        self.is_cut
    }

    /// Cuts the buffer if it exceeds its limit. Returns whether it is cut.
    pub(super) fn check_limit(&mut self, open: &[u8]) -> bool {
        self.is_cut |= self.exceeds_limit(open.len());
        self.is_cut
    }

    pub(super) fn close(&mut self, open: &mut Vec<u8>) {
        if !open.is_empty() {
            self.push(std::mem::take(open));
        }
    }

    /// Reserves capacity in `open` for a string, after closing that chunk if it holds half of `OUTPUT_CHUNK_BYTES` or
    /// more. Returns false if the string must not be written, because the buffer is cut.
    #[cold]
    pub(super) fn make_room(&mut self, open: &mut Vec<u8>, bytes: usize) -> bool {
        if self.is_cut {
            if self.chunks.is_empty() {
                // Keep the first chunk, because part of it may have been sent.
                self.close(open);
            }
            open.clear();
            return false;
        }
        if self.exceeds_limit(open.len() + bytes) {
            self.is_cut = true;
            self.close(open);
            return false;
        }
        if open.len() >= OUTPUT_CHUNK_BYTES / 2 {
            self.close(open);
        }
        if bytes >= OUTPUT_CHUNK_BYTES / 4 {
            open.reserve_exact(bytes);
        } else if open.is_empty() && !self.chunks.is_empty() {
            open.reserve_exact(OUTPUT_CHUNK_BYTES);
        } else {
            open.reserve(bytes);
        }
        true
    }

    /// Returns whether `bytes` in addition to the closed chunks would exceed the limit.
    fn exceeds_limit(&self, bytes: usize) -> bool {
        self.limit > 0 && self.bytes + bytes > self.limit
    }

    /// Returns how many more bytes fit. 0 means no limit, so a full buffer returns 1.
    pub(super) fn left(&self, open: &[u8]) -> usize {
        if self.limit == 0 { 0 } else { self.limit.saturating_sub(self.bytes + open.len()).max(1) }
    }

    /// Truncates the buffer to `len` bytes, where `len` falls within a closed chunk.
    #[cold]
    pub(super) fn reopen(&mut self, open: &mut Vec<u8>, len: usize) {
        while len < self.bytes {
            let Some(chunk) = self.chunks.pop_back() else { break };
            self.bytes -= chunk.len();
            self.allocated -= chunk.capacity();
            *open = chunk;
        }
        open.truncate(len - self.bytes);
    }

    fn push(&mut self, chunk: Vec<u8>) {
        self.bytes += chunk.len();
        self.allocated += chunk.capacity();
        self.chunks.push_back(chunk);
    }

    fn pop(&mut self) -> Option<Vec<u8>> {
        let chunk = self.chunks.pop_front()?;
        self.bytes -= chunk.len();
        self.allocated -= chunk.capacity();
        Some(chunk)
    }

    fn take(&mut self, other: &mut Self) {
        self.bytes += std::mem::take(&mut other.bytes);
        self.allocated += std::mem::take(&mut other.allocated);
        self.chunks.append(&mut other.chunks);
    }
}

impl ReplyBuffer {
    /// Creates a buffer for data to append to `reply` later, limited to the space left in the reply's buffer.
    pub(crate) fn beside(reply: &Reply<'_>) -> Self {
        let mut buffer = Self::default();
        buffer.closed.limit = reply.left();
        buffer
    }

    /// Sets the size limit for further appends; 0 for no limit.
    #[inline]
    pub fn limit(&mut self, bytes: usize) {
        self.closed.limit = bytes;
    }

    /// Lowers the limit to `bytes`, unless it is lower already.
    pub(crate) fn limit_further(&mut self, bytes: usize) {
        if self.closed.limit == 0 || self.closed.limit > bytes {
            self.limit(bytes);
        }
    }

    /// Returns whether the buffer has hit its limit, so that the replies may be incomplete.
    #[inline]
    pub(crate) fn is_cut(&self) -> bool {
        self.closed.is_cut
    }

    #[inline]
    pub fn reply(&mut self, protocol: Protocol) -> Reply<'_> {
        Reply::chunked(&mut self.open, &mut self.closed, protocol)
    }

    /// Returns the open chunk, to reserve capacity or append encoded bytes. Such appends bypass the limit.
    pub fn open(&mut self) -> &mut Vec<u8> {
        &mut self.open
    }

    /// Returns the length for [`truncate`](Self::truncate), which includes the sent part of the first chunk.
    #[inline]
    pub fn len(&self) -> usize {
        self.closed.bytes + self.open.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    #[inline]
    pub(crate) fn unsent(&self) -> usize {
        self.len() - self.sent
    }

    /// Returns the memory that the unsent data occupies.
    pub fn held(&self) -> usize {
        let sent = if self.closed.chunks.is_empty() { self.sent } else { 0 };
        self.closed.allocated + self.open.len() - sent
    }

    pub fn truncate(&mut self, len: usize) {
        match len.checked_sub(self.closed.bytes) {
            Some(len) => self.open.truncate(len),
            None => self.closed.reopen(&mut self.open, len),
        }
    }

    /// Discards a reply that starts at `start`, and restores the cut flag from before it.
    pub(crate) fn take_back(&mut self, start: usize, was_cut: bool) {
        self.truncate(start);
        self.closed.is_cut = was_cut;
    }

    /// Returns the open chunk's bytes from `start` on, an offset in the whole buffer. Meant for a short reply that
    /// began in that chunk.
    #[cfg(test)]
    pub(crate) fn since(&self, start: usize) -> &[u8] {
        self.open.get(start.saturating_sub(self.closed.bytes)..).unwrap_or_default()
    }

    #[inline]
    pub(crate) fn chunks_since(&self, mut start: usize) -> impl Iterator<Item = &[u8]> {
        self.closed.chunks.iter().chain([&self.open]).map(move |chunk| {
            let skipped = start.min(chunk.len());
            start -= skipped;
            &chunk[skipped..]
        })
    }

    /// Moves the contents of `other`, none of which may have been sent, to the end of this buffer.
    #[inline]
    pub fn append(&mut self, other: &mut Self) {
        if self.is_empty() && !self.is_cut() {
            std::mem::swap(self, other);
            std::mem::swap(&mut self.closed.limit, &mut other.closed.limit);
        } else {
            other.append_to(&mut self.closed, &mut self.open);
        }
    }

    /// Moves the contents to the end of another buffer, given as its closed and open chunks.
    #[inline]
    pub(super) fn append_to(&mut self, closed: &mut Closed, open: &mut Vec<u8>) {
        debug_assert_eq!(self.sent, 0, "an intermediate buffer is never partly sent");
        if self.closed.chunks.is_empty() && !self.is_cut() && fits(open, &self.open) {
            open.append(&mut self.open);
        } else if self.is_cut() || closed.is_cut || closed.exceeds_limit(open.len() + self.len()) {
            *self = Self::default();
            closed.close(open);
            closed.is_cut = true;
        } else {
            closed.close(open);
            closed.take(&mut self.closed);
            *open = std::mem::take(&mut self.open);
        }
    }

    /// Appends bytes that are already RESP-encoded.
    pub fn push(&mut self, bytes: Vec<u8>) {
        if bytes.is_empty() {
            return;
        }
        self.append(&mut Self { open: bytes, ..Self::default() });
    }

    /// Passes all chunks to `take`. The buffer must not have been partly sent.
    pub(crate) fn into_chunks(mut self, mut take: impl FnMut(Vec<u8>)) {
        debug_assert_eq!(self.sent, 0, "an intermediate buffer is never partly sent");
        while let Some(chunk) = self.closed.pop() {
            take(chunk);
        }
        if !self.open.is_empty() {
            take(self.open);
        }
    }

    /// Joins the chunks, freeing each as soon as it is copied. The buffer must not have been partly sent.
    pub(crate) fn into_vec(mut self) -> Vec<u8> {
        debug_assert_eq!(self.sent, 0, "an intermediate buffer is never partly sent");
        if self.closed.chunks.is_empty() {
            return self.open;
        }
        self.closed.close(&mut self.open);
        if self.closed.chunks.len() == 1 {
            return self.closed.pop().unwrap_or_default();
        }
        let mut bytes = Vec::with_capacity(self.len());
        self.into_chunks(|chunk| bytes.extend_from_slice(&chunk));
        bytes
    }

    /// Closes the open chunk if it is large, so that later appends do not reallocate and copy it.
    #[inline]
    pub(crate) fn close_large(&mut self) {
        if self.open.len() >= OUTPUT_CHUNK_BYTES {
            self.closed.close(&mut self.open);
        }
    }

    /// Returns the unsent part of the first chunk.
    #[inline]
    pub fn first(&self) -> &[u8] {
        &self.closed.chunks.front().unwrap_or(&self.open)[self.sent..]
    }

    /// Returns whether there is only the open chunk, so that [`first`](Self::first) is all the unsent data.
    #[inline]
    pub(crate) fn is_one_chunk(&self) -> bool {
        self.closed.chunks.is_empty()
    }

    /// Fills `slices` with as many unsent chunks as fit, and returns their number.
    pub fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let chunks = self.closed.chunks.iter().chain([&self.open]).filter(|chunk| !chunk.is_empty());
        let mut count = 0;
        for (slice, chunk) in slices.iter_mut().zip(chunks) {
            let skipped = if count == 0 { self.sent } else { 0 };
            *slice = IoSlice::new(&chunk[skipped..]);
            count += 1;
        }
        count
    }

    /// Marks the next `count` bytes as sent. `recycle` gets each closed chunk that has been sent completely.
    #[inline]
    pub fn advance(&mut self, count: usize, mut recycle: impl FnMut(Vec<u8>)) {
        self.sent += count;
        while let Some(first) = self.closed.chunks.front()
            && self.sent >= first.len()
        {
            self.sent -= first.len();
            recycle(self.closed.pop().unwrap_or_default());
        }
        debug_assert!(self.sent <= self.len(), "no more was sent than there was");
    }

    /// Resets a buffer that has been sent completely, and returns its open chunk for reuse.
    #[inline]
    pub(crate) fn take_open(&mut self) -> Vec<u8> {
        self.sent = 0;
        let mut open = std::mem::take(&mut self.open);
        open.clear();
        open
    }

    /// Prepares to wait for the socket. Closes the open chunk if it is large. Otherwise, if more than half of the open
    /// chunk has been sent, discards that part.
    pub fn settle(&mut self) {
        self.close_large();
        if self.closed.chunks.is_empty() && self.sent > self.open.len() / 2 {
            self.open.drain(..self.sent);
            self.sent = 0;
        }
    }

    /// Returns all chunks, including the sent part of the first.
    pub fn chunks(&self) -> impl Iterator<Item = &[u8]> {
        self.closed.chunks.iter().chain([&self.open]).map(Vec::as_slice)
    }

    pub fn to_vec(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.unsent());
        for chunk in self.closed.chunks.iter().chain([&self.open]) {
            bytes.extend_from_slice(chunk);
        }
        bytes.drain(..self.sent);
        bytes
    }
}

/// Returns whether `other` should be copied onto the end of `open`: there is enough capacity, or both are small.
#[inline]
fn fits(open: &Vec<u8>, other: &[u8]) -> bool {
    open.capacity() - open.len() >= other.len() || open.len() + other.len() <= OUTPUT_CHUNK_BYTES
}

#[cfg(test)]
mod tests;

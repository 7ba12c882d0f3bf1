//! Records queued for another node.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::gaps::{Gap, Missed};
use crate::limits::{PEER_CHUNK_BYTES, PEER_QUEUE_MAX_BYTES};

/// A bounded queue that never blocks its writers. One task reads it, in chunks of whole records.
#[derive(Default)]
pub(crate) struct PeerQueue {
    state: Mutex<State>,
    filled: Notify,
    /// Signalled when the reader has finished a chunk.
    advanced: Notify,
}

#[derive(Default)]
struct State {
    /// The complete chunks, oldest first, each with its length before any `shorten`. The byte counts use that length.
    closed: VecDeque<(Bytes, usize)>,
    /// The newest chunk, to which records are still appended.
    open: Vec<u8>,
    bytes: usize,
    has_dropped: bool,
    /// A record other than a message was dropped, so the node may have wrong subscriber counts.
    has_dropped_counts: bool,
    /// The total bytes ever appended. `finished_bytes` is how many of them the reader has finished.
    pushed_bytes: u64,
    finished_bytes: u64,
    /// A flush has timed out since the reader last advanced.
    is_stalled: bool,
    /// The end offset of the newest message, counted like `pushed_bytes`, and its publication time. Losing other
    /// records is not a gap.
    last_message: Option<(u64, Instant)>,
    /// A gap that has not been reported to the node yet.
    gap: Option<Gap>,
    /// The end offset of the newest record that a reply waits for, counted like `pushed_bytes`.
    awaited_bytes: u64,
    /// The node has received the records up to this offset, or the gap that replaces them.
    confirmed_bytes: u64,
    /// A wait for a confirmation has timed out, and the node has not caught up since.
    is_late: bool,
    /// Other nodes were told that the node lacks the records up to this offset.
    reported_bytes: Option<u64>,
}

impl State {
    fn note_gap(&mut self, gap: Gap) {
        self.gap = Some(gap.merge(self.gap));
    }

    fn undelivered(&self) -> Option<Gap> {
        let unfinished = self.last_message.filter(|&(end, _)| end > self.finished_bytes);
        unfinished.map(|(_, until)| Gap { missed: Missed::Messages, until }.merge(self.gap)).or(self.gap)
    }

    fn close_chunk(&mut self) {
        if !self.open.is_empty() {
            let length = self.open.len();
            self.closed.push_back((std::mem::take(&mut self.open).into(), length));
        }
    }
}

impl PeerQueue {
    /// Appends a record to several queues. They share a long record, so its memory does not grow with the cluster.
    pub(super) fn push_to_all<'q>(queues: impl Iterator<Item = &'q Self>, encode: impl Fn() -> Vec<u8>) {
        let mut record = None;
        queues.for_each(|queue| queue.push(record.get_or_insert_with(|| encode().into()), None));
    }

    /// Like `push_to_all`, for a published message. If the message is dropped, the queue records a gap.
    pub(super) fn publish_to_all<'q>(queues: impl Iterator<Item = &'q Self>, encode: impl Fn() -> Vec<u8>) {
        let mut message = None;
        for queue in queues {
            let (record, now) = message.get_or_insert_with(|| (encode().into(), Instant::now()));
            queue.push(record, Some(*now));
        }
    }

    /// Appends a piece of all subscriber counts, and returns the offset of its end.
    pub(super) fn push_counts(&self, piece: Vec<u8>) -> u64 {
        self.push(&piece.into(), None);
        self.state.lock().pushed_bytes
    }

    /// Returns whether the records up to an offset have left the queue.
    pub(super) fn has_passed(&self, offset: u64) -> bool {
        let state = self.state.lock();
        state.pushed_bytes - state.bytes as u64 >= offset
    }

    /// Appends a record, or drops it if the queue is full.
    fn push(&self, record: &Bytes, published_at: Option<Instant>) {
        let mut state = self.state.lock();
        if state.bytes >= PEER_QUEUE_MAX_BYTES {
            state.has_dropped = true;
            match published_at {
                Some(until) => state.note_gap(Gap { missed: Missed::Messages, until }),
                None => state.has_dropped_counts = true,
            }
            return;
        }
        let was_empty = state.bytes == 0;
        state.bytes += record.len();
        state.pushed_bytes += record.len() as u64;
        if let Some(published_at) = published_at {
            state.last_message = Some((state.pushed_bytes, published_at));
        }
        if state.open.len() + record.len() > PEER_CHUNK_BYTES {
            state.close_chunk();
        }
        if record.len() > PEER_CHUNK_BYTES {
            state.closed.push_back((record.clone(), record.len()));
        } else {
            state.open.extend_from_slice(record);
        }
        drop(state);
        if was_empty {
            self.filled.notify_one();
        }
    }

    /// Waits until the reader has finished the records appended so far, or until `deadline`. Returns at once if an
    /// earlier flush timed out and the reader has not advanced since.
    pub(crate) async fn flush(&self, deadline: Instant) {
        let wanted_bytes = self.state.lock().pushed_bytes;
        loop {
            let advanced = self.advanced.notified();
            if self.is_flushed(wanted_bytes) {
                return;
            }
            if timeout_at(deadline, advanced).await.is_err() {
                self.state.lock().is_stalled = true;
                return;
            }
        }
    }

    /// Like `flush`, but waits even for a stalled reader.
    pub(crate) async fn drain(&self, deadline: Instant) {
        self.state.lock().is_stalled = false;
        self.flush(deadline).await;
    }

    /// Makes `until_confirmed` wait for the records appended so far.
    pub(crate) fn await_confirmation(&self) {
        let mut state = self.state.lock();
        state.awaited_bytes = state.pushed_bytes;
    }

    pub(super) fn is_confirmed(&self) -> bool {
        let state = self.state.lock();
        state.confirmed_bytes >= state.awaited_bytes
    }

    /// Returns whether the node confirms the awaited records before `deadline`. Does not wait for a late node.
    pub(crate) async fn until_confirmed(&self, deadline: Instant) -> bool {
        let wanted_bytes = self.state.lock().awaited_bytes;
        let outcome = || {
            let state = self.state.lock();
            let is_confirmed = state.confirmed_bytes >= wanted_bytes;
            (is_confirmed || state.is_late).then_some(is_confirmed)
        };
        loop {
            let advanced = self.advanced.notified();
            if let Some(is_confirmed) = outcome() {
                return is_confirmed;
            }
            if timeout_at(deadline, advanced).await.is_err() {
                let mut state = self.state.lock();
                state.is_late |= state.confirmed_bytes < wanted_bytes;
                self.advanced.notify_waiters();
            }
        }
    }

    /// Records that the node has all chunks taken so far. `is_prompt` says that the last one took little time.
    pub(crate) fn note_confirmed(&self, is_prompt: bool) {
        let mut state = self.state.lock();
        state.confirmed_bytes = state.pushed_bytes - state.bytes as u64;
        state.is_late &= state.bytes > if is_prompt { PEER_CHUNK_BYTES } else { 0 };
        self.advanced.notify_waiters();
    }

    /// Extends the report that the node is late to all awaited records. Returns whether the report is new.
    pub(super) fn begin_report(&self) -> bool {
        let mut state = self.state.lock();
        let awaited_bytes = state.awaited_bytes;
        state.confirmed_bytes < awaited_bytes && state.reported_bytes.replace(awaited_bytes).is_none()
    }

    /// Ends the report that the node is late, if it has confirmed the reported records. Returns whether it ended.
    pub(super) fn end_report(&self) -> bool {
        let mut state = self.state.lock();
        let confirmed_bytes = state.confirmed_bytes;
        state.reported_bytes.take_if(|bytes| *bytes <= confirmed_bytes).is_some()
    }

    fn is_flushed(&self, wanted_bytes: u64) -> bool {
        let state = self.state.lock();
        state.is_stalled || state.finished_bytes >= wanted_bytes
    }

    fn note_finished(&self) {
        let mut state = self.state.lock();
        state.finished_bytes = state.pushed_bytes - state.bytes as u64;
        state.is_stalled = false;
        self.advanced.notify_waiters();
    }

    /// Marks the previous chunk as finished, and waits for the next one. Cancel-safe.
    pub(crate) async fn next(&self) -> Bytes {
        self.note_finished();
        loop {
            if let Some(chunk) = self.pop() {
                return chunk;
            }
            self.filled.notified().await;
        }
    }

    fn pop(&self) -> Option<Bytes> {
        let mut state = self.state.lock();
        if state.closed.is_empty() {
            state.close_chunk();
        }
        let (chunk, length) = state.closed.pop_front()?;
        state.bytes -= length;
        Some(chunk)
    }

    /// Replaces each chunk with the records that `keep` returns for it. `None` leaves the chunk unchanged.
    pub(super) fn shorten(&self, keep: impl Fn(&[u8]) -> Option<Vec<u8>>) {
        let mut state = self.state.lock();
        state.close_chunk();
        for (chunk, _) in &mut state.closed {
            if let Some(kept) = keep(chunk) {
                *chunk = kept.into();
            }
        }
    }

    /// Returns the gap that the node would have if nothing more reached it.
    pub(crate) fn undelivered(&self) -> Option<Gap> {
        self.state.lock().undelivered()
    }

    pub(crate) fn note_gap(&self, gap: Gap) {
        self.state.lock().note_gap(gap);
    }

    pub(crate) fn take_gap(&self) -> Option<Gap> {
        self.state.lock().gap.take()
    }

    /// Drops all records, and notes a gap if they, or the chunk that the reader is sending, include a message.
    pub(crate) fn clear(&self) {
        let mut state = self.state.lock();
        state.gap = state.undelivered();
        // The caller delegates the gap, after which no later reply depends on the dropped records.
        state.awaited_bytes = 0;
        state.reported_bytes = state.reported_bytes.map(|_| 0);
        (state.closed, state.open, state.bytes, state.has_dropped) = (VecDeque::new(), Vec::new(), 0, true);
        state.has_dropped_counts = true;
    }

    /// Returns whether subscriber counts may have been dropped since the last call.
    pub(super) fn take_dropped_counts(&self) -> bool {
        std::mem::take(&mut self.state.lock().has_dropped_counts)
    }

    /// Returns whether records were dropped since the last call.
    pub(crate) fn take_dropped(&self) -> bool {
        std::mem::take(&mut self.state.lock().has_dropped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queues_share_a_long_record_and_keep_the_order() {
        let queues = [PeerQueue::default(), PeerQueue::default()];
        for length in [1, 2, PEER_CHUNK_BYTES + 1, 4] {
            PeerQueue::push_to_all(queues.iter(), || vec![0; length]);
        }
        let [one, other] = queues.map(|queue| std::iter::from_fn(|| queue.pop()).collect::<Vec<_>>());
        assert_eq!(one.iter().map(Bytes::len).collect::<Vec<_>>(), [3, PEER_CHUNK_BYTES + 1, 4]);
        assert_eq!(one[1].as_ptr(), other[1].as_ptr());
    }

    #[test]
    fn a_full_queue_drops_records_and_says_so() {
        let (queue, record) = (PeerQueue::default(), Bytes::from(vec![0; PEER_CHUNK_BYTES]));
        let push = || queue.push(&record, None);
        let fitting = PEER_QUEUE_MAX_BYTES / PEER_CHUNK_BYTES;
        (0..fitting).for_each(|_| push());
        assert!(!queue.take_dropped());
        push();
        assert!(queue.take_dropped());
        assert_eq!(std::iter::from_fn(|| queue.pop()).count(), fitting);
        push();
        assert!(queue.pop().is_some() && !queue.take_dropped());
    }
}

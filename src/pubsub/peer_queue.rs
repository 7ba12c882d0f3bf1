//! Records on their way to another node.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::limits::{PEER_CHUNK_BYTES, PEER_QUEUE_MAX_BYTES};

/// A bounded queue that never makes its writers wait. One task reads it, in chunks of whole records.
#[derive(Default)]
pub struct PeerQueue {
    state: Mutex<State>,
    filled: Notify,
}

#[derive(Default)]
struct State {
    closed: VecDeque<Bytes>,
    /// The newest chunk.
    open: Vec<u8>,
    bytes: usize,
    has_dropped: bool,
}

impl State {
    fn close_chunk(&mut self) {
        if !self.open.is_empty() {
            self.closed.push_back(std::mem::take(&mut self.open).into());
        }
    }
}

impl PeerQueue {
    /// Appends a record to some queues. They share a long one, so its memory does not grow with the cluster.
    pub(super) fn push_to_all<'q>(queues: impl Iterator<Item = &'q Self>, encode: impl Fn() -> Vec<u8>) {
        let mut record = None;
        queues.for_each(|queue| queue.push(record.get_or_insert_with(|| encode().into())));
    }

    /// Appends a record, or drops it if the queue is full.
    fn push(&self, record: &Bytes) {
        let mut state = self.state.lock();
        if state.bytes >= PEER_QUEUE_MAX_BYTES {
            state.has_dropped = true;
            return;
        }
        let was_empty = state.bytes == 0;
        state.bytes += record.len();
        if state.open.len() + record.len() > PEER_CHUNK_BYTES {
            state.close_chunk();
        }
        if record.len() > PEER_CHUNK_BYTES {
            state.closed.push_back(record.clone());
        } else {
            state.open.extend_from_slice(record);
        }
        drop(state);
        if was_empty {
            self.filled.notify_one();
        }
    }

    /// Waits for the oldest chunk. Nothing is lost if the future is dropped.
    pub async fn next(&self) -> Bytes {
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
        let chunk = state.closed.pop_front()?;
        state.bytes -= chunk.len();
        Some(chunk)
    }

    /// Drops all records.
    pub fn clear(&self) {
        *self.state.lock() = State { has_dropped: true, ..State::default() };
    }

    /// Is true if records were dropped since the last call.
    pub fn take_dropped(&self) -> bool {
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
        let push = || queue.push(&record);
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

//! Records on their way to another node.

use std::collections::VecDeque;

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
    chunks: VecDeque<Vec<u8>>,
    bytes: usize,
    has_dropped: bool,
}

impl PeerQueue {
    /// Appends a record, or drops it if the queue is full.
    pub(super) fn push(&self, write: impl FnOnce(&mut Vec<u8>)) {
        let mut state = self.state.lock();
        if state.bytes >= PEER_QUEUE_MAX_BYTES {
            state.has_dropped = true;
            return;
        }
        let was_empty = state.chunks.is_empty();
        if state.chunks.back().is_none_or(|chunk| chunk.len() >= PEER_CHUNK_BYTES) {
            state.chunks.push_back(Vec::new());
        }
        let chunk = state.chunks.back_mut().expect("a chunk was added if there was none");
        let before = chunk.len();
        write(chunk);
        let added = chunk.len() - before;
        state.bytes += added;
        drop(state);
        if was_empty {
            self.filled.notify_one();
        }
    }

    /// Waits for the oldest chunk. Nothing is lost if the future is dropped.
    pub async fn next(&self) -> Vec<u8> {
        loop {
            if let Some(chunk) = self.pop() {
                return chunk;
            }
            self.filled.notified().await;
        }
    }

    fn pop(&self) -> Option<Vec<u8>> {
        let mut state = self.state.lock();
        let chunk = state.chunks.pop_front()?;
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
    fn a_full_queue_drops_records_and_says_so() {
        let (queue, record) = (PeerQueue::default(), vec![0; PEER_CHUNK_BYTES]);
        let push = || queue.push(|chunk| chunk.extend_from_slice(&record));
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

//! Gives IDs to the writes that this node sends to one shard, and tracks those that it has given up on.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use parking_lot::Mutex;

use crate::clock;
use crate::shard::log_entry::RequestId;
use crate::shard::outcomes::{Attempt, Position};

/// The lanes for one shard.
#[derive(Default)]
pub struct Lanes {
    /// The last ID of each lane that is not in use. The latest is reused first, so that replicas can drop the others.
    free: Mutex<Vec<RequestId>>,
    /// What the leader has last said of itself.
    position: Mutex<Position>,
    /// Attempts whose clients got an error, and that may still be logged.
    unfenced: AtomicUsize,
    /// Held while one of them looks for a leader, so that an outage costs one search.
    pub(in crate::cluster) fencing: tokio::sync::RwLock<()>,
}

/// A lane in use. Replicas keep the outcome of its last attempt at least until it is dropped or the outcome is old.
pub struct Lane {
    lanes: Arc<Lanes>,
    last: RequestId,
}

/// While it lives, this node sends the shard no request.
pub(in crate::cluster) struct Unfenced(Arc<Lanes>);

impl Lanes {
    pub(super) fn take(self: &Arc<Self>) -> Lane {
        let free = self.free.lock().pop();
        Lane {
            lanes: Arc::clone(self),
            last: free.unwrap_or_else(|| RequestId { lane: clock::entropy(), sequence: 0 }),
        }
    }

    pub(super) fn position(&self) -> Position {
        *self.position.lock()
    }

    pub(crate) fn note_position(&self, position: Position) {
        *self.position.lock() = position;
    }

    pub(in crate::cluster) fn note_unfenced(self: &Arc<Self>) -> Unfenced {
        self.unfenced.fetch_add(1, SeqCst);
        Unfenced(Arc::clone(self))
    }

    /// Whether no write that has failed can still take effect.
    #[inline]
    pub(in crate::cluster) fn are_fenced(&self) -> bool {
        self.unfenced.load(SeqCst) == 0
    }
}

impl Lane {
    /// Begins the next attempt.
    pub fn attempt(&mut self, sent_at: Position, is_forwarded: bool) -> Attempt {
        self.last.sequence += 1;
        Attempt { id: self.last, sent_at, is_forwarded }
    }
}

impl Drop for Lane {
    fn drop(&mut self) {
        // A leader tracks one running attempt of a lane, and a fence has to find its own.
        if self.lanes.are_fenced() {
            self.lanes.free.lock().push(self.last);
        }
    }
}

impl Drop for Unfenced {
    fn drop(&mut self) {
        self.0.unfenced.fetch_sub(1, SeqCst);
    }
}

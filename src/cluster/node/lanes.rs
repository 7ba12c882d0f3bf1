//! Assigns IDs to the writes that this node sends to one shard, and tracks the abandoned ones. See
//! `docs/internals/failover.md`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use parking_lot::Mutex;

use crate::clock;
use crate::shard::log_entry::RequestId;
use crate::shard::outcomes::{Attempt, Position};

/// This node's lanes for one shard. A lane is a random ID that is used for one request at a time.
#[derive(Default)]
pub(crate) struct Lanes {
    /// The last ID of each idle lane. The most recent lane is reused first, so that replicas can drop the others.
    free: Mutex<Vec<RequestId>>,
    /// The leader's last reported term and applied index.
    position: Mutex<Position>,
    /// The number of attempts whose clients got an error, but which may still be logged.
    unfenced: AtomicUsize,
    /// Write-locked while a leader is sought for fencing such an attempt, so that an outage costs only one search.
    pub(in crate::cluster) fencing: tokio::sync::RwLock<()>,
}

/// A lane in use. Replicas keep its last attempt's outcome at least until the lane is dropped or the outcome expires.
pub(crate) struct Lane {
    lanes: Arc<Lanes>,
    last: RequestId,
}

/// Stands for an abandoned write until it is *fenced*: made unable to take effect later. Meanwhile, this node holds
/// back its clients' requests for the shard, except stale reads.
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

    /// Returns whether all abandoned writes are fenced, so that none can still take effect.
    #[inline]
    pub(in crate::cluster) fn are_fenced(&self) -> bool {
        self.unfenced.load(SeqCst) == 0
    }
}

impl Lane {
    pub(crate) fn attempt(&mut self, sent_at: Position, is_forwarded: bool) -> Attempt {
        self.last.sequence += 1;
        Attempt { id: self.last, sent_at, is_forwarded }
    }
}

impl Drop for Lane {
    fn drop(&mut self) {
        // Do not reuse the lane while a fence is pending. A leader tracks only one running attempt per lane, and the
        // fence must find the right one.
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

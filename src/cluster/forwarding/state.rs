//! The reply limit and the counters of forwarding.

use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize};

use tokio::sync::mpsc;

use crate::cluster::node::lanes::Unfenced;
use crate::cluster::node::router::Target;
use crate::shard::outcomes::Attempt;
use crate::stats::striped::StripedCounter;

/// A write whose client has got an error.
pub(super) type Abandoned = (Target, Attempt, Unfenced);

/// A node's part in forwarding.
#[derive(Default)]
pub struct ForwardingState {
    replies_max_bytes: AtomicUsize,
    forwarded: AtomicU64,
    rerouted: AtomicU64,
    requests: [StripedCounter; 2],
    abandoned: OnceLock<mpsc::UnboundedSender<Abandoned>>,
    /// By `clock::steady_us`; 0 before the first tick.
    tick_due_us: AtomicI64,
}

impl ForwardingState {
    /// Limits the replies to one batch of another node.
    pub fn set_replies_max_bytes(&self, bytes: usize) {
        self.replies_max_bytes.store(bytes, Relaxed);
    }

    /// The number of batches that were sent to other nodes.
    pub fn forwarded_batches(&self) -> u64 {
        self.forwarded.load(Relaxed)
    }

    /// The number of batches that were routed again because their slots had migrated.
    pub fn rerouted_batches(&self) -> u64 {
        self.rerouted.load(Relaxed)
    }

    /// Counts the requests of a client.
    #[inline]
    pub fn count_requests(&self, count: u64, is_redirected: bool) {
        self.requests[usize::from(is_redirected)].add(count);
    }

    /// The requests of the clients that are redirected to the leaders, or of the others.
    pub fn requests(&self, is_redirected: bool) -> u64 {
        self.requests[usize::from(is_redirected)].sum()
    }

    /// Whether this process has just been stopped for a while.
    #[inline]
    pub(crate) fn has_stalled(&self, now_us: i64) -> bool {
        (1..now_us).contains(&self.tick_due_us.load(Relaxed))
    }

    pub(super) fn expect_tick_by(&self, due_us: i64) {
        self.tick_due_us.store(due_us, Relaxed);
    }

    /// Called once, by the task that sets the fences.
    pub(super) fn receive_abandoned(&self) -> mpsc::UnboundedReceiver<Abandoned> {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.abandoned.get_or_init(|| sender);
        receiver
    }

    pub(super) fn abandon(&self, write: Abandoned) {
        // The task ends only with the process.
        self.abandoned.get().inspect(|sender| drop(sender.send(write)));
    }

    pub(super) fn replies_max_bytes(&self) -> usize {
        self.replies_max_bytes.load(Relaxed)
    }

    pub(super) fn count_forwarded(&self) {
        self.forwarded.fetch_add(1, Relaxed);
    }

    pub(super) fn count_rerouted(&self) {
        self.rerouted.fetch_add(1, Relaxed);
    }
}

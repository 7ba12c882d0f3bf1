//! A node's forwarding state: the reply size limit, counters, abandoned writes and stall detection.

use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize};

use tokio::sync::mpsc;

use crate::cluster::node::lanes::Unfenced;
use crate::cluster::node::router::Target;
use crate::shard::outcomes::Attempt;
use crate::stats::striped::StripedCounter;

/// A write whose client got an unknown-outcome error. It has yet to be fenced: made unable to take effect later.
pub(super) type Abandoned = (Target, Attempt, Unfenced);

#[derive(Default)]
pub(crate) struct ForwardingState {
    replies_max_bytes: AtomicUsize,
    forwarded: AtomicU64,
    rerouted: AtomicU64,
    requests: [StripedCounter; 2],
    abandoned: OnceLock<mpsc::UnboundedSender<Abandoned>>,
    /// The deadline for the stall detector's next tick, in `clock::steady_us` time. 0 before the first tick.
    tick_due_us: AtomicI64,
}

impl ForwardingState {
    pub(crate) fn set_replies_max_bytes(&self, bytes: usize) {
        self.replies_max_bytes.store(bytes, Relaxed);
    }

    pub(crate) fn forwarded_batches(&self) -> u64 {
        self.forwarded.load(Relaxed)
    }

    /// Returns the number of batches rerouted because their slots had migrated.
    pub(crate) fn rerouted_batches(&self) -> u64 {
        self.rerouted.load(Relaxed)
    }

    #[inline]
    pub(crate) fn count_requests(&self, count: u64, is_redirected: bool) {
        self.requests[usize::from(is_redirected)].add(count);
    }

    /// Returns the number of requests from clients that follow redirects if `is_redirected`, else from all others.
    pub(crate) fn requests(&self, is_redirected: bool) -> u64 {
        self.requests[usize::from(is_redirected)].sum()
    }

    #[inline]
    pub(crate) fn has_stalled(&self, now_us: i64) -> bool {
        (1..now_us).contains(&self.tick_due_us.load(Relaxed))
    }

    pub(super) fn expect_tick_by(&self, due_us: i64) {
        self.tick_due_us.store(due_us, Relaxed);
    }

    /// Creates the channel of abandoned writes, and returns its receiver. Call this only once.
    pub(super) fn receive_abandoned(&self) -> mpsc::UnboundedReceiver<Abandoned> {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.abandoned.get_or_init(|| sender);
        receiver
    }

    pub(super) fn abandon(&self, write: Abandoned) {
        // Sending cannot fail before shutdown, because the receiving task runs until then.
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

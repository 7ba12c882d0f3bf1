//! Tracks the commits that followers are waiting for, so that their commit notices are not delayed (see `notices`).

use std::sync::atomic::AtomicBool;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

use crate::ordered::VecMap;
use crate::types::{LogIndex, NodeId};

/// Whether a group's commit notices may be delayed, and the commit that each follower is waiting for.
#[derive(Default)]
pub(super) struct Demand {
    pub(super) may_delay: AtomicBool,
    followers: Mutex<VecMap<NodeId, Awaited>>,
}

#[derive(Default)]
struct Awaited {
    index: Option<LogIndex>,
    /// The task that is delaying a notice for this follower.
    sender: Option<Waker>,
}

impl Demand {
    pub(super) fn note(&self, follower: NodeId, index: LogIndex) {
        let mut followers = self.followers.lock();
        let awaited = followers.entry(follower).or_default();
        if awaited.index < Some(index) {
            awaited.index = Some(index);
            awaited.sender.take().into_iter().for_each(Waker::wake);
        }
    }

    /// Returns `Ready` if `follower` is waiting for a commit after `told`, the last one announced to it.
    pub(super) fn poll_beyond(&self, follower: NodeId, told: Option<LogIndex>, context: &Context<'_>) -> Poll<()> {
        let mut followers = self.followers.lock();
        let awaited = followers.entry(follower).or_default();
        if awaited.index > told {
            return Poll::Ready(());
        }
        awaited.sender = Some(context.waker().clone());
        Poll::Pending
    }
}

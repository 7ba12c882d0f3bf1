//! What a group's followers need of its commit notices (`notices`).

use std::sync::atomic::AtomicBool;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

use crate::ordered::VecMap;
use crate::types::{LogIndex, NodeId};

/// Whether a group's notices may wait, and which commits its followers wait for.
#[derive(Default)]
pub(super) struct Demand {
    pub(super) may_delay: AtomicBool,
    followers: Mutex<VecMap<NodeId, Awaited>>,
}

#[derive(Default)]
struct Awaited {
    index: Option<LogIndex>,
    /// The task that holds a notice for this follower.
    sender: Option<Waker>,
}

impl Demand {
    /// Notes that a follower waits for the commit of an entry.
    pub(super) fn note(&self, follower: NodeId, index: LogIndex) {
        let mut followers = self.followers.lock();
        let awaited = followers.entry(follower).or_default();
        if awaited.index < Some(index) {
            awaited.index = Some(index);
            awaited.sender.take().into_iter().for_each(Waker::wake);
        }
    }

    /// Ready if a follower waits for more than it was told.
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

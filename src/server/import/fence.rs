//! Prevents a write with an unknown outcome from being executed after later writes.
//!
//! A request that has failed on the bus may still reach its shard. So in a cluster, each batch is a transaction that
//! executes only while a WATCH of no keys, the fencing token, exists on the shard's leader. Once the leader confirms
//! that the watch is gone, the batch is either in the log or never will be.

use crate::cluster::node::ask::{Question, Reply};
use crate::cluster::node::router::Target;
use crate::server::Server;
use crate::shard::WatchId;

pub(super) struct FencingToken<'t> {
    server: &'t Server,
    target: &'t Target,
    pub(super) watch: WatchId,
}

fn watch_nothing(target: &Target, to: Option<(u64, u64)>) -> Question {
    Question::Watch { shard: target.id().0, db: 0, keys: Vec::new(), to }
}

impl<'t> FencingToken<'t> {
    /// Returns `None` if no leader responds.
    pub(super) async fn acquire(server: &'t Server, target: &'t Target) -> Option<Self> {
        match server.ask_leader(target, &watch_nothing(target, None)).await {
            Ok(Reply::Watch(origin, number)) => Some(Self { server, target, watch: WatchId { origin, number } }),
            _ => None,
        }
    }

    /// Removes the watch. If the request is lost, the watch eventually expires on the leader.
    pub(super) async fn release(&self) {
        let question = Question::Unwatch { shard: self.target.id().0, watch: (self.watch.origin, self.watch.number) };
        let _ = self.server.ask_leader(self.target, &question).await;
    }

    /// Removes the watch, and returns whether the leader confirms that the watch is gone or that its slots have moved.
    pub(super) async fn revoke(&self) -> bool {
        self.release().await;
        let question = watch_nothing(self.target, Some((self.watch.origin, self.watch.number)));
        matches!(self.server.ask_leader(self.target, &question).await, Ok(Reply::WatchIsGone | Reply::Moved(_)))
    }
}

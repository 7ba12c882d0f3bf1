//! Executes one request, a command or a MULTI block, at its shard or at the driver of transactions.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::gather::{as_one_reply, execute_limited};
use crate::clock;
use crate::cluster::node::router::Target;
use crate::resp::ReplyBuffer;
use crate::server::Server;
use crate::server::cross_shard::{Job, UNBUILT, Watched};
use crate::server::search::Caller;
use crate::shard::{CommandBatch, ExecuteOptions, Mailbox, Replies};
use crate::types::ReadPolicy;

const BUILD_POLL_MAX: Duration = Duration::from_millis(250);

/// Whether `ends` accounts for all replies. Only then does a missing end mean that a request was not executed.
#[inline]
pub(super) fn is_whole(replies: &ReplyBuffer, ends: &[usize]) -> bool {
    !replies.is_cut() && replies.len() == ends.last().copied().unwrap_or(0)
}

/// A request that is executed by itself.
pub(in crate::server) struct Single {
    /// It has one reply.
    pub(in crate::server) batch: CommandBatch,
    /// What a MULTI block depends on. For a shard, the batch also has it as its condition.
    pub(in crate::server) watches: Vec<Watched>,
    pub(in crate::server) mailbox: Arc<Mailbox>,
    pub(in crate::server) options: ExecuteOptions,
    /// The client sees a member of a Redis Cluster.
    pub(in crate::server) is_redirected: bool,
    /// For the searches of a block.
    pub(in crate::server) caller: Option<Arc<Caller>>,
}

impl Single {
    /// Executes it at a shard, and at the driver if the shard hands it back. An error becomes its reply and is counted.
    pub(in crate::server) async fn at_shard(
        mut self,
        server: &Arc<Server>,
        target: &Target,
        may_transact: bool,
    ) -> Replies {
        self.mailbox.limit_replies(server.limits.replies_max_bytes.load(Relaxed));
        let replies = execute_limited(server, target, &mut self.batch, &self.mailbox, self.options, may_transact).await;
        if replies.ends.is_empty() && is_whole(&replies.bytes, &replies.ends) {
            return Box::pin(self.at_driver(server)).await;
        }
        as_one_reply(server, replies, self.options)
    }

    /// Executes it as a transaction across shards.
    pub(in crate::server) async fn at_driver(self, server: &Arc<Server>) -> Replies {
        // The batch keeps the sources of its scripts until the end.
        let Self { batch, watches, mailbox, options, is_redirected, caller } = self;
        mailbox.limit_replies(server.limits.replies_max_bytes.load(Relaxed));
        let options = ExecuteOptions { policy: options.policy.stricter(ReadPolicy::Lease), ..options };
        let (deadline, mut pause) = (clock::instant() + server.search_timeout(), Duration::from_millis(2));
        // A search waits for the build of its index here, without locks.
        let mut replies = loop {
            let (watches, mailbox) = (watches.clone(), Arc::clone(&mailbox));
            let replies = server
                .transact(Job {
                    requests: batch.requests(),
                    watches,
                    mailbox,
                    options,
                    is_redirected,
                    caller: caller.clone(),
                })
                .await;
            if !caller.as_ref().is_some_and(|caller| caller.has_met_build.swap(false, Relaxed)) {
                break replies;
            }
            if clock::instant() >= deadline {
                server.counters.errors.count(UNBUILT);
                break replies;
            }
            tokio::time::sleep(pause).await;
            pause = BUILD_POLL_MAX.min(2 * pause);
        };
        if replies.bytes.is_cut() {
            return as_one_reply(server, replies, options);
        }
        replies.outcome = Replies::outcome_of(replies.bytes.first());
        replies
    }
}

//! Executes a single request (a command or a MULTI block) at its shard or at the transaction driver.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::clock;
use crate::cluster::forwarding;
use crate::cluster::node::errors;
use crate::cluster::node::router::Target;
use crate::resp::ReplyBuffer;
use crate::server::Server;
use crate::server::connection::session::Session;
use crate::server::cross_shard::{Job, Watched};
use crate::server::replies::{CANNOT_SERVE_TEXT, LateReply};
use crate::server::search::Caller;
use crate::shard::{CommandBatch, ExecuteOptions, Executed, Mailbox, Replies};
use crate::types::ReadPolicy;

const BUILD_POLL_MAX: Duration = Duration::from_millis(250);

impl From<Replies> for LateReply {
    fn from(replies: Replies) -> Self {
        Self { is_error: replies.outcome.error().is_some(), bytes: replies.bytes.into_vec() }
    }
}

/// Returns whether `replies` is complete and `ends` has the end offset of each reply in it. Only then does a request
/// without an offset count as not executed.
#[inline]
pub(in crate::server) fn is_whole(replies: &ReplyBuffer, ends: &[usize]) -> bool {
    !replies.is_cut() && replies.len() == ends.last().copied().unwrap_or(0)
}

/// A request that is executed outside the connection's pending batches.
pub(in crate::server) struct Single {
    pub(in crate::server) batch: CommandBatch,
    /// A block's watches, for the driver. For a shard, the watch is part of the batch.
    pub(in crate::server) watches: Vec<Watched>,
    pub(in crate::server) mailbox: Arc<Mailbox>,
    pub(in crate::server) options: ExecuteOptions,
    /// The client treats this node as a member of a Redis Cluster.
    pub(in crate::server) is_redirected: bool,
    /// Set if the request may run searches.
    pub(in crate::server) caller: Option<Arc<Caller>>,
}

impl Single {
    pub(in crate::server) fn of(server: &Server, session: &Session, batch: CommandBatch, may_search: bool) -> Self {
        let (mailbox, options) = (session.client.mailbox.sibling(), session.options());
        let caller = may_search.then(|| Caller::of(session));
        Self { batch, watches: Vec::new(), mailbox, options, is_redirected: server.redirects(session), caller }
    }

    /// Executes the request at a shard, and at the driver if the shard returns it unexecuted.
    pub(in crate::server) async fn at_shard(mut self, server: &Arc<Server>, target: &Target) -> Replies {
        let may_transact = !self.is_redirected;
        self.mailbox.limit_replies(server.limits.replies_max_bytes.load(Relaxed));
        let replies = execute_limited(server, target, &mut self.batch, &self.mailbox, self.options, may_transact).await;
        if replies.ends.is_empty() && is_whole(&replies.bytes, &replies.ends) {
            return Box::pin(self.at_driver(server)).await;
        }
        as_one_reply(replies, self.options)
    }

    pub(in crate::server) async fn at_driver(self, server: &Arc<Server>) -> Replies {
        // Keep `batch` until the end: it holds the sources of its scripts.
        let Self { batch, watches, mailbox, options, is_redirected, caller } = self;
        mailbox.limit_replies(server.limits.replies_max_bytes.load(Relaxed));
        let options = ExecuteOptions { policy: options.policy.stricter(ReadPolicy::Lease), ..options };
        let (deadline, mut pause) = (clock::instant() + server.search_timeout(), Duration::from_millis(2));
        // If a search needs an index that is still being built, retry here, where no locks are held.
        let mut replies = loop {
            let (watches, mailbox, requests) = (watches.clone(), Arc::clone(&mailbox), batch.requests());
            let job = Job { requests, watches, mailbox, options, is_redirected, caller: caller.clone() };
            let replies = server.transact(job).await;
            let must_retry = caller.as_ref().is_some_and(|caller| caller.hit_index_build.swap(false, Relaxed));
            if !must_retry || clock::instant() >= deadline {
                break replies;
            }
            tokio::time::sleep(pause).await;
            pause = BUILD_POLL_MAX.min(2 * pause);
        };
        if replies.bytes.is_cut() {
            return as_one_reply(replies, options);
        }
        replies.outcome = Replies::outcome_of(replies.bytes.first());
        replies
    }
}

/// Executes a batch at its shard, local or remote. Requests whose slots have migrated are rerouted.
///
/// A failure may yield a single error reply for the whole batch. Otherwise only a batch with an undoable script may get
/// too few replies.
pub(in crate::server) async fn execute_batch(
    server: &Server,
    target: &Target,
    batch: &mut CommandBatch,
    mailbox: &Arc<Mailbox>,
    options: ExecuteOptions,
) -> Replies {
    mailbox.limit_replies(server.limits.replies_max_bytes.load(Relaxed));
    let replies = execute_limited(server, target, batch, mailbox, options, false).await;
    as_one_reply(replies, options)
}

/// Replaces truncated replies with an error.
pub(in crate::server) fn as_one_reply(replies: Replies, options: ExecuteOptions) -> Replies {
    if replies.bytes.is_cut() { Replies::error(errors::REPLIES_OVER_LIMIT, 1, options.protocol) } else { replies }
}

/// Executes a batch at its shard, local or remote. Replies are truncated at the mailbox's limit.
pub(in crate::server) async fn execute_limited(
    server: &Server,
    target: &Target,
    batch: &mut CommandBatch,
    mailbox: &Arc<Mailbox>,
    options: ExecuteOptions,
    takes_back: bool,
) -> Replies {
    if let Some(cluster) = server.cluster.as_deref() {
        return forwarding::execute(cluster, target, batch, mailbox, options, takes_back).await;
    }
    let Some(shard) = target.local() else { return Replies::error(CANNOT_SERVE_TEXT, 1, options.protocol) };
    match shard.execute(batch, mailbox, options).await {
        Executed::Done(replies) => replies,
        Executed::Refused(text) => Replies::error(text, 1, options.protocol),
        _ => Replies::error(CANNOT_SERVE_TEXT, 1, options.protocol),
    }
}

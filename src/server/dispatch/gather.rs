//! Reads that are divided by key among several shards, wherever these are.
//!
//! Every shard is read at a moment of its own: such a read sees no moment of the whole, as in Redis Cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use smallvec::SmallVec;

use crate::cluster::forwarding;
use crate::cluster::node::errors;
use crate::cluster::node::merge::{Merge, Part, merge};
use crate::cluster::node::router::{Router, Split, Target};
use crate::command::CommandSpec;
use crate::server::Server;
use crate::server::replies::{CANNOT_SERVE_TEXT, LateReply};
use crate::shard::{CommandBatch, ExecuteOptions, Executed, Mailbox, Replies};
use crate::types::Db;

/// A command's arguments, kept.
type Owned = Vec<Vec<u8>>;

/// A read of several shards that is in progress.
pub(super) struct MultiShardRead {
    pub(super) server: Arc<Server>,
    pub(super) router: Arc<Router>,
    pub(super) mailbox: Arc<Mailbox>,
    pub(super) spec: &'static CommandSpec,
    pub(super) db: Db,
    pub(super) options: ExecuteOptions,
}

/// A command that was divided over shards, kept.
pub(super) struct Parts {
    parts: Vec<(usize, Owned)>,
    routes: Vec<u16>,
    how: Merge,
}

impl Parts {
    pub(super) fn of(split: &Split<'_>) -> Self {
        let own = |args: &[&[u8]]| args.iter().map(|arg| arg.to_vec()).collect();
        Self {
            parts: split.parts.iter().map(|(position, args)| (*position, own(args))).collect(),
            routes: split.routes.to_vec(),
            how: split.how,
        }
    }
}

/// Executes a batch wherever its shard is. An error becomes its reply and is counted.
///
/// Rerouting hands nothing back here; only an undone script leaves it without a reply. See also [`driven`](super::driven).
pub(in crate::server) async fn execute_batch(
    server: &Server,
    target: &Target,
    batch: &mut CommandBatch,
    mailbox: &Arc<Mailbox>,
    options: ExecuteOptions,
) -> Replies {
    mailbox.limit_replies(server.limits.replies_max_bytes.load(Ordering::Relaxed));
    let replies = execute_limited(server, target, batch, mailbox, options, false).await;
    as_one_reply(server, replies, options)
}

/// Replaces replies that were cut with an error, and counts an error.
pub(super) fn as_one_reply(server: &Server, mut replies: Replies, options: ExecuteOptions) -> Replies {
    if replies.bytes.is_cut() {
        replies = Replies::error(errors::REPLIES_OVER_LIMIT, 1, options.protocol);
    }
    if let Some(error) = replies.outcome.error() {
        server.counters.errors.count(&error.to_string());
    }
    replies
}

/// Executes a batch wherever its shard is. Replies beyond the mailbox's limit are cut.
pub(super) async fn execute_limited(
    server: &Server,
    target: &Target,
    batch: &mut CommandBatch,
    mailbox: &Arc<Mailbox>,
    options: ExecuteOptions,
    takes_back: bool,
) -> Replies {
    if let Some(cluster) = server.cluster.as_deref() {
        forwarding::execute(cluster, target, batch, mailbox, options, takes_back).await
    } else {
        let executed = match target.local() {
            Some(shard) => shard.execute(batch, mailbox, options).await,
            None => Executed::Refused(CANNOT_SERVE_TEXT),
        };
        match executed {
            Executed::Done(replies) => replies,
            Executed::NotLeader(_) | Executed::Moved(_) | Executed::Lost(_) => {
                Replies::error(CANNOT_SERVE_TEXT, 1, options.protocol)
            }
            Executed::Refused(text) => Replies::error(text, 1, options.protocol),
        }
    }
}

fn borrowed(args: &Owned) -> SmallVec<[&[u8]; 8]> {
    args.iter().map(Vec::as_slice).collect()
}

impl MultiShardRead {
    /// Most bytes of the whole reply.
    fn reply_max_bytes(&self) -> usize {
        match self.server.limits.replies_max_bytes.load(Ordering::Relaxed) {
            0 => usize::MAX,
            bytes => bytes,
        }
    }

    /// Reads one shard; an error is its reply. Nothing if the reply is longer than `bytes_max`.
    async fn part(&self, position: usize, args: &[&[u8]], bytes_max: usize) -> Option<Vec<u8>> {
        let mut batch = CommandBatch::default();
        batch.push_read(self.spec, self.db, args);
        let target = self.router.target(position);
        // Parts are not counted: the whole is.
        let options = ExecuteOptions { count: false, ..self.options };
        self.mailbox.limit_replies(bytes_max.max(1));
        let replies = execute_limited(&self.server, target, &mut batch, &self.mailbox, options, false).await;
        (!replies.bytes.is_cut()).then(|| replies.bytes.into_vec())
    }

    /// The same where many bytes are `left` for all parts. Other nodes answer what they may send to a client, whatever the
    /// part may have here.
    async fn part_of(&self, position: usize, args: &Owned, bytes_max: usize, left: &AtomicUsize) -> Option<Vec<u8>> {
        let reply = self.part(position, &borrowed(args), bytes_max).await?;
        let taken = left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(reply.len()));
        taken.is_ok().then_some(reply)
    }

    /// A read that is divided over shards, all at the same time. Each has its share of the bytes that the whole reply may
    /// have. Those that need more are read again, one after the other, and may have what the others have left.
    pub(super) async fn split(self, parts: Parts) -> LateReply {
        let left = AtomicUsize::new(self.reply_max_bytes());
        let share = self.reply_max_bytes() / parts.parts.len().max(1);
        let reading = parts.parts.iter().map(|(position, args)| self.part_of(*position, args, share, &left));
        let mut replies = futures_util::future::join_all(reading).await;
        for ((position, args), reply) in parts.parts.iter().zip(&mut replies) {
            if reply.is_none() {
                *reply = self.part_of(*position, args, left.load(Ordering::Relaxed), &left).await;
                if reply.is_none() {
                    return self.over_limit();
                }
            }
        }
        let parts_read: SmallVec<[Part<'_>; 8]> = parts
            .parts
            .iter()
            .zip(&replies)
            .map(|((position, _), reply)| (*position as u16, reply.as_deref().unwrap_or_default()))
            .collect();
        let mut out = Vec::new();
        let is_error = merge(parts.how, &parts.routes, &parts_read, self.options.protocol, &mut out);
        LateReply { bytes: out, is_error }
    }

    fn over_limit(&self) -> LateReply {
        LateReply::error(errors::REPLIES_OVER_LIMIT, self.options.protocol)
    }
}

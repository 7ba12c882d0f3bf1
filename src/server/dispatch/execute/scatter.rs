//! Executes a command that splits into one part per shard, such as MGET or MSET, without the driver.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::join_all;
use smallvec::SmallVec;

use crate::clock::Tick;
use crate::cluster::node::errors::REPLIES_OVER_LIMIT;
use crate::cluster::node::merge::merge;
use crate::cluster::node::router::{Router, Split};
use crate::command::CommandOutcome;
use crate::resp::ReplyBuffer;
use crate::server::Server;
use crate::server::dispatch::dispatcher::{Dispatcher, Outcome, full};
use crate::server::dispatch::driven::execute_limited;
use crate::server::dispatch::request::Request;
use crate::server::replies::LateReply;
use crate::shard::{CommandBatch, ExecuteOptions, Mailbox, Together, sees_elements};
use crate::types::ReadPolicy;

impl Dispatcher<'_> {
    /// Sends each shard its part. The command as a whole is not atomic.
    pub(super) fn scatter(&mut self, request: &mut Request<'_>, split: &Split<'_>, policy: ReadPolicy) -> Outcome {
        let (spec, db, args) = request.command();
        self.begin_unlocked(request);
        if spec.is_write() {
            request.batches.push_split(split, spec, db);
            return if self.mode(request.session).keeps_order() { Outcome::Submit } else { full(request.batches) };
        }
        let mut parts = Vec::from_iter(split.parts.iter().map(|(position, args)| {
            let mut batch = CommandBatch::default();
            batch.push_read(spec, db, args);
            (*position, batch)
        }));
        let max_bytes = self.server.limits.replies_max_bytes.load(Relaxed);
        let read = MultiShardRead {
            server: Arc::clone(self.server),
            router: Arc::clone(self.router),
            mailbox: request.session.client.mailbox.sibling(),
            // The whole command is counted, not its parts.
            options: ExecuteOptions { policy, count: false, ..request.session.options() },
            bytes_left: AtomicUsize::new(if max_bytes == 0 { usize::MAX } else { max_bytes }),
        };
        let (how, routes, protocol) = (split.how, split.routes.clone(), request.session.protocol);
        let reading = Box::pin(async move {
            let Some(replies) = read.all(&mut parts).await else {
                return LateReply::error(REPLIES_OVER_LIMIT, protocol);
            };
            let parts = Vec::from_iter(parts.iter().zip(&replies).map(|(part, reply)| (part.0 as u16, &reply[..])));
            let mut bytes = Vec::new();
            LateReply { is_error: merge(how, &routes, &parts, protocol, &mut bytes), bytes }
        });
        self.timed(request).record_on_completion(args, reading)
    }

    /// Executes a small read atomically, under its shards' read locks. Returns `None` if the driver has to execute it.
    #[inline(never)]
    pub(super) fn read_together(&mut self, request: &mut Request<'_>, mut split: Split<'_>) -> Option<Outcome> {
        const KEYS_MAX: usize = 1024;
        const REPLIES_MAX_BYTES: usize = 1 << 20;
        let (spec, args, router) = (request.spec, request.args, self.router);
        let is_claimed =
            || router.shards().any(|shard| shard.events.blocked().has_claim_on(spec, request.session.db, args));
        if !request.batches.is_empty() || args.len() > KEYS_MAX || (sees_elements(spec) && is_claimed()) {
            return None;
        }
        self.release();
        split.parts.sort_unstable_by_key(|&(position, _)| router.target(position).id());
        let wanted =
            split.parts.iter().map(|(position, args)| (router.target(*position).local().map(|it| &**it), &args[..]));
        let stores = Together::lock((spec, request.session.db), self.now, wanted)?;
        let (begun, options, mut replies) = (Tick::now(), request.session.options(), ReplyBuffer::default());
        replies.limit(REPLIES_MAX_BYTES);
        let ends = stores.read(options, &mut replies, &mut self.tally)?;
        // Register a tracking client's keys while the stores are locked, so that no write is missed.
        self.begin(request);
        drop(stores);
        let (replies, mut start) = (replies.into_vec(), 0);
        let parts = split
            .parts
            .iter()
            .zip(ends)
            .map(|(part, end)| (part.0 as u16, &replies[std::mem::replace(&mut start, end)..end]));
        let mut merged = Vec::with_capacity(replies.len());
        merge(split.how, &split.routes, &parts.collect::<SmallVec<[_; 8]>>(), options.protocol, &mut merged);
        request.out.reply(options.protocol).raw(&merged);
        let (counters, nanos) = (&self.server.counters, Tick::now().nanos_since(begun));
        let origin = || request.session.client.mailbox.origin();
        counters.cross_shard.validated.fetch_add(1, Relaxed);
        if counters.traffic.is_watched() {
            counters.traffic.note(spec, args, nanos, merged.len(), origin);
        }
        self.tally.note(counters, (spec, args), nanos, &CommandOutcome::Done, origin);
        self.busy_ns += nanos;
        Some(Outcome::Done)
    }
}

struct MultiShardRead {
    server: Arc<Server>,
    router: Arc<Router>,
    mailbox: Arc<Mailbox>,
    options: ExecuteOptions,
    /// Remaining budget for the replies of all parts.
    bytes_left: AtomicUsize,
}

impl MultiShardRead {
    /// Reads all parts concurrently, each within an equal share of the budget. Larger parts are retried one at a time.
    async fn all(&self, parts: &mut [(usize, CommandBatch)]) -> Option<Vec<Vec<u8>>> {
        let share = self.bytes_left.load(Relaxed) / parts.len().max(1);
        let reading = Vec::from_iter(parts.iter_mut().map(|part| self.part(part, share)));
        let mut replies = join_all(reading).await;
        for (part, reply) in parts.iter_mut().zip(&mut replies) {
            if reply.is_none() {
                *reply = Some(self.part(part, self.bytes_left.load(Relaxed)).await?);
            }
        }
        replies.into_iter().collect()
    }

    /// Returns the reply of one shard, or `None` if it is too long.
    async fn part(&self, (position, batch): &mut (usize, CommandBatch), max_bytes: usize) -> Option<Vec<u8>> {
        self.mailbox.limit_replies(max_bytes.max(1));
        let target = self.router.target(*position);
        let reply = execute_limited(&self.server, target, batch, &self.mailbox, self.options, false).await.bytes;
        // Other nodes apply their own limit, not `max_bytes`.
        let take = |left: usize| left.checked_sub(reply.len());
        (!reply.is_cut() && self.bytes_left.fetch_update(Relaxed, Relaxed, take).is_ok()).then(|| reply.into_vec())
    }
}

//! Routes the commands with keys in several slots, for clients that may cross shards.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use smallvec::SmallVec;

use super::dispatcher::{Dispatcher, Outcome, full};
use super::driven::Single;
use super::pending::{DRIVER, Routed};
use super::request::Request;
use crate::clock::Tick;
use crate::cluster::node::merge::merge;
use crate::cluster::node::router::{Router, Split};
use crate::command::{CommandError, CommandOutcome, CommandSpec, Growth, Handler, Waiting, keys_of};
use crate::level::Level;
use crate::resp::ReplyBuffer;
use crate::server::connection::session::Session;
use crate::server::replies::LateReply;
use crate::server::search::Caller;
use crate::shard::{CommandBatch, Space, Together, Write, is_heavy, sees_elements};
use crate::types::ReadPolicy;

/// The positions of the shards that a command names keys of, or of all if it is about all keys. The table must not be empty.
pub(super) fn positions_of(router: &Router, spec: &CommandSpec, args: &[&[u8]]) -> SmallVec<[usize; 4]> {
    if spec.is_about_all_keys() {
        return (0..router.len()).collect();
    }
    let mut positions = SmallVec::<[usize; 4]>::new();
    for (index, _) in keys_of(spec, args).unwrap_or_default() {
        let position = router.position_of_key(args[index]);
        if !positions.contains(&position) {
            positions.push(position);
        }
    }
    positions
}

impl Dispatcher<'_> {
    /// Whether a client's requests may use any slots, and the table of this turn divides them among shards.
    #[inline]
    pub(super) fn crosses_shards(&self, session: &Session) -> bool {
        !self.router.is_undivided() && !self.router.is_empty() && self.server.may_transact(session)
    }

    /// Whether a command that divides over several shards runs as a transaction.
    pub(super) fn is_atomic(&self, request: &Request<'_>, policy: ReadPolicy) -> bool {
        let by_key = !request.spec.keys.is_empty() && policy != ReadPolicy::Stale && !self.server.splits_commands();
        by_key && self.crosses_shards(request.session)
    }

    /// Whether a command about all keys may run as a transaction. A flush concerns all shards, whoever sends it.
    #[cold]
    pub(super) fn locks_all_slots(&self, request: &Request<'_>, policy: ReadPolicy) -> bool {
        let spec = request.spec;
        // Repeated KEYS would use up the reserve, and a flush must work without it. Only deletions are left to divide.
        let lacks_room = |space: &Space| space.is_full() && !(spec.is_flush() && space.takes_locks());
        if !spec.is_swap() && self.router.shards().any(|shard| lacks_room(&shard.space)) {
            return false;
        }
        let is_wanted = spec.is_swap() || (spec.name == "KEYS" && policy != ReadPolicy::Stale);
        let flushes_shards = spec.is_flush() && self.router.len() > 1 && self.server.has_transactions();
        (flushes_shards || (is_wanted && self.crosses_shards(request.session)))
            && Level::LONG_TRANSACTIONS.is_in_force()
    }

    /// Answers a short read that divides by key, if this process can read all its shards now.
    #[inline(never)]
    pub(super) fn read_together(&mut self, request: &mut Request<'_>, mut split: Split<'_>) -> Option<Outcome> {
        const KEYS_MAX: usize = 1024;
        const REPLIES_MAX_BYTES: usize = 1 << 20;
        let (spec, args, router) = (request.spec, request.args, self.router);
        let is_claimed =
            || router.shards().any(|shard| shard.events.blocked().has_claim_on(spec, request.session.db, args));
        if args.len() > KEYS_MAX || (sees_elements(spec) && is_claimed()) {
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
        // A tracking client must be known before the next write.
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

    /// Routes a command with several slots that does not divide by key.
    pub(super) fn route_across_slots(
        &mut self,
        request: &mut Request<'_>,
        writes: bool,
        policy: ReadPolicy,
    ) -> Outcome {
        let Request { spec, args, .. } = *request;
        if let Some(waiting) = Waiting::of(spec, args) {
            if !request.batches.is_empty() {
                return Outcome::FlushFirst;
            }
            return match self.refusal_across(request.as_write()) {
                Some(error) => self.reject_write(request, &error),
                None => self.wait_across_slots(request, waiting),
            };
        }
        match positions_of(self.router, spec, args)[..] {
            [position] => self.route_to_shard(request, Routed { position, slot: None }, writes, policy),
            _ => self.to_driver(request),
        }
    }

    /// Adds a command, or a prepared script, to the connection's batch for the driver of transactions.
    #[allow(clippy::wrong_self_convention)]
    pub(super) fn to_driver(&mut self, request: &mut Request<'_>) -> Outcome {
        let Request { spec, args, .. } = *request;
        let has_enough = request.batches.heavy() >= request.session.batch_heavy_max
            && (!spec.is_write() || is_heavy(spec, args.len()));
        if request.batches.exclude_driver() || has_enough {
            return Outcome::FlushFirst;
        }
        if self.server.pause_concerns(spec) {
            return if request.batches.is_empty() { Outcome::Paused } else { Outcome::FlushFirst };
        }
        let policy = self.policy(request);
        if let Some(refused) = self.refuse_for_driver(request, policy) {
            return refused;
        }
        self.begin(request);
        self.release();
        request.batches.push(Routed { position: DRIVER, slot: None }, spec, request.session.db, args);
        request.batches.demand(DRIVER, policy);
        // A command about all keys holds up all other clients, so they get a turn behind it.
        if spec.is_about_all_keys()
            || (!matches!(spec.growth, Growth::Arguments) && self.may_use_up_memory(request.batches, spec, args))
        {
            return Outcome::Submit;
        }
        full(request.batches)
    }

    /// Gives the driver a prepared script that may search. It goes alone, so that it can be retried.
    pub(super) fn drive_search(&mut self, request: &mut Request<'_>) -> Outcome {
        if !request.batches.is_empty() {
            return Outcome::FlushFirst;
        }
        if let Some(refused) = self.refuse_for_driver(request, self.policy(request)) {
            return refused;
        }
        self.begin(request);
        self.release();
        let (server, session, mut batch) = (Arc::clone(self.server), &*request.session, CommandBatch::default());
        batch.push(request.spec, session.db, request.args);
        let (mailbox, options, caller) =
            (session.client.mailbox.sibling(), session.options(), Some(Caller::of(session)));
        let single =
            Single { batch, watches: Vec::new(), mailbox, options, is_redirected: server.redirects(session), caller };
        Outcome::Wait(Box::pin(async move {
            let replies = single.at_driver(&server).await;
            LateReply { is_error: replies.outcome.error().is_some(), bytes: replies.bytes.into_vec() }
        }))
    }

    fn refuse_for_driver(&self, request: &mut Request<'_>, policy: ReadPolicy) -> Option<Outcome> {
        if let Some(error) = self.refusal_across(request.as_write()) {
            return Some(self.reject_write(request, &error));
        }
        let redirection = || self.redirection(request.session, policy, request.spec, request.args);
        let error = self.server.redirects(request.session).then(redirection)??;
        Some(self.refuse_in_turn(request, &error))
    }

    /// Why this node or one of a write's shards refuses it now, if any does.
    pub(super) fn refusal_across(&self, write @ (spec, _, args): Write<'_>) -> Option<CommandError> {
        if !matches!(spec.handler, Handler::Write(_)) {
            return None;
        }
        let targets = positions_of(self.router, spec, args).into_iter().map(|at| Some(self.router.target(at)));
        targets.chain([None]).find_map(|target| self.server.write_refusal(write, target))
    }
}

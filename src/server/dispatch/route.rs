//! Routes a request that may run: to the server itself, to one shard, or to several.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::dispatcher::{Dispatcher, Outcome, Timed, full};
use super::driven::Single;
use super::gather::{MultiShardRead, Parts};
use super::pending::{LastPublisher, PendingBatches, Routed};
use super::request::Request;
use crate::clock;
use crate::cluster::node::router::{CROSS_SLOT, NO_SHARDS, Route, Split};
use crate::command::{
    CommandError, CommandSpec, Flags, Growth, Handler, ServerCommand, Waiting, keys_of, slot_of_only_key,
};
use crate::level::Level;
use crate::server::connection::session::Session;
use crate::server::connection::tracking::is_tracked_script;
use crate::server::replies::LateReply;
use crate::shard::{CommandBatch, ExecuteOptions, Shard, is_heavy, sees_elements, serves_keys};
use crate::storage::store::Store;
use crate::types::{Db, ReadPolicy};

/// Most reads in one batch while its shard prefetches. All their replies are built before any is sent, and without the prefetch
/// each would have waited for room in the connection's output.
const PREFETCHED_READS_MAX: usize = 32;

impl Dispatcher<'_> {
    /// Executes a request, or adds it to a batch. The steps that GET and SET take are always inlined.
    pub(super) fn route(&mut self, request: &mut Request<'_>) -> Outcome {
        let Request { spec, args, .. } = *request;
        if self.server.pause_concerns(spec) {
            return if request.batches.is_empty() { Outcome::Paused } else { Outcome::FlushFirst };
        }
        if let Handler::Server(command) = spec.handler {
            return self.route_to_server(request, command);
        }
        if self.may_overtake_waiter(request) {
            return Outcome::FlushFirst;
        }
        let writes = matches!(spec.handler, Handler::Write(_));
        let policy = if writes { ReadPolicy::Lease } else { self.policy(request) };
        let redirects = self.server.redirects(request.session);
        let chosen = || self.chosen_policy(request.session.db, request.session, spec, args);
        if redirects && let Some(error) = self.redirection(request.session, chosen(), spec, args) {
            return self.refuse_in_turn(request, &error);
        }
        if writes
            && spec.keys.is_empty()
            && let Some(outcome) = self.await_flush_mark(request)
        {
            return outcome;
        }
        if spec.is_about_all_keys() {
            if self.server.drops_indexes(request.as_write()) && !self.router.is_empty() {
                return self.execute_in_scopes(request);
            }
            if self.locks_all_slots(request, policy) {
                let is_validated = !writes && Level::FAILOVER.is_in_force();
                return if is_validated { self.execute_in_scopes(request) } else { self.to_driver(request) };
            }
            if self.needs_scopes(writes, redirects) {
                return self.execute_in_scopes(request);
            }
        }
        let mut slot = None;
        match self.router.route_noting(spec, args, &mut slot) {
            Route::One(position) => self.route_to_shard(request, Routed { position, slot }, writes, policy),
            Route::Split(split) if self.is_atomic(request, policy) => {
                let may_read_now = !writes && policy == ReadPolicy::Lease && request.batches.is_empty();
                may_read_now
                    .then(|| self.read_together(request, *split))
                    .flatten()
                    .unwrap_or_else(|| self.to_driver(request))
            }
            Route::CrossSlot if self.crosses_shards(request.session) => {
                self.route_across_slots(request, writes, policy)
            }
            Route::Split(split) if writes => self.write_split(request, &split),
            Route::NoShards => self.refuse_route(request, NO_SHARDS),
            // Whatever reads several shards, or none, has its own way to its reply.
            _ if !request.batches.is_empty() => Outcome::FlushFirst,
            Route::Split(split) => self.read_shards(request, policy, Parts::of(&split)),
            Route::CrossSlot => self.refuse_route(request, CROSS_SLOT),
        }
    }

    /// Routes a command about the transaction, the session or the process.
    #[inline]
    fn route_to_server(&mut self, request: &mut Request<'_>, command: ServerCommand) -> Outcome {
        use ServerCommand::{Discard, Exec, Multi, Publish, Spublish, Unwatch, Watch};
        match command {
            Multi | Exec | Discard | Watch | Unwatch => self.transact(request, command),
            _ if !request.batches.is_empty() => Outcome::FlushFirst,
            // An extra flush would use up CLIENT REPLY SKIP.
            Publish | Spublish
                if (request.batches.last_publisher == LastPublisher::Script
                    || request.session.unannounced.is_some())
                    && !request.session.skips_next() =>
            {
                Outcome::FlushFirst
            }
            Publish | Spublish => {
                request.batches.last_publisher = LastPublisher::Client;
                self.serve(request, command)
            }
            _ => self.await_prerequisite(request).unwrap_or_else(|| self.serve(request, command)),
        }
    }

    /// Routes a command whose keys are all in one shard.
    #[inline(always)]
    pub(super) fn route_to_shard(
        &mut self,
        request: &mut Request<'_>,
        routed: Routed,
        writes: bool,
        policy: ReadPolicy,
    ) -> Outcome {
        let Request { spec, args, .. } = *request;
        if spec.sorts_across_slots(args) && self.crosses_shards(request.session) {
            return self.to_driver(request);
        }
        if request.batches.exclude(routed.position, spec.flags.has(Flags::SCRIPT)) {
            return Outcome::FlushFirst;
        }
        if spec.waits.is_some()
            && let Some(waiting) = Waiting::of(spec, args)
        {
            return self.route_blocking(request, routed.position, writes, waiting);
        }
        if !writes {
            return self.route_read(request, routed, policy);
        }
        // The router of one shard computes no slot, but a cluster's guard needs it and would parse the command again.
        let needs_slot = routed.slot.is_none() && self.server.cluster.is_some();
        let slot = if needs_slot { slot_of_only_key(spec, args) } else { routed.slot };
        self.write(request, Routed { slot, ..routed })
    }

    /// Routes a command that may block, such as BLPOP.
    fn route_blocking(
        &mut self,
        request: &mut Request<'_>,
        position: usize,
        writes: bool,
        waiting: Waiting,
    ) -> Outcome {
        if writes && let Some(error) = self.server.write_refusal(request.as_write(), Some(self.router.target(position)))
        {
            return self.reject_write(request, &error);
        }
        if !request.batches.is_empty() {
            return Outcome::FlushFirst;
        }
        self.wait(request, waiting)
    }

    /// Executes a read of one shard now, or adds it to that shard's batch.
    #[inline(always)]
    fn route_read(&mut self, request: &mut Request<'_>, routed: Routed, policy: ReadPolicy) -> Outcome {
        let Request { spec, args, .. } = *request;
        let position = routed.position;
        if request.batches.concern(position) {
            let heavy = request.batches.heavy();
            if heavy >= request.session.batch_heavy_max || (heavy >= PREFETCHED_READS_MAX && self.prefetches(position))
            {
                return Outcome::FlushFirst;
            }
            self.begin(request);
        } else if !request.batches.is_empty() && self.server.keeps_order(request.session) {
            // The driver's reads rely on leases.
            if policy == ReadPolicy::ReadIndex {
                return Outcome::FlushFirst;
            }
            self.begin(request);
        } else if !self.may_read(request, routed, policy) {
            // It goes to a replica that may, or waits until this one may.
            self.begin(request);
            self.release();
        } else if request.batches.is_empty() {
            self.begin(request);
            return self.read(request.session, position, spec, args, request.out);
        } else {
            self.begin(request);
            let session = &*request.session;
            // A key whose time has come is removed another time.
            request.batches.hold(|held| self.read(session, position, spec, args, held));
            return full(request.batches);
        }
        request.batches.push(routed, spec, request.session.db, args);
        request.batches.demand(position, policy);
        full(request.batches)
    }

    /// Refuses a command that no shard can execute.
    #[cold]
    fn refuse_route(&self, request: &mut Request<'_>, text: &'static str) -> Outcome {
        self.note_rejection(request.args);
        self.refuse(request.session, &CommandError::Static(text), request.out);
        Outcome::Done
    }

    /// How a read makes sure that it misses nothing: as the connection has chosen, else as its keyspaces say, else as
    /// the node's setting does. Of several keyspaces the strictest counts.
    #[inline]
    pub(super) fn policy(&self, request: &Request<'_>) -> ReadPolicy {
        let Request { spec, args, .. } = *request;
        self.policy_in(request.session.db, request.session, spec, args)
    }

    /// The same for a command that will be executed in another database, since a SELECT is before it.
    #[inline]
    pub(super) fn policy_in(
        &self,
        db: Db,
        session: &Session,
        spec: &'static CommandSpec,
        args: &[&[u8]],
    ) -> ReadPolicy {
        let policy = self.chosen_policy(db, session, spec, args);
        // Only the leader can report a script's reads in order with the changes.
        if session.tracker.is_some() && is_tracked_script(spec, args) {
            policy.stricter(ReadPolicy::Lease)
        } else {
            policy
        }
    }

    /// The policy by which a client chooses a node.
    #[inline]
    fn chosen_policy(&self, db: Db, session: &Session, spec: &'static CommandSpec, args: &[&[u8]]) -> ReadPolicy {
        if self.server.cluster.is_none() || spec.is_write() {
            return ReadPolicy::Lease;
        }
        let policy = match session.read_policy {
            Some(chosen) => chosen,
            None if self.server.rules.has_read_policies() => self.policy_of_keys(db, spec, args),
            None => self.server.read_policy(),
        };
        // What is read after WATCH is what EXEC relies on. A stale value in a cache would stay: its invalidation is past.
        let is_watching = session.client.watched_keys.load(Ordering::Relaxed) > 0;
        if is_watching || session.tracker.is_some() { policy.stricter(ReadPolicy::Follower) } else { policy }
    }

    fn policy_of_keys(&self, db: Db, spec: &'static CommandSpec, args: &[&[u8]]) -> ReadPolicy {
        let default = self.server.read_policy();
        let keys = keys_of(spec, args).unwrap_or_default();
        let of_key = |index: usize| {
            self.server.rules.rule_for(db, args[index]).and_then(|rule| rule.read_policy).unwrap_or(default)
        };
        keys.iter().map(|&(index, _)| of_key(index)).reduce(ReadPolicy::stricter).unwrap_or(default)
    }

    #[inline]
    fn prefetches(&self, position: usize) -> bool {
        self.router.target(position).local().is_some_and(|shard| shard.reads.prefetches_rows())
    }

    /// Whether a read may be executed on this node's replica now, without waiting for anybody. The lock is kept for it.
    #[inline]
    fn may_read(&mut self, request: &Request<'_>, Routed { position, slot }: Routed, policy: ReadPolicy) -> bool {
        // A batch can wait for the disk without a thread or a lock.
        if policy != ReadPolicy::Lease || (self.prefetches(position) && !request.spec.keys.is_empty()) {
            return false;
        }
        let Request { spec, args, .. } = *request;
        let is_claimed = |shard: &Arc<Shard>| shard.events.blocked().has_claim_on(spec, request.session.db, args);
        if sees_elements(spec) && self.router.target(position).local().is_some_and(is_claimed) {
            return false;
        }
        self.lock(position);
        let serves =
            |store: &Store| slot.map_or_else(|| serves_keys(store, spec, args, false), |slot| store.serves(slot));
        self.store.as_ref().is_some_and(|(_, store)| store.serves_all() || serves(store))
    }

    /// Executes a read of several shards.
    fn read_shards(&mut self, request: &Request<'_>, policy: ReadPolicy, parts: Parts) -> Outcome {
        let Request { spec, args, .. } = *request;
        self.begin(request);
        self.release();
        let timed = Timed { spec, started: clock::instant(), server: self.server, client: &request.session.client };
        let read = MultiShardRead {
            server: Arc::clone(self.server),
            router: Arc::clone(self.router),
            mailbox: request.session.client.mailbox.sibling(),
            spec,
            db: request.session.db,
            options: ExecuteOptions { policy, ..request.session.options() },
        };
        timed.until_the_end(args, Box::pin(read.split(parts)))
    }

    /// Adds a write to the batch of its shard.
    #[inline(always)]
    fn write(&mut self, request: &mut Request<'_>, routed @ Routed { position, .. }: Routed) -> Outcome {
        let Request { spec, args, .. } = *request;
        let target = self.router.target(position);
        if let Some(error) = self.server.write_refusal(request.as_write(), Some(target)) {
            return self.reject_write(request, &error);
        }
        if request.batches.exclude_writes() {
            return Outcome::FlushFirst;
        }
        if self.server.spans_engines(spec, request.session.db, args) {
            match target.serving() {
                _ if !request.batches.is_empty() => return Outcome::FlushFirst,
                Some(_) => return self.cross_engine(request, position),
                // It goes alone to whoever leads.
                None => {
                    self.begin(request);
                    self.release();
                    request.batches.push(routed, spec, request.session.db, args);
                    return Outcome::Submit;
                }
            }
        }
        if request.batches.heavy() >= request.session.batch_heavy_max && is_heavy(spec, args.len()) {
            return Outcome::FlushFirst;
        }
        self.begin(request);
        self.release();
        request.batches.push(routed, spec, request.session.db, args);
        if !matches!(spec.growth, Growth::Arguments) && self.may_use_up_memory(request.batches, spec, args) {
            return Outcome::Submit;
        }
        full(request.batches)
    }

    /// Counts the memory that a write may add, and returns whether the batches may add much beside `maxmemory`. They have
    /// to end then, because nothing in the log can be refused.
    #[cold]
    pub(super) fn may_use_up_memory(&self, batches: &mut PendingBatches, spec: &CommandSpec, args: &[&[u8]]) -> bool {
        // The shard's leader may have a limit although this node has none.
        (self.server.counters.budget.is_active() || self.server.cluster.is_some())
            && batches.add_growth(spec.growth.bytes(args)) >= crate::limits::BATCH_GROWTH_MAX_BYTES
    }

    /// Adds a write to the batches of several shards.
    fn write_split(&mut self, request: &mut Request<'_>, split: &Split<'_>) -> Outcome {
        let Request { spec, args, .. } = *request;
        let goes_alone = self.server.keeps_order(request.session);
        if (goes_alone && !request.batches.is_empty())
            || request.batches.exclude_split()
            || request.batches.exclude_writes()
        {
            return Outcome::FlushFirst;
        }
        let mut targets = split.parts.iter().map(|&(position, _)| self.router.target(position));
        if let Some(error) = targets.find_map(|target| self.server.write_refusal(request.as_write(), Some(target))) {
            return self.reject_write(request, &error);
        }
        if request.batches.heavy() >= request.session.batch_heavy_max && is_heavy(spec, args.len()) {
            return Outcome::FlushFirst;
        }
        self.begin(request);
        self.release();
        request.batches.push_split(split, spec, request.session.db);
        if goes_alone { Outcome::Submit } else { full(request.batches) }
    }

    pub(super) fn reject_write(&self, request: &mut Request<'_>, error: &CommandError) -> Outcome {
        if !request.batches.is_empty() {
            return Outcome::FlushFirst;
        }
        self.server.counters.of(request.spec).rejected.fetch_add(1, Ordering::Relaxed);
        self.refuse(request.session, error, request.out);
        Outcome::Done
    }

    /// A command that reads one engine and changes another.
    fn cross_engine(&mut self, request: &Request<'_>, position: usize) -> Outcome {
        let Request { spec, args, .. } = *request;
        self.begin(request);
        self.release();
        let timed = Timed { spec, started: clock::instant(), server: self.server, client: &request.session.client };
        let (server, router) = (Arc::clone(self.server), Arc::clone(self.router));
        let (mailbox, options) = (request.session.client.mailbox.sibling(), request.session.options());
        let mut batch = CommandBatch::default();
        batch.push_write(spec, request.session.db, args);
        let single = Single {
            batch,
            watches: Vec::new(),
            mailbox,
            options,
            is_redirected: server.redirects(request.session),
            caller: None,
        };
        let may_transact = server.may_transact(request.session);
        let pending = Box::pin(async move {
            let replies = single.at_shard(&server, router.target(position), may_transact).await;
            LateReply { is_error: replies.outcome.error().is_some(), bytes: replies.bytes.into_vec() }
        });
        timed.until_the_end(args, pending)
    }
}

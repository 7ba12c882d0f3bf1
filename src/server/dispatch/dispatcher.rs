//! Looks up the command of each request, checks the client, and passes the request on for planning and execution.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use parking_lot::RwLockReadGuard;
use smallvec::SmallVec;

use super::pending::{LastPublisher, PendingBatches};
use super::plan::Mode;
use super::renames;
use super::request::Request;
use super::sampling::Sample;
use super::transact::is_executed_at_once;
use super::transaction::Exec;
use crate::clock::{self, Tick};
use crate::cluster::node::router::Router;
use crate::command::error::{arity_error, unknown_command, unknown_subcommand};
use crate::command::events::EventFilter;
use crate::command::{
    CommandError, CommandSpec, Flags, Handler, ReadContext, ServerCommand, Shared, find, find_subcommand,
};
use crate::level::Level;
use crate::limits::{BATCH_TARGET_BYTES, LOOK_AHEAD_COMMANDS_MAX, OUTPUT_TURN_BYTES, TURN_MAX_NS};
use crate::resp::ReplyBuffer;
use crate::server::Server;
use crate::server::access::redact::redacted;
use crate::server::commands;
use crate::server::connection::clients::Client;
use crate::server::connection::pushes::check_listener;
use crate::server::connection::session::{ReplyMode, Session};
use crate::server::replies::{CANNOT_SERVE_TEXT, NO_CLUSTER, Pending};
use crate::shard::{Read, may_have_met_expired, serve_unless_cold};
use crate::stats::counters::Tally;
use crate::storage::store::Store;
use crate::storage::{Address, LookUp};
use crate::types::UnixMs;
use crate::types::rng::Rng;

/// Work that must finish before a command runs.
pub(crate) type Prerequisite = futures_util::future::BoxFuture<'static, ()>;

/// The result of dispatching a command, which tells the connection what to do next.
pub(crate) enum Outcome {
    /// The command was executed, rejected, queued after MULTI or added to a batch.
    Done,
    /// The command was added to a batch. Submit the batches now.
    Submit,
    /// Execute the pending batches, then dispatch the command again.
    FlushFirst,
    /// Dispatch the command again after the prerequisite.
    After(Prerequisite),
    /// Dispatch the command again after a wait, such as for a client pause, a long script or a backup mark.
    Paused,
    /// The command is in progress. Await its reply.
    Wait(Pending),
    Exec(Box<Exec>),
}

/// Decides where a connection's commands are executed. Lives for one *turn*: the connection's work between two awaits.
pub(crate) struct Dispatcher<'s> {
    pub(super) server: &'s Arc<Server>,
    pub(super) router: &'s Arc<Router>,
    pub(super) shared: Option<Shared>,
    /// The currently locked store, with its shard's position in the routing table.
    pub(super) store: Option<(usize, RwLockReadGuard<'s, Store>)>,
    pub(super) now: UnixMs,
    pub(super) rng: Rng,
    pub(super) tally: Tally,
    /// Requests not yet added to the server's statistics.
    pub(crate) requests: u64,
    /// Execution time of this turn's commands.
    pub(super) busy_ns: u64,
    /// End time of the last read. Reused as the start time of a read that follows immediately, to save a clock read.
    last_read_ended: Option<Tick>,
    sample: Option<Box<Sample>>,
}

/// Returns whether an unknown command is the start of an HTTP line. A web page can make a browser send HTTP to a local
/// port, with commands in the body. As in Redis, the connection is closed before the body is executed.
#[cold]
fn is_http(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:")
}

/// Returns whether a node without its cluster's metadata must reject a command. It would otherwise answer as if the
/// cluster had no other nodes, functions or indexes. Reads and writes need no such check: they find no shard.
#[cold]
fn needs_metadata(spec: &CommandSpec) -> bool {
    use ServerCommand::{Backup, Function, Publish, Replicaof, Restoring, Script, Scrub, Search, Spublish, Waitaof};
    spec.flags.has(Flags::SCRIPT)
        || matches!(
            spec.handler,
            Handler::Server(
                Backup | Function | Publish | Replicaof | Restoring | Script | Scrub | Search | Spublish | Waitaof
            )
        )
}

/// Returns whether a request can take the fast path: it certainly passes [`Dispatcher::checked`], no command is
/// renamed, and replies are on.
#[inline(always)]
fn is_ordinary(router: &Router, session: &Session, spec: &CommandSpec, args: &[&[u8]]) -> bool {
    !router.is_empty()
        && spec.subcommands.is_empty()
        && spec.arity.accepts(args.len())
        && session.authenticated
        && !session.is_resp2_subscriber()
        && session.reply_mode == ReplyMode::On
        && renames::of_node().is_none()
}

impl<'s> Dispatcher<'s> {
    pub(crate) fn new(server: &'s Arc<Server>, router: &'s Arc<Router>, now: UnixMs) -> Self {
        let rng = Rng::new(server.counters.next_read_seed());
        let tally = Tally::default();
        Self {
            server,
            router,
            shared: None,
            store: None,
            now,
            rng,
            tally,
            requests: 0,
            busy_ns: 0,
            last_read_ended: None,
            sample: None,
        }
    }

    /// Returns whether to prefetch for a series of requests that begins with this command. Only reads and scripts use
    /// the store before they are logged.
    pub(crate) fn prefetches_for(&self, name: &[u8]) -> bool {
        find(name).is_some_and(|it| matches!(it.handler, Handler::Read(_)) || it.flags.has(Flags::SCRIPT))
            && !self.router.is_empty()
            && !self.server.counters.scripts.any_long()
    }

    /// Loads keys, fields and members into the CPU caches.
    pub(crate) fn prefetch(&mut self, look_ups: &[LookUp<'_>]) {
        if self.router.len() == 1 {
            return self.prefetch_at(0, look_ups);
        }
        // Handle one shard at a time: move its keys to the front, and prefetch them.
        let mut copy = SmallVec::<[LookUp<'_>; LOOK_AHEAD_COMMANDS_MAX]>::from_slice(look_ups);
        let mut rest = &mut copy[..];
        while let Some(first) = rest.first() {
            let (position, mut count) = (self.router.position_of(first.at.slot), 0);
            for index in 0..rest.len() {
                if self.router.position_of(rest[index].at.slot) == position {
                    rest.swap(count, index);
                    count += 1;
                }
            }
            self.prefetch_at(position, &rest[..count]);
            rest = &mut rest[count..];
        }
    }

    fn prefetch_at(&mut self, position: usize, look_ups: &[LookUp<'_>]) {
        self.lock(position);
        if let Some((_, store)) = &self.store {
            store.prefetch(look_ups);
        }
    }

    /// Read-locks a shard's store, if this node may serve its reads. At most one lock is held at a time.
    #[inline(always)]
    pub(super) fn lock(&mut self, position: usize) {
        if self.store.as_ref().is_none_or(|&(locked, _)| locked != position) {
            self.lock_another(position);
        }
    }

    #[inline(never)]
    fn lock_another(&mut self, position: usize) {
        self.release();
        let Some(shard) = self.router.target(position).local() else { return };
        self.store = shard.read_timed(&mut self.tally).map(|store| (position, store));
        if self.shared.is_none() {
            self.shared = Some(shard.shared());
        }
    }

    /// Dispatches one request. A reply that is available immediately is appended to `out`. `known` is the address that
    /// was prefetched for the request.
    #[inline(never)]
    pub(crate) fn dispatch(
        &mut self,
        session: &mut Session,
        batches: &mut PendingBatches,
        (args, known): (&[&[u8]], Option<&Address<'_>>),
        out: &mut ReplyBuffer,
    ) -> Outcome {
        if batches.is_empty() {
            session.take_pushes(self.server, out);
        }
        session.reply_start = out.len();
        let spec = renames::find(args[0]);
        let outcome = match spec {
            Some(spec) if is_ordinary(self.router, session, spec, args) => {
                self.dispatch_checked(&mut Request { session, batches, spec, args, known, out })
            }
            _ => self.dispatch_any(session, batches, (spec, args), out),
        };
        if session.has_opted && !matches!(outcome, Outcome::FlushFirst | Outcome::After(_) | Outcome::Paused) {
            session.consume_caching_flag(spec.map_or(args[0], |spec| spec.name.as_bytes()));
        }
        outcome
    }

    /// The slow path, for requests that fail `is_ordinary`.
    #[inline(never)]
    fn dispatch_any(
        &mut self,
        session: &mut Session,
        batches: &mut PendingBatches,
        (spec, args): (Option<&'static CommandSpec>, &[&[u8]]),
        out: &mut ReplyBuffer,
    ) -> Outcome {
        let restored: Vec<&[u8]>;
        let args = match spec.filter(|spec| renames::of_node().is_some_and(|it| it.name_of(spec).is_some())) {
            Some(spec) => {
                restored = [&[spec.name.as_bytes()], &args[1..]].concat();
                &restored
            }
            None => args,
        };
        if session.reply_mode == ReplyMode::On {
            self.dispatch_with_reply(session, batches, (spec, args), out)
        } else {
            self.dispatch_silently(session, batches, (spec, args), out)
        }
    }

    fn dispatch_with_reply(
        &mut self,
        session: &mut Session,
        batches: &mut PendingBatches,
        (spec, args): (Option<&'static CommandSpec>, &[&[u8]]),
        out: &mut ReplyBuffer,
    ) -> Outcome {
        match spec.ok_or_else(|| unknown_command(args)).and_then(|spec| self.checked(session, spec, args)) {
            Ok(spec) => self.dispatch_checked(&mut Request { session, batches, spec, args, known: None, out }),
            Err(_) if !batches.is_empty() => Outcome::FlushFirst,
            Err(_) if is_http(args[0]) => {
                let client = &session.client;
                if let Some(unsaid) = self.server.stats.strangers.say(clock::now().0) {
                    tracing::warn!(address = %client.peer, unsaid, "closing a connection that sent an HTTP request: possible cross-protocol scripting attack");
                }
                session.closing = true;
                Outcome::Done
            }
            Err(error) => {
                // The old name of a renamed command is treated like any other unknown command.
                let error = self.fail_transaction(session, spec.map_or(&[], |_| args[0]), error);
                if spec.is_some() {
                    self.note_rejection(args);
                }
                self.refuse(session, &error, out);
                Outcome::Done
            }
        }
    }

    #[inline(always)]
    fn dispatch_checked(&mut self, request: &mut Request<'_>) -> Outcome {
        let spec = request.spec;
        if let Some(sample) = &mut self.sample {
            sample.add(&self.server.mode(self.router, request.session), request.session, spec, request.args);
        }
        if let Some(outcome) = self.authorize(request) {
            outcome
        } else if let Some(outcome) = self.hold_if_busy(request) {
            outcome
        } else if self.server.pause_concerns_request(spec, request.args) {
            if request.batches.is_empty() { Outcome::Paused } else { Outcome::FlushFirst }
        } else if request.session.transaction.is_some() && !is_executed_at_once(spec) {
            self.queue(request)
        } else if spec.flags.has(Flags::SCRIPT) {
            let overtakes = request.batches.has_unsent_messages() && self.server.may_publish(spec, request.args);
            if overtakes { Outcome::FlushFirst } else { self.script(request) }
        } else if let Handler::Server(command) = spec.handler {
            self.dispatch_to_server(request, command)
        } else {
            self.execute(request)
        }
    }

    #[inline(never)]
    fn dispatch_to_server(&mut self, request: &mut Request<'_>, command: ServerCommand) -> Outcome {
        use ServerCommand::{Discard, Echo, Exec, Multi, Ping, Publish, Select, Spublish, Unwatch, Watch};
        match command {
            Multi | Exec | Discard | Watch | Unwatch => {
                if let (Exec, Some(transaction)) = (command, &request.session.transaction) {
                    request.session.may_have_published |= transaction.commands.iter().any(|it| it.spec.is_message());
                }
                self.transact(request, command)
            }
            Echo | Ping | Select if !request.batches.is_empty() => self.serve_and_hold(request, command),
            // Defer the message only without keyspace notifications: those of a later write would overtake it.
            Publish | Spublish if request.batches.has_commands() && self.server.shared().events == EventFilter::OFF => {
                self.hold_message(request, false)
            }
            Publish | Spublish if !request.batches.is_empty() && !request.batches.has_commands() => {
                self.hold_message(request, self.knows_receivers(request))
            }
            _ if !request.batches.is_empty() => Outcome::FlushFirst,
            // Do not flush under CLIENT REPLY SKIP: the extra flush would consume the skip.
            Publish | Spublish
                if (request.batches.last_publisher == LastPublisher::Script
                    || request.session.unannounced.is_some())
                    && !request.session.skips_next() =>
            {
                Outcome::FlushFirst
            }
            Publish | Spublish => {
                request.batches.last_publisher = LastPublisher::Client;
                if self.server.cluster.is_some() && request.session.reply_mode == ReplyMode::On {
                    self.hold_message(request, self.knows_receivers(request))
                } else {
                    self.serve(request, command)
                }
            }
            _ => self.await_prerequisite(request).unwrap_or_else(|| self.serve(request, command)),
        }
    }

    /// Executes a command that is independent of the pending batches, and buffers its reply until theirs are ready.
    fn serve_and_hold(&mut self, request: &mut Request<'_>, command: ServerCommand) -> Outcome {
        let (Request { session, batches, spec, args, .. }, mut out) = (request, ReplyBuffer::default());
        self.serve(&mut Request { session, batches, spec, args, known: None, out: &mut out }, command);
        batches.hold(|held| held.append(&mut out));
        full(batches)
    }

    /// Returns whether a message can be counted without a query to other nodes, and overtakes no earlier message.
    fn knows_receivers(&self, request: &Request<'_>) -> bool {
        let node = self.server.cluster.as_ref().filter(|_| request.spec.is_sharded_message());
        !request.batches.has_unsent_messages()
            && node.is_none_or(|node| node.count_remote_subscribers(request.args[1]).1.is_none())
    }

    /// Adds a message to the pending requests. Unless `sends_now`, the message is published after the batches.
    fn hold_message(&mut self, request: &mut Request<'_>, sends_now: bool) -> Outcome {
        self.begin_unlocked(request);
        let started = clock::instant();
        if sends_now {
            let is_redirected = self.server.redirects(request.session);
            request.batches.push_sent_message(self.server, is_redirected, request.spec, request.args);
        } else {
            request.batches.push_message(request.spec, request.args);
        }
        Timed { spec: request.spec, started, server: self.server, client: &request.session.client }.answered(
            request.args,
            false,
            0,
        );
        // The notifications of a later write would overtake an unsent message.
        if sends_now || self.server.shared().events == EventFilter::OFF {
            full(request.batches)
        } else {
            Outcome::Submit
        }
    }

    /// Dispatches a request under CLIENT REPLY OFF or SKIP, and discards an immediate reply.
    #[cold]
    fn dispatch_silently(
        &mut self,
        session: &mut Session,
        batches: &mut PendingBatches,
        (spec, args): (Option<&'static CommandSpec>, &[&[u8]]),
        out: &mut ReplyBuffer,
    ) -> Outcome {
        let (before, start, was_cut) = (session.reply_mode, out.len(), out.is_cut());
        let outcome = self.dispatch_with_reply(session, batches, (spec, args), out);
        let is_client = args[0].eq_ignore_ascii_case(b"client");
        if session.reply_mode == ReplyMode::On && (is_client || before == ReplyMode::Off) {
            // The command was CLIENT REPLY ON or RESET.
            return outcome;
        }
        let skips_again = is_client && out.len() == start;
        out.take_back(start, was_cut);
        // The reply to a batched command arrives later, and `drops_replies` consumes the skip then.
        if session.skips_next() && !skips_again && matches!(outcome, Outcome::Done) && batches.is_empty() {
            session.reply_mode = ReplyMode::On;
        }
        outcome
    }

    /// Checks for metadata, arity, authentication and subscriber mode. Add new checks to [`is_ordinary`] too.
    #[inline]
    fn checked(
        &self,
        session: &Session,
        spec: &'static CommandSpec,
        args: &[&[u8]],
    ) -> Result<&'static CommandSpec, CommandError> {
        let lacks_metadata = || self.server.cluster.as_ref().is_some_and(|node| node.state().is_none());
        if self.router.is_empty() && needs_metadata(spec) && lacks_metadata() {
            return Err(NO_CLUSTER);
        }
        if !spec.subcommands.is_empty() && args.len() > 1 {
            let Some(subcommand) = find_subcommand(spec, args[1]) else {
                return Err(unknown_subcommand(spec, args[1]));
            };
            if !subcommand.arity.accepts(args.len()) {
                let name = format!("{}|{}", spec.name, subcommand.name).to_ascii_lowercase();
                return Err(arity_error(&name));
            }
        } else if !spec.arity.accepts(args.len()) {
            return Err(arity_error(&spec.name.to_ascii_lowercase()));
        }
        if !session.authenticated && !spec.flags.has(Flags::NO_AUTH) && !self.server.admits(&session.client) {
            return Err(NO_AUTH);
        }
        if session.is_resp2_subscriber() {
            check_listener(spec, args)?;
        }
        Ok(spec)
    }

    /// Counts a command that was rejected before execution. Unknown commands and subcommands are not counted.
    #[cold]
    pub(super) fn note_rejection(&self, args: &[&[u8]]) {
        let Some(spec) = find(args[0]) else { return };
        if spec.subcommands.is_empty() || args.len() < 2 || find_subcommand(spec, args[1]).is_some() {
            self.server.counters.of_request(spec, args).rejected.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[inline(always)]
    pub(super) fn begin(&self, request: &Request<'_>) {
        self.begin_command(request.session, request.spec, request.args);
    }

    /// Like `begin`, but also releases the store's read lock, which the command must not hold.
    #[inline(always)]
    pub(super) fn begin_unlocked(&mut self, request: &Request<'_>) {
        self.begin(request);
        self.release();
    }

    /// Starts timing a command that no shard counts.
    pub(super) fn timed<'a>(&'a self, request: &'a Request<'_>) -> Timed<'a> {
        Timed { spec: request.spec, started: clock::instant(), server: self.server, client: &request.session.client }
    }

    #[inline]
    pub(super) fn mode(&self, session: &Session) -> Mode<'s> {
        self.server.mode(self.router, session)
    }

    /// Reports a command to CLIENT LIST, the audit trail, client-side caching and MONITOR.
    #[inline(always)]
    pub(super) fn begin_command(&self, session: &Session, spec: &'static CommandSpec, args: &[&[u8]]) {
        session.client.note_command(spec);
        if spec.keys.is_empty() && (spec.is_flush() || spec.is_swap()) {
            self.server.audit_flush(session, spec, args);
        }
        if session.tracker.is_some() {
            session.track(self.server, spec, args);
        }
        if self.server.monitors.any() {
            self.server.monitors.show(&session.client, session.db, spec, args);
        }
    }

    pub(in crate::server) fn serve(&mut self, request: &mut Request<'_>, command: ServerCommand) -> Outcome {
        let Request { spec, args, .. } = *request;
        self.begin_unlocked(request);
        // Flush the counters first, because the command may report or reset them.
        self.count();
        let started = clock::instant();
        let length = request.out.len();
        let result = commands::execute(self.server, request.session, command, args, request.out);
        let secretless = redacted(command, args);
        let timed = Timed { spec, started, server: self.server, client: &request.session.client };
        let shown = secretless.as_deref().unwrap_or(args);
        match result {
            // CONFIG blocks no client while it waits for other nodes, so the slow log omits that time.
            Ok(Some(pending)) if command == ServerCommand::Config => {
                timed.answered(shown, false, 0);
                Outcome::Wait(pending)
            }
            Ok(Some(pending)) => timed.record_on_completion(shown, pending),
            Ok(None) => {
                self.busy_ns += timed.answered(shown, false, request.out.len().saturating_sub(length));
                Outcome::Done
            }
            Err(error) => {
                timed.over(shown, true);
                request.out.truncate(length);
                self.refuse(request.session, &error, request.out);
                Outcome::Done
            }
        }
    }

    /// Executes a read on this node's replica and appends the reply to `out`, which may be the buffer of held replies.
    /// Returns `None`, without a reply, if the read needs the disk.
    #[inline(never)]
    pub(super) fn read(
        &mut self,
        session: &Session,
        position: usize,
        (spec, args, known): (&'static CommandSpec, &[&[u8]], Option<&Address<'_>>),
        out: &mut ReplyBuffer,
    ) -> Option<Outcome> {
        self.lock(position);
        let (Some((_, store)), Some(shared), Some(shard)) =
            (self.store.as_ref(), self.shared.as_ref(), self.router.target(position).local())
        else {
            self.refuse(session, &CommandError::Static(CANNOT_SERVE_TEXT), out);
            return Some(Outcome::Done);
        };
        let begun = self.last_read_ended.take().unwrap_or_else(Tick::now);
        let context = ReadContext {
            store,
            db: session.db,
            now: shard.time.of_read(self.now),
            level: Level::in_force(),
            shared,
            known,
            rng: Cell::new(Rng::new(self.rng.next_u64())),
            hits: Cell::default(),
            misses: Cell::default(),
            touch: session.touch(),
            found_nothing: Cell::default(),
            scope: None,
        };
        let read = Read { spec, args, begun, is_counted: true };
        let reply = &mut out.reply(session.protocol);
        let (outcome, ended, nanos) =
            serve_unless_cold(shard, (&read, &context), reply, (&mut self.tally, &session.client.mailbox))?;
        if let Some(error) = outcome.error() {
            self.server.counters.errors.count(&error.to_string());
        }
        self.last_read_ended = Some(ended);
        self.busy_ns += nanos;
        self.tally.lease_reads += 1;
        if may_have_met_expired(spec, args, &context) && shard.has_due_keys(store, self.now) {
            // The read may have found an expired key. Remove due keys before the next command.
            self.release();
            let shard = Arc::clone(shard);
            return Some(Outcome::Wait(Box::pin(async move {
                shard.sweep_due().await;
                Vec::new().into()
            })));
        }
        Some(Outcome::Done)
    }

    pub(super) fn refuse(&self, session: &Session, error: &CommandError, out: &mut ReplyBuffer) {
        let text = error.to_string();
        self.server.counters.errors.count(&text);
        out.reply(session.protocol).error(&text);
    }

    /// Returns whether this turn has used up its budget of output or time, and should end even if requests remain.
    #[inline]
    pub(crate) fn has_done_much(&self, out: &ReplyBuffer) -> bool {
        out.unsent() >= OUTPUT_TURN_BYTES || self.busy_ns >= TURN_MAX_NS
    }

    pub(super) fn release(&mut self) {
        self.store = None;
        self.last_read_ended = None;
    }

    #[inline]
    pub(in crate::server) fn draw_sample(&mut self) {
        self.sample = Sample::draw(&self.server.counters.crossing, self.rng.next_u64() as u32);
    }

    /// Ends the turn: releases the lock and flushes the counters.
    pub(crate) fn finish(mut self) {
        self.release();
        if let Some(sample) = self.sample.take() {
            sample.end(&self.server.counters.crossing);
        }
        self.count();
    }

    fn count(&mut self) {
        self.tally.flush(&self.server.counters);
        if self.requests > 0 {
            self.server.stats.commands.add(std::mem::take(&mut self.requests));
        }
    }
}

/// Times a command whose statistics the client's node records, because no shard does.
pub(super) struct Timed<'a> {
    pub(super) spec: &'static CommandSpec,
    pub(super) started: Instant,
    pub(super) server: &'a Arc<Server>,
    pub(super) client: &'a Arc<Client>,
}

impl Timed<'_> {
    /// Records the finished command in the statistics and the slow log. Returns its duration in nanoseconds.
    pub(super) fn over(&self, args: &[&[u8]], failed: bool) -> u64 {
        let nanos = u64::try_from(self.started.elapsed().as_nanos()).unwrap_or(u64::MAX);
        let counters = &self.server.counters;
        counters.of_request(self.spec, args).record(nanos, failed, counters.tracks_latency());
        counters.slowlog.observe(self.spec, nanos, args, || self.client.mailbox.origin());
        nanos
    }

    /// Like `over`, but also records the command's traffic. Shards record the traffic of reads themselves.
    fn answered(&self, args: &[&[u8]], failed: bool, reply_bytes: usize) -> u64 {
        let (nanos, traffic) = (self.over(args, failed), &self.server.counters.traffic);
        if traffic.is_watched() && !matches!(self.spec.handler, Handler::Read(_)) {
            traffic.note(self.spec, args, nanos, reply_bytes, || self.client.mailbox.origin());
        }
        nanos
    }

    /// Records the command when `pending` completes.
    pub(super) fn record_on_completion(self, args: &[&[u8]], pending: Pending) -> Outcome {
        let (spec, started) = (self.spec, self.started);
        let (server, client) = (Arc::clone(self.server), Arc::clone(self.client));
        let args: Vec<Vec<u8>> = args.iter().map(|arg| arg.to_vec()).collect();
        Outcome::Wait(Box::pin(async move {
            let reply = pending.await;
            let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
            Timed { spec, started, server: &server, client: &client }.answered(
                &args,
                reply.is_error,
                reply.bytes.len(),
            );
            reply
        }))
    }
}

pub(crate) const NO_AUTH: CommandError = CommandError::Static("NOAUTH Authentication required.");

pub(super) fn full(batches: &PendingBatches) -> Outcome {
    if batches.bytes() >= BATCH_TARGET_BYTES
        || batches.len() >= crate::limits::COMMANDS_PER_TURN_MAX
        || batches.held_bytes() >= OUTPUT_TURN_BYTES
    {
        Outcome::Submit
    } else {
        Outcome::Done
    }
}

/// Returns whether to discard the replies of a batch or a pending command. Consumes a CLIENT REPLY SKIP.
pub(crate) fn drops_replies(session: &mut Session) -> bool {
    match session.reply_mode {
        ReplyMode::On => false,
        ReplyMode::Off => true,
        ReplyMode::SkipNext => {
            session.reply_mode = ReplyMode::On;
            true
        }
    }
}

//! MULTI, EXEC, DISCARD, WATCH, UNWATCH, and what happens to commands between MULTI and EXEC.
//!
//! The reads and writes of a transaction are one *block*: one batch, one log entry, executed under one hold of the
//! shard's lock. A block of reads alone runs under one hold of the read lock and is not in the log. If there is nothing
//! else in the transaction and nothing is watched, the block joins the connection's batch, so that transactions
//! are pipelined like any write.
//!
//! Commands about the session or the process (PING, SELECT, CONFIG, INFO …) are executed here, one after the other, those
//! before the first read or write of the transaction before the block, all others after it. When keys are watched the
//! block is first, for it decides whether anything is executed. It is also first if only SELECT, PING and ECHO are before it.
//! PUBLISH and SPUBLISH travel with a block that writes, and are sent where it commits. Otherwise they follow the block.
//! MEMORY USAGE and searches are among the reads. Scripts and functions are looked up as if SCRIPT and FUNCTION had run in their turn.
//! SELECT decides the database of what follows it, as if all were executed in order.
//!
//! If no one shard has all its keys, watched ones included, the block goes to the driver of transactions instead. For a client
//! that may not cross shards they must share a slot, and commands about all keys (FLUSHALL, KEYS …) are refused, unless the
//! server has one shard only.

mod plan;
mod watch;

use std::sync::atomic::Ordering::Relaxed;

use super::dispatcher::{Dispatcher, Outcome, Timed, full};
use super::pending::DRIVER;
use super::request::Request;
use super::transaction::{Block, Exec, Queued, Transaction, selected};
use crate::clock;
use crate::cluster::node::router::{CROSS_SLOT, NO_SHARDS, Route};
use crate::command::error::OUT_OF_MEMORY;
use crate::command::{CommandError, CommandSpec, Flags, Group, Handler, ServerCommand, find_subcommand};
use crate::level::Level;
use crate::limits::TRANSACTION_MAX_BYTES;
use crate::resp::Reply;
use crate::script::Habit;
use crate::server::connection::session::Session;
use crate::shard::CommandBatch;
use crate::types::ReadPolicy;
use plan::Plan;

const NO_MULTI: CommandError = CommandError::Static("ERR Command not allowed inside a transaction");
const NESTED: CommandError = CommandError::Static("ERR MULTI calls can not be nested");
const LATE_WATCH: CommandError = CommandError::Static("ERR WATCH inside MULTI is not allowed");
const EXEC_ALONE: CommandError = CommandError::Static("ERR EXEC without MULTI");
const DISCARD_ALONE: CommandError = CommandError::Static("ERR DISCARD without MULTI");
const ABORTED: CommandError = CommandError::Static("EXECABORT Transaction discarded because of previous errors.");
const NO_SWAP: CommandError = CommandError::Static("ERR SWAPDB is not allowed in a transaction with several shards");
const WRITE_AFTER_SEARCH: CommandError =
    CommandError::Static("ERR inside a transaction, no write can follow FT.DROPINDEX or a search that is not isolated");
const LATE_SCRIPT: CommandError =
    CommandError::Static("ERR inside a transaction, a script cannot search after a flush or a late change of indexes");
const TOO_LARGE: CommandError = CommandError::Static("ERR the transaction is too large");

/// Whether a command is executed although a transaction is open.
pub(super) fn is_executed_at_once(spec: &CommandSpec) -> bool {
    use ServerCommand::{Discard, Exec, Multi, Quit, Reset, Watch};
    matches!(spec.handler, Handler::Server(Exec | Discard | Multi | Watch | Quit | Reset))
}

/// An error that ends a transaction at EXEC, as Redis words it.
fn abort_because(error: &CommandError) -> CommandError {
    let text = error.to_string();
    let why = text.strip_prefix("ERR ").unwrap_or(&text);
    CommandError::Text(format!("EXECABORT Transaction discarded because of: {why}"))
}

impl Dispatcher<'_> {
    /// Notes that a request is malformed or not allowed, and returns the error for its client. As in Redis, such an EXEC ends
    /// the transaction at once.
    #[cold]
    pub(super) fn spoil_transaction(&self, session: &mut Session, name: &[u8], error: CommandError) -> CommandError {
        if !name.eq_ignore_ascii_case(b"exec") {
            session.abort_transaction();
            return error;
        }
        session.take_transaction();
        session.unwatch(self.server);
        abort_because(&error)
    }

    /// Answers in the turn of the command, without waiting for those before it.
    fn answer(request: &mut Request<'_>, write: impl FnOnce(&mut Reply<'_>)) -> Outcome {
        if request.batches.is_empty() {
            write(&mut request.out.reply(request.session.protocol));
            return Outcome::Done;
        }
        request.batches.hold(|held| write(&mut held.reply(request.session.protocol)));
        full(request.batches)
    }

    /// Answers with an error, after the replies to what came before.
    pub(super) fn refuse_in_turn(&self, request: &mut Request<'_>, error: &CommandError) -> Outcome {
        if !request.batches.is_empty() {
            return Outcome::FlushFirst;
        }
        self.note_rejection(request.args);
        self.refuse(request.session, error, request.out);
        Outcome::Done
    }

    /// A command between MULTI and EXEC.
    pub(super) fn queue(&mut self, request: &mut Request<'_>) -> Outcome {
        let Request { spec, args, .. } = *request;
        if self.server.pause_concerns_request(spec, args) {
            return if request.batches.is_empty() { Outcome::Paused } else { Outcome::FlushFirst };
        }
        if let Some(outcome) = self.await_prerequisite(request) {
            return outcome;
        }
        let error = self.refusal_in_transaction(request);
        let Some(transaction) = &mut request.session.transaction else { return Outcome::Done };
        let bytes = Queued::cost(args);
        let error = error.or_else(|| (transaction.bytes + bytes > TRANSACTION_MAX_BYTES).then_some(TOO_LARGE));
        if let Some(error) = error {
            if request.batches.is_empty() {
                request.session.abort_transaction();
            }
            return self.refuse_in_turn(request, &error);
        }
        if !transaction.aborted {
            transaction.bytes += bytes;
            if matches!(spec.handler, Handler::Server(ServerCommand::Select)) {
                transaction.selected = selected(args, self.server.shared().databases).or(transaction.selected);
            }
            let spec = if spec.group == Group::Search || spec.is_about_all_keys() {
                transaction.place_search(
                    spec,
                    request.session.db,
                    self.server.drives_searches(),
                    !request.session.watches.lock().is_empty(),
                )
            } else {
                spec
            };
            transaction.commands.push(Queued::new(spec, args));
            request.session.note_transaction();
        }
        Self::answer(request, |reply| reply.simple("QUEUED"))
    }

    /// Why a command cannot be in a transaction, if it cannot.
    fn refusal_in_transaction(&self, request: &Request<'_>) -> Option<CommandError> {
        let Request { spec, args, .. } = *request;
        let subcommand = args.get(1).and_then(|name| find_subcommand(spec, name));
        if subcommand.map_or(spec.flags, |subcommand| subcommand.flags).has(Flags::NO_MULTI) {
            return Some(NO_MULTI);
        }
        if matches!(spec.handler, Handler::Write(_))
            && request.session.transaction.as_ref().is_some_and(|it| it.has_searched)
        {
            return Some(WRITE_AFTER_SEARCH);
        }
        if request.session.transaction.as_ref().is_some_and(|it| it.changes_indexes)
            && self.server.may_search(&Queued::new(spec, args))
        {
            return Some(LATE_SCRIPT);
        }
        if self.server.lacks_memory_in_transaction(spec, args) {
            return Some(CommandError::Static(OUT_OF_MEMORY));
        }
        if matches!(spec.handler, Handler::Server(_)) {
            return None;
        }
        if let Some(error) = self.server.refusal_without_keys(spec.judged_as(args), None) {
            return Some(error);
        }
        if self.server.redirects(request.session)
            && let Some(error) = self.redirection(request.session, self.policy(request), spec, args)
        {
            return Some(error);
        }
        if self.crosses_shards(request.session) {
            return (spec.is_swap() && !Level::LONG_TRANSACTIONS.is_in_force()).then_some(NO_SWAP);
        }
        if spec.is_about_all_keys() && !spec.is_swap() && self.server.crosses_own_shards(request.session) {
            return None;
        }
        match self.router.route(spec, args) {
            Route::One(_) => None,
            Route::NoShards => Some(CommandError::Static(NO_SHARDS)),
            Route::Split(_) | Route::CrossSlot if !spec.keys.is_empty() => Some(CommandError::Static(CROSS_SLOT)),
            Route::Split(_) | Route::CrossSlot => Some(CommandError::Text(format!(
                "ERR {} involves all shards and is not allowed in a transaction, which is limited to one shard",
                spec.name
            ))),
        }
    }

    /// MULTI, EXEC, DISCARD, WATCH and UNWATCH.
    pub(super) fn transact(&mut self, request: &mut Request<'_>, command: ServerCommand) -> Outcome {
        let Request { spec, args, .. } = *request;
        let is_open = request.session.transaction.is_some();
        let refusal = match command {
            ServerCommand::Multi if is_open => Some(NESTED),
            ServerCommand::Watch if is_open => Some(LATE_WATCH),
            ServerCommand::Exec if !is_open => Some(EXEC_ALONE),
            ServerCommand::Discard if !is_open => Some(DISCARD_ALONE),
            _ => None,
        };
        if let Some(error) = refusal {
            return self.refuse_in_turn(request, &error);
        }
        match command {
            ServerCommand::Exec => return self.exec(request),
            ServerCommand::Watch if !request.batches.is_empty() => return Outcome::FlushFirst,
            ServerCommand::Watch => return self.watch(request),
            _ => {}
        }
        self.begin(request);
        let started = clock::instant();
        if command == ServerCommand::Multi {
            request.session.begin_transaction();
        } else {
            request.session.take_transaction();
            request.session.unwatch(self.server);
        }
        let outcome = Self::answer(request, |reply| reply.ok());
        Timed { spec, started, server: self.server, client: &request.session.client }.over(args, false);
        outcome
    }

    /// `EXEC`
    fn exec(&mut self, request: &mut Request<'_>) -> Outcome {
        let Request { spec, args, .. } = *request;
        if self.may_overtake_waiter(request) {
            return Outcome::FlushFirst;
        }
        let crosses_shards = self.crosses_shards(request.session);
        if let Some(transaction) = &mut request.session.transaction {
            transaction.include_memory_usage(crosses_shards || self.router.is_undivided());
            if self.server.cluster.is_some() && Level::FAILOVER.is_in_force() {
                transaction.log_read_only_scripts();
            }
            if request.session.client.watched_keys.load(Relaxed) == 0 {
                transaction.exclude_lone_search();
            }
        }
        let Some(transaction) = &request.session.transaction else { return Outcome::Done };
        let mut concerned = transaction.commands.iter().filter(|queued| self.server.pause_concerns(queued.spec));
        if concerned.any(|queued| self.server.pause_concerns_request(queued.spec, &queued.borrowed())) {
            return if request.batches.is_empty() { Outcome::Paused } else { Outcome::FlushFirst };
        }
        let planned = if transaction.aborted { Err(ABORTED) } else { self.plan(request.session, transaction) };
        let planned = planned.and_then(|plan| {
            let refusal = self.refusal_of_exec(request.session, transaction, &plan);
            refusal.map_or(Ok(plan), Err)
        });
        let mut plan = match planned {
            Ok(plan) => plan,
            Err(error) => {
                if request.batches.is_empty() {
                    self.begin(request);
                    request.session.take_transaction();
                    request.session.unwatch(self.server);
                }
                return self.refuse_in_turn(request, &error);
            }
        };
        let has_scripts =
            crosses_shards && transaction.commands.iter().any(|queued| queued.spec.flags.has(Flags::SCRIPT));
        plan.has_messages = plan.has_messages && (plan.position == DRIVER || !self.goes_alone(request.session, &plan));
        let mut joins = plan.may_join() && (plan.position == DRIVER || !self.goes_alone(request.session, &plan));
        // Where scripts go is known only when they are prepared.
        let is_excluded = match plan.position {
            DRIVER => request.batches.exclude_driver(),
            position => has_scripts || request.batches.exclude(position, false) || request.batches.exclude_writes(),
        };
        let may_search = || transaction.commands.iter().any(|queued| self.server.may_search(queued));
        if !request.batches.is_empty()
            && (!joins || may_search() || is_excluded || request.batches.heavy() >= request.session.batch_heavy_max)
        {
            return Outcome::FlushFirst;
        }
        if plan.writes
            && self.server.backups.get().is_some()
            && let Some(outcome) = self.await_flush_mark(request)
        {
            return outcome;
        }
        let started = clock::instant();
        let Some(mut transaction) = request.session.take_transaction() else { return Outcome::Done };
        self.release();
        let scripts = self.server.prepare_scripts(self.router, request.session, &mut transaction);
        let leaves =
            |queued: &Queued| queued.spec.flags.has(Flags::SCRIPT) && Habit::of(&queued.borrowed()) == Habit::Leaves;
        if has_scripts && transaction.commands.iter().any(leaves) {
            (plan.position, plan.watch) = (DRIVER, None);
            joins = plan.may_join();
        }
        if scripts.iter().any(|script| script.may_search) {
            (plan.position, plan.watch, joins) = (DRIVER, None, false);
        }
        if joins {
            let mut databases = plan.databases.iter();
            let commands: Vec<_> = transaction
                .commands
                .iter()
                .zip(&mut databases)
                .map(|(queued, &db)| (queued.spec, db, queued.borrowed()))
                .collect();
            for (spec, _, args) in &commands {
                self.begin_command(request.session, spec, args);
            }
            self.begin(request);
            request.batches.push_transaction(plan.position, &commands);
            if has_scripts {
                request.batches.hold_other_shards();
            }
            let policies = commands.iter().map(|(spec, db, args)| self.policy_in(*db, request.session, spec, args));
            request.batches.demand(plan.position, policies.reduce(ReadPolicy::stricter).unwrap_or_default());
            Timed { spec, started, server: self.server, client: &request.session.client }.over(args, false);
            let is_last = commands.iter().any(|(spec, _, args)| self.may_use_up_memory(request.batches, spec, args));
            return if is_last { Outcome::Submit } else { full(request.batches) };
        }
        let batch = if plan.lost { None } else { self.block(request.session, &transaction, &plan) };
        let keyed = transaction.commands.iter().filter(|queued| !matches!(queued.spec.handler, Handler::Server(_)));
        let reads = keyed.zip(&plan.databases).filter(|(queued, _)| matches!(queued.spec.handler, Handler::Read(_)));
        let policies = reads.map(|(queued, &db)| self.policy_in(db, request.session, queued.spec, &queued.borrowed()));
        // What depends on watched keys only the leader knows.
        let policies = policies.chain(plan.watches.then_some(ReadPolicy::Lease));
        let policy = policies.reduce(ReadPolicy::stricter).unwrap_or_default();
        self.begin(request);
        Timed { spec, started, server: self.server, client: &request.session.client }.over(args, false);
        if plan.lost {
            request.session.unwatch(self.server);
            request.out.reply(request.session.protocol).null_array();
            return Outcome::Done;
        }
        let shard = || plan.watch.map_or_else(|| self.router.target(plan.position).id(), |(shard, _)| shard);
        let is_driven = plan.position == DRIVER;
        let may_be_driven = is_driven || batch.as_ref().is_some_and(CommandBatch::may_be_handed_back);
        let watches = if may_be_driven { request.session.watches.lock().for_driver() } else { Vec::new() };
        let block = batch.map(|batch| Block { shard: (!is_driven).then(shard), batch, watches, policy });
        Outcome::Exec(Box::new(Exec {
            commands: transaction.commands,
            block,
            decides: plan.watches,
            has_messages: plan.has_messages,
        }))
    }

    /// Whether a block needs a batch of its own because of engines.
    fn goes_alone(&self, session: &Session, plan: &Plan) -> bool {
        let Some(transaction) = &session.transaction else { return false };
        let commands = transaction.commands.iter().filter(|queued| !matches!(queued.spec.handler, Handler::Server(_)));
        let mut commands = commands.zip(&plan.databases);
        commands.any(|(queued, &db)| {
            let args = queued.borrowed();
            self.server.spans_engines(queued.spec, db, &args)
                || (queued.spec.flags.has(Flags::SCRIPT) && self.server.has_several_engines())
        })
    }

    /// The reads and writes of a transaction, if it has any or depends on what is watched.
    fn block(&self, session: &Session, transaction: &Transaction, plan: &Plan) -> Option<CommandBatch> {
        if plan.databases.is_empty() && !plan.watches {
            return None;
        }
        let mut batch = CommandBatch::default();
        let is_message = |queued: &&Queued| plan.has_messages && queued.spec.is_message();
        batch.push_transaction(plan.databases.len() + transaction.commands.iter().filter(is_message).count());
        if plan.databases.len() < transaction.commands.len() {
            batch.be_part();
        }
        let mut databases = plan.databases.iter();
        for queued in &transaction.commands {
            let args = queued.borrowed();
            match queued.spec.handler {
                _ if is_message(&queued) => batch.push_read(queued.spec.in_block(), session.db, &args),
                Handler::Server(_) => continue,
                Handler::Write(_) => batch.push_write(queued.spec, *databases.next().unwrap_or(&session.db), &args),
                Handler::Read(_) => batch.push_read(queued.spec, *databases.next().unwrap_or(&session.db), &args),
            }
            self.begin_command(session, queued.spec, &args);
        }
        if let Some((_, watch)) = plan.watch {
            batch.require(watch);
        }
        Some(batch)
    }
}

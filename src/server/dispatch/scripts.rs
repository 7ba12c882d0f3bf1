//! Turns a script call into a request that any replica can execute, and delays or rejects clients during a long script.

mod observed;
mod staged;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use smallvec::SmallVec;

use super::dispatcher::{Dispatcher, Outcome};
use super::plan::{self, PendingScript, Reach, ScriptCall};
use super::request::Request;
use super::transaction::{Queued, Transaction};
use crate::cluster::node::router::{Route, Router};
use crate::command::error::OUT_OF_MEMORY;
use crate::command::{CommandError, CommandSpec, Flags, Handler, ServerCommand, find, find_subcommand, split_keys};
use crate::script::{Habit, Invocation, Kind, Program, ScriptFlags};
use crate::server::Server;
use crate::server::connection::session::Session;
use crate::server::replies::busy_error;
use crate::server::state::NO_REPLICAS;
use crate::settings::Setting;
use crate::stats::scripts::LongScript;
use crate::types::number::parse_i64;
use observed::Observed;
use staged::Staged;

const NO_FUNCTION: CommandError = CommandError::Static("ERR Function not found");
const NO_SCRIPT: CommandError = CommandError::Static("NOSCRIPT No matching script. Please use EVAL.");

/// A script call that is ready to be sent to its shard.
pub(super) struct Prepared {
    /// The `_RO` variant of the command if the script only reads.
    spec: &'static CommandSpec,
    program: Arc<Program>,
    invocation: Vec<u8>,
    pub(super) reach: Reach,
}

impl Prepared {
    /// Returns the arguments to send to the shard.
    fn request<'a>(&'a self, sent: &[&'a [u8]]) -> SmallVec<[&'a [u8]; 16]> {
        let mut request = SmallVec::from_slice(sent);
        if sent[0].len() != self.spec.name.len() {
            request[0] = self.spec.name.as_bytes();
        }
        request[1] = self.program.name.as_bytes();
        request.push(&self.invocation[..]);
        request
    }
}

enum Busy {
    Waits,
    Refused(CommandError),
}

impl Dispatcher<'_> {
    pub(super) fn script(&mut self, request: &mut Request<'_>) -> Outcome {
        let Request { spec, args, .. } = *request;
        // Release the lock, because compiling may be slow.
        self.release();
        let program = self.server.program(Kind::of(spec), args[1]);
        if program.is_err()
            && let Some(outcome) = self.await_prerequisite(request)
        {
            return outcome;
        }
        if self.server.backups.get().is_some()
            && program.as_ref().is_ok_and(|it| it.source.usage().may_flush(&args[3..]))
            && let Some(outcome) = self.await_flush_mark(request)
        {
            return outcome;
        }
        let sections = program.as_ref().map(|it| it.source.usage().info_sections(&args[3..])).unwrap_or_default();
        if !sections.is_empty() {
            if !request.batches.is_empty() {
                // INFO must reflect the connection's earlier writes.
                return Outcome::FlushFirst;
            }
            if let Some(counts) = self.key_counts(request, &sections).filter(|_| !request.session.has_prerequisite) {
                return Outcome::After(counts);
            }
        }
        let prepare = |program| self.server.prepare_script(self.router, request.session, program, (spec, args), None);
        let prepared = match program.and_then(prepare) {
            Ok(prepared) => prepared,
            Err(error) => return self.refuse_in_turn(request, &error),
        };
        let (Request { session, batches, out, .. }, args) = (request, &prepared.request(args));
        let call = &mut Request { session, batches, spec: prepared.spec, args, known: None, out };
        let outcome = self.execute_script(call, prepared.reach);
        session.client.note_command(spec);
        outcome
    }

    /// Executes a prepared script, and restricts the requests that may follow it in the pending batches.
    fn execute_script(&mut self, call: &mut Request<'_>, reach: Reach) -> Outcome {
        let (earlier_commands, is_undoable) = (call.batches.len(), matches!(reach, Reach::Undoable(_)));
        if is_undoable {
            // Reset the count of handed-back requests, which an earlier batch may have left in the mailbox.
            call.session.client.mailbox.take_handed_back();
        }
        let outcome = self.plan_and_execute(call, reach);
        if is_undoable && call.session.client.mailbox.take_handed_back() > 0 {
            // A read-only script ran immediately and used a slot outside its declared keys. Plan it again.
            return self.plan_and_execute(call, Reach::Undoable(Habit::Leaves));
        }
        if let Some(place) = call.batches.last_place().filter(|_| call.batches.len() > earlier_commands) {
            let script = PendingScript {
                reach,
                is_read_only: !call.spec.is_write(),
                is_replicated: self.server.cluster.is_some(),
                may_run_on_disk: is_undoable && self.server.may_run_on_disk(call.session.db, call.args),
            };
            call.batches.barrier.close_behind_script(place, script);
        }
        outcome
    }

    /// Returns `None` unless a long-running script blocks the request.
    #[inline]
    pub(super) fn hold_if_busy(&mut self, request: &mut Request<'_>) -> Option<Outcome> {
        if self.server.counters.scripts.any_long() { self.hold_for_script(request) } else { None }
    }

    #[cold]
    fn hold_for_script(&mut self, request: &mut Request<'_>) -> Option<Outcome> {
        let Request { spec, args, .. } = *request;
        Some(match self.server.busy(self.router, spec, args)? {
            _ if !request.batches.is_empty() => Outcome::FlushFirst,
            // Stateful commands run anyway: after a rejected SELECT, later commands would use the wrong database.
            Busy::Refused(error) if request.session.transaction.is_some() || !spec.flags.has(Flags::STATEFUL) => {
                self.release();
                let error = self.fail_transaction(request.session, args[0], error);
                self.refuse_in_turn(request, &error)
            }
            Busy::Refused(_) => return None,
            Busy::Waits => Outcome::Paused,
        })
    }
}

impl Server {
    fn program(&self, kind: Kind, name: &[u8]) -> Result<Arc<Program>, CommandError> {
        if kind.has_text() {
            self.script_with_text(name, false)
        } else if kind.is_function() {
            self.known_scripts().libraries.function(name).cloned().ok_or(NO_FUNCTION)
        } else {
            self.script_named(name).ok_or(NO_SCRIPT)
        }
    }

    pub(super) fn may_search(&self, spec: &CommandSpec, args: &[&[u8]]) -> bool {
        spec.flags.has(Flags::SCRIPT)
            && self.program(Kind::of(spec), args[1]).is_ok_and(|it| it.source.usage().may_search(&args[3..]))
    }

    /// Returns whether a command is a script that may flush.
    pub(super) fn may_flush(&self, spec: &CommandSpec, args: &[&[u8]]) -> bool {
        let may_flush =
            |it: Arc<Program>| !it.flags.has(ScriptFlags::NO_WRITES) && it.source.usage().may_flush(&args[3..]);
        spec.flags.has(Flags::SCRIPT) && spec.is_write() && self.program(Kind::of(spec), args[1]).is_ok_and(may_flush)
    }

    /// Returns whether a command is a message, or a script that may publish one.
    pub(super) fn may_publish(&self, spec: &CommandSpec, args: &[&[u8]]) -> bool {
        let program = || self.program(Kind::of(spec), args[1]).ok();
        // An unknown script may still be fetched from another node.
        spec.is_message() || (spec.flags.has(Flags::SCRIPT) && program().is_none_or(|it| it.source.usage().may_publish))
    }

    /// Returns whether a pause blocks a request. A script that declares `no-writes` counts as a read.
    #[inline(always)]
    pub(super) fn pause_concerns_request(&self, spec: &CommandSpec, args: &[impl AsRef<[u8]>]) -> bool {
        let is_exempt = |kind: Kind| {
            !self.pause_concerns(kind.read_only().spec())
                && self.program(kind, args[1].as_ref()).is_ok_and(|program| program.flags.has(ScriptFlags::NO_WRITES))
        };
        self.pause_concerns(spec) && !(spec.flags.has(Flags::SCRIPT) && is_exempt(Kind::of(spec)))
    }

    /// Validates a script call, and builds the invocation that defines what the script may do.
    fn prepare_script(
        self: &Arc<Self>,
        router: &Router,
        session: &mut Session,
        program: Arc<Program>,
        (spec, args): (&'static CommandSpec, &[&[u8]]),
        queued: Option<&Queued>,
    ) -> Result<Prepared, CommandError> {
        let kind = Kind::of(spec);
        if kind.is_function() && parse_i64(args[2]).is_none() {
            return Err(CommandError::Static("ERR Bad number of keys provided"));
        }
        let (keys, _) = split_keys(args)?;
        let has = |flag| program.flags.has(flag);
        let declares_writes = has(ScriptFlags::DECLARED) && !has(ScriptFlags::NO_WRITES);
        if has(ScriptFlags::NO_CLUSTER) && self.cluster.is_some() {
            return Err(CommandError::Static("ERR Can not run script on cluster, 'no-cluster' flag is set."));
        }
        if declares_writes && !spec.is_write() {
            return Err(CommandError::Static("ERR Can not execute a script with write flag using *_ro command."));
        }
        if declares_writes && self.limits.lacks_replicas.load(Relaxed) {
            return Err(NO_REPLICAS);
        }
        let renames = super::renames::of_node();
        let names_are_plain = !renames.is_some_and(|it| it.reuses_names());
        let only_reads = program.only_reads && names_are_plain;
        let is_read_only = !spec.is_write() || has(ScriptFlags::NO_WRITES) || only_reads;
        let (mode, may_flush) = (self.mode(router, session), program.source.usage().may_flush(&args[3..]));
        let call = ScriptCall {
            program: &program,
            has_keys: !keys.is_empty(),
            is_in_block: queued.is_some(),
            is_logged: queued.map_or(!is_read_only, |queued| queued.spec.is_write()),
            may_drop_indexes: may_flush && !self.catalog().is_empty(),
            may_search: program.source.usage().may_search(&args[3..]),
            names_are_plain,
        };
        let is_undoable = plan::is_undoable(&mode, &call);
        let renames = renames.map(|it| it.encode());
        let is_over_memory = !has(ScriptFlags::ALLOW_OOM) && self.lacks_memory_for(router, session, keys);
        if is_over_memory && declares_writes {
            return Err(CommandError::Static(OUT_OF_MEMORY));
        }
        let observed = Observed::of(self, session, &program, args);
        let user = Some(&session.user).filter(|user| !user.permissions().is_unrestricted());
        let audited = (may_flush && !is_read_only).then(|| audited_caller(session));
        let invocation = Invocation {
            kind,
            is_read_only,
            is_over_memory,
            may_debug: self.scripts.may_debug.load(Relaxed),
            // With `cluster-routing redirect`, clients expect the rules of Redis Cluster even with one shard.
            may_cross_slots: router.is_undivided() && !(self.cluster.is_some() && self.limits.redirects.load(Relaxed)),
            is_undoable,
            obeys_keyspace_limits: !has(ScriptFlags::ALLOW_OOM),
            source: program.source.id,
            function: program.function,
            budget: self.scripts.budget(),
            user: audited.as_deref().or(user.map(|user| user.name())).unwrap_or_default(),
            rules: user.map_or(b"", |user| user.permissions().rules()),
            refusal: b"",
            info: observed.info.as_deref(),
            subscriptions: observed.subscriptions.as_deref(),
            renames: renames.as_deref(),
            tracker: session.script_tracker().filter(|_| !(program.keeps_to_declared_keys && names_are_plain)),
        };
        let spec = if is_read_only { kind.read_only().spec() } else { spec };
        let reach = plan::reach(&mode, &call, || Habit::of_call(&invocation, keys));
        Ok(Prepared { spec, invocation: invocation.encode(), program, reach })
    }

    /// Returns whether a command must be rejected inside MULTI for lack of memory: a script that declares writes but
    /// not `allow-oom`, or a FUNCTION subcommand that adds libraries.
    pub(super) fn lacks_memory_in_transaction(&self, spec: &CommandSpec, args: &[&[u8]]) -> bool {
        let is_full = || self.counters.budget.is_full();
        if spec.flags.has(Flags::SCRIPT) && spec.is_write() && is_full() {
            return self.program(Kind::of(spec), args[1]).is_ok_and(|program| {
                let has = |flag| program.flags.has(flag);
                has(ScriptFlags::DECLARED) && !has(ScriptFlags::NO_WRITES) && !has(ScriptFlags::ALLOW_OOM)
            });
        }
        matches!(spec.handler, Handler::Server(ServerCommand::Function))
            && is_full()
            && find_subcommand(spec, args[1]).is_some_and(|subcommand| subcommand.flags.has(Flags::DENYOOM))
    }

    /// Returns whether a SET of one of the keys would be rejected for lack of memory.
    fn lacks_memory_for(&self, router: &Router, session: &Session, keys: &[&[u8]]) -> bool {
        let set = find(b"SET").expect("it is in the table");
        let target = match router.route(set, &[b"SET", keys.first().copied().unwrap_or_default()]) {
            Route::One(position) => Some(router.target(position)),
            _ => None,
        };
        let of_keys = keys.iter().map(|key| self.write_refusal((set, session.db, &[b"SET", key, b""]), target));
        let mut refusals = of_keys.chain([self.refusal_without_keys(set, target)]);
        refusals.any(|refusal| matches!(refusal, Some(CommandError::Static(OUT_OF_MEMORY))))
    }

    /// Prepares the scripts of a transaction. The caller must hold the result to keep their sources available.
    pub(super) fn prepare_scripts(
        self: &Arc<Self>,
        router: &Router,
        session: &mut Session,
        transaction: &mut Transaction,
    ) -> Vec<Prepared> {
        let mut all = Vec::new();
        let Some(last) = transaction.commands.iter().rposition(|queued| queued.spec.flags.has(Flags::SCRIPT)) else {
            return all;
        };
        let mut staged = Staged::of(self, &transaction.commands);
        for queued in &mut transaction.commands[..=last] {
            let (sent, spec) = (queued.borrowed(), queued.sent_as.unwrap_or(queued.spec));
            if !spec.flags.has(Flags::SCRIPT) {
                staged.iter_mut().for_each(|staged| staged.note(spec, &sent));
                continue;
            }
            let kind = Kind::of(spec);
            let program = match &mut staged {
                Some(staged) => staged.program(kind, sent[1]),
                None => self.program(kind, sent[1]),
            };
            let uncached = program.as_ref().ok().filter(|_| staged.is_some() && kind.has_text());
            let script = uncached.map(|program| Arc::clone(&program.source));
            let mut invoked = match program
                .and_then(|program| self.prepare_script(router, session, program, (spec, &sent), Some(queued)))
            {
                Ok(prepared) => {
                    // Keep the queued `spec`, because the transaction has already been planned with it.
                    let prepared = Prepared { spec: queued.spec, ..prepared };
                    let invoked = Queued::new(queued.spec, queued.db, &prepared.request(&sent));
                    all.push(prepared);
                    invoked
                }
                Err(error) => {
                    let text = error.to_string();
                    let refusal = Invocation { kind, refusal: text.as_bytes(), ..Invocation::default() }.encode();
                    let args = [&[queued.spec.name.as_bytes()], &sent[1..], &[&refusal]].concat();
                    Queued::new(queued.spec, queued.db, &args)
                }
            };
            drop(sent);
            invoked.script = script;
            *queued = invoked;
        }
        all
    }

    /// Returns the effect of long-running scripts on a command. A standalone server is blocked as a whole, as Redis is.
    /// In a cluster, a script blocks only the commands for its shard, and only on that shard's leader. An unlogged
    /// script also blocks PING on the node that runs it.
    #[cold]
    fn busy(&self, router: &Router, spec: &'static CommandSpec, args: &[&[u8]]) -> Option<Busy> {
        let flags = args.get(1).and_then(|name| find_subcommand(spec, name)).map_or(spec.flags, |it| it.flags);
        if flags.has(Flags::ALLOW_BUSY) {
            return None;
        }
        let script = self.counters.scripts.long().into_iter().find(|script| match spec.handler {
            _ if self.cluster.is_none() => true,
            // Ignore a cross-shard script: it blocks only its locked keys, and may be waiting for another node.
            Handler::Server(command) => script.shard.is_some() && !script.is_logged && command == ServerCommand::Ping,
            _ => {
                let is_there = |at: usize| {
                    router.target(at).local().is_some_and(|shard| Some(shard.id()) == script.shard && shard.is_leader())
                };
                match router.route(spec, args) {
                    Route::One(at) => is_there(at),
                    Route::Split(_) | Route::CrossSlot if !spec.keys.is_empty() => {
                        plan::positions_of(router, spec, args).into_iter().any(is_there)
                    }
                    _ => false,
                }
            }
        })?;
        Some(if self.is_past_threshold(&script) { Busy::Refused(busy_error(script.is_function)) } else { Busy::Waits })
    }

    fn is_past_threshold(&self, script: &LongScript) -> bool {
        let threshold = Duration::from_millis(self.settings.unsigned(Setting::BusyReplyThreshold));
        !threshold.is_zero() && script.begun.elapsed() >= threshold
    }

    /// Returns whether [`busy`](Self::busy) currently rejects any request.
    pub(in crate::server) fn answers_busy(&self) -> bool {
        let leads = |id| self.replicas().iter().any(|shard| shard.id() == id && shard.is_leader());
        self.counters.scripts.long().iter().any(|script| {
            self.is_past_threshold(script)
                && (self.cluster.is_none() || script.shard.is_some_and(|id| !script.is_logged || leads(id)))
        })
    }
}

/// Returns [`Invocation::user`] for a script that may flush: the user's name and client address, for the audit trail.
#[cold]
fn audited_caller(session: &Session) -> Vec<u8> {
    [session.user.name(), format!(" {}", session.client.peer).as_bytes()].concat()
}

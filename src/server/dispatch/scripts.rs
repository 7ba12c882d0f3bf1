//! Turns a request for a script into one that any replica can execute, and holds up clients while a script runs long.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use smallvec::SmallVec;

use super::dispatcher::{Dispatcher, Outcome};
use super::request::Request;
use super::transaction::{Queued, Transaction};
use crate::cluster::node::router::{Route, Router};
use crate::command::error::OUT_OF_MEMORY;
use crate::command::{CommandError, CommandSpec, Flags, Handler, ServerCommand, find, find_subcommand, split_keys};
use crate::level::Level;
use crate::script::{Invocation, Kind, Program, ScriptFlags};
use crate::server::Server;
use crate::server::connection::session::Session;
use crate::server::replies::busy_error;
use crate::settings::Setting;
use crate::types::number::parse_i64;

/// A call that is ready for its shard.
pub(super) struct Prepared {
    /// A script that only reads goes as the command with `_RO`.
    spec: &'static CommandSpec,
    program: Arc<Program>,
    invocation: Vec<u8>,
}

impl Prepared {
    /// The request for the shard.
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

/// What a script that runs long means for a command.
enum Busy {
    /// The command waits.
    Waits,
    /// It is refused.
    Refused(CommandError),
}

impl Dispatcher<'_> {
    /// Dispatches a request that runs a script.
    pub(super) fn script(&mut self, request: &mut Request<'_>) -> Outcome {
        let Request { spec, args, .. } = *request;
        if self.server.pause_concerns_request(spec, args) {
            return if request.batches.is_empty() { Outcome::Paused } else { Outcome::FlushFirst };
        }
        // Compiling may take long.
        self.release();
        match self.server.prepare_script((self.router, request.session), spec, args) {
            Ok(prepared) => {
                let outcome = self.route(&mut Request {
                    session: request.session,
                    batches: request.batches,
                    spec: prepared.spec,
                    args: &prepared.request(args),
                    out: request.out,
                });
                request.session.client.note_command(spec);
                outcome
            }
            Err(error) => self.refuse_in_turn(request, &error),
        }
    }

    /// Answers `None` unless a script that runs long is in the way of a request.
    #[inline]
    pub(super) fn hold_if_busy(&mut self, request: &mut Request<'_>) -> Option<Outcome> {
        let Request { spec, args, .. } = *request;
        if !self.server.counters.scripts.any_long() {
            return None;
        }
        Some(match self.server.busy(self.router, spec, args)? {
            _ if !request.batches.is_empty() => Outcome::FlushFirst,
            // Were SELECT refused, the commands behind it would use another database.
            Busy::Refused(error) if request.session.transaction.is_some() || !spec.flags.has(Flags::STATEFUL) => {
                self.release();
                let error = self.spoil_transaction(request.session, args[0], error);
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
            self.script_with_text(name, false).map_err(CommandError::Text)
        } else if kind.is_function() {
            self.known_scripts().libraries.function(name).cloned().ok_or(CommandError::Static("ERR Function not found"))
        } else {
            self.script_named(name).ok_or(CommandError::Static("NOSCRIPT No matching script. Please use EVAL."))
        }
    }

    /// Whether a pause holds a request up. It lets a script pass that has declared not to write.
    pub(super) fn pause_concerns_request(&self, spec: &CommandSpec, args: &[impl AsRef<[u8]>]) -> bool {
        let is_exempt = |kind: Kind| {
            !self.pause_concerns(kind.read_only().spec())
                && self.program(kind, args[1].as_ref()).is_ok_and(|program| program.flags.has(ScriptFlags::NO_WRITES))
        };
        self.pause_concerns(spec) && !(spec.flags.has(Flags::SCRIPT) && is_exempt(Kind::of(spec)))
    }

    /// Finds the script of a request, and decides what it may do.
    fn prepare_script(
        &self,
        (router, session): (&Router, &Session),
        spec: &'static CommandSpec,
        args: &[&[u8]],
    ) -> Result<Prepared, CommandError> {
        let kind = Kind::of(spec);
        let program = self.program(kind, args[1])?;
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
        let is_read_only = !spec.is_write() || has(ScriptFlags::NO_WRITES) || program.only_reads;
        let is_over_memory = !has(ScriptFlags::ALLOW_OOM) && self.lacks_memory_for(router, session, keys);
        if is_over_memory && declares_writes {
            return Err(CommandError::Static(OUT_OF_MEMORY));
        }
        let user = Some(&session.user).filter(|user| !user.permissions().is_unrestricted());
        let invocation = Invocation {
            kind,
            is_read_only,
            is_over_memory,
            may_debug: self.scripts.may_debug.load(Relaxed),
            // Clients that are redirected expect the rules of Redis Cluster.
            may_cross_slots: router.is_undivided() && !(self.cluster.is_some() && self.limits.redirects.load(Relaxed)),
            obeys_keyspace_limits: !has(ScriptFlags::ALLOW_OOM) && Level::INTEGRITY.is_in_force(),
            source: program.source.id,
            function: program.function,
            budget: self.scripts.budget(),
            user: user.map_or(b"", |user| user.name()),
            rules: user.map_or(b"", |user| user.permissions().rules_at(Level::in_force())),
            refusal: b"",
        };
        let spec = if is_read_only { kind.read_only().spec() } else { spec };
        Ok(Prepared { spec, invocation: invocation.encode(), program })
    }

    /// Whether a SET of one of the keys would be refused for lack of memory.
    fn lacks_memory_for(&self, router: &Router, session: &Session, keys: &[&[u8]]) -> bool {
        let set = find(b"SET").expect("it is in the table");
        let target = match router.route(set, &[b"SET", keys.first().copied().unwrap_or_default()]) {
            Route::One(position) => Some(router.target(position)),
            _ => None,
        };
        matches!(self.write_refusal(set, target), Some(CommandError::Static(OUT_OF_MEMORY)))
            || keys.iter().any(|key| self.counters.budget.refuses(set, session.db, &[b"SET", key, b""]))
    }

    /// Prepares the scripts of a transaction. Their texts are known while the result is kept.
    pub(super) fn prepare_scripts(&self, whose: (&Router, &Session), transaction: &mut Transaction) -> Vec<Prepared> {
        let mut all = Vec::new();
        for queued in &mut transaction.commands {
            if let Handler::Server(ServerCommand::Script) = queued.spec.handler
                && let [_, name, text] = queued.borrowed()[..]
                && name.eq_ignore_ascii_case(b"load")
            {
                // An EVALSHA behind it needs it now. The command answers in its turn.
                let _ = self.script_with_text(text, true);
            }
            if !queued.spec.flags.has(Flags::SCRIPT) {
                continue;
            }
            let sent = queued.borrowed();
            let invoked = match self.prepare_script(whose, queued.spec, &sent) {
                Ok(prepared) => {
                    // The transaction is planned already.
                    let prepared = Prepared { spec: queued.spec, ..prepared };
                    let invoked = Queued::new(queued.spec, &prepared.request(&sent));
                    all.push(prepared);
                    invoked
                }
                Err(error) => {
                    let (kind, text) = (Kind::of(queued.spec), error.to_string());
                    let refusal = Invocation { kind, refusal: text.as_bytes(), ..Invocation::default() }.encode();
                    Queued::new(queued.spec, &[&sent[..], &[&refusal]].concat())
                }
            };
            drop(sent);
            *queued = invoked;
        }
        all
    }

    /// What the scripts that run long mean for a command. A server alone is held up as a whole, as Redis is. In a cluster, the
    /// other shards go on, and so does a node that only follows the script's shard.
    #[cold]
    fn busy(&self, router: &Router, spec: &'static CommandSpec, args: &[&[u8]]) -> Option<Busy> {
        let flags = args.get(1).and_then(|name| find_subcommand(spec, name)).map_or(spec.flags, |it| it.flags);
        if flags.has(Flags::ALLOW_BUSY) {
            return None;
        }
        let script = self.counters.scripts.long().into_iter().find(|script| match spec.handler {
            _ if self.cluster.is_none() => true,
            Handler::Server(command) => !script.is_logged && command == ServerCommand::Ping,
            _ => matches!(router.route(spec, args), Route::One(at) if {
                router.target(at).local().is_some_and(|shard| shard.id() == script.shard && shard.is_leader())
            }),
        })?;
        let threshold = Duration::from_millis(self.settings.unsigned(Setting::BusyReplyThreshold));
        let is_late = !threshold.is_zero() && script.begun.elapsed() >= threshold;
        Some(if is_late { Busy::Refused(busy_error(script.is_function)) } else { Busy::Waits })
    }
}

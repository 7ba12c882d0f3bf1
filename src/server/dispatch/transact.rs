//! MULTI, EXEC, DISCARD, WATCH and UNWATCH, and the queueing of commands between MULTI and EXEC.
//!
//! The reads and writes of a transaction form one *block*. On one shard, a block is one batch in one log entry,
//! executed without releasing the shard's lock. A read-only block takes the read lock once and is not logged. If the
//! block writes, is the whole transaction, and nothing is watched, it normally joins the connection's batch, and is
//! pipelined like any write.
//!
//! The connection itself executes commands about the session or the process (PING, SELECT, CONFIG, INFO …), in order.
//! Those that precede the first read, write or message run before the block, all others after it. If keys are watched,
//! the block runs first, because it decides whether anything is executed. It also runs first if only SELECT, PING, ECHO
//! and messages precede it.
//!
//! - PUBLISH and SPUBLISH are normally included in a block that writes, and are sent where it commits. Otherwise they
//!   follow the block.
//! - MEMORY USAGE and searches count as reads.
//! - Scripts and functions are looked up as if the transaction's SCRIPT and FUNCTION commands had run in order.
//! - SELECT sets the database of the commands after it, as if all had run in order.

mod exec;
mod watch;

use super::dispatcher::{Dispatcher, Outcome, Timed, full};
use super::plan::{abort_because, refusal_in_block};
use super::request::Request;
use super::transaction::{Queued, selected};
use crate::clock;
use crate::command::error::OUT_OF_MEMORY;
use crate::command::{CommandError, CommandSpec, Flags, Group, Handler, ServerCommand, find_subcommand};
use crate::limits::TRANSACTION_MAX_BYTES;
use crate::resp::Reply;
use crate::server::connection::session::Session;

const NO_MULTI: CommandError = CommandError::Static("ERR Command not allowed inside a transaction");
const NESTED: CommandError = CommandError::Static("ERR MULTI calls can not be nested");
const LATE_WATCH: CommandError = CommandError::Static("ERR WATCH inside MULTI is not allowed");
const EXEC_ALONE: CommandError = CommandError::Static("ERR EXEC without MULTI");
const DISCARD_ALONE: CommandError = CommandError::Static("ERR DISCARD without MULTI");
const WRITE_AFTER_SEARCH: CommandError =
    CommandError::Static("ERR inside a transaction, no write can follow FT.DROPINDEX or a search that is not isolated");
const LATE_SCRIPT: CommandError =
    CommandError::Static("ERR inside a transaction, a script cannot search after a flush or a late change of indexes");
const TOO_LARGE: CommandError = CommandError::Static("ERR the transaction is too large");

/// Returns whether a command is executed immediately, instead of being queued, after MULTI.
pub(super) fn is_executed_at_once(spec: &CommandSpec) -> bool {
    use ServerCommand::{Discard, Exec, Multi, Quit, Reset, Watch};
    matches!(spec.handler, Handler::Server(Exec | Discard | Multi | Watch | Quit | Reset))
}

impl Dispatcher<'_> {
    /// Marks an open transaction as failed because a request is malformed or not allowed, and returns the error for the
    /// client. As in Redis, if that request is EXEC, the transaction is discarded at once.
    #[cold]
    pub(super) fn fail_transaction(&self, session: &mut Session, name: &[u8], error: CommandError) -> CommandError {
        if !name.eq_ignore_ascii_case(b"exec") {
            session.abort_transaction();
            return error;
        }
        session.take_transaction();
        session.unwatch(self.server);
        abort_because(&error)
    }

    /// Writes a reply without waiting for the pending batches. If there are any, the reply is held to keep the order.
    fn answer(request: &mut Request<'_>, write: impl FnOnce(&mut Reply<'_>)) -> Outcome {
        if request.batches.is_empty() {
            write(&mut request.out.reply(request.session.protocol));
            return Outcome::Done;
        }
        request.batches.hold(|held| write(&mut held.reply(request.session.protocol)));
        full(request.batches)
    }

    pub(super) fn queue(&mut self, request: &mut Request<'_>) -> Outcome {
        let Request { spec, args, .. } = *request;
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
            let db = transaction.selected.unwrap_or(request.session.db);
            let spec = if spec.group == Group::Search || spec.is_about_all_keys() {
                transaction.place_search(spec, db, !request.session.watches.lock().is_empty())
            } else {
                spec
            };
            transaction.commands.push(Queued::new(spec, db, args));
            request.session.note_transaction();
        }
        Self::answer(request, |reply| reply.simple("QUEUED"))
    }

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
            && self.server.may_search(spec, args)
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
        let policy = || self.policy(request.session, request.command());
        if self.server.redirects(request.session)
            && let Some(error) = self.redirection(request.session, policy(), spec, args)
        {
            return Some(error);
        }
        refusal_in_block(&self.mode(request.session), spec, args)
    }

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
}

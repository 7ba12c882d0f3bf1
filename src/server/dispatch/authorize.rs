//! Checks each request against its user's permissions, before it is executed or queued.
//!
//! The check runs on the client's node. Nodes trust the commands that they forward to each other.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::dispatcher::{Dispatcher, NO_AUTH, Outcome};
use super::request::Request;
use super::transaction::selected;
use crate::acl::{Context, Denial};
use crate::command::{CommandError, CommandSpec, Flags, Group, Handler, ServerCommand, keys_of};
use crate::server::Server;
use crate::server::connection::session::Session;
use crate::server::import::gaps::HALF_LOADED;
use crate::server::replies::{CANNOT_SERVE_TEXT, LOADING};

/// Returns whether a request reads or changes keys, messages or functions.
fn reaches_data(spec: &CommandSpec, args: &[&[u8]]) -> bool {
    use ServerCommand::{Cluster, Exec, Psync, Replicaof, Sync};
    match spec.handler {
        Handler::Read(_) | Handler::Write(_) | Handler::Server(Exec | Psync | Replicaof | Sync) => true,
        Handler::Server(Cluster) => args[1].eq_ignore_ascii_case(b"getkeysinslot"),
        Handler::Server(_) => {
            spec.flags.has(Flags::PUBSUB)
                || matches!(spec.group, Group::Scripting | Group::Search)
                || keys_of(spec, args).is_ok_and(|keys| !keys.is_empty())
        }
    }
}

/// Returns whether a request is rejected until a restore has finished.
fn needs_whole_data(spec: &CommandSpec, args: &[&[u8]]) -> bool {
    matches!(spec.handler, Handler::Server(ServerCommand::Save | ServerCommand::Bgsave))
        || (reaches_data(spec, args) && !spec.flags.has(Flags::PUBSUB))
}

/// Returns whether a request is rejected until a live import has loaded its full sync. Writes get READONLY instead.
fn needs_imported_data(spec: &CommandSpec, args: &[&[u8]]) -> bool {
    needs_whole_data(spec, args)
        && !spec.is_write()
        && !matches!(spec.handler, Handler::Server(ServerCommand::Replicaof))
}

impl Dispatcher<'_> {
    /// Returns `None` if the request may be executed or queued. For an unrestricted user this costs one relaxed load.
    #[inline]
    pub(super) fn authorize(&mut self, request: &mut Request<'_>) -> Option<Outcome> {
        let is_current = request.session.user_generation == self.server.acl.generation.load(Relaxed);
        if is_current && request.session.user.permissions().is_unrestricted() {
            return None;
        }
        self.authorize_by_rules(request)
    }

    #[inline(never)]
    fn authorize_by_rules(&mut self, request: &mut Request<'_>) -> Option<Outcome> {
        let Request { spec, args, .. } = *request;
        let is_unknown = |server: &Server| server.acl.shared.get().is_some_and(|shared| shared.is_unknown());
        // Check this before reloading the user, who would be stale if the cluster's users arrived between the two.
        let lacks_users = is_unknown(self.server) && !self.router.is_empty() && reaches_data(spec, args);
        let mut closed = None;
        if request.session.user_generation != self.server.acl.generation.load(Relaxed) {
            if let Some(outcome) = self.refresh_user(request) {
                return Some(outcome);
            }
            closed = self.server.restore_refusal(&request.session.client).filter(|_| needs_whole_data(spec, args));
            if needs_imported_data(spec, args) && self.server.is_loading_import() {
                closed = Some(HALF_LOADED);
            }
            if self.server.saves.is_loading.load(Relaxed) && !spec.is_served_while_loading() {
                closed = Some(LOADING);
            }
        }
        let is_admitted = spec.flags.has(Flags::NO_AUTH) || self.server.admits(&request.session.client);
        let error = match self.check(request.session, spec, args) {
            Ok(()) if is_admitted && !lacks_users && closed.is_none() => return None,
            _ if !request.batches.is_empty() => return Some(Outcome::FlushFirst),
            _ if lacks_users && !is_unknown(self.server) => return Some(Outcome::Paused),
            _ if lacks_users => CommandError::Static(CANNOT_SERVE_TEXT),
            Err(denial) if is_admitted => {
                let context = if request.session.transaction.is_some() { Context::Multi } else { Context::TopLevel };
                request.session.client.note_command(spec);
                self.server.log_denial(&request.session.client, request.session.user.name(), &denial, context);
                CommandError::Text(denial.error(request.session.user.name()))
            }
            _ => closed.filter(|_| is_admitted).map_or(NO_AUTH, CommandError::Static),
        };
        self.release();
        let error = self.fail_transaction(request.session, args[0], error);
        self.note_rejection(args);
        self.refuse(request.session, &error, request.out);
        Some(Outcome::Done)
    }

    /// Reloads the session's user. Returns an outcome if the request cannot proceed.
    fn refresh_user(&mut self, request: &mut Request<'_>) -> Option<Outcome> {
        self.release();
        let acl = &self.server.acl;
        let is_confirmed = acl.shared.get().is_none_or(|shared| shared.is_confirmed());
        if acl.is_awaited() {
            return Some(if request.batches.is_empty() { Outcome::Paused } else { Outcome::FlushFirst });
        }
        let users = acl.users.read();
        let Some(user) =
            users.get(request.session.user.name()).filter(|_| !request.session.client.login.lock().is_revoked)
        else {
            request.session.closing = request.batches.is_empty();
            return Some(if request.batches.is_empty() { Outcome::Done } else { Outcome::FlushFirst });
        };
        request.session.user = Arc::clone(user);
        request.session.authenticated = request.session.client.authenticated.load(Relaxed);
        if is_confirmed
            && !self.server.saves.is_loading.load(Relaxed)
            && !self.server.restore_concerns(&request.session.client)
        {
            request.session.user_generation = acl.generation.load(Relaxed);
        }
        None
    }

    /// Checks the user's permissions. For EXEC, checks all queued commands again.
    fn check(&self, session: &Session, spec: &CommandSpec, args: &[&[u8]]) -> Result<(), Denial> {
        let permissions = session.user.permissions();
        let Some(transaction) = &session.transaction else { return permissions.check(spec, session.db, args) };
        permissions.check(spec, transaction.selected.unwrap_or(session.db), args)?;
        if matches!(spec.handler, Handler::Server(ServerCommand::Exec)) && !transaction.aborted {
            let mut db = session.db;
            for queued in &transaction.commands {
                permissions.check(queued.spec, db, &queued.borrowed())?;
                if matches!(queued.spec.handler, Handler::Server(ServerCommand::Select)) {
                    db = selected(&queued.borrowed(), self.server.shared().databases).unwrap_or(db);
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_without_users_serves_operators_but_no_data() {
        let reaches = |line: &str| {
            let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            reaches_data(crate::command::find(args[0]).unwrap(), &args)
        };
        for line in ["get k", "migrate host 1 k 0 0", "function dump", "cluster getkeysinslot 0 1", "sync"] {
            assert!(reaches(line), "{line}");
        }
        assert!(!["ping", "auth word", "info", "cluster status"].into_iter().any(reaches));
    }
}

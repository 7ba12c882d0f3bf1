//! Chooses the read policy of a command.

use std::sync::atomic::Ordering::Relaxed;

use super::dispatcher::Dispatcher;
use super::request::Command;
use crate::command::keys_of;
use crate::server::connection::session::Session;
use crate::server::connection::tracking::is_tracked_script;
use crate::types::ReadPolicy;

impl Dispatcher<'_> {
    /// The policy under which a command is executed.
    #[inline(always)]
    pub(super) fn policy(&self, session: &Session, command @ (spec, _, args): Command<'_>) -> ReadPolicy {
        if self.server.cluster.is_none() {
            return ReadPolicy::Lease;
        }
        let policy = self.chosen_policy(session, command);
        // Only the leader can report a script's reads in order with the changes.
        let needs_leader = session.tracker.is_some() && is_tracked_script(spec, args);
        if needs_leader { policy.stricter(ReadPolicy::Lease) } else { policy }
    }

    /// The policy by which a client chooses a node: the connection's, else the strictest of the keyspaces', else the node's.
    #[inline(always)]
    pub(super) fn chosen_policy(&self, session: &Session, command @ (spec, ..): Command<'_>) -> ReadPolicy {
        let policy = match session.read_policy {
            _ if spec.is_write() => return ReadPolicy::Lease,
            Some(chosen) => chosen,
            None if self.server.rules.has_read_policies() => self.policy_of_keys(command),
            None => self.server.read_policy(),
        };
        // EXEC relies on the reads after WATCH. A stale value in a client's cache would never be invalidated.
        let is_watching = session.client.watched_keys.load(Relaxed) > 0;
        if is_watching || session.tracker.is_some() { policy.stricter(ReadPolicy::Follower) } else { policy }
    }

    fn policy_of_keys(&self, (spec, db, args): Command<'_>) -> ReadPolicy {
        let default = self.server.read_policy();
        let keys = keys_of(spec, args).unwrap_or_default();
        let of_key = |index: usize| {
            self.server.rules.rule_for(db, args[index]).and_then(|rule| rule.read_policy).unwrap_or(default)
        };
        keys.iter().map(|&(index, _)| of_key(index)).reduce(ReadPolicy::stricter).unwrap_or(default)
    }
}

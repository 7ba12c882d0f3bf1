//! Chooses the read policy of a command.

use std::sync::atomic::Ordering::Relaxed;

use super::dispatcher::Dispatcher;
use super::request::Command;
use crate::command::keys_of;
use crate::server::Server;
use crate::server::connection::session::Session;
use crate::server::connection::tracking::is_tracked_script;
use crate::types::{Db, ReadPolicy};

impl Dispatcher<'_> {
    #[inline(always)]
    pub(super) fn policy(&self, session: &Session, command @ (spec, _, args): Command<'_>) -> ReadPolicy {
        if self.server.cluster.is_none() {
            return ReadPolicy::Lease;
        }
        let policy = self.chosen_policy(session, command);
        // A tracking client's script runs at the leader, which must learn the keys read before it sends invalidations.
        let needs_leader = session.tracker.is_some() && is_tracked_script(spec, args);
        if needs_leader { policy.stricter(ReadPolicy::Lease) } else { policy }
    }

    /// Returns the connection's read policy, or else the strictest of the keys' keyspaces, or else the node's.
    /// Makes it stricter where a write, WATCH or client-side caching requires.
    #[inline(always)]
    pub(super) fn chosen_policy(&self, session: &Session, command @ (spec, ..): Command<'_>) -> ReadPolicy {
        let policy = match session.read_policy {
            Some(chosen) => chosen,
            None if self.server.rules.has_read_policies() => self.policy_of_keys(session, command),
            None => self.server.read_policy(),
        };
        // A write that changes nothing may skip the log, but only on the leader.
        if spec.is_write() {
            return policy.stricter(ReadPolicy::Lease);
        }
        // No stale reads: EXEC relies on the reads after WATCH, and a stale cached value would never be invalidated.
        let is_watching = session.client.watched_keys.load(Relaxed) > 0;
        if is_watching || session.tracker.is_some() { policy.linearizable() } else { policy }
    }

    fn policy_of_keys(&self, session: &Session, (spec, db, args): Command<'_>) -> ReadPolicy {
        let keys = keys_of(spec, args).unwrap_or_default();
        self.server.policy_for(session, db, keys.iter().map(|&(index, _)| args[index]))
    }
}

impl Server {
    pub(in crate::server) fn policy_for<'k>(
        &self,
        session: &Session,
        db: Db,
        keys: impl IntoIterator<Item = &'k [u8]>,
    ) -> ReadPolicy {
        let default = self.read_policy();
        let of_key = |key| self.rules.rule_for(db, key).and_then(|rule| rule.read_policy).unwrap_or(default);
        session.read_policy.or_else(|| keys.into_iter().map(of_key).reduce(ReadPolicy::stricter)).unwrap_or(default)
    }
}

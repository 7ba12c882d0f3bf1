//! Delays FLUSHALL, FLUSHDB and SWAPDB until the backup has a restore point (a *mark*) for the state before them.
//!
//! The request is suspended as in a client pause, and dispatched again after the mark. Scripts get no such mark,
//! because their commands are not known until the replicas execute them.

use super::dispatcher::{Dispatcher, Outcome};
use super::request::Request;
use crate::command::{CommandSpec, Replacement};
use crate::level::Level;
use crate::server::Server;
use crate::server::access::audit;
use crate::server::connection::session::{FlushMark, Session};

const USER_MAX_CHARS: usize = 128;

impl Dispatcher<'_> {
    /// Returns `None` if the command, or the EXEC of the open transaction, may proceed.
    pub(super) fn await_flush_mark(&self, request: &mut Request<'_>) -> Option<Outcome> {
        let backups = self.server.backups.get()?;
        // Without cross-shard transactions, a cluster with several shards rejects SWAPDB.
        let is_atomic = self.mode(request.session).crosses_shards() && Level::LONG_TRANSACTIONS.is_in_force();
        let swaps = |spec: &CommandSpec| {
            spec.is_swap() && (is_atomic || self.server.cluster.is_none() || self.router.len() == 1)
        };
        let may_run = |spec: &'static CommandSpec| spec.is_flush() || swaps(spec);
        // A mark for an invalid command would hide the last real flush from `restore --before-flush`.
        let (db, databases) = (request.session.db, self.server.shared().databases);
        let is_valid = |spec, args: &[&[u8]]| Replacement::of((spec, db, args), databases).is_some();
        let spec = match &request.session.transaction {
            Some(open) => open.commands.iter().find(|it| may_run(it.spec) && is_valid(it.spec, &it.borrowed()))?.spec,
            None => Some(request.spec).filter(|&spec| may_run(spec) && is_valid(spec, request.args))?,
        };
        if matches!(request.session.flush_mark, FlushMark::Tried) || !backups.marks_flushes() {
            return None;
        }
        // The mark must include the earlier commands of the pipeline.
        if !request.batches.is_empty() {
            return Some(Outcome::FlushFirst);
        }
        request.session.flush_mark = FlushMark::Wanted(spec);
        Some(Outcome::Paused)
    }
}

impl Server {
    /// Adds a request that replaces whole databases to the audit trail.
    #[cold]
    pub(super) fn audit_flush(&self, session: &Session, spec: &CommandSpec, args: &[&[u8]]) {
        let is_valid = Replacement::of((spec, session.db, args), self.shared().databases).is_some();
        let entry = audit::Entry::new(audit::Event::Flush, session.user.name(), &session.client.peer, args);
        self.audit.log(&entry, if is_valid { audit::Outcome::Submitted } else { audit::Outcome::Failed });
    }

    /// Creates the backup's restore point for which a session's flush or swap is waiting.
    pub(in crate::server) async fn mark_before_flush(&self, session: &mut Session, spec: &CommandSpec) {
        session.flush_mark = FlushMark::Tried;
        let user = String::from_utf8_lossy(session.user.name()).chars().take(USER_MAX_CHARS).collect();
        if let Some(backups) = self.backups.get() {
            backups.mark_before_flush(spec.name, user, self.redirects(session)).await;
        }
    }
}

//! Delays FLUSHALL, FLUSHDB and SWAPDB until the backup has a restore point (a *mark*) for the state before them.
//!
//! The request is suspended as in a client pause, and dispatched again after the mark. A script's commands are not
//! known until the replicas execute them, so it gets a mark if its text or its arguments name a flush.

use std::sync::atomic::Ordering::Relaxed;

use super::dispatcher::{Dispatcher, Outcome};
use super::request::Request;
use crate::command::{CommandSpec, Flags, Replacement};
use crate::level::Level;
use crate::server::Server;
use crate::server::access::audit;
use crate::server::connection::session::{FlushMark, Session};

impl Dispatcher<'_> {
    /// Returns `None` if the command, or the EXEC of the open transaction, may proceed.
    pub(super) fn await_flush_mark(&self, request: &mut Request<'_>) -> Option<Outcome> {
        let backups = self.server.backups.get()?;
        // A cluster with several shards rejects the SWAPDB of a redirected client.
        let is_atomic = self.mode(request.session).crosses_shards();
        let swaps = |spec: &CommandSpec| {
            spec.is_swap() && (is_atomic || self.server.cluster.is_none() || self.router.len() == 1)
        };
        let may_run = |spec: &'static CommandSpec| spec.is_flush() || swaps(spec);
        // A mark for an invalid command would hide the last real flush from `restore --before-flush`.
        let (db, databases) = (request.session.db, self.server.shared().databases);
        let is_valid = |spec, args: &[&[u8]]| Replacement::of((spec, db, args), databases).is_some();
        let flushes = |spec, args: &[&[u8]]| {
            may_run(spec) && is_valid(spec, args) && self.server.refusal_without_keys(spec, None).is_none()
        };
        let may_flush =
            |spec, args: &[&[u8]]| Level::RECORDED_FLUSHES.is_in_force() && self.server.may_flush(spec, args);
        let spec = match &request.session.transaction {
            Some(open) => {
                let command = open.commands.iter().find(|it| may_run(it.spec) && flushes(it.spec, &it.borrowed()));
                command.or_else(|| open.scripts().find(|it| may_flush(it.spec, &it.borrowed())))?.spec
            }
            None => Some(request.spec).filter(|&spec| flushes(spec, request.args) || may_flush(spec, request.args))?,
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

impl Session {
    pub(in crate::server) fn has_watches(&self) -> bool {
        self.client.watched_keys.load(Relaxed) > 0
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

    /// Creates the backup's restore point for which a session's flush, swap or script is waiting.
    pub(in crate::server) async fn mark_before_flush(&self, session: &mut Session, spec: &CommandSpec) {
        session.flush_mark = FlushMark::Tried;
        let Some(backups) = self.backups.get() else { return };
        let may_abort = session.transaction.is_some() && session.has_watches() && Level::RECORDED_FLUSHES.is_in_force();
        if spec.flags.has(Flags::SCRIPT) || may_abort {
            backups.reserve_flush_mark(spec.name, session.user.name(), session.client.peer.to_string()).await;
        } else {
            backups.mark_before_flush(spec.name, session.user.name(), self.redirects(session)).await;
        }
    }
}

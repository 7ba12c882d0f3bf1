//! Checks whether a planned request may run now.

use super::dispatcher::{Dispatcher, Outcome};
use super::plan::{self, Place, Plan, Routed, positions_of};
use super::request::{Command, Request};
use crate::command::{CommandError, Handler};
use crate::types::ReadPolicy;

/// A read for a shard that prefetches from disk joins that shard's batch only while fewer reads and heavy writes than
/// this are pending. A batch builds all its replies at once, so the output buffer's backpressure cannot limit them.
const PREFETCHED_READS_MAX: usize = 32;

impl Dispatcher<'_> {
    /// Returns `None` if the plan may be executed now. Inlined, so that only the checks for the caller's plan remain.
    #[inline(always)]
    pub(super) fn admit(&self, request: &mut Request<'_>, plan: &Plan<'_>, policy: ReadPolicy) -> Option<Outcome> {
        let Request { spec, args, .. } = *request;
        if self.may_overtake_waiter(request) || !(request.batches.is_empty() || self.may_join(request, plan)) {
            return Some(Outcome::FlushFirst);
        }
        if self.server.redirects(request.session) {
            // A tracking client's script must run at the leader. That needs a redirect only for a transaction: this
            // node can forward a batch, but drives transactions only on the slots that it leads.
            let is_driven = matches!(plan, Plan::Transaction | Plan::Alone(Place::Driver));
            let policy = if is_driven { policy } else { self.chosen_policy(request.session, request.command()) };
            if let Some(error) = self.redirection(request.session, policy, spec, args) {
                return Some(self.refuse_in_turn(request, &error));
            }
        }
        if !matches!(spec.handler, Handler::Write(_)) {
            return None;
        }
        if spec.keys.is_empty()
            && let Some(outcome) = self.await_flush_mark(request)
        {
            return Some(outcome);
        }
        let write = request.command();
        let error = match *plan {
            Plan::Shard(Routed { position, .. }) => self.write_refusal(write, Place::Shard(position)),
            Plan::Alone(place) | Plan::Wait(_, place) => self.write_refusal(write, place),
            Plan::Transaction | Plan::ReadTogether(_) => self.write_refusal(write, Place::Driver),
            Plan::Scatter(_) => self.refusal_of_shards(write),
            Plan::AllKeys(_) => {
                self.router.targets().iter().find_map(|it| self.server.refusal_without_keys(spec, Some(it)))
            }
            Plan::Refuse(_) => None,
        }?;
        Some(self.refuse_in_turn(request, &error))
    }

    #[inline(always)]
    fn may_join(&self, request: &Request<'_>, plan: &Plan<'_>) -> bool {
        let Request { spec, args, .. } = *request;
        let is_prefetch_full = request.batches.heavy() >= PREFETCHED_READS_MAX
            && matches!(*plan, Plan::Shard(routed) if !spec.is_write() && self.prefetches(routed.position));
        let heavy_max = if is_prefetch_full { 0 } else { request.session.batch_heavy_max };
        let keeps_order = || self.mode(request.session).keeps_order();
        plan::may_join(&*request.batches, plan, (spec, args.len()), heavy_max, keeps_order)
    }

    /// Returns the error for a write that lacks memory or disk space, or that an import or a backup's fence forbids.
    #[inline(always)]
    pub(super) fn write_refusal(&self, write: Command<'_>, place: Place) -> Option<CommandError> {
        match place {
            Place::Shard(position) => self.server.write_refusal(write, Some(self.router.target(position))),
            Place::Driver => self.refusal_of_shards(write).or_else(|| self.server.write_refusal(write, None)),
        }
    }

    fn refusal_of_shards(&self, write @ (spec, _, args): Command<'_>) -> Option<CommandError> {
        let positions = positions_of(self.router, spec, args);
        positions.iter().find_map(|&at| self.server.write_refusal(write, Some(self.router.target(at))))
    }

    /// Replies with an error, or returns `FlushFirst` if earlier commands have no replies yet.
    #[cold]
    pub(super) fn refuse_in_turn(&self, request: &mut Request<'_>, error: &CommandError) -> Outcome {
        if !request.batches.is_empty() {
            return Outcome::FlushFirst;
        }
        self.note_rejection(request.args);
        self.refuse(request.session, error, request.out);
        Outcome::Done
    }
}

//! Plans a command or a script, admits it, and passes it to the executor of its [`Plan`].

mod all_slots;
mod alone;
mod batch;
pub(super) mod scatter;

use super::dispatcher::{Dispatcher, Outcome};
use super::plan::{self, Footprint, Plan, Reach};
use super::request::{Command, Request};
use crate::command::CommandError;
use crate::server::connection::session::Session;
use crate::shard::Space;

impl Dispatcher<'_> {
    /// Executes a read or a write. The fast path for single-key commands is always inlined.
    #[inline(always)]
    pub(super) fn execute(&mut self, request: &mut Request<'_>) -> Outcome {
        let Some(routed) = plan::one_key(self.router, request.spec, || request.first_slot()) else {
            return self.plan_and_execute(request, Reach::Declared);
        };
        let policy = self.policy(request.session, request.command());
        match self.admit(request, &Plan::Shard(routed), policy) {
            Some(outcome) => outcome,
            None => self.execute_on_shard(request, routed, policy),
        }
    }

    #[inline(never)]
    pub(super) fn plan_and_execute(&mut self, request: &mut Request<'_>, reach: Reach) -> Outcome {
        let footprint = Footprint { reach, ..self.footprint(request.session, request.command()) };
        let policy = self.policy(request.session, request.command());
        let plan = plan::command(&self.mode(request.session), &footprint, policy);
        if let Some(outcome) = self.admit(request, &plan, policy) {
            return outcome;
        }
        match plan {
            Plan::Shard(routed) => self.execute_on_shard(request, routed, policy),
            Plan::Transaction => self.add_to_transaction(request, policy),
            Plan::ReadTogether(split) => {
                self.read_together(request, *split).unwrap_or_else(|| self.add_to_transaction(request, policy))
            }
            Plan::Scatter(split) => self.scatter(request, &split, policy),
            Plan::Alone(place) => self.execute_alone(request, place, policy),
            Plan::AllKeys(isolation) => self.execute_on_all_slots(request, isolation, policy),
            Plan::Wait(waiting, place) => self.wait(request, waiting, place, policy),
            Plan::Refuse(text) => self.refuse_in_turn(request, &CommandError::Static(text)),
        }
    }

    #[inline]
    pub(super) fn footprint<'a>(&self, session: &Session, (spec, db, args): Command<'a>) -> Footprint<'a> {
        // Locks are logged, so a full disk rules them out: repeated KEYS would use up the disk's reserve. A flush takes
        // them only while the reserve has room, because it must work without. SWAPDB always needs locks.
        let lacks_room =
            |space: &Space| space.is_full() && !spec.is_swap() && !(spec.is_flush() && space.takes_locks());
        let (is_wide, may_write) = (spec.is_about_all_keys(), spec.is_write() || session.transaction.is_some());
        Footprint {
            spec,
            args,
            reach: Reach::Declared,
            spans_engines: may_write && self.server.spans_engines(spec, db, args),
            drops_indexes: is_wide && self.server.drops_indexes((spec, db, args)),
            lacks_room_for_locks: is_wide && self.router.shards().any(|shard| lacks_room(&shard.space)),
        }
    }
}

//! The dispatcher's way into [`all_keys`](super::all_keys).

use super::all_keys::AllKeys;
use super::dispatcher::{Dispatcher, Outcome, Timed};
use super::request::Request;
use crate::clock;
use crate::cluster::node::router::Args;
use crate::command::{CommandSpec, Shards};
use crate::level::Level;
use crate::runtime;
use crate::server::connection::session::Session;
use crate::server::replies::LateReply;
use crate::shard::ExecuteOptions;
use crate::types::{SLOT_COUNT, Slot, SlotSet};

const CUT_OFF: &str = "ERR outcome unknown: the server failed while the command was in flight; see its log";

impl Dispatcher<'_> {
    /// Whether a command about all keys is divided by slots. Until slots can migrate, the log has no scopes for a write.
    #[inline]
    pub(super) fn needs_scopes(&self, writes: bool, redirects: bool) -> bool {
        let reads_parts = !writes && (redirects || !self.router.is_undivided());
        (reads_parts || self.server.may_migrate_slots()) && !self.router.is_empty()
    }

    /// Executes such a command, behind all that came before it.
    #[cold]
    pub(super) fn execute_in_scopes(&mut self, request: &mut Request<'_>) -> Outcome {
        let Request { spec, args, .. } = *request;
        if !request.batches.is_empty() {
            return Outcome::FlushFirst;
        }
        let refusal =
            || self.router.targets().iter().find_map(|target| self.server.refusal_without_keys(spec, Some(target)));
        if let Some(error) = spec.is_write().then(refusal).flatten() {
            return self.refuse_in_turn(request, &error);
        }
        self.begin(request);
        self.release();
        let timed = Timed { spec, started: clock::instant(), server: self.server, client: &request.session.client };
        let options = ExecuteOptions { policy: self.policy(request), ..request.session.options() };
        let command = AllKeys::new(self.server, request.session.client.mailbox.sibling(), request.session.db, options);
        let slots = self.slots_concerned(request.session, spec);
        let kept: Vec<Vec<u8>> = args.iter().map(|arg| arg.to_vec()).collect();
        let drops_indexes = self.server.drops_indexes(request.as_write());
        let is_atomic = self.locks_all_slots(request, options.policy);
        let executing = Box::pin(async move {
            let args: Args<'_> = kept.iter().map(Vec::as_slice).collect();
            match spec.shards {
                _ if drops_indexes => command.flush_with_indexes(spec, &args, is_atomic).await,
                Shards::All(combine) if is_atomic && !spec.is_write() && Level::FAILOVER.is_in_force() => {
                    command.validated((spec, combine), &args).await
                }
                Shards::All(combine) => command.combined((spec, combine), &args, slots).await,
                Shards::InTurn => command.scan(spec, &args, slots).await,
                _ => command.random_key(spec, &args, slots).await,
            }
        });
        if !spec.is_write() {
            return timed.until_the_end(args, executing);
        }
        // A write goes on if its client leaves. The shards count its parts.
        let executing = runtime::spawn(executing);
        Outcome::Wait(Box::pin(async move {
            executing.await.unwrap_or_else(|_| LateReply::error(CUT_OFF, options.protocol))
        }))
    }

    /// All slots; for a read of a client that asks every node, those of this node.
    fn slots_concerned(&self, session: &Session, spec: &CommandSpec) -> SlotSet {
        if spec.is_write() || !self.server.redirects(session) {
            return SlotSet::all();
        }
        let (targets, own) = (self.router.targets().iter(), self.server.own_shards());
        let leads: Vec<bool> = targets.map(|target| own.binary_search(&target.id()).is_ok()).collect();
        (0..SLOT_COUNT).map(Slot).filter(|&slot| leads[self.router.position_of(slot)]).collect()
    }
}

//! Starts a command on [all keys](crate::server::dispatch::all_keys).

use crate::cluster::node::router::Args;
use crate::command::{CommandSpec, Shards};
use crate::runtime;
use crate::server::connection::session::Session;
use crate::server::dispatch::all_keys::AllKeys;
use crate::server::dispatch::dispatcher::{Dispatcher, Outcome};
use crate::server::dispatch::plan::{Isolation, is_atomic_across_shards};
use crate::server::dispatch::request::Request;
use crate::server::replies::LateReply;
use crate::shard::ExecuteOptions;
use crate::types::{ReadPolicy, SLOT_COUNT, Slot, SlotSet};

const TASK_FAILED_ERROR: &str = "ERR outcome unknown: the server failed while the command was in flight; see its log";

impl Dispatcher<'_> {
    #[cold]
    pub(super) fn execute_on_all_slots(
        &mut self,
        request: &Request<'_>,
        isolation: Isolation,
        policy: ReadPolicy,
    ) -> Outcome {
        let Request { spec, args, .. } = *request;
        self.begin_unlocked(request);
        let options = ExecuteOptions { policy, ..request.session.options() };
        let command = AllKeys::new(self.server, request.session.client.mailbox.sibling(), request.session.db, options);
        let slots = self.slots_concerned(request.session, spec);
        let kept: Vec<Vec<u8>> = args.iter().map(|arg| arg.to_vec()).collect();
        let drops_indexes = self.server.drops_indexes(request.command());
        let is_atomic = isolation != Isolation::PerShard
            || (self.router.len() == 1 && is_atomic_across_shards(&self.mode(request.session), spec, policy));
        let executing = Box::pin(async move {
            let args: Args<'_> = kept.iter().map(Vec::as_slice).collect();
            let reply = match spec.shards {
                Shards::All(combine) if is_atomic => command.atomic((spec, combine), &args).await,
                Shards::All(combine) => command.combined((spec, combine), &args, slots).await,
                Shards::InTurn => command.scan(spec, &args, slots).await,
                _ => command.random_key(spec, &args, slots).await,
            };
            if drops_indexes { command.drop_indexes(reply).await } else { reply }
        });
        if !spec.is_write() {
            return self.timed(request).record_on_completion(args, executing);
        }
        // A write continues even if its client disconnects. The shards or the driver count it.
        let executing = runtime::spawn(executing);
        Outcome::Wait(Box::pin(async move {
            executing.await.unwrap_or_else(|_| LateReply::error(TASK_FAILED_ERROR, options.protocol))
        }))
    }

    /// Returns all slots, or only this node's for a read by a redirected client, which queries every node itself.
    fn slots_concerned(&self, session: &Session, spec: &CommandSpec) -> SlotSet {
        if spec.is_write() || !self.server.redirects(session) {
            return SlotSet::all();
        }
        let (targets, own) = (self.router.targets().iter(), self.server.own_shards());
        let leads: Vec<bool> = targets.map(|target| own.binary_search(&target.id()).is_ok()).collect();
        (0..SLOT_COUNT).map(Slot).filter(|&slot| leads[self.router.position_of(slot)]).collect()
    }
}

//! Ends a pipeline's batch behind a push for which a client with keys in several slots may wait.
//!
//! The leader lets that client pop before the next batch.

use crate::command::{Access, CommandSpec, Flags, Group, keys_of};
use crate::server::dispatch::dispatcher::Dispatcher;
use crate::server::dispatch::request::Request;
use crate::shard::sees_elements;
use crate::types::slot::slot_of;

fn may_add_elements(spec: &CommandSpec) -> bool {
    match spec.group {
        Group::List | Group::SortedSet | Group::Geo | Group::Generic => {
            spec.flags.has(Flags::DENYOOM) || matches!(spec.name, "RENAME" | "RENAMENX" | "MOVE")
        }
        Group::Stream => spec.name == "XADD",
        _ => spec.flags.has(Flags::SCRIPT) && spec.is_write(),
    }
}

impl Dispatcher<'_> {
    /// Whether a command, or the block of an EXEC, must wait for the pending batches. If not, its own pushes are noted.
    #[inline]
    pub(in crate::server::dispatch) fn may_overtake_waiter(&self, request: &mut Request<'_>) -> bool {
        self.server.counters.awaited.any(self.now) && self.follows_push(request)
    }

    #[inline(never)]
    fn follows_push(&self, request: &mut Request<'_>) -> bool {
        let (mut follows, mut pushes, pushed) = (false, Vec::new(), &request.batches.pushed);
        let mut examine = |spec: &CommandSpec, args: &[&[u8]]| {
            let may_use_any_key = spec.flags.has(Flags::SCRIPT) || spec.is_about_all_keys();
            follows |= may_use_any_key && !pushed.is_empty();
            let sees = !pushed.is_empty() && (sees_elements(spec) || spec.waits.is_some());
            let adds = may_add_elements(spec);
            if !sees && !adds {
                return;
            }
            for (at, access) in keys_of(spec, args).unwrap_or_default() {
                let (slot, is_source) = (slot_of(args[at]), matches!(access, Access::Read | Access::Take));
                follows |= sees && pushed.contains(&slot);
                if adds && !is_source && self.server.counters.awaited.has(slot, self.now) {
                    pushes.push(slot);
                }
            }
        };
        match &request.session.transaction {
            Some(block) => block.commands.iter().for_each(|queued| examine(queued.spec, &queued.borrowed())),
            None => examine(request.spec, request.args),
        }
        if follows && !request.batches.is_empty() && self.server.keeps_order(request.session) {
            return true;
        }
        request.batches.pushed.extend(pushes);
        false
    }
}

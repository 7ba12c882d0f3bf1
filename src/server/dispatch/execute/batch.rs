//! Executes a read on this node's replica, or adds a command to the connection's pending batches.

use std::sync::Arc;

use crate::command::{CommandSpec, Growth, Handler, slot_of_only_key};
use crate::limits::BATCH_GROWTH_MAX_BYTES;
use crate::server::dispatch::dispatcher::{Dispatcher, Outcome, full};
use crate::server::dispatch::pending::PendingBatches;
use crate::server::dispatch::plan::{Place, Routed};
use crate::server::dispatch::request::Request;
use crate::shard::{Shard, sees_elements, serves_keys};
use crate::storage::store::Store;
use crate::types::ReadPolicy;

impl Dispatcher<'_> {
    #[inline(always)]
    pub(super) fn execute_on_shard(
        &mut self,
        request: &mut Request<'_>,
        routed: Routed,
        policy: ReadPolicy,
    ) -> Outcome {
        let (spec, args, position) = (request.spec, request.args, routed.position);
        if matches!(spec.handler, Handler::Write(_)) {
            // A router with one shard yields no slot. Compute it here, or the shard would parse the command again.
            let needs_slot = routed.slot.is_none() && self.server.cluster.is_some();
            let slot = if needs_slot { slot_of_only_key(spec, args) } else { routed.slot };
            self.begin_unlocked(request);
            request.batches.push(Routed { position, slot }, spec, request.session.db, args);
            if policy == ReadPolicy::ReadIndex {
                request.batches.demand(position, policy);
            }
            return if self.may_use_up_memory(request.batches, spec, args) {
                Outcome::Submit
            } else {
                full(request.batches)
            };
        }
        let follows_batch = !request.batches.is_empty()
            && (request.batches.concern(position) || self.mode(request.session).keeps_order());
        let reads_here = !follows_batch && self.may_read(request, routed, policy);
        self.begin(request);
        let read = (spec, args, request.known);
        if reads_here && request.batches.is_empty() {
            if let Some(outcome) = self.read(request.session, position, read, request.out) {
                return outcome;
            }
        } else if reads_here
            // If the read finds an expired key, a later sweep removes the key.
            && request.batches.hold(|held| self.read(request.session, position, read, held)).is_some()
        {
            return full(request.batches);
        }
        self.release();
        request.batches.push(routed, spec, request.session.db, args);
        request.batches.demand(position, policy);
        full(request.batches)
    }

    pub(super) fn add_to_transaction(&mut self, request: &mut Request<'_>, policy: ReadPolicy) -> Outcome {
        let Request { spec, args, .. } = *request;
        self.begin_unlocked(request);
        request.batches.push_for(Place::Driver, spec, request.session.db, args).demand(policy);
        // A command on all keys blocks all other clients, so end the batch to let them run.
        let ends_batch = spec.is_about_all_keys() || self.may_use_up_memory(request.batches, spec, args);
        if ends_batch { Outcome::Submit } else { full(request.batches) }
    }

    #[inline]
    pub(in crate::server::dispatch) fn prefetches(&self, position: usize) -> bool {
        self.router.target(position).local().is_some_and(|shard| shard.reads.prefetches_rows())
    }

    /// Returns whether a read can run on this node's replica without waiting. If so, the store stays locked.
    #[inline(always)]
    fn may_read(&mut self, request: &Request<'_>, Routed { position, slot }: Routed, policy: ReadPolicy) -> bool {
        // A read that may need the disk goes into a batch, which can wait without holding a thread or a lock.
        if policy != ReadPolicy::Lease || (self.prefetches(position) && !request.spec.keys.is_empty()) {
            return false;
        }
        let Request { spec, args, .. } = *request;
        let is_claimed = |shard: &Arc<Shard>| shard.events.blocked().has_claim_on(spec, request.session.db, args);
        if sees_elements(spec) && self.router.target(position).local().is_some_and(is_claimed) {
            return false;
        }
        self.lock(position);
        let serves =
            |store: &Store| slot.map_or_else(|| serves_keys(store, spec, args, false), |slot| store.serves(slot));
        self.store.as_ref().is_some_and(|(_, store)| store.serves_all() || serves(store))
    }

    /// Adds up the memory that a write may allocate, and returns whether the batches could far exceed `maxmemory`. They
    /// must be submitted then, because a logged write cannot be rejected.
    #[inline(always)]
    pub(in crate::server::dispatch) fn may_use_up_memory(
        &self,
        batches: &mut PendingBatches,
        spec: &CommandSpec,
        args: &[&[u8]],
    ) -> bool {
        // The shard's leader may have a memory limit even if this node has none.
        !matches!(spec.growth, Growth::Arguments)
            && (self.server.counters.budget.is_active() || self.server.cluster.is_some())
            && batches.add_growth(spec.growth.bytes(args)) >= BATCH_GROWTH_MAX_BYTES
    }
}

//! Decides which requests of a pipeline are executed together, and in which order.

use super::commands::Plan;
use super::mode::{Place, Routed};
use crate::command::{CommandSpec, Flags, Handler};
use crate::shard::is_heavy;
use crate::types::ReadPolicy;

/// So many batches in a row take hardly longer than a transaction, and half as many log entries.
const SERIAL_BATCHES_MAX: usize = 3;

/// The planner's view of a connection's pending batches.
pub trait Pipeline {
    /// The limits on further requests.
    fn barrier(&self) -> &Barrier;
    /// The number of [heavy](is_heavy) commands.
    fn heavy(&self) -> usize;
    /// Whether the shard at a position has a batch.
    fn concern(&self, position: usize) -> bool;
    /// Whether a shard may hand a request back.
    fn may_be_handed_back(&self) -> bool;
    /// The batch of each request, numbered by first use. `None` if no client could observe the order of the batches.
    fn visible_order(&self) -> Option<Vec<usize>>;
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Places {
    #[default]
    AnyShard,
    Only(Place),
    None,
}

impl Places {
    #[inline]
    fn contains(self, place: Place) -> bool {
        self == Self::Only(place) || (self == Self::AnyShard && place != Place::Driver)
    }

    fn narrow(&mut self, place: Place) {
        *self = if *self == Self::AnyShard || self.contains(place) { Self::Only(place) } else { Self::None };
    }
}

/// The requests that may follow the pending ones. The driver runs last, so no request may pass one that it could get.
#[derive(Clone, Copy, Default)]
pub struct Barrier {
    commands: Places,
    scripts: Places,
    stops_writes: bool,
}

impl Barrier {
    /// Stops requests for all other places.
    pub fn stop_requests_except(&mut self, place: Place) {
        self.commands.narrow(place);
        self.scripts.narrow(place);
    }

    /// Stops commands for all other places. Scripts pass, so that a pipeline of scripts takes one round.
    pub fn stop_commands_except(&mut self, place: Place) {
        self.commands.narrow(place);
    }

    /// Stops writes to shards.
    pub fn stop_writes(&mut self) {
        self.stops_writes = true;
    }

    #[inline]
    pub(super) fn admits(&self, place: Place, is_script: bool, writes: bool) -> bool {
        (self.commands.contains(place) || (is_script && self.scripts.contains(place)))
            && !(writes && self.stops_writes && place != Place::Driver)
    }
}

/// Whether a command may be added while others are pending. At most `heavy_max` [heavy](is_heavy) commands share a round.
#[inline(always)]
pub fn may_join(
    pending: &impl Pipeline,
    plan: &Plan<'_>,
    (spec, arg_count, policy): (&CommandSpec, usize, ReadPolicy),
    heavy_max: usize,
    keeps_order: impl Fn() -> bool,
) -> bool {
    let (barrier, writes) = (pending.barrier(), matches!(spec.handler, Handler::Write(_)));
    let has_room = pending.heavy() < heavy_max || (writes && !is_heavy(spec, arg_count));
    match *plan {
        Plan::Shard(Routed { position, .. }) => {
            // An ordered pipeline may become a transaction, whose reads rely on leases.
            let fits = if writes || pending.concern(position) {
                has_room
            } else {
                policy != ReadPolicy::ReadIndex || !keeps_order()
            };
            fits && barrier.admits(Place::Shard(position), spec.flags.has(Flags::SCRIPT), writes)
        }
        Plan::Transaction | Plan::ReadTogether(_) => has_room && barrier.admits(Place::Driver, false, writes),
        // Behind a script, one part could be handed back after the other parts were executed.
        Plan::Scatter(_) if barrier.scripts != Places::AnyShard || pending.may_be_handed_back() => false,
        Plan::Scatter(_) => writes && has_room && !barrier.stops_writes && !keeps_order(),
        Plan::Alone(_) | Plan::AllKeys(_) | Plan::Wait(..) | Plan::Refuse(_) => false,
    }
}

/// How a connection's batches are executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Schedule {
    /// All at the same time.
    Concurrent,
    /// One after the other.
    Serial,
    /// As one transaction.
    Transaction,
}

/// Chooses the cheapest schedule that keeps the pipeline's order, if the client wants that order.
pub fn schedule(pending: &impl Pipeline, keeps_order: bool) -> Schedule {
    match keeps_order.then(|| pending.visible_order()).flatten() {
        None => Schedule::Concurrent,
        Some(batches) if batches.is_sorted() && batches.last() < Some(&SERIAL_BATCHES_MAX) => Schedule::Serial,
        Some(_) => Schedule::Transaction,
    }
}

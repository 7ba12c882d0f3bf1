//! Decides which requests of a pipeline are executed together, and in which order.

use super::commands::Plan;
use super::mode::{Place, Routed};
use super::scripts::Reach;
use crate::command::{CommandSpec, Flags, Handler};
use crate::script::Habit;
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

/// A script in the pending batches.
#[derive(Clone, Copy)]
pub struct PendingScript {
    /// The keys that it may use.
    pub reach: Reach,
    /// It is not logged.
    pub is_read_only: bool,
    /// Its shard belongs to a cluster.
    pub is_replicated: bool,
    /// It may use a disk engine. This matters only if it is undoable.
    pub may_run_on_disk: bool,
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

    /// Limits the requests that may follow a script that was added for a place.
    pub fn close_behind_script(&mut self, place: Place, script: PendingScript) {
        let Reach::Undoable(habit) = script.reach else {
            // Followers do not run a read-only script, so they could not keep the replies of a batch in which a write follows.
            self.stops_writes |= script.is_read_only && script.is_replicated;
            return;
        };
        // The shard would hand such a script back if a write came behind it.
        self.stops_writes |= script.is_read_only || script.may_run_on_disk;
        match habit {
            // Scripts pass, so that a pipeline of scripts takes one round.
            Habit::Stays => self.commands.narrow(place),
            Habit::New | Habit::Leaves => self.stop_requests_except(place),
        }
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
            // An ordered pipeline may become a transaction, which asks each shard three times under `read-index`.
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

//! Decides which requests of a pipeline are executed together, and in which order.

use super::commands::Plan;
use super::mode::{Place, Routed};
use super::scripts::Reach;
use crate::command::{CommandSpec, Flags, Handler};
use crate::script::Habit;
use crate::shard::is_heavy;

/// Up to this many batches in sequence are hardly slower than a transaction, and need half as many log entries.
const SERIAL_BATCHES_MAX: usize = 3;

/// The planner's view of a connection's pending batches.
pub trait Pipeline {
    fn barrier(&self) -> &Barrier;
    /// Returns the number of reads and [heavy](is_heavy) writes.
    fn heavy(&self) -> usize;
    /// Returns whether the shard at `position` has a batch.
    fn concern(&self, position: usize) -> bool;
    /// Returns whether a shard may hand a request back.
    fn may_be_handed_back(&self) -> bool;
    /// Returns each request's batch, numbered by first use. `None` if no client could observe the order of the batches.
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

#[derive(Clone, Copy)]
pub struct PendingScript {
    pub reach: Reach,
    /// The script only reads, so it is not written to the log.
    pub is_read_only: bool,
    /// The script's shard belongs to a cluster.
    pub is_replicated: bool,
    /// The script may use a disk engine. Relevant only if it is undoable.
    pub may_run_on_disk: bool,
}

/// Restricts the requests that may join the pending batches. A request that a shard hands back runs at the driver after
/// all batches, so a later request for another shard would overtake it.
#[derive(Clone, Copy, Default)]
pub struct Barrier {
    commands: Places,
    scripts: Places,
    stops_writes: bool,
}

impl Barrier {
    /// Lets only requests for `place` join the pending batches from now on.
    pub(crate) fn stop_requests_except(&mut self, place: Place) {
        self.commands.narrow(place);
        self.scripts.narrow(place);
    }

    /// Restricts which later requests may join the pending batches, after a script was queued for `place` (a shard or
    /// the transaction driver).
    pub fn close_behind_script(&mut self, place: Place, script: PendingScript) {
        let Reach::Undoable(habit) = script.reach else {
            // Followers skip a read-only script, so they could not store a batch's replies if a write followed it.
            self.stops_writes |= script.is_read_only && script.is_replicated;
            return;
        };
        // The shard would hand back a read-only script, or one on a disk engine, if a write followed it.
        self.stops_writes |= script.is_read_only || script.may_run_on_disk;
        match habit {
            // Scripts for other shards are still admitted, so that a pipeline of scripts is submitted all at once.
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

/// Returns whether a command may join the pending ones. `heavy_max` limits their reads and [heavy](is_heavy) writes.
#[inline(always)]
pub fn may_join(
    pending: &impl Pipeline,
    plan: &Plan<'_>,
    (spec, arg_count): (&CommandSpec, usize),
    heavy_max: usize,
    keeps_order: impl Fn() -> bool,
) -> bool {
    let (barrier, writes) = (pending.barrier(), matches!(spec.handler, Handler::Write(_)));
    let has_room = pending.heavy() < heavy_max || (writes && !is_heavy(spec, arg_count));
    match *plan {
        Plan::Shard(Routed { position, .. }) => {
            let fits = has_room || !(writes || pending.concern(position));
            fits && barrier.admits(Place::Shard(position), spec.flags.has(Flags::SCRIPT), writes)
        }
        Plan::Transaction | Plan::ReadTogether(_) => has_room && barrier.admits(Place::Driver, false, writes),
        // After a script, one part could be handed back when the other parts have already been executed.
        Plan::Scatter(_) if barrier.scripts != Places::AnyShard || pending.may_be_handed_back() => false,
        Plan::Scatter(_) => writes && has_room && !barrier.stops_writes && !keeps_order(),
        Plan::Alone(_) | Plan::AllKeys(_) | Plan::Wait(..) | Plan::Refuse(_) => false,
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Schedule {
    Concurrent,
    Serial,
    Transaction,
}

/// Chooses the cheapest schedule that keeps the pipeline's order, if the client requires that order.
pub fn schedule(pending: &impl Pipeline, keeps_order: bool) -> Schedule {
    match keeps_order.then(|| pending.visible_order()).flatten() {
        None => Schedule::Concurrent,
        Some(batches) if batches.is_sorted() && batches.last() < Some(&SERIAL_BATCHES_MAX) => Schedule::Serial,
        Some(_) => Schedule::Transaction,
    }
}

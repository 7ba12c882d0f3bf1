//! Plans a command or a script outside MULTI.

use smallvec::SmallVec;

use super::mode::{Mode, Place, Routed};
use super::scripts::Reach;
use crate::cluster::node::router::{CROSS_SLOT, NO_SHARDS, Route, Router, Split};
use crate::command::{CommandSpec, KeySpec, Waiting, keys_of};
use crate::script::Habit;
use crate::types::{ReadPolicy, Slot};

/// A command, with the facts about it that cannot be derived from its arguments.
#[derive(Clone, Copy)]
pub struct Footprint<'a> {
    pub spec: &'static CommandSpec,
    pub args: &'a [&'a [u8]],
    pub reach: Reach,
    /// The command may read one engine and change another.
    pub spans_engines: bool,
    /// The command flushes the database on which search indexes exist.
    pub drops_indexes: bool,
    /// The command is on all keys, and a disk is too full to log the locks for it.
    pub lacks_room_for_locks: bool,
}

pub enum Plan<'a> {
    /// Add the command to the connection's batch for a shard. A read runs at once if this node can serve it.
    Shard(Routed),
    /// Add the command to the connection's batch for the transaction driver.
    Transaction,
    /// Read all parts under the shards' read locks. If this node cannot, use a transaction.
    ReadTogether(Box<Split<'a>>),
    /// Send each shard its part, without atomicity.
    Scatter(Box<Split<'a>>),
    /// Use a batch of its own for the command: a write across engines, or a script that may have to wait for an index.
    Alone(Place),
    /// Execute the command exactly once for every slot, even during migrations.
    AllKeys(Isolation),
    /// Block the client at the leader of a shard. With [`Place::Driver`], it blocks on its own node.
    Wait(Waiting, Place),
    Refuse(&'static str),
}

/// How a command on all keys is isolated from transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// Atomic on each shard only.
    PerShard,
    /// Retried if a transaction has interfered.
    Validated,
    /// Locks all slots.
    Locked,
}

/// The fast path for GET, SET and most other single-key commands, whose plan is [`Plan::Shard`] in every mode.
#[inline(always)]
pub fn one_key(router: &Router, spec: &CommandSpec, first_slot: impl FnOnce() -> Slot) -> Option<Routed> {
    let uses_first_argument_only =
        matches!(spec.keys, [KeySpec::Range { first: 1, last: 1, .. }]) && !spec.reaches_undeclared_keys();
    if !uses_first_argument_only {
        None
    } else if router.is_undivided() {
        Some(Routed { position: 0, slot: None })
    } else {
        let slot = first_slot();
        (!router.is_empty()).then(|| Routed { position: router.position_of(slot), slot: Some(slot) })
    }
}

/// Plans a read, a write or a prepared script.
pub fn command<'a>(mode: &Mode<'_>, footprint: &Footprint<'a>, policy: ReadPolicy) -> Plan<'a> {
    let Footprint { spec, args, reach, .. } = *footprint;
    if reach == Reach::Indexes {
        return Plan::Alone(Place::Driver);
    }
    if reach == Reach::Undoable(Habit::Leaves) && !mode.router.is_undivided() {
        return Plan::Transaction;
    }
    if spec.is_about_all_keys()
        && !mode.router.is_empty()
        && let Some(plan) = all_keys(mode, footprint, policy)
    {
        return plan;
    }
    let is_atomic = mode.crosses_shards() && !mode.splits_commands && policy != ReadPolicy::Stale;
    let (waiting, mut slot) = (Waiting::of(spec, args), None);
    let position = match mode.router.route_noting(spec, args, &mut slot) {
        Route::One(position) => position,
        Route::NoShards => return Plan::Refuse(NO_SHARDS),
        Route::Split(split) if !is_atomic || spec.keys.is_empty() => return Plan::Scatter(split),
        Route::Split(split) if !spec.is_write() && policy == ReadPolicy::Lease => return Plan::ReadTogether(split),
        Route::Split(_) => return Plan::Transaction,
        Route::CrossSlot if !mode.crosses_shards() => return Plan::Refuse(CROSS_SLOT),
        Route::CrossSlot => match (waiting, &positions_of(mode.router, spec, args)[..]) {
            (Some(waiting), _) => return Plan::Wait(waiting, Place::Driver),
            (None, &[position]) => position,
            (None, _) => return Plan::Transaction,
        },
    };
    match waiting {
        Some(waiting) => Plan::Wait(waiting, Place::Shard(position)),
        None if mode.crosses_shards() && spec.sorts_across_slots(args) => Plan::Transaction,
        None if spec.is_write() && footprint.spans_engines => Plan::Alone(Place::Shard(position)),
        None => Plan::Shard(Routed { position, slot }),
    }
}

/// Returns whether a command on all keys must be atomic across shards, including any created while it is in flight.
pub(crate) fn is_atomic_across_shards(mode: &Mode<'_>, spec: &CommandSpec, policy: ReadPolicy) -> bool {
    // A flush covers all shards, even for a redirected client.
    spec.is_flush()
        || (mode.may_transact() && (spec.is_swap() || (spec.lists_all_keys() && policy != ReadPolicy::Stale)))
}

/// Plans a command on all keys. Returns `None` if it can be sent to each shard unchanged.
fn all_keys<'a>(mode: &Mode<'_>, footprint: &Footprint<'a>, policy: ReadPolicy) -> Option<Plan<'a>> {
    let spec = footprint.spec;
    let is_divided = if spec.is_flush() { mode.router.len() > 1 } else { mode.crosses_shards() };
    let is_atomic = is_divided && is_atomic_across_shards(mode, spec, policy) && !footprint.lacks_room_for_locks;
    let reads_parts = !spec.is_write() && (mode.is_redirected || !mode.router.is_undivided());
    if !is_atomic {
        // In a cluster, slots may migrate while the command runs.
        (reads_parts || mode.is_cluster || footprint.drops_indexes).then_some(Plan::AllKeys(Isolation::PerShard))
    } else if footprint.drops_indexes {
        Some(Plan::AllKeys(Isolation::Locked))
    } else if !spec.is_write() {
        Some(Plan::AllKeys(Isolation::Validated))
    } else {
        Some(Plan::Transaction)
    }
}

/// Returns the positions of the shards that hold a command's keys. The routing table must not be empty.
pub(crate) fn positions_of(router: &Router, spec: &CommandSpec, args: &[&[u8]]) -> SmallVec<[usize; 4]> {
    if spec.is_about_all_keys() {
        return (0..router.len()).collect();
    }
    let mut positions = SmallVec::<[usize; 4]>::new();
    for (index, _) in keys_of(spec, args).unwrap_or_default() {
        let position = router.position_of_key(args[index]);
        if !positions.contains(&position) {
            positions.push(position);
        }
    }
    positions
}

//! Plans a *block*: the reads and writes between MULTI and EXEC.

use super::commands::{Footprint, positions_of};
use super::mode::{Mode, Place};
use super::pipelines::Pipeline;
use super::scripts::Reach;
use crate::cluster::node::router::{CROSS_SLOT, NO_SHARDS, Route};
use crate::command::{CommandError, CommandSpec, Flags, Group, Handler, keys_of};
use crate::script::Habit;
use crate::types::slot::slot_of;
use crate::types::{ShardId, Slot};

const WATCHED_ELSEWHERE: CommandError =
    CommandError::Static("CROSSSLOT the watched keys don't hash to the same slot as the keys of the transaction");

#[derive(Clone, Copy, Debug)]
pub struct BlockPlan {
    pub place: Place,
    /// The block is added to the connection's pending batches. Otherwise the connection executes it alone.
    pub is_pipelined: bool,
    /// PUBLISH and SPUBLISH are included in the block, and are sent where it commits.
    pub has_messages: bool,
    /// A script may need other shards, so the shard may hand the block back.
    pub(crate) may_leave_shard: bool,
    /// The connection has work to do before or after the block, such as executing server commands or ending watches.
    needs_connection: bool,
}

impl BlockPlan {
    /// Returns whether the block may be added while other requests are pending.
    pub(crate) fn may_join(&self, pending: &impl Pipeline, heavy_max: usize) -> bool {
        self.is_pipelined
            && pending.heavy() < heavy_max
            && pending.barrier().admits(self.place, false, true)
            && (self.place == Place::Driver || !self.may_leave_shard)
    }

    /// Adjusts the plan for one of the block's scripts. This is a separate step because preparing a script has side
    /// effects, and so happens only after the block is admitted.
    #[must_use]
    pub fn with_script(mut self, reach: Reach) -> Self {
        self.needs_connection |= reach == Reach::Indexes;
        if reach == Reach::Indexes || (reach == Reach::Undoable(Habit::Leaves) && self.may_leave_shard) {
            (self.place, self.is_pipelined) = (Place::Driver, !self.needs_connection);
        }
        self
    }
}

pub(crate) fn abort_because(error: &CommandError) -> CommandError {
    let text = error.to_string();
    let why = text.strip_prefix("ERR ").unwrap_or(&text);
    CommandError::Text(format!("EXECABORT Transaction discarded because of: {why}"))
}

/// Returns the error for a read or write that no block can contain in this mode.
pub fn refusal_in_block(mode: &Mode<'_>, spec: &'static CommandSpec, args: &[&[u8]]) -> Option<CommandError> {
    if mode.crosses_shards() {
        return None;
    }
    match mode.router.route(spec, args) {
        Route::One(_) => None,
        Route::NoShards => Some(CommandError::Static(NO_SHARDS)),
        _ if spec.is_about_all_keys() && !spec.is_swap() => None,
        _ if !spec.keys.is_empty() => Some(CommandError::Static(CROSS_SLOT)),
        _ => Some(CommandError::Text(format!(
            "ERR {} involves all shards and is not allowed in a transaction, which is limited to one shard",
            spec.name
        ))),
    }
}

/// Plans the queued commands. `watched` lists each shard that has a watch, with the slot of its first watched key. The
/// error is the reply to EXEC.
pub fn block(
    mode: &Mode<'_>,
    queued: &[Footprint<'_>],
    watched: &[(ShardId, Slot)],
) -> Result<BlockPlan, CommandError> {
    let commands = queued.iter().filter(|it| !matches!(it.spec.handler, Handler::Server(_)));
    let any = |test: fn(&Footprint<'_>) -> bool| commands.clone().any(test);
    if mode.router.is_empty() && any(|_| true) {
        return Err(CommandError::Static(NO_SHARDS));
    }
    let (writes, searches) = (any(|it| it.spec.is_write()), any(|it| it.spec.is_driven_search()));
    let (has_scripts, spans_engines) = (any(|it| it.spec.flags.has(Flags::SCRIPT)), any(|it| it.spans_engines));
    // A leader evaluates a block across engines in a dry run, which cannot execute a command on all keys. With several
    // engines, any script may use more than one of them.
    let has_scripts_across_engines = has_scripts && mode.has_several_engines;
    let position = if mode.crosses_shards() {
        let is_wide = any(|it| it.spec.is_about_all_keys() || it.spec.sorts_across_slots(it.args));
        only_shard(mode, commands.clone(), watched).filter(|_| !is_wide && !has_scripts_across_engines)
    } else if mode.router.is_undivided() {
        let is_wide = spans_engines && any(|it| keys_of(it.spec, it.args).is_ok_and(|keys| keys.is_empty()));
        (!(is_wide && mode.may_transact())).then_some(0)
    } else {
        // As in Redis Cluster, a redirected client's keys must share a slot, but a command on all keys is allowed.
        let is_wide = any(|it| it.spec.is_about_all_keys());
        let slot = only_slot(commands.clone(), watched)?.filter(|_| !mode.router.is_empty());
        (!is_wide).then(|| slot.map_or(0, |slot| mode.router.position_of(slot)))
    };
    let place = position.filter(|_| !searches).map_or(Place::Driver, Place::Shard);
    let is_evaluated = place != Place::Driver && (spans_engines || has_scripts_across_engines);
    // The connection executes server commands, supplies the user for searches, and drops the indexes after a flush.
    let (server_commands, has_other_work) =
        (queued.len() - commands.clone().count(), searches || any(|it| it.drops_indexes));
    // A message must not be reordered with a command that changes its receivers.
    let keeps_receivers = || queued.iter().all(|it| it.spec.is_message() || it.spec.group != Group::Pubsub);
    let is_mixed = server_commands > 0 || has_other_work;
    let has_messages = is_mixed && writes && !is_evaluated && keeps_receivers();
    // Messages join a pipelined batch only with one engine and in-order batches. Otherwise a leader could evaluate the
    // block outside the log and not send them, or concurrent batches could send them in any order.
    let batches_messages =
        has_messages && !mode.has_several_engines && (mode.keeps_order() || mode.router.is_undivided());
    let messages = queued.iter().filter(|it| batches_messages && it.spec.is_message()).count();
    let needs_connection = server_commands > messages || has_other_work || !watched.is_empty();
    Ok(BlockPlan {
        place,
        is_pipelined: !needs_connection && !is_evaluated && (writes || place == Place::Driver),
        has_messages,
        may_leave_shard: has_scripts && mode.crosses_shards(),
        needs_connection,
    })
}

/// Returns the position of the shard that has all keys and watches, if there is one.
fn only_shard<'a>(
    mode: &Mode<'_>,
    commands: impl Iterator<Item = &'a Footprint<'a>>,
    watched: &[(ShardId, Slot)],
) -> Option<usize> {
    let of_watches = watched.iter().map(|&(shard, _)| mode.router.targets().iter().position(|it| it.id() == shard));
    let mut positions = of_watches.chain(commands.flat_map(|it| positions_of(mode.router, it.spec, it.args)).map(Some));
    let first = positions.next().unwrap_or(Some(0));
    first.filter(|_| positions.all(|position| position == first))
}

/// Returns the slot that all keys and watches must share, or `None` if there are neither.
fn only_slot<'a>(
    commands: impl Iterator<Item = &'a Footprint<'a>>,
    watched: &[(ShardId, Slot)],
) -> Result<Option<Slot>, CommandError> {
    let mut only = None;
    let mut differs = |slot| *only.get_or_insert(slot) != slot;
    for Footprint { spec, args, .. } in commands {
        if keys_of(spec, args).unwrap_or_default().iter().any(|&(at, _)| differs(slot_of(args[at]))) {
            return Err(CommandError::Static(CROSS_SLOT));
        }
    }
    if watched.iter().any(|&(_, slot)| differs(slot)) { Err(WATCHED_ELSEWHERE) } else { Ok(only) }
}

//! Describes which moves and shards do not fit on which node, for the status, job progress and dry runs.

use super::describe_move;
use crate::cluster::capacity::forecast;
use crate::cluster::coordinator::survey::Survey;
use crate::cluster::metadata::records::{Move, Reason};
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::plan::{Purpose, View, room_for_new_shards, unmet_moves};

/// The most moves that the status lists as problems, and the most that it lists as notes.
const SHOWN_MAX: usize = 4;

pub(super) struct Shortfall {
    pub(super) planned: Move,
    /// Describes the move, the node that lacks space, and the remedy.
    pub(super) text: String,
}

impl Shortfall {
    /// Returns the moves omitted from `plan` for lack of space, and those in `plan` whose sender has no room to copy.
    pub(super) fn all(state: &ClusterState, survey: &Survey, plan: &[Move]) -> Vec<Self> {
        let view = survey.view(state);
        let unmet =
            unmet_moves(&view, plan).into_iter().map(|it| Some((it.planned, it.planned.to?, it.needed, it.spare)));
        let unsent = plan.iter().map(|planned| {
            let (sender, needed, spare) = forecast::sender(&view, &survey.reports, planned)?;
            (!needed.fits_in(spare)).then_some((*planned, sender, needed, spare))
        });
        let shortfalls = unmet.chain(unsent).flatten().map(|(planned, node, needed, spare)| {
            let (wanted, address) = (describe_move(state, &planned), state.address(node));
            Self {
                planned,
                text: format!("{wanted} when there is room: node {address} {}", needed.describe_lack(spare)),
            }
        });
        shortfalls.collect()
    }
}

/// Returns the problems and the notes for the status. A shortfall is a problem if it leaves a shard short of a replica.
pub(in crate::cluster) fn describe_shortfalls(
    state: &ClusterState,
    survey: &Survey,
    plan: &[Move],
) -> (Vec<String>, Vec<String>) {
    let (problems, notes): (Vec<_>, Vec<_>) =
        Shortfall::all(state, survey, plan).into_iter().partition(|it| it.planned.reason <= Reason::TooFew);
    let lines = |shortfalls: Vec<Shortfall>| {
        let more = shortfalls.len().saturating_sub(SHOWN_MAX);
        let shown = shortfalls.into_iter().take(SHOWN_MAX).map(|it| it.text);
        shown.chain((more > 0).then(|| format!("{more} more replicas are waiting for room"))).collect::<Vec<_>>()
    };
    (lines(problems), lines(notes))
}

/// Describes a node that has no space for its share of `count` new shards, if there is one.
pub(super) fn of_new_shards(state: &ClusterState, survey: &Survey, count: usize) -> Option<String> {
    let mut view = survey.view(state);
    view.shards.retain(|id, _| !state.sharding.going.contains(id));
    let (each, rooms) = room_for_new_shards(&view, count, true);
    let takers = rooms.iter().filter(|(id, _)| view.nodes[*id].takes_replicas || view.nodes[*id].is_full);
    let replicas = (count * state.replication_factor).div_ceil(takers.clone().count().max(1)).min(count);
    let needed = each.scaled(replicas as u64, 1);
    let (node, room) = takers.clone().find(|(_, room)| !needed.fits_in(**room))?;
    Some(format!(
        "node {} {}",
        state.address(*node),
        needed.describe_lack_or(*room, "replace the node by a larger one")
    ))
}

/// Returns one line for each node that has no space for the slots that the ring assigns to its shards.
pub(super) fn of_migrations(state: &ClusterState, view: &View) -> String {
    let lines = view.nodes.iter().filter_map(|(id, node)| {
        let (needed, spare) = (node.room.growth, node.room.spare(Purpose::Required));
        let lack = (!needed.fits_in(spare)).then(|| needed.describe_lack(spare))?;
        let evicts = needed.fits_in(node.room.spare_by_evicting(Purpose::Required));
        let outcome = if evicts { "keys will be evicted" } else { "not all slots fit" };
        Some(format!("{outcome}: node {} {lack}\n", state.address(*id)))
    });
    lines.collect()
}

//! One round of the coordinator's decisions: ends and starts moves, chooses leaders, and ends jobs.
//!
//! The scheduler only changes a copy of the metadata. The coordinator commits the difference.

use std::collections::BTreeSet;

use super::survey::{Survey, job_of};
use crate::cluster::capacity::forecast;
use crate::cluster::metadata::METADATA_GROUP;
use crate::cluster::metadata::records::{Job, JobKind, JobState, Move, MoveRecord, Reason};
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::plan::{View, plan_leaders, plan_moves, plan_voters, unmet_moves};
use crate::limits::{ENDED_JOBS_KEPT, NODE_MOVES_MAX};
use crate::ordered::{ColdSort, IntoTree, VecMap};
use crate::types::NodeId;

#[cfg(test)]
mod tests;

pub(super) fn schedule(state: &mut ClusterState, survey: &Survey) {
    end_moves(state, survey);
    abort_moves(state, survey);
    let view = survey.view(state);
    let mut plan = plan_moves(&view);
    if !state.is_paused {
        begin_moves(state, survey, &view, &plan);
    }
    // A repair job stays open while one of its replicas is waiting for space.
    if state.running_jobs().any(|(_, job)| job.kind == JobKind::Repair) {
        let unmet = unmet_moves(&view, &plan).into_iter().map(|unmet| unmet.planned);
        plan.extend(unmet.filter(|planned| planned.reason <= Reason::Broken));
    }
    choose_leaders(state, view);
    end_jobs(state, survey, &plan);
}

/// Ends the moves that shard leaders report as finished, and records the resulting voters.
fn end_moves(state: &mut ClusterState, survey: &Survey) {
    for (id, (finished, voters)) in survey.reports.nodes.values().flat_map(|report| &report.finished) {
        let Some(shard) = state.shards.get_mut(id).filter(|_| state.moves.get(id) == Some(finished)) else { continue };
        shard.replicas.extend(finished.planned.to);
        shard.replicas.retain(|node| voters.contains(node));
        state.moves.remove(id);
        if let Some(job) = state.jobs.get_mut(&finished.job).filter(|_| !finished.is_aborted) {
            job.moves_done += 1;
            job.bytes_done += finished.planned.to.map_or(0, |_| survey.reports.bytes(*id));
        }
    }
}

/// Aborts three kinds of moves: those whose target has failed, is leaving or is full; repairs of replicas that are
/// healthy again; and removals that block a repair of their shard.
fn abort_moves(state: &mut ClusterState, survey: &Survey) {
    let plan = std::cell::LazyCell::new(|| plan_moves(&survey.view(state)));
    let is_in_vain = |current_move: &Move| match current_move.to {
        Some(to) => {
            let details = state.details(to);
            let broken_since = details.broken_since_ms.get(&current_move.shard);
            let is_broken = broken_since.is_some_and(|since_ms| survey.replaced_in_ms(*since_ms) == 0);
            let is_back = |from| survey.reports.is_healthy(current_move.shard, from) && !state.is_leaving(from);
            // Let a repair finish if the new replica is already healthy.
            let is_needless = current_move.reason <= Reason::Broken
                && current_move.from.is_some_and(is_back)
                && !survey.reports.is_healthy(current_move.shard, to);
            // Abort a move to a full node, because deleting the copy lets that node accept writes again.
            let is_full = survey.reports.nodes.get(&to).is_some_and(|it| it.is_over_memory || it.is_disk_full);
            details.suspect_since_ms.is_some() || is_broken || state.is_leaving(to) || is_needless || is_full
        }
        // Abort a removal if the shard needs a repair, because the remaining voters may not form a healthy majority.
        None => plan.iter().any(|planned| planned.shard == current_move.shard && planned.reason <= Reason::Broken),
    };
    let failed_attempts: Vec<Move> = state.moves.values().map(|record| record.planned).filter(is_in_vain).collect();
    drop(plan);
    for planned in failed_attempts {
        state.moves.entry(planned.shard).and_modify(|record| record.is_aborted = true);
    }
}

/// Starts the planned moves in order, with at most one per shard, and `NODE_MOVES_MAX` per sender and per receiver.
fn begin_moves(state: &mut ClusterState, survey: &Survey, view: &View, plan: &[Move]) {
    let reports = &survey.reports;
    let (mut sending, mut receiving) = (VecMap::<NodeId, usize>::new(), VecMap::<NodeId, usize>::new());
    // Count the moves in flight. One whose shard has no leader is stalled, and is left out so that it blocks no others.
    for Move { shard, to, .. } in state.moves.values().map(|record| record.planned) {
        if let Some((leader, to)) = reports.leader(shard).zip(to) {
            *sending.entry(leader).or_default() += 1;
            *receiving.entry(to).or_default() += 1;
        }
    }
    let only_on_request = survey.too_many_are_silent(state);
    // Moves that even out data size may swap two replicas and must start together, so all shards need a leader.
    let all_are_led = state.shards.keys().all(|shard| reports.led(*shard).is_some());
    for planned in plan {
        let is_free = state.founded.contains(&planned.shard) && !state.moves.contains_key(&planned.shard);
        let Some(leader) = reports.leader(planned.shard).filter(|_| is_free) else { continue };
        if (only_on_request && planned.reason != Reason::Leaving) || (planned.reason == Reason::Size && !all_are_led) {
            continue;
        }
        if let Some(to) = planned.to {
            let (sent, received) = (sending.entry(leader).or_default(), receiving.entry(to).or_default());
            let can_send = forecast::sender(view, reports, planned)
                .is_none_or(|(_, needed, spare)| needed.scaled(*sent as u64 + 1, 1).fits_in(spare));
            // A node of the last release reports its capacity only after it has read the metadata.
            let is_known = reports.nodes.get(&to).is_some_and(|it| it.health.memory.is_some());
            if !is_known || (*sent).max(*received) >= NODE_MOVES_MAX || !can_send {
                continue;
            }
            (*sent, *received) = (*sent + 1, *received + 1);
        }
        let job = job_of(state, planned).unwrap_or_else(|(kind, node)| state.begin_job(kind, node));
        state.moves.insert(planned.shard, MoveRecord { planned: *planned, epoch: state.epoch, job, is_aborted: false });
    }
}

/// Sorts each shard's preferred leader first in its record.
fn choose_leaders(state: &mut ClusterState, mut view: View) {
    for (id, shard) in &mut view.shards {
        let is_sound = |node: &NodeId| !state.details(*node).broken_since_ms.contains_key(id);
        shard.replicas.retain(|node| state.shards[id].replicas.contains(node) && is_sound(node));
    }
    let unchanged = view.shards.iter().filter_map(|(id, shard)| Some((*id, *shard.replicas.first()?)));
    for (id, leader) in unchanged.chain(plan_leaders(&view)) {
        // Do not reorder a new shard: its first replica bootstraps the group.
        if let Some(shard) = state.shards.get_mut(&id).filter(|_| state.founded.contains(&id)) {
            shard.replicas.cold_sort_by_key(|node| *node != leader);
        }
    }
}

fn end_jobs(state: &mut ClusterState, survey: &Survey, plan: &[Move]) {
    let Some(metadata) = survey.reports.led(METADATA_GROUP) else { return };
    let wanted_voters = plan_voters(&state.view(), &metadata.voters);
    let moves: Vec<Move> = state.moves.values().map(|record| record.planned).chain(plan.iter().copied()).collect();
    let busy: BTreeSet<u64> = moves.iter().filter_map(|planned| job_of(state, planned).ok()).into_set();
    let running: Vec<(u64, Job)> = state.running_jobs().map(|(number, job)| (number, job.clone())).collect();
    for (number, mut job) in running.into_iter().filter(|(number, _)| !busy.contains(number)) {
        let report = job.node.and_then(|node| survey.reports.nodes.get(&node));
        let is_done = match (job.kind, job.node) {
            (kind, _) if state.waits_for_resharding(kind) => false,
            (JobKind::AddNode, Some(node)) => {
                let mut to_lead = state.shards.iter().filter(|(_, shard)| shard.replicas.first() == Some(&node));
                survey.reports.replica(METADATA_GROUP, node).is_some_and(|replica| replica.applied > 0)
                    && metadata.voters.contains(&node) == wanted_voters.contains(&node)
                    && !moves.iter().any(|planned| planned.to == Some(node))
                    && survey.unrelieved_by(state, node).is_none()
                    && to_lead.all(|(id, _)| survey.reports.leader(*id) == Some(node))
            }
            (JobKind::RemoveNode | JobKind::Replace(_), Some(node)) => {
                state.held_by(node).next().is_none()
                    && !metadata.voters.contains(&node)
                    && report.is_none_or(|report| !report.has_files)
            }
            (JobKind::Drain(process), _) => report.is_some_and(|now| now.process != process),
            _ => true,
        };
        if is_done {
            job.state = JobState::Done;
            if let Some(node) = job.node.filter(|_| job.kind.is_departure()) {
                state.nodes.remove(&node);
                state.details.remove(&node);
                state.removed.insert(node);
            }
        }
        state.jobs.insert(number, job);
    }
    let ended = state.jobs.iter().rev().filter(|(_, job)| job.state != JobState::Running).map(|(number, _)| *number);
    for number in ended.skip(ENDED_JOBS_KEPT).collect::<Vec<_>>() {
        state.jobs.remove(&number);
    }
}

//! The coordinator's decisions about the number of shards. Like the scheduler, this code only changes a copy of the
//! metadata.
//!
//! ```text
//! record ──► coming ── founded, all replicas current ──► in the ring ──► going ── retired ──► no record
//!               └── not needed, or a node fails ──► no record
//! ```
//!
//! # Invariants
//! - Shard numbers are never reused. So if any copy of the metadata shows a shard as deleted, it is deleted for good.
//! - A `coming` shard has never been in the ring. No slot was ever sent to it, so it can be dropped at any time.
//! - A `going` shard without slots is never reinstated, because its log may already record its retirement.

use super::census::Census;
use super::sizing;
use super::survey::Survey;
use crate::cluster::metadata::records::{JobKind, JobState, ShardCount, ShardRecord, Split, SplitCause};
use crate::cluster::metadata::ring::{DEFAULT_WEIGHT, moves};
use crate::cluster::metadata::state::{ClusterState, shard_hex};
use crate::cluster::plan::{choose_retiring, fewest_shards, ideal_shards, place_shards, wanted_shards};
use crate::ordered::IntoTree;
use crate::shard::Claim;
use crate::types::{NodeId, ShardId, Slot};

/// Takes the steps that are due towards the desired number of shards.
pub(super) fn reshard(state: &mut ClusterState, survey: &Survey, census: &Census) {
    if state.sharding.count == ShardCount::AsCreated {
        return;
    }
    let is_emptied = |id: &&ShardId| state.sharding.going.contains(id) && state.owners.slots_of(**id).is_empty();
    let has_failed = |node: &NodeId| state.details(*node).suspect_since_ms.is_some() || state.is_leaving(*node);
    let failed_attempts = state.sharding.coming.iter().filter(|id| state.holders(**id).iter().any(has_failed));
    let dropped: Vec<ShardId> = census.droppable.iter().filter(is_emptied).chain(failed_attempts).copied().collect();
    dropped.into_iter().for_each(|id| drop_shard(state, id));
    sizing::choose(state, survey);
    let wanted = wanted(state, census);
    if !state.is_paused {
        change_number(state, survey, wanted);
        admit(state, survey);
    }
    // If an automatically chosen number cannot be reached for lack of space, keep a job open only while the `add-node`
    // job that caused it is running.
    let must_reach_count = state.is_paused || !state.sharding.count.is_automatic() || sizing::is_awaited(state);
    let has_work = !state.sharding.coming.is_empty()
        || !state.sharding.going.is_empty()
        || (must_reach_count && state.staying_shards() != wanted);
    match state.resharding_job() {
        None if has_work => _ = begin_job(state),
        Some(job) if !has_work && state.owners.misplaced(&state.ring).is_empty() => {
            state.jobs.entry(job).and_modify(|job| job.state = JobState::Done);
        }
        _ => {}
    }
}

/// Starts a resharding job and returns its number. Withdraws the balancer's pending migrations, which the job would
/// otherwise have to wait for.
pub(super) fn begin_job(state: &mut ClusterState) -> u64 {
    let kept = |(slot, claim): (Slot, Claim)| match state.ring.owner(slot) {
        Some(wanted) if state.ring.weight(claim.owner).is_none() => wanted,
        _ => claim.owner,
    };
    let ring = state.ring.with_owners(state.owners.iter().map(kept));
    if ring.shards().eq(state.ring.shards()) && !moves(&state.ring, &ring).is_empty() {
        state.ring = ring;
    }
    state.begin_job(JobKind::Reshard, None)
}

/// Cancels resharding: leaves the slots where they are, and pins the count at the number of shards that own any. A new
/// job retires the empty shards.
///
/// Slots whose new owner the metadata does not show yet will migrate back.
pub(super) fn cancel(state: &mut ClusterState) {
    state.sharding.coming.clone().into_iter().for_each(|id| drop_shard(state, id));
    reset_ring_to_owners(state);
    state.sharding.going = state.shards.keys().copied().filter(|id| state.ring.weight(*id).is_none()).into_set();
    let count = state.staying_shards().try_into().expect("there are fewer shards than slots");
    state.set_shard_count(ShardCount::Pinned(count));
    if !state.sharding.going.is_empty() {
        begin_job(state);
    }
}

/// Resets the ring to the current slot owners, so that no shard with slots is retired.
fn reset_ring_to_owners(state: &mut ClusterState) {
    state.ring = state.ring.with_owners(state.owners.iter().map(|(_, claim)| claim.owner));
    state.sharding.going.retain(|id| state.ring.weight(*id).is_none());
}

pub(super) fn wanted(state: &ClusterState, census: &Census) -> usize {
    match state.sharding.count {
        ShardCount::AsCreated => state.staying_shards(),
        ShardCount::Pinned(count) => usize::from(count),
        ShardCount::Automatic => wanted_shards(state.staying_shards(), &census.capacities(state)),
        ShardCount::Chosen(choice) => choice.shards,
        ShardCount::OnDemand(split) => {
            let (now, nodes) = (state.staying_shards(), census.capacities(state));
            let asked = match split {
                Some(Split { shards, cause: SplitCause::Size }) => shards,
                // Cap the split, because nodes whose cores justified it may have left.
                Some(Split { shards, .. }) => shards.min(ideal_shards(&nodes)),
                None => 0,
            };
            let fewest = fewest_shards(nodes.len(), state.replication_factor).max(asked);
            wanted_shards(now, &nodes).min(now).max(fewest)
        }
    }
}

/// Creates records for missing shards, or removes excess shards from the ring.
pub(super) fn change_number(state: &mut ClusterState, survey: &Survey, wanted: usize) {
    while state.staying_shards() > wanted
        && let Some(&id) = state.sharding.coming.last()
    {
        drop_shard(state, id);
    }
    let has_slots = |id: &ShardId| !state.owners.slots_of(*id).is_empty();
    if state.sharding.count.choice().is_some()
        && state.staying_shards() < wanted
        && state.sharding.going.iter().any(has_slots)
    {
        // Abandon the merge in progress. It may be waiting for space that only the split would free.
        reset_ring_to_owners(state);
        state.ring.even_out();
    }
    let now = state.staying_shards();
    if now == wanted {
        return;
    }
    let mut view = survey.view(state);
    view.shards.retain(|id, _| !state.sharding.going.contains(id));
    if now > wanted {
        state.sharding.going.extend(choose_retiring(&view, now - wanted));
        state.ring.dissolve(&state.sharding.going);
        return;
    }
    // If a node is being added, the new shards are intended for it, so wait until it has reported its capacity.
    let is_joining = |id: &NodeId| {
        let has_told =
            view.nodes[id].takes_replicas && survey.reports.nodes.get(id).is_some_and(|it| it.health.memory.is_some());
        !has_told && !view.nodes[id].is_full && state.details(*id).suspect_since_ms.is_none()
    };
    let mut added =
        state.running_jobs().filter(|(_, job)| job.kind == JobKind::AddNode).filter_map(|(_, job)| job.node);
    if added.any(|id| is_joining(&id)) {
        return;
    }
    drop(added);
    view.nodes.iter_mut().for_each(|(id, node)| node.takes_replicas &= survey.reports.has(*id));
    let new: Vec<ShardId> = (state.sharding.last + 1..).map(ShardId).take(wanted - now).collect();
    for (id, replicas) in place_shards(view, &new).unwrap_or_default() {
        state.shards.insert(id, ShardRecord { name: shard_hex(state.id.unwrap_or(0), id), replicas });
        state.sharding.coming.insert(id);
        state.sharding.last = id.0;
    }
}

/// Adds the new shards to the ring once all of them are ready. Adding them one by one would migrate some slots more
/// than once. A full disk does not prevent this, because the split may relieve it.
fn admit(state: &mut ClusterState, survey: &Survey) {
    let is_ready = |id: &ShardId| {
        state.founded.contains(id)
            && survey.reports.leader(*id).is_some()
            && state.shards[id].replicas.iter().all(|node| survey.reports.is_current(*id, *node))
    };
    if !state.sharding.coming.is_empty() && state.sharding.coming.iter().all(is_ready) {
        add_to_ring(state);
    }
}

/// Gives each new shard an average share of the ring.
pub(super) fn add_to_ring(state: &mut ClusterState) {
    let weights: Vec<u64> = state.ring.shards().filter_map(|id| state.ring.weight(id)).map(u64::from).collect();
    let mean = weights.iter().sum::<u64>() / weights.len().max(1) as u64;
    let weight = u32::try_from(mean).unwrap_or(DEFAULT_WEIGHT);
    let coming = std::mem::take(&mut state.sharding.coming);
    state.ring.grow(&coming, weight).expect("the shards are new, and there are more slots than shards");
}

/// Deletes a shard without slots from the metadata. Its nodes then delete their replicas.
fn drop_shard(state: &mut ClusterState, id: ShardId) {
    state.shards.remove(&id);
    state.moves.remove(&id);
    state.founded.remove(&id);
    state.claims.remove(&id);
    state.sharding.coming.remove(&id);
    state.sharding.going.remove(&id);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::metadata::owners::Owners;
    use crate::cluster::metadata::records::NodeRecord;
    use crate::cluster::metadata::state::lay_out;
    use crate::types::SlotSet;

    /// Returns a cluster of four shards, each with a quarter of the slots.
    fn four_shards() -> ClusterState {
        let record = NodeRecord { name: String::new(), host: String::new(), port: 1, bus_port: 2 };
        let mut state = lay_out(1, vec![record], 4, 1).unwrap();
        state.first_ring = state.ring.clone();
        state.owners = Owners::new(&state.first_ring, &state.claims);
        state
    }

    #[test]
    fn new_shards_take_one_range_each() {
        let mut state = four_shards();
        state.sharding.coming = (5..=8).map(ShardId).collect();
        add_to_ring(&mut state);
        assert_eq!(state.ring.ranges().len(), 8);
    }

    #[test]
    fn a_job_waits_for_its_own_migrations_only() {
        let mut state = four_shards();
        state.ring.assign(&SlotSet::range(Slot(0), Slot(9)), ShardId(2)).unwrap();
        state.ring.dissolve(&[ShardId(4)].into());
        begin_job(&mut state);
        assert_eq!(state.owners.misplaced(&state.ring), state.owners.slots_of(ShardId(4)));
    }

    #[test]
    fn a_cancelled_job_keeps_the_shards_that_have_slots() {
        let mut state = four_shards();
        state.sharding.going = [ShardId(3), ShardId(4)].into();
        state.ring.dissolve(&state.sharding.going);
        state.claims.insert(ShardId(1), vec![(12_000, 16_383, 1)]);
        state.owners = Owners::new(&state.first_ring, &state.claims);
        cancel(&mut state);
        assert!(state.owners.misplaced(&state.ring).is_empty() && state.ring.shards().eq([1, 2, 3].map(ShardId)));
        assert!(state.is_resharding());
        assert_eq!((state.sharding.count, state.sharding.going), (ShardCount::Pinned(3), [ShardId(4)].into()));
    }
}

//! Plans the number of shards, where to place new ones, and which ones to retire.
//!
//! Each additional shard splits batches further and makes more requests cross shards, so a cluster has as few as it
//! needs. A shard applies its log on one thread, so the number of cores bounds how many shards are useful. Resharding
//! copies slots to every replica, whereas a move makes only one copy, so [`wanted_shards`] reduces the number only when
//! it is far too high. For `ShardCount::Chosen`, `sizing` decides the number instead.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::replicas::plan_moves;
use super::space::{DataSize, EMPTY_REPLICA_MEMORY_BYTES, Purpose, Room, Space};
use super::view::{NodeView, ShardView, View};
use crate::cluster::metadata::records::Reason;
use crate::limits::SHARDS_MAX;
use crate::ordered::{ColdSort, IntoTree};
use crate::types::{NodeId, ShardId};

/// The cores per shard: one applies its log, and one serves its clients.
const SHARD_CORES: usize = 2;

/// A node that is neither leaving the cluster nor cordoned.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capacity<'a> {
    /// `None` for nodes on the loopback interface, which count as one machine here.
    pub(crate) machine: Option<&'a str>,
    /// The cores that the node uses; `None` while it does not respond.
    pub(crate) cores: Option<usize>,
}

/// Returns the number of shards that keeps all cores of `nodes` busy. It is rounded up to a multiple of the node count,
/// so that every node leads equally many.
pub(crate) fn ideal_shards(nodes: &[Capacity<'_>]) -> usize {
    let mut machines = BTreeMap::<Option<&str>, usize>::new();
    for node in nodes {
        let cores = machines.entry(node.machine).or_default();
        *cores = node.cores.unwrap_or(0).max(*cores);
    }
    let by_cores = machines.values().sum::<usize>() / SHARD_CORES;
    by_cores.max(1).next_multiple_of(nodes.len().max(1)).min(SHARDS_MAX)
}

/// Returns the number of shards for spreading the data: 1 if that gives every node a replica, otherwise one per node.
pub(crate) fn fewest_shards(nodes: usize, replicas: usize) -> usize {
    if nodes <= replicas { 1 } else { nodes.min(SHARDS_MAX) }
}

/// Returns [`ideal_shards`] if `now` shards are far too few or too many, else `now`. Never shrinks if a node is silent.
pub(crate) fn wanted_shards(now: usize, nodes: &[Capacity<'_>]) -> usize {
    let ideal = ideal_shards(nodes);
    let are_too_few = now < nodes.len().min(ideal) || now * 3 < ideal * 2;
    let are_too_many = now > ideal * 2 && nodes.iter().all(|node| node.cores.is_some());
    if are_too_few || are_too_many { ideal } else { now }
}

/// Returns the space that each of `count` new shards needs on a node, and each node's space for them.
///
/// A new shard gets an equal share of all data, and a node regains what its other replicas give up. But the memory for
/// the empty replicas must be free now.
pub(crate) fn room_for_new_shards(view: &View, count: usize, may_evict: bool) -> (Space, BTreeMap<NodeId, Space>) {
    let (count, all) = (count as u64, (view.shards.len() + count) as u64);
    let share = |of: fn(DataSize) -> Space, shard: &ShardView| of(shard.data).scaled(1, all);
    let data: Space = view.shards.values().map(|shard| share(DataSize::occupied, shard)).sum();
    let each = data + DataSize::default().to_copy();
    let room_of = |(id, node): (&NodeId, &NodeView)| {
        let held = view.shards.values().filter(|shard| shard.replicas.contains(id));
        let (occupied, may_borrow) = (
            held.clone().map(|shard| shard.data.occupied()).sum::<Space>(),
            may_evict && node.room.overdraft_bytes > 0 && held.clone().all(|shard| shard.data.is_mostly_lsm()),
        );
        let released = held.map(|shard| share(DataSize::released, shard)).sum::<Space>().scaled(count, 1);
        let spare = if may_evict { node.room.spare_for_split() } else { node.room.spare(Purpose::Temporary) };
        let mut room = spare + released;
        let empty_replicas = spare.memory_bytes / EMPTY_REPLICA_MEMORY_BYTES;
        room.memory_bytes = room.memory_bytes.min(each.scaled(empty_replicas, 1).memory_bytes);
        let usable = node.room.limit - node.room.margin(Purpose::Temporary);
        if spare.disk_bytes == 0 && occupied.disk_bytes > usable.disk_bytes && !may_borrow {
            // The node's data alone exceeds its usable disk space, so no compaction would make room for even one slot.
            room.disk_bytes = 0;
        }
        (*id, room)
    };
    (each, view.nodes.iter().map(room_of).into_map())
}

/// Places new shards, and returns the replicas of each with the leader first. Returns `None` if too few nodes accept
/// replicas and have space, because a migration must not reduce a slot's replica count.
pub(crate) fn place_shards(view: View, new: &[ShardId]) -> Option<BTreeMap<ShardId, Vec<NodeId>>> {
    place(view.clone(), new, false).or_else(|| place(view, new, true))
}

fn place(mut view: View, new: &[ShardId], may_evict: bool) -> Option<BTreeMap<ShardId, Vec<NodeId>>> {
    let mut placed: BTreeMap<ShardId, Vec<NodeId>> = new.iter().map(|id| (*id, Vec::new())).into_map();
    let mut led = BTreeMap::<NodeId, usize>::new();
    view.shards
        .values()
        .filter_map(|shard| shard.replicas.first())
        .for_each(|node| *led.entry(*node).or_default() += 1);
    // New shards are of equal size, so express each node's space in shards. The planner treats them as empty.
    let (each, rooms) = room_for_new_shards(&view, new.len(), may_evict);
    for (node, room) in view.nodes.values_mut().zip(rooms.into_values()) {
        if may_evict && node.room.overdraft_bytes > 0 {
            node.takes_replicas |= std::mem::take(&mut node.is_full);
        }
        let counts = room.zip(each, |room, each| room.checked_div(each).unwrap_or(u64::MAX));
        let count = counts.memory_bytes.min(counts.disk_bytes);
        let limited = Room::exactly(DataSize::default().to_copy().scaled(count, 1));
        node.room = if count < new.len() as u64 { limited } else { Room::default() };
    }
    // Shards with no healthy replica are planned first, so make sure that only the new ones have none.
    view.shards.values_mut().for_each(|shard| shard.healthy = shard.healthy.max(1));
    view.shards.extend(new.iter().map(|id| (*id, ShardView::default())));
    for planned in plan_moves(&view) {
        placed.entry(planned.shard).and_modify(|replicas| *replicas = planned.applied_to(replicas));
    }
    for replicas in placed.values_mut() {
        if replicas.len() < view.replication_factor.min(view.staying()) {
            return None;
        }
        replicas.cold_sort_by_key(|node| (!view.nodes[node].may_lead, led.get(node).copied()));
        *led.entry(*replicas.first()?).or_default() += 1;
    }
    Some(placed)
}

/// Picks `count` shards to retire: first those with the most replicas on leaving nodes, then the newest.
pub(crate) fn choose_retiring(view: &View, count: usize) -> Vec<ShardId> {
    let is_leaving = |node: &&NodeId| view.nodes.get(node).is_some_and(|it| it.evacuated == Some(Reason::Leaving));
    let mut shards: Vec<ShardId> = view.shards.keys().copied().collect();
    shards.sort_by_cached_key(|id| Reverse((view.shards[id].replicas.iter().filter(is_leaving).count(), *id)));
    shards.truncate(count);
    shards
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINES: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

    fn machines(count: usize, cores: usize) -> Vec<Capacity<'static>> {
        MACHINES[..count].iter().map(|name| Capacity { machine: Some(name), cores: Some(cores) }).collect()
    }

    #[test]
    fn the_ideal_follows_cores_and_nodes() {
        for (count, cores, ideal) in [(1, 1, 1), (1, 16, 8), (3, 1, 3), (3, 8, 12), (3, 5, 9), (8, 512, SHARDS_MAX)] {
            assert_eq!(ideal_shards(&machines(count, cores)), ideal, "{count} machines with {cores} cores");
        }
        assert_eq!(ideal_shards(&[Capacity { machine: None, cores: Some(12) }; 3]), 6, "one machine counts once");
    }

    #[test]
    fn only_a_large_difference_changes_the_number() {
        assert_eq!([2, 4, 5, 1].map(|count| wanted_shards(12, &machines(count, 8))), [12, 12, 20, 4]);
        assert_eq!(wanted_shards(3, &machines(4, 2)), 4, "every node leads a shard");
        let mut nodes = machines(3, 2);
        nodes[0].cores = None;
        assert_eq!(wanted_shards(36, &nodes), 36, "the silent node may be a large one");
    }
}

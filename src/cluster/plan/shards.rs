//! Plans the number of shards, the nodes of new ones, and which ones go.
//!
//! A shard applies its log on one thread, so their number follows the cores. A new shard costs every replica of its slots a
//! copy, while a move costs one. So the number changes only when it is far from the ideal.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::replicas::plan_moves;
use super::view::{ShardView, View};
use crate::cluster::records::Reason;
use crate::limits::SHARDS_MAX;
use crate::types::{NodeId, ShardId};

/// Cores for each shard: one applies its log, and one serves its clients.
const SHARD_CORES: usize = 2;

/// A node that stays in the cluster.
#[derive(Clone, Copy, Debug)]
pub struct Capacity<'a> {
    /// Its machine; `None` is the one with the loopback interface.
    pub machine: Option<&'a str>,
    /// The cores that it uses; `None` while it does not answer.
    pub cores: Option<usize>,
}

/// The number of shards that suits some nodes best. Each node leads equally many, and one at least.
pub fn ideal_shards(nodes: &[Capacity<'_>]) -> usize {
    let mut machines = BTreeMap::<Option<&str>, usize>::new();
    for node in nodes {
        let cores = machines.entry(node.machine).or_default();
        *cores = node.cores.unwrap_or(0).max(*cores);
    }
    let by_cores = machines.values().sum::<usize>() / SHARD_CORES;
    by_cores.max(1).next_multiple_of(nodes.len().max(1)).min(SHARDS_MAX)
}

/// The number of shards that a cluster with `now` of them should have. A silent node never makes it shrink.
pub fn wanted_shards(now: usize, nodes: &[Capacity<'_>]) -> usize {
    let ideal = ideal_shards(nodes);
    let are_too_few = now < nodes.len().min(ideal) || now * 3 < ideal * 2;
    let are_too_many = now > ideal * 2 && nodes.iter().all(|node| node.cores.is_some());
    if are_too_few || are_too_many { ideal } else { now }
}

/// The replicas of shards that the view does not have yet, each with its leader first. `None` if too few nodes take replicas:
/// slots must not migrate to fewer copies than they have.
pub fn place_shards(mut view: View, new: &[ShardId]) -> Option<BTreeMap<ShardId, Vec<NodeId>>> {
    let mut placed: BTreeMap<ShardId, Vec<NodeId>> = new.iter().map(|id| (*id, Vec::new())).collect();
    let mut led = BTreeMap::<NodeId, usize>::new();
    view.shards
        .values()
        .filter_map(|shard| shard.replicas.first())
        .for_each(|node| *led.entry(*node).or_default() += 1);
    view.shards.extend(new.iter().map(|id| (*id, ShardView::default())));
    for planned in plan_moves(&view) {
        placed.entry(planned.shard).and_modify(|replicas| *replicas = planned.applied_to(replicas));
    }
    for replicas in placed.values_mut() {
        if replicas.len() < view.replication_factor.min(view.staying()) {
            return None;
        }
        replicas.sort_by_key(|node| (!view.nodes[node].may_lead, led.get(node).copied()));
        *led.entry(*replicas.first()?).or_default() += 1;
    }
    Some(placed)
}

/// So many shards to retire. First come those whose replicas would have to leave their nodes, then the newest.
pub fn choose_retiring(view: &View, count: usize) -> Vec<ShardId> {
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

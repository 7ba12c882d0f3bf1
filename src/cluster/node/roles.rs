//! The roles that Redis Cluster clients see for the nodes.
//!
//! A node leads some shards and follows others, but clients allow one role per address. So a node is listed only as the
//! *primary* of the shards that it leads. A node that leads none is listed as the *replica* of one primary, if it holds
//! all of that primary's shards. If every port serves all keys, CLUSTER NODES lists no replicas, and CLUSTER SLOTS and
//! SHARDS may list a node in both roles.

use std::collections::{BTreeMap, BTreeSet};

use super::ClusterNode;
use crate::cluster::metadata::state::ClusterState;
use crate::ordered::{ColdSort, IntoTree};
use crate::types::{NodeId, ShardId};

/// A shard's leader and replicas, as known to this node.
pub(crate) struct Placement {
    /// `None` if the leader is unknown or down.
    pub(crate) leader: Option<NodeId>,
    /// The nodes that hold the shard. The first is listed as its primary: the leader, or else a replica at which
    /// requests can wait for the next leader.
    pub(crate) replicas: Vec<NodeId>,
}

pub(crate) struct Roles {
    pub(crate) shards: BTreeMap<ShardId, Placement>,
    /// For each primary, the other nodes that hold all its shards.
    pub(crate) copies: BTreeMap<NodeId, BTreeSet<NodeId>>,
    /// Maps each replica to its primary.
    pub(crate) follows: BTreeMap<NodeId, NodeId>,
}

impl Roles {
    fn new(shards: BTreeMap<ShardId, Placement>) -> Self {
        let mut copies: BTreeMap<NodeId, BTreeSet<NodeId>> = BTreeMap::new();
        for (primary, others) in shards.values().filter_map(|shard| shard.replicas.split_first()) {
            let common = copies.entry(*primary).or_insert_with(|| others.iter().copied().into_set());
            common.retain(|node| others.contains(node));
        }
        let idle: BTreeSet<NodeId> =
            copies.values().flatten().copied().filter(|it| !copies.contains_key(it)).into_set();
        let (mut follows, mut counts) = (BTreeMap::new(), BTreeMap::<NodeId, usize>::new());
        for node in idle {
            let possible = copies.iter().filter(|(_, others)| others.contains(&node)).map(|(primary, _)| *primary);
            if let Some(primary) = possible.min_by_key(|primary| counts.get(primary).copied()) {
                *counts.entry(primary).or_default() += 1;
                follows.insert(node, primary);
            }
        }
        Self { shards, copies, follows }
    }

    pub(crate) fn primary(&self, shard: ShardId) -> Option<NodeId> {
        self.shards.get(&shard)?.replicas.first().copied()
    }

    pub(crate) fn replicas(&self, primary: NodeId) -> impl Iterator<Item = NodeId> {
        self.follows.iter().filter(move |(_, followed)| **followed == primary).map(|(node, _)| *node)
    }
}

impl ClusterNode {
    /// Derives the roles from the leaders of `shards`, which are the shards that own slots.
    pub(crate) fn roles(&self, state: &ClusterState, shards: impl Iterator<Item = ShardId>) -> Roles {
        let down: BTreeSet<NodeId> = state.nodes.keys().copied().filter(|node| self.is_down(*node)).into_set();
        let place = |shard: ShardId| {
            let record = state.shards.get(&shard)?;
            let leader = self.target(state, shard).known_leader().filter(|leader| !down.contains(leader));
            let mut replicas = match state.moves.get(&shard) {
                Some(current_move) if leader.is_some() && current_move.planned.to == leader => {
                    current_move.planned.applied_to(&record.replicas)
                }
                _ => record.replicas.clone(),
            };
            replicas.retain(|node| state.nodes.contains_key(node));
            replicas.cold_sort_by_key(|node| (Some(*node) != leader, down.contains(node)));
            Some((shard, Placement { leader, replicas }))
        };
        Roles::new(shards.filter_map(place).into_map())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the `(replica, primary)` pairs for shards whose first node is the leader.
    fn follows(shards: &[&[u64]]) -> Vec<(u64, u64)> {
        let place = |nodes: &&[u64]| Placement { leader: None, replicas: nodes.iter().copied().map(NodeId).collect() };
        let roles = Roles::new((1..).map(ShardId).zip(shards.iter().map(place)).collect());
        roles.follows.iter().map(|(replica, primary)| (replica.0, primary.0)).collect()
    }

    #[test]
    fn only_a_node_that_leads_nothing_is_a_replica() {
        assert!(follows(&[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]]).is_empty());
        assert_eq!(follows(&[&[2, 1, 3]]), [(1, 2), (3, 2)]);
        assert_eq!(follows(&[&[1, 3, 4], &[2, 3, 4]]), [(3, 1), (4, 2)], "replicas are spread");
        assert_eq!(follows(&[&[1, 2, 3], &[1, 2, 4]]), [(2, 1)], "a replica has all shards of its primary");
    }
}

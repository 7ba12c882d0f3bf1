//! The planner's input: the nodes and shards of a cluster.

use std::collections::BTreeMap;

use super::space::{DataSize, Purpose, Room, Space};
use crate::cluster::metadata::records::Reason;
use crate::types::{NodeId, ShardId};

#[derive(Clone, Debug, Default)]
pub struct View {
    pub nodes: BTreeMap<NodeId, NodeView>,
    /// Every replica is on one of `nodes`.
    pub shards: BTreeMap<ShardId, ShardView>,
    pub replication_factor: usize,
}

#[derive(Clone, Debug, Default)]
pub struct NodeView {
    /// If empty, the node shares a zone with no other.
    pub zone: String,
    pub takes_replicas: bool,
    /// The node lacks memory or disk space. It then receives no replicas, and gives some to nodes that have fewer.
    pub is_full: bool,
    pub may_lead: bool,
    /// Whether most requests enter at this node or its site, so that it should lead all its shards.
    pub has_clients: bool,
    /// Why all replicas must leave the node, if they must.
    pub evacuated: Option<Reason>,
    /// Whether the node is lost, regardless of whether it is also leaving.
    pub is_lost: bool,
    pub successor: Option<NodeId>,
    pub room: Room,
}

#[derive(Clone, Debug, Default)]
pub struct ShardView {
    /// The replicas, counting a move in progress as done. The first is the preferred leader.
    pub replicas: Vec<NodeId>,
    pub is_moving: bool,
    /// The replicas that have been broken for long enough to be replaced.
    pub broken: Vec<NodeId>,
    /// The number of healthy voters.
    pub healthy: usize,
    /// The size of one replica.
    pub bytes: u64,
    /// The size of one replica by engine; zero if unknown.
    pub data: DataSize,
    /// How much a replica will grow once slot ownership matches the ring.
    pub growth: Space,
}

impl ShardView {
    /// Returns the space that a node needs to receive a replica.
    pub fn needs(&self, purpose: Purpose) -> Space {
        let copy = self.data.to_copy();
        if purpose == Purpose::Optional { copy + self.growth } else { copy }
    }
}

pub(super) fn purpose_of(reason: Reason) -> Purpose {
    if reason <= Reason::Zone { Purpose::Required } else { Purpose::Optional }
}

impl View {
    pub(crate) fn staying(&self) -> usize {
        self.nodes.values().filter(|node| node.evacuated != Some(Reason::Leaving)).count()
    }

    /// Returns each shard's replicas as positions in [`View::nodes`].
    pub(super) fn positions(&self) -> Vec<Vec<usize>> {
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        let of = |shard: &ShardView| shard.replicas.iter().filter_map(|node| ids.binary_search(node).ok()).collect();
        self.shards.values().map(of).collect()
    }
}

//! The cluster as the planner sees it.

use std::collections::BTreeMap;

use super::space::{DataSize, Purpose, Room, Space};
use crate::cluster::metadata::records::Reason;
use crate::types::{NodeId, ShardId};

/// All that a plan depends on.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// The nodes.
    pub nodes: BTreeMap<NodeId, NodeView>,
    /// The shards. Their replicas are on these nodes.
    pub shards: BTreeMap<ShardId, ShardView>,
    /// Replicas that each shard should have.
    pub replication_factor: usize,
}

/// A node.
#[derive(Clone, Debug, Default)]
pub struct NodeView {
    /// Its zone. A node without one shares a zone with no other.
    pub zone: String,
    /// It may get replicas.
    pub takes_replicas: bool,
    /// It lacks memory or disk. It takes no replicas, but gives some to nodes that have fewer.
    pub is_full: bool,
    /// It may lead.
    pub may_lead: bool,
    /// Most requests enter at it, so it should lead all its shards.
    pub has_clients: bool,
    /// The reason for which all its replicas have to go.
    pub evacuated: Option<Reason>,
    /// It is lost, whether it leaves or not.
    pub is_lost: bool,
    /// The node that is to get its replicas.
    pub successor: Option<NodeId>,
    /// Its memory and disk.
    pub room: Room,
}

/// A shard.
#[derive(Clone, Debug, Default)]
pub struct ShardView {
    /// Its replicas, counting a move in progress as done. The first should lead.
    pub replicas: Vec<NodeId>,
    /// A move is in progress.
    pub is_moving: bool,
    /// Replicas that have been broken for too long.
    pub broken: Vec<NodeId>,
    /// The number of its healthy voters.
    pub healthy: usize,
    /// The size of one replica.
    pub bytes: u64,
    /// The same by engine; zero where it is unknown.
    pub data: DataSize,
    /// By how much a replica grows when all slots are where the ring wants them.
    pub growth: Space,
}

impl ShardView {
    /// What a node needs to get a replica.
    pub fn needs(&self, purpose: Purpose) -> Space {
        let copy = self.data.to_copy();
        if purpose == Purpose::Optional { copy + self.growth } else { copy }
    }
}

/// The purpose for which a move takes room.
pub(super) fn purpose_of(reason: Reason) -> Purpose {
    if reason <= Reason::Zone { Purpose::Required } else { Purpose::Optional }
}

impl View {
    /// The number of nodes that do not leave.
    pub fn staying(&self) -> usize {
        self.nodes.values().filter(|node| node.evacuated != Some(Reason::Leaving)).count()
    }

    /// The replicas of each shard, as positions in [`View::nodes`].
    pub(super) fn positions(&self) -> Vec<Vec<usize>> {
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        let of = |shard: &ShardView| shard.replicas.iter().filter_map(|node| ids.binary_search(node).ok()).collect();
        self.shards.values().map(of).collect()
    }
}

//! Prepares the nodes' reported free space for the planner: subtracts what the moves in flight will use, and computes
//! the growth from pending slot migrations.
//!
//! A node that reports no figures is treated as having unlimited space.

use super::resources::Resources;
use crate::cluster::metadata::records::Move;
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::reports::{Health, Reports};
use crate::cluster::plan::{DataSize, Purpose, Room, Space, View};
use crate::ordered::{IntoTree, VecMap};
use crate::types::{NodeId, ShardId};

type Nodes = VecMap<NodeId, Resources>;
type Sizes = VecMap<ShardId, DataSize>;

fn resources(state: &ClusterState, reports: &Reports) -> Nodes {
    let may_overdraw = state.split_frees_memory();
    let of = |health: &Health| {
        if may_overdraw && !health.replicas.is_empty() {
            Resources::with_overdraft(health)
        } else {
            Resources::of(health)
        }
    };
    reports.nodes.iter().map(|(id, report)| (*id, of(&report.health))).collect()
}

/// Returns each shard's size, taking the maximum over its replicas for each engine.
fn data_sizes(nodes: &Nodes) -> Sizes {
    let mut sizes = Sizes::new();
    for (shard, data) in nodes.values().flat_map(|it| &it.replicas) {
        let largest = sizes.entry(*shard).or_default();
        largest.hash_bytes = largest.hash_bytes.max(data.hash_bytes);
        largest.lsm_bytes = largest.lsm_bytes.max(data.lsm_bytes);
        largest.btree_bytes = largest.btree_bytes.max(data.btree_bytes);
        largest.compression_saved_bytes = largest.compression_saved_bytes.max(data.compression_saved_bytes);
    }
    sizes
}

/// Returns, for each node, the space still needed by the replicas that are moving to it or are closed on it.
pub(in crate::cluster) fn moving_in(state: &ClusterState, reports: &Reports) -> VecMap<NodeId, Space> {
    let nodes = resources(state, reports);
    rest_of_moves(state, reports, &nodes, &data_sizes(&nodes))
}

fn rest_of_moves(state: &ClusterState, reports: &Reports, nodes: &Nodes, sizes: &Sizes) -> VecMap<NodeId, Space> {
    let mut moving = VecMap::<NodeId, Space>::new();
    // Include finished moves, because the receiver may have measured its free space before the data arrived.
    let finished = reports.nodes.values().flat_map(|report| report.finished.values()).map(|(record, _)| record);
    let records = state.moves.values().chain(finished.filter(|record| !record.is_aborted));
    let in_flight = records.filter_map(|record| Some((record.planned.shard, record.planned.to?)));
    // A closed replica will need its space again when it opens.
    let voters = state.shards.iter().flat_map(|(id, shard)| shard.replicas.iter().map(move |node| (*id, *node)));
    let unreported = voters.filter(|(shard, node)| nodes.get(node).is_some_and(|it| !it.replicas.contains_key(shard)));
    for (shard, to) in in_flight.chain(unreported).into_set() {
        let arrived = nodes.get(&to).and_then(|it| it.replicas.get(&shard)).map(|data| data.to_copy());
        let total = moving.entry(to).or_default();
        *total = *total + (sizes.get(&shard).copied().unwrap_or_default().to_copy() - arrived.unwrap_or_default());
    }
    moving
}

/// Returns, for each shard, the space that a replica will gain and release until slot ownership matches the ring.
/// Assumes that all slots of a shard have the same size.
fn migrations(state: &ClusterState, sizes: &Sizes) -> VecMap<ShardId, (Space, Space)> {
    let mut flows = VecMap::<ShardId, (Space, Space)>::new();
    let mut slots = VecMap::<ShardId, VecMap<ShardId, u64>>::new();
    for (slot, claim) in state.owners.iter() {
        *slots.entry(claim.owner).or_default().entry(state.ring.owner(slot).unwrap_or(claim.owner)).or_default() += 1;
    }
    for (source, targets) in slots {
        let (data, owned) = (sizes.get(&source).copied().unwrap_or_default(), targets.values().sum());
        for (target, count) in targets.into_iter().filter(|(target, _)| *target != source) {
            let gained = &mut flows.entry(target).or_default().0;
            *gained = *gained + data.occupied().scaled(count, owned);
            let released = &mut flows.entry(source).or_default().1;
            *released = *released + data.released().scaled(count, owned);
        }
    }
    flows
}

pub(in crate::cluster) fn add_capacity(view: &mut View, state: &ClusterState, reports: &Reports) {
    let nodes = resources(state, reports);
    let sizes = data_sizes(&nodes);
    let (moving, flows) = (rest_of_moves(state, reports, &nodes, &sizes), migrations(state, &sizes));
    let mut node_flows = VecMap::<NodeId, (Space, Space)>::new();
    for (id, shard) in &mut view.shards {
        let (gained, released) = flows.get(id).copied().unwrap_or_default();
        (shard.data, shard.growth) = (sizes.get(id).copied().unwrap_or_default(), gained - released);
        for node in &shard.replicas {
            let total = node_flows.entry(*node).or_default();
            *total = (total.0 + gained, total.1 + released);
        }
    }
    for (id, node) in &mut view.nodes {
        let Some(resources) = nodes.get(id) else { continue };
        let (room, (gained, released)) = (resources.room(), node_flows.get(id).copied().unwrap_or_default());
        let free = room.free - resources.reserved - moving.get(id).copied().unwrap_or_default();
        node.room = Room { free, growth: gained - released, ..room };
    }
}

/// Returns the node that would send a move's copy, the space that sending needs, and the node's spare space. The node
/// that gives up its replica is the last choice, because a leader transfers leadership before it leaves.
pub(in crate::cluster) fn sender(view: &View, reports: &Reports, planned: &Move) -> Option<(NodeId, Space, Space)> {
    let shard = view.shards.get(&planned.shard).filter(|_| planned.to.is_some())?;
    let candidates = reports.leader(planned.shard).into_iter().chain(shard.replicas.iter().copied());
    let sender = candidates.filter(|node| reports.has(*node)).min_by_key(|node| Some(*node) == planned.from)?;
    // The sender's copy is temporary, and the move may relieve a nearly full disk, so it may use half of the margin.
    let room = view.nodes.get(&sender)?.room;
    Some((sender, shard.data.to_send(), room.free - room.margin(Purpose::Temporary).scaled(1, 2)))
}

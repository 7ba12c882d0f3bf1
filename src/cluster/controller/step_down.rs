//! Transfers leadership away from a leader that cannot serve all clients or reach all running replicas.
//!
//! The leader decides this itself, based on `reachability`: the coordinator may be the partitioned node, and an
//! unreachable node receives no metadata. A leader steps down only for a strictly better voter, so leadership does not
//! move when all voters are equally impaired.

use std::sync::Weak;
use std::time::{Duration, Instant};

use super::leaders::{hand_over, is_caught_up, successors};
use crate::clock;
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::ClusterNode;
use crate::cluster::reachability::{Evidence, Impairment};
use crate::ordered::{ColdSort, VecMap};
use crate::raft::Group;
use crate::runtime;
use crate::types::{NodeId, ShardId};

/// How often a node checks whether it is impaired.
const ROUND: Duration = Duration::from_millis(100);
/// The minimum interval between transfer attempts for one group.
const RETRY: Duration = Duration::from_secs(1);

pub(in crate::cluster) async fn step_down_forever(node: Weak<ClusterNode>) {
    let mut attempted = VecMap::<ShardId, Instant>::new();
    loop {
        tokio::time::sleep(ROUND).await;
        let Some(node) = node.upgrade().filter(|node| !node.is_ending()) else { return };
        let Some(state) = node.state().filter(|_| node.reachability.lock().is_impaired(node.number)) else { continue };
        attempted.retain(|_, at| at.elapsed() < RETRY);
        let mut due = |group: &Group| {
            let better = better_voters(&node, &state, group).filter(|_| !attempted.contains_key(&group.id()))?;
            attempted.insert(group.id(), clock::instant());
            tracing::warn!(group = group.id().0, "stepping down as leader: {}", reason(&node, better.0));
            Some(better.1)
        };
        if let Some(metadata) = node.metadata().cloned()
            && let Some(voters) = due(metadata.group())
        {
            runtime::spawn(async move { hand_over(metadata.group(), voters).await });
        }
        let shards = node.shards.all();
        for shard in shards {
            if let Some(voters) = due(shard.group()) {
                runtime::spawn(async move { hand_over(shard.group(), voters).await });
            }
        }
    }
}

/// Returns this node's impairment and the voters that would lead the group better, best first. Returns `None` if there
/// are none or this node is not the leader.
fn better_voters(node: &ClusterNode, state: &ClusterState, group: &Group) -> Option<(Impairment, Vec<NodeId>)> {
    let (id, status) = (group.id(), group.status());
    let mut voters = successors(node, &status);
    let members: Vec<NodeId> = status.matched.keys().copied().collect();
    let reachability = node.reachability.lock();
    let impairment = |voter, evidence| reachability.impairment(voter, id, &members, evidence);
    let own = impairment(node.number, Evidence::Confirmed);
    // If this disk is stalled, skip voters whose disk was recently slow or nearly full. Otherwise leadership would
    // rotate among slow disks.
    let is_as_slow = |voter| node.log.is_disk_stalled() && impairment(voter, Evidence::Recent).refuses_writes;
    voters.retain(|voter| {
        reachability.is_running(*voter)
            && !is_as_slow(*voter)
            && impairment(*voter, Evidence::Suspected) < own
            && is_caught_up(&status, *voter)
            // A leaving voter would have to transfer leadership again.
            && !state.is_leaving(*voter)
            && state.moves.get(&id).is_none_or(|record| record.planned.from != Some(*voter))
    });
    let preferred = state.shards.get(&id).and_then(|record| record.replicas.first());
    voters.cold_sort_by_key(|voter| {
        let impairments = [Evidence::Suspected, Evidence::Recent].map(|evidence| impairment(*voter, evidence));
        (impairments, !state.may_lead(*voter), Some(voter) != preferred)
    });
    (!voters.is_empty()).then_some((own, voters))
}

fn reason(node: &ClusterNode, impairment: Impairment) -> &'static str {
    match impairment {
        Impairment { refuses_writes: true, .. } if node.log.is_disk_stalled() => "its disk is stalled",
        Impairment { refuses_writes: true, .. } => "its disk is full",
        Impairment { unserved_nodes: 1.., .. } => "some running nodes cannot connect to it",
        _ => "it cannot connect to some running replicas",
    }
}

//! Adds and removes replicas as the cluster's controller does.
//!
//! The fault injector chooses the desired voters. The leader adds them as learners, and promotes them once they are
//! trusted. A node checks with the leader before it opens or deletes a replica. These checks bypass the simulated
//! network.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;

use super::super::super::rebuild::Promise;
use super::super::super::{Group, MembershipError};
use super::chance;
use super::world::{World, address, pause, sides};
use crate::types::NodeId;

/// Moves the membership towards the desired voters, while this replica is the leader.
pub(super) async fn reconcile(world: Arc<World>, id: u64, group: Arc<Group>) {
    loop {
        pause(20, 300).await;
        if group.read_gate() && !world.is_controller_stalled(id) {
            // A failed step is retried in the next iteration.
            drop(step(&world, NodeId(id), &group).await);
        }
    }
}

async fn step(world: &World, own: NodeId, group: &Group) -> Result<(), MembershipError> {
    let wanted: BTreeSet<NodeId> = world.wanted.lock().iter().copied().map(NodeId).collect();
    let status = group.status();
    let is_trusted = |node: &&NodeId| world.group(node.0).is_some_and(|group| !group.status().untrusted);
    if status.is_changing {
        // A leader cannot remove itself, so it reverts to the old voters if it is not among the new ones.
        let Some(side) = sides(group).into_iter().rfind(|side| side.contains(&own.0)) else { return Ok(()) };
        return group.change_voters(&side.into_iter().map(NodeId).collect(), false).await;
    }
    if let Some(node) = wanted.difference(&status.voters).find(|node| !status.learners.contains(node)) {
        return group.add_learner(*node, &address(node.0), Duration::ZERO).await;
    }
    let leaver = status.voters.difference(&wanted).find(|node| **node != own);
    if let Some(newcomer) = status.learners.intersection(&wanted).find(is_trusted) {
        let voters = status.voters.iter().filter(|node| Some(*node) != leaver).chain([newcomer]);
        return group.change_voters(&voters.copied().collect(), false).await;
    }
    if !wanted.contains(&own)
        && let Some(successor) = status.voters.intersection(&wanted).find(is_trusted)
    {
        return group.transfer_leader(*successor).await;
    }
    match status.learners.difference(&wanted).next().or(leaver.filter(|_| wanted.is_subset(&status.voters))) {
        Some(node) => group.remove(*node).await,
        None => Ok(()),
    }
}

/// Waits until node `id` should have a replica, and returns the leader's vote.
pub(super) async fn wait_to_come(world: &World, id: u64) -> Promise {
    loop {
        pause(20, 100).await;
        if let Some(node) = world.leader()
            && let Some(leader) = world.group(node)
            && is_needed(world, &leader, id)
        {
            return Promise { term: leader.status().term, node };
        }
    }
}

/// Waits until the leader no longer needs node `id`. Some nodes check late, and keep their old membership until then.
pub(super) async fn wait_to_go(world: &World, id: u64) {
    loop {
        pause(20, if chance::one_in(8) { 5000 } else { 200 }).await;
        if !world.is_controller_stalled(id)
            && world.leading_group().is_some_and(|leader| !is_needed(world, &leader, id))
        {
            return;
        }
    }
}

fn is_needed(world: &World, leader: &Group, id: u64) -> bool {
    let metrics = leader.raft().expect("it has a bus").metrics();
    let now = metrics.borrow_watched();
    // An uncommitted removal may still be undone.
    let memberships = [&now.membership_config, &now.committed_membership_config];
    world.wanted.lock().contains(&id) || memberships.iter().any(|membership| membership.get_node(&id).is_some())
}

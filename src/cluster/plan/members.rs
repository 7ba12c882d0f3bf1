//! Picks one raft group's next step towards its desired voters: add a learner, swap voters by joint consensus, then
//! remove the old member.
//!
//! A new member replaces a voter in a single joint change, and only once it is healthy. So the number of healthy voters
//! never falls, unless fewer voters are wanted.

use std::collections::BTreeSet;

use crate::ordered::IntoTree;
use crate::raft::Members;
use crate::types::NodeId;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    AddLearner(NodeId),
    /// Makes these members the voters, and the others learners.
    ChangeVoters(BTreeSet<NodeId>),
    /// Transfers leadership to this voter, because the leader is to be removed.
    HandOver(NodeId),
    RemoveLearner(NodeId),
    /// Nothing can be done until more members are healthy.
    Wait,
    Done,
}

/// Returns the next step for `leader`. `wanted` lists the desired voters, better leaders first. The nodes in
/// `followers` must be members, voting or not. A `healthy` member responds, has lost no entries and is nearly
/// caught up.
pub(crate) fn next_step(
    leader: NodeId,
    now: &Members,
    (wanted, followers): (&[NodeId], &BTreeSet<NodeId>),
    healthy: &BTreeSet<NodeId>,
) -> Step {
    let Members { voters, learners, is_joint, .. } = now;
    let is_healthy_voter = |node: &&NodeId| voters.contains(node) && healthy.contains(node);
    if *is_joint {
        if voters.contains(&leader) {
            return Step::ChangeVoters(voters.clone());
        }
        return wanted.iter().chain(voters).find(is_healthy_voter).map_or(Step::Wait, |node| Step::HandOver(*node));
    }
    // Transfer leadership before sending any copy, because the next leader would restart it.
    if !wanted.contains(&leader)
        && let Some(node) = wanted.iter().find(is_healthy_voter)
    {
        return Step::HandOver(*node);
    }
    if let Some(node) = wanted.iter().chain(followers).find(|node| !now.contains(**node)) {
        return Step::AddLearner(*node);
    }
    let newcomer = wanted.iter().copied().find(|node| learners.contains(node) && healthy.contains(node));
    let unwanted = voters.iter().copied().filter(|node| !wanted.contains(node) && *node != leader);
    let leaver = unwanted.min_by_key(|node| healthy.contains(node));
    let next: BTreeSet<NodeId> = voters.iter().copied().filter(|node| Some(*node) != leaver).chain(newcomer).into_set();
    let all_vote = wanted.iter().all(|node| voters.contains(node));
    let has_majority = next.intersection(healthy).count() * 2 > next.len();
    if (newcomer.is_some() || (leaver.is_some() && all_vote)) && has_majority {
        return Step::ChangeVoters(next);
    }
    match learners.iter().find(|node| !wanted.contains(node) && !followers.contains(node)) {
        Some(node) => Step::RemoveLearner(*node),
        None if all_vote && voters.len() == wanted.len() => Step::Done,
        None => Step::Wait,
    }
}

//! The next step of one raft group towards its wanted voters: learner, joint change, leaver last.
//!
//! A newcomer takes the place of a voter in one joint change, and only when it is healthy. So the number of healthy
//! voters does not fall, unless fewer voters are wanted.

use std::collections::BTreeSet;

use crate::ordered::IntoTree;
use crate::raft::Members;
use crate::types::NodeId;

/// A step that a group's leader takes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// The node becomes a learner.
    AddLearner(NodeId),
    /// These members become the voters, and the others learners.
    ChangeVoters(BTreeSet<NodeId>),
    /// The leader is not to stay, and this voter takes over.
    HandOver(NodeId),
    /// The learner leaves.
    RemoveLearner(NodeId),
    /// Nothing can be done before more members are healthy.
    Wait,
    /// The members are as wanted.
    Done,
}

/// The next step of `leader`. The earlier of the `wanted` voters are the better leaders. The nodes in `followers` are to
/// be members whether they vote or not. A `healthy` member answers, is trusted and has nearly all entries.
pub fn next_step(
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
    // Before any copy is sent: the next leader would begin it again.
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

//! Changes the membership of the raft groups that this node leads to match the metadata.
//!
//! Before each step, the leader confirms its leadership with a majority and then reads the current metadata. So it
//! never acts on older metadata than a previous leader did. It keeps no state between steps.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::error::ServiceError;
use crate::cluster::metadata::METADATA_GROUP;
use crate::cluster::metadata::records::MoveRecord;
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::reports::LAG_MAX_ENTRIES;
use crate::cluster::node::{ClusterNode, ask, services};
use crate::cluster::plan::{Step, next_step, plan_voters};
use crate::codec::{Decode, Encode};
use crate::fail_point::FailPoint;
use crate::ordered::{ColdSort, IntoTree};
use crate::raft::rebuild::{self, Promise};
use crate::raft::{Group, Members, MembershipError, Role};
use crate::runtime::{self, join_all};
use crate::shard::Shard;
use crate::types::{LogIndex, NodeId, ShardId};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_millis(500);
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for a membership change. The next step discovers the outcome.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// The most entries by which a `healthy` member's log may lag. Commits may have to wait for a new voter to catch up.
const NEW_VOTER_LAG_MAX_ENTRIES: u64 = 256;

/// Starts a task for each group led by this node that has a move, or whose members do not match the metadata.
pub(in crate::cluster) fn follow(node: &Arc<ClusterNode>, state: &ClusterState) {
    node.controller
        .finished
        .lock()
        .retain(|shard, (record, _)| state.moves.get(shard) == Some(record) || record.epoch >= state.epoch);
    let is_due = |group: &Group| {
        let (id, Some(status)) = (group.id(), group.status_as_leader()) else { return false };
        let (wanted, followers) = wanted_members(state, id, &status.voters);
        let wanted = wanted.into_set();
        let differs = status.is_changing || status.voters != wanted || status.learners != &followers - &wanted;
        (differs || state.moves.contains_key(&id)) && node.controller.changing.lock().insert(id)
    };
    let shards = node.shards.all();
    for shard in shards.into_iter().filter(|shard| is_due(shard.group())) {
        let node = Arc::clone(node);
        runtime::spawn(async move { change_members(&node, shard.group(), Some(&shard)).await });
    }
    if let Some(metadata) = node.metadata().filter(|metadata| is_due(metadata.group())).cloned() {
        let node = Arc::clone(node);
        runtime::spawn(async move { change_members(&node, metadata.group(), None).await });
    }
}

/// Returns the desired voters (those allowed to lead come first), and the nodes that must be members, voting or not.
fn wanted_members(state: &ClusterState, id: ShardId, voters: &BTreeSet<NodeId>) -> (Vec<NodeId>, BTreeSet<NodeId>) {
    let mut wanted = match (state.shards.get(&id), state.moves.get(&id)) {
        (Some(shard), None) => shard.replicas.clone(),
        (Some(shard), Some(record)) if !record.is_aborted => record.planned.applied_to(&shard.replicas),
        (None, _) if id == METADATA_GROUP => plan_voters(&state.view(), voters),
        _ => voters.iter().copied().collect(),
    };
    wanted.cold_sort_by_key(|node| !state.may_lead(*node));
    (wanted, if id == METADATA_GROUP { state.nodes.keys().copied().into_set() } else { BTreeSet::new() })
}

/// Takes steps until the membership is as desired or leadership is lost. `shard` is `None` for the metadata group.
async fn change_members(node: &ClusterNode, group: &Group, shard: Option<&Shard>) {
    while group.leadership().borrow().role == Role::Leader && !node.is_ending() {
        match take_step(node, group, shard).await {
            Ok(Step::Done) => break,
            Ok(Step::Wait) => tokio::time::sleep(POLL_INTERVAL).await,
            Ok(step) => tracing::debug!(group = group.id().0, ?step, "Raft membership changed"),
            Err(error) => {
                tracing::debug!(group = group.id().0, %error, "Raft membership change failed");
                tokio::time::sleep(RETRY).await;
            }
        }
    }
    node.controller.changing.lock().remove(&group.id());
}

async fn take_step(node: &ClusterNode, group: &Group, shard: Option<&Shard>) -> anyhow::Result<Step> {
    let members = group.members().await?;
    let state = node.current_state().await.map_err(anyhow::Error::msg)?;
    let (wanted, followers) = wanted_members(&state, group.id(), &members.voters);
    let concerned = members.voters.iter().chain(&wanted).copied().chain(state.holders(group.id()));
    let healthy = healthy(node, group, concerned.into_set()).await;
    let step = match state.moves.get(&group.id()).filter(|record| has_lost_newcomer(record, &members, &healthy)) {
        None => next_step(node.number, &members, (&wanted, &followers), &healthy),
        // Keep the old replica as a learner until the new one recovers. If the move is aborted, it votes again.
        Some(record) if !record.is_aborted => Step::Wait,
        Some(_) => next_step(node.number, &members, (&state.shards[&group.id()].replicas, &followers), &healthy),
    };
    if let (Step::AddLearner(_), Some(shard)) = (&step, shard) {
        // Purging the start of the log forces raft to send the learner this snapshot. Unlike the log, a snapshot is
        // rate-limited and contains each key only once.
        let contained = shard.snapshot().await?;
        group.purge(contained.min(LogIndex(1))).await?;
    }
    anyhow::ensure!(group.leadership().borrow().term == members.term, "the leader changed in the meantime");
    let change = async {
        match &step {
            Step::AddLearner(learner) => {
                let address = state.nodes.get(learner).map(|record| record.bus_address()).unwrap_or_default();
                match group.add_learner(*learner, &address, Duration::ZERO).await {
                    Err(MembershipError::Timeout) => Ok(()),
                    added => added,
                }
            }
            Step::ChangeVoters(voters) => group.change_voters(voters, true).await,
            Step::HandOver(to) => {
                let mut others = wanted.iter().filter(|other| *other != to && members.voters.contains(other));
                let mut handed = group.transfer_leader(*to).await;
                while let (Err(MembershipError::Unwilling { .. }), Some(other)) = (&handed, others.next()) {
                    handed = group.transfer_leader(*other).await;
                }
                handed
            }
            Step::RemoveLearner(learner) => group.remove(*learner).await,
            Step::Wait | Step::Done => Ok(()),
        }
    };
    tokio::time::timeout(CHANGE_TIMEOUT, change).await??;
    match (&step, state.moves.get(&group.id())) {
        (Step::AddLearner(_), Some(_)) => FailPoint::LearnerAdded.reach(),
        (Step::ChangeVoters(_), Some(_)) => FailPoint::VotersChanged.reach(),
        (Step::Done, Some(record)) => {
            drop(node.controller.finished.lock().insert(group.id(), (*record, members.voters)))
        }
        _ => {}
    }
    Ok(step)
}

/// Returns whether a move's new replica is an unhealthy voter, while the old replica is still a healthy learner.
fn has_lost_newcomer(record: &MoveRecord, members: &Members, healthy: &BTreeSet<NodeId>) -> bool {
    !members.is_joint
        && record.planned.to.is_some_and(|to| members.voters.contains(&to) && !healthy.contains(&to))
        && record.planned.from.is_some_and(|from| members.learners.contains(&from) && healthy.contains(&from))
}

/// Returns this node, plus the `nodes` whose replica is open, has lost no entries and is nearly caught up.
async fn healthy(node: &ClusterNode, group: &Group, nodes: BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let status = group.status();
    let applied = status.applied.unwrap_or(0);
    let has_log = |other: &NodeId| {
        status.matched.get(other).copied().flatten().is_some_and(|it| it + NEW_VOTER_LAG_MAX_ENTRIES >= applied)
    };
    let unheard = group.unheard();
    let is_there = |other: &NodeId| !unheard.contains(other);
    let asking = nodes.into_iter().filter(has_log).filter(is_there).map(|other| async move {
        let asked = tokio::time::timeout(ASK_TIMEOUT, node.ask(other, &ask::Question::Replicas)).await;
        let Ok(Ok(ask::Reply::Replicas(replicas))) = asked else { return None };
        let replica = replicas.get(&group.id().0)?;
        (replica.is_sound() && replica.applied + LAG_MAX_ENTRIES >= applied).then_some(other)
    });
    join_all(asking).await.into_iter().flatten().chain([node.number]).into_set()
}

/// A leader's answer to whether a node belongs to its shard. A majority confirmed the leader after the request arrived.
/// For a retired shard, any node answers, without that confirmation.
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub(super) struct Membership {
    /// Whether the node is a member, or the metadata assigns it a replica.
    pub(super) is_needed: bool,
    /// Whether the node's vote may count in an election.
    pub(super) may_vote: bool,
    /// The leader's current raft vote.
    pub(in crate::cluster) promise: Promise,
}

/// Serves requests from nodes about their membership in a shard that this node leads.
pub(in crate::cluster) fn serve(node: &Arc<ClusterNode>) {
    let answer = |node: Arc<ClusterNode>, other: NodeId, id: ShardId| async move {
        if node.state().is_some_and(|state| state.is_retired(id)) {
            // The caller may not know of the retirement: a node that was removed while down receives no newer metadata.
            return Ok(Membership { is_needed: false, may_vote: true, promise: Promise::default() });
        }
        let shard = node.shard(id).ok_or(ServiceError::NoReplica)?;
        let members = shard.group().members().await?;
        Ok::<_, ServiceError>(Membership {
            is_needed: members.contains(other) || node.current_state().await?.holders(id).contains(&other),
            may_vote: members.voters.contains(&other) || (members.is_joint && members.contains(other)),
            promise: rebuild::promise(&node.log, id),
        })
    };
    node.bus.serve(services::MEMBERSHIP, node.try_handler(answer));
}

/// Asks a shard's leader about this node's membership. Returns `None` if no leader responds.
pub(super) async fn ask_leader(node: &ClusterNode, id: ShardId) -> Option<Membership> {
    let mut others: BTreeSet<NodeId> =
        node.state()?.holders(id).into_iter().chain(node.heard_of(id).leader()).into_set();
    others.remove(&node.number);
    let id = &id;
    let asking: Vec<_> = others.into_iter().map(|other| Box::pin(node.call(other, services::MEMBERSHIP, id))).collect();
    if asking.is_empty() {
        return None;
    }
    let first = tokio::time::timeout(ASK_TIMEOUT, futures_util::future::select_ok(asking)).await;
    first.ok()?.ok().map(|(membership, _)| membership)
}

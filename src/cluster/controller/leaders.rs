//! Transfers leadership: to each shard's preferred node, and to other nodes before this node shuts down.
//!
//! [`Group::transfer_leader`] first asks the successor whether it can lead. Otherwise a replica that is closed, has
//! just started or may lack entries would refuse only after the leader has given up its lease.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::clock;
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::ClusterNode;
use crate::cluster::node::ask::{Question, Reply};
use crate::cluster::reachability::Evidence;
use crate::ordered::{ColdSort, VecMap};
use crate::raft::{Group, GroupStatus, MembershipError, Role};
use crate::runtime::{self, join_all};
use crate::types::{NodeId, ShardId};

/// How long a leader waits before each attempt to transfer leadership to the preferred node.
const SETTLED: Duration = Duration::from_secs(5);
/// Replaces `SETTLED` on a node that is not allowed to lead.
const RETRY: Duration = Duration::from_secs(1);
/// The most entries by which a successor may lag.
const SUCCESSOR_LAG_MAX_ENTRIES: u64 = 1000;

/// For each group that this node leads: when it became leader, or when it last attempted a transfer.
pub(super) type Since = VecMap<ShardId, Instant>;

/// Transfers leadership of each shard to its preferred node, if that node is connected and nearly caught up. A node
/// that is not allowed to lead transfers all its groups to any node that is.
pub(in crate::cluster) fn spread(node: &Arc<ClusterNode>, state: &ClusterState, led_since: &mut Since) {
    let (now, may_lead) = (clock::instant(), state.may_lead(node.number));
    let mut candidates_of = |group: &Group| {
        let id = group.id();
        if group.leadership().borrow().role != Role::Leader {
            led_since.remove(&id);
            return None;
        }
        let since = *led_since.entry(id).or_insert(now);
        let current_move = state.moves.get(&id);
        // Do not transfer during a move: a new leader would restart the move's copy.
        if now.duration_since(since) < if may_lead { SETTLED } else { RETRY } || (may_lead && current_move.is_some()) {
            return None;
        }
        let preferred = state.shards.get(&id).and_then(|record| record.replicas.first());
        if may_lead && preferred.is_none_or(|preferred| *preferred == node.number) {
            return None;
        }
        let status = group.status();
        let mut candidates = successors(node, &status);
        // Leadership must not return to a node that would step down again.
        let evidence = if may_lead { Evidence::Recent } else { Evidence::Suspected };
        let members: Vec<NodeId> = status.matched.keys().copied().collect();
        let impairment = |voter, evidence| node.reachability.lock().impairment(voter, id, &members, evidence);
        candidates.retain(|other| {
            is_caught_up(&status, *other)
                && impairment(*other, evidence) <= impairment(node.number, evidence)
                && impairment(*other, Evidence::Suspected) <= impairment(node.number, Evidence::Suspected)
                && !(may_lead && impairment(*other, Evidence::Suspected).refuses_writes)
                && state.may_lead(*other)
                && current_move.is_none_or(|record| record.planned.from != Some(*other))
                && (!may_lead || Some(other) == preferred)
        });
        candidates.cold_sort_by_key(|other| Some(other) != preferred);
        candidates.first()?;
        led_since.insert(id, now);
        Some(candidates)
    };
    if let Some(metadata) = node.metadata().cloned()
        && let Some(candidates) = candidates_of(metadata.group())
    {
        runtime::spawn(async move {
            if !may_lead || keeps_up(metadata.group(), candidates[0]).await {
                hand_over(metadata.group(), candidates).await;
            }
        });
    }
    let shards = node.shards.all();
    // Skip shards that are copying slots to another shard, because a new leader would restart the copy.
    let shards = shards.into_iter().filter(|shard| !may_lead || !shard.slots.is_copying());
    let due = shards.filter_map(|shard| Some((candidates_of(shard.group())?, shard)));
    // Unless this node must stop leading, transfer one shard per round: a transfer leaves a shard briefly leaderless.
    for (candidates, shard) in due.take(if may_lead { 1 } else { usize::MAX }) {
        let (node, count) = (Arc::clone(node), shard.search.built_count());
        runtime::spawn(async move {
            // Searches would have to wait if the successor were still building its indexes.
            let question = Question::HasIndexes { shard: shard.id().0, count };
            if may_lead && count > 0 && !matches!(node.ask(candidates[0], &question).await, Ok(Reply::HasIndexes(true)))
            {
                tracing::debug!(shard = shard.id().0, "the preferred leader has not built its search indexes yet");
            } else if !may_lead || keeps_up(shard.group(), candidates[0]).await {
                hand_over(shard.group(), candidates).await;
            }
        });
    }
}

pub(super) fn is_caught_up(status: &GroupStatus, member: NodeId) -> bool {
    let matched = status.matched.get(&member).copied().flatten();
    matched.is_some_and(|matched| matched + SUCCESSOR_LAG_MAX_ENTRIES >= status.last_log_index.unwrap_or(0))
}

/// Returns whether a member acknowledges the end of the log quickly, several times in a row. The group has no leader
/// while a successor waits for missing entries, and on a saturated link a few entries take seconds.
async fn keeps_up(group: &Group, member: NodeId) -> bool {
    const SAMPLES: usize = 3;
    const LAG_MAX: Duration = Duration::from_millis(300);
    const POLL: Duration = Duration::from_millis(10);
    for _ in 0..SAMPLES {
        let (end, until) = (group.status().last_log_index, clock::instant() + LAG_MAX);
        while group.status().matched.get(&member).copied().flatten() < end {
            if clock::instant() >= until {
                return false;
            }
            tokio::time::sleep(POLL).await;
        }
    }
    true
}

pub(in crate::cluster) async fn hand_over(group: &Group, candidates: Vec<NodeId>) {
    let id = group.id().0;
    for to in candidates {
        match group.transfer_leader(to).await {
            Ok(()) => return tracing::debug!(group = id, to = format!("{:016x}", to.0), "leadership transferred"),
            Err(error @ MembershipError::Unwilling { .. }) => {
                tracing::debug!(group = id, %error, "leadership transfer failed");
            }
            Err(error) => return tracing::warn!(group = id, %error, "leadership transfer failed"),
        }
    }
}

/// Transfers all of this node's leaderships before it shuts down.
pub(crate) async fn hand_everything_over(node: &Arc<ClusterNode>) {
    const TIMEOUT: Duration = Duration::from_secs(3);
    node.lifecycle.end();
    let Some(metadata) = node.metadata() else { return };
    let shards = node.shards.all();
    let state = metadata.state();
    let moving = shards.iter().map(|shard| shard.group()).chain([metadata.group()]).map(|group| {
        let mut candidates = successors(node, &group.status());
        let impairment = |voter| node.reachability.lock().impairment(voter, group.id(), &[], Evidence::Suspected);
        candidates.sort_by_cached_key(|other| (impairment(*other), !state.may_lead(*other)));
        hand_over(group, candidates)
    });
    let _ = tokio::time::timeout(TIMEOUT, join_all(moving)).await;
}

/// Returns the other connected voters, most up to date first. Empty unless this node is the leader.
pub(in crate::cluster) fn successors(node: &ClusterNode, status: &GroupStatus) -> Vec<NodeId> {
    if status.state != Role::Leader {
        return Vec::new();
    }
    let is_there = |number: &NodeId| status.voters.contains(number) && node.is_connected(*number);
    let mut found: Vec<_> = status.matched.iter().filter(|(number, _)| is_there(number)).collect();
    found.cold_sort_by_key(|(_, index)| std::cmp::Reverse(**index));
    found.into_iter().map(|(number, _)| *number).collect()
}

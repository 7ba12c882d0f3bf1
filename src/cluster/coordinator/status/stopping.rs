//! Decides whether this node may stop now, for orchestrators that stop nodes without looking at the cluster.
//!
//! A node that wants to stop drains itself first. Drain jobs are numbered in the metadata, so several such nodes take
//! turns: each counts the nodes with an earlier job as stopped.

use std::time::Duration;

use super::facts::{Facts, name};
use crate::cluster::coordinator::error::OrderError;
use crate::cluster::coordinator::orders::Order;
use crate::cluster::metadata::records::JobKind;
use crate::cluster::node::ClusterNode;
use crate::types::{NodeId, ShardId};
use crate::{clock, datadir, runtime};

/// With fewer voters, every stop ends the majority, so waiting would not help.
const SPARING_VOTERS_MIN: usize = 3;
const MAJORITY_LOST_AFTER: Duration = Duration::from_secs(10);

/// Prepares the node's stop, and returns why the stop must wait. Call it again until it returns `None`. If `leaves`,
/// the node first removes itself. A node that is leaving, on whoever's order, stops only after it has left.
pub(crate) async fn prepare_stop(node: &ClusterNode, leaves: bool) -> Option<String> {
    if node.is_removed() {
        return forget_cluster(node).await;
    }
    // A node without metadata is no voter.
    node.state()?;
    let own = node.name.clone();
    let order =
        if leaves { Order::Remove { nodes: vec![own], are_dead: false, is_forced: false } } else { Order::Drain(own) };
    let ordered = node.order(&order).await;
    let Some(facts) = settled_facts(node).await else { return Some("it is just being removed".to_owned()) };
    if facts.state.is_leaving(node.number) {
        return Some("its replicas are moving to other nodes; see 'kvorum cluster jobs'".to_owned());
    }
    let mut groups = facts.groups_in_use().map(|(group, _)| *group).filter(|it| facts.runs_with(*it, node.number));
    let own_drain = JobKind::Drain(node.process);
    let turn = match ordered {
        Err(why) if leaves => return Some(format!("it cannot leave the cluster: {why}")),
        // The job of the node's last process is about to end, and then gives no turn.
        Ok(_) if facts.state.running_job(Some(node.number), |kind| kind == own_drain).is_none() => {
            return groups.next().map(|_| "the drain before its last restart has not ended yet".to_owned());
        }
        Ok(jobs) => jobs.first().copied(),
        // All other holders of one of its shards are drained, so the node is the last in line.
        Err(OrderError::OnlyLeader(..)) => None,
        // Without a job, two nodes might take the same turn.
        Err(why) => return groups.next().map(|_| format!("it cannot be drained yet: {why}")),
    };
    groups.find_map(|group| facts.why_needed(group, node.number, turn))
}

/// A lost majority permits the stop, so it is believed only if it lasts. A peer may merely have stalled.
async fn settled_facts(node: &ClusterNode) -> Option<Facts> {
    let end = clock::instant() + MAJORITY_LOST_AFTER;
    loop {
        let facts = Facts::gather(node).await?;
        let is_lost = |group: &ShardId| facts.runs(*group, &node.number) && !facts.has_running_majority(*group);
        if clock::instant() >= end || !facts.groups_in_use().any(|(group, _)| is_lost(group)) {
            return Some(facts);
        }
        tokio::time::sleep(MAJORITY_LOST_AFTER / 20).await;
    }
}

/// Lets a removed node start as an empty one next time, so that its volume can be used again.
async fn forget_cluster(node: &ClusterNode) -> Option<String> {
    let dir = node.factory.dir.clone();
    if node.closed.known().is_empty()
        && let Ok(Err(error)) = runtime::run_blocking(move || datadir::note_replaced(&dir)).await
    {
        tracing::warn!(%error, "this node was removed: empty its data directory before you add it again");
    }
    None
}

impl Facts {
    /// `turn` is the number of the node's drain job.
    fn why_needed(&self, group: ShardId, node: NodeId, turn: Option<u64>) -> Option<String> {
        let others = || self.voters[&group].iter().copied().filter(move |other| *other != node);
        let earlier_job = |other| {
            self.state.running_job(Some(other), JobKind::is_drain).filter(|job| turn.is_none_or(|own| *job < own))
        };
        if self.has_majority_of(group, |other| *other != node && earlier_job(*other).is_none()) {
            let building = others().find(|other| self.is_building(other)).filter(|_| !self.is_building(&node))?;
            return Some(format!("{} is still building its search indexes", self.state.address(building)));
        }
        let cause = match others().find_map(|other| Some((self.state.address(other), earlier_job(other)?))) {
            Some((other, job)) => format!("{other} restarts first, unless you run 'kvorum cluster cancel {job}'"),
            None => "see 'kvorum cluster status'".to_owned(),
        };
        Some(format!("{} has no replica to spare; {cause}", name(group)))
    }

    /// Returns whether `node` is one of a majority of running voters. If not, its stop cannot harm the group.
    fn runs_with(&self, group: ShardId, node: NodeId) -> bool {
        let voters = &self.voters[&group];
        voters.len() >= SPARING_VOTERS_MIN
            && voters.contains(&node)
            && self.runs(group, &node)
            && self.has_running_majority(group)
    }

    fn has_running_majority(&self, group: ShardId) -> bool {
        let voters = &self.voters[&group];
        voters.iter().filter(|voter| self.runs(group, voter)).count() * 2 > voters.len()
    }

    fn runs(&self, group: ShardId, node: &NodeId) -> bool {
        match self.reports().replica(group, *node) {
            Some(replica) => !replica.stopped && !self.reports().nodes[node].cannot_log(),
            None => self.busy.contains(node),
        }
    }
}

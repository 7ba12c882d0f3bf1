//! Each node's report on its own state, on which the coordinator bases its decisions and which the status displays.

mod health;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::ask::{self, ReplicaStatus};
use super::{ClusterNode, addresses, services};
use crate::clock;
use crate::cluster::metadata::METADATA_GROUP;
use crate::cluster::metadata::records::{Endpoint, MoveRecord};
use crate::cluster::metadata::state::ClusterState;
use crate::codec::{Decode, Encode};
use crate::level::Level;
use crate::ordered::{IntoTree, VecMap};
use crate::raft::{CopyProgress, Group};
use crate::runtime::join_all;
use crate::settings::Setting;
use crate::stats::problems::{Code, Problem};
use crate::types::{NodeId, ShardId};
pub(in crate::cluster) use health::{Disk, Health, Memory, ReplicaHealth, StuckLocks, WriteRefusal};

const TIMEOUT: Duration = Duration::from_secs(1);
/// The most entries by which a healthy replica's applied index may trail its leader's.
pub(in crate::cluster) const LAG_MAX_ENTRIES: u64 = 1000;

#[derive(Clone, Debug, Default, Encode, Decode)]
pub(in crate::cluster) struct Report {
    /// A random number that differs on each start.
    pub(in crate::cluster) process: u64,
    pub(in crate::cluster) zone: String,
    pub(in crate::cluster) endpoint: Endpoint,
    pub(in crate::cluster) replicas: BTreeMap<u32, ReplicaStatus>,
    pub(in crate::cluster) bytes: VecMap<ShardId, u64>,
    /// Whether the node may have files of any replica, open or not.
    pub(in crate::cluster) has_files: bool,
    /// The open groups whose latest local membership is not a joint one.
    pub(in crate::cluster) uniform: BTreeSet<ShardId>,
    pub(in crate::cluster) led: VecMap<ShardId, LedGroup>,
    /// The moves that the node has completed as leader, with the voters after each.
    pub(in crate::cluster) finished: VecMap<ShardId, (MoveRecord, BTreeSet<NodeId>)>,
    /// The nodes that missed its last liveness poll.
    pub(in crate::cluster) away: BTreeSet<NodeId>,
    pub(in crate::cluster) is_over_memory: bool,
    /// Whether the log is out of space for ordinary writes. Followers may still log entries in the disk reserve.
    pub(in crate::cluster) is_disk_full: bool,
    /// How far the cluster's time is ahead of the node's wall clock.
    pub(in crate::cluster) clock_ahead_ms: i64,
    /// The texts of critical problems whose codes are newer than the active feature level.
    pub(in crate::cluster) troubles: Vec<String>,
    /// Must remain the last field, because a starting node of 0.8.0 omits it.
    pub(in crate::cluster) health: Health,
}

/// A leader's report on its group.
#[derive(Clone, Debug, Default, Encode, Decode)]
pub(in crate::cluster) struct LedGroup {
    /// During joint consensus, the union of the old and new voters.
    pub(in crate::cluster) voters: BTreeSet<NodeId>,
    /// The members that have not responded recently.
    pub(in crate::cluster) unheard: BTreeSet<NodeId>,
    /// Always 0 and never read. It is part of the encoding that 0.8.0 expects.
    pub(in crate::cluster) unused: u64,
    /// The snapshots in flight, by receiver.
    pub(in crate::cluster) copies: BTreeMap<NodeId, CopyProgress>,
}

impl LedGroup {
    fn of(group: &Group) -> Option<Self> {
        let status = group.status_as_leader()?;
        Some(Self { voters: status.voters, unheard: group.unheard(), unused: 0, copies: group.copies() })
    }
}

impl Report {
    fn of(node: &ClusterNode) -> Self {
        let shards = node.shards.all();
        let of_shards = shards.iter().filter_map(|shard| Some((shard.id(), LedGroup::of(shard.group())?)));
        let of_metadata = node.metadata().and_then(|metadata| LedGroup::of(metadata.group()));
        let groups = shards.iter().map(|shard| shard.group()).chain(node.metadata().map(|metadata| metadata.group()));
        let (finished, away) = (node.controller.finished_moves(), node.peers.away());
        Self {
            process: node.process,
            zone: node.factory.settings.string(Setting::Zone).to_string(),
            endpoint: addresses::endpoint(node),
            replicas: ask::replicas(node),
            led: of_shards.chain(of_metadata.map(|led| (METADATA_GROUP, led))).collect(),
            bytes: shards.iter().map(|shard| (shard.id(), shard.bytes_about())).collect(),
            has_files: !node.closed.known().is_empty(),
            uniform: groups.filter(|group| !group.is_changing()).map(Group::id).into_set(),
            finished,
            away,
            is_over_memory: node.factory.counters.budget.is_full(),
            is_disk_full: node.log.is_disk_full(),
            clock_ahead_ms: -clock::own_error_ms(),
            troubles: Vec::new(),
            health: Health { problems: node.own_problems(), ..Health::of(node) },
        }
    }

    pub(in crate::cluster) fn problems(&self) -> impl Iterator<Item = Problem> {
        self.troubles.iter().map(|text| Code::Unclassified.with(text)).chain(self.health.problems.iter().cloned())
    }

    /// Returns whether the node's disk is full or stalled.
    pub(in crate::cluster) fn cannot_log(&self) -> bool {
        self.is_disk_full || self.health.problems.iter().any(|problem| problem.code == Code::DiskStalled)
    }

    /// Removes the problems whose codes `level` lacks, and keeps the texts of the critical ones.
    fn at_level(mut self, level: Level) -> Self {
        let too_new = self.health.problems.extract_if(.., |problem| level < problem.code.level());
        self.troubles.extend(too_new.filter(Problem::is_critical).map(|it| it.text));
        self
    }
}

#[derive(Clone, Debug, Default)]
pub(in crate::cluster) struct Reports {
    pub(in crate::cluster) nodes: VecMap<NodeId, Report>,
    /// For each group, the term and ID of the newest serving leader.
    leaders: VecMap<ShardId, (u64, NodeId)>,
    /// For each shard, the size of its largest replica.
    bytes: VecMap<ShardId, u64>,
}

impl Reports {
    /// Returns a leaderless shard of which some replicas are up, but no majority. `kvorum cluster recover` may have to
    /// revive that shard, so empty nodes must not join meanwhile.
    pub(in crate::cluster) fn shard_without_majority(&self, state: &ClusterState) -> Option<ShardId> {
        let is_minority =
            |nodes: &[NodeId]| (1..=nodes.len() / 2).contains(&nodes.iter().filter(|it| self.has(**it)).count());
        state
            .shards
            .iter()
            .find(|(id, shard)| self.leader(**id).is_none() && is_minority(&shard.replicas))
            .map(|it| *it.0)
    }

    pub(in crate::cluster) fn new(nodes: VecMap<NodeId, Report>) -> Self {
        let (mut leaders, mut bytes) = (VecMap::new(), VecMap::new());
        for (node, report) in &nodes {
            for (shard, size) in &report.bytes {
                bytes.entry(*shard).and_modify(|largest| *largest = u64::max(*largest, *size)).or_insert(*size);
            }
            for (group, replica) in report.replicas.iter().filter(|(_, replica)| replica.leads) {
                let newest = leaders.entry(ShardId(*group)).or_insert((replica.term, *node));
                *newest = (*newest).max((replica.term, *node));
            }
        }
        Self { nodes, leaders, bytes }
    }

    pub(in crate::cluster) async fn gather(node: &ClusterNode, state: &ClusterState) -> Self {
        Self::gather_within(node, state, TIMEOUT).await
    }

    /// Like `gather`, but waits up to `patience` for a node that still responds to probes.
    pub(in crate::cluster) async fn gather_within(
        node: &ClusterNode,
        state: &ClusterState,
        patience: Duration,
    ) -> Self {
        let is_late = async |other: NodeId| {
            tokio::time::sleep(TIMEOUT).await;
            if node.is_running(other) {
                tokio::time::sleep(patience.saturating_sub(TIMEOUT)).await;
            }
        };
        let report_of = async |other: NodeId| {
            if other == node.number {
                return Some(Report::of(node).at_level(Level::in_force()));
            }
            node.call(other, services::REPORT, &()).await.ok()
        };
        let asking = state.nodes.keys().map(|&other| {
            let (report, is_late) = (report_of(other), is_late(other));
            async move {
                tokio::select! {
                    biased;
                    report = report => Some((other, report?)),
                    () = is_late => None,
                }
            }
        });
        Self::new(join_all(asking).await.into_iter().flatten().collect())
    }

    pub(in crate::cluster) fn has(&self, node: NodeId) -> bool {
        self.nodes.contains_key(&node)
    }

    pub(in crate::cluster) fn replica(&self, group: ShardId, node: NodeId) -> Option<&ReplicaStatus> {
        self.nodes.get(&node)?.replicas.get(&group.0)
    }

    /// Returns `None` unless the replica is open and its node has reported its health.
    pub(in crate::cluster) fn replica_health(&self, shard: ShardId, node: NodeId) -> Option<&ReplicaHealth> {
        self.nodes.get(&node)?.health.replicas.get(&shard)
    }

    pub(in crate::cluster) fn leader(&self, group: ShardId) -> Option<NodeId> {
        self.leaders.get(&group).map(|&(_, node)| node)
    }

    pub(in crate::cluster) fn leading_replica(&self, group: ShardId) -> Option<&ReplicaStatus> {
        self.replica(group, self.leader(group)?)
    }

    pub(in crate::cluster) fn led(&self, group: ShardId) -> Option<&LedGroup> {
        self.nodes.get(&self.leader(group)?)?.led.get(&group)
    }

    /// Returns the stuck locks of each shard that has any, according to its leader.
    pub(in crate::cluster) fn stuck_locks(&self) -> impl Iterator<Item = (ShardId, &StuckLocks)> {
        self.leaders.iter().filter_map(|(shard, (_, node))| {
            Some((*shard, self.nodes.get(node)?.health.slots.get(shard)?.stuck.as_ref()?))
        })
    }

    pub(in crate::cluster) fn leads_any(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|report| !report.led.is_empty())
    }

    pub(in crate::cluster) fn bytes(&self, shard: ShardId) -> u64 {
        self.bytes.get(&shard).copied().unwrap_or(0)
    }

    /// Returns the progress of the snapshot being sent to a replica, if any.
    pub(in crate::cluster) fn copy(&self, group: ShardId, node: NodeId) -> Option<CopyProgress> {
        self.led(group)?.copies.get(&node).copied()
    }

    /// Returns whether a replica is open, trusted, responding to its leader and nearly caught up.
    pub(in crate::cluster) fn is_current(&self, group: ShardId, node: NodeId) -> bool {
        let applied = self.leading_replica(group).map_or(0, |leader| leader.applied);
        let is_close = |replica: &ReplicaStatus| replica.is_sound() && replica.applied + LAG_MAX_ENTRIES >= applied;
        self.replica(group, node).is_some_and(is_close)
            && self.led(group).is_none_or(|led| !led.unheard.contains(&node) && !led.copies.contains_key(&node))
    }

    /// Returns whether a replica is current and can also accept writes.
    pub(in crate::cluster) fn is_healthy(&self, group: ShardId, node: NodeId) -> bool {
        self.is_current(group, node)
            && !self.nodes[&node].cannot_log()
            && self.replica_health(group, node).is_none_or(|replica| replica.refusal.is_none())
    }
}

pub(in crate::cluster) fn serve(node: &Arc<ClusterNode>) {
    node.bus.serve(
        services::REPORT,
        node.handler(|node, _, ()| async move { Ok(Report::of(&node).at_level(Level::in_force())) }),
    );
}

//! Combines the metadata with the nodes' reports into the planner's view, and assigns moves to jobs.

use crate::clock;
use crate::cluster::capacity::forecast;
use crate::cluster::metadata::records::{JobKind, Move, Reason};
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::ClusterNode;
use crate::cluster::node::reports::Reports;
use crate::cluster::plan::View;
use crate::cluster::plan::sizing::Load;
use crate::settings::Setting;
use crate::types::NodeId;

/// One round's reports, with the time and the settings needed to evaluate them.
#[derive(Clone, Debug, Default)]
pub(super) struct Survey {
    pub(super) reports: Reports,
    pub(super) now_ms: i64,
    pub(super) node_timeout_ms: i64,
    pub(super) replacement_delay_ms: i64,
    pub(super) bytes_per_second: u64,
    pub(super) half_life_ms: i64,
    pub(super) shard_max_bytes: u64,
    /// Set only on the coordinator, and only while balancing is automatic.
    pub(super) load: Option<Load>,
}

impl Survey {
    pub(super) fn new(reports: Reports, node: &ClusterNode) -> Self {
        let settings = &node.factory.settings;
        Self {
            reports,
            now_ms: clock::now().0,
            node_timeout_ms: settings.int(Setting::NodeTimeout),
            replacement_delay_ms: settings.int(Setting::ReplicaReplacementDelay),
            bytes_per_second: settings.unsigned(Setting::SnapshotBytesPerSecond),
            half_life_ms: settings.int(Setting::ClusterBalanceHalfLife),
            shard_max_bytes: settings.unsigned(Setting::ClusterShardMaxBytes),
            load: *node.coordinator.load.lock(),
        }
    }

    /// Returns the milliseconds until a node or replica that failed at `since_ms` is replaced, or 0 if that is due.
    pub(super) fn replaced_in_ms(&self, since_ms: i64) -> i64 {
        (since_ms + self.replacement_delay_ms - self.now_ms).max(0)
    }

    /// Returns whether more than a third of the nodes are silent. That suggests a network fault, which copying replicas
    /// would make worse. Ignores leaving nodes, and lost nodes whose replicas have all been rebuilt.
    pub(super) fn too_many_are_silent(&self, state: &ClusterState) -> bool {
        let is_replaced = |node: NodeId| state.details(node).is_lost && state.held_by(node).next().is_none();
        let counted = state.nodes.keys().filter(|&&node| !state.is_leaving(node) && !is_replaced(node));
        let (answering, silent): (Vec<NodeId>, Vec<NodeId>) = counted.partition(|&&node| self.reports.has(node));
        silent.len() * 2 > answering.len()
    }

    /// Returns a node that is too full for writes while the `added` node holds less than a quarter as much data.
    pub(super) fn unrelieved_by(&self, state: &ClusterState, added: NodeId) -> Option<NodeId> {
        let bytes_of = |node| state.held_by(node).map(|shard| self.reports.bytes(shard)).sum::<u64>();
        let mut nodes = self.reports.nodes.iter().filter(|(node, _)| !state.is_leaving(**node));
        let full =
            nodes.find(|(node, it)| (it.is_over_memory || it.is_disk_full) && bytes_of(added) < bytes_of(**node) / 4);
        full.map(|(node, _)| *node)
    }

    pub(super) fn view(&self, state: &ClusterState) -> View {
        let mut view = state.view();
        for (id, node) in &mut view.nodes {
            let lacks_room = self.reports.nodes.get(id).is_some_and(|it| it.is_over_memory || it.is_disk_full);
            node.is_full = node.takes_replicas && lacks_room;
            node.takes_replicas &= !lacks_room;
        }
        for (id, shard) in &mut view.shards {
            let voters = &state.shards[id].replicas;
            let broken_since = |node: &NodeId| state.details(*node).broken_since_ms.get(id).copied();
            let is_broken = |node: &NodeId| broken_since(node).is_some_and(|since| self.replaced_in_ms(since) == 0);
            shard.broken = voters.iter().copied().filter(is_broken).collect();
            shard.healthy = voters.iter().filter(|node| self.reports.is_healthy(*id, **node)).count();
            shard.bytes = self.reports.bytes(*id);
        }
        forecast::add_capacity(&mut view, state, &self.reports);
        // Hide shards that are being retired from the planner, unless one of their replicas needs a repair.
        view.shards.retain(|id, shard| {
            let is_dead =
                |node: NodeId| state.details(node).is_lost || (state.is_leaving(node) && !self.reports.has(node));
            let has_failed = |node: &NodeId| is_dead(*node) || shard.broken.contains(node);
            !state.sharding.going.contains(id) || shard.replicas.iter().any(has_failed)
        });
        view
    }
}

/// Returns the running job that a move belongs to. If there is none, `Err` holds the kind and node of the job to start.
pub(super) fn job_of(state: &ClusterState, planned: &Move) -> Result<u64, (JobKind, Option<NodeId>)> {
    let find = |kind, node| state.running_job(node, |other| other == kind).ok_or((kind, node));
    match (state.running_job(planned.from, JobKind::is_departure), planned.reason) {
        (Some(job), _) => Ok(job),
        (None, Reason::Lost | Reason::Broken) => find(JobKind::Repair, planned.from),
        (None, _) => find(JobKind::AddNode, planned.to).or_else(|_| find(JobKind::Balance, None)),
    }
}

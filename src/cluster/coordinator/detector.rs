//! The failure detector. Decides which nodes are suspect, lost or flapping, and which replicas are broken.
//!
//! Silence is measured in the coordinator's own rounds, so a pause of the coordinator makes no node suspect. The
//! results are stored in the metadata, where the next coordinator picks them up.

use super::survey::Survey;
use crate::cluster::metadata::records::{JobKind, NodeDetails};
use crate::cluster::metadata::state::ClusterState;
use crate::ordered::VecMap;
use crate::types::{NodeId, ShardId};

/// The most time that one round adds to a node's silence or a replica's stall, however long the round took.
const ROUND_MAX_MS: i64 = 2000;
/// The length of a probation, during which a node that has returned is not allowed to lead, in node timeouts.
const PROBATION_TIMEOUTS: i64 = 6;
/// A silence of at least the node timeout divided by this counts as an absence.
const ABSENCE_DIVISOR: i64 = 5;
/// A node with this many absences within one probation period is flapping.
const ABSENCES_MAX: usize = 3;
/// How long a replica may be busy without visible progress, in node timeouts.
const BUSY_TIMEOUTS: i64 = 30;
/// Each this many bytes of shard data add one millisecond to the time that `BUSY_TIMEOUTS` allows.
const BUSY_BYTES_PER_MS: u64 = 4000;

/// The history of earlier rounds. Reset when this node loses the metadata leadership, or only its lease.
#[derive(Default)]
pub(super) struct Detector {
    nodes: VecMap<NodeId, NodeHistory>,
    /// The progress of each replica that is not healthy.
    stalls: VecMap<(ShardId, NodeId), Stall>,
}

/// A replica's last progress, and the time since.
#[derive(Default)]
struct Stall {
    applied: u64,
    /// The snapshot bytes sent to the replica.
    sent_bytes: u64,
    /// Time during which the replica was closed, or open but not catching up.
    idle_ms: i64,
    /// Time during which its node was down, it was opening, or a snapshot for it was being written or installed.
    busy_ms: i64,
}

#[derive(Default)]
struct NodeHistory {
    silent_ms: i64,
    /// The end times of the node's recent absences.
    returns_ms: Vec<i64>,
}

impl Detector {
    /// Updates `state` from one round's reports. `elapsed_ms` is the time since the previous round.
    pub(super) fn observe(&mut self, state: &mut ClusterState, survey: &Survey, elapsed_ms: i64) {
        let elapsed_ms = elapsed_ms.min(ROUND_MAX_MS);
        self.nodes.retain(|node, _| state.nodes.contains_key(node));
        let may_be_lost = !survey.too_many_are_silent(state);
        for node in state.nodes.keys().copied().collect::<Vec<_>>() {
            let mut details = state.details(node).clone();
            let history = self.nodes.entry(node).or_default();
            if let Some(report) = survey.reports.nodes.get(&node) {
                state.nodes.extend(state.record_at(node, &report.endpoint).map(|record| (node, record)));
                (details.zone, details.endpoint) = (report.zone.clone(), Some(report.endpoint.clone()));
                let is_expected = state.running_job(Some(node), JobKind::is_drain).is_some();
                history.note_answer(&mut details, survey, is_expected);
            } else if is_unreachable_for_most(survey, node) {
                history.silent_ms += elapsed_ms;
                if history.silent_ms >= survey.node_timeout_ms {
                    let since_ms = *details.suspect_since_ms.get_or_insert(survey.now_ms);
                    details.is_lost |= may_be_lost && survey.replaced_in_ms(since_ms) == 0;
                }
            }
            details.probation_until_ms.take_if(|until_ms| *until_ms <= survey.now_ms);
            details.avoided_until_ms.take_if(|until_ms| *until_ms <= survey.now_ms);
            details.broken_since_ms.retain(|shard, _| !state.is_retired(*shard));
            let broken = details.broken_since_ms.len();
            details.broken_since_ms.retain(|shard, _| state.holders(*shard).contains(&node));
            if details.broken_since_ms.len() < broken {
                details.avoided_until_ms = Some(survey.now_ms + survey.replacement_delay_ms);
            }
            state.details.insert(node, details);
        }
        self.observe_replicas(state, survey, elapsed_ms);
    }

    fn observe_replicas(&mut self, state: &mut ClusterState, survey: &Survey, elapsed_ms: i64) {
        let (reports, mut before) = (&survey.reports, std::mem::take(&mut self.stalls));
        // Skip shards without a leader: their replicas cannot make progress, which is not their fault.
        let led: Vec<ShardId> = state.shards.keys().copied().filter(|id| reports.leader(*id).is_some()).collect();
        for shard in led {
            for node in state.holders(shard) {
                let is_lost = state.details(node).is_lost;
                let broken = &mut state.details.entry(node).or_default().broken_since_ms;
                let (replica, copy) = (reports.replica(shard, node), reports.copy(shard, node));
                // A full replica is not broken if the leader is full too: a copy on another node would be just as full.
                let is_full = |node: NodeId| reports.replica_health(shard, node).is_some_and(|it| it.refusal.is_some());
                let is_shard_full = is_full(node) && reports.leader(shard).is_some_and(is_full);
                if is_lost || is_shard_full || reports.is_healthy(shard, node) {
                    broken.remove(&shard);
                    continue;
                }
                let (applied, sent_bytes) = (replica.map_or(0, |it| it.applied), copy.map_or(0, |it| it.sent_bytes));
                let mut stall =
                    before.remove(&(shard, node)).unwrap_or(Stall { applied, sent_bytes, ..Stall::default() });
                if applied > stall.applied || (sent_bytes > 0 && sent_bytes != stall.sent_bytes) {
                    broken.remove(&shard);
                    stall = Stall { applied: applied.max(stall.applied), sent_bytes, ..Stall::default() };
                } else if replica.is_none() || copy.is_some_and(|copy| copy.sent_bytes == copy.total_bytes) {
                    stall.busy_ms += elapsed_ms;
                } else {
                    stall.idle_ms += elapsed_ms;
                }
                let busy_max_ms =
                    BUSY_TIMEOUTS * survey.node_timeout_ms + (reports.bytes(shard) / BUSY_BYTES_PER_MS) as i64;
                if reports.has(node) && (stall.idle_ms >= survey.node_timeout_ms || stall.busy_ms >= busy_max_ms) {
                    broken.entry(shard).or_insert(survey.now_ms);
                }
                self.stalls.insert((shard, node), stall);
            }
        }
    }
}

impl NodeHistory {
    /// Records that the node has reported. With `is_expected` (the node is drained), an absence causes no probation.
    fn note_answer(&mut self, details: &mut NodeDetails, survey: &Survey, is_expected: bool) {
        let probation_ms = PROBATION_TIMEOUTS * survey.node_timeout_ms;
        let was_absent = std::mem::take(&mut self.silent_ms) * ABSENCE_DIVISOR >= survey.node_timeout_ms;
        self.returns_ms.retain(|at_ms| survey.now_ms - at_ms < probation_ms);
        self.returns_ms.extend(was_absent.then_some(survey.now_ms));
        let is_flapping = was_absent && self.returns_ms.len() >= ABSENCES_MAX;
        if (details.suspect_since_ms.take().is_some() || is_flapping) && !is_expected {
            details.probation_until_ms = Some(survey.now_ms + probation_ms);
        }
        details.is_lost = false;
    }
}

/// Whether most reporting nodes cannot reach a node. If not, a silent node is busy, or cut off from the coordinator.
fn is_unreachable_for_most(survey: &Survey, node: NodeId) -> bool {
    let reports = &survey.reports.nodes;
    reports.values().filter(|report| report.away.contains(&node)).count() * 2 > reports.len()
}

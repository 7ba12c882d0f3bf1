//! Collects the facts that determine the [number of shards](crate::cluster::plan::sizing), and describes the choice.

use super::census::Census;
use super::survey::Survey;
use crate::cluster::legacy::settings::forbids_transactions;
use crate::cluster::metadata::records::{Choice, JobKind, ShardCount, Split, SplitCause};
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::reports::{Health, ReplicaHealth};
use crate::cluster::plan::sizing::Facts;
use crate::stats::crossing::Requests;

/// For `Facts::data_fullness`, used memory counts only up to this multiple of the data size.
const DATA_FACTOR: f64 = 1.2;
/// The same limit for `Facts::fullness`. It is looser, to allow for indexes and similar overhead.
const LASTING_DATA_FACTOR: f64 = 20.0;

/// Returns the fraction of its memory or disk that a node uses, whichever is larger. Space used by other programs is
/// excluded from the total.
///
/// A split needs space for the next snapshot, and for a copy of each B+ tree, whose file does not shrink otherwise.
/// Both count as used. Memory counts only up to `data_factor` times the data size.
fn fullness(health: &Health, data_factor: f64) -> f64 {
    let share = |used: u64, free: u64| used as f64 / used.saturating_add(free).max(1) as f64;
    let sum = |bytes: fn(&ReplicaHealth) -> u64| health.replicas.values().map(bytes).sum::<u64>();
    let snapshot_bytes = health.replicas.values().map(|replica| replica.hash_bytes).max().unwrap_or(0);
    let (file_bytes, copy_bytes) = (sum(|it| it.disk_bytes), sum(|it| it.btree_bytes) + snapshot_bytes);
    let counted =
        |used_bytes: u64| (data_factor * sum(|it| it.memory_bytes) as f64 / used_bytes.max(1) as f64).min(1.0);
    let memory = health.memory.map_or(0.0, |it| share(it.used_bytes, it.free_bytes()) * counted(it.used_bytes));
    memory
        .max(health.disk.map_or(0.0, |disk| share(file_bytes + copy_bytes, disk.free_bytes.saturating_sub(copy_bytes))))
}

pub(super) fn crossing_share(survey: &Survey) -> Option<f64> {
    Requests::crossing_share(survey.reports.nodes.values().filter_map(|report| report.health.requests))
}

pub(super) fn facts(state: &ClusterState, survey: &Survey) -> Facts {
    let held = state.nodes.keys().map(|&node| state.held_by(node).count()).max().unwrap_or(0);
    let bytes: u64 = state.shards.keys().map(|&shard| survey.reports.bytes(shard)).sum();
    let healths = || survey.reports.nodes.values().map(|report| &report.health);
    let fullest = |data_factor| healths().map(|health| fullness(health, data_factor)).fold(0.0, f64::max);
    Facts {
        nodes: Census::default().capacities(state).len(),
        replicas: state.replication_factor,
        shards: state.sharding.count.choice().map_or(state.staying_shards(), |choice| choice.shards),
        crossing: crossing_share(survey),
        fullness: fullest(LASTING_DATA_FACTOR),
        data_fullness: fullest(DATA_FACTOR),
        evicts: healths().all(|health| health.memory.is_some_and(|memory| memory.evicts)),
        held: held as f64 / state.shards.len().max(1) as f64,
        size: bytes as f64 / survey.shard_max_bytes.max(1) as f64,
        load: survey.load,
        now_ms: survey.now_ms,
        half_life_ms: survey.half_life_ms,
    }
}

/// Returns whether all nodes have reported, no job or import is running, and the cluster is not paused.
pub(super) fn is_stable(state: &ClusterState, survey: &Survey) -> bool {
    state.nodes.keys().all(|&node| survey.reports.has(node))
        && state.running_jobs().next().is_none()
        && state.import.is_none()
        && !state.is_paused
}

/// Makes the sizing decisions that take effect immediately, without a period of observation.
pub(super) fn choose(state: &mut ClusterState, survey: &Survey) {
    let Some(before) = state.sharding.count.choice() else { return };
    let facts = facts(state, survey);
    // A change in the number of nodes is the operator's choice, so it may split any cluster.
    if facts.nodes != before.nodes || (is_stable(state, survey) && (before.shards > 1 || !forbids_transactions(state)))
    {
        state.set_shard_count(ShardCount::Chosen(facts.decide_now(before)));
    }
}

/// Replaces a stored [`ShardCount::OnDemand`] with the current rule. Called only for an `Order`, because an upgrade
/// alone must not migrate slots.
pub(super) fn adopt(state: &mut ClusterState) {
    if let ShardCount::OnDemand(split) = state.sharding.count {
        let (shards, nodes) = (state.staying_shards(), Census::default().capacities(state).len());
        let cause = split.map(|split| split.cause);
        state.set_shard_count(ShardCount::Chosen(Choice { shards, nodes, cause, ..Choice::default() }));
    }
}

/// Whether an `add-node` job is waiting for the chosen number of shards, even if there is no space for them.
pub(super) fn is_awaited(state: &ClusterState) -> bool {
    let runs = |is_kind: fn(JobKind) -> bool| state.running_jobs().any(|(_, job)| is_kind(job.kind));
    state.sharding.count.choice().is_some_and(|choice| choice.shards > state.staying_shards())
        && runs(|kind| kind == JobKind::AddNode)
        && !runs(|kind| matches!(kind, JobKind::Replace(_)))
}

/// Describes the automatically chosen number of shards and its cause. Returns `None` if there is neither a split nor a
/// withheld split to explain.
pub(super) fn describe(state: &ClusterState) -> Option<String> {
    const CROSSING: &str =
        "over a tenth of the recent requests use several hash slots, and a split would slow them down";
    let Choice { shards, cause, withheld, nodes, .. } = state.sharding.count.choice()?;
    let count = if shards == 1 { "one shard".to_owned() } else { format!("{shards} shards") };
    Some(match (withheld, cause) {
        (Some(Split { shards: more, cause }), _) => {
            let although = match nodes.saturating_sub(shards * state.replication_factor) {
                spares @ 1.. if cause == SplitCause::Nodes => {
                    format!("with {spares} of {nodes} nodes as spares, which serve clients and replace lost replicas")
                }
                _ => format!("although {}", cause.text()),
            };
            format!(
                "the cluster keeps {count}, {although}: {CROSSING}; to split anyway, run 'kvorum cluster shards {more}'"
            )
        }
        (None, Some(cause)) => format!(
            "the cluster has chosen {count}, because {}; to set the number yourself, run 'kvorum cluster shards COUNT'",
            cause.text()
        ),
        (None, None) => return None,
    })
}

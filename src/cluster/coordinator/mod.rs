//! The coordinator: the task on the metadata leader that collects the nodes' reports and makes cluster-wide decisions.
//!
//! Each round commits its decisions as one transaction, conditional on the epoch that it read. So neither a deposed
//! coordinator nor an operator's order can overwrite a concurrent change.

pub(crate) mod balancing;
pub(super) mod census;
mod detector;
pub(crate) mod error;
pub(super) mod forming;
pub(crate) mod join;
pub(crate) mod orders;
mod progress;
mod resharding;
mod scheduler;
mod sizing;
pub(super) mod state;
pub(crate) mod status;
mod survey;

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::Instant;

use self::census::Census;
use self::detector::Detector;
use self::orders::Order;
use self::progress::describe_move;
use self::resharding::reshard;
use self::scheduler::schedule;
use self::survey::Survey;
use crate::cluster::metadata::records::{JobState, NodeRecord};
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::metadata::{Metadata, Transaction};
use crate::cluster::node::ClusterNode;
use crate::cluster::node::reports::Reports;
use crate::fail_point::FailPoint;
use crate::runtime::{self, join_all};

/// The interval between rounds when the cluster is idle.
const ROUND: Duration = Duration::from_secs(1);
/// The minimum interval between rounds.
const ROUND_MIN: Duration = Duration::from_millis(100);
/// Each node adds this much to the minimum interval, up to [`ROUND`].
const ROUND_PER_NODE: Duration = Duration::from_millis(10);

/// Runs coordinator rounds whenever this node leads the metadata group, until the node shuts down.
pub(super) async fn coordinate_forever(node: Weak<ClusterNode>) {
    let (mut detector, mut last_round, mut last_epoch) = (Detector::default(), Instant::now(), 0);
    let mut probing: Option<JoinHandle<()>> = None;
    loop {
        tokio::time::sleep(ROUND_MIN).await;
        let Some(node) = node.upgrade().filter(|node| !node.is_ending()) else { return };
        let leading = node.metadata().filter(|metadata| metadata.group().read_gate());
        let Some((metadata, state)) = leading.zip(node.state()) else {
            (detector, last_round) = (Detector::default(), Instant::now());
            continue;
        };
        let is_busy = state.epoch != last_epoch || state.running_jobs().any(|(_, job)| !job.kind.is_drain());
        let pause = if is_busy { ROUND.min(ROUND_MIN + ROUND_PER_NODE * state.nodes.len() as u32) } else { ROUND };
        if last_round.elapsed() < pause {
            continue;
        }
        let elapsed = std::mem::replace(&mut last_round, Instant::now()).elapsed();
        last_epoch = state.epoch;
        let (reports, census) = tokio::join!(Reports::gather(&node, &state), Census::take(&node, &state));
        let survey = Survey::new(reports, &node);
        let mut next = (*state).clone();
        detector.observe(&mut next, &survey, elapsed.as_millis() as i64);
        next.client_node.take_if(|it| !balancing::is_automatic(&node) || !state.nodes.contains_key(it));
        reshard(&mut next, &survey, &census);
        schedule(&mut next, &survey);
        if let Err(error) = commit(metadata, &state, &next).await {
            tracing::debug!(%error, "failed to commit the coordinator's changes; retrying in the next round");
        }
        if probing.as_ref().is_none_or(JoinHandle::is_finished) {
            probing = Some(runtime::spawn(replace_wiped(node, next)));
        }
    }
}

async fn commit(metadata: &Metadata, before: &ClusterState, next: &ClusterState) -> anyhow::Result<()> {
    let changes = next.changes_since(before)?;
    if changes.is_empty() {
        return Ok(());
    }
    metadata.transact_with_timeout(Transaction::new(Some(before.epoch), changes)).await?;
    for (node, record) in &next.nodes {
        let (was, is, name) = (before.details(*node), next.details(*node), before.label(*node));
        if before.nodes.get(node) != Some(record) {
            tracing::warn!("node {name} changed its address to {}", record.client_address());
        }
        if is.is_lost && !was.is_lost {
            tracing::warn!("node {name} is lost: its replicas will be rebuilt on other nodes that have room");
        }
    }
    if let Some(choice) = sizing::describe(next).filter(|text| sizing::describe(before).as_ref() != Some(text)) {
        tracing::info!("{choice}");
    }
    let (was, is) = (before.staying_shards(), next.staying_shards());
    if was != is {
        tracing::info!("the number of shards changes from {was} to {is}");
    }
    for (number, job) in &next.jobs {
        if job.state == JobState::Done && before.jobs.get(number) != Some(job) {
            tracing::info!("job {number} is done: {} {}", job.kind.name(), job.address);
        }
    }
    for (_, record) in next.moves.iter().filter(|(shard, record)| before.moves.get(shard) != Some(record)) {
        let event = if record.is_aborted { "aborted" } else { "started" };
        tracing::info!("job {}: replica move {event} for {}", record.job, describe_move(next, &record.planned));
        FailPoint::ReplicasChanged.reach();
    }
    Ok(())
}

/// Replaces each suspect node whose disk was wiped, that is, at whose address an empty node now responds.
async fn replace_wiped(node: Arc<ClusterNode>, state: ClusterState) {
    if state.is_paused {
        return;
    }
    let suspects = state.nodes.iter().filter(|(id, _)| state.details(**id).suspect_since_ms.is_some());
    let suspects: Vec<&NodeRecord> = suspects.filter(|(id, _)| !state.is_leaving(**id)).map(|(_, old)| old).collect();
    let names = join_all(suspects.iter().map(|old| node.empty_node_at(old.bus_address()))).await;
    for (old, name) in suspects.into_iter().zip(names) {
        let Some(name) = name.filter(|name| state.node_by_name(name).is_none()) else { continue };
        if Reports::gather(&node, &state).await.shard_without_majority(&state).is_some() {
            return;
        }
        let (address, new) = (old.client_address(), NodeRecord { name, ..old.clone() });
        match node.order(&Order::Replace(old.name.clone(), new)).await {
            Ok(_) => tracing::warn!("an empty node at {address} is replacing node {}", old.short_name()),
            Err(why) => tracing::warn!("the empty node at {address} has not joined yet: {why}"),
        }
    }
}

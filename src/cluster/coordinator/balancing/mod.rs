//! Load balancing: the coordinator collects load samples, and writes the balancer's decisions to the metadata.
//!
//! A decision only changes the desired state: a shard's preferred leader, a move or the ring. The shard leaders carry
//! it out. Operator requests are forwarded to the coordinator, because only it has the load history. See
//! `docs/internals/resharding.md`.

mod demand;
mod text;

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::Instant;

use super::error::BalanceError;
use super::survey::Survey;
use crate::cluster::metadata::Transaction;
use crate::cluster::metadata::records::{JobKind, MoveRecord, Reason};
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::errors::NodeError;
use crate::cluster::node::reports::Reports;
use crate::cluster::node::{ClusterNode, services};
use crate::cluster::plan::View;
use crate::cluster::plan::balance::{Action, Decision, Plan, Policy, is_settled};
pub(crate) use crate::cluster::plan::evidence::BusyKey;
use crate::cluster::plan::evidence::LoadReport;
use crate::codec::{Decode, Encode};
use crate::limits::LOAD_MAP_CELL_SLOTS;
use crate::ordered::{ColdSort, VecMap};
use crate::runtime::join_all;
use crate::settings::{Setting, Settings};
use crate::shard::Shard;
use crate::stats::usage;
use crate::types::{NodeId, ShardId, Slot, SlotSet};

/// How often a node checks whether it is the coordinator.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Load is collected this many times per `cluster-balance-half-life`, and at least once per [`ROUND_MAX`].
const ROUNDS_PER_HALF_LIFE: u32 = 6;
const ROUND_MAX: Duration = Duration::from_secs(10);
/// The timeout for a node's report, and for committing a decision.
const TIMEOUT: Duration = Duration::from_secs(2);
/// One plan copies at most this many seconds' worth of `snapshot-bytes-per-second` to any one node.
const BUDGET_SECONDS: u64 = 60;
/// The number of slot sizes to read per acquisition of the store's lock.
const SLOTS_PER_HOLD: usize = 256;

#[derive(Clone, Copy, Encode, Decode)]
enum Question {
    BusyKeys,
    Balance { is_dry_run: bool },
    LoadMap,
}

#[derive(Encode, Decode)]
enum Answer {
    Keys(Vec<BusyKey>),
    Text(String),
    Refused(String),
    LoadMap(Vec<f64>),
}

fn policy(settings: &Settings) -> Policy {
    Policy {
        half_life_ms: settings.unsigned(Setting::ClusterBalanceHalfLife),
        load_min: settings.unsigned(Setting::ClusterBalanceMinLoad) as f64 / 100.0,
        budget_bytes: settings.unsigned(Setting::SnapshotBytesPerSecond).saturating_mul(BUDGET_SECONDS),
    }
}

fn mode(node: &ClusterNode) -> &'static str {
    node.factory.settings.word(Setting::ClusterBalance)
}

pub(super) fn is_automatic(node: &ClusterNode) -> bool {
    mode(node) == "auto"
}

/// Returns the ring's owner of each slot, indexed by slot.
fn wanted_owners(state: &ClusterState) -> Vec<ShardId> {
    (0..=u16::MAX).map_while(|slot| state.ring.owner(Slot(slot))).collect()
}

/// Returns the metadata if this node is the coordinator and should collect load samples.
fn coordinated(node: &ClusterNode) -> Option<Arc<ClusterState>> {
    node.metadata().filter(|metadata| metadata.group().read_gate() && mode(node) != "off")?;
    node.state()
}

pub(in crate::cluster) fn serve(node: &Arc<ClusterNode>) {
    demand::serve(node);
    node.bus.serve(services::LOAD, node.handler(|node, _, ()| async move { Ok(report(&node)) }));
    node.bus
        .serve(services::BALANCE, node.handler(|node, _, question| async move { Ok(answer(&node, question).await) }));
}

fn report(node: &ClusterNode) -> LoadReport {
    let mut report = LoadReport {
        samples: node.factory.counters.load.turn(),
        cpu_ms: usage::cpu_ms().iter().sum(),
        free_bytes: node.factory.counters.budget.free_bytes(),
        ..LoadReport::default()
    };
    let led: Vec<_> = node.shards.all().into_iter().filter(|shard| shard.is_leader()).collect();
    for shard in led {
        report.led.push(shard.id());
        report.sizes.extend(sizes(&shard).map(|sizes| (shard.id(), sizes)));
    }
    report
}

/// Returns `(slot, keys, bytes)` for each non-empty slot of a shard, or `None` if its store is busy.
fn sizes(shard: &Shard) -> Option<Vec<(u16, u64, u64)>> {
    let owned: Vec<Slot> = shard.replica_unless_busy()?.owned().iter().collect();
    let mut sizes = Vec::new();
    for slots in owned.chunks(SLOTS_PER_HOLD) {
        let store = shard.replica_unless_busy()?;
        let usages = slots.iter().map(|slot| (slot.0, store.slot_usage(*slot))).filter(|(_, usage)| usage.keys > 0);
        sizes.extend(usages.map(|(slot, usage)| (slot, usage.keys, usage.bytes)));
    }
    Some(sizes)
}

/// Calls `service` on all nodes and returns the responses that arrive in time. `report` produces this node's response.
async fn gather<R: Send + Decode<()>>(
    node: &ClusterNode,
    state: &ClusterState,
    service: u8,
    report: fn(&ClusterNode) -> R,
) -> VecMap<NodeId, R> {
    let report_of = async |other: NodeId| {
        if other == node.number {
            return Some((other, report(node)));
        }
        Some((other, tokio::time::timeout(TIMEOUT, node.call(other, service, &())).await.ok()?.ok()?))
    };
    join_all(state.nodes.keys().map(|&other| report_of(other))).await.into_iter().flatten().collect()
}

/// Collects load samples and acts on them whenever this node leads the metadata group, until the node shuts down.
pub(in crate::cluster) async fn balance_forever(node: Weak<ClusterNode>) {
    let mut last_round: Option<Instant> = None;
    let mut demand = demand::DemandRounds::default();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(node) = node.upgrade().filter(|node| !node.is_ending()) else { return };
        if mode(&node) == "off" {
            node.factory.counters.load.stop();
        }
        let Some(state) = coordinated(&node) else {
            // Keep the load history if this node is still the leader and its lease has only lapsed briefly.
            let leader = node.metadata().and_then(|metadata| metadata.group().leadership().borrow().leader);
            if leader != Some(node.number) || mode(&node) == "off" {
                (last_round, *node.coordinator.evidence.lock(), demand) = Default::default();
                *node.coordinator.load.lock() = None;
            }
            continue;
        };
        let policy = policy(&node.factory.settings);
        let pause = ROUND_MAX.min(Duration::from_millis(policy.half_life_ms) / ROUNDS_PER_HALF_LIFE);
        if last_round.is_some_and(|last| last.elapsed() < pause) {
            continue;
        }
        let interval = last_round.replace(Instant::now()).map(|last| last.elapsed());
        let reports = gather(&node, &state, services::LOAD, report).await;
        note_withdrawal(&node, &policy);
        let is_due = {
            let (view, owners, mut evidence) = (state.view(), wanted_owners(&state), node.coordinator.evidence.lock());
            let evidence = evidence.get_or_insert_default();
            // The first round only starts the sampling windows.
            let Some(interval) = interval else { continue };
            evidence.observe((&view, &owners), &policy, &reports, interval.as_millis() as u64);
            evidence.balancer.is_due((&view, &owners), &policy)
        };
        if !is_automatic(&node) {
            (demand, *node.coordinator.load.lock()) = Default::default();
            continue;
        }
        if let Some(interval) = interval
            && let Err(why) = demand.follow(&node, interval).await
        {
            tracing::debug!(why = why.to_string(), "following the clients failed; retrying in the next round");
        }
        if is_due && let Err(why) = balance(&node, Trigger::Due).await {
            tracing::debug!(why = why.to_string(), "load balancing failed; retrying in the next round");
        }
    }
}

/// Lets the balancer pause slot migrations if one from its last plan was cancelled.
fn note_withdrawal(node: &ClusterNode, policy: &Policy) {
    // Read the metadata under the lock, because an earlier copy may predate the last plan.
    let mut evidence = node.coordinator.evidence.lock();
    if let Some((evidence, state)) = evidence.as_mut().zip(node.state()) {
        evidence.balancer.note_withdrawal(&wanted_owners(&state), policy);
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Trigger {
    Due,
    Ordered,
    DryRun,
}

/// Returns why balancing must wait, if it must.
fn obstacle(state: &ClusterState, survey: &Survey, view: &View) -> Option<String> {
    if state.is_paused {
        return Some("the cluster is paused".to_owned());
    }
    if state.import.is_some() {
        return Some("an import is in progress".to_owned());
    }
    if let Some((number, job)) = state.running_jobs().find(|(_, job)| job.kind != JobKind::Balance) {
        return Some(format!("job {number} is running: {}", job.kind.name()));
    }
    let is_unwell = |node: &&NodeId| {
        let details = state.details(**node);
        let is_well = survey.reports.has(**node) && state.may_lead(**node) && details.broken_since_ms.is_empty();
        !details.is_lost && !is_well
    };
    if let Some(node) = state.nodes.keys().find(is_unwell) {
        return Some(format!("{} is drained, unhealthy or recovering from a failure", state.address(*node)));
    }
    if !state.owners.misplaced(&state.ring).is_empty() {
        return Some("slots are migrating".to_owned());
    }
    let are_moving = state.moves.values().any(|record| record.planned.reason != Reason::Size);
    (are_moving || !is_settled(view)).then(|| "replicas or leaders are moving".to_owned())
}

/// Makes a plan, commits it unless this is a dry run, and returns its description.
async fn balance(node: &ClusterNode, urge: Trigger) -> Result<String, BalanceError> {
    let state = coordinated(node).ok_or(BalanceError::CoordinatorChanged)?;
    let survey = Survey::new(Reports::gather(node, &state).await, node);
    let (view, owners, policy) = (survey.view(&state), wanted_owners(&state), policy(&node.factory.settings));
    let obstacle = obstacle(&state, &survey, &view);
    if let Some(why) = obstacle.as_ref().filter(|_| urge != Trigger::DryRun) {
        return Err(BalanceError::Blocked(why.clone()));
    }
    note_withdrawal(node, &policy);
    let (plan, mut description) = {
        let evidence = node.coordinator.evidence.lock();
        let evidence = evidence.as_ref().filter(|evidence| evidence.balancer.observed_ms() > 0);
        let evidence = evidence.ok_or(BalanceError::LoadUnknown)?;
        // Data exists twice until a transfer completes. Limit transfers so that balancing never gets writes rejected.
        let policy = Policy { budget_bytes: policy.budget_bytes.min(evidence.free_bytes / 2), ..policy };
        let plan = match urge {
            Trigger::Due => evidence.balancer.plan_due(&view, &owners, &policy),
            Trigger::Ordered | Trigger::DryRun => evidence.balancer.plan_now(&view, &owners, &policy),
        };
        if urge == Trigger::Due && plan.decisions.is_empty() {
            return Ok(String::new());
        }
        let mut description = text::describe(&state, evidence, &plan, &policy);
        if urge == Trigger::DryRun {
            description += &text::outlook(evidence, &plan, &policy, mode(node), obstacle.as_deref());
        }
        (plan, description)
    };
    if urge == Trigger::DryRun || plan.decisions.is_empty() {
        return Ok(description);
    }
    let changes = decided(&state, &plan)?.changes_since(&state)?;
    if !node.commit(Transaction::new(Some(state.epoch), changes), Instant::now() + TIMEOUT).await? {
        return Err(BalanceError::Conflict);
    }
    node.coordinator.evidence.lock().iter_mut().for_each(|evidence| evidence.balancer.note(&plan, &policy));
    plan.decisions.iter().for_each(|decision| tracing::info!("balance: {}", text::decision(&state, &plan, decision)));
    description += "The cluster is executing this plan.\n";
    Ok(description)
}

fn decided(state: &ClusterState, plan: &Plan) -> Result<ClusterState, BalanceError> {
    let (mut next, mut targets) = (state.clone(), VecMap::<ShardId, Vec<u16>>::new());
    for Decision { action, .. } in &plan.decisions {
        match action {
            Action::Lead { shard, to } => {
                next.shards.entry(*shard).and_modify(|shard| shard.replicas.cold_sort_by_key(|node| node != to));
            }
            Action::Move(planned) => {
                let running = next.running_job(None, |kind| kind == JobKind::Balance);
                let job = running.unwrap_or_else(|| next.begin_job(JobKind::Balance, None));
                next.moves.insert(
                    planned.shard,
                    MoveRecord { planned: *planned, epoch: state.epoch, job, is_aborted: false },
                );
            }
            Action::Migrate { target, slots, .. } => {
                targets.entry(*target).or_default().extend(slots.iter().cloned().flatten())
            }
        }
    }
    for (target, slots) in targets {
        let slots: SlotSet = slots.into_iter().map(Slot).collect();
        next.ring.assign(&slots, target)?;
    }
    Ok(next)
}

async fn answer(node: &ClusterNode, question: Question) -> Answer {
    let answer = match question {
        Question::BusyKeys => {
            let keys = node.state().zip(node.coordinator.evidence.lock().as_ref()).map(|(state, evidence)| {
                evidence.busy_keys(&state.view(), |slot| state.owners.of(slot), &policy(&node.factory.settings))
            });
            Ok(Answer::Keys(keys.unwrap_or_default()))
        }
        Question::Balance { is_dry_run } => {
            balance(node, if is_dry_run { Trigger::DryRun } else { Trigger::Ordered }).await.map(Answer::Text)
        }
        Question::LoadMap => load_map(node).map(Answer::LoadMap),
    };
    answer.unwrap_or_else(|why| Answer::Refused(why.to_string()))
}

fn load_map(node: &ClusterNode) -> Result<Vec<f64>, BalanceError> {
    // A leader without a quorum collects no samples, so its figures are stale.
    node.metadata().filter(|metadata| metadata.group().read_gate()).ok_or(BalanceError::LoadUnknown)?;
    let evidence = node.coordinator.evidence.lock();
    let evidence = evidence.as_ref().filter(|evidence| evidence.balancer.observed_ms() > 0);
    let cells = evidence.ok_or(BalanceError::LoadUnknown)?.balancer.loads().chunks(LOAD_MAP_CELL_SLOTS);
    Ok(cells.map(|cell| cell.iter().map(|load| load.operations).sum()).collect())
}

impl ClusterNode {
    async fn ask_coordinator(&self, question: Question) -> Result<Answer, BalanceError> {
        self.state().ok_or(BalanceError::NoCluster)?;
        if mode(self) == "off" {
            return Err(BalanceError::Off);
        }
        match self.metadata().and_then(|metadata| metadata.group().leadership().borrow().leader) {
            Some(leader) if leader == self.number => Ok(answer(self, question).await),
            Some(leader) => Ok(self.call(leader, services::BALANCE, &question).await?),
            None => Err(NodeError::NoMetadataLeader.into()),
        }
    }

    /// Returns the busiest keys, busiest first. Fails if load is not measured or the coordinator does not respond.
    pub(crate) async fn busy_keys(&self) -> Result<Vec<BusyKey>, BalanceError> {
        match self.ask_coordinator(Question::BusyKeys).await? {
            Answer::Keys(keys) => Ok(keys),
            Answer::Text(why) | Answer::Refused(why) => Err(BalanceError::Refused(why)),
            Answer::LoadMap(_) => Err(BalanceError::UnexpectedAnswer),
        }
    }

    /// Returns the cluster's commands per second for each range of [`LOAD_MAP_CELL_SLOTS`] slots. Fails if load is not
    /// measured or the coordinator does not respond.
    pub(crate) async fn load_map(&self) -> Result<Vec<f64>, BalanceError> {
        match self.ask_coordinator(Question::LoadMap).await? {
            Answer::LoadMap(cells) => Ok(cells),
            Answer::Refused(why) => Err(BalanceError::Refused(why)),
            Answer::Keys(_) | Answer::Text(_) => Err(BalanceError::UnexpectedAnswer),
        }
    }

    /// Describes the load and a plan to balance it. Unless this is a dry run, also executes the plan, however briefly
    /// the load has been observed. Fails if load is not measured, or the coordinator refuses or is silent.
    pub async fn balance(&self, is_dry_run: bool) -> Result<String, BalanceError> {
        match self.ask_coordinator(Question::Balance { is_dry_run }).await? {
            Answer::Text(description) => Ok(description),
            Answer::Refused(why) => Err(BalanceError::Refused(why)),
            Answer::Keys(_) | Answer::LoadMap(_) => Err(BalanceError::UnexpectedAnswer),
        }
    }
}

//! The balance of load in a running cluster: the coordinator gathers samples, and writes the planner's decisions into the metadata.
//!
//! A decision is a wish like any other: the first replica of a shard, a move, or the ring. The leaders carry it out. An operator's
//! questions go to the coordinator, because only it has the evidence.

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
pub use crate::cluster::plan::evidence::BusyKey;
use crate::cluster::plan::evidence::LoadReport;
use crate::codec::{Decode, Encode};
use crate::level::Level;
use crate::limits::LOAD_MAP_CELL_SLOTS;
use crate::ordered::{ColdSort, VecMap};
use crate::runtime::join_all;
use crate::settings::{Setting, Settings};
use crate::shard::Shard;
use crate::stats::cpu::CpuTimes;
use crate::types::{NodeId, ShardId, Slot, SlotSet};

/// How often a node looks whether it coordinates.
const LOOK: Duration = Duration::from_millis(250);
/// Loads are gathered so many times in a half-life, and at least once in [`ROUND_MAX`].
const ROUNDS_PER_HALF_LIFE: u32 = 6;
const ROUND_MAX: Duration = Duration::from_secs(10);
/// How long a node's report is waited for.
const TIMEOUT: Duration = Duration::from_secs(2);
/// One plan sends a node as much as the rate limit of snapshots lets through in this time.
const BUDGET_SECONDS: u64 = 60;
/// Slots whose sizes are read under one hold of the store's lock.
const SLOTS_PER_HOLD: usize = 256;

/// A question to the coordinator.
#[derive(Clone, Copy, Encode, Decode)]
enum Question {
    BusyKeys,
    Balance {
        is_dry_run: bool,
    },
    /// Since level 5.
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

/// By slot, the shard that should own it.
fn wanted_owners(state: &ClusterState) -> Vec<ShardId> {
    (0..=u16::MAX).map_while(|slot| state.ring.owner(Slot(slot))).collect()
}

/// The metadata, if this node is to gather loads.
fn coordinated(node: &ClusterNode) -> Option<Arc<ClusterState>> {
    node.metadata().filter(|metadata| metadata.group().read_gate() && mode(node) != "off")?;
    node.state().filter(|state| state.level >= Level::SLOTS)
}

/// Answers the coordinator's questions, and those to the coordinator.
pub(in crate::cluster) fn serve(node: &Arc<ClusterNode>) {
    demand::serve(node);
    node.bus.serve(services::LOAD, node.handler(|node, _, ()| async move { Ok(report(&node)) }));
    node.bus
        .serve(services::BALANCE, node.handler(|node, _, question| async move { Ok(answer(&node, question).await) }));
}

fn report(node: &ClusterNode) -> LoadReport {
    let mut report = LoadReport {
        samples: node.factory.counters.load.turn(),
        cpu_ms: CpuTimes::of_process_ms().iter().sum(),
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

/// Keys and bytes of a shard's slots that have any; `None` while its store is busy.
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

/// The answers of all nodes to a service, which `report` gives here.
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

/// Gathers loads and acts on them whenever this node leads the metadata, until the node ends.
pub(in crate::cluster) async fn balance_forever(node: Weak<ClusterNode>) {
    let mut last_round: Option<Instant> = None;
    let mut demand = demand::DemandRounds::default();
    loop {
        tokio::time::sleep(LOOK).await;
        let Some(node) = node.upgrade().filter(|node| !node.is_ending()) else { return };
        if mode(&node) == "off" {
            node.factory.counters.load.stop();
        }
        let Some(state) = coordinated(&node) else {
            // A leader whose lease has lapsed for a moment keeps its evidence.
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
            // The first reports only open the windows.
            let Some(interval) = interval else { continue };
            evidence.observe((&view, &owners), &policy, &reports, interval.as_millis() as u64);
            evidence.balancer.is_due((&view, &owners), &policy)
        };
        if !is_automatic(&node) {
            (demand, *node.coordinator.load.lock()) = Default::default();
            continue;
        }
        if let Some(interval) = interval.filter(|_| state.level >= Level::DEMAND)
            && let Err(why) = demand.follow(&node, interval).await
        {
            tracing::debug!(why = why.to_string(), "following the clients failed; retrying in the next round");
        }
        if is_due && let Err(why) = balance(&node, Urge::Due).await {
            tracing::debug!(why = why.to_string(), "load balancing failed; retrying in the next round");
        }
    }
}

/// Has the balancer look whether its last plan was withdrawn.
fn note_withdrawal(node: &ClusterNode, policy: &Policy) {
    // The metadata is read under the lock, because an older copy may predate that plan.
    let mut evidence = node.coordinator.evidence.lock();
    if let Some((evidence, state)) = evidence.as_mut().zip(node.state()) {
        evidence.balancer.note_withdrawal(&wanted_owners(&state), policy);
    }
}

/// The occasion of a plan.
#[derive(Clone, Copy, PartialEq)]
enum Urge {
    Due,
    Ordered,
    DryRun,
}

/// The reason for which nothing may be moved for the balance now.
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

/// Plans, carries the plan out unless it is a dry run, and describes it.
async fn balance(node: &ClusterNode, urge: Urge) -> Result<String, BalanceError> {
    let state = coordinated(node).ok_or(BalanceError::CoordinatorChanged)?;
    let survey = Survey::new(Reports::gather(node, &state).await, node);
    let (view, owners, policy) = (survey.view(&state), wanted_owners(&state), policy(&node.factory.settings));
    let obstacle = obstacle(&state, &survey, &view);
    if let Some(why) = obstacle.as_ref().filter(|_| urge != Urge::DryRun) {
        return Err(BalanceError::Blocked(why.clone()));
    }
    note_withdrawal(node, &policy);
    let (plan, mut description) = {
        let evidence = node.coordinator.evidence.lock();
        let evidence = evidence.as_ref().filter(|evidence| evidence.balancer.observed_ms() > 0);
        let evidence = evidence.ok_or(BalanceError::LoadUnknown)?;
        // A node keeps what it gives away until the other has it. Nobody's writes are to be refused for the balance.
        let policy = Policy { budget_bytes: policy.budget_bytes.min(evidence.free_bytes / 2), ..policy };
        let plan = match urge {
            Urge::Due => evidence.balancer.plan_due(&view, &owners, &policy),
            Urge::Ordered | Urge::DryRun => evidence.balancer.plan_now(&view, &owners, &policy),
        };
        if urge == Urge::Due && plan.decisions.is_empty() {
            return Ok(String::new());
        }
        let mut description = text::describe(&state, evidence, &plan, &policy);
        if urge == Urge::DryRun {
            description += &text::outlook(evidence, &plan, &policy, mode(node), obstacle.as_deref());
        }
        (plan, description)
    };
    if urge == Urge::DryRun || plan.decisions.is_empty() {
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

/// The metadata with the wishes of a plan.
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
            balance(node, if is_dry_run { Urge::DryRun } else { Urge::Ordered }).await.map(Answer::Text)
        }
        Question::LoadMap => load_map(node).map(Answer::LoadMap),
    };
    answer.unwrap_or_else(|why| Answer::Refused(why.to_string()))
}

fn load_map(node: &ClusterNode) -> Result<Vec<f64>, BalanceError> {
    // A leader without a majority measures nothing, so its figures are old.
    node.metadata().filter(|metadata| metadata.group().read_gate()).ok_or(BalanceError::LoadUnknown)?;
    let evidence = node.coordinator.evidence.lock();
    let evidence = evidence.as_ref().filter(|evidence| evidence.balancer.observed_ms() > 0);
    let cells = evidence.ok_or(BalanceError::LoadUnknown)?.balancer.loads().chunks(LOAD_MAP_CELL_SLOTS);
    Ok(cells.map(|cell| cell.iter().map(|load| load.operations).sum()).collect())
}

impl ClusterNode {
    async fn ask_coordinator(&self, question: Question) -> Result<Answer, BalanceError> {
        let state = self.state().ok_or(BalanceError::NoCluster)?;
        let level = if matches!(question, Question::LoadMap) { Level::INTEGRITY } else { Level::SLOTS };
        if state.level < level {
            return Err(BalanceError::NeedsLevel(level));
        }
        if mode(self) == "off" {
            return Err(BalanceError::Off);
        }
        match self.metadata().and_then(|metadata| metadata.group().leadership().borrow().leader) {
            Some(leader) if leader == self.number => Ok(answer(self, question).await),
            Some(leader) => Ok(self.call(leader, services::BALANCE, &question).await?),
            None => Err(NodeError::NoMetadataLeader.into()),
        }
    }

    /// The busiest keys of the cluster, in that order.
    ///
    /// # Errors
    /// When no load is measured or the coordinator does not answer.
    pub async fn busy_keys(&self) -> Result<Vec<BusyKey>, BalanceError> {
        match self.ask_coordinator(Question::BusyKeys).await? {
            Answer::Keys(keys) => Ok(keys),
            Answer::Text(why) | Answer::Refused(why) => Err(BalanceError::Refused(why)),
            Answer::LoadMap(_) => Err(BalanceError::UnexpectedAnswer),
        }
    }

    /// The cluster's commands a second, for each run of [`LOAD_MAP_CELL_SLOTS`] slots.
    ///
    /// # Errors
    /// When no load is measured or the coordinator does not answer.
    pub async fn load_map(&self) -> Result<Vec<f64>, BalanceError> {
        match self.ask_coordinator(Question::LoadMap).await? {
            Answer::LoadMap(cells) => Ok(cells),
            Answer::Refused(why) => Err(BalanceError::Refused(why)),
            Answer::Keys(_) | Answer::Text(_) => Err(BalanceError::UnexpectedAnswer),
        }
    }

    /// Describes the load and the plan for it. Unless it is a dry run, the plan is carried out, however young the evidence.
    ///
    /// # Errors
    /// When no load is measured, or the coordinator refuses or does not answer.
    pub async fn balance(&self, is_dry_run: bool) -> Result<String, BalanceError> {
        match self.ask_coordinator(Question::Balance { is_dry_run }).await? {
            Answer::Text(description) => Ok(description),
            Answer::Refused(why) => Err(BalanceError::Refused(why)),
            Answer::Keys(_) | Answer::LoadMap(_) => Err(BalanceError::UnexpectedAnswer),
        }
    }
}

//! Operator orders: add, remove, replace or drain a node, change the number of shards, cancel a job, pause or resume.
//!
//! An order invites any new nodes and writes the desired state to the metadata. It moves no data itself. Any member
//! accepts orders, and repeating one is harmless.

use std::time::Duration;

use tokio::time::Instant;

use super::census::Census;
use super::error::{JoinError, OrderError};
use super::survey::Survey;
use super::{progress, resharding, sizing};
use crate::cluster::metadata::Transaction;
use crate::cluster::metadata::records::{Choice, JobKind, JobState, NodeRecord, ShardCount};
use crate::cluster::metadata::state::{ClusterState, node_number};
use crate::cluster::node::ClusterNode;
use crate::cluster::node::reports::{Memory, Reports};
use crate::cluster::shared::users::share_own;
use crate::fail_point::FailPoint;
use crate::limits::SHARDS_MAX;
use crate::types::NodeId;

/// The timeout for a whole order: reading the metadata, inviting the new nodes and committing.
const TIMEOUT: Duration = Duration::from_secs(15);
const RETRY: Duration = Duration::from_millis(100);
/// The minimum length of a name prefix that identifies a node.
const NAME_DIGITS_MIN: usize = 4;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// Adds nodes, and moves their share of the replicas to them.
    Add(Vec<NodeRecord>),
    /// Moves all replicas off some members, then removes the members.
    Remove {
        nodes: Vec<String>,
        /// The operator declares that the nodes will not return.
        are_dead: bool,
        /// The operator accepts fewer nodes than replicas.
        is_forced: bool,
    },
    /// Moves a member's replicas to a new node, then removes the member.
    Replace(String, NodeRecord),
    /// Keeps a member from leading any group until it has restarted.
    Drain(String),
    /// Changes the rule for the number of shards.
    Reshard(ShardCount),
    Cancel(u64),
    Pause,
    Resume,
}

impl Order {
    fn newcomers(&self) -> &[NodeRecord] {
        match self {
            Self::Add(records) => records,
            Self::Replace(_, record) => std::slice::from_ref(record),
            _ => &[],
        }
    }

    /// Applies the order to a copy of the metadata, and returns its job numbers.
    pub(in crate::cluster) fn apply(
        &self,
        state: &mut ClusterState,
        reports: &Reports,
    ) -> Result<Vec<u64>, OrderError> {
        if matches!(self, Self::Add(_) | Self::Remove { .. } | Self::Reshard(ShardCount::Automatic)) {
            sizing::adopt(state);
        }
        match self {
            Self::Add(records) => records.iter().map(|record| add(state, record, None)).collect(),
            Self::Remove { nodes, are_dead, is_forced } => {
                let before = state.jobs.len();
                let jobs =
                    nodes.iter().map(|name| remove(state, reports, name, *are_dead)).collect::<Result<_, _>>()?;
                let is_usable = |node: &&NodeId| {
                    let details = state.details(**node);
                    !state.is_leaving(**node) && !details.is_lost && !details.is_cordoned
                };
                let mut leavers = state.jobs.values().skip(before).filter_map(|job| job.node);
                let takes_replicas = leavers.any(|node| state.held_by(node).next().is_some());
                let (left, wanted) = (state.nodes.keys().filter(is_usable).count(), state.replication_factor);
                if left == 0 {
                    return Err(OrderError::LastNode);
                }
                if left < wanted && takes_replicas && !is_forced {
                    return Err(OrderError::TooFewNodes(wanted, left));
                }
                Ok(jobs)
            }
            Self::Replace(old, record) => replace(state, old, record),
            Self::Drain(name) => {
                let node = member(state, name)?;
                let stays =
                    |other: &NodeId| *other != node && state.running_job(Some(*other), JobKind::is_drain).is_none();
                if let Some(shard) = state.held_by(node).find(|shard| !state.holders(*shard).iter().any(stays)) {
                    return Err(OrderError::OnlyLeader(name.clone(), shard.0));
                }
                let running = state.running_job(Some(node), |kind| kind.is_drain() || kind.is_departure());
                let process = reports.nodes.get(&node).map(|report| report.process);
                let process = process.ok_or_else(|| OrderError::Silent(name.clone()))?;
                Ok(vec![running.unwrap_or_else(|| state.begin_job(JobKind::Drain(process), Some(node)))])
            }
            Self::Reshard(count) => reshard(state, *count).map(|job| vec![job]),
            Self::Cancel(number) => cancel(state, *number).map(|()| Vec::new()),
            Self::Pause | Self::Resume => {
                state.is_paused = *self == Self::Pause;
                Ok(Vec::new())
            }
        }
    }
}

/// Returns whether the operator's `word` identifies the node with this number and address.
fn names(word: &str, node: NodeId, address: &str) -> bool {
    let begins = word.len() >= NAME_DIGITS_MIN && format!("{:016x}", node.0).starts_with(word);
    word == address || begins || node_number(word) == Some(node)
}

fn member(state: &ClusterState, word: &str) -> Result<NodeId, OrderError> {
    let is_at = |node| [false, true].iter().any(|&is_tls| state.client_address(node, is_tls).as_deref() == Some(word));
    let mut found =
        state.nodes.iter().filter(|(node, record)| names(word, **node, &record.client_address()) || is_at(**node));
    match (found.next(), found.next()) {
        (Some((node, _)), None) => Ok(*node),
        (Some((_, one)), Some((_, other))) => {
            Err(OrderError::Ambiguous(word.to_owned(), one.name.clone(), other.name.clone()))
        }
        (None, _) => Err(OrderError::UnknownNode(word.to_owned())),
    }
}

/// Returns the newest uncancelled job of a matching kind for the node that `word` identifies.
fn departure(state: &ClusterState, word: &str, is_kind: impl Fn(JobKind) -> bool) -> Option<u64> {
    let mut jobs = state.jobs.iter().rev().filter(|(_, job)| is_kind(job.kind) && job.state != JobState::Cancelled);
    jobs.find(|(_, job)| job.node.is_some_and(|node| names(word, node, &job.address))).map(|(number, _)| *number)
}

fn number_of(record: &NodeRecord) -> Result<NodeId, OrderError> {
    node_number(&record.name).ok_or_else(|| OrderError::InvalidName(record.name.clone()))
}

fn add(state: &mut ClusterState, record: &NodeRecord, replaced: Option<NodeId>) -> Result<u64, OrderError> {
    let (node, address) = (number_of(record)?, record.client_address());
    if state.removed.contains(&node) {
        return Err(OrderError::WasRemoved(address));
    }
    if let Some(job) = state.running_job(Some(node), JobKind::is_departure) {
        return Err(OrderError::Leaving(address, job));
    }
    let mut others = state.nodes.iter().filter(|(other, _)| Some(**other) != replaced && !state.is_leaving(**other));
    if !state.nodes.contains_key(&node)
        && let Some((_, old)) = others.find(|(_, other)| other.client_address() == address)
    {
        let old = old.short_name();
        return Err(OrderError::AddressInUse(old.to_owned(), address));
    }
    state.nodes.entry(node).or_insert_with(|| record.clone());
    state.details.entry(node).or_default().is_cordoned = false;
    let running = state.running_job(Some(node), |kind| kind == JobKind::AddNode);
    Ok(running.unwrap_or_else(|| state.begin_job(JobKind::AddNode, Some(node))))
}

fn remove(state: &mut ClusterState, reports: &Reports, name: &str, is_dead: bool) -> Result<u64, OrderError> {
    let node = match member(state, name) {
        Ok(node) => node,
        Err(unknown) => return departure(state, name, JobKind::is_departure).ok_or(unknown),
    };
    match (state.running_job(Some(node), JobKind::is_departure), reports.has(node), is_dead) {
        (Some(job), ..) => Ok(job),
        (None, true, true) => Err(OrderError::NotDead(name.to_owned())),
        (None, false, false) => Err(OrderError::MayBeDead(name.to_owned())),
        (None, ..) => {
            // If the node is replacing another, cancel that replacement. Otherwise both would leave, with no successor.
            let replacement = state.running_jobs().find(|(_, job)| job.kind == JobKind::Replace(node));
            if let Some(number) = replacement.map(|(number, _)| number) {
                cancel(state, number)?;
            }
            Ok(begin_departure(state, JobKind::RemoveNode, node))
        }
    }
}

fn replace(state: &mut ClusterState, old: &str, record: &NodeRecord) -> Result<Vec<u64>, OrderError> {
    let new = number_of(record)?;
    if let Some(job) = departure(state, old, |kind| kind == JobKind::Replace(new)) {
        return Ok(vec![job]);
    }
    let old = member(state, old)?;
    if state.nodes.contains_key(&new) && (old == new || !state.details(new).is_cordoned) {
        return Err(OrderError::AlreadyMember(record.client_address()));
    }
    let added = add(state, record, Some(old))?;
    Ok(vec![begin_departure(state, JobKind::Replace(new), old), added])
}

/// Starts the job that removes a node, and cancels the node's other jobs.
fn begin_departure(state: &mut ClusterState, kind: JobKind, node: NodeId) -> u64 {
    for job in state.jobs.values_mut().filter(|job| job.node == Some(node) && job.state == JobState::Running) {
        job.state = JobState::Cancelled;
    }
    state.begin_job(kind, Some(node))
}

fn reshard(state: &mut ClusterState, count: ShardCount) -> Result<u64, OrderError> {
    if matches!(count, ShardCount::Pinned(count) if !(1..=SHARDS_MAX).contains(&usize::from(count))) {
        return Err(OrderError::ShardCount);
    }
    state.set_shard_count(match (count, state.sharding.count) {
        (ShardCount::Automatic, same @ (ShardCount::OnDemand(_) | ShardCount::Chosen(_))) => same,
        // With `nodes: 0`, the next sizing decision treats all nodes as newly added, and so chooses the number again.
        (ShardCount::Automatic, _) => {
            ShardCount::Chosen(Choice { shards: state.staying_shards(), nodes: 0, ..Choice::default() })
        }
        _ => count,
    });
    Ok(state.resharding_job().unwrap_or_else(|| resharding::begin_job(state)))
}

fn cancel(state: &mut ClusterState, number: u64) -> Result<(), OrderError> {
    let job = state.jobs.get_mut(&number);
    let job = job.ok_or(OrderError::UnknownJob(number))?;
    let newcomer = match (job.state, job.kind) {
        (JobState::Cancelled, _) => return Ok(()),
        (JobState::Done, _) => return Err(OrderError::JobDone(number)),
        (_, JobKind::Repair | JobKind::Balance) => {
            return Err(OrderError::JobAutomatic(number));
        }
        (_, JobKind::Reshard) => {
            job.state = JobState::Cancelled;
            resharding::cancel(state);
            return Ok(());
        }
        (_, JobKind::AddNode) => job.node,
        (_, JobKind::Replace(new)) => Some(new),
        (_, JobKind::RemoveNode | JobKind::Drain(_)) => None,
    };
    job.state = JobState::Cancelled;
    state.moves.values_mut().filter(|record| record.job == number).for_each(|record| record.is_aborted = true);
    let Some(new) = newcomer.filter(|new| state.nodes.contains_key(new)) else { return Ok(()) };
    // Cordon the node, or rebalancing would start the same moves again.
    state.details.entry(new).or_default().is_cordoned = true;
    // A replacement and the job that adds its new node are cancelled together.
    let other = state
        .running_jobs()
        .find(|(_, job)| job.kind == JobKind::Replace(new) || (job.kind == JobKind::AddNode && job.node == Some(new)));
    other.map(|(other, _)| other).map_or(Ok(()), |other| cancel(state, other))
}

impl ClusterNode {
    /// Commits an order to the metadata, and returns its job numbers. After [`OrderError::OutcomeUnknown`] the order
    /// may still have been committed.
    pub async fn order(&self, order: &Order) -> Result<Vec<u64>, OrderError> {
        let deadline = Instant::now() + TIMEOUT;
        if let Order::Add(records) = order
            && self.introduce(records)
        {
            return Ok(Vec::new());
        }
        let mut state = self.state_for_orders(deadline).await?;
        let reports = Reports::gather(self, &state).await;
        // Joining is irreversible, so validate the order before inviting any node.
        order.apply(&mut state.clone(), &reports)?;
        for record in order.newcomers() {
            // A newcomer would otherwise use its own users, which may have no password.
            share_own(self).await.map_err(JoinError::from)?;
            self.invite(self.bus.cluster(), record, deadline).await?;
            FailPoint::NodeInvited.reach();
        }
        let unknown = |why| OrderError::OutcomeUnknown(Box::new(why));
        loop {
            let mut wanted = state.clone();
            let jobs = order.apply(&mut wanted, &reports)?;
            let changes = wanted.changes_since(&state)?;
            if changes.is_empty() {
                return Ok(jobs);
            }
            let is_accepted = self
                .commit(Transaction::new(Some(state.epoch), changes), deadline)
                .await
                .map_err(|why| unknown(OrderError::Node(why)))?;
            // Catch up even after a success, so that the next request to this node sees the jobs.
            let current = self.state_for_orders(deadline).await;
            if is_accepted {
                return Ok(jobs);
            }
            state = current.map_err(unknown)?;
            if Instant::now() >= deadline {
                return Err(unknown(OrderError::Contended));
            }
        }
    }

    /// Describes the moves that an order would cause, and why. `zones` holds the zones of the nodes that the order
    /// adds. Fails if the order would be rejected.
    pub(crate) async fn dry_run(&self, order: &Order, zones: &[String]) -> Result<String, OrderError> {
        let mut state = self.state_for_orders(Instant::now() + TIMEOUT).await?;
        let mut survey = Survey::new(Reports::gather(self, &state).await, self);
        order.apply(&mut state, &survey.reports)?;
        let mut census = Census::of_cores(self, &state).await;
        let mean_cores = census.cores.values().sum::<usize>() / census.cores.len().max(1);
        for (index, record) in order.newcomers().iter().enumerate() {
            let newcomer = number_of(record)?;
            // The node has not joined, so it cannot be queried. Assume the mean core count and unlimited memory.
            census.cores.entry(newcomer).or_insert(mean_cores);
            let health = &mut survey.reports.nodes.entry(newcomer).or_default().health;
            health.memory.get_or_insert(Memory { limit_bytes: u64::MAX, ..Memory::default() });
            let details = state.details.entry(newcomer).or_default();
            details.endpoint.get_or_insert_default();
            details.zone = zones.get(index).cloned().unwrap_or_default();
        }
        let resharding = progress::describe_resharding(&mut state, &survey, &census);
        Ok(resharding + &progress::describe_plan(&state, &survey))
    }

    /// Gives the bus the new addresses of unreachable members. Returns whether all `records` are such members. If so,
    /// the order is not committed, because the metadata group may have no leader until more addresses are supplied.
    fn introduce(&self, records: &[NodeRecord]) -> bool {
        let (state, dialled) = (self.state(), self.bus.dialled());
        let moved = records.iter().filter_map(|record| {
            let (node, differs) = match &state {
                Some(state) => state.node_by_name(&record.name).map(|(node, known)| (node, known != record))?,
                // Without metadata, accept any known node: a restored node must reach the others to open its own.
                None => node_number(&record.name).filter(|node| self.bus.address(*node).is_some()).zip(Some(true))?,
            };
            let has_moved = node != self.number && !dialled.contains_key(&node) && differs;
            has_moved.then(|| self.bus.set_address(node, &record.bus_address()))
        });
        moved.count() == records.len()
    }

    /// Returns a copy of the current metadata. Fails if this node cannot accept orders.
    async fn state_for_orders(&self, deadline: Instant) -> Result<ClusterState, OrderError> {
        loop {
            if self.bus.cluster() == 0 {
                return Err(OrderError::NoCluster);
            }
            if self.is_removed() {
                return Err(OrderError::Removed);
            }
            match self.current_state().await {
                Ok(state) => return Ok((*state).clone()),
                Err(why) if Instant::now() >= deadline => return Err(why.into()),
                Err(_) => tokio::time::sleep(RETRY).await,
            }
        }
    }
}

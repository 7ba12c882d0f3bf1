//! Describes jobs and plans for operators, with their progress and estimated time left.

mod shortfalls;

use serde_json::{Value, json};

use self::shortfalls::Shortfall;
pub(super) use self::shortfalls::describe_shortfalls;
use super::census::Census;
use super::survey::{Survey, job_of};
use super::{resharding, sizing};
use crate::cluster::metadata::records::{Job, JobKind, JobState, Move, ShardCount};
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::plan::{plan_leaders, plan_moves};
use crate::limits::NODE_MOVES_MAX;
use crate::ordered::VecMap;
use crate::types::{NodeId, SLOT_COUNT, ShardId, human};

/// The estimated time of a move besides its copy: a few rounds of the coordinator and of the shard's leader.
const MOVE_SECONDS: f64 = 1.5;

pub(super) fn describe_move(state: &ClusterState, planned: &Move) -> String {
    let way = match (planned.from.map(|node| state.address(node)), planned.to.map(|node| state.address(node))) {
        (Some(from), Some(to)) => format!("the replica on {from} moves to {to}"),
        (None, to) => format!("{} gets a replica", to.unwrap_or_default()),
        (Some(from), None) => format!("the replica on {from} is removed"),
    };
    format!("shard {}: {way} ({})", planned.shard.0, planned.reason.text())
}

/// Returns the output of `--dry-run`: the moves and leader changes that `state` would cause.
pub(super) fn describe_plan(state: &ClusterState, survey: &Survey) -> String {
    let mut view = survey.view(state);
    let plan = plan_moves(&view);
    let mut text = String::new();
    for planned in &plan {
        text += &format!("{}, {}\n", describe_move(state, planned), human::bytes(bytes_left(survey, planned)));
        view.shards.entry(planned.shard).and_modify(|shard| shard.replicas = planned.applied_to(&shard.replicas));
    }
    for (shard, leader) in plan_leaders(&view) {
        text += &format!("shard {}: {} becomes its leader\n", shard.0, state.address(leader));
    }
    for shortfall in Shortfall::all(state, survey, &plan) {
        text += &format!("{}\n", shortfall.text);
    }
    let work = Work::of(survey, &plan);
    let (bytes, time) = (human::bytes(work.bytes), human::duration(work.seconds));
    text + &format!(
        "{} moves, {bytes}, about {time}. Nothing was changed. The job may choose other, equivalent shards.\n",
        work.moves
    )
}

/// Changes the number of shards in `state` as the coordinator would, and describes the change.
pub(super) fn describe_resharding(state: &mut ClusterState, survey: &Survey, census: &Census) -> String {
    sizing::choose(state, survey);
    let choice = sizing::describe(state).map(|text| text + "\n").unwrap_or_default();
    describe_change(state, survey, census) + &choice
}

fn describe_change(state: &mut ClusterState, survey: &Survey, census: &Census) -> String {
    let (now, wanted) = (state.staying_shards(), resharding::wanted(state, census));
    if now == wanted {
        return String::new();
    }
    resharding::change_number(state, survey, wanted);
    if state.staying_shards() != wanted {
        return match shortfalls::of_new_shards(state, survey, wanted.saturating_sub(now)) {
            Some(lack) => format!("{now} shards become {wanted} when there is room: {lack}\n"),
            None => format!("{now} shards become {wanted} when enough nodes can take replicas\n"),
        };
    }
    resharding::add_to_ring(state);
    let slots = state.owners.misplaced(&state.ring).len();
    let bytes =
        state.shards.keys().map(|id| survey.reports.bytes(*id)).sum::<u64>() / u64::from(SLOT_COUNT) * slots as u64;
    format!("{now} shards become {wanted}: {slots} slots migrate, about {}\n", human::bytes(bytes))
        + &shortfalls::of_migrations(state, &survey.view(state))
}

fn bytes_left(survey: &Survey, planned: &Move) -> u64 {
    let Some(to) = planned.to.filter(|to| !survey.reports.is_healthy(planned.shard, *to)) else { return 0 };
    let copy = survey.reports.copy(planned.shard, to).filter(|copy| copy.total_bytes > 0);
    copy.map_or(survey.reports.bytes(planned.shard), |copy| copy.total_bytes.saturating_sub(copy.sent_bytes))
}

struct Work {
    moves: u64,
    bytes: u64,
    seconds: f64,
}

impl Work {
    /// Estimates the work. The busiest node determines the time: a sender's copies share its rate limit, but a receiver
    /// takes several copies at the full rate each.
    fn of(survey: &Survey, moves: &[Move]) -> Self {
        let mut sending = VecMap::<Option<NodeId>, f64>::new();
        let mut receiving = sending.clone();
        for planned in moves {
            let copying = bytes_left(survey, planned) as f64 / survey.bytes_per_second.max(1) as f64;
            *sending.entry(survey.reports.leader(planned.shard)).or_default() += copying;
            *receiving.entry(planned.to).or_default() += (copying + MOVE_SECONDS) / NODE_MOVES_MAX as f64;
        }
        let seconds = sending.into_values().chain(receiving.into_values()).fold(0.0, f64::max).ceil();
        Self {
            moves: moves.len() as u64,
            bytes: moves.iter().map(|planned| bytes_left(survey, planned)).sum(),
            seconds,
        }
    }
}

pub(super) struct JobProgress {
    number: u64,
    pub(super) job: Job,
    node_name: Option<String>,
    state: &'static str,
    left: Work,
    /// The number of slots that must migrate before the job is done.
    slots_left: usize,
    /// The job's node and, for a replacement, the new node. For resharding, the desired number of shards.
    subject: String,
    /// Why the job is making no progress.
    obstacle: Option<String>,
    /// Explains the automatic number of shards. Set only on the latest `add-node` or `remove-node` job, once done.
    choice: Option<String>,
}

impl JobProgress {
    /// Returns all jobs, oldest first. `plan` has the moves that have not started, and `delays` the stalled migrations.
    pub(super) fn all(state: &ClusterState, survey: &Survey, plan: &[Move], delays: &[String]) -> Vec<Self> {
        let mut moves = VecMap::<u64, Vec<Move>>::new();
        for planned in state.moves.values().filter(|record| !record.is_aborted).map(|it| &it.planned).chain(plan) {
            job_of(state, planned).into_iter().for_each(|job| moves.entry(job).or_default().push(*planned));
        }
        let misplaced = state.owners.misplaced(&state.ring).len();
        let mut lacks = VecMap::<u64, String>::new();
        for Shortfall { planned, text } in Shortfall::all(state, survey, plan) {
            if let Ok(job) = job_of(state, &planned) {
                lacks.entry(job).or_insert(text);
            }
        }
        let is_of_nodes = |job: &Job| matches!(job.kind, JobKind::AddNode | JobKind::RemoveNode);
        let last_change = state.jobs.iter().rfind(|(_, job)| is_of_nodes(job)).map(|(&number, _)| number);
        let progress = |(&number, job): (&u64, &Job)| {
            let moves = moves.remove(&number).unwrap_or_default();
            let waits = job.state == JobState::Running && state.waits_for_resharding(job.kind);
            let leads = job.node.is_some_and(|node| survey.reports.leads_any(node));
            Self {
                number,
                job: job.clone(),
                node_name: job.node.and_then(|node| state.nodes.get(&node)).map(|record| record.name.clone()),
                state: match job.state {
                    JobState::Running if job.kind.is_drain() && !leads => "drained",
                    JobState::Running => "running",
                    JobState::Done => "done",
                    JobState::Cancelled => "cancelled",
                },
                left: Work::of(survey, &moves),
                slots_left: if waits { misplaced } else { 0 },
                subject: match job.kind {
                    JobKind::Reshard if waits => match state.sharding.count {
                        ShardCount::Pinned(count) => count.to_string(),
                        _ => format!("auto ({})", state.staying_shards()),
                    },
                    JobKind::Replace(new) => format!("{} by {}", job.address, state.address(new)),
                    _ => job.address.clone(),
                },
                obstacle: obstacle(state, survey, job, &moves, lacks.remove(&number))
                    .or_else(|| {
                        waits.then(|| {
                            resharding_obstacle(state, survey, misplaced).or_else(|| delays.first().cloned())
                        })?
                    })
                    .or_else(|| lack_of_relief(state, survey, job).filter(|_| !waits && moves.is_empty())),
                choice: sizing::describe(state).filter(|_| last_change == Some(number) && job.state == JobState::Done),
            }
        };
        state.jobs.iter().map(progress).collect()
    }

    pub(super) fn text(&self) -> String {
        let Self { number, job, left, .. } = self;
        let title = format!("{} {}", job.kind.name(), self.subject);
        let mut text = format!("job {number}, {}: {}", title.trim_end(), self.state);
        if left.moves > 0 {
            let (bytes, time) = (human::bytes(left.bytes), human::duration(left.seconds));
            let all = job.moves_done + left.moves;
            text += &format!(", {} of {all} moves done, {bytes} and about {time} left", job.moves_done);
        } else if job.moves_done > 0 {
            text += &format!(", {} moves, {}", job.moves_done, human::bytes(job.bytes_done));
        }
        if self.slots_left > 0 {
            text += &format!(", {} slots to migrate", self.slots_left);
        }
        self.obstacle.iter().chain(&self.choice).fold(text, |text, remark| format!("{text}; {remark}"))
    }

    pub(super) fn json(&self) -> Value {
        json!({
            "job": self.number,
            "kind": self.job.kind.name(),
            "node": self.node_name,
            "state": self.state,
            "moves_done": self.job.moves_done,
            "moves_left": self.left.moves,
            "bytes_done": self.job.bytes_done,
            "bytes_left": self.left.bytes,
            "seconds_left": self.left.seconds as u64,
            "slots_left": self.slots_left,
            "obstacle": self.obstacle,
            "text": self.text(),
        })
    }
}

/// Describes what resharding is waiting for, other than slot migrations.
fn resharding_obstacle(state: &ClusterState, survey: &Survey, misplaced: usize) -> Option<String> {
    let lacks_majority = |id: &ShardId| {
        let voters = &state.shards[id].replicas;
        voters.iter().filter(|node| survey.reports.has(**node)).count() * 2 <= voters.len()
    };
    let missing = match state.sharding.count {
        ShardCount::Pinned(count) => usize::from(count).saturating_sub(state.staying_shards()),
        ShardCount::Chosen(choice) => choice.shards.saturating_sub(state.staying_shards()),
        _ => 0,
    };
    let lack = (missing > 0).then(|| shortfalls::of_new_shards(state, survey, missing)).flatten();
    let takers =
        survey.view(state).nodes.iter().filter(|(id, it)| it.takes_replicas && survey.reports.has(**id)).count();
    let copies = state.replication_factor.min(state.view().staying());
    Some(match state.shards_in_use().find(lacks_majority) {
        _ if state.is_paused => "waiting for 'kvorum cluster resume'".to_owned(),
        _ if state.import.is_some() => "waiting for the end of the live import".to_owned(),
        Some(id) => format!("waiting for a majority of the replicas of shard {}", id.0),
        None if lack.is_some() => format!("waiting for room for {missing} new shards: {}", lack?),
        None if missing > 0 && takers < copies => format!("waiting for {copies} nodes that can take replicas"),
        None if !state.sharding.coming.is_empty() => "the new shards are being created".to_owned(),
        None if misplaced == 0 && !state.sharding.going.is_empty() => "the emptied shards are being retired".to_owned(),
        None => return None,
    })
}

/// Explains why an added node has not relieved a full one.
fn lack_of_relief(state: &ClusterState, survey: &Survey, job: &Job) -> Option<String> {
    let added = job.node.filter(|_| job.kind == JobKind::AddNode && job.state == JobState::Running)?;
    let has_chosen =
        state.sharding.count.choice().is_none_or(|choice| choice.nodes == sizing::facts(state, survey).nodes);
    let full = state.address(survey.unrelieved_by(state, added).filter(|_| has_chosen)?);
    let why = if state.sharding.count.is_automatic() || state.staying_shards() >= state.nodes.len() {
        "most of its data is in one hash slot or shard, which cannot be divided; give it more room or delete data"
    } else {
        "the number of shards is fixed and too low to divide its data; run 'kvorum cluster shards auto'"
    };
    Some(format!("node {full} is still full: {why}"))
}

/// Returns why a job is making no progress. `lack` describes one of its moves that does not fit.
fn obstacle(state: &ClusterState, survey: &Survey, job: &Job, moves: &[Move], lack: Option<String>) -> Option<String> {
    if job.state != JobState::Running {
        return None;
    }
    if job.kind.is_drain() {
        let mut led = state.shards.iter().filter(|(id, _)| survey.reports.leader(**id) == job.node);
        let can_lead = |id, node: &NodeId| state.may_lead(*node) && survey.reports.is_healthy(id, *node);
        let (id, _) = led.find(|(id, shard)| !shard.replicas.iter().any(|node| can_lead(**id, node)))?;
        return Some(format!("waiting for another replica that can lead shard {}", id.0));
    }
    if state.is_paused && !moves.is_empty() {
        return Some("waiting for 'kvorum cluster resume'".to_owned());
    }
    // Count responding voters instead of looking for a leader: a shard also has none during a leadership transfer.
    let lacks_majority = |planned: &&Move| {
        let voters = &state.shards[&planned.shard].replicas;
        voters.iter().filter(|node| survey.reports.has(**node)).count() * 2 <= voters.len()
    };
    if let Some(planned) = moves.iter().find(lacks_majority) {
        return Some(format!("waiting for a majority of the replicas of shard {}", planned.shard.0));
    }
    if lack.is_some() {
        return lack;
    }
    let node = job.node?;
    if job.kind == JobKind::AddNode && state.details(node).suspect_since_ms.is_some() {
        return Some("waiting for the node to answer".to_owned());
    }
    let is_stuck = job.kind.is_departure()
        && moves.is_empty()
        && state.held_by(node).any(|id| !state.sharding.going.contains(&id));
    is_stuck.then(|| "waiting for a node that can take the replicas".to_owned())
}

//! Simulated nodes, shards and slots under the real planners. Loads are sampled with noise, and copies take their time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvorum::cluster::metadata::records::{Move, Reason};
use kvorum::cluster::plan::balance::{Action, Balancer, HOT, Policy, SlotLoad, SlotSize};
use kvorum::cluster::plan::{NodeView, ShardView, View, plan_leaders, plan_moves};
use kvorum::types::rng::Rng;
use kvorum::types::{NodeId, SLOT_COUNT, ShardId};

const SLOTS: usize = SLOT_COUNT as usize;
const REPLICAS: u64 = 3;
const NODE_BYTES: u64 = 16 << 30;
const BYTES_PER_SECOND: u64 = 128 << 20;
/// The default settings.
const POLICY: Policy = Policy { half_life_ms: 60_000, load_min: 0.05, budget_bytes: 60 * BYTES_PER_SECOND };
/// The load on a follower as a part of that on the leader.
const FOLLOWER_PART: f64 = 0.1;
/// Commands that a node samples in a step.
const SAMPLES: f64 = 2000.0;
/// The load of the busiest slot, and that of a hot key, as multiples of the mean load of a node.
const BUSIEST_SLOT: f64 = 0.6;
const HOT_KEY: f64 = 2.5;
/// The part of the slots that exchange their loads with others in a minute of drift.
const DRIFT_PER_MINUTE: f64 = 0.01;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Scenario {
    Steady,
    HotKey,
    Drift,
    Churn,
}

impl Scenario {
    pub(crate) const ALL: [Self; 4] = [Self::Steady, Self::HotKey, Self::Drift, Self::Churn];

    pub(crate) fn name(self) -> &'static str {
        ["steady", "hot key", "drift", "churn"][self as usize]
    }
}

/// The state at the end of a step.
#[derive(Clone, Copy)]
pub(crate) struct Point {
    pub(crate) minute: f64,
    /// The highest load of a node, as a multiple of the mean or of its busiest slot.
    pub(crate) busiest: f64,
    /// All bytes whose copy has begun, as a part of the cluster's.
    pub(crate) moved: f64,
}

#[derive(Default)]
pub(crate) struct Outcome {
    pub(crate) points: Vec<Point>,
    pub(crate) leaders: usize,
    pub(crate) replicas: usize,
    pub(crate) slots: usize,
    pub(crate) last_action_minute: f64,
    /// A lower bound of [`Point::moved`] for the balance that was reached.
    pub(crate) least: f64,
    pub(crate) planning_max: Duration,
    pub(crate) has_moved_hottest_slot: bool,
    /// The ranges of slots at the end.
    pub(crate) ranges: usize,
}

struct Cluster {
    view: View,
    owners: Vec<ShardId>,
    /// By slot, its true load on the leader.
    loads: Vec<f64>,
    balancer: Balancer,
    /// Running actions, each with its end time.
    pending: Vec<(u64, Action)>,
    now_ms: u64,
    rng: Rng,
}

fn uniform(rng: &mut Rng) -> f64 {
    (rng.next_u64() >> 11) as f64 / (1u64 << 53) as f64
}

/// The number of samples that a slot gets. Many are drawn from a triangular distribution with the same variance.
fn poisson(rng: &mut Rng, mean: f64) -> f64 {
    if mean > 8.0 {
        return mean + (uniform(rng) - uniform(rng)) * (6.0 * mean).sqrt();
    }
    let (limit, mut product, mut count) = ((-mean).exp(), uniform(rng), 0.0);
    while product > limit {
        (product, count) = (product * uniform(rng), count + 1.0);
    }
    count
}

/// Loads by Zipf's law whose mean for a node is 1. The exponent is that which gives the busiest slot its load.
fn zipf(nodes: u64) -> Vec<f64> {
    let with = |exponent: f64| {
        let weights: Vec<f64> = (1..=SLOTS).map(|rank| (rank as f64).powf(-exponent)).collect();
        let sum = weights.iter().sum::<f64>() * (1.0 + (REPLICAS - 1) as f64 * FOLLOWER_PART);
        weights.into_iter().map(|weight| weight * nodes as f64 / sum).collect::<Vec<_>>()
    };
    let (mut low, mut high) = (0.0, 2.0);
    for _ in 0..12 {
        let middle = (low + high) / 2.0;
        *(if with(middle)[0] < BUSIEST_SLOT { &mut low } else { &mut high }) = middle;
    }
    with(low)
}

fn node(number: u64) -> (NodeId, NodeView) {
    (NodeId(number), NodeView { takes_replicas: true, may_lead: true, ..NodeView::default() })
}

/// The part of a slot's load that falls on each node of its shard.
fn parts(shard: &ShardView) -> impl Iterator<Item = (NodeId, f64)> {
    shard.replicas.iter().copied().zip(std::iter::once(1.0).chain(std::iter::repeat(FOLLOWER_PART)))
}

impl Cluster {
    fn new(nodes: u64, scenario: Scenario, seed: u64) -> Self {
        let (mut rng, shards, mut loads) = (Rng::new(seed), (nodes * 4).min(1024), zipf(nodes));
        if scenario == Scenario::HotKey {
            loads[0] = HOT_KEY * (1.0 + HOT_KEY / nodes as f64);
        }
        (1..SLOTS).for_each(|slot| loads.swap(slot, rng.below(slot as u64 + 1) as usize));
        let shard = |number: u64| {
            let stride = 1 + number / nodes;
            let replicas = (0..REPLICAS).map(|index| NodeId((number + index * stride) % nodes)).collect();
            (ShardId(number as u32), ShardView { replicas, ..ShardView::default() })
        };
        let mut balancer = Balancer::default();
        let slot_bytes = NODE_BYTES * nodes / REPLICAS / SLOTS as u64;
        balancer.sizes.fill_with(|| SlotSize { keys: 1, bytes: slot_bytes * 3 / 4 + rng.below(slot_bytes / 2) });
        let mut cluster = Self {
            view: View {
                nodes: (0..nodes).map(node).collect(),
                shards: (0..shards).map(shard).collect(),
                replication_factor: REPLICAS as usize,
            },
            owners: (0..SLOTS as u64).map(|slot| ShardId((slot * shards / SLOTS as u64) as u32)).collect(),
            loads,
            balancer,
            pending: Vec::new(),
            now_ms: 0,
            rng,
        };
        cluster.weigh_shards();
        while let actions @ [_, ..] = &cluster.plan_counts()[..] {
            actions.iter().for_each(|(action, _)| cluster.apply(action));
        }
        cluster
    }

    fn weigh_shards(&mut self) {
        self.view.shards.values_mut().for_each(|shard| shard.bytes = 0);
        for (owner, size) in self.owners.iter().zip(&self.balancer.sizes) {
            self.view.shards.entry(*owner).and_modify(|shard| shard.bytes += size.bytes);
        }
    }

    /// The wishes of the coordinator's other planners, with their bytes.
    fn plan_counts(&self) -> Vec<(Action, u64)> {
        let leaders = plan_leaders(&self.view).into_iter().map(|(shard, to)| (Action::Lead { shard, to }, 0));
        let moves = plan_moves(&self.view).into_iter().map(|it| (Action::Move(it), self.view.shards[&it.shard].bytes));
        leaders.chain(moves).collect()
    }

    /// The actions that begin now. The balance waits for all others, except for exchanges that even out sizes.
    fn plan(&mut self) -> Vec<(Action, u64)> {
        let mut view = self.view.clone();
        for (_, action) in &self.pending {
            let Action::Move(planned @ Move { reason: Reason::Size, .. }) = action else { return Vec::new() };
            let Some(shard) = view.shards.get_mut(&planned.shard) else { continue };
            (shard.replicas, shard.is_moving) = (planned.applied_to(&shard.replicas), true);
        }
        let plan = self.balancer.plan_due(&view, &self.owners, &POLICY);
        self.balancer.note(&plan, &POLICY);
        if plan.decisions.is_empty() && self.pending.is_empty() {
            return self.plan_counts();
        }
        plan.decisions.into_iter().map(|decision| (decision.action, decision.bytes)).collect()
    }

    fn apply(&mut self, action: &Action) {
        match action {
            Action::Lead { shard, to } => {
                self.view.shards.entry(*shard).and_modify(|shard| shard.replicas.sort_by_key(|node| node != to));
            }
            Action::Move(planned) => {
                self.view.shards.entry(planned.shard).and_modify(|it| it.replicas = planned.applied_to(&it.replicas));
            }
            Action::Migrate { target, slots, .. } => {
                slots.iter().cloned().flatten().for_each(|slot| self.owners[usize::from(slot)] = *target);
            }
        }
    }

    /// Begins actions. A node receives one copy after the other.
    fn begin(&mut self, actions: Vec<(Action, u64)>) {
        let mut free_at_ms = BTreeMap::<NodeId, u64>::new();
        for (action, bytes) in actions {
            let receivers = match &action {
                Action::Lead { .. } => Vec::new(),
                Action::Move(planned) => Vec::from_iter(planned.to),
                Action::Migrate { target, .. } => self.view.shards[target].replicas.clone(),
            };
            let begin_ms = receivers.iter().filter_map(|node| free_at_ms.get(node)).fold(self.now_ms, |a, b| a.max(*b));
            let end_ms = begin_ms + 1000 + bytes * 1000 / BYTES_PER_SECOND / receivers.len().max(1) as u64;
            free_at_ms.extend(receivers.into_iter().map(|node| (node, end_ms)));
            self.pending.push((end_ms, action));
        }
    }

    fn finish_due(&mut self) {
        let due: Vec<_> = self.pending.extract_if(.., |(end_ms, _)| *end_ms <= self.now_ms).collect();
        due.iter().for_each(|(_, action)| self.apply(action));
        if !due.is_empty() {
            self.weigh_shards();
        }
    }

    fn observe(&mut self, step_ms: u64) {
        let sampled = |load: &f64| {
            let leader = poisson(&mut self.rng, load * SAMPLES) / SAMPLES;
            Some(SlotLoad { operations: 0.0, leader, follower: leader * FOLLOWER_PART })
        };
        let measured: Vec<_> = self.loads.iter().map(sampled).collect();
        self.balancer.observe((&self.view, &self.owners), &POLICY, &measured, step_ms);
    }

    /// By node, its true load and the least that it can be asked to have, if the slots had these owners.
    fn node_loads(&self, owners: &[ShardId]) -> BTreeMap<NodeId, (f64, f64)> {
        let mut shards = vec![(0.0, 0.0); self.view.shards.len()];
        for (owner, load) in owners.iter().zip(&self.loads) {
            let (sum, most) = &mut shards[owner.0 as usize];
            (*sum, *most) = (*sum + load, load.max(*most));
        }
        let all = shards.iter().map(|(sum, _)| sum).sum::<f64>() * (1.0 + (REPLICAS - 1) as f64 * FOLLOWER_PART);
        let holders: BTreeSet<&NodeId> = self.view.shards.values().flat_map(|shard| &shard.replicas).collect();
        let mean = all / holders.len() as f64;
        let mut nodes = BTreeMap::new();
        for (shard, (sum, most)) in self.view.shards.values().zip(shards) {
            for (node, part) in parts(shard) {
                let (load, fair) = nodes.entry(node).or_insert((0.0, mean));
                (*load, *fair) = (*load + sum * part, fair.max(most * part));
            }
        }
        nodes
    }

    fn busiest(&self) -> f64 {
        self.node_loads(&self.owners).values().map(|(load, fair)| load / fair).fold(0.0, f64::max)
    }

    /// A lower bound of the bytes of migrations that lead from the first owners to the balance of now, with the leaders
    /// and replicas of now. Each node sheds fractions of its densest slots. The nodes that a slot relieves share its price.
    fn least_migrated_bytes(&self, first_owners: &[ShardId]) -> f64 {
        let (busiest, now) = (self.busiest(), self.node_loads(&self.owners));
        let excess = |(node, (load, _)): (NodeId, (f64, f64))| (node, (load - busiest * now[&node].1, Vec::new()));
        let mut nodes: BTreeMap<_, _> = self.node_loads(first_owners).into_iter().map(excess).collect();
        let mut hottest = BTreeMap::<ShardId, f64>::new();
        for (owner, load) in first_owners.iter().zip(&self.loads).filter(|(_, load)| **load >= HOT) {
            hottest.entry(*owner).and_modify(|most| *most = most.max(*load)).or_insert(*load);
        }
        let is_hot = |slot: usize| hottest.get(&first_owners[slot]) == Some(&self.loads[slot]);
        nodes.retain(|_, (excess, _)| *excess > 0.0);
        for (slot, owner) in first_owners.iter().enumerate().filter(|(slot, _)| !is_hot(*slot)) {
            let relieved: Vec<_> = parts(&self.view.shards[owner]).filter(|(it, _)| nodes.contains_key(it)).collect();
            let price =
                (self.balancer.sizes[slot].bytes * REPLICAS) as f64 / relieved.iter().map(|it| it.1).sum::<f64>();
            for (node, part) in relieved {
                nodes.entry(node).and_modify(|(_, offers)| offers.push((self.loads[slot] * part, price * part)));
            }
        }
        let mut bytes = 0.0;
        for (mut excess, mut offers) in nodes.into_values() {
            offers.sort_by(|(load, price), (other_load, other_price)| {
                (price / load).total_cmp(&(other_price / other_load))
            });
            for (load, price) in offers {
                bytes += price * (excess / load).clamp(0.0, 1.0);
                excess -= load;
            }
        }
        bytes
    }

    fn held_bytes(&self, nodes: &std::ops::Range<u64>) -> u64 {
        let held = |shard: &ShardView| shard.replicas.iter().filter(|node| nodes.contains(&node.0)).count() as u64;
        self.view.shards.values().map(|shard| shard.bytes * held(shard)).sum()
    }
}

/// Runs a scenario. In that of churn a tenth of the nodes leaves after a fifth of the time, and as many join after two.
pub(crate) fn simulate(nodes: u64, scenario: Scenario, minutes: u64, step_ms: u64) -> Outcome {
    let mut cluster = Cluster::new(nodes, scenario, nodes + scenario as u64);
    let (first_owners, all_bytes) = (cluster.owners.clone(), cluster.held_bytes(&(0..nodes)) as f64);
    let hottest = (0..SLOTS).max_by(|one, other| cluster.loads[*one].total_cmp(&cluster.loads[*other])).unwrap_or(0);
    let (leavers, joiners) = (0..nodes / 10, nodes..nodes + nodes / 10);
    let (steps, mut outcome, mut moved_bytes, mut left_bytes) = (minutes * 60_000 / step_ms, Outcome::default(), 0, 0);
    for step in 0..steps {
        cluster.now_ms += step_ms;
        cluster.finish_due();
        match scenario {
            Scenario::Drift => {
                for _ in 0..(DRIFT_PER_MINUTE * SLOTS as f64 * step_ms as f64 / 120_000.0) as usize {
                    let [one, other] = [(); 2].map(|()| cluster.rng.below(SLOTS as u64) as usize);
                    cluster.loads.swap(one, other);
                }
            }
            Scenario::Churn if step == steps / 5 => {
                left_bytes = cluster.held_bytes(&leavers);
                let leaving = NodeView { evacuated: Some(Reason::Leaving), ..NodeView::default() };
                cluster.view.nodes.extend(leavers.clone().map(|number| (NodeId(number), leaving.clone())));
            }
            Scenario::Churn if step == steps * 2 / 5 => cluster.view.nodes.extend(joiners.clone().map(node)),
            _ => {}
        }
        cluster.observe(step_ms);
        let minute = cluster.now_ms as f64 / 60_000.0;
        let begun = thread_time();
        let actions = cluster.plan();
        outcome.planning_max = outcome.planning_max.max(thread_time() - begun);
        for (action, bytes) in &actions {
            (moved_bytes, outcome.last_action_minute) = (moved_bytes + bytes, minute);
            match action {
                Action::Lead { .. } => outcome.leaders += 1,
                Action::Move(_) => outcome.replicas += 1,
                Action::Migrate { slots, .. } => outcome.slots += slots.iter().cloned().flatten().count(),
            }
        }
        cluster.begin(actions);
        outcome.has_moved_hottest_slot |= cluster.owners[hottest] != first_owners[hottest];
        outcome.points.push(Point { minute, busiest: cluster.busiest(), moved: moved_bytes as f64 / all_bytes });
    }
    let churned_bytes = (left_bytes + cluster.held_bytes(&joiners)) as f64;
    outcome.least =
        if scenario == Scenario::Churn { churned_bytes } else { cluster.least_migrated_bytes(&first_owners) };
    outcome.least /= all_bytes;
    outcome.ranges = cluster.owners.chunk_by(|one, other| one == other).count();
    outcome
}

/// The CPU time of this thread, which other processes do not affect.
fn thread_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec as u32)
}

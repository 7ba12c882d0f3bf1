//! Balancer tests. Each applies plans to a view, and checks the result. `examples/balance` has longer simulations.

use super::*;
use crate::cluster::plan::view::{NodeView, ShardView};

const POLICY: Policy = Policy { half_life_ms: 1000, load_min: 0.05, budget_bytes: 8 << 30 };
const SLOTS: usize = SLOT_COUNT as usize;

struct Cluster {
    view: View,
    owners: Vec<ShardId>,
    balancer: Balancer,
    policy: Policy,
    loads: Vec<Option<SlotLoad>>,
}

impl Cluster {
    fn new(nodes: u64, shards: usize, replicas: u64, slot_bytes: u64) -> Self {
        let node = NodeView { takes_replicas: true, may_lead: true, ..NodeView::default() };
        let shard = |number: u64| ShardView {
            replicas: (number..number + replicas).map(|node| NodeId(node % nodes)).collect(),
            ..ShardView::default()
        };
        let mut cluster = Self {
            view: View {
                nodes: (0..nodes).map(|number| (NodeId(number), node.clone())).collect(),
                shards: (0..shards).map(|number| (ShardId(number as u32), shard(number as u64))).collect(),
                replication_factor: replicas as usize,
            },
            owners: (0..SLOTS).map(|slot| ShardId((slot * shards / SLOTS) as u32)).collect(),
            balancer: Balancer::default(),
            policy: POLICY,
            loads: vec![Some(SlotLoad::default()); SLOTS],
        };
        cluster.balancer.sizes.fill(SlotSize { keys: 1, bytes: slot_bytes });
        let moves = plan_moves(&cluster.view).into_iter().map(Action::Move);
        moves.for_each(|action| cluster.apply(&action));
        let leaders = plan_leaders(&cluster.view).into_iter().map(|(shard, to)| Action::Lead { shard, to });
        leaders.for_each(|action| cluster.apply(&action));
        cluster
    }

    /// Spreads each shard's load evenly over its slots. `load` returns the load on the leader and on each follower.
    fn load_shards(&mut self, load: impl Fn(&ShardView) -> (f64, f64)) {
        let part = self.view.shards.len() as f64 / SLOTS as f64;
        for (slot, owner) in self.owners.iter().enumerate() {
            let (leader, follower) = load(&self.view.shards[owner]);
            self.loads[slot] = Some(SlotLoad { operations: 1.0, leader, follower } * part);
        }
    }

    fn apply(&mut self, action: &Action) {
        match action {
            Action::Lead { shard, to } => self.view.shards.get_mut(shard).unwrap().replicas.sort_by_key(|it| it != to),
            Action::Move(planned) => {
                let shard = self.view.shards.get_mut(&planned.shard).unwrap();
                shard.replicas = planned.applied_to(&shard.replicas);
            }
            Action::Migrate { source, target, slots } => {
                for slot in slots.iter().cloned().flatten() {
                    assert_eq!(std::mem::replace(&mut self.owners[usize::from(slot)], *target), *source);
                }
            }
        }
    }

    /// Runs this many rounds of `POLICY.half_life_ms` each, and returns the decisions.
    fn run(&mut self, half_lives: u64) -> Vec<Decision> {
        let mut decisions = Vec::new();
        for _ in 0..half_lives {
            self.balancer.observe((&self.view, &self.owners), &self.policy, &self.loads, POLICY.half_life_ms);
            let plan = self.balancer.plan_due(&self.view, &self.owners, &self.policy);
            self.balancer.note(&plan, &self.policy);
            plan.decisions.iter().for_each(|decision| self.apply(&decision.action));
            assert!(is_settled(&self.view), "another planner would undo {plan:?}");
            assert!((self.busiest() - plan.busiest()[1]).abs() < 1e-6, "the plan has another effect than it says");
            decisions.extend(plan.decisions);
        }
        decisions
    }

    fn busiest(&self) -> f64 {
        let layout = Layout::new(&self.view, &self.owners, (self.balancer.loads(), &self.balancer.sizes), &POLICY);
        layout.into_plan().busiest()[0]
    }
}

fn on_first_node(shard: &ShardView) -> (f64, f64) {
    (if shard.replicas[0] == NodeId(0) { 0.3 } else { 0.01 }, 0.0)
}

#[test]
fn leaders_come_first_and_wait_for_their_evidence() {
    let mut cluster = Cluster::new(3, 9, 3, 1 << 20);
    cluster.load_shards(on_first_node);
    assert_eq!(cluster.run(LEADERS_AGE), []);
    assert!(!cluster.balancer.plan_now(&cluster.view, &cluster.owners, &POLICY).decisions.is_empty());
    let decisions = cluster.run(15);
    assert!(decisions.len() == 4 && decisions.iter().all(|it| matches!(it.action, Action::Lead { .. })));
    assert!(cluster.busiest() < 1.001);
}

#[test]
fn a_small_load_a_burst_and_an_unsettled_cluster_move_nothing() {
    let mut cluster = Cluster::new(3, 9, 3, 0);
    cluster.load_shards(|shard| (on_first_node(shard).0 / 20.0, 0.0));
    assert_eq!(cluster.run(8), []);
    cluster.load_shards(|shard| (on_first_node(shard).0 * 100.0, 0.0));
    assert_eq!(cluster.run(1), []);
    cluster.view.nodes.insert(NodeId(3), cluster.view.nodes[&NodeId(0)].clone());
    assert_eq!(cluster.balancer.plan_now(&cluster.view, &cluster.owners, &POLICY).decisions, []);
    cluster.view.nodes.remove(&NodeId(3));
    cluster.load_shards(|_| (0.0, 0.0));
    assert_eq!(cluster.run(12), []);
}

#[test]
fn single_replicas_are_exchanged() {
    let mut cluster = Cluster::new(2, 4, 1, 1 << 10);
    cluster.load_shards(on_first_node);
    assert_eq!(cluster.run(DATA_AGE), []);
    let decisions = cluster.run(12);
    assert!(decisions.len() == 2 && decisions.iter().all(|it| matches!(it.action, Action::Move(_))), "{decisions:?}");
    assert!(cluster.busiest() < 1.001);
}

#[test]
fn slots_even_out_what_whole_shards_cannot_within_the_budget() {
    let mut cluster = Cluster::new(5, 8, 3, 100 << 10);
    cluster.policy.budget_bytes = 32 << 20;
    cluster.load_shards(|_| (0.1, 0.0));
    let first: u64 = cluster.run(DATA_AGE + 1).iter().map(|decision| decision.bytes).sum();
    assert!((1..=5 * (32 << 20)).contains(&first) && cluster.busiest() > OVERLOAD);
    cluster.run(10);
    assert!(cluster.busiest() <= OVERLOAD, "{}", cluster.busiest());
    assert!(cluster.owners.chunk_by(|one, other| one == other).count() < 80, "slots move in blocks");
    assert_eq!(cluster.run(12), []);
}

#[test]
fn no_slots_migrate_for_a_while_after_a_withdrawal() {
    let migrates = |decisions: Vec<Decision>| decisions.iter().any(|it| matches!(it.action, Action::Migrate { .. }));
    let mut cluster = Cluster::new(5, 8, 3, 100 << 10);
    cluster.load_shards(|_| (0.1, 0.0));
    let before = cluster.owners.clone();
    assert!(migrates(cluster.run(DATA_AGE + 1)));
    cluster.balancer.note_withdrawal(&cluster.owners, &POLICY);
    assert_eq!(cluster.balancer.pause_left_ms(), None);
    cluster.owners = before;
    cluster.balancer.note_withdrawal(&cluster.owners, &POLICY);
    assert_eq!(cluster.balancer.pause_left_ms(), Some(DATA_COOLDOWN * POLICY.half_life_ms));
    assert!(!migrates(cluster.run(DATA_COOLDOWN - 1)));
    assert!(migrates(cluster.run(2)));
}

#[test]
fn a_hot_slot_stays_and_a_second_one_leaves_it() {
    let mut cluster = Cluster::new(3, 3, 3, 1 << 10);
    cluster.load_shards(|_| (0.1, 0.0));
    cluster.loads[100] = Some(SlotLoad { leader: 1.0, ..SlotLoad::default() });
    cluster.loads[200] = Some(SlotLoad { leader: 0.5, ..SlotLoad::default() });
    let leader = cluster.view.shards[&ShardId(0)].replicas[0];
    cluster.run(DATA_AGE + 1);
    assert!(cluster.owners[100] == ShardId(0) && cluster.owners[200] != ShardId(0));
    assert_eq!(cluster.run(2 * DATA_COOLDOWN), []);
    assert_eq!(cluster.view.shards[&ShardId(0)].replicas[0], leader);
}

#[test]
fn an_oversized_shard_gives_slots_away() {
    let mut cluster = Cluster::new(3, 6, 3, 100 << 10);
    cluster.balancer.sizes[..2000].fill(SlotSize { keys: 1, bytes: 1 << 20 });
    let decisions = cluster.run(DATA_AGE);
    assert!(!decisions.is_empty() && decisions.iter().all(|decision| decision.why == Why::Size));
    let left = cluster.owners.iter().zip(&cluster.balancer.sizes).filter(|(owner, _)| **owner == ShardId(0));
    assert!(left.map(|(_, size)| size.bytes).sum::<u64>() < 900 << 20);
    assert_eq!(cluster.run(12), []);
}

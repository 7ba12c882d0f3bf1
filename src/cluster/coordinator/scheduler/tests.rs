//! Tests the detector, scheduler and orders on simulated nodes. A round is one second, and a move takes one round.

use super::*;
use crate::cluster::coordinator::census::Census;
use crate::cluster::coordinator::detector::Detector;
use crate::cluster::coordinator::orders::Order;
use crate::cluster::coordinator::resharding::reshard;
use crate::cluster::metadata::records::Map;
use crate::cluster::metadata::records::NodeRecord;
use crate::cluster::metadata::state::{Changes, founded_name, lay_out};
use crate::cluster::node::ask::ReplicaStatus;
use crate::cluster::node::reports::{Health, LedGroup, Memory, Report, Reports};
use crate::types::ShardId;

mod capacity;
mod shards;

const TIMEOUT_S: usize = 10;
const DELAY_S: usize = 30;

#[derive(Default)]
struct Cluster {
    map: Map,
    state: ClusterState,
    detector: Detector,
    now_ms: i64,
    silent: BTreeSet<NodeId>,
    /// Whether the silent nodes are cut off only from the coordinator.
    others_reach_all: bool,
    closed: BTreeSet<(ShardId, NodeId)>,
    over_memory: BTreeSet<NodeId>,
    /// What nodes report of their memory and disk. A node without an entry has plenty of both.
    health: VecMap<NodeId, Health>,
    census: Census,
}

fn node(index: u64) -> NodeId {
    NodeId(0x1000 + index)
}

fn record(index: u64) -> NodeRecord {
    NodeRecord { name: format!("{:016x}", node(index).0), host: format!("n{index}"), port: 1, bus_port: 2 }
}

impl Cluster {
    fn new(nodes: u64) -> Self {
        let layout = lay_out(1, (0..nodes).map(record).collect(), 12, 3).unwrap();
        let mut cluster = Self::default();
        cluster.commit(layout.creation().unwrap());
        cluster.commit(layout.shards.keys().map(|id| (founded_name(*id), Some(Vec::new()))).collect());
        cluster.run(2);
        cluster
    }

    fn commit(&mut self, changes: Changes) {
        let epoch = self.state.epoch + u64::from(!changes.is_empty());
        for (name, value) in changes {
            self.map.remove(&name);
            self.map.extend(value.map(|value| (name, value)));
        }
        self.state = ClusterState::read(&self.map, epoch).unwrap();
    }

    fn reports(&self) -> Reports {
        let state = &self.state;
        let away = if self.others_reach_all { BTreeSet::new() } else { self.silent.clone() };
        let answering = state.nodes.keys().filter(|id| !self.silent.contains(id));
        let report =
            |id| Report { away: away.clone(), is_over_memory: self.over_memory.contains(id), ..Report::default() };
        let mut nodes: VecMap<_, _> = answering.map(|id| (*id, report(id))).collect();
        let plenty = Health { memory: Some(Memory { limit_bytes: 1 << 40, ..Memory::default() }), ..Health::default() };
        nodes.iter_mut().for_each(|(id, report)| report.health = self.health.get(id).unwrap_or(&plenty).clone());
        let metadata =
            (METADATA_GROUP, plan_voters(&state.view(), &BTreeSet::new()), state.nodes.keys().copied().collect());
        let shards = state.shards.iter().map(|(id, shard)| (*id, shard.replicas.clone(), state.holders(*id)));
        for (group, voters, holders) in shards.chain([metadata]) {
            let is_well = |id: &NodeId| !self.silent.contains(id) && !self.closed.contains(&(group, *id));
            let leader = voters.iter().copied().find(is_well);
            for (id, report) in nodes.iter_mut().filter(|(id, _)| holders.contains(id)) {
                let (leads, stopped) = (leader == Some(*id), !is_well(id));
                report.replicas.insert(group.0, ReplicaStatus { leads, stopped, applied: 1, ..Default::default() });
            }
            let Some(report) = leader.and_then(|id| nodes.get_mut(&id)) else { continue };
            report.led.insert(group, LedGroup { voters: voters.iter().copied().collect(), ..LedGroup::default() });
            if let Some(record) =
                state.moves.get(&group).filter(|it| it.is_aborted || it.planned.to.iter().all(is_well))
            {
                let after = if record.is_aborted { voters } else { record.planned.applied_to(&voters) };
                report.finished.insert(group, (*record, after.into_iter().collect()));
            }
        }
        Reports::new(nodes)
    }

    fn round(&mut self, elapsed_ms: i64) {
        self.now_ms += elapsed_ms;
        let survey = Survey {
            reports: self.reports(),
            now_ms: self.now_ms,
            node_timeout_ms: TIMEOUT_S as i64 * 1000,
            replacement_delay_ms: DELAY_S as i64 * 1000,
            ..Survey::default()
        };
        let mut next = self.state.clone();
        self.detector.observe(&mut next, &survey, elapsed_ms);
        reshard(&mut next, &survey, &self.census);
        schedule(&mut next, &survey);
        for id in next.nodes.keys() {
            assert!(next.moves.values().filter(|record| record.planned.to == Some(*id)).count() <= NODE_MOVES_MAX);
        }
        self.commit(next.changes_since(&self.state).unwrap());
    }

    fn run(&mut self, seconds: usize) {
        (0..seconds).for_each(|_| self.round(1000));
    }

    fn order(&mut self, order: &Order) -> Vec<u64> {
        let mut next = self.state.clone();
        let jobs = order.apply(&mut next, &self.reports()).unwrap();
        self.commit(next.changes_since(&self.state).unwrap());
        jobs
    }

    fn held(&self, index: u64) -> usize {
        self.state.held_by(node(index)).count()
    }

    fn led(&self, index: u64) -> usize {
        self.state.shards.values().filter(|shard| shard.replicas[0] == node(index)).count()
    }

    fn assert_at_rest(&mut self) {
        let epoch = self.state.epoch;
        self.run(5);
        assert_eq!((self.state.epoch, self.state.running_jobs().count()), (epoch, 0), "{:?}", self.state.jobs);
    }
}

#[test]
fn a_silent_node_is_replaced_after_the_delay_and_gets_its_share_back() {
    let mut cluster = Cluster::new(4);
    cluster.assert_at_rest();
    cluster.silent.insert(node(1));
    cluster.run(TIMEOUT_S + 5);
    cluster.detector = Detector::default();
    cluster.run(DELAY_S - 6);
    assert_eq!((cluster.held(1), cluster.led(1), cluster.state.moves.len()), (9, 0, 0));
    cluster.run(5);
    assert_eq!(cluster.held(1), 0, "the next coordinator has gone on counting");
    cluster.silent.clear();
    cluster.run(10);
    assert_eq!((cluster.held(1), cluster.led(1)), (9, 0));
    cluster.run(6 * TIMEOUT_S);
    assert_eq!(cluster.led(1), 3);
    cluster.assert_at_rest();
}

#[test]
fn a_coordinator_that_was_paused_or_is_cut_off_accuses_nobody() {
    let mut cluster = Cluster::new(4);
    cluster.silent.insert(node(1));
    cluster.round(3_600_000);
    cluster.others_reach_all = true;
    cluster.run(2 * TIMEOUT_S);
    assert_eq!(cluster.state.details(node(1)).suspect_since_ms, None);
}

#[test]
fn nothing_is_rebuilt_while_more_than_a_third_is_silent() {
    let mut cluster = Cluster::new(6);
    cluster.silent.extend([1, 2, 3].map(node));
    cluster.run(2 * DELAY_S);
    assert!(cluster.state.jobs.is_empty());
    cluster.silent.remove(&node(3));
    cluster.run(10);
    assert_eq!(cluster.held(1) + cluster.held(2), 0);
}

#[test]
fn a_flapping_node_leads_nothing() {
    let mut cluster = Cluster::new(3);
    for led in [4, 4, 0] {
        cluster.silent.insert(node(1));
        cluster.run(3);
        cluster.silent.clear();
        cluster.run(3);
        assert_eq!(cluster.led(1), led);
    }
}

#[test]
fn a_broken_replica_moves_and_its_node_is_avoided() {
    let mut cluster = Cluster::new(4);
    let shard = cluster.state.held_by(node(1)).next().unwrap();
    cluster.closed.insert((shard, node(1)));
    cluster.run(TIMEOUT_S + DELAY_S - 1);
    assert!(cluster.state.jobs.is_empty());
    cluster.run(10);
    assert!(!cluster.state.holders(shard).contains(&node(1)) && cluster.held(1) == 8);
}

#[test]
fn nodes_that_are_over_their_memory_give_replicas_to_a_new_one() {
    let mut cluster = Cluster::new(3);
    cluster.over_memory.extend([0, 1, 2].map(node));
    cluster.order(&Order::Add(vec![record(3)]));
    cluster.run(10);
    assert_eq!([0, 1, 2, 3].map(|index| cluster.held(index)), [9; 4]);
    cluster.assert_at_rest();
}

#[test]
fn a_move_to_a_node_that_dies_is_given_up() {
    let mut cluster = Cluster::new(3);
    cluster.order(&Order::Add(vec![record(3)]));
    cluster.run(1);
    assert_eq!(cluster.held(3), NODE_MOVES_MAX);
    cluster.silent.insert(node(3));
    cluster.run(TIMEOUT_S + 2);
    assert_eq!([0, 1, 2, 3].map(|index| cluster.held(index)), [12, 12, 12, 0]);
    cluster.order(&Order::Remove { nodes: vec!["n3:1".to_owned()], are_dead: true, is_forced: false });
    cluster.run(2);
    assert_eq!(cluster.state.removed, [node(3)].into());
    cluster.assert_at_rest();
}

#[test]
fn a_cancelled_replacement_stands_still_and_can_be_ordered_again() {
    let mut cluster = Cluster::new(3);
    let order = Order::Replace("n0:1".to_owned(), record(3));
    let job = cluster.order(&order)[0];
    assert_eq!(cluster.order(&order), [job]);
    cluster.run(2);
    cluster.order(&Order::Cancel(job));
    cluster.run(5);
    assert_eq!(cluster.held(3), NODE_MOVES_MAX);
    cluster.assert_at_rest();
    cluster.order(&order);
    cluster.run(10);
    assert_eq!((cluster.held(3), cluster.state.nodes.len()), (12, 3));
    cluster.assert_at_rest();
}

#[test]
fn the_replicas_of_a_node_that_crashes_again_and_again_are_rebuilt() {
    let mut cluster = Cluster::new(4);
    cluster.closed = cluster.state.shards.keys().map(|shard| (*shard, node(1))).collect();
    for _ in 0..5 {
        cluster.silent.clear();
        cluster.run(3);
        cluster.silent.insert(node(1));
        cluster.run(DELAY_S);
    }
    assert_eq!(cluster.held(1), 0);
}

#[test]
fn a_drained_node_helps_with_a_repair_and_a_lost_one_with_no_removal() {
    let mut cluster = Cluster::new(4);
    cluster.order(&Order::Drain("n2:1".to_owned()));
    cluster.silent.insert(node(1));
    cluster.run(TIMEOUT_S + DELAY_S + 5);
    assert_eq!((cluster.held(1), cluster.held(2), cluster.led(2)), (0, 12, 0));
    let removal = Order::Remove { nodes: vec!["n3:1".to_owned()], are_dead: false, is_forced: false };
    assert!(
        removal
            .apply(&mut cluster.state.clone(), &cluster.reports())
            .is_err_and(|why| why.to_string().contains("--force"))
    );
}

#[test]
fn a_repair_is_given_up_when_its_node_returns() {
    let mut cluster = Cluster::new(4);
    cluster.silent.insert(node(1));
    cluster.run(TIMEOUT_S + DELAY_S);
    // Keep the new replicas closed, to simulate slow copies.
    cluster.closed = cluster.state.moves.iter().filter_map(|(id, it)| Some((*id, it.planned.to?))).collect();
    assert!(!cluster.closed.is_empty());
    cluster.silent.clear();
    cluster.run(3);
    assert_eq!((cluster.held(1), cluster.state.moves.len()), (9, 0));
}

//! Scheduler tests with nodes that report their memory.

use super::*;
use crate::cluster::coordinator::progress::describe_shortfalls;
use crate::cluster::node::reports::ReplicaHealth;

const MIB: u64 = 1 << 20;
const SHARD_BYTES: u64 = 100 * MIB;

impl Cluster {
    /// Runs rounds in which each node has `limit_mib` of memory. A replica starts to use memory when its move ends.
    fn run_with_memory(&mut self, limit_mib: u64, seconds: usize) {
        for _ in 0..seconds {
            for id in self.state.nodes.keys() {
                let kept = self.state.shards.iter().filter(|(_, shard)| shard.replicas.contains(id));
                let replica =
                    ReplicaHealth { memory_bytes: SHARD_BYTES, hash_bytes: SHARD_BYTES, ..Default::default() };
                let replicas: VecMap<_, _> = kept.map(|(shard, _)| (*shard, replica)).collect();
                let (used_bytes, limit_bytes) = (SHARD_BYTES * replicas.len() as u64, limit_mib * MIB);
                assert!(used_bytes <= limit_bytes, "{id:?} has {} replicas", replicas.len());
                let memory = Some(Memory { used_bytes, limit_bytes, ..Memory::default() });
                self.health.insert(*id, Health { memory, replicas, ..Health::default() });
            }
            self.run(1);
        }
    }

    /// Returns four nodes with nine replicas each, just after one node has been declared lost.
    fn with_lost_node(limit_mib: u64) -> Self {
        let mut cluster = Self::new(4);
        cluster.silent.insert(node(1));
        while !cluster.state.details(node(1)).is_lost {
            cluster.run_with_memory(limit_mib, 1);
        }
        cluster
    }
}

#[test]
fn a_repair_stops_at_the_limit_and_goes_on_when_it_is_raised() {
    let mut cluster = Cluster::with_lost_node(1100);
    cluster.run_with_memory(1100, 20);
    assert_eq!([0, 1, 2, 3].map(|index| cluster.held(index)), [10, 6, 10, 10]);
    assert_eq!(cluster.state.running_jobs().count(), 1, "the repair is not done");
    let survey = Survey { reports: cluster.reports(), ..Survey::default() };
    let (problems, _) = describe_shortfalls(&cluster.state, &survey, &[]);
    assert!(problems[0].contains("lacks memory") && problems[4].starts_with("2 more"), "{problems:?}");

    cluster.run_with_memory(1400, 20);
    assert_eq!(cluster.held(1), 0);
    cluster.assert_at_rest();
}

#[test]
fn no_replica_moves_to_a_node_before_it_reports_its_room() {
    let mut cluster = Cluster::new(4);
    cluster.health = cluster.state.nodes.keys().map(|id| (*id, Health::default())).collect();
    cluster.silent.insert(node(1));
    cluster.run(TIMEOUT_S + DELAY_S + 20);
    assert!(cluster.state.details(node(1)).is_lost);
    assert_eq!(cluster.held(1), 9);
    cluster.run_with_memory(1400, 20);
    assert_eq!(cluster.held(1), 0);
}

#[test]
fn a_move_in_flight_keeps_its_room() {
    let cluster = Cluster::with_lost_node(1100);
    let receivers: BTreeSet<_> = cluster.state.moves.values().map(|record| record.planned.to).collect();
    let survey = Survey { reports: cluster.reports(), ..Survey::default() };
    let plan = plan_moves(&survey.view(&cluster.state));
    assert!(!receivers.is_empty());
    assert!(plan.iter().all(|planned| !receivers.contains(&planned.to)), "each node has room for one replica");
}

#[test]
fn a_move_that_ends_after_its_receiver_reported_keeps_its_room() {
    let mut cluster = Cluster::with_lost_node(1100);
    let Move { shard, to, .. } = cluster.state.moves.values().next().unwrap().planned;
    cluster.health.get_mut(&to.unwrap()).unwrap().replicas.insert(shard, ReplicaHealth::default());
    cluster.round(1000);
    assert!(cluster.state.shards[&shard].replicas.contains(&to.unwrap()));
    assert!(cluster.state.moves.values().all(|record| record.planned.to != to), "it had room for one replica");
}

#[test]
fn a_move_is_given_up_when_its_receiver_runs_out_of_memory() {
    let mut cluster = Cluster::with_lost_node(1100);
    let Move { shard, to, .. } = cluster.state.moves.values().next().unwrap().planned;
    cluster.closed.insert((shard, to.unwrap()));
    cluster.over_memory.extend(to);
    cluster.run_with_memory(1100, 1);
    assert!(cluster.state.moves[&shard].is_aborted);
}

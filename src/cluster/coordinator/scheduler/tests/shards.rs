//! Tests adding and retiring shards. A simulated shard is founded, migrates or retires only when the test says so.

use super::*;
use crate::cluster::metadata::records::ShardCount;

impl Cluster {
    fn pin(&mut self, count: u16) -> u64 {
        self.order(&Order::Reshard(ShardCount::Pinned(count)))[0]
    }

    /// Stores the rule that follows the cores. No order sets it, but the metadata of older clusters has it.
    fn automate(&mut self, cores: usize) {
        self.census.cores = (0..20).map(|index| (node(index), cores)).collect();
        let mut next = self.state.clone();
        next.set_shard_count(ShardCount::Automatic);
        self.commit(next.changes_since(&self.state).unwrap());
    }

    fn found(&mut self) {
        self.commit(self.state.sharding.coming.iter().map(|id| (founded_name(*id), Some(Vec::new()))).collect());
    }

    fn migrate(&mut self) {
        let mut next = self.state.clone();
        for range in next.ring.ranges() {
            next.claims.entry(range.shard).or_default().push((range.start.0, range.end.0, next.epoch));
        }
        self.commit(next.changes_since(&self.state).unwrap());
    }

    /// Simulates the shards' side of resharding until the coordinator has nothing left to do.
    fn finish(&mut self) {
        self.run(1);
        self.found();
        self.run(1);
        self.migrate();
        self.census.droppable.clone_from(&self.state.sharding.going);
        self.run(30);
        self.assert_at_rest();
    }

    fn numbers(&self) -> Vec<u32> {
        self.state.shards.keys().map(|id| id.0).collect()
    }

    fn runs(&self, job: u64) -> bool {
        self.state.jobs[&job].state == JobState::Running
    }
}

#[test]
fn new_shards_get_slots_when_they_are_founded_and_whole() {
    let mut cluster = Cluster::new(4);
    let job = cluster.pin(16);
    cluster.run(3);
    assert_eq!((cluster.state.shards.len(), cluster.state.ring.shards().count()), (16, 12));
    assert_eq!([0, 1, 2, 3].map(|index| (cluster.held(index), cluster.led(index))), [(12, 4); 4]);
    cluster.found();
    cluster.closed.insert((ShardId(16), cluster.state.holders(ShardId(16))[1]));
    cluster.run(1);
    assert_eq!(cluster.state.ring.shards().count(), 12);
    cluster.closed.clear();
    cluster.run(3);
    assert!(cluster.state.ring.shards().count() == 16 && cluster.state.ring.max_load() < 1.1 && cluster.runs(job));
    cluster.finish();
    assert_eq!(cluster.state.jobs[&job].moves_done, 0);
}

#[test]
fn a_shard_goes_when_it_is_empty_and_retired_and_its_number_with_it() {
    let mut cluster = Cluster::new(3);
    let job = cluster.pin(10);
    cluster.census.droppable = [ShardId(12)].into();
    cluster.run(3);
    assert_eq!((cluster.state.shards.len(), cluster.state.ring.shards().count()), (12, 10), "it still owns slots");
    cluster.migrate();
    cluster.run(3);
    assert!(cluster.state.is_retired(ShardId(12)) && !cluster.state.is_retired(ShardId(11)) && cluster.runs(job));
    assert_eq!(cluster.pin(12), job);
    cluster.finish();
    assert_eq!(cluster.numbers()[9..], [10, 13, 14], "shard 11 does not come back");
    assert!(!cluster.state.is_retired(ShardId(15)) && !cluster.state.founded.contains(&ShardId(12)));
}

#[test]
fn a_new_shard_whose_node_fails_is_made_anew_where_there_is_room() {
    let mut cluster = Cluster::new(3);
    let job = cluster.pin(13);
    cluster.run(1);
    cluster.silent.insert(node(1));
    cluster.run(TIMEOUT_S + 2);
    assert!(cluster.state.is_retired(ShardId(13)) && cluster.state.shards.len() == 12 && cluster.runs(job));
    cluster.silent.clear();
    cluster.run(7 * TIMEOUT_S);
    cluster.finish();
    assert_eq!(cluster.numbers()[11..], [12, 14]);
}

#[test]
fn a_pause_keeps_the_number() {
    let mut cluster = Cluster::new(3);
    cluster.order(&Order::Pause);
    let job = cluster.pin(2);
    cluster.run(3);
    assert!(cluster.state.ring.shards().count() == 12 && cluster.runs(job));
}

#[test]
fn added_nodes_grow_an_automatic_cluster_and_wait_for_that() {
    let mut cluster = Cluster::new(3);
    cluster.automate(8);
    cluster.finish();
    let jobs = cluster.order(&Order::Add(vec![record(3), record(4)]));
    cluster.run(1);
    cluster.found();
    cluster.run(30);
    assert!(cluster.state.shards.len() == 20 && cluster.state.moves.is_empty() && cluster.runs(jobs[0]));
    cluster.finish();
    assert_eq!([0, 1, 2, 3, 4].map(|index| (cluster.held(index), cluster.led(index))), [(12, 4); 5]);
}

#[test]
fn a_pinned_cluster_keeps_its_shards_when_nodes_are_added() {
    let mut cluster = Cluster::new(3);
    cluster.census.cores = (0..5).map(|index| (node(index), 64)).collect();
    cluster.order(&Order::Add(vec![record(3), record(4)]));
    cluster.finish();
    assert_eq!(cluster.state.shards.len(), 12);
}

#[test]
fn the_shards_that_a_removal_retires_are_not_copied() {
    let mut cluster = Cluster::new(6);
    cluster.automate(2);
    cluster.finish();
    let job = cluster.order(&Order::Remove { nodes: vec!["n5:1".to_owned()], are_dead: false, is_forced: false })[0];
    cluster.run(10);
    assert_eq!((cluster.state.sharding.going.len(), cluster.held(5), cluster.state.jobs[&job].moves_done), (7, 6, 0));
    cluster.finish();
    assert_eq!((cluster.state.shards.len(), cluster.state.nodes.len()), (5, 5));
}

#[test]
fn a_dead_node_is_removed_before_the_shards_that_go_are_retired() {
    let mut cluster = Cluster::new(6);
    cluster.automate(2);
    cluster.finish();
    cluster.silent.insert(node(5));
    cluster.order(&Order::Remove { nodes: vec!["n5:1".to_owned()], are_dead: true, is_forced: false });
    cluster.run(TIMEOUT_S - 1);
    assert!(!cluster.state.sharding.going.is_empty() && !cluster.state.details(node(5)).is_lost);
    assert_eq!(cluster.held(5), 0);
}

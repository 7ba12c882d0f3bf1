//! Tests of replicas that are reset and then replay obsolete memberships.

use std::collections::BTreeSet;

use openraft::storage::RaftLogReader;

use super::super::rebuild::Promise;
use super::super::send::Sender;
use super::super::types::{Entry, Vote};
use super::*;
use crate::bus::{Class, services};

/// Longer than the quiet period after a restart plus an election.
const ELECTION: Duration = Duration::from_millis(2000);

/// Returns a cluster with `founders` voters and the other nodes as learners. All have applied the number 0.
pub(super) async fn founded(founders: u64, count: u64) -> Cluster {
    let cluster = Cluster::empty(count, USUAL).await;
    let members = (1..=founders).map(|node| (NodeId(node), format!("node-{node}:1"))).collect();
    cluster.group(1).initialize(&members).await.expect("initializes");
    let leader = cluster.group(cluster.leader().await);
    propose(leader, 0).await.expect("applied");
    for node in founders + 1..=count {
        leader.add_learner(NodeId(node), &format!("node-{node}:1"), LONG).await.expect("added");
    }
    cluster.agree_on(&[0]).await;
    cluster
}

impl Cluster {
    /// Makes all nodes voters, transfers leadership to `leader`, and replicates the number 1.
    pub(super) async fn grow(&self, leader: u64) {
        let voters: BTreeSet<NodeId> = self.nodes.keys().copied().map(NodeId).collect();
        self.group(self.leader().await).change_voters(&voters, true).await.expect("changed");
        while self.leader().await != leader {
            // Retry after an error: the target may not know yet that it is a voter.
            self.group(self.leader().await).transfer_leader(NodeId(leader)).await.ok();
        }
        propose(self.group(leader), 1).await.expect("applied");
        self.agree_on(&[0, 1]).await;
    }

    pub(super) fn path(&self, node: u64, name: &str) -> std::path::PathBuf {
        self.dir.path().join(format!("node-{node}")).join(name)
    }

    /// Runs `work` on the log of a stopped node.
    pub(super) async fn with_log<T>(&self, node: u64, work: impl AsyncFnOnce(&Arc<SharedLog>) -> io::Result<T>) -> T {
        let log = SharedLog::open(&self.path(node, "log"), LogOptions::new(FsyncPolicy::Always)).expect("it opens");
        let done = work(&log).await.expect("the log works");
        log.close().expect("closes");
        done
    }

    /// Reopens a replica empty and partitioned from its leader. Returns the entries that it had.
    async fn empty_replica(&mut self, node: u64, leader: u64) -> Vec<Entry> {
        self.stop(node).await;
        self.between(node, leader, Wire::Cut);
        let entries = self.with_log(node, async |log| log.group(GROUP)?.try_get_log_entries(..).await).await;
        let dir = self.path(node, "group");
        self.with_log(node, async |log| rebuild::empty_replica(log, GROUP, &dir).await).await;
        self.open(node, USUAL).await;
        entries
    }

    fn vote(&self, node: u64) -> Vote {
        self.nodes[&node].log.view(GROUP).vote().expect("it has voted")
    }

    /// Has node `from` pose as the leader, and send `entries` to node `to` as the start of the log.
    async fn feed(&self, from: u64, to: u64, entries: &[Entry]) {
        let request =
            wire::Append { vote: self.vote(from), prev_log_id: None, entries: entries.to_vec(), leader_commit: None };
        let (bus, target) = (&self.nodes[&from].bus, NodeId(to).into());
        while bus.call(&target, Class::Raft, services::APPEND, GROUP.0, wire::append(&request), LONG).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Asserts that the replicas elect no leader, and that they catch up once they reach their leader again.
    pub(super) async fn wait_for_their_leader(&self, nodes: &[u64], leader: u64) {
        tokio::time::sleep(ELECTION).await;
        for node in nodes {
            let status = self.group(*node).status();
            assert!(status.state != Role::Leader && status.untrusted, "a second leader: {self:?}");
            assert!(status.voters.iter().map(|voter| &voter.0).eq(nodes), "the membership is the old one");
        }
        nodes.iter().for_each(|node| self.between(*node, leader, Wire::Open));
        self.agree_on(&[0, 1]).await;
        eventually("all are trusted", || self.nodes.values().all(|node| !node.group.status().untrusted)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_emptied_founders_do_not_elect_each_other() {
    let mut cluster = founded(2, 5).await;
    cluster.grow(3).await;
    for node in [1, 2] {
        let entries = cluster.empty_replica(node, 3).await;
        cluster.feed(4, node, &entries[..2]).await;
    }
    cluster.wait_for_their_leader(&[1, 2], 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_that_is_given_the_first_entries_does_not_elect_itself() {
    let mut cluster = founded(1, 3).await;
    cluster.grow(2).await;
    let entries = cluster.empty_replica(1, 2).await;
    tokio::time::sleep(Timing::default().election_max()).await;
    cluster.feed(3, 1, &entries[..2]).await;
    cluster.wait_for_their_leader(&[1], 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_that_restarts_with_the_first_entries_does_not_elect_itself() {
    let mut cluster = founded(1, 3).await;
    cluster.grow(2).await;
    let entries = cluster.empty_replica(1, 2).await;
    cluster.feed(3, 1, &entries[..2]).await;
    cluster.stop(1).await;
    cluster.open(1, USUAL).await;
    cluster.wait_for_their_leader(&[1], 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_that_is_given_an_old_snapshot_does_not_elect_itself() {
    let mut cluster = founded(1, 3).await;
    let index = cluster.group(3).snapshot().await.expect("written");
    cluster.grow(2).await;
    cluster.empty_replica(1, 2).await;
    cluster.feed(3, 1, &[]).await;
    let (file, _) = snapshot::open(&snapshot::path(&cluster.path(3, "group"), index.0)).expect("it opens");
    let sender = Sender { bus: &cluster.nodes[&3].bus, target: &NodeId(1).into(), group: GROUP.0, sending: None };
    sender.send(cluster.vote(3), &file).await.expect("sent");
    cluster.wait_for_their_leader(&[1], 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_that_has_only_its_old_snapshot_does_not_elect_itself() {
    let mut cluster = founded(1, 3).await;
    cluster.group(1).snapshot().await.expect("written");
    cluster.grow(2).await;
    cluster.stop(1).await;
    cluster.between(1, 2, Wire::Cut);
    fs::remove_dir_all(cluster.path(1, "log")).expect("removed");
    let (dir, promise) = (cluster.path(1, "group"), rebuild::promise(&cluster.nodes[&2].log, GROUP));
    cluster.with_log(1, async |log| rebuild::adopt_promise(log, GROUP, &dir, promise).await).await;
    cluster.open(1, USUAL).await;
    cluster.wait_for_their_leader(&[1], 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_accepted_loss_does_not_let_a_founder_elect_itself() {
    let mut cluster = founded(1, 3).await;
    cluster.grow(2).await;
    let entries = cluster.empty_replica(1, 2).await;
    cluster.group(1).trust_log();
    cluster.feed(3, 1, &entries[..2]).await;
    tokio::time::sleep(2 * ELECTION).await;
    cluster.wait_for_their_leader(&[1], 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_stands_for_election_again_when_it_knows_of_other_voters() {
    let mut cluster = founded(1, 3).await;
    cluster.grow(2).await;
    let entries = cluster.empty_replica(1, 2).await;
    cluster.feed(3, 1, &entries).await;
    cluster.stop(2).await;
    cluster.group(3).raft().expect("it has a bus").runtime_config().elect(false);
    cluster.open(2, NodeOptions { quiet_after_start: false, ..USUAL }).await;
    cluster.group(2).raft().expect("it has a bus").runtime_config().elect(false);
    cluster.between(1, 2, Wire::Open);
    assert_eq!(cluster.leader().await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_newcomer_that_became_the_only_voter_leads_again_after_a_loss_of_power() {
    let mut cluster = founded(1, 2).await;
    cluster.empty_replica(2, 1).await;
    cluster.between(1, 2, Wire::Open);
    eventually("it is trusted", || !cluster.group(2).status().untrusted).await;
    cluster.grow(2).await;
    cluster.group(2).remove(NodeId(1)).await.expect("removed");
    cluster.stop(1).await;
    cluster.stop(2).await;
    cluster.with_log(2, async |log| log.group(GROUP)?.distrust().await).await;
    cluster.open(2, USUAL).await;
    assert_eq!(cluster.leader().await, 2);
    cluster.agree_on(&[0, 1]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_with_a_greater_vote_than_its_leader_catches_up() {
    let mut cluster = founded(1, 2).await;
    cluster.stop(2).await;
    let (dir, promise) = (cluster.path(2, "group"), Promise { term: 50, node: 2 });
    cluster.with_log(2, async |log| log.group(GROUP)?.begin_anew().await).await;
    cluster.with_log(2, async |log| rebuild::adopt_promise(log, GROUP, &dir, promise).await).await;
    cluster.open(2, USUAL).await;
    eventually("it is trusted", || !cluster.group(2).status().untrusted).await;
    cluster.agree_on(&[0]).await;
    assert!(cluster.group(1).status().term > promise.term);
}

//! Tests of the restrictions on voters that have restarted or lost entries.

use super::super::tally::Standing;
use super::super::types::{LeaderId, LogId, Vote};
use super::super::wire;
use super::*;
use crate::bus::{BusError, Class, services};
use crate::crash_image::copy_dir;

/// Requests a node's vote on behalf of a candidate with a long log and a later term.
pub(super) async fn ask_for_vote(cluster: &Cluster, from: u64, node: u64) -> Result<bool, BusError> {
    ask(cluster, services::BALLOT, from, node).await.map(|ballot| ballot.answer.vote_granted)
}

async fn ask(cluster: &Cluster, service: u8, from: u64, node: u64) -> Result<wire::Ballot, BusError> {
    let last = LogId { leader_id: LeaderId { term: 90, node_id: from }, index: 1_000_000 };
    let vote = Vote { leader_id: LeaderId { term: 91, node_id: from }, committed: false };
    let request = wire::vote(&wire::VoteCall::new(vote, Some(last)));
    let bus = &cluster.nodes[&from].bus;
    loop {
        let answer = bus.call(&NodeId(node).into(), Class::Raft, service, GROUP.0, request.clone(), LONG).await;
        match answer {
            // Retry, because a node that has just restarted may not be connected yet.
            Err(BusError::Unreachable(_) | BusError::Disconnected) => {
                tokio::time::sleep(Duration::from_millis(1)).await
            }
            answer => return answer.map(|answer| wire::read_ballot(&answer).expect("sound")),
        }
    }
}

/// Restarts a follower, and immediately requests its vote for the other follower.
async fn vote_after_a_restart(quiet_after_start: bool) -> Result<bool, BusError> {
    let mut cluster = Cluster::three().await;
    let leader = cluster.leader().await;
    let (restarted, candidate) = (cluster.followers(leader)[0], cluster.followers(leader)[1]);
    assert_eq!(ask_for_vote(&cluster, candidate, restarted).await, Ok(false), "it hears its leader");
    // Make the leader's lease depend only on the follower that will restart.
    cluster.between(leader, candidate, Wire::Cut);
    tokio::time::sleep(Duration::from_millis(300)).await;
    cluster.stop(restarted).await;
    cluster.proxies[&(leader, restarted)].wire.send_replace(Wire::Cut);
    cluster.open(restarted, NodeOptions { quiet_after_start, ..USUAL }).await;
    ask_for_vote(&cluster, candidate, restarted).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_restarts_keeps_its_word() {
    assert!(matches!(vote_after_a_restart(true).await, Err(BusError::Refused(_))));
    assert_eq!(vote_after_a_restart(false).await, Ok(false), "openraft renews the promise of the stored vote");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delayed_transfer_does_not_override_the_lease_of_a_later_leader() {
    let cluster = Cluster::three().await;
    let earlier = cluster.leader().await;
    let leader = cluster.followers(earlier)[0];
    let vote_of = |node| cluster.nodes[&node].log.view(GROUP).vote().expect("it has voted");
    let outdated = vote_of(earlier);
    propose(cluster.group(earlier), 1).await.expect("applied");
    cluster.agree_on(&[1]).await;
    cluster.group(earlier).transfer_leader(NodeId(leader)).await.expect("it leads");
    eventually("the vote is stored", || vote_of(earlier) == vote_of(leader)).await;
    let is_granted = async |from: Vote, names_leader: bool| {
        // Use a high node ID, because of two candidates in one term, the one with the higher ID wins.
        let leader_id = LeaderId { term: from.leader_id.term + 1, node_id: 99 };
        let request = wire::VoteCall {
            vote: Vote { leader_id, committed: false },
            last_log_id: Some(LogId { leader_id, index: 1_000 }),
            leadership_transfer_from: names_leader.then_some(from),
        };
        let (bus, mut request) = (&cluster.nodes[&leader].bus, wire::vote(&request));
        if !names_leader {
            *request.last_mut().expect("the kind of transfer") = 1;
        }
        let answer = bus.call(&NodeId(earlier).into(), Class::Raft, services::BALLOT, GROUP.0, request, LONG).await;
        wire::read_ballot(&answer.expect("answered")).expect("sound").answer.vote_granted
    };
    assert!(!is_granted(outdated, true).await);
    assert!(!is_granted(outdated, false).await);
    assert!(is_granted(vote_of(leader), true).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_lost_its_log_is_given_it_again_and_votes_then() {
    let mut cluster = Cluster::three().await;
    let leader = cluster.leader().await;
    for number in 0..20 {
        propose(cluster.group(leader), number).await.expect("applied");
    }
    cluster.agree_on(&(0..20).collect::<Vec<_>>()).await;
    let (lost, other) = (cluster.followers(leader)[0], cluster.followers(leader)[1]);
    cluster.stop(lost).await;
    fs::remove_dir_all(cluster.dir.path().join(format!("node-{lost}"))).expect("removed");
    // Without the leader, the emptied voter cannot catch up, so the two remaining nodes elect no leader.
    cluster.around(leader, Wire::Cut);
    cluster.open(lost, NodeOptions { may_have_lost: true, quiet_after_start: false, ..USUAL }).await;
    assert!(cluster.group(lost).status().untrusted);
    assert_eq!(ask(&cluster, services::PRE_BALLOT, other, lost).await.map(|it| it.standing), Ok(Standing::Unknown));
    tokio::time::sleep(Duration::from_millis(1800)).await;
    assert!(!cluster.group(other).read_gate() && !cluster.group(lost).read_gate());
    cluster.around(leader, Wire::Open);
    cluster.agree_on(&(0..20).collect::<Vec<_>>()).await;
    eventually("it votes again", || !cluster.group(lost).status().untrusted).await;
    propose(cluster.group(cluster.leader().await), 20).await.expect("applied");
    cluster.agree_on(&(0..=20).collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn distrust_outlives_a_restart_and_can_be_lifted_by_hand() {
    let mut cluster = Cluster::three().await;
    let leader = cluster.leader().await;
    propose(cluster.group(leader), 1).await.expect("applied");
    cluster.agree_on(&[1]).await;
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    for node in 1..=3 {
        cluster.open(node, NodeOptions { may_have_lost: true, ..USUAL }).await;
    }
    cluster.stop(1).await;
    cluster.open(1, USUAL).await;
    tokio::time::sleep(Duration::from_millis(1500)).await;
    assert!(cluster.nodes.values().all(|node| !node.group.read_gate() && node.group.status().untrusted));
    cluster.group(1).trust_log();
    let leader = cluster.leader().await;
    propose(cluster.group(leader), 2).await.expect("applied");
    cluster.agree_on(&[1, 2]).await;
    eventually("the third has caught up", || !cluster.group(3).status().untrusted).await;
}

/// Returns a stopped cluster after a power loss. `left` counts the numbers that survive in each node's log.
async fn all_have_lost_power(left: &[u64]) -> Cluster {
    let count = left.len() as u64;
    let mut cluster = Cluster::of_voters(count, USUAL).await;
    let leader = cluster.leader().await;
    let dir = cluster.dir.path().to_owned();
    for number in 0..=*left.iter().max().expect("there are nodes") {
        for (node, _) in (1..).zip(left).filter(|(_, left)| **left == number) {
            // Sync before copying, because a node may have applied entries that only the other nodes have synced.
            cluster.nodes[&node].log.sync().expect("synced");
            copy_dir(&dir.join(format!("node-{node}")), &dir.join(format!("left-{node}")));
        }
        propose(cluster.group(leader), number).await.expect("applied");
        cluster.agree_on(&(0..=number).collect::<Vec<_>>()).await;
    }
    for node in 1..=count {
        cluster.stop(node).await;
        let own = dir.join(format!("node-{node}"));
        fs::remove_dir_all(&own).expect("removed");
        fs::rename(dir.join(format!("left-{node}")), &own).expect("renamed");
        // Use the marker file of earlier versions to make the log untrusted.
        fs::write(own.join("group").join("UNTRUSTED"), "").expect("written");
    }
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn when_all_have_lost_something_the_longest_log_leads_as_soon_as_all_are_there() {
    let mut cluster = all_have_lost_power(&[5, 5, 9]).await;
    cluster.open(1, USUAL).await;
    cluster.open(2, USUAL).await;
    tokio::time::sleep(Duration::from_millis(1500)).await;
    assert!(cluster.nodes.values().all(|node| !node.group.read_gate()), "the third may have more");
    cluster.open(3, USUAL).await;
    cluster.agree_on(&(0..9).collect::<Vec<_>>()).await;
    eventually("all are trusted again", || cluster.nodes.values().all(|node| !node.group.status().untrusted)).await;
    propose(cluster.group(cluster.leader().await), 9).await.expect("applied");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_accepts_a_loss_gets_the_longest_log_that_is_there() {
    let mut cluster = all_have_lost_power(&[3, 9, 5]).await;
    cluster.open(1, USUAL).await;
    cluster.open(3, USUAL).await;
    cluster.group(1).trust_log();
    cluster.agree_on(&(0..5).collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_accepts_a_loss_waits_for_a_replica_that_is_closed_in_passing() {
    let mut cluster = all_have_lost_power(&[3, 9, 5]).await;
    cluster.open(1, USUAL).await;
    cluster.open(3, USUAL).await;
    // Node 2 is running, but has not opened its replica yet.
    let bus = cluster.start_bus(2).await;
    note_damage(&bus, GROUP, false);
    eventually("all are connected", || [1, 3].into_iter().all(|node| bus.is_connected(NodeId(node)))).await;
    cluster.group(1).trust_log();
    tokio::time::sleep(Duration::from_millis(1500)).await;
    assert!(cluster.nodes.values().all(|node| !node.group.read_gate()), "the second has more");
    note_damage(&bus, GROUP, true);
    cluster.agree_on(&(0..5).collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_two_one_that_lost_nothing_is_enough() {
    let mut cluster = Cluster::of_voters(2, USUAL).await;
    let leader = cluster.leader().await;
    for number in 0..5 {
        propose(cluster.group(leader), number).await.expect("applied");
    }
    cluster.agree_on(&[0, 1, 2, 3, 4]).await;
    for lost in 1..=2 {
        cluster.stop(lost).await;
        fs::remove_dir_all(cluster.dir.path().join(format!("node-{lost}"))).expect("removed");
        cluster.open(lost, NodeOptions { may_have_lost: true, ..USUAL }).await;
        cluster.agree_on(&[0, 1, 2, 3, 4]).await;
        eventually("it is trusted again", || !cluster.group(lost).status().untrusted).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_has_applied_what_others_gave_up_notices_it() {
    notices_what_others_gave_up(false, 10).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_notices_it_below_its_snapshot_too() {
    notices_what_others_gave_up(true, 2).await;
}

/// Two of three nodes lose entries that the third has applied, and then write `new` entries. If `purges` is set, the
/// third has purged its log.
async fn notices_what_others_gave_up(purges: bool, new: u64) {
    let how = NodeOptions { log_tail_entries: 0, ..USUAL };
    let mut cluster = Cluster::of_voters(3, how).await;
    let leader = cluster.leader().await;
    for number in 0..5 {
        propose(cluster.group(leader), number).await.expect("applied");
    }
    cluster.agree_on(&[0, 1, 2, 3, 4]).await;
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    let dir = cluster.dir.path().to_owned();
    for node in 1..=2 {
        copy_dir(&dir.join(format!("node-{node}")), &dir.join(format!("before-{node}")));
    }
    for node in 1..=3 {
        cluster.open(node, how).await;
    }
    let leader = cluster.leader().await;
    for number in 5..10 {
        propose(cluster.group(leader), number).await.expect("applied");
    }
    cluster.agree_on(&[0, 1, 2, 3, 4, 5, 6, 7, 8, 9]).await;
    if purges {
        let third = cluster.group(3);
        let contained = third.snapshot().await.expect("written");
        eventually("its log is cut", || third.status().purged_index == Some(contained.0)).await;
    }
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    // Two nodes silently lose the tail of their logs, as after an accepted loss.
    for node in 1..=2 {
        fs::remove_dir_all(dir.join(format!("node-{node}"))).expect("removed");
        fs::rename(dir.join(format!("before-{node}")), dir.join(format!("node-{node}"))).expect("renamed");
    }
    cluster.around(3, Wire::Cut);
    for node in 1..=3 {
        cluster.open(node, how).await;
    }
    // The copies also have old votes, which a real loss of entries never causes. So transfer leadership between the two
    // until their term exceeds every term that the third node has seen.
    let term_before = cluster.group(3).status().term;
    let mut leader = cluster.leader().await;
    while cluster.group(leader).status().term <= term_before {
        // This can fail if the node has just lost leadership.
        cluster.group(leader).transfer_leader(NodeId(if leader == 1 { 2 } else { 1 })).await.ok();
        tokio::time::sleep(Duration::from_millis(20)).await;
        leader = cluster.leader().await;
    }
    for number in 20..20 + new {
        propose(cluster.group(leader), number).await.expect("applied");
    }
    cluster.around(3, Wire::Open);
    eventually("the third notices", || cluster.group(3).status().contradicted).await;
    assert!(!cluster.nodes[&3].machine.numbers().contains(&(19 + new)), "it takes nothing on top of what it has");
    assert_eq!(cluster.group(3).follower_read_index().await, Err(ReadError::Stopped));
    assert!([1, 2].into_iter().all(|node| !cluster.group(node).status().contradicted));
}

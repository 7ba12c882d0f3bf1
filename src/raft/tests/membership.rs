//! Tests of learners, voter changes and leadership transfer.

use std::collections::BTreeSet;

use super::*;

fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_grows_from_one_node_to_three_and_loses_its_first() {
    let mut cluster = Cluster::empty(3, USUAL).await;
    let alone = BTreeMap::from([(NodeId(1), "node-1:1".to_owned())]);
    cluster.group(1).initialize(&alone).await.expect("initializes");
    assert_eq!(cluster.leader().await, 1);
    assert_eq!(cluster.group(1).initialize(&alone).await, Err(MembershipError::Initialized));
    for number in 0..10 {
        propose(cluster.group(1), number).await.expect("applied");
    }
    for node in [2, 3] {
        cluster.group(1).add_learner(NodeId(node), &format!("node-{node}:1"), LONG).await.expect("added");
        assert!(cluster.nodes[&node].machine.numbers().len() + 64 >= 10);
    }
    assert_eq!(cluster.group(1).status().learners, nodes(&[2, 3]));
    cluster.group(1).change_voters(&nodes(&[1, 2, 3]), true).await.expect("changed");
    let status = cluster.group(1).status();
    assert_eq!((status.voters, status.learners), (nodes(&[1, 2, 3]), nodes(&[])));
    propose(cluster.group(1), 10).await.expect("applied");
    cluster.agree_on(&(0..=10).collect::<Vec<_>>()).await;
    // A leader cannot remove itself; it must transfer leadership first.
    assert_eq!(cluster.group(1).remove(NodeId(1)).await, Err(MembershipError::Leads(1)));
    cluster.group(1).transfer_leader(NodeId(3)).await.expect("handed over");
    assert_eq!(cluster.leader().await, 3);
    let refused = cluster.group(1).change_voters(&nodes(&[2, 3]), false).await;
    assert_eq!(refused, Err(MembershipError::NotLeader { leader: Some(NodeId(3)) }));
    cluster.group(3).remove(NodeId(1)).await.expect("removed");
    cluster.group(3).remove(NodeId(1)).await.expect("removed already");
    assert_eq!(cluster.group(3).status().voters, nodes(&[2, 3]));
    cluster.stop(1).await;
    propose(cluster.group(3), 11).await.expect("applied");
    cluster.agree_on(&(0..=11).collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_handed_over_fast_and_the_lease_given_up_first() {
    let cluster = Cluster::three().await;
    let mut leader = cluster.leader().await;
    for round in 0..4 {
        let to = cluster.followers(leader)[round % 2];
        let begun = Instant::now();
        let handing_over = tokio::spawn({
            let group = Arc::clone(cluster.group(leader));
            async move { group.transfer_leader(NodeId(to)).await }
        });
        let (old, new) = (cluster.group(leader), cluster.group(to));
        while !new.read_gate() {
            assert!(begun.elapsed() < LONG);
            tokio::task::yield_now().await;
        }
        assert!(!old.read_gate());
        handing_over.await.expect("runs").expect("handed over");
        propose(new, round as u64).await.expect("applied");
        leader = to;
    }
    cluster.agree_on(&[0, 1, 2, 3]).await;
    let stranger = cluster.group(leader).transfer_leader(NodeId(9)).await;
    assert!(matches!(stranger, Err(MembershipError::Invalid(_))), "{stranger:?}");
    eventually("nothing was given up for it", || cluster.group(leader).read_gate()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_not_handed_to_a_replica_with_another_state() {
    let cluster = Cluster::three().await;
    let leader = cluster.leader().await;
    let to = cluster.followers(leader)[0];
    cluster.group(to).set_unfit(true);
    let outcome = cluster.group(leader).transfer_leader(NodeId(to)).await;
    assert!(matches!(outcome, Err(MembershipError::Unwilling { is_unfit: true, .. })), "{outcome:?}");
    eventually("nothing was given up for it", || cluster.group(leader).read_gate()).await;
    cluster.group(to).set_unfit(false);
    while cluster.group(leader).transfer_leader(NodeId(to)).await.is_err() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(cluster.leader().await, to);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_group_recovers_when_leadership_is_handed_to_nobody() {
    let cluster = Cluster::three().await;
    let leader = cluster.leader().await;
    let gone = cluster.followers(leader)[0];
    cluster.around(gone, Wire::Silent);
    let outcome = cluster.group(leader).transfer_leader(NodeId(gone)).await;
    assert!(matches!(outcome, Err(MembershipError::Unwilling { .. })), "{outcome:?}");
    eventually("nothing was given up for it", || cluster.group(leader).read_gate()).await;
    // The target may also fail after it has agreed to lead.
    let term = cluster.group(leader).status().term;
    cluster.group(leader).gate().give_up(term);
    cluster.group(leader).raft().expect("it has a bus").trigger().transfer_leader(gone).await.expect("runs");
    cluster.around(gone, Wire::Open);
    propose(cluster.group(cluster.leader().await), 1).await.expect("applied");
    cluster.agree_on(&[1]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_repeats_a_transfer_does_not_hold_up_the_election() {
    let mut cluster = Cluster::three().await;
    let leader = cluster.leader().await;
    let followers = cluster.followers(leader);
    let (gone, other) = (followers[0], followers[1]);
    propose(cluster.group(leader), 1).await.expect("applied");
    cluster.agree_on(&[1]).await;
    cluster.stop(gone).await;
    let old = cluster.group(leader);
    old.member().expect("it has a bus").change_candidacy(|timer| timer.transfers += 1);
    let electing = eventually("the other voter leads", || cluster.group(other).read_gate());
    let repeating = async {
        old.gate().give_up(old.status().term);
        loop {
            old.raft().expect("it has a bus").trigger().transfer_leader(gone).await.expect("runs");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        () = electing => {}
        () = repeating => {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_leader_stands_for_election_again_after_a_transfer() {
    let mut cluster = Cluster::three().await;
    let first = cluster.leader().await;
    let followers = cluster.followers(first);
    let (successor, other) = (followers[0], followers[1]);
    propose(cluster.group(first), 1).await.expect("applied");
    cluster.agree_on(&[1]).await;
    cluster.group(other).member().expect("it has a bus").change_candidacy(|timer| timer.transfers += 1);
    while cluster.group(first).transfer_leader(NodeId(successor)).await.is_err() {
        if cluster.leader().await == successor {
            break;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    propose(cluster.group(cluster.leader().await), 2).await.expect("applied");
    cluster.agree_on(&[1, 2]).await;
    cluster.stop(successor).await;
    assert_eq!(cluster.leader().await, first);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_not_handed_to_a_voter_that_cannot_lead() {
    let mut cluster = Cluster::three().await;
    let leader = cluster.leader().await;
    let other = cluster.followers(leader)[0];
    let to = NodeId(other);
    // The target's bus is running, but its group is closed.
    cluster.group(other).shutdown().await;
    let outcome = cluster.group(leader).transfer_leader(to).await;
    assert!(matches!(outcome, Err(MembershipError::Unwilling { .. })), "{outcome:?}");
    eventually("nothing was given up for it", || cluster.group(leader).read_gate()).await;
    // The target has just restarted, and is in its quiet period.
    cluster.stop(other).await;
    cluster.open(other, USUAL).await;
    let outcome = cluster.group(leader).transfer_leader(to).await;
    assert!(matches!(outcome, Err(MembershipError::Unwilling { .. })), "{outcome:?}");
    eventually("nothing was given up for it", || cluster.group(leader).read_gate()).await;
    let begun = Instant::now();
    while cluster.group(leader).transfer_leader(to).await.is_err() {
        assert!(begun.elapsed() < LONG, "it can never lead");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

//! Tests that idle groups quiesce without any change in behaviour.

use super::votes::ask_for_vote;
use super::*;

/// Returns a cluster of three quiescent nodes, and its leader.
async fn quiescent_cluster() -> (Cluster, u64) {
    let cluster = Cluster::three().await;
    let leader = wait_quiescent(&cluster).await;
    (cluster, leader)
}

async fn wait_quiescent(cluster: &Cluster) -> u64 {
    eventually("all are quiescent", || cluster.nodes.values().all(|node| node.group.is_quiescent())).await;
    cluster.leader().await
}

/// Waits until openraft's own leases have expired.
async fn outlast_raft_leases() {
    tokio::time::sleep(Timing::default().election_max() + Duration::from_millis(100)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quiescent_group_keeps_its_lease_and_its_promises_and_takes_the_next_entry() {
    if crate::own_process::ran_in_own_process() {
        return;
    }
    let (cluster, leader) = quiescent_cluster().await;
    let (followers, term) = (cluster.followers(leader), cluster.group(leader).status().term);
    outlast_raft_leases().await;
    assert!(cluster.group(leader).read_gate() && cluster.group(leader).unheard().is_empty());
    for voter in [followers[1], leader] {
        assert_eq!(ask_for_vote(&cluster, followers[0], voter).await, Ok(false));
    }
    propose(cluster.group(leader), 1).await.expect("applied");
    assert!(!cluster.group(leader).is_quiescent());
    cluster.agree_on(&[1]).await;
    assert_eq!(cluster.group(wait_quiescent(&cluster).await).status().term, term);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quiescent_leader_that_is_cut_off_loses_its_lease_and_is_replaced() {
    if crate::own_process::ran_in_own_process() {
        return;
    }
    let (cluster, leader) = quiescent_cluster().await;
    cluster.around(leader, Wire::Silent);
    cluster.leader_other_than(leader).await;
    assert!(!cluster.group(leader).read_gate());
    cluster.around(leader, Wire::Open);
    eventually("it follows", || cluster.group(leader).status().state == Role::Follower).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quiescent_group_changes_its_members_and_its_leader() {
    if crate::own_process::ran_in_own_process() {
        return;
    }
    let (cluster, leader) = quiescent_cluster().await;
    let followers = cluster.followers(leader);
    outlast_raft_leases().await;
    cluster.group(leader).remove(NodeId(followers[0])).await.expect("removed");
    eventually("the leader is quiescent", || cluster.group(leader).is_quiescent()).await;
    cluster.group(leader).transfer_leader(NodeId(followers[1])).await.expect("handed over");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_has_lost_its_log_wakes_the_leader_and_catches_up() {
    if crate::own_process::ran_in_own_process() {
        return;
    }
    let (mut cluster, leader) = quiescent_cluster().await;
    let follower = cluster.followers(leader)[0];
    let last = cluster.group(leader).applied();
    cluster.stop(follower).await;
    fs::remove_dir_all(cluster.dir.path().join(format!("node-{follower}"))).expect("removed");
    cluster.open(follower, NodeOptions { may_have_lost: true, ..USUAL }).await;
    let group = cluster.group(follower);
    eventually("it has caught up", || group.applied() >= last && !group.status().untrusted).await;
}

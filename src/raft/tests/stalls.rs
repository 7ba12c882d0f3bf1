//! Tests of replicas whose disks hang.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_leader_whose_disk_hangs_hands_over_and_learns_its_successor() {
    let cluster = Cluster::three().await;
    let first = cluster.leader().await;
    let held = cluster.nodes[&first].disk.hold_syncs();
    propose(cluster.group(first), 1).await.expect("the followers commit it");
    eventually("the stall is noticed", || cluster.nodes[&first].log.is_disk_stalled()).await;
    // Ignore the result: on a busy machine, the election may outlast the call's timeout.
    drop(cluster.group(first).transfer_leader(NodeId(cluster.followers(first)[0])).await);
    let second = cluster.leader_other_than(first).await;
    propose(cluster.group(second), 2).await.expect("applied");
    eventually("the former leader names its successor", || {
        let status = cluster.group(first).status();
        status.state == Role::Follower && status.leader.is_some_and(|leader| leader != NodeId(first))
    })
    .await;
    drop(held);
    cluster.agree_on(&[1, 2]).await;
    assert!(!cluster.nodes[&first].log.is_disk_stalled());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_follower_whose_disk_hangs_does_not_keep_the_leaders_log() {
    let cluster = Cluster::three().await;
    let leader = cluster.leader().await;
    propose(cluster.group(leader), 0).await.expect("applied");
    cluster.agree_on(&[0]).await;
    let held = cluster.nodes[&cluster.followers(leader)[0]].disk.hold_syncs();
    for number in 1..5 {
        propose(cluster.group(leader), number).await.expect("applied");
    }
    let index = cluster.group(leader).snapshot().await.expect("a snapshot");
    cluster.group(leader).purge(index).await.expect("it runs");
    let begun = Instant::now();
    while cluster.group(leader).status().purged_index < Some(index.0) {
        assert!(begun.elapsed() < 2 * LONG, "the log is not purged");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    drop(held);
    cluster.agree_on(&[0, 1, 2, 3, 4]).await;
}

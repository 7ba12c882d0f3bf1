//! Tests of reads that use a read index.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_replica_can_read_what_was_just_written() {
    let cluster = Cluster::three().await;
    let leader = cluster.leader().await;
    for number in 0..20 {
        let written = propose(cluster.group(leader), number).await.expect("applied");
        for node in 1..=3 {
            let point = cluster.group(node).follower_read_index().await.expect("answered");
            assert!(point.index >= written);
            assert_eq!(cluster.nodes[&node].machine.numbers().last(), Some(&number));
        }
    }
    let index = cluster.group(leader).read_index(None).await.expect("confirmed");
    assert_eq!(Some(index), cluster.group(leader).applied());
    let follower = cluster.followers(leader)[0];
    let refused = cluster.group(follower).read_index(None).await;
    assert_eq!(refused, Err(ReadError::NotLeader { leader: Some(NodeId(leader)) }));
    cluster.group(follower).wait_applied(index).await.expect("applied");
}

/// A state machine replies to clients while it applies an entry, and may stall before raft marks the entry as applied.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_misses_nothing_that_the_leader_is_still_applying() {
    let cluster = Cluster::three().await;
    let leader = cluster.leader().await;
    let before = propose(cluster.group(leader), 1).await.expect("applied");
    let (goes_on, lingers) = std::sync::mpsc::channel();
    let machine = &cluster.nodes[&leader].machine;
    *machine.lingers.lock() = Some(lingers);
    let outcome = propose_later(cluster.group(leader), 2).await;
    let last = propose_later(cluster.group(leader), 3).await;
    eventually("the write has its effect", || machine.numbers() == [1, 2]).await;
    let reads = cluster.followers(leader).into_iter().map(|follower| {
        let group = Arc::clone(cluster.group(follower));
        let machine = cluster.nodes[&follower].machine.clone();
        tokio::spawn(async move {
            let point = group.follower_read_index().await.expect("answered");
            assert!(point.index > before, "a read that began after the effect was seen may miss it");
            machine.numbers()
        })
    });
    let reads: Vec<_> = reads.collect();
    tokio::time::sleep(Duration::from_millis(300)).await;
    for follower in cluster.followers(leader) {
        let numbers = cluster.nodes[&follower].machine.numbers();
        assert!(!numbers.contains(&3), "a follower shows what a read at the leader misses: {numbers:?}");
    }
    drop(goes_on);
    for read in reads {
        assert!(read.await.expect("it reads").starts_with(&[1, 2]));
    }
    outcome.await.expect("an outcome").expect("applied");
    last.await.expect("an outcome").expect("applied");
    // The followers catch up without a further write.
    cluster.agree_on(&[1, 2, 3]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_reads_at_a_time_share_rounds() {
    let cluster = Cluster::three().await;
    let leader = cluster.leader().await;
    let follower = cluster.followers(leader)[0];
    propose(cluster.group(leader), 1).await.expect("applied");
    let sent =
        |cluster: &Cluster| -> u64 { cluster.nodes[&follower].bus.peers().iter().map(|peer| peer.bytes_out).sum() };
    let before = sent(&cluster);
    let reads: Vec<_> = (0..1000)
        .map(|_| {
            let group = Arc::clone(cluster.group(follower));
            tokio::spawn(async move { group.follower_read_index().await })
        })
        .collect();
    for read in reads {
        read.await.expect("runs").expect("answered");
    }
    assert!(sent(&cluster) - before < 1000 * 20, "a question for each read");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_is_cut_off_reads_nothing() {
    let cluster = Cluster::three().await;
    let old = cluster.leader().await;
    let follower = cluster.followers(old)[0];
    cluster.around(old, Wire::Cut);
    // Repeat until the read is refused: responses that were in flight at the cut may still confirm the first reads.
    let refused = async {
        loop {
            if let Err(error) = cluster.group(old).read_index(None).await {
                return error;
            }
        }
    };
    assert_eq!(tokio::time::timeout(LONG, refused).await.expect("refused"), ReadError::NoQuorum);
    let new = cluster.leader_other_than(old).await;
    eventually("the follower knows", || cluster.group(follower).status().leader == Some(NodeId(new))).await;
    cluster.group(follower).follower_read_index().await.expect("answered");
    cluster.around(old, Wire::Open);
    eventually("it follows", || cluster.group(old).status().leader == Some(NodeId(new))).await;
    let asking = async { while cluster.group(old).follower_read_index().await.is_err() {} };
    tokio::time::timeout(LONG, asking).await.expect("answered");
    cluster.group(old).shutdown().await;
    eventually("it is known to have stopped", || cluster.group(old).status().state == Role::Stopped).await;
    assert_eq!(cluster.group(old).follower_read_index().await, Err(ReadError::Stopped));
    assert_eq!(cluster.group(old).wait_applied(LogIndex(1 << 40)).await, Err(ReadError::Stopped));
}

//! Tests of snapshots: races between local and received ones, and log retention during a transfer.

use super::*;
use crate::bus::{Class, services};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_half_emptied_replica_is_not_opened() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = SharedLog::open(&dir.path().join("log"), LogOptions::new(FsyncPolicy::Always)).expect("the log opens");
    let group = dir.path().join("group");
    let open = async || {
        let log = Arc::clone(&log);
        let options = GroupOptions { id: GROUP, node: NodeId(1), dir: group.clone(), log, cluster: None };
        Group::open(options, Machine::small()).await
    };
    fs::create_dir_all(&group).expect("made");
    fs::write(group.join("REBUILD"), "").expect("written");
    fs::write(group.join("lasting-note"), "").expect("written");
    assert!(matches!(open().await, Err(GroupError::HalfEmpty { .. })));
    rebuild::finish_emptying(&log, GROUP, &group).await.expect("emptied");
    let left: Vec<_> = fs::read_dir(&group).expect("read").map(|entry| entry.expect("read").file_name()).collect();
    assert_eq!(left, ["lasting-note"], "what tells of the server stays");
    open().await.expect("the group opens").shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_snapshot_that_took_long_does_not_take_the_place_of_a_newer_one() {
    let usual = NodeOptions { log_tail_entries: 0, ..USUAL };
    let mut cluster = Cluster::of_voters(3, usual).await;
    let leader = cluster.leader().await;
    let follower = cluster.followers(leader)[0];
    for number in 0..10 {
        propose(cluster.group(leader), number).await.expect("applied");
    }
    cluster.agree_on(&(0..10).collect::<Vec<_>>()).await;
    // The follower starts to write its own snapshot.
    let (release, held) = std::sync::mpsc::channel();
    let machine = cluster.nodes[&follower].machine.clone();
    *machine.held.lock() = Some(held);
    let own = Arc::clone(cluster.group(follower));
    let own = tokio::spawn(async move { own.snapshot().await });
    eventually("the snapshot has begun", || machine.held.lock().is_none()).await;
    // Meanwhile it falls behind the leader's purged log, and receives a newer snapshot.
    cluster.around(follower, Wire::Cut);
    for number in 10..30 {
        propose(cluster.group(leader), number).await.expect("applied");
    }
    let newer = cluster.group(leader).snapshot().await.expect("written");
    eventually("the log is cut", || cluster.group(leader).status().purged_index == Some(newer.0)).await;
    cluster.around(follower, Wire::Open);
    eventually("the newer one is installed", || machine.seen.lock().restored == Some(newer.0)).await;
    eventually("the follower's log is cut", || cluster.group(follower).status().purged_index == Some(newer.0)).await;
    drop(release);
    assert_eq!(own.await.expect("runs").expect("it has one"), newer);
    let status = cluster.group(follower).status();
    assert_eq!((status.snapshot_index, status.purged_index), (Some(newer.0), Some(newer.0)));
    cluster.stop(follower).await;
    cluster.open(follower, usual).await;
    propose(cluster.group(cluster.leader().await), 30).await.expect("applied");
    cluster.agree_on(&(0..=30).collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn entries_follow_a_copy_that_was_sent_while_replication_backed_off() {
    let usual = NodeOptions { log_tail_entries: 0, ..USUAL };
    let mut cluster = Cluster::of_voters(3, usual).await;
    let mut numbers = vec![];
    // The case arises only if the snapshot is installed within one 500 ms backoff, so each iteration shifts the timing.
    for round in 0..4 {
        let leader = cluster.leader().await;
        let follower = cluster.followers(leader)[0];
        let mut write = async |cluster: &Cluster| {
            numbers.push(numbers.len() as u64);
            propose(cluster.group(cluster.leader().await), numbers.len() as u64 - 1).await.expect("applied");
            numbers.clone()
        };
        cluster.agree_on(&write(&cluster).await).await;
        // Purge while the follower is up. Backoff would delay a later purge, so the follower might need no snapshot.
        cluster.group(leader).snapshot().await.expect("written");
        eventually("the log is cut", || cluster.group(leader).status().purged_index.is_some()).await;
        cluster.stop(follower).await;
        fs::remove_dir_all(cluster.dir.path().join(format!("node-{follower}"))).expect("removed");
        write(&cluster).await;
        tokio::time::sleep(Duration::from_millis(1300 + round * 125)).await;
        write(&cluster).await;
        cluster.group(leader).snapshot().await.expect("written");
        cluster.open(follower, NodeOptions { may_have_lost: true, ..usual }).await;
        // An incoming connection makes the leader redial at once.
        drop(
            cluster.nodes[&follower]
                .bus
                .call(&NodeId(leader).into(), Class::Raft, services::APPEND, 0, vec![], LONG)
                .await,
        );
        eventually("the copy is installed", || cluster.nodes[&follower].machine.seen.lock().restored.is_some()).await;
        tokio::time::sleep(Duration::from_millis(500)).await;
        cluster.agree_on(&write(&cluster).await).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn one_copy_is_enough_however_much_is_written_meanwhile() {
    let cluster = Cluster::of_voters(3, NodeOptions { log_tail_entries: 0, ..USUAL }).await;
    let leader = cluster.leader().await;
    let follower = cluster.followers(leader)[0];
    cluster.around(follower, Wire::Cut);
    let write = async |numbers: std::ops::Range<u64>| {
        for number in numbers {
            propose(cluster.group(leader), number).await.expect("applied");
        }
        cluster.group(leader).snapshot().await.expect("written")
    };
    let purged = || cluster.group(leader).status().purged_index;
    let copied = write(0..10).await;
    eventually("the log is cut", || purged() == Some(copied.0)).await;
    let (release, lingers) = std::sync::mpsc::channel();
    let machine = &cluster.nodes[&follower].machine;
    *machine.lingers.lock() = Some(lingers);
    cluster.around(follower, Wire::Open);
    eventually("a copy is being installed", || machine.lingers.lock().is_none()).await;
    for part in 1..5 {
        let newer = write(part * 10..part * 10 + 10).await;
        assert!(newer > copied);
    }
    assert_eq!(purged(), Some(copied.0), "what the follower needs next is held");
    drop(release);
    cluster.agree_on(&(0..50).collect::<Vec<_>>()).await;
    assert_eq!(machine.seen.lock().restored, Some(copied.0), "there was one copy");
    let end = write(50..60).await;
    let begun = Instant::now();
    while purged() != Some(end.0) {
        assert!(begun.elapsed() < LONG, "the log is held for nobody");
        tokio::time::sleep(Duration::from_millis(5)).await;
        cluster.group(leader).trim_log().await.expect("trimmed");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_needs_no_snapshot() {
    let cluster = Cluster::empty(1, USUAL).await;
    let group = cluster.group(1);
    let taken = tokio::time::timeout(LONG, group.snapshot()).await.expect("it ends");
    assert_eq!(taken.expect("nothing failed"), LogIndex(0));
    group.initialize(&BTreeMap::from([(NodeId(1), "node-1:1".to_owned())])).await.expect("initializes");
    cluster.leader().await;
    let written = propose(group, 1).await.expect("applied");
    assert!(group.snapshot().await.expect("written") >= written);
}

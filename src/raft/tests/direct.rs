//! Tests of a standalone group without a core, and of its conversion to a cluster.

use super::*;
use crate::raft::FsyncPolicy;

/// Returns a cluster in which node 1's group has no bus yet, and nodes 2 and 3 are empty.
async fn standalone(policy: FsyncPolicy) -> Cluster {
    let mut cluster = Cluster::empty(3, USUAL).await;
    cluster.stop(1).await;
    let (bus, dir) = (cluster.start_bus(1).await, cluster.dir.path().join("node-1"));
    std::fs::remove_dir_all(&dir).expect("removes");
    let (disk, machine) = (Disk::default(), Machine::default());
    let log = SharedLog::open(&dir.join("log"), disk.log_options()).expect("the log opens");
    log.set_policy(policy);
    let options =
        GroupOptions { id: GROUP, node: NodeId(1), dir: dir.join("group"), log: Arc::clone(&log), cluster: None };
    let group = Arc::new(Group::open(options, machine.clone()).await.expect("the group opens"));
    cluster.nodes.insert(1, Node { bus, log, group, machine, disk });
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_entry_in_memory_is_applied_and_dropped_at_once_unless_it_is_held() {
    let cluster = standalone(FsyncPolicy::Memory).await;
    let Node { group, log, machine, .. } = &cluster.nodes[&1];
    assert!(matches!(propose_later(group, 0).await.try_recv(), Ok(Ok(_))));
    assert_eq!(log.bytes_since_purge(GROUP), 0);
    group.hold(LONG);
    drop(propose_later(group, 1).await);
    tokio::time::sleep(Duration::from_millis(20)).await;
    assert_eq!(machine.numbers(), [0]);
    group.resume();
    propose(group, 2).await.expect("applied");
    assert_eq!(machine.numbers(), [0, 1, 2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_entry_waits_for_its_sync_and_a_shutdown_does_not() {
    let cluster = standalone(FsyncPolicy::Always).await;
    let Node { group, disk, machine, .. } = &cluster.nodes[&1];
    let _held = disk.hold_syncs();
    let outcomes = [propose_later(group, 0).await, propose_later(group, 1).await];
    tokio::time::sleep(Duration::from_millis(20)).await;
    tokio::time::timeout(LONG, group.shutdown()).await.expect("it ends");
    for outcome in outcomes {
        assert_eq!(outcome.await, Ok(Err(ProposeError::Unknown)));
    }
    assert_eq!(machine.numbers(), [0; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_core_takes_over_in_the_same_term_beside_writes_and_snapshots() {
    for policy in [FsyncPolicy::Always, FsyncPolicy::EverySec] {
        let mut cluster = standalone(policy).await;
        let Node { group, bus, machine, .. } = &cluster.nodes[&1];
        let (mut leadership, mut count) = (group.leadership(), 0);
        let term = leadership.borrow_and_update().term;
        let writing = async {
            while group.member().is_none() || count % 50 != 0 {
                propose(group, count).await.expect("applied");
                assert!(group.read_gate());
                count += 1;
                tokio::task::yield_now().await;
            }
        };
        let snapshotting = async {
            while group.member().is_none() {
                group.snapshot().await.expect("written");
                tokio::task::yield_now().await;
            }
        };
        let joining = async {
            eventually("it has entries", || machine.end().0 > 20).await;
            group.join(bus).await.expect("joins");
        };
        tokio::join!(writing, snapshotting, joining);
        assert_eq!((leadership.has_changed().ok(), group.applied_term()), (Some(false), term));
        for node in [2, 3] {
            group.add_learner(NodeId(node), &format!("node-{node}:1"), LONG).await.expect("added");
        }
        group.change_voters(&[1, 2, 3].map(NodeId).into(), true).await.expect("changed");
        cluster.stop(1).await;
        propose(cluster.group(cluster.leader().await), count).await.expect("applied");
        cluster.open(1, USUAL).await;
        cluster.agree_on(&Vec::from_iter(0..=count)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_as_a_node_begins_a_new_term() {
    let mut cluster = standalone(FsyncPolicy::EverySec).await;
    propose(cluster.group(1), 0).await.expect("applied");
    let term = cluster.group(1).status().term;
    cluster.stop(1).await;
    cluster.open(1, USUAL).await;
    assert!(cluster.group(cluster.leader().await).applied_term() > term);
    assert_eq!(cluster.nodes[&1].machine.numbers(), [0]);
}

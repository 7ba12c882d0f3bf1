//! Tests of openraft behaviour that kvorum relies on or guards against.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use super::super::send::Sender;
use super::anew::founded;
use super::*;
use crate::bus::services;

/// A call that does not wait for a blocked sync returns within this time.
const EARLY: Duration = Duration::from_millis(700);

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_skipped_snapshot_is_acknowledged_only_when_its_entries_are_on_disk() {
    let cluster = founded(1, 2).await;
    let held = cluster.nodes[&2].disk.hold_syncs();
    let written = propose(cluster.group(1), 1).await.expect("applied");
    let knows_commit = async || {
        let committed = cluster
            .group(2)
            .raft()
            .expect("it has a bus")
            .with_raft_state(|state| state.local_committed().map(|id| id.index));
        committed.await.expect("runs") >= Some(written.0)
    };
    let begun = Instant::now();
    while !knows_commit().await {
        assert!(begun.elapsed() < LONG, "the learner does not hear of the commit");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let index = cluster.group(1).snapshot().await.expect("written");
    let (file, _) = snapshot::open(&snapshot::path(&cluster.path(1, "group"), index.0)).expect("it opens");
    let sender = Sender { bus: &cluster.nodes[&1].bus, target: &NodeId(2).into(), group: GROUP.0, sending: None };
    let vote = cluster.nodes[&1].log.view(GROUP).vote().expect("it has voted");
    let mut sending = std::pin::pin!(sender.send(vote, &file));
    assert!(tokio::time::timeout(EARLY, &mut sending).await.is_err(), "acknowledged before the sync");
    drop(held);
    assert_eq!(sending.await.expect("sent"), vote);
    assert_eq!(cluster.nodes[&2].machine.seen.lock().restored, None, "the snapshot was skipped");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn initialize_returns_only_when_the_first_members_are_on_disk() {
    let cluster = Cluster::empty(1, USUAL).await;
    let held = cluster.nodes[&1].disk.hold_syncs();
    let members = BTreeMap::from([(NodeId(1), "node-1:1".to_owned())]);
    let mut initializing = std::pin::pin!(cluster.group(1).initialize(&members));
    assert!(tokio::time::timeout(EARLY, &mut initializing).await.is_err(), "it returned before the sync");
    drop(held);
    initializing.await.expect("initializes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replication_backs_off_from_a_peer_that_refuses_it() {
    let mut cluster = founded(1, 2).await;
    cluster.stop(2).await;
    let (bus, requests) = (cluster.start_bus(2).await, Arc::new(AtomicUsize::new(0)));
    let counted = Arc::clone(&requests);
    bus.serve(
        services::APPEND,
        Arc::new(move |_| {
            counted.fetch_add(1, Relaxed);
            Box::pin(std::future::ready(Err("refused".to_owned())))
        }),
    );
    propose(cluster.group(1), 1).await.expect("applied");
    eventually("it is asked", || requests.load(Relaxed) > 0).await;
    let begun = Instant::now();
    tokio::time::sleep(Duration::from_secs(1)).await;
    let count = requests.load(Relaxed) as u128;
    assert!(count < 10 + begun.elapsed().as_millis() / 50, "{count} requests in {:?}", begun.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_stalled_peer_does_not_hold_the_log_of_a_group_that_has_ended() {
    let cluster = founded(1, 2).await;
    let _held = cluster.nodes[&2].disk.hold_syncs();
    let written = propose(cluster.group(1), 1).await.expect("applied");
    eventually("the entry is in flight", || cluster.group(2).status().last_log_index >= Some(written.0)).await;
    cluster.group(1).shutdown().await;
    let reopened = tokio::time::timeout(4 * EARLY, cluster.nodes[&1].log.group_when_free(GROUP)).await;
    assert!(matches!(reopened, Ok(Ok(_))), "the request in flight holds the log");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_backlog_of_long_entries_is_applied_but_prefetched_only_in_part() {
    use futures_util::StreamExt as _;
    use openraft::storage::RaftLogReader as _;

    const LONG_BYTES: usize = crate::limits::APPLY_PREFETCH_MAX_BYTES / 16;
    let cluster = founded(1, 2).await;
    let (release, lingers) = std::sync::mpsc::channel::<()>();
    *cluster.nodes[&2].machine.lingers.lock() = Some(lingers);
    let first = propose(cluster.group(1), 1).await.expect("applied");
    for number in 2..30_u64 {
        cluster.group(1).propose(number.to_le_bytes().repeat(LONG_BYTES / 8).into(), drop).await.expect("queued");
    }
    let last = propose(cluster.group(1), 30).await.expect("applied");
    eventually("the learner has a backlog", || cluster.group(2).status().committed >= Some(last.0)).await;
    drop(release);
    cluster.agree_on(&Vec::from_iter(0..=30)).await;

    cluster.group(2).shutdown().await;
    let mut log = cluster.nodes[&2].log.group_when_free(GROUP).await.expect("free");
    let length = |entry: io::Result<types::Entry>| match entry.expect("readable").payload {
        types::EntryPayload::Normal(payload) => payload.0.len(),
        other => panic!("{other:?}"),
    };
    // Dropping the entries frees the prefetch budget, so the second pass gives the same result.
    for _ in 0..2 {
        let lengths: Vec<_> = log.entries_stream(first.0..last.0 + 1).await.map(length).collect().await;
        assert_eq!(lengths, [&[8][..], &[LONG_BYTES; 16], &[0; 12], &[8]].concat());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn one_of_two_voters_does_not_commit_alone_before_the_other_knows() {
    let cluster = founded(1, 2).await;
    let (both, alone) = ([NodeId(1), NodeId(2)].into(), [NodeId(1)].into());
    cluster.group(1).change_voters(&both, true).await.expect("changed");
    let held = cluster.nodes[&2].disk.hold_syncs();
    let mut changing = std::pin::pin!(cluster.group(1).change_voters(&alone, true));
    assert!(tokio::time::timeout(EARLY / 2, &mut changing).await.is_err(), "the joint membership was left out");
    drop(held);
    changing.await.expect("changed");
}

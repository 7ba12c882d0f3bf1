//! Groups that are reset, and the single owner of each.

use super::*;

const ONE: ShardId = ShardId(1);
const TWO: ShardId = ShardId(2);

fn vote(term: u64) -> Vote {
    Vote { leader_id: LeaderId { term, node_id: 1 }, committed: true }
}

/// Appends entries one by one, so that segments end among them.
async fn fill(group: &mut GroupLog, indexes: std::ops::Range<u64>) {
    for index in indexes {
        append(group, vec![entry(1, index, payload(index, 300))]).await.expect("appended");
    }
}

/// What a group has after a kill of the process, and again after that log was closed.
async fn after_restarts(live: &Path, scratch: &Path, check: impl AsyncFn(&Arc<SharedLog>)) {
    drop(fs::remove_dir_all(scratch));
    copy_dir(live, scratch);
    for _ in 0..2 {
        let log = open(scratch, small_segments(FsyncPolicy::EverySec));
        check(&log).await;
        log.close().expect("closes");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_begins_anew_keeps_its_vote_and_nothing_else() {
    let dir = tempfile::tempdir().expect("a directory");
    let (live, scratch) = (dir.path().join("live"), dir.path().join("scratch"));
    let log = open(&live, small_segments(FsyncPolicy::EverySec));
    let (mut one, mut two) = (owned(&log, ONE), owned(&log, TWO));
    one.save_vote(&vote(7)).await.expect("saved");
    for index in 0..60 {
        fill(&mut one, index..index + 1).await;
        fill(&mut two, index..index + 1).await;
    }
    one.purge(id(1, 20)).await.expect("purged");
    one.save_committed(Some(id(1, 50))).await.expect("saved");
    fill(&mut one, 60..61).await;
    one.begin_anew().await.expect("forgotten");
    let is_empty = async |log: &Arc<SharedLog>| {
        let mut one = owned(log, ONE);
        let state = one.get_log_state().await.expect("readable");
        assert_eq!((state.last_purged_log_id, state.last_log_id), (None, None));
        assert_eq!((all(&mut one).await, one.read_committed().await.expect("readable")), (vec![], None));
        assert_eq!(one.read_vote().await.expect("readable"), Some(vote(7)));
        assert!(log.view(ONE).is_untrusted() && !log.view(TWO).is_untrusted());
    };
    after_restarts(&live, &scratch, is_empty).await;
    // Wherever segments begin meanwhile, and when those from before are gone.
    let before = log.stats().segments;
    fill(&mut two, 60..100).await;
    after_restarts(&live, &scratch, is_empty).await;
    two.purge(id(1, 99)).await.expect("purged");
    eventually("it holds up no segment", || log.stats().segments < before / 2).await;
    fill(&mut two, 100..101).await;
    after_restarts(&live, &scratch, is_empty).await;
    // It may begin anywhere, also before where it had been.
    one.purge(id(1, 3)).await.expect("purged");
    fill(&mut one, 4..40).await;
    log.view(ONE).trust().expect("trusts");
    fill(&mut one, 40..41).await;
    let has_the_new = async |log: &Arc<SharedLog>| {
        let mut one = owned(log, ONE);
        assert_eq!(indexes(&all(&mut one).await), (4..41).collect::<Vec<_>>());
        assert_eq!(one.read_vote().await.expect("readable"), Some(vote(7)));
        assert!(!log.view(ONE).is_untrusted());
        assert_eq!(indexes(&all(&mut owned(log, TWO)).await), [100]);
    };
    after_restarts(&live, &scratch, has_the_new).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_has_one_owner_at_a_time() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = open(dir.path(), options(FsyncPolicy::EverySec));
    let first = owned(&log, ONE);
    assert!(matches!(log.group(ONE), Err(LogError::GroupInUse { group: 1 })));
    // Others may look, and other groups are other groups.
    assert_eq!((log.view(ONE).purged(), log.bytes_since_purge(ONE)), (None, 0));
    drop(owned(&log, TWO));
    let clone = first.clone();
    drop(first);
    assert!(log.group(ONE).is_err(), "a clone is an owner too");
    let waiting = tokio::spawn({
        let log = Arc::clone(&log);
        async move { log.group_when_free(ONE).await.map(|_| ()) }
    });
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(!waiting.is_finished());
    drop(clone);
    waiting.await.expect("no panic").expect("it was let go");
    drop(owned(&log, ONE));
}

//! Tests that a restore gets the requested mark or an error, and never silently an older state.

use super::*;

#[tokio::test]
async fn marks_are_found_by_time_name_and_flush() {
    let sample = Sample::with_history().await;
    for (target, time) in [
        (Target::Latest, 38),
        (Target::BeforeFlush, 25),
        (Target::Named("v1/é".to_owned()), 15),
        (at(12), 12),
        (at(14), 12),
        (at(21), 18),
        (at(22), 22),
        (at(44), 38),
    ] {
        assert_eq!(sample.restore(target.clone()).await.unwrap(), time, "{target:?}");
    }
    assert!(sample.refusal(at(11)).await.contains("not in a restorable range"));
    assert!(sample.refusal(at(45)).await.contains("entries 41 to 45"));
    assert!(sample.refusal(Target::Named("v2".to_owned())).await.contains("no mark named \"v2\""));
    assert_eq!(sample.archive.log_end(CHAIN, SHARD).await.unwrap(), Some(id(40)));
    sample.log(CHAIN, SHARD, 35, 50).await;
    assert_eq!(sample.restore(Target::Latest).await.unwrap(), 45);
    assert!(sample.archive.choose(&at(99)).await.unwrap().warnings[0].contains("the archive ends at"));
}

#[tokio::test]
async fn a_lost_object_is_not_replaced_by_an_older_state() {
    for (folder, position, target) in [
        ("/log", 1, Target::Latest),
        ("/log", 2, Target::Latest),
        ("/image", 0, Target::Latest),
        ("/meta", 0, Target::Latest),
        ("/labels", 2, Target::BeforeFlush),
        ("/marks", 1, at(30)),
        ("/marks", 1, at(23)),
    ] {
        let sample = Sample::with_history().await;
        fs::remove_file(sample.file(sample.names(folder).await[position])).unwrap();
        let error = sample.refusal(target).await;
        assert!(error.contains(&format!("{CHAIN}{folder}/")) && error.contains("is missing"), "{folder}: {error}");
    }
}

#[tokio::test]
async fn entries_of_another_history_are_refused() {
    let sample = Sample::with_history().await;
    let segment = Segment { previous: EntryId { term: 99, ..id(20) }, entries: (21..=30).map(entry).collect() };
    sample.archive.put_segment(CHAIN, SHARD, segment).await.unwrap();
    assert!(sample.refusal(Target::Latest).await.contains("does not continue from entry 20"));
    assert!(sample.problems().await[0].contains("contradicts entry 20"));
    let mut mark = sample.mark(CHAIN, 16, None).await;
    mark.shards.insert(SHARD, EntryId { term: 99, ..id(16) });
    sample.archive.put_marks(CHAIN, &[mark], None).await.unwrap();
    assert!(sample.refusal(at(16)).await.contains("entry 16 of term 99"));
}

#[tokio::test]
async fn a_gap_is_listed_and_never_crossed() {
    let (sample, next) = (Sample::with_history().await, ChainId(0x0a));
    sample.archive.put_break(CHAIN, &Break { time: UnixMs(33), reason: "purged".to_owned() }).await.unwrap();
    sample.marks(next, &[(55, flush())], None).await;
    assert_eq!(sample.archive.choose(&Target::Latest).await.unwrap().warnings.len(), 2);
    sample.full(next, 60, 60).await;
    let catalog = sample.archive.catalog().await.unwrap();
    assert_eq!(catalog.gaps(), [(UnixMs(32), UnixMs(60))]);
    assert_eq!(catalog.chains.iter().map(|it| (it.id, it.labelled.len())).collect::<Vec<_>>(), [(CHAIN, 3), (next, 0)]);
    assert!(sample.refusal(at(38)).await.contains("not in a restorable range"));
    assert!(sample.refusal(Target::BeforeFlush).await.contains("no full backup before it"));
    assert_eq!(sample.restore(Target::Latest).await.unwrap(), 60);
}

#[tokio::test]
async fn a_new_shard_counts_from_its_first_image() {
    let (sample, new) = (Sample::with_history().await, ShardId(10));
    let mut mark = sample.mark(CHAIN, 40, None).await;
    mark.shards.insert(new, id(3));
    sample.archive.put_marks(CHAIN, &[mark], None).await.unwrap();
    assert_eq!(sample.restore(Target::Latest).await.unwrap(), 38);
    sample.image(CHAIN, new, 1).await;
    sample.log(CHAIN, new, 2, 4).await;
    assert_eq!(sample.restore(Target::Latest).await.unwrap(), 40);
}

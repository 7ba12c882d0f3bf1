//! Tests of how much the LSM store reads and skips, and that its caches change no result.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use rocksdb::{CompactionDecision, PerfContext, PerfMetric, ReadOptions};

use super::*;
use crate::storage::Engine;
use crate::storage::rows::RowEngine;
use crate::storage::rows::tests::{NOW, at};
use crate::storage::streams::{EditStream, IdRange, Owner, Pending, StreamEngine, Threshold, Trim};
use crate::types::StreamId;
use crate::types::rng::Rng;

#[test]
fn a_sync_does_not_wait_for_what_is_written_meanwhile() {
    let closed = AtomicU64::new(7);
    let mut looks = 0;
    // Two memtables are always unflushed: each time one is flushed, another is sealed.
    flush::wait_until_flushed(&closed, 7, FLUSH_TIMEOUT, &mut || {
        looks += 1;
        assert!(looks <= 4, "both are in files");
        closed.fetch_add(1, Ordering::Relaxed);
        Ok(2)
    })
    .unwrap();
    assert_eq!(looks, 3, "it waits for both");
}

/// Returns RocksDB's count of `metric` on this thread while `work` runs.
fn counted(metric: PerfMetric, work: impl FnOnce()) -> u64 {
    let mut context = PerfContext::default();
    context.reset();
    work();
    context.metric(metric)
}

fn open(path: &Path) -> LsmStore {
    LsmStore::open(path, &RowOptions::default()).unwrap()
}

fn get(store: &LsmStore, row: &[u8]) -> Option<Vec<u8>> {
    let mut found = None;
    store.view().unwrap().get(row, &mut |value| found = Some(value.to_vec())).unwrap();
    found
}

fn numbered(number: u64) -> Vec<u8> {
    format!("E{number:05}").into_bytes()
}

#[test]
fn reads_agree_with_a_model_amid_runs_of_tombstones() {
    let dir = tempfile::tempdir().unwrap();
    let (store, mut rng, mut model) = (open(dir.path()), Rng::new(3), BTreeMap::new());
    for step in 0..600_u64 {
        let (first, removes) = (rng.below(2_000), rng.below(2) == 0);
        let count = 1 + rng.below(if removes { 400 } else { 20 });
        let value = (!removes).then(|| vec![step as u8; rng.below(3_000) as usize]);
        let rows: Rows = (first..first + count).map(|number| (numbered(number), value.clone())).collect();
        store.write(&rows, &[]).unwrap();
        model.extend(rows);
        if step % 200 == 100 {
            store.sync_job()().unwrap();
        }
        for reverse in [false, true] {
            let start = rng.below(2_000);
            let (start, end) = (numbered(start), numbered(start + 1 + rng.below(1_500)));
            let live = model.range(start.clone()..end.clone()).filter(|(_, value)| value.is_some());
            let mut expected: Vec<Vec<u8>> = live.map(|(row, _)| row.clone()).collect();
            if reverse {
                expected.reverse();
            }
            let limit = 1 + rng.below(100) as usize;
            expected.truncate(limit);
            let mut seen = Vec::new();
            let visit = &mut |row: &[u8], _: &[u8]| {
                seen.push(row.to_vec());
                Ok(seen.len() < limit)
            };
            store.view().unwrap().walk(&start, &end, reverse, visit).unwrap();
            assert_eq!(seen, expected, "step {step}");
        }
        for row in (first..first + 30).map(numbered) {
            assert_eq!(get(&store, &row), model.get(&row).cloned().flatten(), "step {step}");
        }
    }
}

#[test]
fn cached_rows_do_not_outlive_the_contents_they_came_from() {
    let (dir, other_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let store = open(dir.path());
    store.write(&Rows::from([(numbered(1), Some(b"old".to_vec()))]), &[]).unwrap();
    assert_eq!(get(&store, &numbered(1)), Some(b"old".to_vec()));
    assert_eq!(get(&open(other_dir.path()), &numbered(1)), None);
    store.write(&Rows::new(), &[RowRange { start: vec![0], end: vec![0xff; 4] }]).unwrap();
    assert_eq!(get(&store, &numbered(1)), None);
}

#[test]
fn small_rows_do_not_share_the_block_of_a_large_one() {
    let dir = tempfile::tempdir().unwrap();
    let (store, mut rng) = (open(dir.path()), Rng::new(5));
    let large: Vec<u8> = (0..1 << 17).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
    let is_large = |number: &u64| number % 25 == 24;
    let value = |number| if is_large(&number) { large.clone() } else { b"small".to_vec() };
    store.write(&(0..200).map(|number| (numbered(number), Some(value(number)))).collect(), &[]).unwrap();
    store.sync_job()().unwrap();
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    let bytes = counted(PerfMetric::BlockReadByte, || {
        for number in (0..200).filter(|number| !is_large(number)) {
            assert!(store.db.get_pinned_opt(numbered(number), &options).unwrap().is_some());
        }
    });
    assert!((1..1 << 20).contains(&bytes), "{bytes} bytes were read");
}

/// Returns the tombstones skipped by the last 1,000 of 30,000 edits of a stream.
fn skipped_late(mut edit: impl FnMut(&mut RowEngine, u64)) -> u64 {
    let dir = tempfile::tempdir().unwrap();
    let mut engine = RowEngine::open_lsm(dir.path()).unwrap();
    let mut run = |steps: std::ops::Range<u64>| {
        for step in steps {
            edit(&mut engine, step);
            engine.commit(step).unwrap();
        }
    };
    run(1..29_000);
    counted(PerfMetric::InternalDeleteSkippedCount, || run(29_000..30_000))
}

fn edit_stream(engine: &mut RowEngine, edit: &mut EditStream<'_>) {
    engine.edit_stream(at(b"stream"), NOW, true, edit).unwrap();
}

#[test]
fn a_capped_stream_does_not_cross_its_history() {
    let skipped = skipped_late(|engine, ms| {
        edit_stream(engine, &mut |stream| {
            stream.append(StreamId { ms, seq: 0 }, &[b"field", b"value"])?;
            stream.trim(&Trim { threshold: Threshold::MaxLen(50), approximate: false, limit: None })?;
            Ok(true)
        });
    });
    assert!(skipped < 50_000, "{skipped} tombstones");
}

#[test]
fn an_old_pending_entry_does_not_make_walks_cross_the_acknowledged_ones() {
    let skipped = skipped_late(|engine, ms| {
        edit_stream(engine, &mut |stream| {
            if ms == 1 {
                let group = stream.create_group(b"group", StreamId::MIN, None)?;
                stream.create_consumer(group, b"consumer", NOW)?;
            }
            let (group, _) = stream.group(b"group")?.unwrap();
            let (consumer, _) = stream.consumer(group, b"consumer")?.unwrap();
            stream.put_pending(group, StreamId { ms, seq: 0 }, Pending::delivered(consumer, NOW, 1))?;
            if ms > 2 {
                stream.remove_pending(group, StreamId { ms: ms - 1, seq: 0 })?;
            }
            if ms > 28_000 {
                let mut ids = Vec::new();
                stream.pending(Owner { group, consumer: None }, IdRange::ALL, &mut |id, _| {
                    ids.push(id.ms);
                    true
                })?;
                assert_eq!(ids, [1, ms]);
            }
            Ok(true)
        });
    });
    assert!(skipped < 100_000, "{skipped} tombstones");
}

#[test]
fn rows_that_come_and_go_at_random_places_do_not_make_walks_cross_the_old_ones() {
    let dir = tempfile::tempdir().unwrap();
    let (store, mut rng) = (open(dir.path()), Rng::new(7));
    store.write(&(0..20_000).map(|number| (numbered(number), None)).collect(), &[]).unwrap();
    let mut live = std::collections::VecDeque::new();
    let mut run = |steps| {
        for _ in 0..steps {
            live.push_back([numbered(rng.below(20_000)), rng.next_u64().to_le_bytes().to_vec()].concat());
            let mut rows = Rows::from([(live[live.len() - 1].clone(), Some(Vec::new()))]);
            rows.extend((live.len() > 10).then(|| (live.pop_front().unwrap(), None)));
            store.write(&rows, &[]).unwrap();
            let mut seen = 0;
            let visit = &mut |_: &[u8], _: &[u8]| {
                seen += 1;
                Ok(true)
            };
            store.view().unwrap().walk(b"E", b"F", false, visit).unwrap();
            assert_eq!(seen, live.len());
        }
    };
    run(1);
    let skipped = counted(PerfMetric::InternalDeleteSkippedCount, || run(300));
    assert!(skipped < 30_000, "{skipped} tombstones");
}

#[test]
fn removals_are_worth_a_flush_by_the_bytes_that_they_free() {
    let dir = tempfile::tempdir().unwrap();
    let (store, mut rng) = (open(dir.path()), Rng::new(5));
    let mut value =
        |number| (0..if number < 400 { 3000 } else { 1 }).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
    store.write(&(0..5000).map(|number| (numbered(number), Some(value(number)))).collect(), &[]).unwrap();
    store.sync_job()().unwrap();
    let remove = |numbers: std::ops::Range<u64>| {
        store.write(&numbers.map(|number| (numbered(number), None)).collect(), &[]).unwrap();
        store.estimation_job(false).unwrap()().unwrap();
        assert!(store.estimation_job(false).is_none());
        store.is_worth_compacting(&[], false)
    };
    assert!(!remove(400..5000), "many small rows");
    store.sync_job()().unwrap();
    assert!(remove(0..350), "a few large ones");
    store.compaction_job(false)().unwrap();
    assert!(!store.is_worth_compacting(&[], false));
}

#[test]
fn level_0_has_fewer_files_as_the_disk_fills() {
    let files = |total_mib: u64, free_mib: u64| Geometry::for_disk(total_mib << 20).level_0_files_max(free_mib << 20);
    assert_eq!([12_500, 5000, 1000, 0].map(|free_mib| files(1 << 20, free_mib)), [36, 20, 7, 5]);
    assert_eq!([60, 32, 16].map(|free_mib| files(400, free_mib)), [12, 8, 5]);
    assert_eq!(files(200, 0), 36, "no compaction fits into the reserve of a tiny disk");
}

#[test]
fn a_slow_compaction_holds_up_the_writer_but_no_flush() {
    // A tiny disk's geometry does not depend on the free space.
    let (dir, geometry) = (tempfile::tempdir().unwrap(), Geometry::for_disk(0));
    let mut options = database_options(shared(&RowOptions::default()), -1, geometry).unwrap();
    let is_done = Arc::new(AtomicBool::new(false));
    let (may_go_on, deadline) = (Arc::clone(&is_done), Instant::now() + Duration::from_secs(120));
    options.set_compaction_filter("slow", move |_: u32, _: &[u8], _: &[u8]| {
        while !may_go_on.load(Ordering::Relaxed) && Instant::now() < deadline {
            std::thread::sleep(FLUSH_POLL_INTERVAL);
        }
        CompactionDecision::Keep
    });
    let (db, compactions) = (DB::open(&options, dir.path()).unwrap(), Compactions::new(geometry));
    let are_behind_after_flush = |_| {
        db.put(b"row", b"value").unwrap();
        db.flush().unwrap();
        compactions.note_flush(&db);
        compactions.are_behind(&db)
    };
    let waits = (0..50).map(are_behind_after_flush).filter(|&is_behind| is_behind).count();
    let files = db.live_files().unwrap().len();
    is_done.store(true, Ordering::Relaxed);
    assert_eq!(files, 50);
    // RocksDB moves a few files out of level 0 without reading them.
    assert!((5..=15).contains(&waits), "{waits} waits");
    while compactions.are_behind(&db) {
        assert!(Instant::now() < deadline, "the compaction has not caught up");
        std::thread::sleep(FLUSH_POLL_INTERVAL);
    }
}

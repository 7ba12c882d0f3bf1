//! Tests that block or fail a background batch at its log sync.

use std::path::Path;
use std::sync::mpsc::{self, Receiver, Sender};

use parking_lot::Mutex;

use super::*;
use crate::storage::rows::format::RowRange;
use crate::storage::rows::tests::{NOW, at, sync};
use crate::storage::rows::{LogSync, RowOptions};
use crate::storage::{Engine, Expiry};
use crate::types::Db;

const BATCH_KEYS: u32 = 100;
const PAUSE: std::time::Duration = std::time::Duration::from_millis(2);

/// Opens an engine whose commits each wait for the test to send the result of their log sync. They succeed once the
/// sender is dropped.
fn open_held(path: &Path) -> (RowEngine, Sender<io::Result<()>>) {
    let (sender, results): (_, Receiver<io::Result<()>>) = mpsc::channel();
    let results = Mutex::new(results);
    let log = LogSync::new(move || results.lock().recv().unwrap_or(Ok(())));
    let options = RowOptions { overlay_rows: Some(2 * BATCH_KEYS as usize), log, ..RowOptions::default() };
    (RowEngine::open_btree_with(path, &options).unwrap(), sender)
}

fn set(engine: &mut RowEngine, keys: std::ops::Range<u32>, value: &[u8]) {
    keys.for_each(|key| engine.set_string(at(&key.to_be_bytes()), value, Expiry::Clear, NOW).unwrap());
}

fn get(engine: &RowEngine, key: u32) -> Option<Vec<u8>> {
    engine.string(at(&key.to_be_bytes()), NOW).unwrap().map(|value| value.into_bytes().into_owned())
}

/// Starts a batch with entry 1. Then commits entry 2, which replaces key 0, removes key 1 and adds a key.
fn two_entries(engine: &mut RowEngine) {
    set(engine, 0..BATCH_KEYS, b"old");
    engine.commit(1).unwrap();
    assert!(matches!(engine.writer, Some(Writer(Some(_)))), "the disk of the tests is nearly full");
    set(engine, 0..1, b"new");
    assert!(engine.remove(at(&1_u32.to_be_bytes()), NOW).unwrap());
    set(engine, BATCH_KEYS..BATCH_KEYS + 1, b"new");
    engine.commit(2).unwrap();
}

fn assert_has_both_entries(engine: &RowEngine) {
    let (old, new) = (Some(b"old".to_vec()), Some(b"new".to_vec()));
    assert_eq!([0, 1, 2, BATCH_KEYS].map(|key| get(engine, key)), [new.clone(), None, old, new]);
    assert_eq!(engine.len(Db(0)), u64::from(BATCH_KEYS));
    for reverse in [false, true] {
        let mut keys = Vec::new();
        let visit = &mut |row: &[u8], _: &[u8]| {
            keys.push(u32::from_be_bytes(*row.last_chunk().unwrap()));
            Ok(true)
        };
        engine.reads().walk_either_way(&RowRange::with_prefix(vec![b'K']), reverse, visit).unwrap();
        if reverse {
            keys.reverse();
        }
        assert!(keys.into_iter().eq((0..=BATCH_KEYS).filter(|&key| key != 1)));
    }
}

fn wait_for_end(engine: &RowEngine) {
    while !engine.has_ended_batch() {
        thread::sleep(PAUSE);
    }
}

#[test]
fn reads_savepoints_and_the_scrub_work_while_a_batch_is_in_flight() {
    let dir = tempfile::tempdir().unwrap();
    let (mut engine, log) = open_held(dir.path());
    two_entries(&mut engine);
    engine.set_savepoint(true);
    set(&mut engine, 0..5, b"undone");
    engine.roll_back();
    engine.commit(3).unwrap();
    assert_has_both_entries(&engine);
    let unwritten = engine.check_files().unwrap().verify(&[], usize::MAX).unwrap();
    assert_eq!(unwritten.bytes, 0, "rows are in the files before the log is synced");
    drop(log);
    wait_for_end(&engine);
    assert_has_both_entries(&engine);
    assert_has_both_entries(&engine.pin().unwrap());
    assert!(engine.damage().is_none() && engine.overlay.bytes() == 0);
}

#[test]
fn a_sync_up_to_an_entry_never_waits_for_a_batch() {
    let dir = tempfile::tempdir().unwrap();
    let (mut engine, log) = open_held(dir.path());
    two_entries(&mut engine);
    for flushed in [0, 1] {
        assert!(engine.sync_up_to(2).unwrap().is_none() && engine.sync_up_to(2).unwrap().is_none());
        assert_eq!(engine.flushed, flushed);
        log.send(Ok(())).unwrap();
        wait_for_end(&engine);
    }
    set(&mut engine, 5..6, b"later");
    assert!(engine.sync_up_to(2).is_err(), "an entry is open");
    engine.commit(3).unwrap();
    engine.sync_up_to(2).unwrap().unwrap()().unwrap();
    drop((log, engine));
    let engine = RowEngine::open_btree(dir.path()).unwrap();
    assert_eq!(engine.applied(), Some(2));
    assert_has_both_entries(&engine);
}

#[test]
fn a_fork_sees_frozen_rows_and_no_later_ones() {
    let dir = tempfile::tempdir().unwrap();
    let (mut engine, log) = open_held(dir.path());
    engine.hash_set(at(b"hash"), &[(b"field", b"old")], NOW).unwrap();
    two_entries(&mut engine);
    let mut fork = engine.fork();
    fork.include(&engine, at(b"hash"), at(b"hash")).unwrap();
    let field = |name: &[u8]| fork.hash(at(b"hash"), NOW).unwrap().unwrap().get(name).unwrap().map(|it| it.to_vec());
    assert_eq!(field(b"field"), Some(b"old".to_vec()));
    drop(log);
    engine.hash_set(at(b"hash"), &[(b"field", b"new"), (b"other", b"new")], NOW).unwrap();
    engine.commit(3).unwrap();
    sync(&mut engine);
    assert_eq!((field(b"field"), field(b"other")), (Some(b"old".to_vec()), None));
}

#[test]
fn closing_waits_for_the_batch_which_holds_whole_entries() {
    let dir = tempfile::tempdir().unwrap();
    let (mut engine, log) = open_held(dir.path());
    two_entries(&mut engine);
    drop((log, engine));
    let engine = RowEngine::open_btree(dir.path()).unwrap();
    assert_eq!((engine.applied(), get(&engine, 0), get(&engine, BATCH_KEYS)), (Some(1), Some(b"old".to_vec()), None));
}

#[test]
fn a_failed_batch_is_reported_and_loses_nothing() {
    for kind in [io::ErrorKind::StorageFull, io::ErrorKind::Other] {
        let dir = tempfile::tempdir().unwrap();
        let (mut engine, log) = open_held(dir.path());
        two_entries(&mut engine);
        let is_full = kind == io::ErrorKind::StorageFull;
        // On a full disk, the next entry retries, and so does the ticker.
        (0..if is_full { 3 } else { 1 }).for_each(|_| log.send(Err(kind.into())).unwrap());
        drop(log);
        wait_for_end(&engine);
        assert_eq!(engine.commit(3).unwrap_err().is_storage_full(), is_full);
        assert_eq!(engine.retry().is_err(), is_full);
        assert_has_both_entries(&engine);
        sync(&mut engine);
        drop(engine);
        let engine = RowEngine::open_btree(dir.path()).unwrap();
        assert_eq!(engine.applied(), Some(3));
        assert_has_both_entries(&engine);
    }
}

#[test]
fn an_entry_that_fills_the_overlay_waits_for_the_batch() {
    let dir = tempfile::tempdir().unwrap();
    let (mut engine, log) = open_held(dir.path());
    two_entries(&mut engine);
    set(&mut engine, 1_000..1_000 + BATCH_KEYS * ROWS_GROWTH_SHARED as u32, b"more");
    thread::scope(|scope| {
        scope.spawn(move || {
            thread::sleep(50 * PAUSE);
            drop(log);
        });
        engine.commit(3).unwrap();
        assert_eq!((engine.flushed, engine.overlay.len()), (1, 0));
    });
}

#[test]
fn near_the_end_of_the_map_the_entry_that_does_not_fit_gets_the_error() {
    let dir = tempfile::tempdir().unwrap();
    let options = RowOptions { btree_map_bytes: 1 << 20, ..RowOptions::default() };
    let mut engine = RowEngine::open_btree_with(dir.path(), &options).unwrap();
    set(&mut engine, 0..1, &vec![b'v'; 5 << 20]);
    assert!(engine.commit(1).unwrap_err().is_storage_full());
}

#[test]
fn a_filling_overlay_asks_for_a_bounded_number_of_pauses() {
    // The overlay's capacity depends on the number of writers in the process.
    if crate::own_process::ran_in_own_process() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (mut engine, _log) = open_held(dir.path());
    two_entries(&mut engine);
    assert!(!engine.asks_for_pause());
    set(&mut engine, 1_000..1_000 + BATCH_KEYS * ROWS_GROWTH_SHARED as u32 * 3 / 4, b"more");
    engine.commit(3).unwrap();
    let pauses = (0..ROOM_PARTS).take_while(|_| engine.asks_for_pause()).count();
    assert!((ROOM_PARTS / 4..ROOM_PARTS / 3).contains(&pauses), "{pauses}");
}

#[test]
fn batches_grow_only_with_memory_and_room_for_every_tree() {
    for (memory_gib, room_gib, trees, expected) in
        [(1, 99, 1, 1), (8, 99, 1, 2), (99, 99, 1, 4), (99, 3, 1, 3), (16, 99, 4, 1)]
    {
        assert_eq!(scale(memory_gib << 30, room_gib << 30, trees), expected, "{memory_gib} {room_gib} {trees}");
    }
}

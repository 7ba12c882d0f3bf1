//! Tests specific to the row engines: garbage, copies, and failing files.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::format::RowRange;
use super::store::{OrderedStore, Rows, StoreView, VisitRow};
use super::*;
use crate::storage::digest::digest_engine;
use crate::storage::field_expiry::{ExpiringField, FieldExpiryEngine};
use crate::storage::lists::ListEnd;
use crate::storage::streams::object::tests::sample;
use crate::storage::streams::{EditStream, Pending, StreamEngine};
use crate::storage::value::EngineUsage;
use crate::storage::zsets::{ScoreRule, compare};
use crate::storage::{Address, Engine, Expiry, Kind, ListEngine, Object, ScanCursor, SetEngine, SyncJob, ZsetEngine};
use crate::types::{Db, StreamId, UnixMs};

pub(super) const NOW: UnixMs = UnixMs(1_000);
type Open = fn(&Path) -> StorageResult<RowEngine>;
const OPEN: [(&str, Open); 2] = [("lsm", RowEngine::open_lsm), ("btree", RowEngine::open_btree)];

pub(super) fn at(key: &[u8]) -> Address<'_> {
    Address::new(Db(0), key)
}

pub(super) fn sync(engine: &mut RowEngine) {
    let job = engine.prepare_sync().unwrap().unwrap();
    job().unwrap();
}

/// The counters and the fault switch of a [`Watched`] store.
#[derive(Default)]
pub(super) struct Watch {
    /// Makes writes fail as on a full disk.
    full: AtomicBool,
    /// Rows looked up or scanned.
    read: AtomicUsize,
    /// Rows written or deleted, plus range deletions.
    written: AtomicUsize,
}

impl Watch {
    /// Returns the rows read and written since the last call.
    pub(super) fn take(&self) -> (usize, usize) {
        (self.read.swap(0, Ordering::Relaxed), self.written.swap(0, Ordering::Relaxed))
    }
}

/// A store that counts reads and writes, and fails on demand.
pub(super) struct Watched {
    inner: Box<dyn OrderedStore>,
    watch: Arc<Watch>,
}

impl OrderedStore for Watched {
    fn view(&self) -> StorageResult<Box<dyn StoreView + '_>> {
        Ok(Box::new(WatchedView { inner: self.inner.view()?, watch: &self.watch }))
    }

    fn write(&self, rows: &Rows, removed: &[RowRange]) -> StorageResult<()> {
        if self.watch.full.load(Ordering::Relaxed) {
            return Err(std::io::Error::from(std::io::ErrorKind::StorageFull).into());
        }
        self.watch.written.fetch_add(rows.len() + removed.len(), Ordering::Relaxed);
        self.inner.write(rows, removed)
    }

    fn sync_job(&self) -> SyncJob {
        self.inner.sync_job()
    }

    fn freeze(&self) -> StorageResult<Box<dyn FrozenRows>> {
        self.inner.freeze()
    }

    fn removes_ranges_cheaply(&self) -> bool {
        self.inner.removes_ranges_cheaply()
    }

    fn usage(&self) -> EngineUsage {
        self.inner.usage()
    }
}

pub(super) struct WatchedView<'a> {
    inner: Box<dyn StoreView + 'a>,
    watch: &'a Watch,
}

impl StoreView for WatchedView<'_> {
    fn get(&self, row: &[u8], found: &mut dyn FnMut(&[u8])) -> StorageResult<()> {
        self.watch.read.fetch_add(1, Ordering::Relaxed);
        self.inner.get(row, found)
    }

    fn walk(&self, start: &[u8], end: &[u8], reverse: bool, visit: &mut VisitRow<'_>) -> StorageResult<()> {
        self.inner.walk(start, end, reverse, &mut |row, value| {
            self.watch.read.fetch_add(1, Ordering::Relaxed);
            visit(row, value)
        })
    }
}

pub(super) fn open_watched(name: &str, path: &Path) -> (RowEngine, Arc<Watch>) {
    let options = RowOptions::default();
    let (inner, order, flush): (Box<dyn OrderedStore>, _, _) = match name {
        "lsm" => (Box::new(LsmStore::open(path, &options).unwrap()), KeyOrder::Slot, LSM_FLUSH),
        _ => (Box::new(BTreeStore::open(path, &options).unwrap()), KeyOrder::Bytes, BTREE_FLUSH),
    };
    let watch = Arc::new(Watch::default());
    let files = Box::new(Watched { inner, watch: Arc::clone(&watch) });
    (RowEngine::open(files, path, order, flush).unwrap(), watch)
}

/// Counts the rows whose key starts with `tag`, in the files and the overlay.
pub(super) fn rows_tagged(engine: &RowEngine, tag: u8) -> usize {
    engine.rows_tagged(tag)
}

impl RowEngine {
    pub(in crate::storage) fn rows_tagged(&self, tag: u8) -> usize {
        let mut count = 0;
        let visit = &mut |_: &[u8], _: &[u8]| {
            count += 1;
            Ok(true)
        };
        self.reads().walk(&RowRange::with_prefix(vec![tag]), visit).unwrap();
        count
    }
}

#[test]
fn a_huge_hash_is_deleted_at_once_and_swept_bit_by_bit() {
    for (name, open) in OPEN {
        let dir = tempfile::tempdir().unwrap();
        let (mut engine, watch) = open_watched(name, dir.path());
        let fields: Vec<String> = (0..100_000).map(|n| format!("field:{n}")).collect();
        let pairs: Vec<(&[u8], &[u8])> = fields.iter().map(|field| (field.as_bytes(), &b"value"[..])).collect();
        assert_eq!(engine.hash_set(at(b"huge"), &pairs, NOW).unwrap(), 100_000);
        engine.commit(1).unwrap();
        sync(&mut engine);
        assert_eq!(rows_tagged(&engine, b'E'), 100_000);

        watch.take();
        assert!(engine.remove(at(b"huge"), NOW).unwrap());
        // The key's row, the garbage row and, in a B+ tree, the slot index row.
        let noted = if name == "btree" { 3 } else { 2 };
        assert_eq!((watch.take(), engine.overlay.len()), ((1, 0), noted), "{name}: no field is touched");
        assert_eq!(rows_tagged(&engine, b'E'), 100_000, "{name}");
        watch.take();
        engine.commit(2).unwrap();
        let (read, written) = watch.take();
        let touched = read + written + engine.overlay.len();
        assert!(touched <= 2 * SWEEP_ROWS_PER_COMMIT + 8, "{name}: a commit touched {touched} rows");
        assert_eq!((engine.len(Db(0)), engine.hash(at(b"huge"), NOW).unwrap().is_none()), (0, true));

        // The garbage row survives reopening.
        sync(&mut engine);
        drop(engine);
        let mut engine = open(dir.path()).unwrap();
        engine.hash_set(at(b"huge"), &[(b"field:1", b"new")], NOW).unwrap();
        engine.commit(3).unwrap();
        let mut sweeps = 0;
        loop {
            let rows = engine.overlay.len();
            let removed = engine.sweep(1_000).unwrap();
            assert!(engine.overlay.len() <= rows + 1_002, "{name}: {} rows after {rows}", engine.overlay.len());
            if removed == 0 {
                break;
            }
            sweeps += 1;
        }
        assert!(sweeps <= 102, "{name}: {sweeps}");
        sync(&mut engine);
        assert_eq!((rows_tagged(&engine, b'E'), rows_tagged(&engine, b'G')), (1, 0), "{name}");
        let hash = engine.hash(at(b"huge"), NOW).unwrap().unwrap();
        assert_eq!(hash.get(b"field:1").unwrap().as_deref(), Some(&b"new"[..]));
    }
}

#[test]
fn an_emptied_database_leaves_no_row_behind() {
    for (name, open) in OPEN {
        let dir = tempfile::tempdir().unwrap();
        let mut engine = open(dir.path()).unwrap();
        for n in 0..3_000_i64 {
            let key = format!("key:{n}").into_bytes();
            engine.set_string(at(&key), b"v", Expiry::At(UnixMs(10_000 + n)), NOW).unwrap();
            let key = [key, vec![b'l'; 500]].concat();
            engine.hash_set(at(&key), &[(b"f", b"v"), (b"g", b"v")], NOW).unwrap();
        }
        for n in 0..200 {
            engine.hash_set(at(b"big"), &[(format!("f{n}").as_bytes(), b"v")], NOW).unwrap();
        }
        engine.commit(1).unwrap();
        engine.flush_db(Db(0)).unwrap();
        assert_eq!((engine.len(Db(0)), engine.expires(Db(0)), engine.next_expiry()), (0, 0, None));
        engine.set_string(at(b"after"), b"v", Expiry::Clear, NOW).unwrap();
        engine.commit(2).unwrap();
        // Reopen in the middle of the sweep.
        engine.sweep(2_000).unwrap();
        sync(&mut engine);
        drop(engine);
        let mut engine = open(dir.path()).unwrap();
        while engine.sweep(700).unwrap() > 0 {}
        engine.commit(3).unwrap();
        sync(&mut engine);
        for tag in *b"EGX" {
            assert_eq!(rows_tagged(&engine, tag), 0, "{name} {}", char::from(tag));
        }
        assert_eq!(rows_tagged(&engine, b'K'), 1, "{name}");
        assert_eq!(rows_tagged(&engine, b'S'), usize::from(name == "btree"), "{name}");
        let mut keys = Vec::new();
        engine
            .scan(Db(0), ScanCursor::START, 10, NOW, &mut |key, _| {
                keys.push(key.to_vec());
                true
            })
            .unwrap();
        assert_eq!(keys, [b"after"]);
    }
}

#[test]
fn rows_are_copied_as_they_were_frozen() {
    for (name, open) in OPEN {
        let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let fill = |engine: &mut RowEngine, seed: usize, keys: usize| {
            for n in 0..keys {
                let key = format!("key:{seed}:{n}");
                let expiry = (n % 3 == 0).then_some(UnixMs(NOW.0 + 1_000_000));
                engine.put_object(at(key.as_bytes()), Object::String(vec![b'v'; n % 700]), expiry).unwrap();
            }
            engine.hash_set(at(b"hash"), &[(format!("field:{seed}").as_bytes(), b"value")], NOW).unwrap();
        };
        let mut source = open(from.path()).unwrap();
        fill(&mut source, 1, 9_000);
        source.commit(7).unwrap();
        let expected = digest_engine(&source, Db(0), NOW).unwrap();
        let mut frozen = source.freeze().unwrap();
        // The frozen snapshot does not include these writes.
        fill(&mut source, 2, 5_000);
        source.flush_db(Db(1)).unwrap();
        source.commit(8).unwrap();
        sync(&mut source);

        let mut copy = open(to.path()).unwrap();
        fill(&mut copy, 3, 100);
        copy.commit(2).unwrap();
        copy.begin_copy().unwrap();
        let mut chunks = 0;
        while let Some(chunk) = frozen.next().unwrap() {
            copy.copy(&chunk).unwrap();
            chunks += 1;
        }
        assert!(chunks > 1, "{name}");
        drop(copy);
        assert!(open(to.path()).is_err(), "{name}: half a copy is not opened");
        RowEngine::discard_untrusted(to.path()).unwrap();

        let mut copy = open(to.path()).unwrap();
        let mut frozen = source.freeze().unwrap();
        copy.begin_copy().unwrap();
        while let Some(chunk) = frozen.next().unwrap() {
            copy.copy(&chunk).unwrap();
        }
        copy.end_copy().unwrap();
        assert_eq!(copy.applied(), Some(8), "{name}");
        let later = digest_engine(&source, Db(0), NOW).unwrap();
        assert_ne!(later, expected, "{name}");
        assert_eq!(digest_engine(&copy, Db(0), NOW).unwrap(), later, "{name}");
        // Further writes have the same effect on the copy as on the source.
        for engine in [&mut source, &mut copy] {
            fill(engine, 4, 50);
            engine.commit(9).unwrap();
        }
        assert_eq!(digest_engine(&copy, Db(0), NOW).unwrap(), digest_engine(&source, Db(0), NOW).unwrap(), "{name}");
        drop(copy);
        let copy = open(to.path()).unwrap();
        assert_eq!(copy.len(Db(0)), 14_001, "{name}: what was not written out is in the log");
    }
}

#[test]
fn an_engine_in_use_becomes_a_copy_and_keeps_nothing_of_its_own() {
    for (name, open) in OPEN {
        let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (mut source, mut copy) = (open(from.path()).unwrap(), open(to.path()).unwrap());
        let expire = |engine: &mut RowEngine, field: &[u8], time| {
            assert!(engine.set_field_expiry(at(b"h"), field, Some(UnixMs(time)), NOW).unwrap());
        };
        for engine in [&mut source, &mut copy] {
            engine.hash_set(at(b"h"), &[(b"a", b"1"), (b"b", b"2")], NOW).unwrap();
            for field in [b"a", b"b", b"a"] {
                expire(engine, field, 9_000);
            }
            engine.commit(1).unwrap();
        }
        expire(&mut source, b"a", 5_000);
        expire(&mut source, b"b", 6_000);
        source.commit(2).unwrap();
        let mut frozen = source.freeze().unwrap();
        copy.begin_copy().unwrap();
        while let Some(chunk) = frozen.next().unwrap() {
            copy.copy(&chunk).unwrap();
        }
        copy.end_copy().unwrap();
        for engine in [&mut source, &mut copy] {
            assert!(engine.set_field_expiry(at(b"h"), b"a", None, NOW).unwrap());
            assert_eq!(engine.next_field_expiry(), Some(UnixMs(6_000)), "{name}");
        }
    }
}

#[test]
fn a_frozen_copy_does_not_see_later_writes() {
    for (name, open) in OPEN {
        let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut source = open(from.path()).unwrap();
        for n in 0..3_000 {
            let key = format!("key:{n}");
            source.put_object(at(key.as_bytes()), Object::String(vec![b'v'; 500]), None).unwrap();
        }
        source.commit(3).unwrap();
        let expected = digest_engine(&source, Db(0), NOW).unwrap();
        let mut frozen = source.freeze().unwrap();
        for n in 0..3_000 {
            source.remove(at(format!("key:{n}").as_bytes()), NOW).unwrap();
        }
        source.commit(4).unwrap();
        sync(&mut source);
        let mut copy = open(to.path()).unwrap();
        copy.begin_copy().unwrap();
        while let Some(chunk) = frozen.next().unwrap() {
            copy.copy(&chunk).unwrap();
        }
        copy.end_copy().unwrap();
        assert_eq!(digest_engine(&copy, Db(0), NOW).unwrap(), expected, "{name}");
        assert_eq!((copy.applied(), copy.len(Db(0))), (Some(3), 3_000), "{name}");
    }
}

#[test]
fn collections_with_long_names_are_what_they_are() {
    let name = vec![b'n'; 70_000];
    for (engine_name, _) in OPEN {
        let dir = tempfile::tempdir().unwrap();
        let (mut engine, _) = open_watched(engine_name, dir.path());
        engine.set_add(at(&name), &[b"a", b"b"], NOW).unwrap();
        engine.commit(1).unwrap();
        sync(&mut engine);
        for _ in 0..2 {
            assert_eq!(engine.meta(at(&name), NOW).unwrap().map(|meta| meta.kind), Some(Kind::Set), "{engine_name}");
            assert!(engine.members(at(&name), NOW).unwrap().is_some(), "{engine_name}");
        }
        assert_eq!(engine.set_add(at(&name), &[b"b", b"c"], NOW).unwrap(), 1, "{engine_name}");
    }
}

#[test]
fn expiries_of_many_fields_are_changed_one_by_one() {
    for (name, _) in OPEN {
        let dir = tempfile::tempdir().unwrap();
        let (mut engine, watch) = open_watched(name, dir.path());
        let fields: Vec<String> = (0..3_000).map(|n| format!("field:{n:04}")).collect();
        let pairs: Vec<(&[u8], &[u8])> = fields.iter().map(|field| (field.as_bytes(), &b"v"[..])).collect();
        engine.hash_set(at(b"h"), &pairs, NOW).unwrap();
        let expire = |engine: &mut RowEngine, time: i64| {
            for field in &fields {
                assert!(engine.set_field_expiry(at(b"h"), field.as_bytes(), Some(UnixMs(time)), NOW).unwrap());
            }
        };
        expire(&mut engine, 50_000);
        engine.commit(1).unwrap();
        sync(&mut engine);
        watch.take();
        expire(&mut engine, 60_000);
        let (read, _) = watch.take();
        assert!(read < 20 * fields.len(), "{name}: {read} rows read for {} fields", fields.len());
        expire(&mut engine, 40_000);
        assert_eq!(engine.next_field_expiry(), Some(UnixMs(40_000)), "{name}");
        engine.set_field_expiry(at(b"h"), b"field:0007", Some(UnixMs(30_000)), NOW).unwrap();
        assert_eq!(engine.next_field_expiry(), Some(UnixMs(30_000)), "{name}");
        engine.set_field_expiry(at(b"h"), b"field:0007", None, NOW).unwrap();
        assert_eq!(engine.next_field_expiry(), Some(UnixMs(40_000)), "{name}");
    }
}

#[test]
fn a_collection_is_renamed_without_its_elements() {
    for (name, _) in OPEN {
        let dir = tempfile::tempdir().unwrap();
        let (mut engine, watch) = open_watched(name, dir.path());
        let members: Vec<String> = (0..10_000).map(|n| format!("member:{n}")).collect();
        let members: Vec<&[u8]> = members.iter().map(String::as_bytes).collect();
        engine.set_add(at(b"old"), &members, NOW).unwrap();
        engine.set_add(at(b"in the way"), &members[..100], NOW).unwrap();
        engine.set_expiry(at(b"old"), Some(UnixMs(5_000)), NOW).unwrap();
        engine.commit(1).unwrap();
        sync(&mut engine);
        watch.take();
        assert!(engine.transfer(at(b"old"), at(b"in the way"), true, NOW).unwrap());
        let (read, _) = watch.take();
        assert!(read < 10 && engine.overlay.len() < 12, "{name}: {read} rows read, {} written", engine.overlay.len());
        assert!(engine.meta(at(b"old"), NOW).unwrap().is_none());
        assert!(engine.transfer(at(b"in the way"), at(b"in the way"), true, NOW).unwrap());
        for index in 2..20 {
            engine.commit(index).unwrap();
            while engine.sweep(1_000).unwrap() > 0 {}
        }
        sync(&mut engine);
        assert_eq!(rows_tagged(&engine, b'E'), 10_000, "{name}: what was in the way is swept, and nothing else");
        let moved = engine.object(at(b"in the way"), NOW).unwrap().expect("it is there");
        assert!(matches!(moved, (Object::Set(members), Some(UnixMs(5_000))) if members.len() == 10_000), "{name}");
        assert_eq!(engine.expire_due(UnixMs(6_000), 10, &mut |_, _| ()).unwrap(), 1, "{name}");
    }
}

#[test]
fn a_full_disk_loses_nothing_and_the_next_commit_tries_again() {
    for (name, open) in OPEN {
        let dir = tempfile::tempdir().unwrap();
        let (mut engine, watch) = open_watched(name, dir.path());
        watch.full.store(true, Ordering::Relaxed);
        engine.flush.rows = 10;
        for index in 1..=5 {
            for n in 0..10 {
                engine.set_string(at(format!("{index}:{n}").as_bytes()), b"v", Expiry::Clear, NOW).unwrap();
            }
            assert!(engine.commit(index).is_err(), "{name}");
            assert_eq!(engine.len(Db(0)), index * 10);
            assert!(engine.string(at(b"1:0"), NOW).unwrap().is_some());
        }
        assert!(engine.prepare_sync().is_err());
        watch.full.store(false, Ordering::Relaxed);
        engine.commit(6).unwrap();
        drop(engine);
        let engine = open(dir.path()).unwrap();
        assert_eq!((engine.applied(), engine.len(Db(0))), (Some(6), 50), "{name}");
    }
}

/// Returns how many tombstones RocksDB skips while `work` runs.
fn tombstones_met(work: impl FnOnce()) -> u64 {
    use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
    set_perf_stats(PerfStatsLevel::EnableCount);
    let mut counts = PerfContext::default();
    counts.reset();
    work();
    counts.metric(PerfMetric::InternalDeleteSkippedCount)
}

#[test]
fn a_set_or_hash_that_serves_as_a_queue_does_not_meet_what_it_lost() {
    let dir = tempfile::tempdir().unwrap();
    let mut engine = RowEngine::open_lsm(dir.path()).unwrap();
    let name = |n: u32| format!("member:{n}").into_bytes();
    for n in 0..10_000 {
        engine.set_add(at(b"set"), &[&name(n)], NOW).unwrap();
        engine.hash_set(at(b"hash"), &[(&name(n), b"value")], NOW).unwrap();
        if n >= 5 {
            assert_eq!(engine.set_remove(at(b"set"), &[&name(n - 5)], NOW).unwrap(), 1);
            assert_eq!(engine.hash_remove(at(b"hash"), &[&name(n - 5)], NOW).unwrap(), 1);
        }
        engine.commit(u64::from(n) + 1).unwrap();
    }
    for key in [&b"set"[..], b"hash"] {
        let mut names = Vec::new();
        let met = tombstones_met(|| match engine.object(at(key), NOW).unwrap().unwrap().0 {
            Object::Set(members) => names = members,
            Object::Hash(pairs) => names = pairs.into_iter().map(|(field, _)| field).collect(),
            other => panic!("{other:?}"),
        });
        names.sort_unstable();
        assert_eq!(names, (9_995..10_000).map(name).collect::<Vec<_>>());
        assert!(met <= 1_000, "five elements are read past {met} tombstones");
    }
}

#[test]
fn a_field_whose_expiry_is_put_off_does_not_meet_the_old_ones() {
    let dir = tempfile::tempdir().unwrap();
    let mut engine = RowEngine::open_lsm(dir.path()).unwrap();
    engine.hash_set(at(b"hash"), &[(b"field", b"value"), (b"other", b"value")], NOW).unwrap();
    let put_off = |engine: &mut RowEngine, n: i64| {
        engine.set_field_expiry(at(b"hash"), b"other", Some(UnixMs(1_000_000)), NOW).unwrap();
        assert!(engine.set_field_expiry(at(b"hash"), b"field", Some(UnixMs(2_000 + n)), NOW).unwrap());
        engine.commit(n.unsigned_abs()).unwrap();
    };
    (1..5_000).for_each(|n| put_off(&mut engine, n));
    let met = tombstones_met(|| put_off(&mut engine, 5_000));
    assert!(met <= 1_000, "an expiry is set past {met} tombstones");
    assert_eq!(engine.next_field_expiry(), Some(UnixMs(7_000)));
}

#[test]
fn what_is_deleted_newest_first_does_not_meet_what_was_deleted_before() {
    let dir = tempfile::tempdir().unwrap();
    let mut engine = RowEngine::open_lsm(dir.path()).unwrap();
    let key = |n: u64| format!("hash:{n}").into_bytes();
    for n in 0..5_000 {
        engine.hash_set(at(&key(n)), &[(b"field", b"value")], NOW).unwrap();
        engine.commit(n + 1).unwrap();
    }
    let met = tombstones_met(|| {
        for n in (0..5_000).rev() {
            assert!(engine.remove(at(&key(n)), NOW).unwrap());
            engine.commit(10_001 - n).unwrap();
        }
    });
    assert!(!engine.has_garbage());
    assert!(met <= 100_000, "5,000 hashes are deleted past {met} tombstones");
}

#[test]
fn an_expiry_before_all_others_brings_no_old_ones_back() {
    let dir = tempfile::tempdir().unwrap();
    let mut engine = RowEngine::open_lsm(dir.path()).unwrap();
    let far = |n: i64| Expiry::At(UnixMs(1_000_000 + n));
    for n in 0..5_000 {
        engine.set_string(at(b"renewed"), b"v", far(n), NOW).unwrap();
        engine.commit(n.unsigned_abs() + 1).unwrap();
    }
    assert_eq!(engine.next_expiry(), Some(UnixMs(1_004_999)));
    let met = tombstones_met(|| {
        for n in 0..100 {
            engine.set_string(at(b"lock"), b"v", Expiry::At(UnixMs(2_000)), NOW).unwrap();
            assert_eq!(engine.next_expiry(), Some(UnixMs(2_000)));
            assert!(engine.remove(at(b"lock"), NOW).unwrap());
            assert_eq!(engine.next_expiry(), Some(UnixMs(1_004_999)));
            engine.commit(6_000 + n).unwrap();
        }
    });
    assert!(met <= 10_000, "the next expiry is found past {met} tombstones");
    engine.set_string(at(b"lock"), b"v", Expiry::At(UnixMs(2_000)), NOW).unwrap();
    let mut gone = Vec::new();
    assert_eq!(engine.expire_due(UnixMs(3_000), 10, &mut |_, key| gone.push(key.to_vec())).unwrap(), 1);
    assert_eq!(gone, [b"lock"]);
}

#[test]
fn what_expires_at_one_moment_is_swept_without_meeting_what_is_gone() {
    const COUNT: u64 = 10_000;
    let dir = tempfile::tempdir().unwrap();
    let mut engine = RowEngine::open_lsm(dir.path()).unwrap();
    let (then, now) = (Some(UnixMs(2_000)), UnixMs(3_000));
    for n in 0..COUNT {
        let name = n.to_string().into_bytes();
        engine.set_string(at(&[b"key:", &name[..]].concat()), b"v", Expiry::At(UnixMs(2_000)), NOW).unwrap();
        for hash in [b"one".to_vec(), [b"hash:", &name[..]].concat()] {
            engine.hash_set(at(&hash), &[(&name, b"v"), (b"stays", b"v")], NOW).unwrap();
            engine.set_field_expiry(at(&hash), &name, then, NOW).unwrap();
        }
    }
    engine.commit(1).unwrap();
    let (mut keys, mut fields, mut index) = (0, 0, 1);
    let met = tombstones_met(|| {
        loop {
            let swept = engine.expire_due(now, 100, &mut |_, _| keys += 1).unwrap()
                + engine.expire_fields_due(now, 100, &mut |_, _, _| fields += 1).unwrap();
            index += 1;
            engine.commit(index).unwrap();
            // Search for the earliest expiries too, as a shard does through `has_due`.
            let _ = (engine.next_expiry(), engine.next_field_expiry());
            if swept == 0 {
                break;
            }
        }
    });
    assert_eq!((keys, fields), (COUNT, 2 * COUNT));
    assert!(met <= 20 * COUNT, "{keys} keys and {fields} fields are swept past {met} tombstones");
}

#[test]
fn a_long_value_is_not_read_to_see_that_it_is_there() {
    for (name, _) in OPEN {
        let dir = tempfile::tempdir().unwrap();
        let (mut engine, watch) = open_watched(name, dir.path());
        let long = vec![b'v'; 100_000];
        engine.set_string(at(b"string"), &long, Expiry::Clear, NOW).unwrap();
        engine.hash_set(at(b"hash"), &[(b"field", &long)], NOW).unwrap();
        engine.commit(1).unwrap();
        sync(&mut engine);
        watch.take();
        for _ in 0..100 {
            assert_eq!(engine.meta(at(b"string"), NOW).unwrap().unwrap().kind, Kind::String);
            assert!(matches!(engine.hash(at(b"string"), NOW), Err(StorageError::WrongType)));
            assert!(matches!(engine.members(at(b"string"), NOW), Err(StorageError::WrongType)));
        }
        assert_eq!(watch.take().0, 1, "{name}");
        let hash = engine.hash(at(b"hash"), NOW).unwrap().unwrap();
        (0..100).for_each(|_| assert_eq!(hash.field_expiry(b"field").unwrap(), Some(None)));
        drop(hash);
        assert_eq!(watch.take().0, 2, "{name}: the key and the field");
        // Changes invalidate the cached facts, both before and after they reach the files.
        engine.remove(at(b"string"), NOW).unwrap();
        engine.hash_remove(at(b"hash"), &[b"field"], NOW).unwrap();
        engine.hash_set(at(b"hash"), &[(b"other", b"value")], NOW).unwrap();
        for _ in 0..2 {
            assert!(engine.meta(at(b"string"), NOW).unwrap().is_none(), "{name}");
            assert!(engine.hash(at(b"string"), NOW).unwrap().is_none(), "{name}");
            let hash = engine.hash(at(b"hash"), NOW).unwrap().unwrap();
            assert_eq!((hash.field_expiry(b"field").unwrap(), hash.len()), (None, 1), "{name}");
            drop(hash);
            engine.commit(2).unwrap();
            sync(&mut engine);
        }
    }
}

#[test]
fn a_destroyed_group_costs_an_lsm_tree_little() {
    fn edit(engine: &mut RowEngine, index: u64, edit: &mut EditStream<'_>) {
        engine.edit_stream(at(b"stream"), NOW, true, edit).unwrap();
        engine.commit(index).unwrap();
        sync(engine);
    }
    for (name, _) in OPEN {
        let dir = tempfile::tempdir().unwrap();
        let (mut engine, watch) = open_watched(name, dir.path());
        edit(&mut engine, 1, &mut |stream| {
            let group = stream.create_group(b"group", StreamId::MIN, None)?;
            let consumer = stream.create_consumer(group, b"consumer", NOW)?;
            for ms in 1..=5_000 {
                stream.put_pending(group, StreamId { ms, seq: 0 }, Pending::delivered(consumer, NOW, 1))?;
            }
            Ok(true)
        });
        watch.take();
        edit(&mut engine, 2, &mut |stream| {
            let (group, _) = stream.group(b"group")?.expect("it was made");
            stream.destroy_group(group, b"group")?;
            Ok(true)
        });
        while engine.sweep(500).unwrap() > 0 {}
        sync(&mut engine);
        let (read, written) = watch.take();
        assert!(name != "lsm" || read + written < 500, "{read} rows read and {written} written");
        assert_eq!((rows_tagged(&engine, b'E'), rows_tagged(&engine, b'G')), (0, 0), "{name}");
    }
}

#[test]
fn one_large_entry_on_a_full_disk_stops_nothing() {
    for (name, _) in OPEN {
        let dir = tempfile::tempdir().unwrap();
        let (mut engine, watch) = open_watched(name, dir.path());
        watch.full.store(true, Ordering::Relaxed);
        engine.flush.bytes = 1_000;
        engine.flush.backlog_bytes = 10_000;
        let mut commit = |index: u64, bytes: usize| {
            engine.set_string(at(&index.to_be_bytes()), &vec![b'v'; bytes], Expiry::Clear, NOW).unwrap();
            engine.commit(index).unwrap_err().is_storage_full()
        };
        // Entries that were in flight when the disk filled up may have any size.
        assert!(commit(1, 1_000_000) && commit(2, 500_000) && commit(1 + ENTRIES_UNDER_WAY_MAX, 100_000), "{name}");
        // Later entries are limited by `backlog_bytes`.
        assert!(commit(100, 5_000) && !commit(101, 10_000), "{name}");
        watch.full.store(false, Ordering::Relaxed);
        engine.retry().unwrap();
        watch.full.store(true, Ordering::Relaxed);
        engine.set_string(at(b"later"), &vec![b'v'; 1_000_000], Expiry::Clear, NOW).unwrap();
        engine.retry().unwrap();
        assert!(engine.commit(102).unwrap_err().is_storage_full(), "{name}: the count restarts");
    }
}

#[test]
fn usage_counts_files_and_memory() {
    for (name, open) in OPEN {
        let dir = tempfile::tempdir().unwrap();
        let mut engine = open(dir.path()).unwrap();
        for n in 0..2_000_u64 {
            // The values are incompressible.
            let value: Vec<u8> =
                (0..100).flat_map(|i| format::name_hash(&(n * 100 + i).to_be_bytes()).to_be_bytes()).collect();
            engine.set_string(at(format!("key:{n}").as_bytes()), &value, Expiry::Clear, NOW).unwrap();
        }
        assert!(engine.usage().memory_bytes > 800_000, "{name}");
        engine.commit(1).unwrap();
        sync(&mut engine);
        assert!(engine.usage().disk_bytes > 800_000, "{name}: {:?}", engine.usage());
    }
}

#[test]
fn replaying_a_log_gives_the_same_rows() {
    for (name, open) in OPEN {
        let rows_of = || {
            let dir = tempfile::tempdir().unwrap();
            let mut engine = open(dir.path()).unwrap();
            for index in 1..100_u64 {
                let (key, field) = (format!("k{}", index % 7), format!("f{}", index % 11));
                engine.hash_set(at(key.as_bytes()), &[(field.as_bytes(), b"v")], NOW).unwrap();
                if index % 5 == 0 {
                    engine.remove(at(key.as_bytes()), NOW).unwrap();
                }
                engine.commit(index).unwrap();
            }
            sync(&mut engine);
            let mut rows = Vec::new();
            engine
                .reads()
                .walk(&RowRange { start: vec![0], end: vec![0xff] }, &mut |row, value| {
                    rows.push((row.to_vec(), value.to_vec()));
                    Ok(true)
                })
                .unwrap();
            rows
        };
        assert_eq!(rows_of(), rows_of(), "{name}");
    }
}

/// Compares sample rows byte by byte with format version 2. The format is stored on disk, so a change needs a new
/// version, and the old one must stay readable. `KEEP_FIXTURE=1` overwrites the `rows-v2` fixtures.
#[test]
fn the_rows_are_those_of_the_fixture() {
    for (name, open) in OPEN {
        let dir = tempfile::tempdir().unwrap();
        let mut engine = open(dir.path()).unwrap();
        engine.set_string(at(b"string"), b"value", Expiry::Clear, NOW).unwrap();
        engine.set_string(at(b"integer"), b"-42", Expiry::At(UnixMs(5_000)), NOW).unwrap();
        engine.edit_string(at(b"edited"), NOW, &mut |value| value.extend_from_slice(b"bytes")).unwrap();
        engine.set_string(Address::new(Db(3), &[b'k'; 401]), b"long", Expiry::At(UnixMs(-1)), UnixMs(-2)).unwrap();
        engine.hash_set(at(b"small"), &[(b"field", b"1"), (b"other", b"2")], NOW).unwrap();
        engine.hash_set(at(b"big"), &[(b"field", &[b'v'; 65]), (&[b'f'; 401], b"2")], NOW).unwrap();
        engine.commit(1).unwrap();
        sync(&mut engine);
        // Garbage that has not been swept yet.
        engine.hash_set(at(b"dead"), &[(b"a", b"1"), (b"b", b"2")], NOW).unwrap();
        engine.remove(at(b"dead"), NOW).unwrap();
        engine.set_string(Address::new(Db(4), b"emptied"), b"", Expiry::Clear, NOW).unwrap();
        engine.flush_db(Db(4)).unwrap();
        engine.committed = 2;
        engine.entry_open = false;
        sync(&mut engine);
        let mut text = format!("format {}\n", format::FORMAT_VERSION);
        engine
            .reads()
            .walk(&RowRange { start: vec![0], end: vec![0xff] }, &mut |row, value| {
                text += &format!("{}\n    {}\n", row.escape_ascii(), value.escape_ascii());
                Ok(true)
            })
            .unwrap();
        let fixture = format!("tests/fixtures/rows-v2-{name}.txt");
        if std::env::var_os("KEEP_FIXTURE").is_some() {
            std::fs::write(&fixture, &text).unwrap();
        }
        let expected = std::fs::read_to_string(fixture).unwrap();
        for (line, (found, expected)) in text.lines().zip(expected.lines()).enumerate() {
            assert_eq!(found, expected, "{name}, line {}", line + 1);
        }
        assert_eq!(text.lines().count(), expected.lines().count(), "{name}");
    }
}

/// Writes a large value of each core type, and a small list and sorted set.
fn put_one_of_each(engine: &mut RowEngine) {
    let names = |count: usize| (0..count).map(|n| format!("{n}:{}", "x".repeat(n % 30)).into_bytes());
    let fields = names(150).map(|field| ExpiringField { value: field.clone(), field, expires_at: None });
    let fields = fields.enumerate().map(|(n, field)| ExpiringField {
        expires_at: (n % 3 == 0).then_some(UnixMs(NOW.0 + 10_000 + n as i64)),
        ..field
    });
    let scores = [f64::NEG_INFINITY, -0.0, 0.0, 1.5, f64::INFINITY];
    let mut members: Vec<_> = names(200).zip(scores.into_iter().cycle()).collect();
    members.sort_by(|a, b| compare((a.1, &a.0), (b.1, &b.0)));
    let objects = [
        ("string", Object::String(vec![b's'; 900])),
        ("hash", Object::Hash(names(150).map(|name| (name.clone(), name)).collect())),
        ("expiring", Object::ExpiringHash(fields.collect())),
        ("list", Object::List(names(900).collect())),
        ("set", Object::Set(names(150).collect())),
        ("numbers", Object::Set((0..600).map(|n| (n * 7).to_string().into_bytes()).collect())),
        ("zset", Object::Zset(members)),
        ("stream", Object::Stream(Box::new(sample()))),
        ("small list", Object::List(names(3).collect())),
        ("small zset", Object::Zset(vec![(b"a".to_vec(), 1.0), (b"b".to_vec(), 2.0)])),
    ];
    for (n, (key, object)) in objects.into_iter().enumerate() {
        let expires_at = (n % 2 == 1).then_some(UnixMs(NOW.0 + 5_000));
        engine.put_object(at(key.as_bytes()), object, expires_at).unwrap();
    }
    engine.commit(1).unwrap();
}

/// Rows written by an earlier build stay on disk until they are modified. `KEEP_FIXTURE=1` writes the fixture for a new
/// format version, and keeps existing ones.
#[test]
fn values_of_earlier_builds_are_read_and_changed() {
    for (name, open) in OPEN {
        let fixture = format!("tests/fixtures/values-v{}-{name}.bin", format::FORMAT_VERSION);
        let (then_dir, now_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut now = open(now_dir.path()).unwrap();
        put_one_of_each(&mut now);
        if std::env::var_os("KEEP_FIXTURE").is_some() && !Path::new(&fixture).exists() {
            let (mut frozen, mut bytes) = (now.freeze().unwrap(), Vec::new());
            while let Some(chunk) = frozen.next().unwrap() {
                bytes.extend_from_slice(&(chunk.len() as u32).to_le_bytes());
                bytes.extend_from_slice(&chunk);
            }
            std::fs::write(&fixture, bytes).unwrap();
        }
        let mut then = open(then_dir.path()).unwrap();
        then.begin_copy().unwrap();
        let bytes = std::fs::read(&fixture).unwrap();
        let mut rest = &bytes[..];
        while let Some((length, chunks)) = rest.split_first_chunk::<4>() {
            let (chunk, left) = chunks.split_at(u32::from_le_bytes(*length) as usize);
            then.copy(chunk).unwrap();
            rest = left;
        }
        then.end_copy().unwrap();
        let digest = |engine: &RowEngine| digest_engine(engine, Db(0), NOW).unwrap();
        assert_eq!(digest(&then), digest(&now), "{name}");
        for engine in [&mut then, &mut now] {
            for key in ["list", "small list"] {
                let key = at(key.as_bytes());
                engine.list_push(key, ListEnd::Head, &[b"first"], NOW).unwrap();
                engine.list_insert(key, 2, b"inserted", NOW).unwrap();
                engine.list_remove(key, &[3..4], NOW).unwrap();
            }
            engine.set_remove(at(b"set"), &[b"0:", b"5:xxxxx"], NOW).unwrap();
            for key in ["zset", "small zset"] {
                let members: [(&[u8], f64); 2] = [(b"new", 0.5), (b"0:", 7.0)];
                engine.zset_add(at(key.as_bytes()), &members, ScoreRule::default(), NOW).unwrap();
            }
            engine.hash_set(at(b"hash"), &[(b"0:", b"changed"), (b"new", b"value")], NOW).unwrap();
            engine.set_field_expiry(at(b"expiring"), b"0:", None, NOW).unwrap();
            engine.commit(2).unwrap();
        }
        assert_eq!(digest(&then), digest(&now), "{name}, changed");
    }
}

#[test]
fn reads_run_side_by_side_and_beside_a_sync() {
    for (name, open) in OPEN {
        let dir = tempfile::tempdir().unwrap();
        let mut engine = open(dir.path()).unwrap();
        for round in 1..=5_u64 {
            for n in 0..5_000 {
                let (key, value) = (format!("key:{n}"), format!("value:{round}"));
                engine.set_string(at(key.as_bytes()), value.as_bytes(), Expiry::At(UnixMs(5_000)), NOW).unwrap();
            }
            engine.commit(round).unwrap();
            let job = engine.prepare_sync().unwrap().unwrap();
            let engine = &engine;
            std::thread::scope(|scope| {
                scope.spawn(|| job().unwrap());
                for _ in 0..4 {
                    scope.spawn(|| {
                        let mut seen = 0;
                        let expected = format!("value:{round}").into_bytes();
                        let mut visit = |key: &[u8], _| {
                            let value = engine.string(at(key), NOW).unwrap().unwrap();
                            assert_eq!(value.into_bytes(), expected, "{name}");
                            assert_eq!(engine.next_expiry(), Some(UnixMs(5_000)));
                            seen += 1;
                            true
                        };
                        engine.scan(Db(0), ScanCursor::START, usize::MAX, NOW, &mut visit).unwrap();
                        assert_eq!(seen, 5_000);
                    });
                }
            });
        }
    }
}

/// Entries that arrive during a sync are not durable in the log yet, so that sync must not flush them.
#[test]
fn a_sync_writes_out_nothing_that_the_log_may_lack() {
    type Shared = Mutex<Option<RowEngine>>;
    fn write_next(engine: &mut RowEngine, logged: &AtomicU64) {
        let entry = logged.fetch_add(1, Ordering::Relaxed) + 1;
        engine.set_string(at(&entry.to_le_bytes()), b"v", Expiry::At(UnixMs(5_000)), NOW).unwrap();
        engine.commit(entry).unwrap();
    }
    for (name, open) in [("lsm", RowEngine::open_lsm_with as fn(&Path, &_) -> _), ("btree", RowEngine::open_btree_with)]
    {
        let dir = tempfile::tempdir().unwrap();
        let (live, copy) = (dir.path().join("live"), dir.path().join("copy"));
        let (logged, durable) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
        let shared = Arc::new_cyclic(|shared: &Weak<Shared>| {
            let (shared, logged, durable) = (shared.clone(), Arc::clone(&logged), Arc::clone(&durable));
            let log = LogSync::new(move || {
                durable.store(logged.load(Ordering::Relaxed), Ordering::Relaxed);
                // If the engine is unlocked, simulate a write that arrives during the log sync.
                let shared = shared.upgrade();
                if let Some(mut engine) = shared.as_ref().and_then(|shared| shared.try_lock()) {
                    write_next(engine.as_mut().unwrap(), &logged);
                }
                Ok(())
            });
            Mutex::new(Some(open(&live, &RowOptions { overlay_rows: Some(1), log, ..RowOptions::default() }).unwrap()))
        });
        let job = {
            let mut engine = shared.lock();
            let engine = engine.as_mut().unwrap();
            write_next(engine, &logged);
            engine.prepare_sync().unwrap().unwrap()
        };
        if name == "lsm" {
            write_next(shared.lock().as_mut().unwrap(), &logged);
        }
        job().unwrap();
        std::fs::create_dir(&copy).unwrap();
        for file in std::fs::read_dir(&live).unwrap().map(Result::unwrap) {
            std::fs::copy(file.path(), copy.join(file.file_name())).unwrap();
        }
        let reached = open(&copy, &RowOptions::default()).unwrap().applied().unwrap();
        assert!(reached >= 1, "{name}: the sync did nothing");
        assert!(
            reached <= durable.load(Ordering::Relaxed),
            "{name}: entry {reached} is in the files, and not in the log"
        );
        // Dropping the engine syncs the log too, and that callback must find the engine locked.
        let mut engine = shared.lock();
        *engine = None;
    }
}

#[test]
fn half_an_entry_never_reaches_the_files() {
    for (name, open) in OPEN {
        let dir = tempfile::tempdir().unwrap();
        let mut engine = open(dir.path()).unwrap();
        for n in 0..5_000 {
            engine.set_string(at(format!("key:{n}").as_bytes()), b"v", Expiry::Clear, NOW).unwrap();
        }
        // The entry never commits, and the ticker then retries failed writes.
        engine.retry().unwrap();
        drop(engine);
        assert_eq!(open(dir.path()).unwrap().len(Db(0)), 0, "{name}");
    }
}

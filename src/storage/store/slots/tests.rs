//! Tests of hiding, imaging, loading and clearing slots, on every engine.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use tempfile::TempDir;

use super::super::slot_image::{seal, unseal};
use super::super::{SlotImage, Store};
use crate::storage::digest::{digest_slots, digest_store};
use crate::storage::engines::snapshot;
use crate::storage::rows::RowOptions;
use crate::storage::streams::Pending;
use crate::storage::{
    Address, EncodingSettings, Engine, EngineKind, Expiry, KeyspaceRules, Object, ScanCursor, StorageError,
};
use crate::types::eviction::Order;
use crate::types::rng::Rng;
use crate::types::slot::slot_of;
use crate::types::{Db, SLOT_COUNT, Slot, SlotSet, StreamId, UnixMs};

/// The time of writes, before anything expires.
const EARLY: UnixMs = UnixMs(1000);
/// The expiry of some keys and fields.
const SOON: UnixMs = UnixMs(2000);
const LATE: UnixMs = UnixMs(3000);
const DATABASES: [Db; 2] = [Db(0), Db(3)];

/// A store with one engine, and its last log index.
struct Replica {
    store: Store,
    kind: EngineKind,
    index: u64,
    directory: TempDir,
}

impl Replica {
    fn new(kind: EngineKind) -> Self {
        Self::open(kind, 0, tempfile::tempdir().unwrap())
    }

    fn open(kind: EngineKind, index: u64, directory: TempDir) -> Self {
        let rules = Arc::new(KeyspaceRules::new(kind, Vec::new()));
        let options = RowOptions { overlay_rows: Some(40), ..RowOptions::default() };
        let store = Store::open(directory.path(), rules, &EncodingSettings::default(), &options).unwrap();
        Self { store, kind, index, directory }
    }

    /// Takes a snapshot and restarts the replica from it.
    fn restarted(mut self) -> Self {
        let chunks = snapshot(self.store.hash_engine_mut());
        if let Some(sync) = self.engine().prepare_sync().unwrap() {
            sync().unwrap();
        }
        let (owned, hidden) = (self.store.owned().clone(), self.store.hidden().clone());
        drop(self.store);
        let mut restarted = Self::open(self.kind, self.index, self.directory);
        restarted.store.set_slots(owned, hidden, false);
        chunks.iter().for_each(|chunk| restarted.store.hash_engine_mut().load_chunk(chunk).unwrap());
        restarted
    }

    fn engine(&mut self) -> &mut dyn Engine {
        self.store.engine_of_kind_mut(self.kind).unwrap()
    }

    fn entry<T>(&mut self, apply: impl FnOnce(&mut Store) -> T) -> T {
        self.index += 1;
        self.store.begin_entry(self.index, 1);
        let result = apply(&mut self.store);
        self.store.commit(self.index).unwrap();
        result
    }

    fn write<T>(&mut self, write: impl FnOnce(&mut dyn Engine) -> T) -> T {
        self.entry(|store| write(store.engine_mut(Db(0), b"")))
    }

    fn hide(&mut self, slots: &SlotSet) {
        self.store.set_slots(SlotSet::all().difference(slots), slots.clone(), false);
    }

    fn next_chunk(&self, image: &mut SlotImage) -> Option<Vec<u8>> {
        image.next(&|read| read(&self.store)).unwrap()
    }

    fn chunks(&mut self, slots: &SlotSet) -> Vec<Vec<u8>> {
        let mut image = self.store.slot_image(slots).unwrap();
        std::iter::from_fn(|| self.next_chunk(&mut image)).collect()
    }

    fn load(&mut self, slots: &SlotSet, chunk: &[u8]) {
        self.entry(|store| store.load_slots(slots, chunk)).unwrap();
    }

    fn assert_no_rows(&mut self) {
        assert!(!self.store.has_keys_in(&SlotSet::all()).unwrap());
        if let Some(engine) = self.store.row_engine_mut(self.kind as u8) {
            while engine.sweep(1000).unwrap() > 0 {}
            // Pending range deletions are applied with the next write to the files.
            engine.prepare_sync().unwrap();
            for tag in *b"KSENGXY" {
                assert_eq!(engine.rows_tagged(tag), 0, "rows with tag {}", char::from(tag));
            }
        }
    }
}

/// Returns scattered slots, including the first, the last, and the slot of the tag `{t}`.
fn some_slots() -> SlotSet {
    let is_wanted = |slot: &u16| slot % 1000 < 500;
    (0..SLOT_COUNT).filter(is_wanted).map(Slot).chain([slot_of(b"t")]).collect()
}

fn names(count: usize, bytes: usize) -> Vec<Vec<u8>> {
    (0..count).map(|number| format!("{number:x>bytes$}").into_bytes()).collect()
}

/// Writes a value of each core type, with `count` elements of `bytes` bytes. Returns the keys.
fn write_values(engine: &mut dyn Engine, db: Db, prefix: &str, count: usize, bytes: usize) -> Vec<Vec<u8>> {
    let kinds = ["string", "edited", "number", "hash", "expiring", "list", "set", "zset", "stream"];
    let keys = kinds.map(|kind| format!("{prefix}{kind}").into_bytes());
    let [string, edited, number, hash, expiring, list, set, zset, stream] =
        keys.each_ref().map(|key| Address::new(db, key));
    let names = names(count, bytes);
    let pairs: Vec<_> = names.iter().map(|name| (name.clone(), b"v".to_vec())).collect();
    engine.set_string(string, &names.concat(), Expiry::At(SOON), EARLY).unwrap();
    engine.edit_string(edited, EARLY, &mut |bytes| bytes.push(b'1')).unwrap();
    engine.set_string(number, b"12", Expiry::Clear, EARLY).unwrap();
    engine.put_object(hash, Object::Hash(pairs.clone()), Some(LATE)).unwrap();
    engine.put_object(expiring, Object::Hash(pairs), None).unwrap();
    for name in names.iter().step_by(2).take(20) {
        engine.set_field_expiry(expiring, name, Some(SOON), EARLY).unwrap();
    }
    engine.put_object(list, Object::List(names.clone()), None).unwrap();
    engine.put_object(set, Object::Set(names.clone()), None).unwrap();
    engine.set_remove(set, &[&names[0]], EARLY).unwrap();
    engine.put_object(zset, Object::Zset(names.iter().cloned().zip((0..).map(f64::from)).collect()), None).unwrap();
    let id = |ms| StreamId { ms, seq: 0 };
    engine
        .edit_stream(stream, EARLY, true, &mut |stream| {
            (1..).zip(&names).try_for_each(|(ms, name)| stream.append(id(ms), &[b"f", name]))?;
            for name in [b"a", b"b"] {
                let group = stream.create_group(name, id(1), Some(1))?;
                let consumer = stream.create_consumer(group, b"c", EARLY)?;
                stream.put_pending(group, id(1), Pending::delivered(consumer, EARLY, 1))?;
            }
            Ok(true)
        })
        .unwrap();
    keys.into()
}

/// Writes small values to many slots of two databases, some with long names.
fn write_small(replica: &mut Replica) -> Vec<(Db, Vec<u8>)> {
    let mut keys = Vec::new();
    for (number, db) in (0..12).zip(DATABASES.into_iter().cycle()) {
        let (prefix, bytes) = if number < 2 { ("long".repeat(120), 450) } else { (number.to_string(), 2) };
        let written = replica.write(|engine| write_values(engine, db, &prefix, 3, bytes));
        keys.extend(written.into_iter().map(|key| (db, key)));
    }
    keys
}

/// Writes values, most of which span several chunks, in the slot of `{t}`.
fn write_large(replica: &mut Replica) -> Vec<(Db, Vec<u8>)> {
    let keys = replica.write(|engine| write_values(engine, Db(0), "{t}", 1000, 600));
    keys.into_iter().map(|key| (Db(0), key)).collect()
}

/// Returns a key's observable state, including the order of its elements and some random members.
fn observable_state(replica: &mut Replica, (db, key): &(Db, Vec<u8>)) -> impl PartialEq + use<> {
    let (engine, at) = (replica.engine(), Address::new(*db, key));
    let mut drawn = Vec::new();
    if let Ok(Some(set)) = engine.members(at, EARLY) {
        let mut rng = Rng::new(7);
        (0..5).for_each(|_| set.random(&mut rng, &mut |member| drawn.push(member.to_vec())).unwrap());
    }
    (engine.object(at, EARLY).unwrap(), engine.encoding(at, EARLY).unwrap(), drawn)
}

/// Removes the expired keys and fields, one of each per log entry. Returns them in the order of removal.
fn sweep(replica: &mut Replica, now: UnixMs) -> Vec<(Db, Vec<u8>, Vec<u8>)> {
    let mut gone = Vec::new();
    while replica.store.has_due(now) {
        let count = replica.write(|engine| {
            let keys = engine.expire_due(now, 1, &mut |db, key| gone.push((db, key.to_vec(), Vec::new())));
            let fields =
                engine.expire_fields_due(now, 1, &mut |db, key, it| gone.push((db, key.to_vec(), it.to_vec())));
            keys.unwrap() + fields.unwrap()
        });
        assert!(count > 0, "a sweep finds what is due");
    }
    gone
}

#[test]
fn an_image_beside_writes_gives_the_values_of_its_moment() {
    for kind in EngineKind::ALL {
        let (slots, mut source, mut target) = (some_slots(), Replica::new(kind), Replica::new(kind));
        let mut keys = write_small(&mut source);
        keys.extend(write_large(&mut source));
        keys.retain(|(_, key)| slots.contains(slot_of(key)));
        source = source.restarted();
        let digest = digest_slots(&source.store, &slots, EARLY).unwrap();
        let looks: Vec<_> = keys.iter().map(|key| observable_state(&mut source, key)).collect();
        // Give the target its own collections, whose version numbers in a row engine collide with the source's.
        let own = target.write(|engine| write_values(engine, Db(0), "{h}", 3, 2));
        assert!(!slots.contains(slot_of(&own[0])));
        let own_digest = digest_store(&target.store, EARLY).unwrap();
        target.hide(&slots);

        let mut image = source.store.slot_image(&slots).unwrap();
        let mut chunks = 0;
        source.write(|engine| engine.swap_db(DATABASES[0], DATABASES[1])).unwrap();
        source.write(|engine| write_values(engine, DATABASES[1], "{t}", 2, 2));
        source.write(|engine| engine.flush_db(DATABASES[0])).unwrap();
        while let Some(chunk) = source.next_chunk(&mut image) {
            target.load(&slots, &chunk);
            chunks += 1;
            source.write(|engine| write_values(engine, DATABASES[1], &format!("new{chunks}"), 2, 2));
            if chunks % 4 == 0 {
                target = target.restarted();
            }
        }
        assert!(chunks > 5, "{kind}");
        assert_eq!(digest_slots(&target.store, &slots, EARLY).unwrap(), digest, "{kind}");
        assert_eq!(digest_store(&target.store, EARLY).unwrap(), own_digest, "{kind}");
        for (key, looks) in keys.iter().zip(looks) {
            assert!(observable_state(&mut target, key) == looks, "{kind} {}", key.1.escape_ascii());
        }
        // Reading the image counted each slot's keys as of the image. `slot_usage` must also count the later writes.
        let mut walked = 0;
        let mut count = |_: &dyn Engine, _: Address<'_>| {
            walked += 1;
            Ok(())
        };
        source.store.for_each_key_in(&slots, &mut count).unwrap();
        assert_eq!(slots.iter().map(|slot| source.store.slot_usage(slot).keys).sum::<u64>(), walked, "{kind}");
        source.hide(&slots);
        assert_eq!(source.store.len(DATABASES[1]), visible_keys(&mut source, DATABASES[1]).len() as u64, "{kind}");
    }
}

#[test]
fn loaded_keys_and_fields_expire_as_at_the_source() {
    for kind in EngineKind::ALL {
        let (slots, mut source, mut target) = (SlotSet::all(), Replica::new(kind), Replica::new(kind));
        write_small(&mut source);
        source.hide(&slots);
        target.hide(&slots);
        source.chunks(&slots).iter().for_each(|chunk| target.load(&slots, chunk));
        assert!(!target.store.has_due(LATE), "{kind}");
        source.hide(&SlotSet::new());
        target.hide(&SlotSet::new());
        let gone = sweep(&mut source, LATE);
        assert_eq!((gone.len(), &gone), (12 * 3, &sweep(&mut target, LATE)), "{kind}");
    }
}

/// Returns the visible keys, and asserts that all ways of iterating agree.
fn visible_keys(replica: &mut Replica, db: Db) -> BTreeSet<Vec<u8>> {
    let engine = replica.engine();
    let (mut all, mut scanned, mut ranged) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    engine.for_each_key(db, b"", EARLY, &mut |key, _| all.insert(key.to_vec())).unwrap();
    let mut cursor = Some(ScanCursor::START);
    while let Some(from) = cursor {
        let next = engine.scan(db, from, 7, EARLY, &mut |key, _| scanned.insert(key.to_vec())).unwrap();
        cursor = (next != ScanCursor::START).then_some(next);
    }
    assert_eq!(scanned, all);
    let visit = &mut |key: &[u8], _| ranged.insert(key.to_vec());
    if engine.range(db, Bound::Unbounded, Bound::Unbounded, true, EARLY, visit).unwrap().is_some() {
        assert_eq!(ranged, all);
    }
    let mut rng = Rng::new(1);
    for _ in 0..20 {
        let drawn = engine.random_key(db, EARLY, &mut rng).unwrap();
        assert!(drawn.map_or(all.is_empty(), |key| all.contains(&key)));
    }
    all
}

#[test]
fn a_store_with_hidden_keys_looks_like_one_without_them() {
    for kind in EngineKind::ALL {
        let (slots, mut hiding, mut lacking) = (some_slots(), Replica::new(kind), Replica::new(kind));
        let keys = write_small(&mut hiding);
        write_small(&mut lacking);
        let hidden: Vec<_> = keys.iter().filter(|(_, key)| slots.contains(slot_of(key))).collect();
        assert_eq!(lacking.entry(|store| store.clear_slots(&slots, None, usize::MAX)).unwrap(), hidden.len());
        let digest = digest_slots(&hiding.store, &slots, EARLY).unwrap();
        hiding.hide(&slots);
        for _ in 0..2 {
            for db in DATABASES {
                assert_eq!(visible_keys(&mut hiding, db), visible_keys(&mut lacking, db), "{kind}");
                let counts = |engine: &dyn Engine| (engine.len(db), engine.expires(db));
                assert_eq!(counts(hiding.engine()), counts(lacking.engine()), "{kind}");
                let count = hidden.iter().filter(|(other, _)| *other == db).count() as u64;
                assert_eq!(hiding.store.keys_in_slots(db, &slots), count, "{kind}");
            }
            assert_eq!(digest_store(&hiding.store, EARLY).unwrap(), digest_store(&lacking.store, EARLY).unwrap());
            hiding = hiding.restarted();
        }
        let samples = hiding.store.hash_engine().sample(|_| true, (Order::Lru, 1), EARLY, Rng::new(1));
        assert_eq!(samples.len(), if kind == EngineKind::Hash { keys.len() - hidden.len() } else { 0 });
        for pinned in hiding.store.pin_rows().unwrap() {
            assert_eq!(pinned.len(Db(0)), lacking.store.len(Db(0)), "{kind}");
        }
        let last = UnixMs(LATE.0 + 1);
        assert_eq!(sweep(&mut hiding, last), sweep(&mut lacking, last), "{kind}");
        assert_eq!((hiding.engine().next_expiry(), hiding.engine().next_field_expiry()), (None, None), "{kind}");
        assert_eq!(digest_slots(&hiding.store, &slots, EARLY).unwrap(), digest, "{kind}");
    }
}

#[test]
fn the_visible_snapshot_lacks_hidden_slots() {
    let (slots, mut replica, mut copy) = (some_slots(), Replica::new(EngineKind::Hash), Replica::new(EngineKind::Hash));
    write_small(&mut replica);
    replica.hide(&slots);
    let snapshot = replica.store.hash_engine_mut().begin_visible_snapshot();
    let mut next = Some(Default::default());
    while let Some(cursor) = next {
        next = snapshot.serialise_slot(replica.store.hash_engine(), cursor);
    }
    snapshot.finish().for_each(|chunk| copy.store.hash_engine_mut().load_chunk(&chunk).unwrap());
    assert_eq!(digest_store(&copy.store, EARLY).unwrap(), digest_store(&replica.store, EARLY).unwrap());
}

#[test]
fn counts_and_sweeps_follow_a_model_while_slots_come_and_go() {
    for kind in EngineKind::ALL {
        let (mut replica, mut rng) = (Replica::new(kind), Rng::new(3));
        let tags = ["a", "b", "c", "d"];
        let mut model = std::collections::BTreeMap::<Vec<u8>, Option<UnixMs>>::new();
        for step in 0..1500 {
            let now = UnixMs(step * 10);
            let key = format!("{{{}}}{}", tags[rng.below(4) as usize], rng.below(20)).into_bytes();
            let at = Address::new(Db(0), &key);
            match rng.below(20) {
                0 => {
                    replica.hide(&tags.iter().filter(|_| rng.below(2) == 0).map(|it| slot_of(it.as_bytes())).collect())
                }
                1 => {
                    let limit = rng.below(12) as usize;
                    let slots = SlotSet::range(at.slot, at.slot);
                    let (removed, before) = (replica.entry(|it| it.clear_slots(&slots, None, limit)), model.len());
                    assert_eq!(removed.unwrap(), model.keys().filter(|it| slot_of(it) == at.slot).count().min(limit));
                    let engine = replica.engine();
                    model.retain(|key, _| engine.meta(Address::new(Db(0), key), UnixMs(i64::MIN)).unwrap().is_some());
                    assert!(before - model.len() <= limit);
                }
                2..=4 => {
                    let gone: BTreeSet<_> = sweep(&mut replica, now).into_iter().map(|(_, key, _)| key).collect();
                    let due = model
                        .iter()
                        .filter(|(key, at)| replica.store.owns(slot_of(key)) && at.is_some_and(|at| at < now));
                    assert_eq!(gone, due.map(|(key, _)| key.clone()).collect(), "{kind} at {step}");
                    model.retain(|key, _| !gone.contains(key));
                }
                _ => {
                    // Some expiries are earlier than those of keys that a sweep has already skipped.
                    let expires_at = (rng.below(4) > 0).then(|| UnixMs(now.0 + rng.below(600) as i64 - 200));
                    replica.write(|engine| engine.put_object(at, Object::String(key.clone()), expires_at)).unwrap();
                    model.insert(key, expires_at);
                }
            }
            if step % 400 == 399 {
                replica = replica.restarted();
            }
            if step % 7 == 0 {
                let visible = model.iter().filter(|(key, _)| replica.store.owns(slot_of(key)));
                let times: Vec<_> = visible.map(|(_, at)| *at).collect();
                let expected = (times.len() as u64, times.iter().flatten().count() as u64);
                assert_eq!(
                    (replica.engine().len(Db(0)), replica.engine().expires(Db(0))),
                    expected,
                    "{kind} at {step}"
                );
                assert_eq!(replica.store.has_due(now), times.iter().flatten().any(|&at| at < now), "{kind} at {step}");
            }
        }
    }
}

#[test]
fn clearing_is_bounded_and_leaves_no_row() {
    for kind in EngineKind::ALL {
        let (slots, mut source, mut target) = (SlotSet::all(), Replica::new(kind), Replica::new(kind));
        let keys = write_small(&mut source);
        // The rows of the destroyed group have not been swept when the image is taken.
        let stream = Address::new(keys[8].0, &keys[8].1);
        let destroyed = source.engine().edit_stream(stream, EARLY, false, &mut |stream| {
            let (group, _) = stream.group(b"a")?.unwrap();
            stream.destroy_group(group, b"a").map(|()| true)
        });
        assert!(destroyed.unwrap());
        source.chunks(&slots).iter().for_each(|chunk| target.load(&slots, chunk));
        source.entry(|_| ());
        let elements = |it: &mut Replica| it.store.row_engine_mut(kind as u8).map(|engine| engine.rows_tagged(b'E'));
        assert_eq!(elements(&mut target), elements(&mut source), "{kind}");

        target = target.restarted();
        assert_eq!(target.entry(|store| store.clear_slots(&slots, Some(DATABASES[1]), 1000)).unwrap(), keys.len() / 2);
        for left in (1..=keys.len() / 2).rev().step_by(5) {
            assert!(target.store.has_keys_in(&slots).unwrap());
            assert_eq!(target.entry(|store| store.clear_slots(&slots, None, 5)).unwrap(), left.min(5), "{kind}");
        }
        target.assert_no_rows();
        assert_eq!(slots.iter().map(|slot| target.store.slot_usage(slot).bytes).sum::<u64>(), 0);
    }
}

#[test]
fn a_sampled_slot_is_not_charged_for_slots_that_have_left() {
    for kind in [EngineKind::Lsm, EngineKind::BTree] {
        let (mut replica, slot) = (Replica::new(kind), slot_of(b"t"));
        let mut rng = Rng::new(1);
        for key in (0..40).map(|n| format!("{{t}}{n}")).chain((0..400).map(|n| format!("{{u}}{n}"))) {
            let value: Vec<u8> = (0..1000).map(|_| rng.next_u64() as u8).collect();
            let at = Address::new(Db(0), key.as_bytes());
            replica.write(|engine| engine.set_string(at, &value, Expiry::Clear, EARLY)).unwrap();
        }
        replica = replica.restarted();
        let mut others = SlotSet::all();
        others.remove(slot);
        assert_eq!(replica.entry(|store| store.clear_slots(&others, None, 1000)).unwrap(), 400);
        let bytes = replica.store.sample_slot_row_bytes(slot).unwrap();
        assert!((40_000..50_000).contains(&bytes), "{kind}: {bytes}");
    }
}

#[test]
fn a_half_loaded_value_can_be_cleared() {
    for kind in EngineKind::ALL {
        let (slots, mut source, mut target) = (some_slots(), Replica::new(kind), Replica::new(kind));
        write_large(&mut source);
        let usage = source.store.slot_usage(slot_of(b"t"));
        assert!(usage.keys == 9 && usage.bytes > 1 << 20, "{kind}: {usage:?}");
        let chunks = source.chunks(&slots);
        target.hide(&slots);
        for count in [1, chunks.len() / 2, chunks.len() - 1] {
            chunks[..count].iter().for_each(|chunk| target.load(&slots, chunk));
            target.entry(|store| store.clear_slots(&slots, None, 100)).unwrap();
            target.assert_no_rows();
        }
    }
}

#[test]
fn an_engine_that_is_ahead_of_the_log_is_left_alone() {
    for kind in [EngineKind::Lsm, EngineKind::BTree] {
        let (slots, mut source, mut target) = (some_slots(), Replica::new(kind), Replica::new(kind));
        write_small(&mut source);
        let chunks = source.chunks(&slots);
        for _ in 0..2 {
            target.index = 0;
            target.hide(&slots);
            target.entry(|store| store.clear_slots(&slots, None, 1000)).unwrap();
            chunks.iter().for_each(|chunk| target.load(&slots, chunk));
            assert_eq!(target.store.len(Db(0)), 0);
            target.hide(&SlotSet::new());
            assert_eq!(target.store.len(Db(0)), source.store.keys_in_slots(Db(0), &slots));
            target = target.restarted();
        }
    }
}

#[test]
fn rows_that_are_copied_from_another_replica_stay_hidden() {
    for kind in [EngineKind::Lsm, EngineKind::BTree] {
        let (slots, mut leader, mut follower) = (some_slots(), Replica::new(kind), Replica::new(kind));
        write_small(&mut leader);
        leader.hide(&slots);
        follower.hide(&slots);
        let (number, mut rows) = leader.store.freeze_rows().unwrap().remove(0);
        let engine = follower.store.row_engine_mut(number).unwrap();
        engine.begin_copy().unwrap();
        while let Some(chunk) = rows.next().unwrap() {
            engine.copy(&chunk).unwrap();
        }
        engine.end_copy().unwrap();
        assert_eq!(visible_keys(&mut follower, Db(0)), visible_keys(&mut leader, Db(0)));
        assert_eq!(follower.store.len(Db(0)), leader.store.len(Db(0)));
    }
}

/// With `KEEP_FIXTURE` set, this first rewrites the fixtures in the current format.
#[test]
fn chunks_of_version_1_are_loaded() {
    for kind in EngineKind::ALL {
        let (slots, mut source, mut target) = (SlotSet::all(), Replica::new(kind), Replica::new(kind));
        source.write(|engine| write_values(engine, Db(0), "", 3, 2));
        let path = format!("tests/fixtures/slots-v1-{kind}.bin");
        if std::env::var_os("KEEP_FIXTURE").is_some() {
            std::fs::write(&path, source.chunks(&slots).concat()).unwrap();
        }
        target.load(&slots, &std::fs::read(path).unwrap());
        assert_eq!(digest_store(&target.store, EARLY).unwrap(), digest_store(&source.store, EARLY).unwrap(), "{kind}");
    }
}

#[test]
fn wrong_and_damaged_chunks_are_refused() {
    for kind in EngineKind::ALL {
        let slots = SlotSet::range(slot_of(b"t"), slot_of(b"t"));
        let (mut source, mut target) = (Replica::new(kind), Replica::new(kind));
        source.write(|engine| write_values(engine, Db(0), "{t}", 2, 1));
        let chunk = source.chunks(&slots).remove(0);
        let refuses = |replica: &mut Replica, slots: &SlotSet, chunk: &[u8]| {
            matches!(replica.entry(|store| store.load_slots(slots, chunk)), Err(StorageError::Corrupt { .. }))
        };
        assert!(refuses(&mut target, &SlotSet::all().difference(&slots), &chunk), "{kind}: other slots");
        assert!(refuses(&mut source, &slots, &chunk), "{kind}: keys that are there");
        let other = EngineKind::ALL[(kind as usize + 1) % 3];
        assert!(refuses(&mut Replica::new(other), &slots, &chunk), "{kind}: another engine");
        let body = unseal(&chunk).unwrap().0;
        for at in 0..chunk.len() {
            let mut damaged = chunk.clone();
            damaged[at] ^= 1 << (at % 8);
            assert!(
                refuses(&mut target, &slots, &damaged) && refuses(&mut target, &slots, &chunk[..at]),
                "{kind} {at}"
            );
            // Corruption under a valid checksum may go undetected, but whatever was loaded must be clearable.
            damaged.truncate(body.len());
            let _ = target.store.load_slots(&slots, &seal(damaged, kind));
            target.store.clear_slots(&slots, None, 100).unwrap();
            assert!(!target.store.has_keys_in(&slots).unwrap());
        }
    }
}

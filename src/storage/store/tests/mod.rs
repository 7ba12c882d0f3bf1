//! Tests of forks and savepoints, on every engine.

mod writes;

use std::path::Path;
use std::sync::Arc;

use tempfile::TempDir;

use self::writes::{DATABASES, Writes};
use super::{Fork, Store, Transfer};
use crate::storage::digest::digest_store;
use crate::storage::hash::SlotCursor;
use crate::storage::rows::RowOptions;
use crate::storage::{Address, EncodingSettings, EngineKind, Expiry, KeyspaceRules, Object};
use crate::types::rng::Rng;
use crate::types::slot::slot_of;
use crate::types::{Db, SlotSet, UnixMs};

/// A time before anything expires.
const EARLY: UnixMs = UnixMs(0);
const ROUNDS: u64 = 40;

fn rules(kind: EngineKind) -> Arc<KeyspaceRules> {
    Arc::new(KeyspaceRules::new(kind, Vec::new()))
}

fn open(kind: EngineKind, path: &Path) -> Store {
    let options = RowOptions { overlay_rows: Some(150), durable: false, ..RowOptions::default() };
    Store::open(path, rules(kind), &EncodingSettings::default(), &options).unwrap()
}

/// The hash engine gets larger values, so that they are split into pages.
fn writes_for(kind: EngineKind) -> Writes {
    Writes { tag: "a", large: if kind == EngineKind::Hash { 9000 } else { 400 } }
}

fn time_of(round: u64) -> UnixMs {
    UnixMs(1000 + 300 * round as i64)
}

/// A store with one engine and large values, and its last log index.
struct Replica {
    store: Store,
    index: u64,
    directory: TempDir,
}

impl Replica {
    fn new(kind: EngineKind) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut replica = Self { store: open(kind, directory.path()), index: 0, directory };
        replica.entry(|store| writes_for(kind).fill(store, None, EARLY));
        replica
    }

    fn entry<T>(&mut self, apply: impl FnOnce(&mut Store) -> T) -> T {
        self.index += 1;
        self.store.begin_entry(self.index, 1);
        let result = apply(&mut self.store);
        self.store.commit(self.index).unwrap();
        result
    }

    fn sweep(&mut self, now: UnixMs) -> Vec<(Db, Vec<u8>)> {
        self.entry(|store| {
            let (engine, mut gone) = (store.engine_mut(Db(0), b""), Vec::new());
            engine.expire_due(now, 100, &mut |db, key| gone.push((db, key.to_vec()))).unwrap();
            engine.expire_fields_due(now, 100, &mut |db, key, field| gone.push((db, [key, field].concat()))).unwrap();
            gone
        })
    }
}

/// A value with its elements in order, its expiry and its encoding.
type Value = (Option<(Object, Option<UnixMs>)>, Option<&'static str>);

/// Returns the values of all keys, including expired ones.
fn values(store: &Store, writes: Writes) -> Vec<Value> {
    let mut values = Vec::new();
    for (db, key) in writes.keys() {
        let (engine, at) = (store.engine(db, &key), Address::new(db, &key));
        values.push((engine.object(at, EARLY).unwrap(), engine.encoding(at, EARLY).unwrap()));
    }
    values
}

/// Formats the digest, the order of the keys, their counts, and the earliest expiries.
fn summary(store: &Store) -> String {
    let engine = store.engine(Db(0), b"");
    let mut keys = Vec::new();
    for db in DATABASES {
        let walked = engine.for_each_key(db, b"", EARLY, &mut |key, _| {
            keys.push(String::from_utf8_lossy(key).into_owned());
            true
        });
        walked.unwrap();
    }
    let counts = DATABASES.map(|db| (engine.len(db), engine.expires(db), store.keys_in_slots(db, &SlotSet::all())));
    let due = (engine.next_expiry(), engine.next_field_expiry());
    format!("{:?} {keys:?} {counts:?} {due:?}", digest_store(store, EARLY).unwrap())
}

fn fork_of(store: &Store, writes: Writes) -> Fork {
    let mut fork = Fork::new(store);
    for (db, key) in writes.keys() {
        fork.include(store, db, &key).unwrap();
        assert!(fork.has(db, &key));
    }
    fork
}

#[test]
fn a_fork_answers_as_the_real_store_and_leaves_it_alone() {
    for kind in EngineKind::ALL {
        let (writes, others) = (writes_for(kind), Writes { tag: "b", large: 100 });
        let (mut real, mut rng) = (Replica::new(kind), Rng::new(7));
        for round in 0..ROUNDS {
            let now = time_of(round);
            real.entry(|store| writes.fill(store, Some(round % 6), now));
            let seeds: Vec<u64> = (0..60).map(|_| rng.next_u64()).collect();
            let (before, mut fork) = (values(&real.store, writes), fork_of(&real.store, writes));
            let mut tried = Vec::new();
            for &seed in &seeds {
                tried.push(writes.run(fork.store_mut(), seed, now));
                real.entry(|store| others.run(store, seed, now));
            }
            assert!(values(&real.store, writes) == before, "{kind}, round {round}: the real store has changed");

            // This fork is used only after the real store has changed the keys.
            let mut late = fork_of(&real.store, writes);
            for (&seed, tried) in seeds.iter().zip(&tried) {
                assert_eq!(real.entry(|store| writes.run(store, seed, now)), *tried, "{kind}, round {round}");
            }
            for (&seed, tried) in seeds.iter().zip(&tried) {
                assert_eq!(writes.run(late.store_mut(), seed, now), *tried, "{kind}, round {round}");
            }
            let after = values(&real.store, writes);
            assert!(values(fork.store(), writes) == after, "{kind}, round {round}");
            assert!(values(late.store(), writes) == after, "{kind}, round {round}");
            std::thread::spawn(move || drop(fork)).join().unwrap();
        }
        assert_eq!(real.store.damage(), None);
    }
}

#[test]
fn a_fork_includes_a_key_once_and_counts_what_is_written() {
    for kind in EngineKind::ALL {
        let (real, at) = (Replica::new(kind), Address::new(Db(0), b"{a}hash0"));
        let mut fork = Fork::new(&real.store);
        fork.include(&real.store, at.db, at.key).unwrap();
        assert!(fork.bytes() < 1000, "{kind}: {}", fork.bytes());
        let value = [7_u8; 5000];
        fork.store_mut().engine_mut(at.db, at.key).hash_set(at, &[(&b"new"[..], &value[..])], EARLY).unwrap();
        fork.include(&real.store, at.db, at.key).unwrap();
        assert!(fork.bytes() > 5000, "{kind}: {}", fork.bytes());
        let len = fork.store().engine(at.db, at.key).hash(at, EARLY).unwrap().unwrap().len();
        assert_eq!((len, fork.store().len(at.db)), (writes_for(kind).large + 1, 1), "{kind}");
    }
}

#[test]
fn a_fork_does_not_keep_files_open() {
    for kind in [EngineKind::Lsm, EngineKind::BTree] {
        let (mut real, at) = (Replica::new(kind), Address::new(Db(0), b"{a}set0"));
        let pinned = fork_of(&real.store, writes_for(kind));
        real.entry(|store| writes_for(kind).fill(store, None, EARLY));
        let current = fork_of(&real.store, writes_for(kind));
        drop(real.store);
        let reopened = open(kind, real.directory.path());
        for fork in [pinned, current] {
            assert!(!fork.store().engine(at.db, at.key).object(at, EARLY).unwrap_err().is_damage());
        }
        assert_eq!(reopened.damage(), None);
    }
}

#[test]
fn a_fork_finds_a_key_that_has_changed_its_engine() {
    let (mut real, at) = (Replica::new(EngineKind::Hash), Address::new(Db(0), b"moved"));
    let mut fork = Fork::new(&real.store);
    let (value, mut object) = (Object::Set(vec![b"member".to_vec()]), Vec::new());
    value.encode(&mut object);
    real.entry(|store| {
        store.begin_change(rules(EngineKind::Lsm)).unwrap();
        let (from, to) = (EngineKind::Hash, EngineKind::Lsm);
        store.transfer(&Transfer { at, from, to, object: &object, expires_at: None }).unwrap();
        assert!(store.reach(u64::MAX));
    });
    fork.include(&real.store, at.db, at.key).unwrap();
    assert_eq!(fork.store().engine(at.db, at.key).object(at, EARLY).unwrap(), Some((value, None)));
}

#[test]
fn a_store_that_rolls_back_is_like_one_that_never_wrote() {
    for kind in EngineKind::ALL {
        let (writes, mut rng) = (writes_for(kind), Rng::new(11));
        let (mut replica, mut twin) = (Replica::new(kind), Replica::new(kind));
        for round in 0..ROUNDS {
            let now = time_of(round);
            let hidden: SlotSet =
                if round % 8 == 7 { SlotSet::range(slot_of(b"a"), slot_of(b"a")) } else { SlotSet::new() };
            let kept: Vec<u64> = (0..40).map(|_| rng.next_u64()).collect();
            let keep = |store: &mut Store| -> Vec<String> {
                store.set_slots(SlotSet::all().difference(&hidden), hidden.clone(), false);
                writes.fill(store, Some(round % 6), now);
                kept.iter().map(|&seed| writes.run(store, seed, now)).collect()
            };
            let results = replica.entry(|store| {
                store.begin_savepoint();
                let results = keep(store);
                store.release_savepoint();
                store.begin_savepoint();
                for _ in 0..[2, 20, 200][round as usize % 3] {
                    writes.run(store, rng.next_u64(), UnixMs(now.0 + 500));
                }
                store.roll_back().unwrap();
                results
            });
            assert_eq!(results, twin.entry(keep), "{kind}, round {round}");
            assert!(values(&replica.store, writes) == values(&twin.store, writes), "{kind}, round {round}");
            assert_eq!(summary(&replica.store), summary(&twin.store), "{kind}, round {round}");
            if round % 4 == 3 {
                assert_eq!(replica.sweep(now), twin.sweep(now), "{kind}, round {round}");
            }
        }
        // The memory accounting must return to zero.
        replica.entry(|store| store.clear_slots(&SlotSet::all(), None, usize::MAX).unwrap());
        assert_eq!(replica.store.hash.data_bytes(), 0);
    }
}

#[test]
fn a_snapshot_sees_nothing_of_a_savepoint() {
    let (writes, mut replica) = (writes_for(EngineKind::Hash), Replica::new(EngineKind::Hash));
    let before = values(&replica.store, writes);
    let snapshot = replica.store.hash_engine_mut().begin_snapshot();
    replica.entry(|store| {
        store.begin_savepoint();
        for seed in 0..300 {
            writes.run(store, seed, time_of(0));
        }
        assert!(values(store, writes) != before);
        store.roll_back().unwrap();
    });
    let mut next = Some(SlotCursor::default());
    while let Some(cursor) = next {
        next = snapshot.serialise_slot(replica.store.hash_engine(), cursor);
    }
    let mut loaded = Store::scratch(&EncodingSettings::default());
    snapshot.finish().for_each(|chunk| loaded.hash_engine_mut().load_chunk(&chunk).unwrap());
    assert!(values(&loaded, writes) == before);
    assert!(values(&replica.store, writes) == before);
}

#[test]
fn a_long_string_that_was_rolled_back_is_forgotten() {
    for kind in EngineKind::ALL {
        let (mut replica, at) = (Replica::new(kind), Address::new(Db(0), b"long"));
        replica.entry(|store| {
            store.begin_savepoint();
            let engine = store.engine_mut(at.db, at.key);
            engine.set_string(at, &b"long".repeat(50_000), Expiry::Clear, EARLY).unwrap();
            assert!(engine.meta(at, EARLY).unwrap().is_some());
            store.roll_back().unwrap();
            assert_eq!(store.engine(at.db, at.key).meta(at, EARLY).unwrap(), None, "{kind}");
        });
    }
}

//! Tests of snapshots with concurrent writes, and of loading corrupt chunks.

use super::model::{Pair, check};
use super::*;
use crate::storage::digest::digest_engine;
use crate::storage::engines;

/// A key with its database, value, expiry and encoding.
type Listed = (u16, Vec<u8>, Object, Option<UnixMs>, &'static str);

/// Returns all keys in the engine's iteration order.
fn listing(engine: &HashEngine) -> Vec<Listed> {
    let early = UnixMs(i64::MIN);
    let mut all = Vec::new();
    for db in 0..3 {
        let visit = &mut |key: &[u8], _: Kind| {
            let at = Address::new(Db(db), key);
            let (object, expires_at) = engine.object(at, early).unwrap().unwrap();
            all.push((db, key.to_vec(), object, expires_at, engine.encoding(at, early).unwrap().unwrap()));
            true
        };
        engine.for_each_key(Db(db), b"", early, visit).unwrap();
    }
    all
}

fn load(chunks: &[Vec<u8>]) -> HashEngine {
    let mut engine = engine();
    for chunk in chunks {
        engine.load_chunk(chunk).unwrap();
    }
    engine
}

fn digests(engine: &HashEngine, now: UnixMs) -> Vec<[u8; 20]> {
    (0..3).map(|db| digest_engine(engine, Db(db), now).unwrap()).collect()
}

#[test]
fn snapshot_beside_writes_is_the_state_at_its_beginning() {
    for seed in 0..60 {
        let mut pair = Pair::new(seed);
        (0..2000).for_each(|_| pair.step());
        let model = pair.model.clone();
        let now = pair.now;
        let order = listing(&pair.engine);
        let digest = digests(&pair.engine, now);
        let snapshot = pair.engine.begin_snapshot();
        let mut next = Some(SlotCursor::default());
        let mut chunks = Vec::new();
        while let Some(cursor) = next {
            let writes = pair.rng.below(40);
            (0..writes).for_each(|_| pair.step());
            next = snapshot.serialise_slot(&pair.engine, cursor);
            chunks.extend(snapshot.drain());
        }
        (0..100).for_each(|_| pair.step());
        chunks.extend(snapshot.finish());
        pair.check();

        let mut loaded = load(&chunks);
        check(&loaded, &model, now);
        assert_eq!(digests(&loaded, now), digest);
        let by_place = |engine: &HashEngine| {
            // Only the order within each slot is compared.
            let mut listing = listing(engine);
            listing.sort_by_key(|(db, key, ..)| (*db, crate::types::slot::slot_of(key)));
            listing
        };
        assert_eq!(by_place(&loaded), order, "seed {seed}");

        // A snapshot of the loaded engine preserves the order too.
        let again = load(&engines::snapshot(&mut loaded));
        assert_eq!(listing(&again), order);
    }
}

#[test]
fn a_write_serialises_no_slot() {
    // The last write overwrites a key, moves a record, or grows the slot until it is paged.
    let last_writes: [fn(&mut HashEngine); 3] = [
        |engine| set(engine, "{t}5", &[b'l'; 20_000]),
        |engine| assert!(engine.remove(at("{t}0"), NOW).unwrap()),
        |engine| (0..9000).for_each(|i| set(engine, &format!("{{t}}more{i}"), b"v")),
    ];
    for (case, last_write) in last_writes.into_iter().enumerate() {
        let mut engine = engine();
        (0..500).for_each(|i| set(&mut engine, &format!("{{t}}{i}"), &[b'a'; 2000]));
        let expected = engines::snapshot(&mut engine);
        let snapshot = engine.begin_snapshot();
        for i in [499, 0, 7, 500, 7, 500, 3] {
            set(&mut engine, &format!("{{t}}{i}"), &[i as u8; 2000]);
        }
        engine.set_expiry(at("{t}9"), Some(UnixMs(i64::MAX)), NOW).unwrap();
        last_write(&mut engine);
        let mut chunks: Vec<Vec<u8>> = snapshot.drain().collect();
        assert!(chunks.is_empty(), "case {case}");
        let mut next = Some(SlotCursor::default());
        while let Some(cursor) = next {
            next = snapshot.serialise_slot(&engine, cursor);
        }
        chunks.extend(snapshot.finish());
        assert!(chunks == expected, "case {case}");
        assert_eq!(crate::storage::hash::sharing::THREAD_SNAPSHOT_BYTES.get(), 0);
    }
}

#[test]
fn two_snapshots_may_run_at_once() {
    let mut pair = Pair::new(7);
    (0..2000).for_each(|_| pair.step());
    let first = pair.engine.begin_snapshot();
    let first_order = listing(&pair.engine);
    (0..500).for_each(|_| pair.step());
    let second = pair.engine.begin_snapshot();
    let second_order = listing(&pair.engine);
    (0..500).for_each(|_| pair.step());
    pair.engine.clear();
    pair.model.clear();
    (0..500).for_each(|_| pair.step());
    for (snapshot, order) in [(first, first_order), (second, second_order)] {
        let mut next = Some(SlotCursor::default());
        while let Some(cursor) = next {
            next = snapshot.serialise_slot(&pair.engine, cursor);
        }
        assert_eq!(listing(&load(&snapshot.finish().collect::<Vec<_>>())), order);
    }
    pair.check();
}

#[test]
fn abandoned_snapshots_leave_nothing_behind() {
    let mut pair = Pair::new(8);
    (0..1000).for_each(|_| pair.step());
    for _ in 0..3 {
        let snapshot = pair.engine.begin_snapshot();
        let next = snapshot.serialise_slot(&pair.engine, SlotCursor::default());
        (0..50).for_each(|_| pair.step());
        drop(snapshot);
        assert!(next.is_none() || next.is_some_and(|cursor| cursor != SlotCursor::default()));
    }
    (0..1000).for_each(|_| pair.step());
    pair.check();
}

#[test]
fn empty_engine_has_an_empty_snapshot() {
    assert!(engines::snapshot(&mut engine()).is_empty());
}

#[test]
fn steps_and_chunks_are_bounded() {
    let mut engine = engine();
    for i in 0..20_000 {
        // One slot with a megabyte in it, and many small ones.
        let key = if i % 2 == 0 { format!("{{tag}}{i}") } else { format!("key{i}") };
        set(&mut engine, &key, &[b'v'; 100]);
    }
    let snapshot = engine.begin_snapshot();
    let mut steps = 0;
    let mut next = Some(SlotCursor::default());
    while let Some(cursor) = next {
        next = snapshot.serialise_slot(&engine, cursor);
        steps += 1;
    }
    let chunks: Vec<Vec<u8>> = snapshot.finish().collect();
    assert!(steps > 10 && chunks.len() > 8);
    assert!(chunks.iter().all(|chunk| chunk.len() < 257 * 1024));
    assert_eq!(listing(&load(&chunks)), listing(&engine));
}

#[test]
fn damaged_chunks_are_refused_without_panic() {
    let mut pair = Pair::new(5);
    let mut chunk = Vec::new();
    // Keep the chunk small, so that random damage mostly hits headers and lengths instead of values.
    while chunk.len() < 500 {
        pair.step();
        pair.model.clear();
        chunk = engines::snapshot(&mut pair.engine).pop().unwrap_or_default();
        pair.model = rebuild(&pair.engine);
    }
    for end in 0..chunk.len().min(3000) {
        // A chunk that is cut between sections is still valid. Whatever loads must be usable.
        let mut engine = engine();
        if engine.load_chunk(&chunk[..end]).is_ok() {
            engines::snapshot(&mut engine);
        }
    }
    let mut rng = Rng::new(2);
    for _ in 0..20_000 {
        let mut damaged = chunk.clone();
        for _ in 0..1 + rng.below(3) {
            let index = rng.below(damaged.len().min(3000) as u64) as usize;
            damaged[index] = rng.next_u64() as u8;
        }
        let mut engine = engine();
        // Whatever was loaded must be readable.
        let _ = engine.load_chunk(&damaged);
        for db in 0..4 {
            let _ = digest_engine(&engine, Db(db), NOW).unwrap();
        }
    }
    let mut twice = engine();
    twice.load_chunk(&chunk).unwrap();
    assert!(matches!(twice.load_chunk(&chunk), Err(StorageError::Corrupt { .. })));
    assert!(matches!(twice.load_chunk(&[]), Err(StorageError::Corrupt { .. })));
    assert!(matches!(twice.load_chunk(&[9]), Err(StorageError::Corrupt { .. })));
}

fn rebuild(engine: &HashEngine) -> super::model::Model {
    let values = listing(engine).into_iter().map(|(db, key, object, expires_at, _)| {
        let value = match object {
            Object::String(bytes) => super::model::Value::String(bytes),
            Object::Hash(fields) => super::model::Value::Hash(fields.into_iter().collect()),
            other => unreachable!("the model makes no {:?}", other.kind()),
        };
        ((Db(db), key), (value, expires_at))
    });
    values.collect()
}

#[test]
fn format_is_fixed() {
    let mut engine = engine();
    engine.set_string(at("foo"), b"12", Expiry::At(UnixMs(1)), UnixMs(0)).unwrap();
    append(&mut engine, "{foo}x", b"raw");
    engine.hash_set(at("{foo}h"), &[(b"f", b"v")], NOW).unwrap();
    engine.hash_set(at("{foo}l"), &[(b"f", &[b'v'; 65])], NOW).unwrap();
    let mut expected = b"\x01\0\0\x96\x2f\x04\0\0\0".to_vec();
    expected.extend_from_slice(b"\x15\x81\x01\0\0\0\0\0\0\0\x03foo\x0c\0\0\0\0\0\0\0");
    expected.extend_from_slice(b"\x0b\x40\x06{foo}xraw");
    expected.extend_from_slice(b"\x0d\x02\x06{foo}h\x01\x01f\x01v");
    expected.extend_from_slice(b"\x08\x03\x06{foo}l\x01\x01\x44\x00\x01f");
    expected.extend_from_slice(&[b'v'; 65]);
    assert_eq!(engines::snapshot(&mut engine), [expected]);
}

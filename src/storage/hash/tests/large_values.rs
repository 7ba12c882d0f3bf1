//! Tests that large values and slots with many keys are shared with snapshots, and written and loaded in parts.

use super::*;
use crate::storage::digest::digest_engine;
use crate::storage::hash::dense::DenseTable;
use crate::storage::hash::paged::{FLAT_MAX, PAGE_ITEMS};
use crate::storage::hash::record::Payload;
use crate::storage::hash::sharing::THREAD_SNAPSHOT_BYTES;
use crate::storage::hash::slot_table::Large;
use crate::storage::streams::{Pending, StreamEdit, StreamEngine};
use crate::storage::{ScoreRule, SetEngine, ZsetEngine};
use crate::types::StreamId;

/// Enough elements for a table to use pages, and for a snapshot to split the value into at least three parts.
const ELEMENTS: u64 = 17_000;
const _: () = assert!(ELEMENTS as usize > FLAT_MAX);

const KEY: &str = "{slot}large";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Shape {
    Hash,
    Set,
    Zset,
    Stream,
    String,
    /// Many keys in the same slot as `KEY`, which is a long string.
    Slot,
}

const SHAPES: [Shape; 6] = [Shape::Hash, Shape::Set, Shape::Zset, Shape::Stream, Shape::String, Shape::Slot];

fn edit_stream(engine: &mut HashEngine, mut edit: impl FnMut(&mut dyn StreamEdit)) {
    engine
        .edit_stream(at(KEY), NOW, true, &mut |stream| {
            edit(stream);
            Ok(true)
        })
        .unwrap();
}

impl Shape {
    /// Adds or overwrites an element. Streams and strings are always appended to.
    fn put(self, engine: &mut HashEngine, number: u64, value: u64) {
        let (name, text) = (format!("{{slot}}{number}"), format!("{value:040}"));
        match self {
            Self::Hash => {
                engine.hash_set(at(KEY), &[(name.as_bytes(), text.as_bytes())], NOW).unwrap();
                if value.is_multiple_of(100) {
                    engine.set_field_expiry(at(KEY), name.as_bytes(), Some(UnixMs(NOW.0 + 1)), NOW).unwrap();
                }
            }
            Self::Set => {
                engine.set_add(at(KEY), &[name.as_bytes()], NOW).unwrap();
            }
            Self::Zset => {
                let score = (value.wrapping_mul(7919) % 1000) as f64;
                engine.zset_add(at(KEY), &[(name.as_bytes(), score)], ScoreRule::default(), NOW).unwrap();
            }
            Self::Stream => edit_stream(engine, |stream| {
                let id = StreamId { ms: stream.head().last.ms + 1, seq: 0 };
                stream.append(id, &[b"field", text.as_bytes()]).unwrap();
            }),
            Self::String => append(engine, KEY, text.as_bytes()),
            Self::Slot if number == ELEMENTS / 2 => set(engine, KEY, text.repeat(10_000).as_bytes()),
            Self::Slot if value.is_multiple_of(100) => set(engine, &name, text.repeat(500).as_bytes()),
            Self::Slot => set(engine, &name, text.as_bytes()),
        }
    }

    /// Removes an element. For a string, overwrites a byte instead.
    fn remove(self, engine: &mut HashEngine, number: u64) {
        let name = format!("{{slot}}{number}");
        match self {
            Self::Hash => engine.hash_remove(at(KEY), &[name.as_bytes()], NOW).map(drop).unwrap(),
            Self::Set => engine.set_remove(at(KEY), &[name.as_bytes()], NOW).map(drop).unwrap(),
            Self::Zset => engine.zset_remove(at(KEY), &[name.as_bytes()], NOW).map(drop).unwrap(),
            Self::Stream => edit_stream(engine, |stream| {
                stream.remove(StreamId { ms: number, seq: 0 }).unwrap();
            }),
            Self::String => engine.edit_string(at(KEY), NOW, &mut |bytes| bytes[number as usize] = b'-').unwrap(),
            Self::Slot => engine.remove(at(&name), NOW).map(drop).unwrap(),
        }
    }

    fn filled(self) -> HashEngine {
        let mut engine = engine();
        (0..ELEMENTS).for_each(|number| self.put(&mut engine, number, number));
        if self == Self::Stream {
            edit_stream(&mut engine, |stream| {
                let id = StreamId { ms: 5, seq: 0 };
                let group = stream.create_group(b"group", id, None).unwrap();
                let consumer = stream.create_consumer(group, b"consumer", NOW).unwrap();
                stream.put_pending(group, id, Pending::delivered(consumer, NOW, 1)).unwrap();
            });
        }
        engine
    }

    fn write_randomly(self, engine: &mut HashEngine, rng: &mut Rng) {
        for _ in 0..40 {
            self.put(engine, rng.below(ELEMENTS + ELEMENTS / 2), rng.next_u64());
            self.remove(engine, rng.below(ELEMENTS));
        }
    }

    fn table(self, engine: &HashEngine) -> Option<&DenseTable> {
        let slot = engine.database(DB).unwrap().slot(at(KEY).slot).unwrap();
        if self == Self::Slot {
            return Some(&slot.table);
        }
        let Payload::Large(index) = slot.table.record(0).payload() else { panic!("the value is small") };
        match slot.large(index) {
            Large::Hash(hash) => Some(hash.table()),
            Large::Set(set) => Some(set.table()),
            Large::Zset(zset) => Some(zset.table()),
            _ => None,
        }
    }
}

/// All keys and values in iteration order; the ZSCAN order of `KEY`; the earliest field expiry.
type Contents = (Vec<(Vec<u8>, Object)>, Vec<Vec<u8>>, Option<UnixMs>);

/// Reads an engine's contents directly, without a snapshot.
fn contents(engine: &HashEngine) -> Contents {
    let (mut values, mut walked) = (Vec::new(), Vec::new());
    let visit = &mut |key: &[u8], _: Kind| {
        values.push((key.to_vec(), engine.object(Address::new(DB, key), NOW).unwrap().unwrap().0));
        true
    };
    engine.for_each_key(DB, b"", NOW, visit).unwrap();
    if let Ok(Some(zset)) = engine.zset(at(KEY), NOW) {
        let visit = &mut |member: &[u8], _: f64| {
            walked.push(member.to_vec());
            true
        };
        zset.scan(ScanCursor::START, usize::MAX, visit).unwrap();
    }
    (values, walked, engine.next_field_expiry())
}

/// Runs a snapshot to its end. The chunks of frozen values are serialized lazily.
fn walk(snapshot: HashSnapshot, engine: &HashEngine) -> impl Iterator<Item = Vec<u8>> + use<> {
    let mut next = Some(SlotCursor::default());
    while let Some(cursor) = next {
        next = snapshot.serialise_slot(engine, cursor);
    }
    snapshot.finish()
}

fn chunks_of(engine: &mut HashEngine) -> Vec<Vec<u8>> {
    walk(engine.begin_snapshot(), engine).collect()
}

fn load(chunks: &[Vec<u8>]) -> HashEngine {
    let mut engine = engine();
    chunks.iter().for_each(|chunk| engine.load_chunk(chunk).unwrap());
    engine
}

#[test]
fn snapshots_beside_writes_have_the_value_of_their_beginning() {
    for shape in SHAPES {
        let mut rng = Rng::new(1);
        let mut engine = shape.filled();
        let mut running = Vec::new();
        for _ in 0..2 {
            shape.write_randomly(&mut engine, &mut rng);
            running.push((engine.begin_snapshot(), contents(&engine)));
        }
        for (snapshot, expected) in running {
            shape.write_randomly(&mut engine, &mut rng);
            let mut chunks = Vec::new();
            for chunk in walk(snapshot, &engine) {
                shape.write_randomly(&mut engine, &mut rng);
                chunks.push(chunk);
            }
            assert!(chunks.len() >= 3 && chunks.iter().all(|chunk| chunk.len() < 280 * 1024), "{shape:?}");
            assert!(contents(&load(&chunks)) == expected, "{shape:?}");
        }
    }
}

#[test]
fn a_frozen_value_outlives_its_engine_and_is_written_by_another_thread() {
    for shape in SHAPES {
        let mut engine = shape.filled();
        let expected = contents(&engine);
        let chunks = walk(engine.begin_snapshot(), &engine);
        let writer = std::thread::spawn(move || chunks.collect::<Vec<_>>());
        shape.write_randomly(&mut engine, &mut Rng::new(2));
        drop(engine);
        assert!(contents(&load(&writer.join().unwrap())) == expected, "{shape:?}");
    }
}

#[test]
fn a_write_during_a_snapshot_copies_one_page() {
    for shape in [Shape::Hash, Shape::Set, Shape::Zset] {
        let mut engine = shape.filled();
        let addresses = |engine: &HashEngine| -> BTreeSet<usize> {
            shape.table(engine).unwrap().entries().iter().map(blob::Blob::address).collect()
        };
        let before = addresses(&engine);
        let snapshot = engine.begin_snapshot();
        shape.remove(&mut engine, 1);
        // If the write had serialized the value, no record would have been copied.
        let copied = addresses(&engine).difference(&before).count();
        assert!((PAGE_ITEMS / 2..=PAGE_ITEMS).contains(&copied), "{shape:?}: {copied} records");

        // The snapshot releases pages once it has written them, so later writes to those pages copy nothing.
        let mut chunks = walk(snapshot, &engine);
        assert!(chunks.nth(1).is_some());
        let before = addresses(&engine);
        shape.remove(&mut engine, PAGE_ITEMS as u64 + 1);
        assert_eq!(addresses(&engine).difference(&before).count(), 0, "{shape:?}");
    }
}

#[test]
fn a_copied_page_shares_long_records() {
    let mut engine = Shape::Hash.filled();
    engine.hash_set(at(KEY), &[(b"{slot}0", &[b'a'; 5000])], NOW).unwrap();
    let address = |engine: &HashEngine| Shape::Hash.table(engine).unwrap().entries()[0].address();
    let (before, expected) = (address(&engine), contents(&engine));
    let snapshot = engine.begin_snapshot();
    Shape::Hash.remove(&mut engine, 1);
    assert_eq!(address(&engine), before);
    engine.hash_set(at(KEY), &[(b"{slot}0", &[b'b'; 5000])], NOW).unwrap();
    assert!(contents(&load(&walk(snapshot, &engine).collect::<Vec<_>>())) == expected);
}

fn counted() -> usize {
    usize::try_from(THREAD_SNAPSHOT_BYTES.get()).unwrap()
}

#[test]
fn what_only_snapshots_keep_counts_as_theirs_once() {
    for shape in [Shape::Hash, Shape::Set, Shape::Zset, Shape::Stream, Shape::String] {
        let mut engine = shape.filled();
        let data = engine.database(DB).unwrap().amount().bytes as usize;
        let (first, second) = (walk(engine.begin_snapshot(), &engine), walk(engine.begin_snapshot(), &engine));
        let frozen = counted();
        assert!(frozen < data / 10, "{shape:?}: {frozen} of {data}, which are shared");
        shape.remove(&mut engine, 1);
        assert!(counted() > frozen, "{shape:?}: a piece was copied");
        drop(engine);
        let kept = counted() - frozen;
        assert!((data / 5..=data).contains(&kept), "{shape:?}: {kept} of {data}");
        drop(first);
        assert!(counted() >= kept, "{shape:?}");
        second.for_each(drop);
        assert_eq!(counted(), 0, "{shape:?}");
    }
}

#[test]
fn a_snapshot_of_a_crowded_slot_keeps_a_chunk_and_the_keys_that_change() {
    let mut engine = Shape::Slot.filled();
    let (expected, snapshot) = (contents(&engine), engine.begin_snapshot());
    let (mut chunks, mut next) = (Vec::new(), Some(SlotCursor::default()));
    Shape::Slot.remove(&mut engine, 1);
    assert!((80..400).contains(&counted()), "two keys take {} bytes", counted());
    while let Some(cursor) = next {
        Shape::Slot.remove(&mut engine, ELEMENTS - 2 - chunks.len() as u64);
        next = snapshot.serialise_slot(&engine, cursor);
        assert!(counted() < 1 << 20, "{}", counted());
        chunks.extend(snapshot.drain());
    }
    chunks.extend(snapshot.finish());
    assert!(chunks.len() > 15 && contents(&load(&chunks)) == expected);
}

#[test]
fn records_of_a_table_without_pages_count_when_only_the_snapshot_has_them() {
    for (fields, length, is_shared) in [(5000, 200, false), (500, 2000, true)] {
        let mut engine = engine();
        let fill = |engine: &mut HashEngine, byte: u8| {
            for field in 0..fields {
                engine.hash_set(at(KEY), &[(field.to_string().as_bytes(), &vec![byte; length])], NOW).unwrap();
            }
        };
        fill(&mut engine, b'a');
        let all = fields * length..fields * length * 5 / 4;
        let mut chunks = walk(engine.begin_snapshot(), &engine);
        assert!(if is_shared { counted() < all.start / 100 } else { all.contains(&counted()) }, "{}", counted());
        fill(&mut engine, b'b');
        assert!(all.contains(&counted()), "{}", counted());
        chunks.by_ref().for_each(drop);
        assert_eq!(counted(), 0);
    }
}

#[test]
fn the_first_part_makes_room_for_all() {
    for shape in [Shape::Hash, Shape::Set, Shape::Zset, Shape::Slot] {
        let chunks = chunks_of(&mut shape.filled());
        let room = shape.table(&load(&chunks[..1])).unwrap().room();
        assert!(room >= ELEMENTS as usize, "{shape:?}: room for {room}");
    }
}

#[test]
fn a_half_loaded_value_is_kept_by_a_snapshot_and_continued_or_removed() {
    for shape in SHAPES {
        let mut source = shape.filled();
        let chunks = chunks_of(&mut source);
        let mut target = engine();
        for (number, chunk) in chunks.iter().enumerate() {
            target.load_chunk(chunk).unwrap();
            if number < 2 {
                target = load(&chunks_of(&mut target));
            }
            if shape != Shape::Slot {
                assert_eq!(HashSnapshot::is_unfinished(chunk), number + 1 < chunks.len());
            }
        }
        assert!(contents(&target) == contents(&source), "{shape:?}");
        if shape != Shape::Slot {
            let mut half = load(&chunks[..2]);
            assert!(half.remove(at(KEY), NOW).unwrap());
            assert_eq!((half.database(DB).unwrap().amount().bytes, half.next_field_expiry()), (0, None), "{shape:?}");
        }
    }
}

#[test]
fn parts_out_of_order_and_damaged_parts_are_refused() {
    let is_refused =
        |engine: &mut HashEngine, chunk: &[u8]| matches!(engine.load_chunk(chunk), Err(StorageError::Corrupt { .. }));
    let mut other_kind = chunks_of(&mut Shape::String.filled());
    for shape in [Shape::Hash, Shape::Set, Shape::Zset, Shape::Stream, Shape::String] {
        let chunks = chunks_of(&mut shape.filled());
        assert!(is_refused(&mut engine(), &chunks[1]), "{shape:?}: the first is missing");
        let mut begun = load(&chunks[..1]);
        assert!(is_refused(&mut begun, &chunks[0]), "{shape:?}: twice");
        assert!(is_refused(&mut begun, &chunks[2]), "{shape:?}: the second is missing");
        assert!(is_refused(&mut begun, &other_kind[1]), "{shape:?}: of another kind");
        assert!(is_refused(&mut begun, &chunks[1][..100]), "{shape:?}: cut off");
        other_kind = chunks;
    }
}

/// Two parts each of a hash, a set, a sorted set and a string, and two chunks of a slot's keys.
const PARTS: [&[u8]; 10] = [
    b"\x04\x00\x01\0\0\x96\x2f\x01\0\0\0\x08\x03\x06{foo}h\x01\x01\x04\x00\x01a1",
    b"\x04\x01\x00\0\0\x96\x2f\x01\0\0\0\x08\x03\x06{foo}h\x01\x01\x04\x00\x01b2",
    b"\x04\x00\x01\0\0\x96\x2f\x01\0\0\0\x08\x03\x06{foo}s\x03\x01\x03\x00\x01b",
    b"\x04\x01\x00\0\0\x96\x2f\x01\0\0\0\x08\x03\x06{foo}s\x03\x01\x03\x00\x01a",
    b"\x04\x00\x01\0\0\x96\x2f\x01\0\0\0\x08\x03\x06{foo}z\x04\x01\x01a\0\0\0\0\0\0\0\x40",
    b"\x04\x01\x00\0\0\x96\x2f\x01\0\0\0\x08\x03\x06{foo}z\x04\x01\x01b\0\0\0\0\0\0\xf0\x3f",
    b"\x04\x00\x01\0\0\x96\x2f\x01\0\0\0\x08\x03\x06{foo}t\x00\x02ab",
    b"\x04\x02\x00\0\0\x96\x2f\x01\0\0\0\x08\x03\x06{foo}t\x00\x01c",
    b"\x05\x04\x01\0\0\x96\x2f\x01\0\0\0\x09\x00\x06{foo}xv",
    b"\x05\x05\x00\0\0\x96\x2f\x01\0\0\0\x09\x00\x06{foo}yw",
];

#[test]
fn the_format_of_parts_is_fixed() {
    let bytes = |text: &str| text.as_bytes().to_vec();
    let expected = [
        (bytes("{foo}h"), Object::Hash(vec![(bytes("a"), bytes("1")), (bytes("b"), bytes("2"))])),
        (bytes("{foo}s"), Object::Set(vec![bytes("b"), bytes("a")])),
        (bytes("{foo}z"), Object::Zset(vec![(bytes("b"), 1.0), (bytes("a"), 2.0)])),
        (bytes("{foo}t"), Object::String(bytes("abc"))),
        (bytes("{foo}x"), Object::String(bytes("v"))),
        (bytes("{foo}y"), Object::String(bytes("w"))),
    ];
    let (mut values, ..) = contents(&load(&PARTS.map(<[u8]>::to_vec)));
    values.reverse();
    assert_eq!(values, expected);
}

#[test]
fn what_damaged_parts_leave_can_be_read() {
    let all_ones = [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01];
    for (number, part) in PARTS.iter().enumerate() {
        let flipped = (0..part.len()).flat_map(|at| [(at, 1), (at, 0x80)]).map(|(at, mask)| {
            let mut damaged = part.to_vec();
            damaged[at] ^= mask;
            damaged
        });
        let endless = (number == 1).then(|| [&part[..2], &all_ones, &part[3..]].concat());
        for damaged in flipped.chain(endless) {
            let mut engine = engine();
            PARTS[..number].iter().for_each(|part| engine.load_chunk(part).unwrap());
            let _ = engine.load_chunk(&damaged);
            digest_engine(&engine, DB, NOW).unwrap();
        }
    }
}

//! The stored form of released entries, of their index and of idempotent producers, which came with feature level 5.

use std::path::Path;
use std::sync::Arc;

use kvorum::storage::store::Store;
use kvorum::storage::streams::{Holder, Message, Pending, ProducerLimits, ProducerTable, StreamEdit, StreamObject};
use kvorum::storage::{EncodingSettings, EngineKind, KeyspaceRules, StorageResult};
use kvorum::types::{SlotSet, StreamId, UnixMs};

use super::{DB, NOW, at, options};

fn id(ms: u64) -> StreamId {
    StreamId::new(ms, 0)
}

fn record(stream: &mut dyn StreamEdit, producer: &str, key: &str, ms: u64) -> StorageResult<()> {
    let message = Message { key: key.into(), id: id(ms) };
    ProducerTable::of(&*stream)?.record(stream, producer.as_bytes(), &message, NOW)
}

fn write_first(stream: &mut dyn StreamEdit) -> StorageResult<()> {
    (1..=5).try_for_each(|ms| stream.append(id(ms), &[b"field", b"value"]))?;
    let group = stream.create_group(b"group", id(5), Some(5))?;
    let consumer = stream.create_consumer(group, b"consumer", NOW)?;
    stream.index_pending(group)?;
    for (ms, time) in [(1, 30), (2, 10), (3, 20)] {
        stream.put_pending(group, id(ms), Pending::delivered(consumer, UnixMs(time), 1))?;
    }
    for (ms, turn) in [(5, 0), (4, 1)] {
        stream.put_pending(group, id(ms), Pending { holder: Holder::Nobody { turn }, deliveries: ms })?;
    }
    ProducerTable::of(&*stream)?.reset(stream, ProducerLimits { duration_s: 60, max_size: 2 })?;
    [("p", "a", 1), ("p", "b", 2), ("q", "a", 3)].into_iter().try_for_each(|(by, key, ms)| record(stream, by, key, ms))
}

/// Changes what [`write_first`] has left, and checks what the engine then finds.
fn go_on(stream: &mut dyn StreamEdit) -> StorageResult<()> {
    let (group, head) = stream.group(b"group")?.unwrap();
    stream.put_pending(group, id(3), Pending { holder: Holder::Nobody { turn: head.next_turn }, deliveries: 0 })?;
    let mut order = Vec::new();
    stream.pending_by_rank(group, &mut |id, _| {
        order.push(id.ms);
        true
    })?;
    assert_eq!(order, [5, 4, 3, 2, 1]);
    record(stream, "p", "c", 4)?;
    let table = ProducerTable::of(&*stream)?;
    assert_eq!(table.find(&*stream, b"p", b"a", NOW)?, None);
    assert_eq!(table.find(&*stream, b"p", b"b", NOW)?, Some(id(2)));
    assert_eq!(table.live_counts(&*stream, UnixMs(60_003))?, (1, 1));
    Ok(())
}

fn open(kind: EngineKind, dir: &Path) -> Store {
    let rules = Arc::new(KeyspaceRules::new(kind, Vec::new()));
    Store::open(dir, rules, &EncodingSettings::default(), &options()).unwrap()
}

fn edit(store: &mut Store, index: u64, edit: fn(&mut dyn StreamEdit) -> StorageResult<()>) -> StreamObject {
    store.begin_entry(index, 1);
    store.engine_mut(DB, b"s").edit_stream(at(b"s"), NOW, true, &mut |stream| edit(stream).map(|()| true)).unwrap();
    store.commit(index).unwrap();
    StreamObject::of(&*store.engine(DB, b"s").stream(at(b"s"), NOW).unwrap().unwrap()).unwrap()
}

/// A chunk of migrating slots has the rows of an engine, or its snapshot, as they are. `KEEP_FIXTURE=1` writes missing files.
#[test]
fn streams_of_level_5_are_read_and_changed() {
    for kind in EngineKind::ALL {
        let (dirs, slots) = ([(); 2].map(|()| tempfile::tempdir().unwrap()), SlotSet::all());
        let (mut now, mut then) = (open(kind, dirs[0].path()), open(kind, dirs[1].path()));
        edit(&mut now, 1, write_first);
        let fixture = format!("tests/fixtures/streams-level5-{kind}.bin");
        if std::env::var_os("KEEP_FIXTURE").is_some() && !Path::new(&fixture).exists() {
            let chunk = now.slot_image(&slots).unwrap().next(&|read| read(&now)).unwrap();
            std::fs::write(&fixture, chunk.unwrap()).unwrap();
        }
        then.begin_entry(1, 1);
        then.load_slots(&slots, &std::fs::read(fixture).unwrap()).unwrap();
        then.commit(1).unwrap();
        assert_eq!(edit(&mut then, 2, go_on), edit(&mut now, 2, go_on), "{kind}");
    }
}

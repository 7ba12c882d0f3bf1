//! Values of extension types on every engine: migration, savepoints, forks, and their stored forms.

use std::any::Any;
use std::path::Path;
use std::sync::Arc;

use kvorum::storage::digest::digest_value;
use kvorum::storage::extension::ExtensionObject;
use kvorum::storage::store::{Fork, Store};
use kvorum::storage::{EncodingSettings, EngineKind, Expiry, KeyspaceRules, Object, rdb};
use kvorum::types::bloom::{Filter, Parameters};
use kvorum::types::extension::{Extension, Head, RdbField};
use kvorum::types::json::Document;
use kvorum::types::{EXTENSIONS, SlotSet};
use tempfile::TempDir;

use super::{DB, NOW, at, options};

const KEYS: [&[u8]; 2] = [b"{x}filter", b"{x}document"];

fn open(kind: EngineKind) -> (Store, TempDir) {
    let (rules, dir) = (Arc::new(KeyspaceRules::new(kind, Vec::new())), tempfile::tempdir().unwrap());
    (Store::open(dir.path(), rules, &EncodingSettings::default(), &options()).unwrap(), dir)
}

fn in_entry(store: &mut Store, index: u64, write: impl FnOnce(&mut Store)) {
    store.begin_entry(index, 1);
    write(store);
    store.commit(index).unwrap();
}

fn document(bytes: usize) -> Document {
    let text = format!(r#"{{"z":[1,-2.5,null,true],"a":"{}"}}"#, "x".repeat(bytes));
    Document::from_rdb(3, &mut [RdbField::String(text.as_bytes().into())].into_iter()).unwrap()
}

fn create(store: &mut Store, capacity: u64) {
    let filter = Filter::new(Parameters { capacity, ..Parameters::DEFAULT }).unwrap();
    for (key, head) in KEYS.into_iter().zip([Box::new(filter) as Head, Box::new(document(0))]) {
        store.engine_mut(DB, key).put_extension(at(key), ExtensionObject::new(head), Expiry::Clear, NOW).unwrap();
    }
}

/// Adds items to the filter, one edit for each, and gives the document a string of `bytes`.
fn change(store: &mut Store, items: std::ops::Range<u32>, bytes: usize) {
    let engine = store.engine_mut(DB, KEYS[0]);
    for item in items {
        let edited = engine.edit_extension(at(KEYS[0]), Filter::IDENTITY.id, NOW, &mut |head, pages| {
            let filter = (head as &mut dyn Any).downcast_mut::<Filter>().unwrap();
            for probe in filter.admit(filter.hash(&item.to_le_bytes())).unwrap() {
                pages.edit(probe.page(), &mut |page| probe.set_in(page)).unwrap();
            }
            true
        });
        edited.unwrap();
    }
    let edited = engine.edit_extension(at(KEYS[1]), Document::IDENTITY.id, NOW, &mut |head, _| {
        *(head as &mut dyn Any).downcast_mut().unwrap() = document(bytes);
        true
    });
    edited.unwrap();
}

fn filled(kind: EngineKind, capacity: u64, items: u32, bytes: usize) -> (Store, TempDir) {
    let mut opened = open(kind);
    in_entry(&mut opened.0, 1, |store| {
        create(store, capacity);
        change(store, 0..items, bytes);
    });
    opened
}

fn values(store: &Store) -> [Object; 2] {
    KEYS.map(|key| store.engine(DB, key).object(at(key), NOW).unwrap().unwrap().0)
}

#[test]
fn types_have_distinct_ids_and_valid_rdb_names() {
    for (position, entry) in EXTENSIONS.iter().enumerate() {
        let (id, (name, version)) = (entry.identity.id, entry.identity.rdb);
        assert!(EXTENSIONS[..position].iter().all(|other| other.identity.id != id && other.identity.rdb.0 != name));
        assert!(name.len() == 9 && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it)));
        assert!(version < 1 << 10);
    }
}

#[test]
fn large_values_migrate_as_they_were_when_the_image_began() {
    let expected = values(&filled(EngineKind::Hash, 2_000_000, 3000, 400_000).0);
    for kind in EngineKind::ALL {
        let (mut source, mut target) = (filled(kind, 2_000_000, 3000, 400_000), open(kind));
        let (slots, mut index) = (SlotSet::all(), 1);
        let mut image = source.0.slot_image(&slots).unwrap();
        loop {
            index += 1;
            in_entry(&mut source.0, index.into(), |store| change(store, index * 5000..index * 5000 + 50, 9));
            let Some(chunk) = image.next(&|read| read(&source.0)).unwrap() else { break };
            in_entry(&mut target.0, index.into(), |store| store.load_slots(&slots, &chunk).unwrap());
        }
        assert!(index > 3, "{kind}: the filter takes several chunks");
        assert!(values(&target.0) == expected && values(&source.0) != expected, "{kind}");
    }
}

#[test]
fn neither_a_rollback_nor_a_fork_leaves_a_trace() {
    for (kind, bytes) in EngineKind::ALL.into_iter().flat_map(|kind| [(kind, 10), (kind, 10_000)]) {
        let mut opened = filled(kind, 10, 5, bytes);
        let state = |store: &Store| {
            (values(store), KEYS.map(|key| store.engine(DB, key).memory_usage(at(key), 0, NOW).unwrap()))
        };
        let (store, changed) = (&mut opened.0, values(&filled(kind, 10, 500, 10_010 - bytes).0));
        let before = state(store);
        for index in [2, 3] {
            in_entry(store, index, |store| {
                store.begin_savepoint();
                change(store, 5..500, 10_010 - bytes);
                assert_eq!(values(store), changed, "{kind}");
                create(store, 7);
                change(store, 0..20, 1);
                store.roll_back().unwrap();
            });
            assert_eq!(state(store), before, "{kind}");
        }
        let mut fork = Fork::new(store);
        KEYS.into_iter().for_each(|key| fork.include(store, DB, key).unwrap());
        change(fork.store_mut(), 5..500, 10_010 - bytes);
        assert_eq!((values(fork.store()), state(store)), (changed, before), "{kind}");
    }
}

#[test]
fn objects_and_payloads_come_back_and_damage_is_noticed() {
    for object in values(&filled(EngineKind::Hash, 2, 5, 3).0) {
        let mut bytes = Vec::new();
        object.encode(&mut bytes);
        assert_eq!(Object::decode(&bytes).unwrap(), object);
        let payload = rdb::dump(&object, rdb::SaveOptions { encoding: &EncodingSettings::default(), compress: true });
        assert_eq!(rdb::restore(&payload).unwrap(), object);
        assert!(rdb::restore_at(kvorum::level::Level::SLOTS, &payload).is_err());
        let value = rdb::value_of(&payload).unwrap();
        assert!((0..value.len()).all(|end| rdb::decode(&value[..end]).is_err()));
        for offset in 0..bytes.len() {
            bytes[offset] ^= 1;
            let damaged = Object::decode(&bytes).ok();
            assert_ne!(damaged.map(|it| digest_value(&it, None)), Some(digest_value(&object, None)), "byte {offset}");
            bytes[offset] ^= 1;
        }
    }
}

/// A chunk of migrating slots has the rows of an engine, or its snapshot, as they are. `KEEP_FIXTURE=1` writes missing files.
#[test]
fn values_of_level_5_are_read_and_changed() {
    for kind in EngineKind::ALL {
        let (mut now, mut then, slots) = (filled(kind, 150, 500, 4100), open(kind), SlotSet::all());
        let fixture = format!("tests/fixtures/extensions-level5-{kind}.bin");
        if std::env::var_os("KEEP_FIXTURE").is_some() && !Path::new(&fixture).exists() {
            let chunk = now.0.slot_image(&slots).unwrap().next(&|read| read(&now.0)).unwrap();
            std::fs::write(&fixture, chunk.unwrap()).unwrap();
        }
        in_entry(&mut then.0, 1, |store| store.load_slots(&slots, &std::fs::read(fixture).unwrap()).unwrap());
        assert_eq!(values(&then.0), values(&now.0), "{kind}");
        [&mut then.0, &mut now.0].into_iter().for_each(|store| in_entry(store, 2, |it| change(it, 500..1100, 1)));
        assert_eq!(values(&then.0), values(&now.0), "{kind}");
    }
}

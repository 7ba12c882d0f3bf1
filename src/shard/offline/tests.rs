use std::collections::BTreeMap;

use tempfile::TempDir;

use super::*;
use crate::shard::locks::{Basis, Operation, TransactionId, Work};
use crate::shard::resolution::resolve;
use crate::shard::slots::{self, Migration, MigrationId};
use crate::storage::{Object, Placement};
use crate::types::slot::slot_of;
use crate::types::{Slot, UnixMs};

const TERM: u64 = 1;
/// One key for each of the two shards.
const KEYS: [&str; 2] = ["b", "a"];

struct Replica {
    shard: OfflineShard,
    origin: Origin,
    dir: TempDir,
}

impl Replica {
    /// Creates shard `number` of two, empty.
    fn new(number: u16, engine: EngineKind) -> Self {
        let first_slots = SlotSet::range(Slot(number * 8192), Slot(number * 8192 + 8191));
        assert!(first_slots.contains(slot_of(KEYS[usize::from(number)].as_bytes())));
        let id = ShardId(u32::from(number) + 1);
        let origin = Origin { id, first_slots, one_shard: false, in_cluster: true, databases: 16 };
        let mut placement = Vec::new();
        Placement::new(Arc::new(KeyspaceRules::new(engine, Vec::new()))).encode(&mut placement);
        let length = (placement.len() as u32).to_le_bytes();
        let dir = tempfile::tempdir().unwrap();
        let body = dir.path().join("body");
        std::fs::write(&body, [&[4][..], &[0; 9], &length, &placement, &[0; 4], &[255]].concat()).unwrap();
        Self { shard: OfflineShard::open(dir.path(), &origin, (0, LogIndex(0)), &body).unwrap(), origin, dir }
    }

    fn try_apply(&mut self, level: Level, encode: impl FnOnce(&mut Encoder<'_>)) -> io::Result<()> {
        let mut entry = vec![0; HEADER_BYTES];
        Header { level, now: UnixMs(1000), seed: 1, origin: 1, sequence: 1 }.write(&mut entry);
        encode(&mut Encoder(&mut entry));
        self.shard.apply(TERM, Some(&entry.into()))
    }

    fn apply(&mut self, encode: impl FnOnce(&mut Encoder<'_>)) {
        self.try_apply(Level::TRANSACTIONS, encode).unwrap();
    }

    fn set(&mut self, key: &str, value: &str) {
        self.apply(|encoder| encoder.command(Db(0), &[b"SET", key.as_bytes(), value.as_bytes()]));
    }

    fn lock_step(&mut self, step: Step) {
        self.apply(|encoder| encoder.lock_steps(&crate::codec::encode(&vec![step]).unwrap()));
    }

    /// Returns a copy of the shard, made by saving and reopening a snapshot.
    fn reopened(&self) -> Self {
        let (body, dir) = (self.dir.path().join("saved"), tempfile::tempdir().unwrap());
        self.shard.save(&body).unwrap();
        let shard = OfflineShard::open(dir.path(), &self.origin, self.shard.last(), &body).unwrap();
        assert_eq!(shard.digest().unwrap(), self.shard.digest().unwrap());
        Self { shard, origin: self.origin.clone(), dir }
    }
}

/// Returns the keys and values that a restore to this instant would produce.
fn restored(replicas: &[Replica; 2]) -> Vec<String> {
    let standings: BTreeMap<_, _> = replicas.iter().map(|it| (it.origin.id, it.shard.standing())).collect();
    let (shares, mut found) = (resolve(&standings).unwrap(), Vec::new());
    for replica in replicas {
        let Replica { shard, origin, dir: _dir } = replica.reopened();
        let (image, _) = shard.into_image(&shares[&origin.id]).unwrap();
        let mut note = |_, key: &[u8], _, object: &Object| {
            let Object::String(value) = object else { panic!("{object:?}") };
            found.push(format!("{}={}", key.escape_ascii(), value.escape_ascii()));
            Ok(())
        };
        image.for_each(&mut note).unwrap();
    }
    found.sort();
    found
}

#[test]
fn a_transaction_is_restored_whole_from_its_last_vote_on() {
    for engine in EngineKind::ALL {
        let mut replicas = [0, 1].map(|number| Replica::new(number, engine));
        let (id, basis) = (TransactionId { origin: 1, number: 1 }, Basis { epoch: 0, is_locked: false });
        let prepare = |key: &str| {
            let operations = vec![Operation::Command { db: Db(0), args: vec![b"INCR".to_vec(), key.into()] }];
            let (slots, shards) = (vec![slot_of(key.as_bytes())], vec![(ShardId(1), basis), (ShardId(2), basis)]);
            Step::Prepare { id, slots, basis, shards, work: Work { operations, answers: false }, not_before: UnixMs(0) }
        };
        replicas[0].set(KEYS[0], "10");
        replicas[0].lock_step(prepare(KEYS[0]));
        assert_eq!(restored(&replicas), ["b=10"], "{engine}");
        replicas[1].lock_step(prepare(KEYS[1]));
        assert_eq!(restored(&replicas), ["a=1", "b=11"], "{engine}");
        replicas[0].lock_step(Step::Commit { id, time: UnixMs(1000) });
        assert_eq!(restored(&replicas), ["a=1", "b=11"], "{engine}");
    }
}

#[test]
fn the_keys_of_a_slot_without_an_owner_are_restored_from_its_giver() {
    for engine in EngineKind::ALL {
        let mut replicas = [0, 1].map(|number| Replica::new(number, engine));
        let (source, id) = (ShardId(1), MigrationId(TERM, 1));
        let slots = SlotSet::from_iter([slot_of(KEYS[0].as_bytes())]);
        let mut list = Vec::new();
        KeyspaceRules::new(engine, Vec::new()).encode(&mut list);
        let step = |replica: &mut Replica, step: slots::Step| {
            replica.apply(|encoder| encoder.step(&crate::codec::encode(&(TERM, step)).unwrap(), &list));
        };
        replicas[0].set(KEYS[0], "old");
        step(&mut replicas[1], slots::Step::Expect { source, slots: slots.clone(), generation: 2 });
        let migration = Migration { id, slots, generation: 2 };
        step(&mut replicas[0], slots::Step::Give { target: ShardId(2), migration });
        assert_eq!(replicas[0].shard.digest().unwrap(), Digest::default(), "the key is hidden");
        assert_eq!(restored(&replicas), ["b=old"], "{engine}");
        step(&mut replicas[1], slots::Step::Take { source, id, parts: 0 });
        replicas[1].set(KEYS[0], "new");
        assert_eq!(restored(&replicas), ["b=new"], "{engine}");
    }
}

#[test]
fn keys_amid_a_change_of_engines_are_restored_once() {
    let mut replicas = [0, 1].map(|number| Replica::new(number, EngineKind::Hash));
    let mut list = Vec::new();
    KeyspaceRules::new(EngineKind::Lsm, Vec::new()).encode(&mut list);
    let replica = &mut replicas[0];
    ["b", "c", "f"].into_iter().for_each(|key| replica.set(key, "1"));
    replica.apply(|encoder| encoder.keyspaces(&list));
    let portion = replica.shard.shard.store.read().next_portion(1, usize::MAX).unwrap().unwrap();
    assert!((1..3).contains(&portion.values.len()));
    replica.apply(|encoder| {
        for it in &portion.values {
            encoder.transfer(it.db, (it.from as u8, it.to as u8), &it.key, it.expires_at, &it.object);
        }
        encoder.reached(portion.until);
    });
    assert_eq!(restored(&replicas), ["b=1", "c=1", "f=1"]);
}

#[test]
fn entries_that_cannot_be_replayed_are_refused() {
    let error = |level, name: &[u8]| {
        Replica::new(0, EngineKind::Hash)
            .try_apply(level, |encoder| encoder.setting(name, b"1"))
            .unwrap_err()
            .to_string()
    };
    assert!(error(Level(99), b"databases").contains("needs feature level 99"));
    assert!(error(Level::TRANSACTIONS, ROWS_OF).contains("does not follow from their log"));
}

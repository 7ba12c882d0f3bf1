//! Compaction between writes, scans, snapshots and migrations must not change any observable result.

use std::hash::{DefaultHasher, Hash, Hasher};

use super::*;
use crate::storage::extension::ExtensionObject;
use crate::storage::streams::{Pending, StreamEngine};
use crate::storage::{ListEnd, ListEngine, ScoreRule, SetEngine, ZsetEngine, engines};
use crate::types::compaction::Compaction;
use crate::types::slot::slot_of;
use crate::types::{StreamId, json};

const KINDS: u64 = 7;

/// An engine under a seeded workload, with a hash of each observed result.
struct Run {
    engine: HashEngine,
    rng: Rng,
    now: UnixMs,
    cursor: ScanCursor,
    snapshots: Vec<(HashSnapshot, SlotCursor)>,
    shown: Vec<u64>,
}

impl Run {
    fn show(&mut self, what: impl Hash) {
        let mut hasher = DefaultHasher::new();
        what.hash(&mut hasher);
        self.shown.push(hasher.finish());
    }

    /// Returns a random value. Most are short, but some are too long for a slab block or to be stored inline.
    fn bytes(&mut self) -> Vec<u8> {
        let limit = if self.rng.below(12) == 0 { [700, 3000, 20_000][self.rng.below(3) as usize] } else { 40 };
        vec![b'a' + self.rng.below(26) as u8; self.rng.below(limit) as usize]
    }

    fn add(&mut self, kind: u64, key: &str, number: u64) {
        let (key, name, value) = (at(key), format!("n{number}").into_bytes(), self.bytes());
        let due = (self.rng.below(4) == 0).then(|| UnixMs(self.now.0 + self.rng.below(300) as i64));
        let (engine, now) = (&mut self.engine, self.now);
        match kind {
            0 => engine.set_string(key, &value, due.map_or(Expiry::Clear, Expiry::At), now),
            1 => engine
                .hash_set(key, &[(&name, &value)], now)
                .and_then(|_| engine.set_field_expiry(key, &name, due, now).map(drop)),
            2 => engine.set_add(key, &[&name], now).map(drop),
            3 => engine.zset_add(key, &[(&name, value.len() as f64)], ScoreRule::default(), now).map(drop),
            4 => engine.list_push(key, ListEnd::Tail, &[&value], now).map(drop),
            5 => engine
                .edit_stream(key, now, true, &mut |stream| {
                    let id = StreamId { ms: stream.head().last.ms + 1, seq: 0 };
                    stream.append(id, &[&name, &value])?;
                    if id.ms % 64 == 1 {
                        let group = stream.create_group(&id.ms.to_le_bytes(), id, None)?;
                        let consumer = stream.create_consumer(group, &name, now)?;
                        for ms in id.ms.saturating_sub(200)..=id.ms {
                            stream.put_pending(group, StreamId { ms, seq: 0 }, Pending::delivered(consumer, now, 1))?;
                        }
                    }
                    Ok(true)
                })
                .map(drop),
            _ => {
                let text = String::from_utf8(value).unwrap();
                let members = String::from_iter((0..number % 40).map(|it| format!(r#""member number {it}":[{it}],"#)));
                let text = format!(r#"{{{members}"text":"{text}","numbers":{:?}}}"#, [0.5; 20]);
                let head = Box::new(json::Document::new(json::parse(text.as_bytes()).unwrap()).unwrap());
                engine.put_object(key, Object::Extension(Box::new(ExtensionObject { head, pages: Vec::new() })), due)
            }
        }
        .unwrap();
    }

    fn remove(&mut self, kind: u64, key: &str, number: u64) {
        let (key, name, engine, now) = (at(key), format!("n{number}").into_bytes(), &mut self.engine, self.now);
        match kind {
            1 => engine.hash_remove(key, &[&name], now).map(drop),
            2 => engine.set_remove(key, &[&name], now).map(drop),
            3 => engine.zset_remove(key, &[&name], now).map(drop),
            4 => engine.list_pop(key, ListEnd::Head, 1, now, &mut |_| {}).map(drop),
            5 => engine.edit_stream(key, now, false, &mut |it| it.remove(StreamId { ms: number, seq: 0 })).map(drop),
            _ => engine.remove(key, now).map(drop),
        }
        .unwrap();
    }

    /// Writes to a random key. One key per collection type grows large, and half of the other writes go to one slot.
    fn write(&mut self) {
        let (kind, choice) = (self.rng.below(KINDS), self.rng.below(100));
        let key = match choice {
            0..20 => format!("{{crowded}}{kind}"),
            20..60 => format!("{{crowded}}{kind}:{choice}"),
            _ => format!("{kind}:{choice}"),
        };
        let (elements, action) = (if choice < 20 { 600 } else { 12 }, self.rng.below(100));
        for _ in 0..=self.rng.below(elements / 12) * u64::from((1..6).contains(&kind)) {
            let number = self.rng.below(elements);
            match action {
                0..60 => self.add(kind, &key, number),
                60..98 => self.remove(kind, &key, number),
                _ => self.remove(0, &key, number),
            }
        }
        self.show(self.engine.memory_usage(at(&key), 0, self.now).unwrap());
    }

    fn scan(&mut self) {
        let mut keys = Vec::new();
        let visit = &mut |key: &[u8], _| {
            keys.push(key.to_vec());
            true
        };
        self.cursor = self.engine.scan(DB, self.cursor, 20, self.now, visit).unwrap();
        self.show(keys);
    }

    fn step_snapshot(&mut self) {
        let Some((snapshot, cursor)) = self.snapshots.pop() else { return };
        match snapshot.serialise_slot(&self.engine, cursor) {
            Some(next) => self.snapshots.insert(0, (snapshot, next)),
            None => self.show(Vec::from_iter(snapshot.finish())),
        }
    }

    /// Snapshots the crowded slot, clears it, and loads it again.
    fn migrate(&mut self, mut between: impl FnMut(&mut HashEngine)) {
        let slots = SlotSet::from_iter([slot_of(b"crowded")]);
        let (snapshot, mut next) = (self.engine.begin_snapshot_of(&slots), Some(SlotCursor::default()));
        while self.engine.clear_slots(&slots, None, 30) > 0 || next.is_some() {
            between(&mut self.engine);
            next = next.and_then(|cursor| snapshot.serialise_slot(&self.engine, cursor));
        }
        for chunk in snapshot.finish() {
            self.engine.load_chunk(&chunk).unwrap();
            between(&mut self.engine);
        }
    }
}

/// Runs the workload, calling `between` between operations. Returns the hashes of the observed results.
fn shown(seed: u64, mut between: impl FnMut(&mut HashEngine)) -> Vec<u64> {
    let (rng, cursor) = (Rng::new(seed), ScanCursor::START);
    let mut run = Run { engine: engine(), rng, now: NOW, cursor, snapshots: Vec::new(), shown: Vec::new() };
    for _ in 0..2500 {
        run.now.0 += 1;
        match run.rng.below(400) {
            0 => run.migrate(&mut between),
            1..3 => run.snapshots.push((run.engine.begin_snapshot(), SlotCursor::default())),
            3..50 => run.step_snapshot(),
            50..70 => run.scan(),
            70..80 => {
                let keys = run.engine.expire_due(run.now, 20, &mut |_, _| {}).unwrap();
                let fields = run.engine.expire_fields_due(run.now, 20, &mut |_, _, _| {}).unwrap();
                run.show((keys, fields));
            }
            80..90 => {
                run.engine.set_savepoint(true);
                (0..5).for_each(|_| run.write());
                run.engine.roll_back();
            }
            _ => run.write(),
        }
        between(&mut run.engine);
        run.show(run.engine.database(DB).map(|database| database.amount().bytes));
    }
    let all = engines::snapshot(&mut run.engine);
    run.show(all);
    run.shown
}

#[test]
fn compaction_changes_nothing_that_an_engine_shows() {
    for seed in 0..4 {
        let (mut compaction, mut rng, mut walks) = (Compaction::new(|_| true), Rng::new(seed), 0);
        let compacted = shown(seed, |engine| {
            let visits = 1 + rng.below(300) as usize;
            walks += usize::from(compaction.step(visits, |compaction| engine.compact(compaction)));
        });
        let expected = shown(seed, |_| {});
        assert_eq!(compacted.iter().zip(&expected).position(|(it, expected)| it != expected), None, "seed {seed}");
        assert!(walks >= 5 && compaction.moved > 10_000, "{walks} walks have moved {}", compaction.moved);
    }
}

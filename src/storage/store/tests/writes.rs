//! Seeded random writes to small and large values of every core type.

use crate::storage::store::Store;
use crate::storage::streams::{Holder, IdRange, Pending, StreamEdit, Threshold, Trim};
use crate::storage::{Address, Engine, Expiry, ListEnd, ScoreRule, StorageResult};
use crate::types::rng::Rng;
use crate::types::{Db, StreamId, UnixMs};

pub(super) const DATABASES: [Db; 2] = [Db(0), Db(3)];
const TYPES: [&str; 6] = ["string", "hash", "set", "zset", "list", "stream"];
const KEYS_PER_TYPE: u64 = 2;

/// A generator of writes to the keys of one slot.
#[derive(Clone, Copy)]
pub(super) struct Writes {
    /// The hash tag of the keys.
    pub(super) tag: &'static str,
    /// Number of elements in a large value.
    pub(super) large: u64,
}

fn names(numbers: impl Iterator<Item = u64>) -> Vec<Vec<u8>> {
    numbers.map(|number| format!("element:{number}").into_bytes()).collect()
}

impl Writes {
    fn key(self, kind: &str, number: u64) -> Vec<u8> {
        format!("{{{}}}{kind}{number}", self.tag).into_bytes()
    }

    pub(super) fn keys(self) -> Vec<(Db, Vec<u8>)> {
        let mut keys = Vec::new();
        for db in DATABASES {
            for kind in TYPES {
                keys.extend((0..KEYS_PER_TYPE).map(|number| (db, self.key(kind, number))));
            }
        }
        keys
    }

    /// Gives the first key of each type in database 0 a large value. `only` restricts this to one index of `TYPES`.
    pub(super) fn fill(self, store: &mut Store, only: Option<u64>, now: UnixMs) {
        for (_, kind) in (0_u64..).zip(TYPES).filter(|(number, _)| only.is_none_or(|only| only == *number)) {
            let key = self.key(kind, 0);
            let (at, engine) = (Address::new(Db(0), &key), store.engine_mut(Db(0), &key));
            engine.remove(at, now).unwrap();
            add(engine, kind, at, &names(0..self.large), &mut Rng::new(1), now).unwrap();
        }
    }

    /// Performs one random write, and returns its result as text.
    pub(super) fn run(self, store: &mut Store, seed: u64, now: UnixMs) -> String {
        let rng = &mut Rng::new(seed);
        let kind = TYPES[rng.below(6) as usize];
        let mut pick = || (DATABASES[usize::from(rng.below(4) == 0)], self.key(kind, rng.below(3) / 2));
        let (one, other) = (pick(), pick());
        let (at, to) = (Address::new(one.0, &one.1), Address::new(other.0, &other.1));
        let engine = store.engine_mut(at.db, at.key);
        let bound = [8, 60, self.large * 2][rng.below(3) as usize];
        let count = [1, 1, 3, 50][rng.below(4) as usize];
        let elements = names((0..count).map(|_| rng.below(bound)));
        let time = Some(UnixMs(now.0 + rng.below(3000) as i64)).filter(|_| rng.below(4) > 0);
        let result = match rng.below(50) {
            0 => engine.remove(at, now).map(text),
            1 | 2 => engine.set_expiry(at, time, now).map(text),
            3 | 4 => engine.transfer(at, to, true, now).map(text),
            5 => engine.transfer(at, to, false, now).map(text),
            6 => match engine.object(at, now).unwrap() {
                Some((object, _)) => engine.put_object(to, object, time).map(text),
                None => engine.set_string(at, b"12", Expiry::At(now), now).map(text),
            },
            7..25 => add(engine, kind, at, &elements, rng, now),
            _ => change(engine, kind, at, &elements, (time, now), rng),
        };
        text(result)
    }
}

fn text(value: impl std::fmt::Debug) -> String {
    format!("{value:?}")
}

fn add(
    engine: &mut dyn Engine,
    kind: &str,
    at: Address<'_>,
    elements: &[Vec<u8>],
    rng: &mut Rng,
    now: UnixMs,
) -> StorageResult<String> {
    let elements: Vec<&[u8]> = elements.iter().map(Vec::as_slice).collect();
    let value = vec![rng.below(256) as u8; if elements.len() < 4 && rng.below(20) == 0 { 1500 } else { 30 }];
    match kind {
        "string" => {
            let suffix = value.repeat(elements.len());
            engine.patch_string(at, now, &[], &mut |bytes| bytes.extend_from_slice(&suffix)).map(text)
        }
        "hash" => {
            let pairs: Vec<(&[u8], &[u8])> = elements.iter().map(|field| (*field, &value[..])).collect();
            let added =
                if rng.below(2) == 0 { engine.hash_set(at, &pairs, now) } else { engine.hash_update(at, &pairs, now) };
            added.map(text)
        }
        "set" => engine.set_add(at, &elements, now).map(text),
        "zset" => {
            let scored: Vec<(&[u8], f64)> = elements.iter().map(|member| (*member, rng.below(100) as f64)).collect();
            engine.zset_add(at, &scored, ScoreRule::default(), now).map(text)
        }
        "list" => engine.list_push(at, [ListEnd::Head, ListEnd::Tail][rng.below(2) as usize], &elements, now).map(text),
        _ => {
            let edited = engine.edit_stream(at, now, true, &mut |stream| {
                for &element in &elements {
                    let id = StreamId::new(stream.head().last.ms + 1, 0);
                    stream.append(id, &[&b"field"[..], element])?;
                }
                Ok(true)
            });
            edited.map(text)
        }
    }
}

fn change(
    engine: &mut dyn Engine,
    kind: &str,
    at: Address<'_>,
    elements: &[Vec<u8>],
    (time, now): (Option<UnixMs>, UnixMs),
    rng: &mut Rng,
) -> StorageResult<String> {
    let elements: Vec<&[u8]> = elements.iter().map(Vec::as_slice).collect();
    let (first, count) = (elements[0], elements.len() as u64);
    let mut seen: Vec<Vec<u8>> = Vec::new();
    let result = match (kind, rng.below(8)) {
        ("string", 0) => engine.set_string(at, &first.repeat(count as usize * 40), Expiry::Keep, now).map(text),
        ("string", 1 | 2) => engine.edit_string(at, now, &mut |bytes| bytes.truncate(bytes.len() / 4 * 3)).map(text),
        ("string", _) => {
            let start = rng.below(600) as usize;
            let end = start + first.len();
            let patched = engine.patch_string(at, now, &[start..end], &mut |bytes| {
                bytes.resize(bytes.len().max(end), 0);
                bytes[start..end].copy_from_slice(first);
            });
            patched.map(text)
        }
        ("hash", 0..4) => engine.set_field_expiry(at, first, time, now).map(text),
        ("hash", _) => engine.hash_remove(at, &elements, now).map(text),
        ("set", 0..3) => engine.set_pop(at, rng, now, &mut |member| seen.push(member.to_vec())).map(text),
        ("set", _) => engine.set_remove(at, &elements, now).map(text),
        ("zset", 0..4) => engine.zset_remove(at, &elements, now).map(text),
        ("zset", way) => {
            let len = engine.zset(at, now)?.map_or(1, |zset| zset.len());
            let start = rng.below(len);
            let ranks = start..len.min(start + count);
            engine.zset_remove_range(at, ranks, way == 4, now, &mut |member, _| seen.push(member.to_vec())).map(text)
        }
        ("list", way) => {
            let Some(len) = engine.list(at, now)?.map(|list| list.len()) else { return Ok(String::new()) };
            let index = rng.below(len);
            match way {
                0 => engine.list_insert(at, index, first, now).map(text),
                1 => engine.list_set(at, index, first, now).map(text),
                2 => engine.list_remove(at, &[index..len.min(index + count * count)], now).map(text),
                3 if len > 10 => engine.list_remove(at, &[0..2, len - 3..len], now).map(text),
                4 => {
                    let ranges: Vec<_> = (index..len).step_by(300).map(|start| start..start + 1).collect();
                    engine.list_remove(at, &ranges, now).map(text)
                }
                _ => {
                    let end = [ListEnd::Head, ListEnd::Tail][rng.below(2) as usize];
                    engine.list_pop(at, end, count, now, &mut |element| seen.push(element.to_vec())).map(text)
                }
            }
        }
        _ => {
            let edited = engine.edit_stream(at, now, false, &mut |stream| {
                for _ in 0..=count.min(10) {
                    seen.push(edit_stream(stream, rng, now)?.into_bytes());
                }
                Ok(true)
            });
            edited.map(text)
        }
    };
    Ok(text((result?, seen)))
}

fn edit_stream(stream: &mut dyn StreamEdit, rng: &mut Rng, now: UnixMs) -> StorageResult<String> {
    let head = stream.head();
    let id = StreamId::new(head.last.ms.saturating_sub(rng.below(12)).max(1), 0);
    let (group_name, consumer_name) = ([b'g', rng.below(2) as u8], [b'c', rng.below(2) as u8]);
    let Some((group, group_head)) = stream.group(&group_name)? else {
        return stream.create_group(&group_name, id, None).map(|_| text("group"));
    };
    let Some((consumer, _)) = stream.consumer(group, &consumer_name)? else {
        return stream.create_consumer(group, &consumer_name, now).map(|_| text("consumer"));
    };
    match rng.below(30) {
        0 => stream.destroy_group(group, &group_name).map(text),
        1 | 2 => stream.remove_consumer(group, consumer, &consumer_name).map(text),
        3 | 4 => stream.set_group(group, id, Some(rng.below(9))).map(text),
        5 | 6 => stream.touch_consumer(group, consumer, Some(now), Some(now)).map(text),
        7 => stream.index_pending(group).map(text),
        8..11 => stream.remove(id).map(text),
        11..14 => {
            let threshold = Threshold::MaxLen(head.len.saturating_sub(rng.below(4).pow(4) * 2));
            stream.trim(&Trim { threshold, approximate: rng.below(2) == 0, limit: None }).map(text)
        }
        14..17 => stream.remove_pending(group, id).map(text),
        17 => {
            let holder = Holder::Nobody { turn: group_head.next_turn };
            stream.put_pending(group, id, Pending { holder, deliveries: 2 }).map(text)
        }
        18 | 19 => {
            let old = stream.producer_row(b"\x09")?;
            stream.set_producer_row(b"\x09".to_vec(), (rng.below(2) == 0).then(|| id.to_bytes().to_vec()));
            Ok(text(old))
        }
        20..23 => {
            let mut ids = Vec::new();
            stream.pending_by_rank(group, &mut |id, _| {
                ids.push(id);
                true
            })?;
            stream.entries(IdRange::from(id), true, &mut |id, _| {
                ids.push(id);
                true
            })?;
            Ok(text(ids))
        }
        _ => stream.put_pending(group, id, Pending::delivered(consumer, now, rng.below(5))).map(text),
    }
}

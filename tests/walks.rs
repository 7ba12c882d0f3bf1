//! Walks and draws over more keys and fields than fit one step, on every engine.

use std::collections::BTreeSet;

use crate::client::Client;
use kvorum::resp::Protocol;
use kvorum::storage::{EngineKind, KeyspaceRule};
use kvorum::types::slot::slot_of;
use kvorum::types::{Db, Slot, SlotSet};

/// Keys and fields of a test: more than any compact encoding holds.
const COUNT: usize = 3000;

fn words(request: &str) -> Vec<&[u8]> {
    request.split(' ').map(str::as_bytes).collect()
}

/// The bulk strings of a reply, however nested.
fn bulks(reply: &[u8]) -> Vec<String> {
    let text = std::str::from_utf8(reply).expect("test data is text");
    let lines: Vec<&str> = text.split("\r\n").collect();
    let bulk = |pair: &[&str]| pair[0].starts_with('$').then(|| pair[1].to_owned());
    lines.windows(2).filter_map(bulk).collect()
}

/// Walks to the end; returns all elements, and checks that no step is far larger than asked for.
fn walk(client: &mut Client, step: impl Fn(&str) -> String, most: usize) -> Vec<String> {
    let mut elements = Vec::new();
    let mut cursor = "0".to_owned();
    for _ in 0..=COUNT {
        let mut found = bulks(&client.request(&words(&step(&cursor))));
        cursor = found.remove(0);
        assert!(found.len() <= most, "a step has {} elements", found.len());
        assert!(cursor.parse::<u64>().expect("the cursor is a number") < 1 << 53);
        elements.extend(found);
        if cursor == "0" {
            return elements;
        }
    }
    panic!("the walk does not end");
}

/// Walks to the end with something done between two steps, which is told how many there were; returns what was met.
fn walk_during(
    client: &mut Client,
    step: impl Fn(&str) -> String,
    mut act: impl FnMut(&mut Client, usize),
) -> BTreeSet<String> {
    let (mut cursor, mut seen) = ("0".to_owned(), BTreeSet::new());
    for steps in 0..=COUNT {
        let mut found = bulks(&client.request(&words(&step(&cursor))));
        cursor = found.remove(0);
        seen.extend(found);
        if cursor == "0" {
            return seen;
        }
        act(client, steps);
    }
    panic!("the walk does not end");
}

fn several_engines() -> Vec<KeyspaceRule> {
    [("a", EngineKind::Lsm), ("b", EngineKind::BTree)]
        .map(|(name, engine)| KeyspaceRule {
            name: name.to_owned(),
            db: Db(0),
            prefix: format!("key:{}", if name == "a" { "1" } else { "2" }).into_bytes(),
            engine,
            read_policy: None,
            memory: Default::default(),
        })
        .into()
}

fn clients() -> Vec<Client> {
    let mut clients: Vec<Client> = EngineKind::ALL.into_iter().map(|engine| Client::new(engine, Vec::new())).collect();
    clients.push(Client::new(EngineKind::Hash, several_engines()));
    clients
}

#[test]
fn scan_visits_every_key() {
    for mut client in clients() {
        for number in 0..COUNT {
            client.request(&words(&format!("SET key:{number} x")));
        }
        client.request(&words("HSET hash f v"));
        for count in [1, 10, 100, 10_000] {
            let found = walk(&mut client, |cursor| format!("SCAN {cursor} COUNT {count}"), 10 * count + 100);
            assert_eq!(found.iter().collect::<BTreeSet<_>>().len(), COUNT + 1);
        }
        let found = walk(&mut client, |cursor| format!("SCAN {cursor} COUNT 50 MATCH key:2*"), 2000);
        assert_eq!(found.into_iter().collect::<BTreeSet<_>>().len(), 1111);
        let found = walk(&mut client, |cursor| format!("SCAN {cursor} COUNT 50 TYPE hash"), 1);
        assert_eq!(found, ["hash"]);
        // Keys that are there from the beginning to the end are found whatever happens to others.
        let seen = walk_during(
            &mut client,
            |cursor| format!("SCAN {cursor} COUNT 20"),
            |client, steps| {
                client.request(&words(&format!("DEL key:{}", steps * 2 + 1)));
                client.request(&words(&format!("SET new:{steps} x")));
            },
        );
        assert!((0..COUNT).step_by(2).all(|number| seen.contains(&format!("key:{number}"))));
    }
}

/// What is there from the beginning of a walk to its end is met, though the whole value is rewritten meanwhile.
#[test]
fn values_may_be_replaced_under_a_walk() {
    for mut client in clients() {
        for number in 0..COUNT {
            client.request(&words(&format!("ZADD zset {number} member:{number}")));
            client.request(&words(&format!("HSET hash field:{number} x")));
        }
        for number in 0..10 {
            client.request(&words(&format!("HSET few field:{} x", number * 100)));
        }
        let seen = walk_during(
            &mut client,
            |cursor| format!("ZSCAN zset {cursor} COUNT 100"),
            |client, _| drop(client.request(&words("ZUNIONSTORE zset 1 zset WEIGHTS -1"))),
        );
        assert_eq!(seen.iter().filter(|met| met.starts_with("member:")).count(), COUNT);
        for number in 0..COUNT {
            client.request(&words(&format!("SADD set member:{number}")));
        }
        let seen = walk_during(
            &mut client,
            |cursor| format!("SSCAN set {cursor} COUNT 100"),
            |client, _| {
                client.request(&words("SADD more x:1 x:2 x:3"));
                client.request(&words("SUNIONSTORE set more set"));
            },
        );
        assert_eq!(seen.iter().filter(|met| met.starts_with("member:")).count(), COUNT);
        for (step, replace, left) in
            [("ZSCAN zset", "ZRANGESTORE zset zset 1000 1009", 10), ("HSCAN hash", "RENAME few hash", 10)]
        {
            let mut found = bulks(&client.request(&words(&format!("{step} 0 COUNT 10"))));
            let cursor = found.remove(0);
            client.request(&words(replace));
            let found = bulks(&client.request(&words(&format!("{step} {cursor} COUNT 10"))));
            assert_eq!((found[0].as_str(), found.len()), ("0", 1 + 2 * left), "{step}");
        }
    }
}

#[test]
fn a_key_that_is_restored_in_its_place_is_met() {
    for mut client in clients() {
        for number in 0..COUNT {
            client.request(&words(&format!("HSET {{slot}}:{number} field x")));
        }
        let dump = client.request(&words("DUMP {slot}:0"));
        let begin = dump.iter().position(|byte| *byte == b'\n').expect("a bulk string") + 1;
        let seen = walk_during(
            &mut client,
            |cursor| format!("SCAN {cursor} COUNT 20"),
            |client, steps| {
                for restored in steps * 20..(steps + 1) * 20 {
                    let key = format!("{{slot}}:{restored}");
                    let restore: [&[u8]; 5] =
                        [b"RESTORE", key.as_bytes(), b"0", &dump[begin..dump.len() - 2], b"REPLACE"];
                    assert_eq!(client.request(&restore), b"+OK\r\n");
                }
            },
        );
        assert_eq!(seen.len(), COUNT);
    }
}

/// Anybody may send any number.
#[test]
fn cursors_that_no_server_gave_out_are_taken() {
    for mut client in clients() {
        for number in 0..500 {
            client.request(&words(&format!("SET key:{number} x")));
            client.request(&words(&format!("HSET hash field:{number} x")));
            client.request(&words(&format!("SADD set member:{number}")));
            client.request(&words(&format!("ZADD zset {number} member:{number}")));
        }
        client.request(&words("SADD small 1 2 3"));
        let edges = (0..64).flat_map(|bit| [(1_u64 << bit) - 1, 1 << bit, (1 << bit) + 1]);
        let mut random = 0x9e37_79b9_7f4a_7c15_u64;
        let any = std::iter::repeat_with(move || {
            random = random.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
            random >> (random % 64)
        });
        for cursor in edges.chain([u64::MAX]).chain(any.take(1000)) {
            for step in ["SCAN {}", "HSCAN hash {}", "SSCAN set {}", "SSCAN small {}", "ZSCAN zset {}"] {
                for count in [1, 10_000] {
                    let request = format!("{} COUNT {count}", step.replace("{}", &cursor.to_string()));
                    assert!(client.request(&words(&request)).starts_with(b"*2"), "{request}");
                }
            }
        }
    }
}

#[test]
fn random_keys_come_from_all_engines() {
    let mut client = Client::new(EngineKind::Hash, several_engines());
    for number in 0..300 {
        client.request(&words(&format!("SET key:{number} x")));
    }
    let mut first_digits = BTreeSet::new();
    for _ in 0..100 {
        // The generator of reads follows the number of writes.
        client.request(&words("SET key:0 x"));
        let [key] = bulks(&client.request(&words("RANDOMKEY"))).try_into().expect("there is one key");
        first_digits.insert(key.as_bytes()[4]);
    }
    assert!(first_digits.is_superset(&BTreeSet::from([b'1', b'2', b'3'])));
}

#[test]
fn hscan_and_hrandfield_see_every_field() {
    for mut client in clients() {
        for number in 0..COUNT {
            client.request(&words(&format!("HSET hash field:{number} {number}")));
        }
        let found = walk(&mut client, |cursor| format!("HSCAN hash {cursor} COUNT 50"), 2000);
        let fields: BTreeSet<_> = found.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect();
        assert_eq!(fields.len(), COUNT);
        assert!(fields.iter().all(|(field, value)| *field == format!("field:{value}")));
        let found = walk(&mut client, |cursor| format!("HSCAN hash {cursor} COUNT 50 MATCH field:1? NOVALUES"), 20);
        assert_eq!(found.into_iter().collect::<BTreeSet<_>>().len(), 10);

        for (count, expected) in [(1, 1), (10, 10), (1500, 1500), (2999, 2999), (5000, COUNT)] {
            let found = bulks(&client.request(&words(&format!("HRANDFIELD hash {count}"))));
            assert_eq!(found.len(), expected);
            assert_eq!(found.into_iter().collect::<BTreeSet<_>>().len(), expected, "{count} different fields");
        }
        let found = bulks(&client.request(&words("HRANDFIELD hash -5000 WITHVALUES")));
        assert_eq!(found.len(), 10_000);
        assert!(found.chunks(2).all(|pair| pair[0] == format!("field:{}", pair[1])));
        let drawn = found.chunks(2).map(|pair| pair[0].clone()).collect::<BTreeSet<_>>().len();
        assert!((1000..COUNT).contains(&drawn), "{drawn} different fields of {COUNT} in 5000 draws");
        client.protocol = Protocol::Resp3;
        assert!(client.request(&words("HRANDFIELD hash 2 WITHVALUES")).starts_with(b"*2\r\n*2\r\n"));
        assert!(client.request(&words("HRANDFIELD hash -100000000")).starts_with(b"-ERR reply exceeds"));
        client.now.0 += 1;
    }
}

#[test]
fn values_that_are_not_asked_for_take_no_room() {
    for engine in EngineKind::ALL {
        let mut client = Client::new(engine, Vec::new());
        client.shared.bulk_max_bytes = 1 << 20;
        for number in 0..20 {
            client.request(&[b"HSET", b"hash", format!("field:{number}").as_bytes(), &[b'v'; 100_000]]);
        }
        let fields = client.request(&words("HRANDFIELD hash -100"));
        assert_eq!(bulks(&fields).len(), 100, "{engine:?}");
        assert!(client.request(&words("HRANDFIELD hash -100 WITHVALUES")).starts_with(b"-ERR reply exceeds"));
    }
}

/// Writes keys; returns some ranges of slots, and the keys in them and outside.
fn keys_around_a_scope(client: &mut Client) -> (SlotSet, Vec<String>, Vec<String>) {
    let mut keys: Vec<String> = (0..300).map(|number| format!("key:{number}")).collect();
    keys.sort();
    for key in &keys {
        client.request(&words(&format!("SET {key} v")));
    }
    let scope: SlotSet = (1000..5000).chain(9000..12000).map(Slot).collect();
    let (inside, outside) = keys.into_iter().partition(|key| scope.contains(slot_of(key.as_bytes())));
    (scope, inside, outside)
}

fn sorted(mut keys: Vec<String>) -> Vec<String> {
    keys.sort();
    keys
}

#[test]
fn reads_of_all_keys_keep_to_their_scope() {
    for (number, mut client) in clients().into_iter().enumerate() {
        let (scope, inside, _) = keys_around_a_scope(&mut client);
        client.scope = Some(scope);
        let count = format!(":{}\r\n", inside.len()).into_bytes();
        assert_eq!(client.request(&words("DBSIZE")), count);
        assert_eq!(sorted(bulks(&client.request(&words("KEYS *")))), inside);
        for options in ["COUNT 7", "MATCH key:*"] {
            assert_eq!(sorted(walk(&mut client, |cursor| format!("SCAN {cursor} {options}"), 300)), inside);
        }
        if EngineKind::ALL.get(number) == Some(&EngineKind::BTree) {
            assert_eq!(client.request(&words("KEYCOUNT - +")), count);
            assert_eq!(bulks(&client.request(&words("KEYRANGE - + LIMIT 20"))), inside[..20]);
        }
    }
}

#[test]
fn a_step_in_a_scope_keeps_to_its_count_in_a_large_slot() {
    for mut client in EngineKind::ALL.map(|engine| Client::new(engine, Vec::new())) {
        (0..400).for_each(|number| drop(client.request(&words(&format!("SET {{tag}}{number} v")))));
        client.scope = Some(SlotSet::all());
        assert_eq!(walk(&mut client, |cursor| format!("SCAN {cursor} COUNT 10"), 11).len(), 400);
    }
}

#[test]
fn a_flush_spares_other_slots_also_those_that_are_given_away() {
    for (flush, has_given) in [("FLUSHDB", false), ("FLUSHALL", true)] {
        for mut client in clients() {
            let (scope, _, outside) = keys_around_a_scope(&mut client);
            if has_given {
                client.store.set_slots(scope.clone(), SlotSet::all().difference(&scope), true);
            }
            client.scope = Some(scope);
            assert_eq!(client.request(&words(flush)), b"+OK\r\n");
            client.store.set_slots(SlotSet::all(), SlotSet::new(), false);
            client.scope = None;
            assert_eq!(sorted(bulks(&client.request(&words("KEYS *")))), outside, "{flush}");
        }
    }
}

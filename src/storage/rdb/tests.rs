use super::*;
use crate::storage::hash::HashEngine;
use crate::storage::{Address, EncodingSettings, Engine};
use crate::types::UnixMs;
use crate::types::rng::Rng;

fn dumped(object: &Object) -> Vec<u8> {
    dump(object, SaveOptions { encoding: &EncodingSettings::default(), compress: true })
}

fn text(text: &str) -> Vec<u8> {
    text.as_bytes().to_vec()
}

fn numbered(prefix: &str, count: usize) -> Vec<Vec<u8>> {
    (0..count).map(|i| format!("{prefix}{i}").into_bytes()).collect()
}

/// Returns objects of various kinds, with sizes around the encoding thresholds.
fn samples() -> Vec<Object> {
    let mut samples = vec![
        Object::String(Vec::new()),
        Object::String(text("12345")),
        Object::String(text("-9223372036854775808")),
        Object::String(text("aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa")),
        Object::String((0..=255).collect()),
        Object::Set(vec![text("3"), text("x")]),
        Object::Set(vec![text("-5"), text("40000"), text("9000000000")]),
        Object::Zset(vec![
            (text("min"), f64::NEG_INFINITY),
            (text("m"), -1.5),
            (text("17"), 0.1),
            (text("a"), 1.0),
            (text("b"), 1.0),
            (text("big"), 1e300),
            (text("max"), f64::INFINITY),
        ]),
    ];
    for count in [1, 2, 127, 128, 129, 511, 512, 513, 5000] {
        samples.push(Object::List(numbered("element", count)));
        samples.push(Object::Set(numbered("member", count)));
        let mut sorted = (0..count as i64).map(|i| i * i - 1000).collect::<Vec<_>>();
        sorted.sort_unstable();
        sorted.dedup();
        samples.push(Object::Set(sorted.iter().map(|i| i.to_string().into_bytes()).collect()));
        samples.push(Object::Hash(numbered("field", count).into_iter().zip(numbered("", count)).collect()));
        let scored = numbered("member", count).into_iter().enumerate().map(|(i, member)| (member, i as f64 / 4.0));
        samples.push(Object::Zset(scored.collect()));
    }
    for length in [63, 64, 65, 4096, 70_000] {
        let long = vec![b'l'; length];
        samples.push(Object::List(vec![long.clone(), text("1"), long.clone()]));
        samples.push(Object::Set(vec![long.clone(), text("1")]));
        samples.push(Object::Hash(vec![(text("f"), long.clone()), (long.clone(), text("7"))]));
        samples.push(Object::Zset(vec![(text("f"), 1.0), (long, 1.0)]));
    }
    samples
}

#[test]
fn every_object_comes_back() {
    for object in samples() {
        let payload = dumped(&object);
        let back = restore(&payload).unwrap_or_else(|error| panic!("{error} in {:?}", object.kind()));
        assert_eq!(back, object);
        let plain = dump(&object, SaveOptions { encoding: &EncodingSettings::default(), compress: false });
        assert_eq!(restore(&plain), Ok(object));
    }
}

#[test]
fn a_view_is_encoded_like_its_copy() {
    let (encoding, at, now) = (EncodingSettings::default(), Address::new(Db(0), b"key"), UnixMs(0));
    let mut engine = HashEngine::new(encoding.clone());
    for object in samples() {
        engine.put_object(at, object, Some(UnixMs(9))).expect("stores");
        let (copy, _) = engine.object(at, now).expect("reads").expect("exists");
        let (view, expires_at) = engine.value_view(at, now).expect("has a view");
        assert_eq!(expires_at, Some(UnixMs(9)));
        assert_eq!(dump_view(&view, SaveOptions { encoding: &encoding, compress: true }), dumped(&copy));
    }
    assert!(engine.value_view(at, UnixMs(10)).is_none());
}

#[test]
fn lists_follow_their_setting() {
    let object = Object::List(numbered("element", 1000));
    for list_max_listpack_size in [i64::MIN, -6, -5, -4, -3, -2, -1, 0, 1, 2, 100, i64::MAX] {
        let encoding = EncodingSettings { list_max_listpack_size, ..EncodingSettings::default() };
        let payload = dump(&object, SaveOptions { encoding: &encoding, compress: false });
        assert_eq!(restore(&payload).as_ref(), Ok(&object), "{list_max_listpack_size}");
    }
}

#[test]
fn the_forms_are_those_that_redis_would_choose() {
    let forms = |object: &Object| dumped(object)[0];
    assert_eq!(forms(&Object::String(text("x"))), kinds::STRING);
    assert_eq!(forms(&Object::List(numbered("", 1))), kinds::LIST_QUICKLIST_2);
    assert_eq!(forms(&Object::Set(numbered("", 512))), kinds::SET_INTSET);
    assert_eq!(forms(&Object::Set(numbered("", 513))), kinds::SET);
    assert_eq!(forms(&Object::Set(numbered("a", 1))), kinds::SET);
    let hash = |count| Object::Hash(numbered("f", count).into_iter().zip(numbered("", count)).collect());
    assert_eq!(forms(&hash(128)), kinds::HASH_LISTPACK);
    assert_eq!(forms(&hash(129)), kinds::HASH);
    let zset = |length| Object::Zset(vec![(vec![b'm'; length], 1.0)]);
    assert_eq!(forms(&zset(64)), kinds::ZSET_LISTPACK);
    assert_eq!(forms(&zset(65)), kinds::ZSET_2);
}

#[test]
fn payloads_are_those_of_redis() {
    // The reply of redis-server 7.0.15 to DUMP after SET s 10.
    assert_eq!(dumped(&Object::String(text("10"))), b"\x00\xc0\n\n\x00n\x9fWE\x0e\xaec\xbb");
}

/// A logged script can store the reply of DUMP, so every release must produce the same bytes.
#[test]
fn payloads_are_those_of_earlier_releases() {
    for (count, checksums) in [
        (100, [0x98b3_0452_834f_6d45_u64, 0x7511_5852_c0f1_2388, 0x1264_7974_7d48_8eef, 0x3c87_01b8_e958_5c83]),
        (3000, [0x92b9_b5c1_e9ab_4e29, 0xea0a_8ce6_89b9_e063, 0x2f3d_b3aa_32ab_5206, 0x1340_82cc_7220_3db4]),
    ] {
        let ids = || (0..count).map(|i: i64| i * 7919 % 5000 - 100);
        let named = |prefix: &str, id: i64| format!("{prefix}{id}").into_bytes();
        let objects = [
            Object::List(ids().flat_map(|id| [named("", id.pow(3)), named("", id), named("e", id)]).collect()),
            Object::Hash(ids().map(|id| (named("f", id), named("", id))).collect()),
            Object::Set(ids().map(|id| named("", id)).collect()),
            Object::Zset(ids().enumerate().map(|(rank, id)| (named("m", id), rank as f64 / 4.0)).collect()),
        ];
        for (object, checksum) in objects.iter().zip(checksums) {
            assert!(dumped(object).ends_with(&checksum.to_le_bytes()), "{:?} of {count}", object.kind());
        }
    }
}

#[test]
fn damage_never_passes() {
    let mut rng = Rng::new(11);
    for object in samples().iter().filter(|object| dumped(object).len() < 3000) {
        let payload = dumped(object);
        for _ in 0..40 {
            let mut damaged = payload.clone();
            let at = rng.below(damaged.len() as u64) as usize;
            damaged[at] ^= 1 << rng.below(8);
            assert_eq!(restore(&damaged), Err(RestoreError::Footer));
            // Without the checksum, decoding must either fail or give a valid value.
            if let Ok(object) = decode(&damaged[..damaged.len() - FOOTER_BYTES]) {
                assert_eq!(restore(&dumped(&object)), Ok(object));
            }
        }
        for cut in 0..payload.len().min(200) {
            assert!(restore(&payload[..cut]).is_err());
            assert!(decode(&payload[..cut.min(payload.len() - FOOTER_BYTES - 1)]).is_err());
        }
    }
}

#[test]
fn values_that_are_none_are_refused() {
    let bad: [(&[u8], &str); 14] = [
        (b"\x01\x00", "an empty list"),
        (b"\x02\x00", "an empty set"),
        (b"\x04\x00", "an empty hash"),
        (b"\x05\x00", "an empty sorted set"),
        (b"\x12\x00", "a list without nodes"),
        (b"\x12\x01\x02\x07\x07\0\0\0\0\0\xff", "a list of an empty node"),
        (b"\x12\x01\x03\x01a", "a node of an unknown form"),
        (b"\x02\x02\x01a\x01a", "duplicate member"),
        (b"\x04\x02\x01a\x01b\x01a\x01c", "duplicate field"),
        (b"\x05\x01\x01a\0\0\0\0\0\0\xf8\x7f", "a NaN"),
        (b"\x03\x01\x01a\xfd", "an old NaN"),
        (b"\x03\x01\x01a\x01x", "a score that is no number"),
        (b"\x00\x01ab", "something left over"),
        (b"\x08\x00", "an unknown form"),
    ];
    for (bytes, what) in bad {
        assert!(decode(bytes).is_err(), "{what}");
    }
}

#[test]
fn old_forms_are_read() {
    let cases: [(&[u8], Object); 6] = [
        (b"\x01\x02\x01a\xc0\x05", Object::List(vec![text("a"), text("5")])),
        (
            b"\x03\x03\x01a\x03\x31.5\x01b\xfe\x01c\xff",
            Object::Zset(vec![(text("c"), f64::NEG_INFINITY), (text("a"), 1.5), (text("b"), f64::INFINITY)]),
        ),
        (b"\x09\x08\x01\x01a\x01\x00b\xff", Object::Hash(vec![])),
        (b"\x0a\x0f\x0f\0\0\0\x0c\0\0\0\x02\0\x00\xf3\x02\xf6\xff", Object::List(vec![text("2"), text("5")])),
        (b"\x0d\x0f\x0f\0\0\0\x0c\0\0\0\x02\0\x00\xf3\x02\xf6\xff", Object::Hash(vec![(text("2"), text("5"))])),
        (b"\x0c\x0f\x0f\0\0\0\x0c\0\0\0\x02\0\x00\xf3\x02\xf6\xff", Object::Zset(vec![(text("2"), 5.0)])),
    ];
    for (bytes, object) in cases {
        if object == Object::Hash(vec![]) {
            assert_eq!(decode(b"\x09\x07\x01\x01a\x01\x00b\xff"), Ok(Object::Hash(vec![(text("a"), text("b"))])));
            continue;
        }
        assert_eq!(decode(bytes), Ok(object));
    }
    let nodes = b"\x0e\x02\x0f\x0f\0\0\0\x0c\0\0\0\x02\0\x00\xf3\x02\xf6\xff\x0b\x0b\0\0\0\x0a\0\0\0\0\0\xff";
    assert_eq!(decode(nodes), Ok(Object::List(vec![text("2"), text("5")])));
    let listpack = b"\x14\x0b\x0b\0\0\0\x02\0\x81a\x02\x01\x01\xff";
    assert!(decode(listpack).is_err(), "a length that is wrong");
    assert_eq!(decode(b"\x14\x0c\x0c\0\0\0\x02\0\x81a\x02\x01\x01\xff"), Ok(Object::Set(vec![text("a"), text("1")])));
}

/// Builds the listpack of a stream node in which all entries share the field `name`.
fn node_of_same_fields(name: &[u8], live: i64, removed: i64) -> Vec<u8> {
    let mut node = listpack::Writer::new();
    [live, removed, 1].into_iter().for_each(|number| node.push_int(number));
    node.push(name);
    node.push_int(0);
    for index in 0..live + removed {
        // Flags, ms delta, seq delta, value, item count.
        let flags = 2 + i64::from(index >= live);
        [flags, index, 0, 7, 4].into_iter().for_each(|number| node.push_int(number));
    }
    node.finish()
}

fn stream_of(node: &[u8], live: u8) -> Vec<u8> {
    let mut body = Vec::new();
    let mut out = output::Output::new(&mut body, true);
    out.count(1);
    out.string(&[[0; 7].as_slice(), &[1], &[0; 8]].concat());
    out.string(node);
    body.extend_from_slice(&[live, 0x40, 99, 0, 0, 0, 0, 0, live, 0]);
    body
}

#[test]
fn a_stream_goes_on_before_what_was_removed() {
    // Dumped by redis-server after XADD 5-0, XADD 9-0, XDEL 9-0, XSETID 6-0 and XADD 7-0.
    let payload = b"\x13\x01\x10\x00\x00\x00\x00\x00\x00\x00\x05\x00\x00\x00\x00\x00\x00\x00\x00\xc3+0\x070\x00\x00\x00\x14\x00\
        \x02\x01@\x00\x07\x81a\x02\x00\x01\x02\x01\x00 \x01\x04\x01\x01\x04\x01\x03 \x03@\x0f\x00\x04 \x13@\x15 \x0f\x01\x01\xff\x02\x07\x00\x05\
        \x00\t\x00\x03\x00\n\x00\xf8\xf9}\x12\x85\xe2\xe2w";
    let Ok(Object::Stream(stream)) = restore(payload) else { panic!("it is refused") };
    let ids: Vec<u64> = stream.nodes.iter().flat_map(|node| &node.entries).map(|entry| entry.id.ms).collect();
    assert_eq!((ids, stream.last_id.ms, stream.max_deleted_id.ms), (vec![5, 7], 7, 9));
    // Here a removed entry has a lower ID than the live entry before it, which redis-server never writes.
    let damaged = b"\x13\x01\x10\x00\x00\x00\x00\x00\x00\x00\x05\x00\x00\x00\x00\x00\x00\x00\x00\x28\x28\x00\x00\x00\x0f\x00\x01\x01\x01\x01\x01\x01\
        \x81\x61\x02\x00\x01\x02\x01\x04\x01\x00\x01\x81\x76\x02\x04\x01\x03\x01\x02\x01\x00\x01\x81\x77\x02\x04\x01\xff\x01\x09\x00\x05\x00\
        \x00\x00\x02\x00\x0a\x00\x79\x85\x4f\x18\x65\xb9\xed\x65";
    assert!(matches!(restore(damaged), Err(RestoreError::Damaged(_))));
}

#[test]
fn a_value_takes_no_more_memory_than_it_may() {
    let load = |kind: u8, body: &[u8], bytes: usize| {
        let mut input = Input::new(body, "value");
        input.memory = input::Memory::new(bytes);
        load::load(kind, &mut input).map_err(|error| error.to_string())
    };
    let is_refused = |kind: u8, body: &[u8], bytes: usize| match load(kind, body, bytes) {
        Ok(_) => false,
        Err(error) if error.contains("too much memory") => true,
        Err(error) => panic!("{error}"),
    };
    let stream = stream_of(&node_of_same_fields(&[b'f'; 10_000], 50, 0), 50);
    assert!(stream.len() < 1000 && is_refused(kinds::STREAM_2, &stream, 500_000));
    assert!(!is_refused(kinds::STREAM_2, &stream, 530_000));
    // Removed entries are not charged.
    let removed = stream_of(&node_of_same_fields(&[b'f'; 10_000], 1, 49), 1);
    assert!(!is_refused(kinds::STREAM_2, &removed, 30_000));

    let mut items = listpack::Writer::new();
    (0..10_000).for_each(|_| items.push_int(0));
    let mut packed = Vec::new();
    output::Output::new(&mut packed, true).string(&items.finish());
    let list = [&[1, 2], &packed[..]].concat();
    assert!(list.len() < 1000 && is_refused(kinds::LIST_QUICKLIST_2, &list, 400_000));
    assert!(!is_refused(kinds::LIST_QUICKLIST_2, &list, 430_000));

    // Feature level 1 limits only decompression, and payloads that it accepted must still load on replay.
    assert!(input::Memory::of_first_level().take(1 << 50).is_ok());
    assert!(restore_at(Level::FIRST, &payload(&[&[kinds::LIST_QUICKLIST_2], &list[..]].concat())).is_ok());

    let plain = [&[0x67, 0x10][..], &[0; 10_000]].concat();
    assert!(is_refused(kinds::LIST, &plain, 390_000) && !is_refused(kinds::LIST, &plain, 410_000));
    let numbers = intset::encode(&(0..10_000).collect::<Vec<_>>());
    let mut packed = Vec::new();
    output::Output::new(&mut packed, false).string(&numbers);
    assert!(is_refused(kinds::SET_INTSET, &packed, 390_000) && !is_refused(kinds::SET_INTSET, &packed, 410_000));
}

//! Tests of the log entry format.

use super::*;
use crate::types::{Db, Slot, SlotSet};

const HEADER: Header = Header { level: Level::FIRST, now: UnixMs(-5), seed: 7, origin: u64::MAX, sequence: 300 };

fn sample() -> Vec<u8> {
    let mut entry = vec![0; HEADER_BYTES];
    HEADER.write(&mut entry);
    let mut encoder = Encoder(&mut entry);
    let long = [b'x'; 200];
    encoder.command(Db(3), &[b"SET", b"key", &long]);
    encoder.expire(UnixMs(99), 1000);
    encoder.put(Db(1), b"k", None, b"object");
    encoder.put(Db(1), b"k", Some(UnixMs(0)), b"");
    encoder.remove(Db(0), b"");
    encoder.setting(b"name", b"value");
    encoder.keyspaces(b"list");
    encoder.transfer(Db(2), (1, 0), b"k", Some(UnixMs(1)), b"o");
    encoder.reached(258);
    entry
}

/// This encoding is stored on disk. Changing it requires a new feature level, and the old format must stay readable.
#[test]
fn the_bytes_are_those_of_level_1() {
    let expected: &[&[u8]] = &[
        b"\x01\xfb\xff\xff\xff\xff\xff\xff\xff\x07\0\0\0\0\0\0\0",
        b"\xff\xff\xff\xff\xff\xff\xff\xff\x2c\x01\0\0\0\0\0\0",
        b"\x01\x03\0\x03\x03SET\x03key\xc8\x01",
        &[b'x'; 200],
        b"\x02\x63\0\0\0\0\0\0\0\xe8\x03\0\0",
        b"\x03\x01\0\x01k\0\0\0\0\0\0\0\x80\x06object",
        b"\x03\x01\0\x01k\0\0\0\0\0\0\0\0\0",
        b"\x04\0\0\0",
        b"\x05\x04name\x05value",
        b"\x07\x04list",
        b"\x08\x02\0\x01\0\x01k\x01\0\0\0\0\0\0\0\x01o",
        b"\x09\x02\x01\0\0\0\0\0\0",
    ];
    assert_eq!(sample().escape_ascii().to_string(), expected.concat().escape_ascii().to_string());
}

#[test]
fn records_come_back_as_they_went_in() {
    let entry = sample();
    let (header, mut records) = Header::read(&entry).unwrap();
    assert_eq!(header, HEADER);
    let mut args = Vec::new();
    assert_eq!(records.next(&mut args).unwrap(), Some(Record::Command { db: Db(3) }));
    assert_eq!(args, [b"SET".as_slice(), b"key", &[b'x'; 200]]);
    assert_eq!(records.next(&mut args).unwrap(), Some(Record::Expire { until: UnixMs(99), limit: 1000 }));
    let put = Record::Put { db: Db(1), key: b"k", expires_at: None, object: b"object" };
    assert_eq!(records.next(&mut args).unwrap(), Some(put));
    let put = Record::Put { db: Db(1), key: b"k", expires_at: Some(UnixMs(0)), object: b"" };
    assert_eq!(records.next(&mut args).unwrap(), Some(put));
    assert_eq!(records.next(&mut args).unwrap(), Some(Record::Remove { db: Db(0), key: b"" }));
    assert_eq!(records.next(&mut args).unwrap(), Some(Record::Setting { name: b"name", value: b"value" }));
    assert_eq!(records.next(&mut args).unwrap(), Some(Record::Keyspaces { list: b"list" }));
    let (engines, expires_at) = ((1, 0), Some(UnixMs(1)));
    let transfer = Record::Transfer { db: Db(2), engines, key: b"k", expires_at, object: b"o" };
    assert_eq!(records.next(&mut args).unwrap(), Some(transfer));
    assert_eq!(records.next(&mut args).unwrap(), Some(Record::Reached { position: 258 }));
    assert_eq!(records.next(&mut args).unwrap(), None);
}

#[test]
fn an_eviction_has_the_bytes_of_level_3() {
    let mut bytes = Vec::new();
    Encoder(&mut bytes).evict(Db(2), b"k", true);
    assert_eq!(bytes, b"\x0a\x02\0\x01\x01k");
    let record = Records::over(&bytes).next(&mut Vec::new()).unwrap();
    assert_eq!(record, Some(Record::Evict { db: Db(2), only_volatile: true, key: b"k" }));
}

#[test]
fn a_guard_has_the_bytes_of_level_4() {
    let mut entry = sample();
    let start = entry.len();
    Encoder(&mut entry).guard(3, Some(&[Slot(258), Slot(1)]));
    Encoder(&mut entry).guard(1, None);
    assert_eq!(entry[start..], *b"\x0c\x03\0\x04\x02\x01\x01\0\x0c\x01\x01\0");
    let mut records = Records::over(&entry[start..]);
    for expected in [(3, Some(vec![Slot(258), Slot(1)])), (1, None)] {
        let Some(Record::Guard(guard)) = records.next(&mut Vec::new()).unwrap() else { panic!("a guard") };
        assert_eq!((guard.writes, guard.slots().map(Vec::from_iter)), expected);
    }
}

#[test]
fn a_scope_has_the_bytes_of_level_4() {
    let (mut bytes, scope) = (Vec::new(), [1, 2, 3, 9].map(Slot).into_iter().collect::<SlotSet>());
    Encoder(&mut bytes).scope(1, &scope, true);
    assert_eq!(bytes, b"\x0d\x01\x01\x06\x01\x02\x01\x03\x09\x09");
    let Some(Record::Guard(guard)) = Records::over(&bytes).next(&mut Vec::new()).unwrap() else { panic!("a guard") };
    assert_eq!((guard.writes, guard.only_whole, guard.scope().unwrap()), (1, true, Some(scope)));
}

#[test]
fn a_cut_entry_is_an_error_or_a_shorter_batch_never_a_panic() {
    let entry = sample();
    for length in 0..entry.len() {
        if let Ok((_, mut records)) = Header::read(&entry[..length]) {
            let mut args = Vec::new();
            while let Ok(Some(_)) = records.next(&mut args) {}
        } else {
            assert!(length < HEADER_BYTES);
        }
    }
}

#[test]
fn a_fence_is_found_only_at_the_beginning() {
    let mut entry = vec![0; HEADER_BYTES];
    HEADER.write(&mut entry);
    assert_eq!(fence_of(&entry), None);
    Encoder(&mut entry).fence(258);
    assert_eq!(entry[HEADER_BYTES..], *b"\x06\x02\x01\0\0\0\0\0\0");
    Encoder(&mut entry).remove(Db(0), b"k");
    assert_eq!(fence_of(&entry), Some(258));
    let (_, mut records) = Header::read(&entry).unwrap();
    assert_eq!(records.next(&mut Vec::new()).unwrap(), Some(Record::Fence { term: 258 }));
    assert_eq!(fence_of(&sample()), None);
}

#[test]
fn settings_stand_at_the_beginning() {
    let mut entry = vec![0; HEADER_BYTES];
    let mut encoder = Encoder(&mut entry);
    encoder.fence(1);
    encoder.setting(b"a", b"1");
    encoder.setting(b"b", b"");
    encoder.remove(Db(0), b"k");
    encoder.setting(b"c", b"3");
    let mut found = Vec::new();
    settings_of(&entry, |name, value| found.push((name.to_vec(), value.to_vec()))).unwrap();
    assert_eq!(found, [(b"a".to_vec(), b"1".to_vec()), (b"b".to_vec(), Vec::new())]);
    settings_of(&entry[..HEADER_BYTES], |_, _| panic!("there are none")).unwrap();
    assert!(settings_of(&entry[..HEADER_BYTES + 11], |_, _| ()).is_err());
}

#[test]
fn an_entry_of_a_newer_build_is_no_damage() {
    let mut entry = sample();
    entry[0] = Level::newest().0;
    assert_eq!(Header::read(&entry).unwrap().0.level, Level::newest());
    entry[0] += 1;
    let error = Header::read(&entry).err().unwrap();
    assert!(!error.is_damage() && error.to_string().contains("needs feature level"), "{error}");
}

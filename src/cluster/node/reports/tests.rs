use super::*;
use crate::codec::{decode, encode};

/// The report as level 4 builds define it.
#[derive(Debug, Default, PartialEq, Encode, Decode)]
struct Level4Report {
    process: u64,
    zone: String,
    endpoint: Endpoint,
    replicas: BTreeMap<u32, ReplicaStatus>,
    bytes: BTreeMap<ShardId, u64>,
    has_files: bool,
    uniform: BTreeSet<ShardId>,
    /// Empty in these tests, so the type of its values does not matter.
    led: BTreeMap<ShardId, ()>,
    finished: BTreeMap<ShardId, ()>,
    away: BTreeSet<NodeId>,
    is_over_memory: bool,
    is_disk_full: bool,
    clock_ahead_ms: i64,
    troubles: Vec<String>,
}

fn report() -> Report {
    let replica = ReplicaHealth { disk_bytes: 6, refusal: Some(WriteRefusal::EngineFull), ..Default::default() };
    let health = Health {
        memory: Some(Memory { used_bytes: 1, limit_bytes: 2, is_maxmemory: true, ..Memory::default() }),
        disk: Some(Disk { free_bytes: 3, total_bytes: 4 }),
        replicas: VecMap::from([(ShardId(1), replica)]),
        ..Health::default()
    };
    Report { process: 7, clock_ahead_ms: -8, troubles: vec!["damaged".into()], health, ..Report::default() }
}

#[test]
fn before_level_5_a_report_has_the_old_format() {
    let old = Level4Report { process: 7, clock_ahead_ms: -8, troubles: vec!["damaged".into()], ..Default::default() };
    let bytes = encode(&old).unwrap();
    assert_eq!(encode(&report().at_level(Level::SLOTS)).unwrap(), bytes);
    let read: Report = decode(&bytes).unwrap();
    assert_eq!((read.process, read.troubles, read.health), (7, old.troubles, Health::default()));
}

#[test]
fn at_level_5_a_report_carries_the_health() {
    let bytes = encode(&report().at_level(Level::INTEGRITY)).unwrap();
    assert_eq!(decode::<Report>(&bytes).unwrap().health, report().health);
    assert_eq!(decode::<Level4Report>(&bytes).unwrap().clock_ahead_ms, -8);
    assert!(decode::<Report>(&bytes[..bytes.len() - 1]).is_err());
}

#[test]
fn planted_bugs_are_reported_from_level_6_on() {
    let mut planted = report();
    planted.health.planted_bugs = "TAKE-EARLY".into();
    planted.health.error_replies = Some(3);
    let read = |level| decode::<Report>(&encode(&planted.clone().at_level(level)).unwrap()).unwrap().health;
    assert_eq!(read(Level::PLANTED_BUGS), planted.health);
    assert_eq!(read(Level::INTEGRITY), report().health);
}

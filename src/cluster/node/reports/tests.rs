use super::*;
use crate::codec::{decode, encode};
use crate::stats::crossing::Requests;

fn report() -> Report {
    let replica = ReplicaHealth { disk_bytes: 6, refusal: Some(WriteRefusal::EngineFull), ..Default::default() };
    let health = Health {
        memory: Some(Memory { used_bytes: 1, limit_bytes: 2, is_maxmemory: true, ..Memory::default() }),
        disk: Some(Disk { free_bytes: 3, total_bytes: 4 }),
        replicas: VecMap::from([(ShardId(1), replica)]),
        planted_bugs: "TAKE-EARLY".into(),
        error_replies: Some(3),
        requests: Some(Requests::default()),
        problems: vec![Code::DiskStalled.with("stalled"), Code::ClientsRefused.with("refused")],
        commands_per_second: Some(9),
        boot_id: "boot".into(),
        ..Health::default()
    };
    Report { process: 7, clock_ahead_ms: -8, health, ..Report::default() }
}

#[test]
fn a_report_carries_the_health() {
    let bytes = encode(&report()).unwrap();
    assert_eq!(decode::<Report>(&bytes).unwrap().health, report().health);
}

#[test]
fn a_starting_node_of_the_last_release_may_omit_the_health() {
    const VERSION_BYTES: usize = 1;
    let (bytes, health) = (encode(&report()).unwrap(), encode(&report().health).unwrap());
    let read: Report = decode(&bytes[..bytes.len() - (health.len() - VERSION_BYTES)]).unwrap();
    assert_eq!((read.process, read.clock_ahead_ms, read.health), (7, -8, Health::default()));
}

#[test]
fn the_last_release_sends_no_rate_and_no_boot_id() {
    const VERSION_BYTES: usize = 1;
    let (bytes, added) = (encode(&report()).unwrap(), encode(&(Some(9_u64), "boot".to_owned())).unwrap());
    let read: Report = decode(&bytes[..bytes.len() - (added.len() - VERSION_BYTES)]).unwrap();
    assert_eq!(read.health, Health { commands_per_second: None, boot_id: String::new(), ..report().health });
}

#[test]
fn a_problem_with_a_newer_code_is_sent_as_text() {
    let sent = report().at_level(Level::LAST_RELEASE);
    assert_eq!(sent.troubles, ["refused"]);
    assert_eq!(sent.health.problems, [Code::DiskStalled.with("stalled")]);
}

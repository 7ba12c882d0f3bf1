//! Tests of incoming migrations across restarts, and of holdings in snapshots. The tests act as the source's driver.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::*;
use crate::limits::{FLUSH_BY_KEY_MAX_KEYS, MIGRATION_PART_BYTES, MIGRATION_SMALL_PART_ARGS};
use crate::raft::StateMachine;
use crate::resp::Protocol;
use crate::shard::Shard;
use crate::shard::apply::Machine;
use crate::shard::tests::{open_with_slots, run};
use crate::shard::{Blocked, CallOff, CommandBatch, ExecuteOptions, Executed, Mailbox, Unserved};
use crate::storage::EngineKind;
use crate::types::slot::slot_of;
use crate::types::{Db, LogIndex, ReadPolicy, UnixMs};

const SOURCE: ShardId = ShardId(2);
const OPTIONS: ExecuteOptions =
    ExecuteOptions { protocol: Protocol::Resp2, touch: false, policy: ReadPolicy::Lease, count: false };

/// Returns the slot of the hash tag `{t}`, which most of these tests migrate.
fn slots() -> SlotSet {
    [slot_of(b"t")].into_iter().collect()
}

async fn open_target(dir: &Path, engine: EngineKind) -> Arc<Shard> {
    open_with_slots(&dir.join("target"), engine, SlotSet::all().difference(&slots())).await
}

async fn close(shard: Arc<Shard>) {
    shard.close().await;
    shard.log.close().unwrap();
}

async fn step(shard: &Shard, step: Step, data: &[u8]) -> Option<Answer> {
    shard.take_step(shard.status().term, &step, data).await
}

/// Returns the parts of a copy, and the slot's digest. The captured write fails without a list from the image.
async fn copy(dir: &Path, engine: EngineKind) -> (Vec<Vec<u8>>, crate::storage::digest::Digest) {
    let source = open_with_slots(&dir.join("source"), engine, SlotSet::all()).await;
    assert_eq!(run(&source, &[b"RPUSH", b"{t}list", b"old"]).await, ":1\r\n");
    let mut copy = SlotCopy::begin(&source, &slots()).unwrap().unwrap();
    let mut parts: Vec<_> = std::iter::from_fn(|| copy.next_of_image().unwrap()).collect();
    assert_eq!(run(&source, &[b"LSET", b"{t}list", b"0", b"new"]).await, "+OK\r\n");
    parts.extend(copy.take_captured().unwrap());
    let digest = source.digest_slots(&slots(), UnixMs(0)).unwrap();
    drop(copy);
    close(source).await;
    (parts, digest)
}

/// Starts a migration and sends `parts`. Returns its `Take` step, and the answer to the last part.
async fn send(target: &Shard, parts: &[Vec<u8>]) -> (Step, Option<Answer>) {
    let expect = Step::Expect { source: SOURCE, slots: slots(), generation: 1 };
    let expected = step(target, expect, &target.keyspaces.settled_list().unwrap()).await;
    let Some(Answer::Expected(id)) = expected else { panic!("{expected:?}") };
    let mut answer = None;
    for (number, data) in (0..).zip(parts) {
        answer = step(target, Step::Part { source: SOURCE, id, number }, data).await;
    }
    (Step::Take { source: SOURCE, id, parts: parts.len() as u64 }, answer)
}

/// Migrates the slot to a new target using `parts`, compares the target with the source, and closes both.
async fn assert_arrives(source: Arc<Shard>, dir: &Path, engine: EngineKind, parts: &[Vec<u8>]) {
    let target = open_target(dir, engine).await;
    let (take, _) = send(&target, parts).await;
    assert_eq!(step(&target, take, &[]).await, Some(Answer::Taken), "{engine}");
    let digest = |shard: &Shard| shard.digest_slots(&slots(), UnixMs(0)).unwrap();
    assert_eq!(digest(&target), digest(&source), "{engine}");
    close(source).await;
    close(target).await;
}

/// Reopens a target after writing its whole log to the row engine's files.
async fn restart(target: Arc<Shard>, dir: &Path, engine: EngineKind) -> Arc<Shard> {
    drop(Machine::new(Arc::clone(&target)).begin_whole_snapshot(None).unwrap());
    close(target).await;
    open_target(dir, engine).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_finds_no_fault_with_writes_that_the_rows_have_already() {
    for engine in EngineKind::ALL {
        let dir = tempfile::tempdir().unwrap();
        let ((parts, digest), target) = (copy(dir.path(), engine).await, open_target(dir.path(), engine).await);
        let (take, answer) = send(&target, &parts).await;
        assert_eq!(answer, Some(Answer::Done), "{engine}");
        let target = restart(target, dir.path(), engine).await;
        assert_eq!(step(&target, take, &[]).await, Some(Answer::Taken), "{engine}");
        assert_eq!(target.digest_slots(&slots(), UnixMs(0)).unwrap(), digest, "{engine}");
        close(target).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_across_the_edge_of_the_slots_are_captured_without_whole_queues() {
    const BALLAST_BYTES: usize = 100_000;
    let filling = [
        "RPUSH {t}list a b c d e BALLAST f g h i j",
        "RPUSH list k l m n o p",
        "SADD {t}set a b BALLAST",
        "SADD set a c",
        "ZADD {t}zset 1 a 2 b 3 BALLAST 4 c 5 d",
        "ZADD zset 1 e",
        "XADD {t}stream 1 f BALLAST",
        "XADD {t}stream 2 f v",
        "XADD stream 1 f v",
        "XGROUP CREATE {t}stream group 0",
        "XGROUP CREATE stream group 0",
    ];
    let straddling = [
        "RPOPLPUSH {t}list list",
        "RPOPLPUSH list {t}list",
        "RPOPLPUSH list {t}new",
        "RPOPLPUSH missing {t}list",
        "BRPOPLPUSH {t}list list 0",
        "LMOVE {t}list list LEFT RIGHT",
        "BLMOVE list {t}list LEFT RIGHT 0",
        "BLPOP missing {t}list list 0",
        "BRPOP list {t}list 0",
        "LMPOP 3 {t}missing missing {t}list RIGHT COUNT 2",
        "ZMPOP 2 {t}zset zset MIN",
        "BZPOPMAX zset {t}zset 0",
        "BZMPOP 0 2 zset {t}zset MAX COUNT 2",
        "SMOVE {t}set set a",
        "SMOVE {t}set set missing",
        "SMOVE set {t}set c",
        "XREADGROUP GROUP group one COUNT 1 STREAMS stream {t}stream > >",
        "XREADGROUP GROUP group two STREAMS {t}stream stream > 0",
    ];
    let ballast = vec![b'x'; BALLAST_BYTES];
    for engine in EngineKind::ALL {
        let dir = tempfile::tempdir().unwrap();
        let source = open_with_slots(&dir.path().join("source"), engine, SlotSet::all()).await;
        let execute = async |command: &str| {
            let args = command.split(' ').map(|arg| if arg == "BALLAST" { &ballast[..] } else { arg.as_bytes() });
            assert!(!run(&source, &Vec::from_iter(args)).await.starts_with('-'), "{engine}: {command}");
        };
        for command in filling {
            execute(command).await;
        }
        let mut copy = SlotCopy::begin(&source, &slots()).unwrap().unwrap();
        let mut parts: Vec<_> = std::iter::from_fn(|| copy.next_of_image().unwrap()).collect();
        for command in straddling {
            execute(command).await;
        }
        let captured = copy.take_captured().unwrap();
        assert!(captured.concat().len() < BALLAST_BYTES, "{engine}");
        parts.extend(captured);
        drop(copy);
        assert_arrives(source, dir.path(), engine, &parts).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_part_that_has_failed_is_not_forgotten_in_a_replay() {
    for engine in EngineKind::ALL {
        let dir = tempfile::tempdir().unwrap();
        let ((parts, _), target) = (copy(dir.path(), engine).await, open_target(dir.path(), engine).await);
        // Send only the write, without the image that contains its list.
        let (take, answer) = send(&target, &parts[parts.len() - 1..]).await;
        assert_eq!(answer, Some(Answer::Refused), "{engine}");
        let target = restart(target, dir.path(), engine).await;
        assert_eq!(step(&target, take, &[]).await, None, "{engine}: the slot is taken without its data");
        close(target).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn captured_writes_are_joined_into_parts_of_any_size() {
    for engine in EngineKind::ALL {
        let dir = tempfile::tempdir().unwrap();
        let source = open_with_slots(&dir.path().join("source"), engine, SlotSet::all()).await;
        let mut copy = SlotCopy::begin(&source, &slots()).unwrap().unwrap();
        let mut parts: Vec<_> = std::iter::from_fn(|| copy.next_of_image().unwrap()).collect();
        // All writes share one entry, so parts begin in the middle of it.
        let (mut batch, write_args) = (CommandBatch::default(), 3);
        for number in 0..3 * MIGRATION_PART_BYTES / 100 {
            let element = format!("{number:99}");
            batch.push(crate::command::find(b"RPUSH").unwrap(), Db(0), &[b"RPUSH", b"{t}list", element.as_bytes()]);
        }
        assert!(matches!(source.execute(&mut batch, &Mailbox::new(), OPTIONS).await, Executed::Done(_)));
        let (Some(small), left_bytes) = copy.next_of_captured(MIGRATION_SMALL_PART_ARGS).unwrap() else {
            panic!("no part")
        };
        let small_writes = small.windows(5).filter(|bytes| bytes == b"RPUSH").count();
        assert_eq!(small_writes * write_args / 100, MIGRATION_SMALL_PART_ARGS / 100, "{engine}");
        let rest = copy.take_captured().unwrap();
        assert_eq!(rest.iter().map(|part| part.len() - 1).sum::<usize>(), left_bytes, "{engine}");
        assert_eq!(rest.len(), left_bytes.div_ceil(MIGRATION_PART_BYTES), "{engine}");
        assert_eq!(copy.next_of_captured(1), Ok((None, 0)), "{engine}");
        parts.extend([small].into_iter().chain(rest));
        drop(copy);
        assert_arrives(source, dir.path(), engine, &parts).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_image_of_a_b_tree_is_read_ahead_while_the_disk_has_room() {
    let dir = tempfile::tempdir().unwrap();
    let source = open_with_slots(&dir.path().join("source"), EngineKind::BTree, SlotSet::all()).await;
    let (count, value) = (12, vec![b'v'; crate::limits::SLOT_CHUNK_BYTES]);
    for number in 0..count {
        assert_eq!(run(&source, &[b"SET", format!("{{t}}{number}").as_bytes(), &value]).await, "+OK\r\n");
    }
    let mut copy = SlotCopy::begin(&source, &slots()).unwrap().unwrap();
    let mut parts = Vec::new();
    let (has_room, is_full) = (0, u64::MAX);
    for reserved_bytes in [is_full; 3].into_iter().chain([has_room, is_full, is_full]).chain([has_room; 4]) {
        assert!(parts.len() > 3 || copy.image.is_some());
        copy.spool.as_mut().unwrap().reserved_bytes = reserved_bytes;
        parts.extend(copy.next_of_image().unwrap());
    }
    assert!(copy.image.is_none(), "the image is still open");
    parts.extend(std::iter::from_fn(|| copy.next_of_image().unwrap()));
    assert_eq!(parts.len(), count);
    drop(copy);
    assert_arrives(source, dir.path(), EngineKind::BTree, &parts).await;
}

/// Returns whether a FLUSHALL is executed.
async fn flushes(shard: &Arc<Shard>, scope: Option<&SlotSet>) -> bool {
    let mut batch = CommandBatch::default();
    batch.push(crate::command::find(b"FLUSHALL").unwrap(), Db(0), &[b"FLUSHALL"]);
    batch.scope = scope.cloned();
    match shard.execute(&mut batch, &Mailbox::new(), OPTIONS).await {
        Executed::Done(_) => true,
        Executed::Moved(_) => false,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flush_beside_a_hand_over_needs_a_scope_and_few_keys() {
    let dir = tempfile::tempdir().unwrap();
    let shard = open_with_slots(dir.path(), EngineKind::Lsm, SlotSet::all()).await;
    shard.queue.fence_entries();
    let (target, id) = (ShardId(3), MigrationId(5, 6));
    let migration = Migration { id, slots: SlotSet::range(Slot(0), Slot(0)), generation: 1 };
    assert_eq!(step(&shard, Step::Give { target, migration }, &[]).await, Some(Answer::Done));
    let scope = shard.slots.owned();
    assert!(!flushes(&shard, None).await);
    assert!(flushes(&shard, Some(&scope)).await);

    let keys: Vec<_> = (0..=FLUSH_BY_KEY_MAX_KEYS).map(|number| format!("{{t}}{number}")).collect();
    for keys in keys.chunks(2000) {
        let args: Vec<&[u8]> =
            ["MSET"].into_iter().chain(keys.iter().flat_map(|key| [key, ""])).map(str::as_bytes).collect();
        assert_eq!(run(&shard, &args).await, "+OK\r\n");
    }
    assert!(!flushes(&shard, Some(&scope)).await);
    step(&shard, Step::Close { target, id, is_taken: true }, &[]).await;
    assert!(!flushes(&shard, Some(&slots())).await, "a part of the shard");
    assert_eq!(shard.replica().keys_in_slots(Db(0), &scope), keys.len() as u64);
    assert!(flushes(&shard, Some(&scope)).await);
    assert_eq!(shard.replica().keys_in_slots(Db(0), &scope), 0);
    close(shard).await;
}

#[tokio::test]
async fn a_reader_whose_consumer_was_not_made_comes_to_the_target_as_a_new_one() {
    let dir = tempfile::tempdir().unwrap();
    let shard = open_with_slots(dir.path(), EngineKind::Hash, SlotSet::all()).await;
    shard.queue.fence_entries();
    assert_eq!(run(&shard, &[b"XGROUP", b"CREATE", b"{t}stream", b"group", b"$", b"MKSTREAM"]).await, "+OK\r\n");
    let args: Vec<_> = "XREADGROUP GROUP group me BLOCK 0 STREAMS {t}stream >".split(' ').map(str::as_bytes).collect();
    let (mut batch, call_off, target) = (CommandBatch::default(), CallOff::default(), ShardId(3));
    batch.push(crate::command::find(args[0]).unwrap(), Db(0), &args);
    // A reader whose first attempt was executed keeps its position, however soon it times out.
    let mut order = None;
    let blocked =
        shard.execute_blocking(&mut batch, OPTIONS, Some(crate::clock::instant()), &mut order, &call_off, 0).await;
    assert!(matches!(blocked, Blocked::Unserved(Unserved::TimedOut)) && order.is_some(), "{blocked:?}");
    // Retry until the reader registers while the step is logged but not yet applied.
    for attempt in 1..100 {
        run(&shard, &[b"XGROUP", b"DELCONSUMER", b"{t}stream", b"group", b"me"]).await;
        let (id, mut order) = (MigrationId(5, attempt), None);
        let migration = Migration { id, slots: slots(), generation: shard.slots.holdings().next_generation(&slots()) };
        let reading = async {
            for _ in 0..attempt % 4 {
                tokio::task::yield_now().await;
            }
            shard
                .execute_blocking(
                    &mut batch,
                    OPTIONS,
                    Some(crate::clock::instant() + Duration::from_secs(20)),
                    &mut order,
                    &call_off,
                    0,
                )
                .await
        };
        let giving =
            async { assert_eq!(step(&shard, Step::Give { target, migration }, &[]).await, Some(Answer::Done)) };
        let ((), blocked) = tokio::join!(biased; giving, reading);
        let Blocked::Unserved(Unserved::Moved { has_waited, .. }) = blocked else { panic!("{blocked:?}") };
        step(&shard, Step::Close { target, id, is_taken: false }, &[]).await;
        let lacked_consumer =
            run(&shard, &[b"XGROUP", b"CREATECONSUMER", b"{t}stream", b"group", b"me"]).await == ":1\r\n";
        if has_waited && lacked_consumer {
            assert_eq!(order, None);
            return close(shard).await;
        }
    }
    panic!("the reader never came at that moment");
}

/// This format is stored on disk. To write fixtures of the current versions, set `KEEP_FIXTURE` to their directory.
#[tokio::test(flavor = "multi_thread")]
async fn snapshots_with_holdings_are_readable() {
    for (version, engine) in [(7, EngineKind::Hash), (8, EngineKind::Lsm)] {
        let (dir, name) = (tempfile::tempdir().unwrap(), format!("snapshot-body-v{version}.bin"));
        let target = open_target(dir.path(), engine).await;
        let mut machine = Machine::new(Arc::clone(&target));
        let [given, arriving] = [0, 1].map(|slot| SlotSet::range(Slot(slot), Slot(slot)));
        let migration = Migration { id: MigrationId(5, 6), slots: given, generation: 1 };
        if let Some(kept) = std::env::var_os("KEEP_FIXTURE") {
            let (take, _) = send(&target, &copy(dir.path(), engine).await.0).await;
            step(&target, take, &[]).await;
            step(&target, Step::Give { target: ShardId(3), migration: migration.clone() }, &[]).await;
            let claim = Claim { generation: 4, owner: SOURCE };
            step(&target, Step::Learn { slots: arriving.clone(), claim }, &[]).await;
            step(&target, Step::Cleared { slots: arriving.clone() }, &[]).await;
            let expect = Step::Expect { source: SOURCE, slots: arriving.clone(), generation: 5 };
            let expected = step(&target, expect, &target.keyspaces.settled_list().unwrap()).await;
            let Some(Answer::Expected(id)) = expected else { panic!("{expected:?}") };
            step(&target, Step::Part { source: SOURCE, id, number: 0 }, b"damaged").await;
            let job = machine.begin_whole_snapshot(None).unwrap().unwrap_or_else(|| machine.begin_snapshot().unwrap());
            job.write(&mut std::fs::File::create(Path::new(&kept).join(name)).unwrap()).unwrap();
            continue;
        }
        let fixture = Path::new("tests/fixtures").join(name);
        assert_eq!(std::fs::read(&fixture).unwrap()[0], version);
        target.lifecycle.end_tasks().await;
        machine.restore(LogIndex(100), 1, &fixture, 0).unwrap();
        let holdings = target.slots.holdings();
        assert_eq!(*holdings.owned(), SlotSet::range(Slot(2), Slot(16_383)));
        assert_eq!(holdings.claim(slot_of(b"t")), Some(Claim { generation: 1, owner: target.id() }));
        assert_eq!(*holdings.given(), [(ShardId(3), migration)].into());
        let (source, arrival, parts) = holdings.arrivals().next().unwrap();
        assert_eq!((source, &arrival.slots, arrival.generation, parts), (SOURCE, &arriving, 5, 1));
        assert_eq!(*target.slots.spoilt.lock(), [arrival.id]);
        assert_eq!(target.digest_slots(&slots(), UnixMs(0)).unwrap(), copy(dir.path(), engine).await.1);
    }
}

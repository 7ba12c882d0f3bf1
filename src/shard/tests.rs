//! Tests of shard behaviour that clients cannot observe directly.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::apply::Machine;
use super::events::key_events::KeyEvent;
use super::*;
use crate::command::find;
use crate::raft::{LogOptions, StateMachine};
use crate::resp::Protocol;
use crate::stats::planted::Bug;
use crate::storage::{Address, EngineKind, KeyspaceRules, Object};
use crate::types::eviction::{Order, Policy};
use crate::types::{Db, UnixMs};

async fn open(dir: &Path, engine: EngineKind) -> Arc<Shard> {
    open_with_slots(dir, engine, SlotSet::all()).await
}

pub(super) async fn open_with_slots(dir: &Path, engine: EngineKind, first_slots: SlotSet) -> Arc<Shard> {
    let log = SharedLog::open(&dir.join("log"), LogOptions::new(FsyncPolicy::EverySec)).expect("the log opens");
    let options = ShardOptions {
        first_slots,
        id: ShardId(1),
        node: NodeId(1),
        dir: dir.join("shard-1"),
        log,
        rules: Arc::new(KeyspaceRules::new(engine, Vec::new())),
        encoding: EncodingSettings::default(),
        rows: Default::default(),
        shared: Shared {
            databases: 16,
            bulk_max_bytes: 1 << 29,
            one_shard: true,
            events: Default::default(),
            clock_step: Default::default(),
        },
        snapshot_log_bytes: u64::MAX,
        snapshot_log_entries: u64::MAX,
        counters: Arc::default(),
        pubsub: Arc::default(),
        cluster: None,
    };
    Shard::open(options).await.expect("the shard opens")
}

fn set(shard: &Shard) -> Result<Arc<Mailbox>, Refusal> {
    let mailbox = Mailbox::new();
    shard.submit(&write(&[b"SET", b"k", b"v"]), &mailbox, Protocol::Resp2, true).map(|()| mailbox)
}

pub(super) async fn run(shard: &Shard, args: &[&[u8]]) -> String {
    let mailbox = Mailbox::new();
    shard.submit(&write(args), &mailbox, Protocol::Resp2, true).expect("the shard takes writes");
    reply(&mailbox).await
}

async fn reply(mailbox: &Mailbox) -> String {
    let mut replies = ReplyBuffer::default();
    let done = tokio::time::timeout(Duration::from_secs(20), wait_done(mailbox, &mut replies)).await;
    assert!(done.expect("nobody waits for ever").is_some());
    String::from_utf8(replies.to_vec()).expect("text")
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_are_answered_when_the_proposer_panics() {
    let dir = tempfile::tempdir().unwrap();
    let shard = open(dir.path(), EngineKind::Hash).await;
    shard.plant(Bug::ProposerPanics, None);
    for _ in 0..200 {
        match set(&shard) {
            Ok(mailbox) => {
                reply(&mailbox).await;
            }
            Err(refusal) => {
                assert_eq!(refusal, Refusal::Stopped);
                assert!(shard.has_failed() && Remedy::of(&shard) == Remedy::TryAgain);
                return;
            }
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    panic!("the shard goes on without its proposer");
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_see_the_time_of_an_entry_with_the_entry() {
    let dir = tempfile::tempdir().unwrap();
    let shard = open(dir.path(), EngineKind::Hash).await;
    assert_eq!(reply(&set(&shard).unwrap()).await, "+OK\r\n");
    let (before, index) = (shard.time.applied().0, shard.applied_index());
    let mailbox = {
        let _reader = shard.store.read();
        std::thread::sleep(Duration::from_millis(20));
        let mailbox = set(&shard).unwrap();
        // Give the state machine time to block on the lock.
        std::thread::sleep(Duration::from_millis(100));
        assert_eq!((shard.time.applied().0, shard.applied_index()), (before, index));
        mailbox
    };
    assert_eq!(reply(&mailbox).await, "+OK\r\n");
    assert!(shard.time.applied().0 > before && shard.applied_index() > index);
    shard.shutdown().await;
}

/// Returns the newest snapshot's path and body offset. The body follows a 20-byte preamble and a header whose length is
/// in the preamble.
fn newest_snapshot(dir: &Path) -> (PathBuf, u64) {
    let names = std::fs::read_dir(dir.join("shard-1")).unwrap().map(|entry| entry.unwrap().path());
    let path = names.filter(|path| path.extension().is_some_and(|end| end == "kvs")).max().expect("a snapshot");
    let length = std::fs::read(&path).unwrap()[12..16].try_into().unwrap();
    (path, 20 + u64::from(u32::from_le_bytes(length)))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_of_a_time_with_row_engines_is_not_sent_without_their_rows() {
    let dir = tempfile::tempdir().unwrap();
    let shard = open(dir.path(), EngineKind::Lsm).await;
    reply(&set(&shard).unwrap()).await;
    shard.snapshot().await.expect("a snapshot");
    // The shard takes a snapshot by itself once its keys have moved, which removes this one.
    let ((path, offset), kept) = (newest_snapshot(dir.path()), dir.path().join("kept"));
    std::fs::copy(path, &kept).unwrap();
    shard.want_keyspaces(&Arc::new(KeyspaceRules::new(EngineKind::Hash, Vec::new())));
    while shard.keyspaces.progress().is_some() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(shard.store.read().row_engine_bits(), 0);
    let is_made_anew = |(path, offset): (PathBuf, u64)| {
        Machine::new(Arc::clone(&shard)).begin_whole_snapshot(Some((&path, offset))).unwrap().is_some()
    };
    assert!(is_made_anew((kept, offset)), "it rests on files that another replica does not have");
    while let Err(error) = shard.snapshot().await {
        assert!(matches!(error, crate::raft::SnapshotError::InProgress), "{error}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(!is_made_anew(newest_snapshot(dir.path())));
    shard.shutdown().await;
}

/// After a power loss, a leader's rows may be ahead of its applied index when it sends a copy to another replica.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_whose_rows_are_ahead_is_not_changed_by_the_same_entries_again() {
    let dir = tempfile::tempdir().unwrap();
    let [from, to] = ["from", "to"].map(|name| dir.path().join(name));
    let (leader, follower) = (open(&from, EngineKind::Lsm).await, open(&to, EngineKind::Lsm).await);
    let before = leader.applied_index();
    for _ in 0..5 {
        reply(&set(&leader).unwrap()).await;
    }
    let path = dir.path().join("copy");
    let job = Machine::new(Arc::clone(&leader)).begin_whole_snapshot(None).unwrap().expect("there are rows");
    job.write(&mut std::fs::File::create(&path).unwrap()).unwrap();
    let term = leader.status().term;
    Machine::new(Arc::clone(&follower)).restore(before, term, &path, 0).unwrap();
    assert_eq!(follower.store.read().ahead_until(), leader.applied_index().0);
    leader.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_that_has_stopped_writes_no_rows() {
    let dir = tempfile::tempdir().unwrap();
    let shard = open(dir.path(), EngineKind::Lsm).await;
    shard.lifecycle.end_tasks().await;
    let fill = |shard: &Shard| {
        let mut store = shard.store.write();
        let engine = store.engine_of_kind_mut(EngineKind::Lsm).expect("it is open");
        for number in 0..20_000 {
            let key = format!("key:{number}").into_bytes();
            let at = Address::new(Db(0), &key);
            engine.set_string(at, b"v", crate::storage::Expiry::Clear, UnixMs(0)).unwrap();
        }
        engine.flush_db(Db(0)).unwrap();
        engine.commit(100).unwrap();
        assert!(store.has_garbage());
    };
    fill(&shard);
    shard.stop();
    lifecycle::ticker::sweep_garbage(&shard);
    assert!(shard.store.read().has_garbage(), "an entry may have been executed in part");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_engine_that_is_not_reopened_gets_no_entry_and_no_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let shard = open(dir.path(), EngineKind::BTree).await;
    for args in [&[&b"SET"[..], b"k", &vec![7; 1 << 20]][..], &[b"FLUSHALL"]] {
        let mailbox = Mailbox::new();
        shard.submit(&write(args), &mailbox, Protocol::Resp2, true).unwrap();
        assert_eq!(reply(&mailbox).await, "+OK\r\n");
        shard.snapshot().await.unwrap();
    }
    std::fs::create_dir_all(dir.path().join("shard-1/btree.old/obstacle")).unwrap();
    assert!(shard.store.write().shrink_files(u64::MAX).is_err());
    assert!(snapshot::begin(&shard).is_err() && snapshot::begin_whole(&shard).is_err());
    assert!(reply(&set(&shard).unwrap()).await.starts_with('-'));
    assert!(!dir.path().join("shard-1/panics").exists());
}

fn write(args: &[&[u8]]) -> CommandBatch {
    let mut batch = CommandBatch::default();
    batch.push_write(find(args[0]).expect("it exists"), Db(0), args);
    batch
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn nothing_is_popped_for_who_has_left() {
    let dir = tempfile::tempdir().unwrap();
    let shard = open(dir.path(), EngineKind::Hash).await;
    let call_off = Arc::new(CallOff::default());
    let waiting = tokio::spawn({
        let (shard, call_off) = (Arc::clone(&shard), Arc::clone(&call_off));
        async move {
            let options = ExecuteOptions {
                protocol: Protocol::Resp2,
                touch: true,
                policy: crate::types::ReadPolicy::Lease,
                count: true,
            };
            shard.execute_blocking(&mut write(&[b"BLPOP", b"q", b"0"]), options, None, &mut None, &call_off, 0).await
        }
    });
    while shard.events.blocked().waited_keys() == 0 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    tokio::time::sleep(Duration::from_millis(50)).await;
    let submit = |args: &[&[u8]]| {
        let mailbox = Mailbox::new();
        shard.submit(&write(args), &mailbox, Protocol::Resp2, true).expect("there is room");
        mailbox
    };
    let pushed = {
        let _reader = shard.store.read();
        // LPUSHX pushes nothing, but its entry carries the pop. The client leaves before that entry is applied.
        submit(&[b"LPUSHX", b"q", b"v"]);
        std::thread::sleep(Duration::from_millis(50));
        call_off.call_off();
        std::thread::sleep(Duration::from_millis(50));
        submit(&[b"RPUSH", b"q", b"job"])
    };
    assert_eq!(reply(&pushed).await, ":1\r\n");
    let outcome = tokio::time::timeout(Duration::from_secs(20), waiting).await.expect("it ends").unwrap();
    assert!(matches!(outcome, Blocked::Unserved(Unserved::Cancelled)), "{outcome:?}");
    assert_eq!(reply(&submit(&[b"RPUSHX", b"q", b"x"])).await, ":2\r\n", "the element is still there");
    shard.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn who_waits_for_a_key_hears_that_something_may_have_been_popped() {
    let dir = tempfile::tempdir().unwrap();
    let shard = open(dir.path(), EngineKind::Hash).await;
    let waiting = tokio::spawn({
        let shard = Arc::clone(&shard);
        async move {
            let options = ExecuteOptions {
                protocol: Protocol::Resp2,
                touch: true,
                policy: crate::types::ReadPolicy::Lease,
                count: true,
            };
            let mut batch = write(&[b"BLPOP", b"q", b"0"]);
            shard.execute_blocking(&mut batch, options, None, &mut None, &CallOff::default(), 0).await
        }
    });
    while shard.events.blocked().waited_keys() == 0 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    tokio::time::sleep(Duration::from_millis(50)).await;
    // Stop the proposer, so that the client's pop stays in the queue.
    shard.lifecycle.end_tasks().await;
    let (at, list) = (Address::new(Db(0), b"q"), Object::List(vec![b"v".to_vec()]));
    shard.store.write().engine_mut(at.db, at.key).put_object(at, list, None).unwrap();
    shard.events.tell(KeyEvent::Changed(at.db, at.key));
    shard.serve_changed();
    drop(shard.queue.drain_waiting());
    let blocked = tokio::time::timeout(Duration::from_secs(20), waiting).await.expect("it is told").unwrap();
    let Blocked::Served(replies) = blocked else { panic!("{blocked:?}") };
    assert!(replies.to_vec().starts_with(b"-ERR outcome unknown"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_eviction_spares_a_key_that_has_become_persistent_or_is_on_disk() {
    for (engine, expected) in [(EngineKind::Hash, 1), (EngineKind::BTree, 2)] {
        let dir = tempfile::tempdir().unwrap();
        let shard = open(dir.path(), engine).await;
        let entry = |encoder: &mut log_entry::Encoder<'_>| {
            encoder.command(Db(0), &[b"SETEX", b"stays", b"1000", b"v"]);
            encoder.command(Db(0), &[b"SETEX", b"goes", b"1000", b"v"]);
            encoder.command(Db(0), &[b"PERSIST", b"stays"]);
            encoder.evict(Db(0), b"stays", true);
            encoder.evict(Db(0), b"goes", true);
        };
        assert!(shard.queue.submit_and_wait(entry).await);
        assert_eq!(shard.replica().key_counts(Db(0)), (expected, expected - 1));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_waits_for_its_move_to_a_disk_is_not_offered() {
    let dir = tempfile::tempdir().unwrap();
    let shard = open(dir.path(), EngineKind::Hash).await;
    assert!(shard.queue.submit_and_wait(|encoder| encoder.command(Db(0), &[b"SET", b"k", b"v"])).await);
    shard.counters.budget.note_memory(0, || (1, Some(Policy::AllKeys(Order::Lru))));
    let inquiry = Inquiry { scope: 0, order: Order::Lru, stride: 1, keys_max: 1 };
    for (configured, expected) in [(EngineKind::Hash, 1), (EngineKind::BTree, 0)] {
        let offer = shard.offer(inquiry, &KeyspaceRules::new(configured, Vec::new())).await.unwrap();
        assert_eq!(offer.candidates.len(), expected);
    }
}

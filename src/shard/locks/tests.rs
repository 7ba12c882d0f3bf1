//! Tests of locks on a real shard. The tests act as the driver.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;

use super::*;
use crate::command::find;
use crate::raft::StateMachine;
use crate::raft::log::FsyncPolicy;
use crate::resp::Protocol;
use crate::shard::apply::Machine;
use crate::shard::tests::{open_with_slots, run};
use crate::shard::{Blocked, CallOff, CommandBatch, ExecuteOptions, Executed, Mailbox, Watched};
use crate::stats::planted::Bug;
use crate::storage::EngineKind;
use crate::types::slot::slot_of;
use crate::types::{Db, LogIndex, ReadPolicy, SlotSet};

const OPTIONS: ExecuteOptions =
    ExecuteOptions { protocol: Protocol::Resp2, touch: true, policy: ReadPolicy::Lease, count: false };
/// Long enough for any request that is not blocked to finish.
const PAUSE: Duration = Duration::from_millis(200);

async fn open(dir: &Path, engine: EngineKind) -> Arc<Shard> {
    open_with_slots(dir, engine, SlotSet::all()).await
}

async fn close(shard: Arc<Shard>) {
    shard.close().await;
    shard.log.close().unwrap();
}

fn id(number: u64) -> TransactionId {
    TransactionId { origin: 7, number }
}

fn slots() -> Vec<Slot> {
    vec![slot_of(b"k")]
}

fn words(command: &str) -> Vec<Vec<u8>> {
    command.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

fn push(batch: &mut CommandBatch, command: &str) {
    let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
    batch.push(find(args[0]).unwrap(), Db(0), &args);
}

fn start_batch(shard: &Arc<Shard>, mut batch: CommandBatch, policy: ReadPolicy) -> JoinHandle<String> {
    let shard = Arc::clone(shard);
    tokio::spawn(async move {
        match shard.execute(&mut batch, &Mailbox::new(), ExecuteOptions { policy, ..OPTIONS }).await {
            Executed::Done(replies) => String::from_utf8(replies.bytes.into_vec()).unwrap(),
            other => panic!("{other:?}"),
        }
    })
}

fn start_with(shard: &Arc<Shard>, command: &str, policy: ReadPolicy) -> JoinHandle<String> {
    let mut batch = CommandBatch::default();
    push(&mut batch, command);
    start_batch(shard, batch, policy)
}

fn start(shard: &Arc<Shard>, command: &str) -> JoinHandle<String> {
    start_with(shard, command, ReadPolicy::Lease)
}

async fn take(shard: &Arc<Shard>, step: Step) -> (Answer, Vec<Vec<u8>>) {
    // A `Commit` would spend the whole wait time looking for an entry to share.
    let wait_ms = if matches!(step, Step::Commit { .. }) { 0 } else { 20_000 };
    let call = Steps { steps: vec![step], wait_ms, ..Steps::default() };
    match shard.participate(Call::Steps(call)).await {
        Response::Stepped { answers, replies, .. } => (answers[0], replies),
        other => panic!("{other:?}"),
    }
}

async fn lock(shard: &Arc<Shard>, number: u64) -> UnixMs {
    match take(shard, Step::Lock { id: id(number), slots: slots() }).await.0 {
        Answer::Locked { time, .. } => time,
        other => panic!("{other:?}"),
    }
}

fn prepare_step(number: u64, commands: &[&str]) -> Step {
    let operations = commands.iter().map(|command| Operation::Command { db: Db(0), args: words(command) }).collect();
    let (basis, work) = (Basis { epoch: 0, is_locked: true }, Work { operations, answers: true });
    let shards = vec![(ShardId(1), basis)];
    Step::Prepare { id: id(number), slots: slots(), basis, shards, work, not_before: UnixMs(0) }
}

async fn prepare(shard: &Arc<Shard>, number: u64, commands: &[&str]) {
    let (answer, _) = take(shard, prepare_step(number, commands)).await;
    assert!(matches!(answer, Answer::Prepared { .. }), "{answer:?}");
}

async fn commit(shard: &Arc<Shard>, number: u64, time: UnixMs) -> String {
    let (answer, replies) = take(shard, Step::Commit { id: id(number), time }).await;
    assert_eq!(answer, Answer::Done);
    String::from_utf8(replies.concat()).unwrap()
}

fn trial(calls_before: u32, time: UnixMs, commands: &[&str]) -> Try {
    let actions = commands.iter().map(|command| Action::Command { db: Db(0), args: words(command) }).collect();
    let (after, client) = (LogIndex(0), Client::default());
    Try { id: id(1), run: 0, calls_before, after, wait_ms: 0, time, client, max_bytes: 1 << 20, actions }
}

async fn tried(shard: &Arc<Shard>, call: Try) -> Vec<(String, bool)> {
    let response = shard.participate(Call::Try(call)).await;
    let Response::Tried(outcomes) = response else { panic!("{response:?}") };
    let summary = |outcome: Outcome| match outcome {
        Outcome::Replied { reply, must_prepare, .. } => (String::from_utf8(reply).unwrap(), must_prepare),
        other => panic!("{other:?}"),
    };
    outcomes.into_iter().map(summary).collect()
}

/// Waits until `count` requests have had to wait for a lock.
async fn until_waits(shard: &Shard, count: u64) {
    let waits = async {
        while shard.counters.cross_shard.lock_waits.load(std::sync::atomic::Ordering::Relaxed) < count {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), waits).await.expect("it meets the lock");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_holds_back_a_write_and_a_read_until_the_commit() {
    let dir = tempfile::tempdir().unwrap();
    let shard = open(dir.path(), EngineKind::Hash).await;
    let time = lock(&shard, 1).await;
    let (write, read) = (start(&shard, "APPEND k b"), start(&shard, "GET {k}2"));
    until_waits(&shard, 2).await;
    assert_eq!(start(&shard, "SET other 1").await.unwrap(), "+OK\r\n");
    assert_eq!(start_with(&shard, "GET k", ReadPolicy::Stale).await.unwrap(), "$-1\r\n");
    prepare(&shard, 1, &["MSET k a {k}2 c", "GET k"]).await;
    assert!(!write.is_finished() && !read.is_finished());
    assert_eq!(commit(&shard, 1, time).await, "+OK\r\n$1\r\na\r\n");
    assert_eq!(write.await.unwrap(), ":2\r\n");
    assert_eq!(read.await.unwrap(), "$1\r\nc\r\n");
    close(shard).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prepared_transaction_survives_a_restart_and_a_snapshot() {
    for (engine, has_snapshot) in EngineKind::ALL.into_iter().flat_map(|engine| [(engine, false), (engine, true)]) {
        let dir = tempfile::tempdir().unwrap();
        let shard = open(dir.path(), engine).await;
        let time = lock(&shard, 1).await;
        prepare(&shard, 1, &["INCR k"]).await;
        if has_snapshot {
            shard.snapshot().await.expect("a snapshot");
        }
        close(shard).await;
        let shard = open_with_slots(dir.path(), engine, SlotSet::all()).await;
        assert_eq!(shard.locks.open_transactions(Duration::ZERO)[0].phase, Phase::Prepared, "{engine}");
        let (mut batch, mailbox) = (CommandBatch::default(), Mailbox::new());
        push(&mut batch, "SET k 10");
        shard.submit(&batch, &mailbox, Protocol::Resp2, true).expect("there is room");
        assert!(crate::shard::wait_done(&mailbox, &mut Default::default()).await.is_none(), "its guard skips it");
        assert_eq!(commit(&shard, 1, time).await, ":1\r\n", "{engine}");
        // Write the rows to the files, so that they are ahead of the log in the replay.
        drop(Machine::new(Arc::clone(&shard)).begin_whole_snapshot(None).unwrap());
        close(shard).await;
        let shard = open_with_slots(dir.path(), engine, SlotSet::all()).await;
        assert_eq!(run(&shard, &[b"INCR", b"k"]).await, ":2\r\n", "{engine}");
        assert_eq!(shard.participate(Call::Forget { id: id(1) }).await, Response::Queued);
        assert_eq!(run(&shard, &[b"INCR", b"k"]).await, ":3\r\n", "{engine}");
        // The reply may arrive before its entry is fully applied.
        drop(shard.store.read());
        assert!(shard.locks.open_transactions(Duration::ZERO).is_empty(), "the next entry has carried it");
        close(shard).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn votes_and_commits_are_synced_before_they_are_answered() {
    let dir = tempfile::tempdir().unwrap();
    let shard = open(dir.path(), EngineKind::Hash).await;
    shard.log.set_policy(FsyncPolicy::No);
    let time = lock(&shard, 1).await;
    for (name, step) in [
        ("Prepare", prepare_step(1, &["SET k v"])),
        ("Commit", Step::Commit { id: id(1), time }),
        ("Settle", Step::Settle { id: id(2), basis: Basis { epoch: 0, is_locked: false } }),
    ] {
        let before = shard.log.stats().fsyncs;
        take(&shard, step).await;
        assert!(shard.log.stats().fsyncs > before, "{name}");
    }
    close(shard).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flush_of_a_standalone_shard_is_replayed_after_a_conversion() {
    let dir = tempfile::tempdir().unwrap();
    let shard = open(dir.path(), EngineKind::Hash).await;
    assert_eq!(start(&shard, "SET k v").await.unwrap(), "+OK\r\n");
    let time = lock(&shard, 1).await;
    let flush = start(&shard, "FLUSHALL");
    until_waits(&shard, 1).await;
    take(&shard, Step::Release { id: id(1), time, slots: slots() }).await;
    assert_eq!(flush.await.unwrap(), "+OK\r\n");
    close(shard).await;
    let shard = open_with_slots(dir.path(), EngineKind::Hash, slots().into_iter().collect()).await;
    assert_eq!(start(&shard, "EXISTS k").await.unwrap(), ":0\r\n");
    close(shard).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sweeps_stop_at_a_lock() {
    for (is_planted, expected) in [(false, ":1\r\n"), (true, ":0\r\n")] {
        let dir = tempfile::tempdir().unwrap();
        let shard = open(dir.path(), EngineKind::Hash).await;
        if is_planted {
            shard.counters.planted.plant(Bug::SweepPastLock);
        }
        assert_eq!(run(&shard, &[b"SET", b"k", b"v", b"PX", b"3600000"]).await, "+OK\r\n");
        let time = lock(&shard, 1).await;
        assert!(shard.queue.submit_and_wait(|encoder| encoder.expire(UnixMs(i64::MAX), 100)).await);
        prepare(&shard, 1, &["PERSIST k"]).await;
        assert_eq!(commit(&shard, 1, time).await, expected);
        close(shard).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn work_is_executed_at_the_time_of_its_transaction() {
    let dir = tempfile::tempdir().unwrap();
    let shard = open(dir.path(), EngineKind::Hash).await;
    for (number, ahead_ms) in [(1, 0), (2, 1500)] {
        let time = UnixMs(lock(&shard, number).await.0 + ahead_ms);
        tokio::time::sleep(Duration::from_millis(20)).await;
        prepare(&shard, number, &["SET k v PX 100000", "PEXPIRETIME k"]).await;
        assert_eq!(commit(&shard, number, time).await, format!("+OK\r\n:{}\r\n", time.0 + 100_000));
        assert!(shard.time.applied() >= time, "the entry is not earlier");
    }
    close(shard).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trial_changes_nothing() {
    for engine in EngineKind::ALL {
        let dir = tempfile::tempdir().unwrap();
        let shard = open(dir.path(), engine).await;
        assert_eq!(run(&shard, &[b"RPUSH", b"k", b"a", b"b"]).await, ":2\r\n");
        let time = lock(&shard, 1).await;
        let first = tried(&shard, trial(0, time, &["LPOP k", "LPOP {k}none"])).await;
        assert_eq!(first, [("$1\r\na\r\n".to_owned(), true), ("$-1\r\n".to_owned(), false)], "{engine}");
        assert_eq!(tried(&shard, trial(1, time, &["LLEN k"])).await, [(":1\r\n".to_owned(), false)], "{engine}");
        let anew = Try { run: 1, ..trial(0, time, &["LLEN k"]) };
        assert_eq!(tried(&shard, anew).await, [(":2\r\n".to_owned(), false)], "{engine}");
        let large = Try { run: 2, ..trial(0, time, &["SETRANGE {k}large 100000000 x"]) };
        assert_eq!(shard.participate(Call::Try(large)).await, Response::TooLarge);
        tried(&shard, Try { run: 3, ..trial(0, time, &["DEL k"]) }).await;
        assert_eq!(take(&shard, Step::Release { id: id(1), time, slots: slots() }).await.0, Answer::Done);
        let late = Try { run: 3, ..trial(1, time, &["LLEN k"]) };
        assert_eq!(shard.participate(Call::Try(late)).await, Response::Lost);
        assert_eq!(start(&shard, "LLEN k").await.unwrap(), ":2\r\n", "{engine}");
        close(shard).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_driver_runs_out_of_time_only_behind_a_stuck_lock() {
    let dir = tempfile::tempdir().unwrap();
    let shard = open(dir.path(), EngineKind::Hash).await;
    let try_lock = || shard.participate(Step::Lock { id: id(2), slots: slots() }.into());
    // A `Lock` that is still in the log has only its ticket: the shard shows no lock, renewal or commit.
    let ticket = shard.locks.take_ticket(vec![LockName::of_slot(slots()[0])], Mode::Exclusive);
    assert_eq!(try_lock().await, Response::Occupied);
    drop(ticket);
    lock(&shard, 1).await;
    shard.locks.known.write().advanced_at.insert(id(1), clock::instant().checked_sub(LOCK_WAIT_MAX).unwrap());
    assert!(matches!(try_lock().await, Response::Stepped { answers, .. } if answers == [Answer::Busy { epoch: 0 }]));
    shard.locks.renew(id(1));
    assert_eq!(try_lock().await, Response::Occupied);
    close(shard).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_does_not_overtake_a_waiting_write() {
    let dir = tempfile::tempdir().unwrap();
    let shard = open(dir.path(), EngineKind::Hash).await;
    let time = lock(&shard, 1).await;
    let write = start(&shard, "INCR k");
    until_waits(&shard, 1).await;
    let second = tokio::spawn({
        let shard = Arc::clone(&shard);
        async move { lock(&shard, 2).await }
    });
    until_waits(&shard, 2).await;
    shard.locks.renew(id(1));
    let impatient = shard.participate(Step::Lock { id: id(3), slots: slots() }.into()).await;
    assert_eq!(impatient, Response::Occupied);
    take(&shard, Step::Release { id: id(1), time, slots: slots() }).await;
    let time = second.await.unwrap();
    prepare(&shard, 2, &["INCR k"]).await;
    assert_eq!(commit(&shard, 2, time).await, ":2\r\n");
    assert_eq!(write.await.unwrap(), ":1\r\n");
    close(shard).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_conditional_transaction_waits_for_its_watched_slots() {
    for command in ["SET other 1", "GET other"] {
        let dir = tempfile::tempdir().unwrap();
        let shard = open(dir.path(), EngineKind::Hash).await;
        let Watched::Yes(watch) = shard.watch(Db(0), &[b"k"], None, None).await else { panic!("it leads") };
        let time = lock(&shard, 1).await;
        prepare(&shard, 1, &["SET k v"]).await;
        let mut batch = CommandBatch::default();
        batch.push_transaction(1);
        push(&mut batch, command);
        batch.require(watch);
        let exec = start_batch(&shard, batch, ReadPolicy::Lease);
        until_waits(&shard, 1).await;
        commit(&shard, 1, time).await;
        assert_eq!(exec.await.unwrap(), "*-1\r\n", "{command}");
        close(shard).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_client_that_meets_a_lock_is_served_after_it() {
    let dir = tempfile::tempdir().unwrap();
    let shard = open(dir.path(), EngineKind::Hash).await;
    let waiting = tokio::spawn({
        let shard = Arc::clone(&shard);
        async move {
            let mut batch = CommandBatch::default();
            push(&mut batch, "BRPOPLPUSH source k 0");
            shard.execute_blocking(&mut batch, OPTIONS, None, &mut None, &CallOff::default(), 0).await
        }
    });
    while shard.events.blocked().waited_keys() == 0 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    lock(&shard, 1).await;
    assert_eq!(run(&shard, &[b"RPUSH", b"source", b"job"]).await, ":1\r\n");
    tokio::time::sleep(PAUSE).await;
    assert!(!waiting.is_finished());
    take(&shard, Step::Abort { id: id(1) }).await;
    let blocked = tokio::time::timeout(Duration::from_secs(20), waiting).await.expect("it is woken").unwrap();
    let Blocked::Served(reply) = blocked else { panic!("{blocked:?}") };
    assert_eq!(reply.into_vec(), b"$3\r\njob\r\n");
    close(shard).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_observation_is_invalid_after_a_change_a_lock_or_an_expiry() {
    let dir = tempfile::tempdir().unwrap();
    let shard = open(dir.path(), EngineKind::Hash).await;
    run(&shard, &[b"SET", b"k", b"v", b"EX", b"3600"]).await;
    for (event, is_valid) in [("nothing", true), ("another shard is ahead", false), ("change", false), ("lock", false)]
    {
        let actions = vec![Action::Fetch { db: Db(0), key: b"k".to_vec() }];
        let call = Call::Observe { watch: None, client: Client::default(), max_bytes: 1 << 20, actions };
        let response = shard.participate(call).await;
        let Response::Observed { watch, mut time, .. } = response else { panic!("{response:?}") };
        if event == "another shard is ahead" {
            time = UnixMs(time.0 + 3_600_001);
        } else if event == "change" {
            run(&shard, &[b"SET", b"k", b"v"]).await;
        } else if event == "lock" {
            lock(&shard, 1).await;
        }
        assert_eq!(shard.participate(Call::Validate { watch, time }).await, Response::Validated(is_valid), "{event}");
    }
    close(shard).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn work_that_no_replica_could_execute_stays_out_of_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let shard = open(dir.path(), EngineKind::Hash).await;
    lock(&shard, 1).await;
    for command in ["NOSUCH k", "SET k", "SET other v", "DBSIZE", "RENAME k other", "MOVE other 1"] {
        let response = shard.participate(prepare_step(1, &[command]).into()).await;
        assert!(matches!(response, Response::Refused(_)), "{command}: {response:?}");
    }
    close(shard).await;
}

/// Starts a direct `Prepare` of INCR on one key, as one of two shards of a transaction.
fn prepare_on_key(shard: &Arc<Shard>, number: u64, key: &str) -> JoinHandle<Response> {
    let (id, basis) = (id(number), Basis { epoch: 0, is_locked: false });
    let operations = vec![Operation::Command { db: Db(0), args: words(&format!("INCR {key}")) }];
    let (shards, work) = (vec![(ShardId(1), basis), (ShardId(2), basis)], Work { operations, answers: true });
    let prepare = Step::Prepare { id, slots: slots(), basis, shards, work, not_before: UnixMs(0) };
    let steps = vec![prepare, Step::Keys { id, names: vec![LockName::of_key(key.as_bytes())] }];
    let shard = Arc::clone(shard);
    tokio::spawn(
        async move { shard.participate(Call::Steps(Steps { steps, wait_ms: 20_000, ..Steps::default() })).await },
    )
}

async fn vote(preparing: JoinHandle<Response>) -> UnixMs {
    match preparing.await.unwrap() {
        Response::Stepped { answers, .. } if let [Answer::Prepared { time }] = answers[..] => time,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_on_a_key_holds_back_only_that_key_also_after_a_restart() {
    for has_snapshot in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let shard = open(dir.path(), EngineKind::Hash).await;
        let times = [vote(prepare_on_key(&shard, 1, "k")).await, vote(prepare_on_key(&shard, 2, "{k}2")).await];
        assert_eq!(start(&shard, "INCR {k}3").await.unwrap(), ":1\r\n");
        if has_snapshot {
            shard.snapshot().await.expect("a snapshot");
        }
        close(shard).await;
        let shard = open_with_slots(dir.path(), EngineKind::Hash, SlotSet::all()).await;
        assert_eq!(start(&shard, "INCR {k}3").await.unwrap(), ":2\r\n");
        assert_eq!(start(&shard, "GET {k}3").await.unwrap(), "$1\r\n2\r\n");
        let waiting = ["INCR k", "MGET {k}3 {k}2", "SORT {k}4 BY {k}* STORE {k}4"].map(|it| start(&shard, it));
        until_waits(&shard, 3).await;
        assert_eq!(commit(&shard, 1, times[0]).await, ":1\r\n");
        let [write, read, sort] = waiting;
        assert_eq!(write.await.unwrap(), ":2\r\n");
        assert!(!read.is_finished() && !sort.is_finished());
        assert_eq!(commit(&shard, 2, times[1]).await, ":1\r\n");
        assert_eq!(read.await.unwrap(), "*2\r\n$1\r\n2\r\n$1\r\n1\r\n");
        sort.await.unwrap();
        close(shard).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prepare_waits_only_for_an_older_transaction() {
    let dir = tempfile::tempdir().unwrap();
    let shard = open(dir.path(), EngineKind::Hash).await;
    let time = vote(prepare_on_key(&shard, 5, "k")).await;
    assert_eq!(prepare_on_key(&shard, 4, "k").await.unwrap(), Response::Outranked(5));
    let next = prepare_on_key(&shard, 7, "k");
    until_waits(&shard, 1).await;
    assert_eq!(prepare_on_key(&shard, 6, "k").await.unwrap(), Response::Outranked(7));
    assert_eq!(commit(&shard, 5, time).await, ":1\r\n");
    assert_eq!(commit(&shard, 7, vote(next).await).await, ":2\r\n");
    close(shard).await;
}

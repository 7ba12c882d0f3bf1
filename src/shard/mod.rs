//! A shard: a raft state machine made of commands and storage, and the way into it.
//!
//! Connections submit [`CommandBatch`]s of commands. The proposer drains everything that is queued into one
//! log entry; raft replicates the entry; the machine applies it under the store's write lock, fills
//! the reply buffers and wakes the connections. Reads that need not wait for a write run at once,
//! on the connection's own task, under the read lock ([`Shard::read`]).
//!
//! # Invariants
//! - Only the machine changes the store, and only while it applies a log entry or restores a
//!   snapshot.
//! - Entries carry their time. It does not go back from one entry to the next, except by an entry that says so (`clock`).
//! - No lock is held across an await.
//! - A batch whose entry was lost on the way gets an error that says the outcome is unknown, not that
//!   it failed.

mod apply;
mod blocked_clients;
mod command_batch;
mod commands;
mod cross_engine;
mod deciding;
mod entry_times;
mod eviction;
mod fault_injection;
mod feed;
mod full_disk;
mod guard;
mod history;
mod image;
mod integrity;
mod invalidations;
mod joining;
mod key_events;
pub mod log_entry;
mod moving;
mod notifications;
mod outcome;
mod panics;
mod propagation;
mod proposer;
mod queue;
mod reads;
mod remedy;
mod replica;
mod script_growth;
mod script_texts;
mod scripts;
mod scrub;
pub mod slots;
mod slow_scripts;
mod snapshot;
mod store_lock;
mod tasks;
#[cfg(test)]
mod tests;
mod transactions;
mod waits;
mod watch;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock, RwLockReadGuard};

pub use blocked_clients::{Blocked, CallOff, Unserved};
pub(crate) use command_batch::Step;
pub use command_batch::{CommandBatch, Mailbox, Replies, Request, is_heavy};
pub use cross_engine::spans_engines;
pub use eviction::{Candidate, Inquiry, Offer};
pub use fault_injection::{Defect, PanicWhen, PlantedPanic};
pub use feed::Feed;
pub use guard::{Moved, Needs, SentTo, owns_keys};
pub use image::{ShardImage, VisitValue};
pub use moving::Progress;
pub use proposer::DISK_FULL;
pub use reads::Read;
pub use remedy::{Remedy, ShardError};
pub use replica::{ExecuteOptions, Executed};
pub use scrub::DigestState;
pub use slots::{Claim, Holdings};
pub use transactions::Watched;
pub use watch::{REMOTE_WATCH_LASTS, WatchId};

use crate::clock;
use crate::command::{CommandOutcome, Shared};
use crate::pubsub::PubSub;
use crate::raft::{ClusterOptions, FsyncPolicy, Group, GroupOptions, GroupStatus, Role, SharedLog, SnapshotError};
use crate::resp::{Protocol, ReplyBuffer};
use crate::runtime::block_in_place;
use crate::stats::{Counters, ShardStats};
use crate::storage::rows::{LogSync, RowOptions};
use crate::storage::settings::EncodingSettings;
use crate::storage::store::Store;
use crate::storage::{KeyspaceRules, StorageError, digest, keyed_hash};
use crate::types::{Db, LogIndex, NodeId, ShardId, SlotSet, UnixMs};
use blocked_clients::BlockedClients;
use entry_times::EntryTimes;
use history::History;
use key_events::KeySubscriber;
use panics::Panics;
use queue::Queue;
use slow_scripts::SlowScripts;
use tasks::{Tasks, Turn};
use watch::Watches;

/// What a shard needs to open.
pub struct ShardOptions {
    /// Its number.
    pub id: ShardId,
    /// This node.
    pub node: NodeId,
    /// Its own directory, for engines and snapshots.
    pub dir: PathBuf,
    /// The node's write-ahead log.
    pub log: Arc<SharedLog>,
    /// Which engine kept which key when the shard began; see [`Shard::want_keyspaces`].
    pub rules: Arc<KeyspaceRules>,
    /// The slots with which the shard began. A snapshot and the log say what has become of them.
    pub first_slots: SlotSet,
    /// Thresholds of encodings at start.
    pub encoding: EncodingSettings,
    /// Budgets of the row engines.
    pub rows: RowOptions,
    /// Settings that handlers obey.
    pub shared: Shared,
    /// Take a snapshot when the log has grown by so many bytes since the last.
    pub snapshot_log_bytes: u64,
    /// Take a snapshot when the log has grown by so many entries since the last.
    pub snapshot_log_entries: u64,
    /// Where commands are counted.
    pub counters: Arc<Counters>,
    /// The subscribers of the process.
    pub pubsub: Arc<PubSub>,
    /// What the shard's group needs to have peers; `None` for the only replica there is.
    pub cluster: Option<ClusterOptions>,
}

/// Why a batch cannot be submitted now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The queue is full; wait for [`Shard::room`] and try again.
    Full,
    /// The log cannot be written: the disk is full.
    DiskFull,
    /// The shard has stopped.
    Stopped,
}

/// How long a shard that ends goes on executing what is sent to it.
const DRAIN_MAX: std::time::Duration = std::time::Duration::from_secs(2);

/// A shard of this node.
pub struct Shard {
    id: ShardId,
    node: NodeId,
    /// There are, or may be, other replicas.
    replicated: AtomicBool,
    /// Which engine keeps which key, for those without a hold of the store.
    keyspaces: moving::Keyspaces,
    slots: slots::Slots,
    /// The last entry that the log had when the replica was opened.
    log_end_at_start: LogIndex,
    store: RwLock<Store>,
    shared: RwLock<Arc<Shared>>,
    queue: Queue,
    /// Texts of scripts from other nodes. They are no part of the state.
    received_texts: Mutex<script_texts::ScriptTexts>,
    /// What clients watch.
    watches: Watches,
    /// Clients that wait for a key.
    blocked: BlockedClients,
    /// Changed keys that clients may have cached.
    invalidations: invalidations::Invalidations,
    feeds: feed::Feeds,
    group: std::sync::OnceLock<Group>,
    log: Arc<SharedLog>,
    /// The time of the last applied entry, in ms.
    applied_now: AtomicI64,
    /// When it was applied, on the steady clock in ms, if that was before the time was known.
    applied_at: AtomicI64,
    /// The times of the entries that are under way.
    entry_times: EntryTimes,
    /// Numbers of keys by database, and those of them that expire, when somebody looked last.
    seen_keys: Mutex<BTreeMap<Db, (u64, u64)>>,
    /// Since when the last entry is ahead of the clock, on the steady one, or 0.
    ahead_since_us: AtomicI64,
    /// Index of the last applied entry.
    applied_index: AtomicU64,
    /// Bytes of payload applied since the last snapshot.
    applied_bytes: AtomicU64,
    snapshot_bytes_limit: AtomicU64,
    snapshot_entries_limit: AtomicU64,
    last_snapshot_index: AtomicU64,
    /// Bytes at which a log that is in memory only is let go.
    memory_log_max_bytes: AtomicU64,
    reported: eviction::Reported,
    snapshot_running: AtomicBool,
    /// A sweep of expired keys is under way.
    sweeping: AtomicBool,
    /// `DEBUG SET-ACTIVE-EXPIRE` can turn sweeping off.
    active_expire: AtomicBool,
    /// Until when no key is removed because its time has come, in ms (`CLIENT PAUSE`).
    expiry_paused_until: AtomicI64,
    stopped: AtomicBool,
    /// After an error that says nothing of its files.
    stopped_in_passing: AtomicBool,
    history: History,
    integrity: integrity::Integrity,
    panics: Panics,
    slow_scripts: SlowScripts,
    /// One of the two: it has stopped, or its rows are foreign.
    out_of_service: AtomicBool,
    /// Reads have found the store taken for long; see `store_lock`.
    busy: AtomicBool,
    free_again: tokio::sync::Notify,
    /// A defect that tests plant; see `defects`.
    acknowledges_early: AtomicBool,
    panics_in_reads: AtomicBool,
    /// The files of a row engine cannot grow: the disk is full. The ticker tries again.
    engine_full: AtomicBool,
    /// See [`Shard::set_majority_is_full`].
    majority_is_full: AtomicBool,
    /// The proposer and the ticker, which keep the shard alive until they end.
    tasks: Tasks,
    /// What all shards of the process count together.
    pub counters: Arc<Counters>,
    /// The subscribers of the process.
    pub pubsub: Arc<PubSub>,
    /// Its own counters.
    pub stats: ShardStats,
}

impl Shard {
    /// Opens the store, restores the last snapshot, replays the log, and starts the proposer.
    /// Returns when the shard can serve, if this is its only replica.
    ///
    /// # Errors
    /// When files cannot be read or are damaged; the error names them.
    pub async fn open(options: ShardOptions) -> Result<Arc<Self>, ShardError> {
        keyed_hash::draw_secret(clock::entropy());
        let log_end = options.log.view(options.id).last_index().unwrap_or_default();
        let panics = Panics::open(&options.dir, options.cluster.is_some(), log_end)?;
        let slow_scripts = SlowScripts::open(&options.dir, log_end)?;
        let failed_parts = slots::FailedParts::open(&options.dir)?;
        let history = History::open(&options.dir, options.cluster.is_some())?;
        let keyspaces = moving::Keyspaces::new(Arc::clone(&options.rules));
        let log = Arc::clone(&options.log);
        let rows = RowOptions { log: LogSync::new(move || log.sync()), ..options.rows };
        // Other tasks answer clients meanwhile.
        let mut store = block_in_place(|| Store::open(&options.dir, options.rules, &options.encoding, &rows))?;
        store.set_slots(options.first_slots.clone(), SlotSet::new(), false);
        let queue = Queue::new(clock::entropy(), options.cluster.is_some());
        let (Shared { databases, bulk_max_bytes, .. }, encoding) = (options.shared, options.encoding);
        queue.change_settings(|settings| {
            (settings.databases, settings.bulk_max_bytes) = (databases, bulk_max_bytes);
            settings.encoding = encoding.clone();
        });
        let shard = Arc::new(Self {
            id: options.id,
            node: options.node,
            replicated: AtomicBool::new(options.cluster.is_some()),
            keyspaces,
            slots: slots::Slots::new(Holdings::new(options.id, options.first_slots), failed_parts, options.dir.clone()),
            log_end_at_start: log_end,
            reported: eviction::Reported::new(&options.counters, &mut store),
            store: RwLock::new(store),
            shared: RwLock::new(Arc::new(options.shared)),
            queue,
            received_texts: Mutex::default(),
            watches: Watches::new(clock::entropy()),
            blocked: BlockedClients::default(),
            feeds: feed::Feeds::default(),
            invalidations: invalidations::Invalidations::new(Arc::clone(&options.pubsub)),
            group: std::sync::OnceLock::new(),
            log: Arc::clone(&options.log),
            applied_now: AtomicI64::new(0),
            seen_keys: Mutex::default(),
            entry_times: EntryTimes::default(),
            applied_at: AtomicI64::new(0),
            ahead_since_us: AtomicI64::new(0),
            applied_index: AtomicU64::new(0),
            applied_bytes: AtomicU64::new(0),
            snapshot_bytes_limit: AtomicU64::new(options.snapshot_log_bytes),
            snapshot_entries_limit: AtomicU64::new(options.snapshot_log_entries),
            last_snapshot_index: AtomicU64::new(0),
            memory_log_max_bytes: AtomicU64::new(crate::limits::MEMORY_LOG_MAX_BYTES),
            snapshot_running: AtomicBool::new(false),
            sweeping: AtomicBool::new(false),
            active_expire: AtomicBool::new(true),
            expiry_paused_until: AtomicI64::new(0),
            stopped: AtomicBool::new(false),
            stopped_in_passing: AtomicBool::new(false),
            out_of_service: AtomicBool::new(history.is_foreign.load(Ordering::Relaxed)),
            history,
            integrity: integrity::Integrity::open(&options.dir, options.cluster.is_some()),
            panics,
            slow_scripts,
            busy: AtomicBool::new(false),
            free_again: tokio::sync::Notify::new(),
            acknowledges_early: AtomicBool::new(false),
            panics_in_reads: AtomicBool::new(false),
            engine_full: AtomicBool::new(false),
            majority_is_full: AtomicBool::new(false),
            tasks: Tasks::default(),
            counters: options.counters,
            pubsub: options.pubsub,
            stats: ShardStats::default(),
        });
        let machine = apply::Machine::new(Arc::clone(&shard));
        let group_options = GroupOptions {
            id: options.id,
            node: options.node,
            dir: options.dir.clone(),
            log: options.log,
            cluster: options.cluster,
        };
        let group = Group::open(group_options, machine).await?;
        if !shard.is_replicated() {
            if let Err(error) = group.wait_ready().await {
                group.shutdown().await;
                return Err(error.into());
            }
            // The replay followed the settings of the log.
            shard.queue.change_settings(|settings| settings.encoding = encoding);
        }
        shard.tell_time(&group);
        let _ = shard.group.set(group);
        shard.last_snapshot_index.store(shard.status().snapshot_index.unwrap_or(0), Ordering::Relaxed);
        shard.keep_running("the task that writes to the log", proposer::propose_forever(Arc::clone(&shard)));
        if !shard.is_replicated() {
            shard.pass_engines().await;
        }
        shard.keep_running("the task that looks after the shard", proposer::tick_forever(Arc::clone(&shard)));
        Ok(shard)
    }

    /// The shard's raft group.
    pub fn group(&self) -> &Group {
        self.group.get().expect("the group is set before the shard is handed out")
    }

    /// The shard's number.
    pub fn id(&self) -> ShardId {
        self.id
    }

    /// The raft group's view of itself.
    pub fn status(&self) -> GroupStatus {
        self.group().status()
    }

    /// The time that a read sees that has read the clock: `now`, but never before what was applied, nor after what is being
    /// applied.
    #[inline]
    pub fn read_time(&self, now: UnixMs) -> UnixMs {
        self.not_before_applied(self.entry_time(now).min(self.entry_times.latest()))
    }

    /// The time of an entry that is closed now.
    #[inline]
    pub fn entry_time(&self, now: UnixMs) -> UnixMs {
        let applied = UnixMs(self.applied_now.load(Ordering::Relaxed));
        let now = if clock::is_known() { now } else { self.time_since(applied, now) };
        now.min(self.counters.import.latest()).max(applied)
    }

    /// A time, or that of the last applied entry if that is later.
    fn not_before_applied(&self, now: UnixMs) -> UnixMs {
        now.max(UnixMs(self.applied_now.load(Ordering::Relaxed)))
    }

    /// The time while this machine's clock may be wrong: it goes on from the last entry.
    #[cold]
    fn time_since(&self, applied: UnixMs, now: UnixMs) -> UnixMs {
        let passed = clock::steady_us() / 1_000 - self.applied_at.load(Ordering::Relaxed);
        clock::go_on(applied, passed, now)
    }

    /// Notes the last applied entry. To be called with the store locked.
    fn note_applied(&self, index: LogIndex) {
        self.applied_index.store(index.0, Ordering::Relaxed);
    }

    /// Notes the time of the last applied entry. To be called with the store locked: a reader must not see it before the entry.
    fn note_time(&self, now: UnixMs) {
        self.applied_now.store(now.0, Ordering::Relaxed);
        // Whether the time is known may change at any moment.
        self.applied_at.store(clock::steady_us() / 1_000, Ordering::Relaxed);
    }

    /// Whether the last entry is so far ahead of the clock that the shard's time should go back. It may be the clock that
    /// is wrong, after this machine was held: in a cluster, the others are asked first.
    fn is_ahead_of_time(&self, now: UnixMs) -> bool {
        let since = self.ahead_since_us.load(Ordering::Relaxed);
        if self.applied_now.load(Ordering::Relaxed) - now.0 <= clock::SKEW_MAX_MS || !clock::is_known() {
            if since != 0 {
                self.ahead_since_us.store(0, Ordering::Relaxed);
            }
            return false;
        }
        let steady = clock::steady_us();
        // A steady clock that went back was held, which only tests can do.
        let since = if since == 0 || since > steady { steady } else { since };
        self.ahead_since_us.store(since, Ordering::Relaxed);
        clock::is_confirmed_since(since)
    }

    /// The store under its read lock, if this node may serve reads now and, in a cluster, nothing long is done to it. Not
    /// to be held across an await.
    #[inline]
    pub fn read(&self) -> Option<RwLockReadGuard<'_, Store>> {
        if !self.group().read_gate() {
            return None;
        }
        let store = self.lock_for_read()?;
        // Looked at under the lock: it may have been let go by a writer that left half an entry.
        (!self.out_of_service.load(Ordering::Relaxed)).then_some(store)
    }

    /// Settings that handlers obey.
    pub fn shared(&self) -> Arc<Shared> {
        Arc::clone(&self.shared.read())
    }

    /// Replaces the settings that handlers obey.
    pub fn set_shared(&self, shared: Shared) {
        self.queue.change_settings(|settings| settings.bulk_max_bytes = shared.bulk_max_bytes);
        *self.shared.write() = Arc::new(shared);
    }

    /// Changes when snapshots are taken.
    pub fn set_snapshot_limits(&self, log_bytes: u64, log_entries: u64) {
        self.snapshot_bytes_limit.store(log_bytes, Ordering::Relaxed);
        self.snapshot_entries_limit.store(log_entries, Ordering::Relaxed);
    }

    /// Turns the sweeping of expired keys on or off (`DEBUG SET-ACTIVE-EXPIRE`).
    pub fn set_active_expire(&self, on: bool) {
        self.active_expire.store(on, Ordering::Relaxed);
    }

    /// Removes no key because its time has come until then, so that the data does not change while clients are
    /// paused. Reads do not find such keys all the same.
    pub fn pause_expiry(&self, until: UnixMs) {
        self.expiry_paused_until.store(until.0, Ordering::Relaxed);
    }

    fn expiry_is_paused(&self) -> bool {
        if self.panics.hinder_sweeps() {
            return true;
        }
        let until = self.expiry_paused_until.load(Ordering::Relaxed);
        until != 0 && clock::now().0 < until
    }

    /// Whether a sweep would remove a key whose time has come.
    pub fn has_due_keys(&self, store: &Store, now: UnixMs) -> bool {
        if self.expiry_is_paused() {
            return false;
        }
        let now = self.read_time(now);
        store.has_due(now)
    }

    /// Removes keys whose time has come, unless a sweep is under way already or expiry is paused; returns when they
    /// are gone.
    pub async fn sweep_due(self: &Arc<Self>) {
        if !self.takes_deletions() || self.expiry_is_paused() || self.sweeping.swap(true, Ordering::AcqRel) {
            return;
        }
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let shard = Arc::clone(self);
        // Not after the await: the client that waits for the sweep may be gone before it is over.
        let done = Box::new(move |_applied| {
            shard.sweeping.store(false, Ordering::Release);
            let _ = sender.send(());
        });
        self.queue.submit_sweep(done);
        let _ = receiver.await;
    }

    /// Submits a batch; its replies come through the mailbox.
    ///
    /// # Errors
    /// When the shard takes no writes now.
    pub fn submit(
        &self,
        batch: &CommandBatch,
        mailbox: &Arc<Mailbox>,
        protocol: Protocol,
        touch: bool,
    ) -> Result<(), Refusal> {
        if self.out_of_service.load(Ordering::Relaxed) {
            return Err(Refusal::Stopped);
        }
        if !self.admit_to_disk(batch) {
            return Err(Refusal::DiskFull);
        }
        if self.acknowledges_early.load(Ordering::Relaxed)
            && let Some(submitted) = self.acknowledge_early(batch, mailbox, protocol, touch)
        {
            return submitted;
        }
        self.queue.submit(batch, mailbox, protocol, touch)?;
        if self.blocked.any() && !batch.is_part {
            self.serve_behind(batch);
        }
        Ok(())
    }

    /// Whether ordinary writes are refused because the disk is full.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.log.is_disk_full() || self.engine_full.load(Ordering::Relaxed)
    }

    /// Notes that a row engine could not write its files for lack of room; passes on any other error.
    fn engine_result(&self, result: Result<(), StorageError>) -> Result<(), StorageError> {
        match result {
            Err(error) if error.is_storage_full() => {
                if !self.engine_full.swap(true, Ordering::Relaxed) {
                    tracing::error!(shard = self.id.0, %error, "an engine's files cannot grow; writes are refused");
                }
                Ok(())
            }
            other => other,
        }
    }

    /// Keeps texts of scripts that another node has sent, so that it need not send them again.
    pub fn keep_sources(&self, batch: &CommandBatch) {
        self.received_texts.lock().add(&batch.sources.values().cloned().collect::<Vec<_>>());
    }

    /// Waits until the queue may have room.
    pub async fn room(&self) {
        let _ = tokio::time::timeout(std::time::Duration::from_millis(100), self.queue.room.notified()).await;
    }

    /// Changes the threshold of an encoding for all entries to come: replicas have it from them, also when they lead.
    /// Answers whether it was applied.
    pub async fn replicate_setting(&self, name: &str, value: &str) -> bool {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let done = Box::new(move |applied| {
            let _ = sender.send(applied);
        });
        self.queue.submit_setting(name, value, done);
        receiver.await.unwrap_or(false)
    }

    async fn submit_and_wait(&self, encode: impl FnOnce(&mut log_entry::Encoder<'_>)) -> bool {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let done = Box::new(move |applied| {
            let _ = sender.send(applied);
        });
        self.queue.submit_records(encode, done);
        receiver.await.unwrap_or(false)
    }

    /// The digest of all data (`DEBUG DIGEST`).
    ///
    /// # Errors
    /// When an engine cannot be read.
    pub fn digest(&self, now: UnixMs) -> Result<[u8; 20], StorageError> {
        let store = self.store.read();
        digest::digest_store(&store, self.read_time(now))
    }

    /// Index of the last applied log entry.
    pub fn applied_index(&self) -> LogIndex {
        LogIndex(self.applied_index.load(Ordering::Relaxed))
    }

    /// Whether the entries are applied that the log had at the start. Only a leader can tell that the last ones are committed.
    pub fn has_replayed(&self) -> bool {
        let log_end = self.log.view(self.id).last_index().unwrap_or_default();
        self.applied_index() >= log_end.min(self.log_end_at_start)
    }

    /// Whether a snapshot is being taken.
    pub fn snapshot_running(&self) -> bool {
        self.snapshot_running.load(Ordering::Relaxed)
    }

    /// Takes a snapshot now and drops the log before it.
    ///
    /// # Errors
    /// When one is being taken already, or its file cannot be written.
    pub async fn snapshot(&self) -> Result<LogIndex, SnapshotError> {
        let turn = Turn::take(&self.snapshot_running).ok_or(SnapshotError::InProgress)?;
        self.stats.snapshot_begins(clock::now());
        let bytes_before = self.applied_bytes.load(Ordering::Relaxed);
        let result = self.group().snapshot().await;
        drop(turn);
        if let Ok(index) = &result {
            self.applied_bytes.fetch_sub(bytes_before, Ordering::Relaxed);
            self.last_snapshot_index.store(index.0, Ordering::Relaxed);
        }
        self.stats.snapshot_done(result.is_ok(), clock::now());
        result
    }

    /// Drops of the log what the snapshot has; see [`Group::trim_log`].
    ///
    /// # Errors
    /// When the group has stopped.
    pub async fn trim_log(&self) -> Result<(), SnapshotError> {
        self.group().trim_log().await
    }

    /// Whether a replica is sent a copy or catches up after one, so that the log is to be trimmed again soon.
    pub fn sends_copies(&self) -> bool {
        self.group().sends_copies()
    }

    /// Whether the log is held for such a replica.
    pub fn holds_log(&self) -> bool {
        self.group().holds_log()
    }

    /// Bytes of commands that wait for the next entry.
    pub fn waiting_bytes(&self) -> usize {
        self.queue.waiting_bytes()
    }

    /// Finishes what is under way, refuses what comes, and stops the group and the shard's own tasks.
    /// The files of the engines are closed when the last handle to the shard is dropped.
    pub async fn shutdown(&self) {
        let writable = || self.log.is_stalled().is_none() && !self.stopped.load(Ordering::Relaxed);
        let begun = clock::instant();
        // Clients that write without a pause are told that it is over.
        while !self.queue.is_empty() && writable() && begun.elapsed() < DRAIN_MAX {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
        let drained = writable() && self.submit_and_wait_bounded().await;
        tracing::debug!(drained, "shard stops");
        self.stop();
        self.end_tasks().await;
        self.queue.close_for_good();
        for proposal in self.queue.refuse_waiting() {
            if self.is_replicated() {
                // It came when leadership was handed over already.
                proposer::bounce(proposal);
            } else {
                proposer::refuse(proposal, "ERR the shard has stopped; the command was not executed");
            }
        }
        self.group().shutdown().await;
    }

    /// Whether the shard has ended by itself, after an error that other replicas would not have.
    pub fn has_failed(&self) -> bool {
        self.stopped.load(Ordering::Relaxed) || self.leadership().borrow().role == Role::Stopped
    }

    /// Ends the shard for good in a process that goes on, and lets its memory and the files of its engines go, whoever
    /// still has a handle to it.
    pub async fn close(&self) {
        self.shutdown().await;
        let empty = Store::scratch(self.store.read().encoding());
        let store = {
            let mut store = self.store.write();
            // Who is writing a snapshot or a file of it goes on with what was there.
            store.hash_engine_mut().clear();
            self.reported.update(&store);
            std::mem::replace(&mut *store, empty)
        };
        // Closing files takes its time.
        let _ = tokio::task::spawn_blocking(move || drop(store)).await;
    }

    /// Waits a while until everything that was sent before is applied, where this replica leads.
    pub async fn apply_all(&self) {
        if self.is_leader() {
            self.submit_and_wait_bounded().await;
        }
    }

    /// An empty sweep as the last entry: when it is applied, all before it are.
    async fn submit_and_wait_bounded(&self) -> bool {
        let last = self.submit_and_wait(|encoder| encoder.expire(UnixMs(i64::MIN), 0));
        tokio::time::timeout(std::time::Duration::from_secs(5), last).await.unwrap_or(false)
    }

    /// Whether the log is in memory only, so that nothing outlives the process.
    fn is_cache(&self) -> bool {
        self.log.policy() == FsyncPolicy::Memory
    }

    /// Stops the shard after an error that other replicas would not have.
    fn fail(&self, what: &str, error: &StorageError) {
        self.stopped_in_passing.store(!error.is_damage(), Ordering::Release);
        tracing::error!(shard = self.id.0, %error, "{what}; the shard stops");
        self.end();
    }

    fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
        self.note_service();
    }

    /// To be called when something has changed that decides whether this replica serves anybody.
    fn note_service(&self) {
        let is_out = self.stopped.load(Ordering::Relaxed) || self.history.is_foreign.load(Ordering::Relaxed);
        self.out_of_service.store(is_out, Ordering::Relaxed);
        if is_out {
            self.feeds.end("a replica of this node is out of service");
        }
    }

    /// Answers everybody whose commands wait for a shard that has stopped.
    fn refuse_all(&self) {
        for proposal in self.queue.refuse_waiting() {
            proposer::refuse(proposal, "ERR the shard has stopped; the command was not executed. See the server's log");
        }
    }
}

/// Waits for a submitted batch, whose replies are appended to `out`. Answers what became of its last command; `None` when it
/// was not executed and never will be, because this replica does not lead.
pub async fn wait_done(mailbox: &Mailbox, out: &mut ReplyBuffer) -> Option<CommandOutcome> {
    std::future::poll_fn(|cx| mailbox.poll_done(cx, out)).await
}

/// The durability policy that two of Redis's settings add up to.
pub fn fsync_policy(append_only: bool, append_fsync: &str) -> FsyncPolicy {
    match (append_only, append_fsync) {
        (false, _) => FsyncPolicy::Memory,
        (true, "always") => FsyncPolicy::Always,
        (true, "no") => FsyncPolicy::No,
        (true, _) => FsyncPolicy::EverySec,
    }
}

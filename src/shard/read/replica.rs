//! A shard as one of several replicas: leadership, local state, and the general path for executing a batch.
//!
//! While this replica leads, local connections use the fast path: [`Shard::read`] and [`Shard::submit`]. This file is
//! the slow path, which waits for the conditions that the fast path assumes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::RwLockReadGuard;
use tokio::sync::watch;

use super::cold::{Attempt, VIEWS};
use super::leaving::{is_held_by_script, unless_left};
use super::look_ahead::Prefetcher;
use super::store_lock::READ_TIMEOUT;
use super::wait_done_or_give_up;
use crate::clock;
use crate::command::error::OUT_OF_MEMORY;
use crate::command::{CommandOutcome, CommandSpec};
use crate::limits::{FLUSH_BY_KEY_MAX_KEYS, LOCK_WAIT_MAX, OUTPUT_CHUNK_BYTES, TURN_MAX_NS};
use crate::raft::{Confirmation, Leadership, ReadError, Role};
use crate::resp::{Protocol, ReplyBuffer};
use crate::runtime::block_in_place;
use crate::shard::expiry::may_have_met_expired;
use crate::shard::locks::{Mode, SLOTS_LOCKED, Ticket};
use crate::shard::log_entry::Records;
use crate::shard::moving::KEYS_ARE_MOVING;
use crate::shard::queue::command_batch::{Op, Step};
use crate::shard::scripts::run::READING_SCRIPTS;
use crate::shard::space::forecast::needs_memory_check;
use crate::shard::space::large_values::{self, Permits};
use crate::shard::write::cross_engine;
use crate::shard::{CLIENT_LEFT, CommandBatch, Mailbox, Moved, Read, Refusal, Replies, Shard, owns_keys, serves_keys};
use crate::stats::counters::{ReplicaUsage, Tally};
use crate::stats::waits::{Wait, Waited};
use crate::storage::store::Store;
use crate::storage::value::EngineUsage;
use crate::storage::{Address, EngineKind, StorageError, StorageResult, digest};
use crate::types::{Db, LogIndex, NodeId, ReadPolicy, SlotSet, UnixMs};

/// How long a batch of reads holds the store's lock at a time.
const READ_TURN_MAX: Duration = Duration::from_nanos(TURN_MAX_NS);

const TYPICAL_REPLY_BYTES: usize = 128;

#[derive(Clone, Copy, Debug)]
pub struct ExecuteOptions {
    pub protocol: Protocol,
    /// Whether lookups count as key accesses.
    pub touch: bool,
    pub policy: ReadPolicy,
    /// Whether the commands are counted in statistics. False for internal commands and the parts of a split read. A
    /// shard counts a batch with writes regardless.
    pub count: bool,
}

#[derive(Debug)]
pub enum Executed {
    Done(Replies),
    /// Nothing was or will be executed, usually because this replica is not the leader. Contains the leader, if known.
    NotLeader(Option<NodeId>),
    /// Nothing was executed. Every command gets this error.
    Refused(&'static str),
    /// Nothing was or will be executed, and the batch must be routed again: the shard lacks a slot, the batch's scope
    /// is outdated, or a write combines migrating keys with other keys (`Shard::turns_away`).
    Moved(Moved),
    /// The batch may or may not be in the log after this index. Its outcome can be queried if it has an attempt ID.
    Lost(LogIndex),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct EngineReport {
    pub(crate) kind: EngineKind,
    /// The number of keys in all databases.
    pub(crate) keys: u64,
    /// The number of keys with a TTL.
    pub(crate) expires: u64,
    pub(crate) usage: EngineUsage,
}

struct ReadPoint {
    term: u64,
    asked_at: UnixMs,
    /// For a read on a follower, the time that the leader sent with the read index. It replaces `asked_at`.
    told: Option<UnixMs>,
}

impl Shard {
    /// Returns whether this replica leads and may serve reads without a barrier.
    #[inline]
    pub fn leads(&self) -> bool {
        self.group().read_gate() && !self.lifecycle.is_out_of_service()
    }

    pub fn leader(&self) -> Option<NodeId> {
        self.group().leadership().borrow().leader
    }

    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.group().leadership()
    }

    /// Returns whether this replica's last known role is leader. [`Shard::leads`] also checks that it may serve reads.
    pub(crate) fn is_leader(&self) -> bool {
        // The log is replayed before the group exists.
        self.group.get().is_some_and(|group| group.leadership().borrow().role == Role::Leader)
    }

    /// Accepts the loss of acknowledged entries. See [`crate::raft::Group::trust_log`].
    pub(crate) fn trust_log(&self) {
        self.recovery.accept_loss();
        self.group().trust_log();
    }

    /// Read-locks the store, which may be stale. A long wait, as during a restore, does not block other tasks.
    pub fn replica(&self) -> RwLockReadGuard<'_, Store> {
        self.store.try_read_for(READ_TIMEOUT).unwrap_or_else(|| block_in_place(|| self.store.read()))
    }

    /// Like `replica`, but `None` if the store stays locked unusually long. After a timeout, later callers do not wait.
    pub(crate) fn replica_unless_busy(&self) -> Option<RwLockReadGuard<'_, Store>> {
        if !self.reads.busy.load(Ordering::Relaxed) {
            return self.try_lock_for_read();
        }
        let store = self.store.try_read()?;
        self.reads.note_free();
        Some(store)
    }

    /// Returns [`Store::key_counts`], or `None` if this replica may not serve reads now or, in a cluster, if its
    /// store is busy.
    pub fn keys(&self, db: Db) -> Option<(u64, u64)> {
        self.read().map(|store| store.key_counts(db))
    }

    /// Estimates a key's bytes from `samples` elements of a collection. `None` if the shard does not own its slot.
    pub fn memory_usage(&self, at: Address<'_>, samples: usize) -> Option<StorageResult<Option<u64>>> {
        let store = Some(self.replica()).filter(|store| store.owns(at.slot))?;
        let bytes = store.engine(at.db, at.key).memory_usage(at, samples, self.time.of_read(clock::now()));
        Some(bytes.map(|bytes| bytes.map(|bytes| bytes as u64)))
    }

    /// Returns [`Store::key_counts`] for display. While the store is busy, returns the previous result.
    pub(crate) fn replica_keys_about(&self, db: Db) -> (u64, u64) {
        let Some(store) = self.replica_unless_busy() else {
            return self.reads.seen_keys.lock().get(&db).copied().unwrap_or_default();
        };
        let keys = store.key_counts(db);
        self.reads.seen_keys.lock().insert(db, keys);
        keys
    }

    /// Returns statistics for the engines in use. While the store is busy, a standalone server waits, and a cluster
    /// node returns the previous result.
    pub(crate) fn engines_about(&self, databases: u16) -> Vec<EngineReport> {
        let awaited = if self.is_replicated() { None } else { self.read() };
        if let Some(store) = awaited.or_else(|| self.replica_unless_busy()) {
            let reports = store.engines().map(|(kind, engine)| EngineReport {
                kind,
                keys: (0..databases).map(|db| engine.len(Db(db))).sum(),
                expires: (0..databases).map(|db| engine.expires(Db(db))).sum(),
                usage: engine.usage(),
            });
            *self.reads.seen_engines.lock() = reports.collect();
        }
        self.reads.seen_engines.lock().clone()
    }

    /// Returns an estimate of this replica's data size. While the store is busy, returns the previous estimate.
    pub(crate) fn bytes_about(&self) -> u64 {
        self.sample_usage();
        self.stats.seen_bytes.load(Ordering::Relaxed)
    }

    /// Like `bytes_about`, but broken down by engine.
    pub(crate) fn usage_about(&self) -> ReplicaUsage {
        self.sample_usage();
        *self.stats.seen_usage.lock()
    }

    fn sample_usage(&self) {
        let Some(store) = self.store.try_read() else { return };
        let (mut bytes, mut total) = (0, ReplicaUsage::default());
        for (kind, engine) in store.engines() {
            let usage = engine.usage();
            bytes += usage.memory_bytes.max(usage.disk_bytes);
            total.compression_saved_bytes += usage.compression_saved_bytes;
            total.memory_bytes += usage.memory_bytes;
            match kind {
                EngineKind::Hash => total.hash_bytes = usage.memory_bytes,
                EngineKind::Lsm => total.lsm_bytes = usage.disk_bytes,
                EngineKind::BTree => total.btree_bytes = usage.disk_bytes,
            }
        }
        let index_bytes = self.search.summary().bytes;
        (total.memory_bytes, total.hash_bytes) = (total.memory_bytes + index_bytes, total.hash_bytes + index_bytes);
        self.stats.seen_bytes.store(bytes, Ordering::Relaxed);
        *self.stats.seen_usage.lock() = total;
    }

    /// Returns the applied index and the digest of this replica's data. Expiry is evaluated at `now`, or else at the
    /// time of the last applied entry, which gives the same digest on every replica.
    pub(crate) fn replica_digest(&self, now: Option<UnixMs>) -> (LogIndex, Result<[u8; 20], StorageError>) {
        let store = self.store.read();
        let applied_at = || self.time.applied();
        (self.applied_index(), digest::digest_store(&store, now.map_or_else(applied_at, |now| self.time.of_read(now))))
    }

    /// Waits until this leader has applied all acknowledged writes. Returns false if it cannot confirm that it leads.
    /// This relies on the lease, so a reply to a client must also pass the barrier of the request's read policy.
    pub(crate) async fn read_barrier(&self) -> bool {
        self.barrier(ReadPolicy::Lease).await.is_ok()
    }

    /// Waits until this replica, leader or not, has applied all acknowledged writes. Returns false if that fails.
    pub(crate) async fn catch_up(&self) -> bool {
        /// Limits the wait for prepared transactions: a stuck one must not prevent the other keys from being saved.
        const PREPARED_WAIT_MAX: std::time::Duration = std::time::Duration::from_secs(1);
        if self.barrier(ReadPolicy::Follower).await.is_err() {
            return false;
        }
        let _ = tokio::time::timeout(PREPARED_WAIT_MAX, self.wait_for_prepared(|_| true)).await;
        true
    }

    /// Waits until a read on this replica satisfies `policy`. Returns the read's time, if the leader supplied one.
    pub(crate) async fn barrier(&self, policy: ReadPolicy) -> Result<Option<UnixMs>, ReadError> {
        self.barrier_with(policy, None).await
    }

    async fn barrier_with(
        &self,
        policy: ReadPolicy,
        confirmation: Option<Confirmation>,
    ) -> Result<Option<UnixMs>, ReadError> {
        match policy {
            ReadPolicy::Stale => Ok(None),
            _ if self.lifecycle.is_out_of_service() => Err(ReadError::Stopped),
            ReadPolicy::Lease if self.leads() => Ok(None),
            ReadPolicy::Lease | ReadPolicy::ReadIndex => {
                let index = self.group().read_index(confirmation).await?;
                self.group().wait_applied(index).await.map(|()| None)
            }
            ReadPolicy::Follower => Ok(self.group().follower_read_index().await?.time_ms.map(UnixMs)),
        }
    }

    /// Returns whether a batch is one write or transaction that spans engines, and so cannot be logged as is.
    pub(crate) fn executes_alone(&self, batch: &CommandBatch) -> bool {
        self.keyspaces.are_several_engines() && batch.alone().is_some_and(|steps| self.spans(&steps))
    }

    fn spans(&self, steps: &[Step]) -> bool {
        steps.iter().any(|step| self.spans_engines(step.spec, step.db, &step.borrowed()))
    }

    /// Executes a batch on this replica, and waits for its replies. If a transaction has locked its keys, the batch
    /// waits for them on the leader, and is not executed on a follower. Stale reads ignore locks. If the client leaves
    /// during such a wait, the batch is refused with `CLIENT_LEFT`.
    pub fn execute(
        self: &Arc<Self>,
        batch: &mut CommandBatch,
        mailbox: &Arc<Mailbox>,
        options: ExecuteOptions,
    ) -> impl Future<Output = Executed> {
        self.execute_with(batch, mailbox, options, None)
    }

    /// Like [`Self::execute`], with the confirmation that came with forwarded reads.
    pub(crate) async fn execute_with(
        self: &Arc<Self>,
        batch: &mut CommandBatch,
        mailbox: &Arc<Mailbox>,
        options: ExecuteOptions,
        confirmation: Option<Confirmation>,
    ) -> Executed {
        let reads_anywhere = matches!(options.policy, ReadPolicy::Follower | ReadPolicy::Stale);
        let may_run_here = || self.is_leader() || (reads_anywhere && batch.is_read_only());
        // Wait here, where the batch can still be dropped, and not in the queue or in a read barrier.
        if is_held_by_script(self) && !batch.is_empty() && may_run_here() {
            let ended = async { drop(self.wait_for_read().await) };
            if Box::pin(unless_left(self, batch, mailbox, ended)).await.is_none() {
                return Executed::Refused(CLIENT_LEFT);
            }
        }
        if self.reads.prefetches_rows() && may_run_here() {
            Box::pin(self.prefetch_rows(batch)).await;
        }
        if self.events.blocked().may_be_overtaken_by(batch)
            && !(options.policy == ReadPolicy::Stale && batch.is_read_only())
        {
            Box::pin(crate::shard::events::blocked_clients::yielding::yield_to_claims(self, batch)).await;
        }
        if self.search.is_behind() && !batch.is_read_only() {
            Box::pin(self.search.delay_batch(batch)).await;
        }
        if let Some(watch) = batch.condition {
            batch.watched_slots = self.watched_slots(watch);
        }
        // Wait for the locks before submitting, if a lock has already made the log skip this write, or would.
        let was_skipped = mailbox.take_met_lock();
        let mut must_wait = !batch.is_read_only() && (was_skipped || self.meets_lock(batch));
        let mut deadline = None;
        loop {
            let mut ticket = None;
            if must_wait {
                let until = *deadline.get_or_insert_with(|| clock::instant() + LOCK_WAIT_MAX);
                if clock::instant() < until || !self.locks.has_stuck_lock() {
                    let turn = self.wait_in_line(batch.lock_names(), Mode::Shared, until);
                    let Some(turn) = Box::pin(unless_left(self, batch, mailbox, turn)).await else {
                        return Executed::Refused(CLIENT_LEFT);
                    };
                    ticket = turn;
                }
                if ticket.is_none() {
                    return if self.is_leader() {
                        Executed::Refused(SLOTS_LOCKED)
                    } else {
                        Executed::NotLeader(self.leader())
                    };
                }
            }
            let executed = self.execute_once(batch, mailbox, options, confirmation, ticket).await;
            let is_moved = matches!(&executed, Executed::Moved(moved) if !moved.slots.is_empty());
            must_wait = mailbox.take_met_lock()
                && !is_moved
                && !matches!(executed, Executed::Done(_) | Executed::Lost(_))
                && self.is_leader();
            if must_wait {
                continue;
            }
            let Executed::Moved(moved) = &executed else { return executed };
            let slots: Vec<_> = moved.slots.iter().map(|&(slot, _)| slot).collect();
            if slots.is_empty() || !Box::pin(self.slots.wait_for_take(&slots)).await {
                return executed;
            }
            // Let the blocked clients that migrated with the slots register first.
            drop(self.events.blocked().arriving.write().await);
        }
    }

    /// Returns the result for a batch that was not executed because of lost leadership, a missing slot or a lock.
    fn not_executed(&self, batch: &CommandBatch) -> Executed {
        match self.moved(batch) {
            Some(moved) => Executed::Moved(moved),
            // The scope may now cover only part of the shard, so it must be recomputed.
            None if batch.only_whole && self.is_leader() => {
                Executed::Moved(Moved { shard: self.id, slots: Vec::new() })
            }
            None => Executed::NotLeader(self.leader().filter(|_| !self.is_leader())),
        }
    }

    /// Makes one attempt to execute a batch. `ticket`, its place in the queue for locks, is held until the batch's
    /// position in the log is fixed, so that no new lock gets ahead of it.
    async fn execute_once(
        self: &Arc<Self>,
        batch: &mut CommandBatch,
        mailbox: &Arc<Mailbox>,
        options: ExecuteOptions,
        confirmation: Option<Confirmation>,
        ticket: Option<Ticket>,
    ) -> Executed {
        if self.lifecycle.is_out_of_service() {
            return Executed::NotLeader(None);
        }
        let term = self.leadership().borrow().term;
        if batch.is_read_only() {
            let watches = batch.condition.is_some();
            let policy = if watches { options.policy.stricter(ReadPolicy::Lease) } else { options.policy };
            // Take the time before the barrier: right after it, a new leader may extend a key's TTL.
            let asked_at = clock::now();
            let is_free = policy == ReadPolicy::Stale || (policy == ReadPolicy::Lease && self.leads());
            let barrier_at = (!is_free).then(clock::instant);
            return match self.barrier_with(policy, confirmation).await {
                Ok(told) => {
                    let may_miss = self.locks.has_locks() && policy != ReadPolicy::Stale && batch.is_about_all_keys();
                    if may_miss {
                        let commits = self.reads.unless_stuck(self.wait_for_prepared(|_| true));
                        match Box::pin(unless_left(self, batch, mailbox, commits)).await {
                            Some(Some(true)) => {}
                            Some(Some(false)) => return Executed::Refused(SLOTS_LOCKED),
                            Some(None) => return Executed::NotLeader(self.leader()),
                            None => return Executed::Refused(CLIENT_LEFT),
                        }
                    }
                    self.read_batch(batch, ReadPoint { term, asked_at, told }, barrier_at, mailbox, options).await
                }
                Err(ReadError::NotLeader { leader }) => Executed::NotLeader(leader),
                Err(ReadError::Leader(_) | ReadError::NoQuorum | ReadError::Stopped) => Executed::NotLeader(None),
            };
        }
        if !self.is_leader() {
            return Executed::NotLeader(self.leader());
        }
        if self.turns_away(batch) {
            return Executed::Moved(Moved { shard: self.id, slots: Vec::new() });
        }
        if self.space.must_wait_for_eviction(batch) && !Box::pin(self.counters.budget.room()).await {
            return Executed::Refused(OUT_OF_MEMORY);
        }
        if self.keyspaces.are_several_engines() && batch.alone().is_none() && self.spans(&batch.in_transactions()) {
            // The sender's view of the keys' engines is outdated. If logged, the batch would run only in part.
            return Executed::Refused(KEYS_ARE_MOVING);
        }
        let mut steps =
            self.keyspaces.are_several_engines().then(|| batch.alone()).flatten().filter(|steps| self.spans(steps));
        // A leader without a majority must not log a write, because its outcome would be unknown.
        let may_skip_log = steps.is_some() || batch.only_polls();
        let policy = if may_skip_log { options.policy.stricter(ReadPolicy::Lease) } else { ReadPolicy::Lease };
        if let Err(error) = self.barrier(policy).await {
            mailbox.requester().filter(|_| error == ReadError::NoQuorum).inspect(|requester| requester.note_fault());
            return Executed::NotLeader(self.leader().filter(|_| !self.is_leader()));
        }
        if let Some(refusal) = steps.as_deref().and_then(cross_engine::refusal) {
            return Executed::Done(Replies::error(&refusal, 1, options.protocol));
        }
        let admitted = match steps {
            Some(_) => large_values::refusal_across_engines(self, batch).map_or(Ok(Permits::default()), Err),
            None if needs_memory_check(self, batch) => Box::pin(large_values::admit(self, &batch.log)).await,
            None => Ok(Permits::default()),
        };
        let _permits = match admitted {
            Ok(permits) => permits,
            Err(refusal) => return Executed::Refused(refusal),
        };
        batch.want_ends();
        batch.only_whole = batch.scope.as_ref().is_some_and(|scope| self.is_too_large_to_flush_by_key(batch, scope));
        loop {
            if mailbox.drops_write() {
                return Executed::Refused(CLIENT_LEFT);
            }
            if mailbox.is_abandoned() || batch.attempt.is_some_and(|attempt| self.outcomes.is_cancelled(attempt)) {
                return Executed::NotLeader(None);
            }
            // `submit` does the disk admission for other batches itself.
            let is_decided_later = steps.is_some() || batch.condition.is_some();
            let submitted = if is_decided_later && !self.space.admit_to_disk(batch) {
                Err(Refusal::DiskFull)
            } else if let Some(steps) = &mut steps {
                self.queue.submit_cross_engine(batch, steps, mailbox, options.protocol)
            } else if let Some(watch) = batch.condition {
                self.queue.submit_conditional((batch, watch), mailbox, options.protocol, options.touch)
            } else {
                self.submit(&*batch, mailbox, options.protocol, options.touch)
            };
            match submitted {
                Ok(()) => break,
                Err(Refusal::Full) => self.room().await,
                Err(Refusal::DiskFull) => return Executed::Refused(self.space.refusal()),
                Err(Refusal::Stopped) => return Executed::NotLeader(None),
            }
        }
        // A batch that the proposer must decide has no position in the log yet, so it keeps its ticket.
        let _ticket = ticket.filter(|_| steps.is_some() || batch.condition.is_some());
        let mut bytes = ReplyBuffer::default();
        match wait_done_or_give_up(self, mailbox, &mut bytes).await {
            Some(outcome) => Executed::Done(Replies { bytes, ends: mailbox.take_ends(), outcome }),
            None => mailbox.take_lost().map_or_else(|| self.not_executed(batch), Executed::Lost),
        }
    }

    async fn read_batch(
        self: &Arc<Self>,
        batch: &CommandBatch,
        ReadPoint { term, asked_at, told }: ReadPoint,
        mut barrier_at: Option<Instant>,
        mailbox: &Arc<Mailbox>,
        options: ExecuteOptions,
    ) -> Executed {
        let mut replies = mailbox.take_buffer();
        replies.open().reserve(OUTPUT_CHUNK_BYTES.min(batch.len() * TYPICAL_REPLY_BYTES));
        let mut ends = Vec::with_capacity(batch.len());
        let mut outcome = CommandOutcome::Done;
        let mut records = Records::over(&batch.local);
        let mut prefetcher = Prefetcher::new(batch);
        let mut tally = Tally::default();
        let (mut missed, mut inner) = (false, 0);
        let mut ops = batch.ops.iter();
        let (mut has_due, mut worked) = (None, Duration::ZERO);
        let mut attempt = Attempt::First;
        while has_due.is_none() {
            if !ends.is_empty() {
                tokio::task::yield_now().await;
            }
            let shared = self.shared();
            let mut waited = Waited::default();
            waited[Wait::ReadBarrier] = barrier_at.take().map(|at| at.elapsed()).unwrap_or_default();
            let contended_at =
                (self.store.is_locked_exclusive() || self.reads.busy.load(Ordering::Relaxed)).then(clock::instant);
            let of_scripts = (!batch.sources.is_empty()).then_some(&READING_SCRIPTS);
            let permits = if attempt == Attempt::OnView { Some(&VIEWS) } else { of_scripts };
            let Some((_permit, store)) = self.wait_for_read_with(permits).await else {
                return Executed::NotLeader(self.leader());
            };
            waited[Wait::Lock] = contended_at.map(|at| at.elapsed()).unwrap_or_default();
            tally.note_waits(&self.counters, waited);
            // Compute the time under the lock, because the next entry may set the shard's time back.
            let now = told.unwrap_or_else(|| self.time.of_read(asked_at));
            if self.lifecycle.is_out_of_service() {
                return Executed::NotLeader(None);
            }
            if batch.condition.is_some_and(|watch| !self.watch_holds(watch, &store, asked_at, term)) {
                replies.reply(options.protocol).null_array();
                return Executed::Done(Replies::single(replies, CommandOutcome::Nothing));
            }
            if store.has_locks() && !batch.watched_slots.iter().all(|&slot| store.serves(slot)) {
                drop(store);
                mailbox.note_lock();
                return self.not_executed(batch);
            }
            let (now, mut args) = (self.time.not_before_applied(now), Vec::new());
            let commits = store.has_locks().then(|| self.locks.commits());
            let store = attempt.source(store);
            let locked = clock::Tick::now();
            let mut begun = locked;
            // Release the lock after `READ_TURN_MAX`, but never in the middle of a MULTI block.
            while (inner > 0 || begun - locked < READ_TURN_MAX)
                && let before = (ops.clone(), records.clone())
                && let Some(op) = ops.next()
            {
                if let Op::Transaction { commands } = *op {
                    replies.reply(options.protocol).array(commands as usize);
                    (inner, outcome) = (commands, CommandOutcome::Done);
                    if inner == 0 {
                        ends.push(replies.len());
                    }
                }
                let Op::Read { spec, db } = *op else { continue };
                prefetcher.advance(&store, &mut args);
                if records.next(&mut args).is_err() {
                    return Executed::Refused("ERR a forwarded command was damaged");
                }
                let scope = batch.scope.as_ref();
                // A view holds no lock on the store, so a commit may have unlocked the key since it was taken.
                let is_free = || self.locks.serves(&store, spec, &args, true) && commits == Some(self.locks.commits());
                let is_served = || serves_keys(&store, spec, &args, inner > 0) || is_free();
                if !scope.map_or_else(is_served, |it| it.is_subset(store.owned())) {
                    let is_locked = scope.is_none() && owns_keys(&store, spec, &args, inner > 0);
                    let is_stale = options.policy == ReadPolicy::Stale && batch.condition.is_none();
                    if !(is_locked && is_stale) {
                        // Reads are safe to retry, so discard the replies so far.
                        drop(store);
                        if is_locked {
                            mailbox.note_lock();
                        }
                        return self.not_executed(batch);
                    }
                }
                let mut context = self.read_context(&store, &shared, db, now);
                (context.touch, context.now, context.scope) = (options.touch, now, scope);
                let read = Read { spec, args: &args, begun, is_counted: options.count };
                let reply = &mut replies.reply(options.protocol);
                // The reads of a transaction must all see the same state, so they cannot be retried on a view.
                let this = if inner > 0 { Attempt::Last } else { attempt };
                let (executed, ended, _) = match this.serve(self, (&read, &context), reply, (&mut tally, mailbox)) {
                    Ok(served) => served,
                    Err(next) => {
                        ((ops, records), attempt) = (before, next);
                        break;
                    }
                };
                begun = ended;
                if executed.has_left() {
                    // A script left its declared keys' slots. Return this request and all later ones unexecuted.
                    let (start, is_cut) = (ends.last().copied().unwrap_or(0), replies.is_cut());
                    replies.take_back(start, is_cut);
                    mailbox.hand_back(batch.len() - ends.len());
                    (ops, outcome) = (Default::default(), CommandOutcome::Done);
                    break;
                }
                if inner == 0 {
                    outcome = executed;
                }
                missed |= may_have_met_expired(spec, &args, &context);
                inner = inner.saturating_sub(1);
                if inner == 0 {
                    ends.push(replies.len());
                }
                if std::mem::replace(&mut attempt, Attempt::First) != Attempt::First {
                    break;
                }
            }
            worked += begun - locked;
            if ops.len() == 0 {
                has_due = Some(missed && self.is_leader() && self.has_due_keys(&store, clock::now()));
            }
        }
        mailbox.note_work(worked);
        tally.flush(&self.counters);
        self.counters.reads_of(options.policy).add(ends.len() as u64);
        if has_due == Some(true) {
            self.sweep_due().await;
        }
        Executed::Done(Replies { bytes: replies, ends, outcome })
    }

    pub fn spans_engines(&self, spec: &CommandSpec, db: Db, args: &[&[u8]]) -> bool {
        cross_engine::spans_engines(&self.keyspaces.lists(), self.shared().databases, spec, db, args)
    }

    pub fn digest(&self, now: UnixMs) -> Result<[u8; 20], StorageError> {
        let store = self.store.read();
        digest::digest_store(&store, self.time.of_read(now))
    }

    /// Returns the digest of the keys in `slots` that are live at `now`, even in slots not owned. Reads all those keys.
    pub(crate) fn digest_slots(&self, slots: &SlotSet, now: UnixMs) -> StorageResult<digest::Digest> {
        digest::digest_slots(&self.store.read(), slots, now)
    }

    /// Returns whether a scope has too many keys for a disk engine to delete one by one, which would hold them all in
    /// memory. The leader decides this for all replicas, because a replica cannot count keys during a replay.
    fn is_too_large_to_flush_by_key(&self, batch: &CommandBatch, scope: &SlotSet) -> bool {
        self.keyspaces.has_row_engines() && {
            let store = self.replica();
            let one_database = batch.single().filter(|step| step.spec.flushes_one_database());
            scope.iter().map(|slot| store.slot_usage(slot).keys).sum::<u64>() > FLUSH_BY_KEY_MAX_KEYS
                && one_database.is_none_or(|step| store.len(step.db) > FLUSH_BY_KEY_MAX_KEYS)
        }
    }
}

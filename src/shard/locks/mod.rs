//! A shard's side of transactions across shards. The driver calls it through [`Shard::participate`].
//!
//! Steps in the log lock whole slots or single keys (`names.rs`), and guards enforce the locks. A transaction other
//! than a plain pipeline is committed exactly when all its shards have prepared it. See
//! `docs/internals/cross-shard.md`.
//!
//! `state.rs` is a pure state machine over the steps in `step.rs`, and `decision.rs` derives a transaction's outcome
//! from the shards' answers. The leader validates and proposes steps in `proposing.rs`. Requests wait for locks in
//! `line.rs`. Trials (`trials.rs`) and validated reads (`observing.rs`) run commands outside the log, without changing
//! the store.
//!
//! # Invariants
//! - The locks depend only on the log. The waiting line and the trials are in memory and only advisory.
//! - A locked key is changed only by the holder's commit, unless the key had expired by the transaction's time.
//! - The store treats a slot with any lock as locked, so a check that ignores the names of keys errs on the safe side.
//! - Only `stale` reads, trials, searches and reads of all keys ignore locks. The last two first wait for prepared
//!   transactions.
//! - While anything is locked, the shard's time does not go back, and no key moves to another engine.

mod actions;
mod arrivals;
mod call;
mod command;
mod decision;
mod event;
mod line;
#[cfg(test)]
mod model;
mod names;
mod observing;
mod pending;
mod proposing;
mod state;
mod step;
#[cfg(test)]
mod tests;
mod trials;
mod waiting;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::RwLock;
use tokio::sync::Notify;

pub(crate) use call::{Action, Client, Outcome, Value};
pub(crate) use call::{Call, Event, REPLIES_TOO_LONG, Response, SLOTS_LOCKED, Steps, Try, WatchedKeys};
pub(crate) use command::Command;
pub(crate) use decision::{Decision, confirmed_abort, decide, is_aborted, may_forget, settle};
pub(super) use line::{Mode, Ticket};
pub(crate) use names::LockName;
pub(crate) use names::LockNames;
pub(super) use pending::PendingSteps;
pub(crate) use state::Transaction;
pub(crate) use state::{Applied, Locks, Phase};
pub(super) use state::{KeyLocks, StoredLocks};
pub(crate) use step::{Answer, Basis, Operation, Step, TransactionId, Work};

use super::events::key_events::KeySubscriber;
use super::{Shard, serves_keys};
use crate::clock;
use crate::command::CommandSpec;
use crate::limits::{DRIVER_SILENCE_MAX, LOCK_WAIT_MAX};
use crate::ordered::IntoTree;
use crate::stats::planted::Bug;
use crate::storage::store::Store;
use crate::types::slot::slot_of;
use crate::types::{SLOT_COUNT, ShardId, Slot, UnixMs};
use line::Line;
use step::Rank;
use trials::Trials;

/// A transaction that has held a lock this long without preparing is assumed to run a long script.
const LASTING_AFTER: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct Locking {
    /// Changed by the state machine under the store's write lock. `renew` updates timestamps without that lock.
    known: RwLock<Known>,
    arrivals: arrivals::Arrivals,
    line: Arc<Line>,
    trials: Trials,
    /// Notified by `hasten_commits`, for example when a request starts to wait for a lock.
    awaited: Notify,
}

#[derive(Default)]
struct Known {
    locks: Locks,
    /// When each transaction last advanced or was renewed on this replica.
    advanced_at: BTreeMap<TransactionId, Instant>,
    /// When a transaction last committed here.
    committed_at: Option<Instant>,
    /// Incremented by each commit and each restored snapshot.
    commits: u64,
    /// Incremented by each prepared transaction other than a plain pipeline, and by each restored snapshot.
    votes: u64,
}

/// A transaction that a replica has not finished.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OpenTransaction {
    pub(crate) id: TransactionId,
    pub(crate) phase: Phase,
    /// All the transaction's shards, including this one. Empty until it is prepared.
    pub(crate) shards: Vec<(ShardId, Basis)>,
    /// The earliest possible commit time, or the actual one once committed.
    pub(crate) time: UnixMs,
    /// The slots in which it holds locks.
    pub(crate) slots: Vec<Slot>,
    /// Time since the transaction last took a lock, was renewed or changed phase here. `Promised` does not count.
    pub(crate) age: Duration,
}

impl Locking {
    /// Encodes two snapshot sections: the lock state, and the locks on keys. Each is `None` if it has its default.
    pub(super) fn encode(&self) -> std::io::Result<[Option<Vec<u8>>; 2]> {
        let locks = &self.known.read().locks;
        let stored = (*locks != Locks::default()).then(|| crate::codec::encode(locks));
        let key_locks = Some(locks.key_locks()).filter(|it| !it.is_empty()).map(|it| crate::codec::encode(&it));
        Ok([stored.transpose()?, key_locks.transpose()?])
    }

    /// Returns the transactions that have not advanced on this replica for at least `age_min`.
    pub(crate) fn open_transactions(&self, age_min: Duration) -> Vec<OpenTransaction> {
        let (known, now) = (self.known.read(), clock::instant());
        let ages = known.advanced_at.iter().map(|(&id, &at)| (id, now.saturating_duration_since(at)));
        let open = ages.filter(|&(_, age)| age >= age_min).filter_map(|(id, age)| {
            let Transaction { phase, shards, time, slots, .. } = known.locks.get(id)?;
            Some(OpenTransaction { id, phase: *phase, shards: shards.clone(), time: *time, slots: slots.clone(), age })
        });
        open.collect()
    }

    /// Records that a transaction's driver is still active.
    pub(crate) fn renew(&self, id: TransactionId) {
        self.trials.renew(id);
        self.known.write().advanced_at.entry(id).and_modify(|at| *at = clock::instant());
    }

    pub(crate) fn has_recent_commit(&self) -> bool {
        self.known.read().committed_at.is_some_and(|at| at.elapsed() < DRIVER_SILENCE_MAX)
    }

    /// Returns whether a lock's holder has neither advanced nor been renewed for `LOCK_WAIT_MAX`. Until then, commands
    /// keep waiting. A lack of commits proves nothing, because a step can take seconds in a slow log.
    pub(crate) fn has_stuck_lock(&self) -> bool {
        self.open_transactions(LOCK_WAIT_MAX).iter().any(|it| !it.slots.is_empty())
    }

    /// Ends the wait of the `Commit` steps that are waiting to share a later entry.
    pub(crate) fn hasten_commits(&self) {
        self.awaited.notify_waiters();
    }

    /// Returns whether a slot, or any key in it, is locked in this replica's applied state.
    pub(crate) fn is_locked(&self, slot: Slot) -> bool {
        self.line.is_any_locked(&[LockName::of_slot(slot)])
    }

    /// Returns whether the shard owns the slots of `names`, and no lock conflicts with them.
    pub(super) fn are_free(&self, store: &Store, names: impl IntoIterator<Item = LockName>) -> bool {
        // A non-recursive read would queue behind `renew`, and could deadlock with other mutexes that callers hold.
        let known = self.known.read_recursive();
        let is_owned = |slot: Slot| slot.0 < SLOT_COUNT && store.owns(slot);
        names.into_iter().all(|name| is_owned(name.slot()) && known.locks.holders_of(name).next().is_none())
    }

    pub(super) fn serves_key(&self, store: &Store, key: &[u8]) -> bool {
        store.serves(slot_of(key)) || self.are_free(store, [LockName::of_key(key)])
    }

    /// Like [`serves_keys`], but ignores the locks on other keys of the command's slots.
    #[inline]
    pub(super) fn serves(&self, store: &Store, spec: &CommandSpec, args: &[&[u8]], is_inner: bool) -> bool {
        serves_keys(store, spec, args, is_inner)
            || (spec.keeps_to_declared_keys() && self.are_free(store, LockName::of_command(spec, args)))
    }

    /// Returns the number of slots with any lock in this replica's applied state.
    pub(crate) fn locked_slots(&self) -> usize {
        self.known.read().locks.locked_slots().len()
    }

    /// Returns a counter that changes whenever this replica may have executed a transaction.
    pub(crate) fn commits(&self) -> u64 {
        self.known.read().commits
    }

    /// Returns the lock epoch in this replica's applied state.
    pub(crate) fn epoch(&self) -> u64 {
        self.known.read().locks.epoch()
    }

    pub(super) fn with_locks<T>(&self, look: impl FnOnce(&Locks) -> T) -> T {
        look(&self.known.read().locks)
    }

    /// Returns whether any transaction is recorded, including committed ones.
    pub(super) fn has_transactions(&self) -> bool {
        !self.known.read().locks.is_empty()
    }

    pub(super) fn oldest_lock(&self) -> Option<UnixMs> {
        self.known.read().locks.oldest()
    }

    /// Drops all trials before the store's data or files are replaced. The caller must hold the store's write lock.
    pub(super) fn drop_trials(&self) {
        self.trials.clear();
    }

    /// Returns whether any lock is held in this replica's applied state.
    #[inline]
    pub(super) fn has_locks(&self) -> bool {
        self.line.has_locks()
    }

    pub(super) fn take_ticket(&self, names: Vec<LockName>, mode: Mode) -> Ticket {
        let ticket = self.with_locks(|locks| {
            let holders = if mode == Mode::Exclusive { Rank::LOWEST } else { locks.rank_of_holders(&names) };
            self.line.enter(names, mode, holders)
        });
        if !ticket.is_granted() {
            if matches!(mode, Mode::Ranked(_)) {
                self.arrivals.note_contention();
            }
            self.hasten_commits();
        }
        ticket
    }
}

/// Returns whether a long script or a stalled disk prevents the replica from applying steps.
fn is_held_up(shard: &Shard) -> bool {
    let scripts = shard.counters.scripts.long();
    shard.log.is_disk_stalled()
        || scripts.iter().any(|it| it.shard == Some(shard.id()) && it.begun.elapsed() >= DRIVER_SILENCE_MAX / 2)
}

impl Shard {
    /// Handles a call from a transaction's driver, or from another shard's leader that is settling a transaction.
    ///
    /// The future may be dropped at any time. Steps that it has already queued are still proposed.
    pub(crate) async fn participate(self: &Arc<Self>, call: Call) -> Response {
        if self.lifecycle.is_out_of_service() {
            return Response::NotLeader(None);
        }
        match call {
            Call::Steps(steps) => steps.propose(self, false).await,
            Call::YieldingSteps(steps) => steps.propose(self, true).await,
            Call::Holds { watches, time } => self.check_watches(&watches, time).await,
            Call::Try(call) => call.run(self).await,
            Call::Observe { watch, client, max_bytes, actions } => {
                self.observe(watch, client, max_bytes, &actions).await
            }
            Call::Validate { watch, time } => self.validate(watch, time).await,
            Call::CountVotes => observing::count_votes(self).await,
            Call::Forget { id } if self.forget_soon(id, false) => Response::Queued,
            Call::Renew { id } if self.is_leader() => {
                self.locks.renew(id);
                if is_held_up(self) { Response::Behind } else { Response::Queued }
            }
            Call::Awaited(mut keys) if self.is_leader() => {
                keys.retain(|(db, key)| self.events.blocked().has(*db, key));
                Response::Awaited(keys)
            }
            Call::Forget { .. } | Call::Renew { .. } | Call::Awaited(_) => self.not_leading(),
        }
    }

    /// Adds a `Forget` to the next entry, or proposes it alone after a short delay. Returns false on a non-leader.
    pub(crate) fn forget_soon(&self, id: TransactionId, is_by_leader: bool) -> bool {
        let is_leader = self.is_leader();
        if is_leader && self.queue.knows_locks() {
            self.queue.submit_forget(id, is_by_leader);
        }
        is_leader
    }

    /// Applies a step from an entry with time `now`. `keys` are the names from the record's `Keys` step, if any. For a
    /// commit, also returns the work and the transaction's time.
    pub(super) fn apply_lock_step(
        &self,
        store: &mut Store,
        step: Step,
        keys: &[LockName],
        now: UnixMs,
    ) -> (Answer, Option<(Work, UnixMs)>) {
        self.queue.note_locks();
        let id = step.id();
        if !matches!(step, Step::Lock { .. }) {
            self.locks.trials.remove(id);
        }
        let mut known = self.locks.known.write();
        let before = known.locks.get(id).map(|transaction| transaction.phase);
        let held_before = known.locks.names_of(id).to_vec();
        let epoch_before = known.locks.epoch();
        let Applied { answer, taken, freed, work } = known.locks.apply_to_keys(step, keys, now, store.owned());
        assert!(known.locks.epoch() >= epoch_before, "a lower lock epoch would admit a late Prepare");
        let (phase, time) = known.locks.get(id).map(|transaction| (transaction.phase, transaction.time)).unzip();
        if work.is_some() {
            (known.commits, known.committed_at) = (known.commits + 1, Some(clock::instant()));
        }
        match phase.filter(|_| phase != before) {
            Some(Phase::Prepared) => known.votes += 1,
            Some(Phase::Revocable) => known.votes = known.votes.saturating_sub(1),
            // End the Redis replicas' feeds, which would wait for the other shards' parts that may never come.
            Some(Phase::CommittedAlone) => self.events.feeds().end("a shard has finished its part of a pipeline alone"),
            _ => {}
        }
        if phase.is_none() {
            known.advanced_at.remove(&id);
        } else if (phase != before && phase != Some(Phase::Promised)) || matches!(answer, Answer::Locked { .. }) {
            known.advanced_at.insert(id, clock::instant());
        }
        self.lock_slots(store, &taken, &freed, &known.locks);
        let held = known.locks.names_of(id);
        debug_assert!(held.is_empty() || held.starts_with(&held_before), "a step adds locks, or frees them all");
        debug_assert!(held.iter().all(|name| !store.serves(name.slot())), "the store serves a slot with a lock");
        match held {
            [] => self.locks.line.set_locked(&[], &held_before, store.has_locks()),
            held => self.locks.line.set_locked(&held[held_before.len()..], &[], true),
        }
        if !keys.is_empty() {
            self.queue.set_guards_name_keys(true);
        }
        (answer, work.zip(time))
    }

    /// Replaces the lock state with that of a snapshot.
    pub(super) fn restore_locks(&self, store: &mut Store, locks: Locks) {
        if locks != Locks::default() {
            self.queue.note_locks();
        }
        let (mut known, now) = (self.locks.known.write(), clock::instant());
        let freed: Vec<Slot> = known.locks.locked_slots().collect();
        let taken: Vec<Slot> = locks.locked_slots().collect();
        self.lock_slots(store, &taken, &freed, &locks);
        let (taken, freed) = (Vec::from_iter(locks.names()), Vec::from_iter(known.locks.names()));
        self.locks.line.set_locked(&taken, &freed, store.has_locks());
        self.queue.set_guards_name_keys(taken.iter().any(|name| name.is_key()));
        let advanced_at = locks.transactions().map(|transaction| (transaction.id, now)).into_map();
        *known = Known { locks, advanced_at, commits: known.commits + 1, votes: known.votes + 1, ..Known::default() };
    }

    /// Propagates to the store which slots have got their first lock, or lost their last.
    fn lock_slots(&self, store: &mut Store, taken: &[Slot], freed: &[Slot], locks: &Locks) {
        store.set_locked(taken, freed, locks.oldest().filter(|_| !self.counters.planted.has(Bug::SweepPastLock)));
    }

    /// Marks lasting locks, drops abandoned trials and flushes pending `Forget` steps. Called by the ticker.
    pub(super) fn maintain_locks(&self) {
        let overdue_after = self.counters.cross_shard.overdue_after();
        self.locks.trials.remove_idle(overdue_after);
        if self.queue.knows_locks() {
            let (overdue, is_busy) = (self.locks.open_transactions(overdue_after), self.locks.has_recent_commit());
            self.locks.with_locks(|locks| {
                let mut names = LockNames::default();
                overdue.iter().for_each(|transaction| names.add(locks.names_of(transaction.id)));
                let long_ago = UnixMs(clock::now().0 - LASTING_AFTER.as_millis() as i64);
                let running = locks.transactions().filter(|it| it.phase == Phase::Locked && it.since <= long_ago);
                running.for_each(|transaction| names.add(locks.names_of(transaction.id)));
                self.locks.line.set_lasting(names);
                if !is_busy && locks.oldest().is_none() {
                    self.queue.set_guards_name_keys(false);
                }
            });
            self.queue.flush_forgets();
        }
    }

    pub(super) fn publish_events(&self, events: &[Event]) {
        for event in events {
            event.publish(&self.pubsub, self.shared().events);
        }
    }

    fn not_leading(&self) -> Response {
        Response::NotLeader(self.leader().filter(|_| !self.is_leader()))
    }

    fn moved_slots(&self, lacking: impl IntoIterator<Item = Slot>) -> Response {
        Response::Moved(lacking.into_iter().map(|slot| (slot, self.slots.sent_to(slot))).collect())
    }
}

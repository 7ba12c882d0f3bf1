//! Lets a transaction access all shards: in a dry run under locks (a *trial*), or by reads that are validated later.

mod deferring;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::attempt::Attempt;
use super::failure::{Failure, NeedsMigration};
use super::mirrors::Mirrors;
use super::predictions::Predictions;
use super::refusal::Refusal;
use super::routes::{Routes, brief};
use super::turns::CALL_COUNTED_MAX;
use crate::clock;
use crate::cluster::participants::{Patience, Replica};
use crate::ordered::VecMap;
use crate::runtime::join_all;
use crate::shard::WatchId;
use crate::shard::locks::{Action, Call, Client, Outcome, Response, TransactionId, Try};
use crate::types::{LogIndex, SLOT_COUNT, ShardId, Slot, SlotSet, UnixMs};

/// How long a first run waits for this node's replica to apply the locks, before it calls the leader instead.
const LOCAL_WAIT_MS: u64 = 3;
/// How long a new leader gets to apply the locks.
const LEADER_WAIT_MS: u64 = 500;
/// Outside a trial, a slower read is assumed to have waited for a lock, and does not count towards the time limit.
const READ_WAIT_MIN: Duration = Duration::from_millis(20);

/// A read-only request is rerun under locks after this many calls, because local replicas can then serve its calls.
const UNLOCKED_CALLS_MAX: usize = 64;
/// A run that has used more than this many unlocked slots ends at once, and the next one locks all slots.
const UNLOCKED_SLOTS_MAX: usize = 2048;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    NeedsLocks,
    /// The run's results are invalid, and the run must be repeated.
    Retry,
    /// The run would copy a large key to rename it.
    NeedsMigration(NeedsMigration),
    /// The current request fails with this error, and nothing of it is written.
    Failed(Refusal),
}

#[derive(Default)]
pub(super) struct Usage {
    /// The slots that a trial has used without their locks.
    pub(super) unlocked: BTreeSet<Slot>,
    pub(super) is_all: bool,
}

/// The findings of earlier runs of a transaction, which guide the next run.
#[derive(Default)]
pub(super) struct RetryHints {
    pub(super) predictions: Predictions,
    /// A command on all keys follows a write, so the next run must track the written keys (`execute/overlay.rs`).
    pub(super) needs_overlay: bool,
    /// A JSON.MSET has failed for one key. The next run executes it on copies, so that it changes no other key.
    pub(super) copies_documents: bool,
    /// Limit on the requests in the next run, if an earlier run has shown that the transaction must end early.
    pub(super) members_max: Option<usize>,
    /// How long each request has taken in all runs so far.
    pub(super) spent: Vec<Duration>,
}

/// A run under the locks of an attempt.
struct Trial {
    id: TransactionId,
    run: u32,
    lock_entries: VecMap<ShardId, LogIndex>,
    locked: SlotSet,
    has_all_slots: bool,
    /// The run has a script or several requests. It then waits for local replicas, and predicts remote replies.
    has_many_calls: bool,
    /// The replica that runs each shard's part of the trial, and the number of calls that it has served.
    replicas: VecMap<ShardId, (Replica, u32)>,
}

pub(super) struct Access {
    routes: Routes,
    /// `None` for reads without locks.
    trial: Option<Trial>,
    /// The watches of reads without locks.
    watches: VecMap<ShardId, WatchId>,
    /// The latest time at which a shard has served a read without locks.
    observed_at: UnixMs,
    usage: Usage,
    pub(super) hints: RetryHints,
    mirrors: Mirrors,
    /// The client on whose behalf the calls that are not sent yet were made (`deferring.rs`).
    deferring_client: Client,
    calls: usize,
    /// The current request's waits that do not count towards its [turn](super::turns).
    pub(super) excused: Duration,
    failure: Option<Failure>,
    client: Client,
    time: UnixMs,
    limits: (Duration, u64),
    deadline: Instant,
    request_deadline: Instant,
}

impl Access {
    /// Creates access for reads whose results are valid only after `validate`.
    pub(super) fn unlocked(routes: Routes, request_deadline: Instant) -> Self {
        let limits = routes.limits();
        Self {
            routes,
            trial: None,
            watches: VecMap::new(),
            observed_at: UnixMs::default(),
            usage: Usage::default(),
            hints: RetryHints::default(),
            mirrors: Mirrors::default(),
            deferring_client: Client::default(),
            calls: 0,
            excused: Duration::ZERO,
            failure: None,
            client: Client::default(),
            time: clock::now(),
            limits,
            deadline: clock::instant() + limits.0,
            request_deadline,
        }
    }

    /// Creates access for a trial, whose results are valid only if it stays within the attempt's locks.
    pub(super) fn locked(attempt: &Attempt, run: u32, has_many_calls: bool, mut hints: RetryHints) -> Self {
        let (lock_entries, locked, replicas) = (attempt.lock_entries(), attempt.locked_slots(), VecMap::new());
        let trial = Trial {
            id: attempt.id,
            run,
            lock_entries,
            has_all_slots: locked.is_all(),
            locked,
            has_many_calls,
            replicas,
        };
        let access = Self::unlocked(attempt.routes.clone(), attempt.deadline);
        hints.predictions.begin_run();
        Self { trial: Some(trial), time: attempt.time().unwrap_or(access.time), hints, ..access }
    }

    pub(super) fn begin_request(&mut self) {
        (self.calls, self.excused) = (0, Duration::ZERO);
    }

    /// Runs actions, in order on each shard and concurrently across shards. Returns their outcomes in the order of the
    /// actions. With `may_predict`, the outcomes are valid only after [`check_predictions`](Self::check_predictions).
    pub(super) async fn act(&mut self, actions: Vec<(Slot, Action)>, may_predict: bool) -> Result<Vec<Outcome>, Stop> {
        if self.failure.is_some() || self.hints.predictions.is_futile() {
            return Err(Stop::Retry);
        }
        self.calls += 1;
        actions.iter().for_each(|&(slot, _)| self.note_slot(slot));
        self.usage.is_all |= self.usage.unlocked.len() > UNLOCKED_SLOTS_MAX;
        if (self.usage.is_all && !self.has_all_slots()) || (self.trial.is_none() && self.calls > UNLOCKED_CALLS_MAX) {
            return Err(Stop::NeedsLocks);
        }
        if let [(slot, _)] = actions[..]
            && let shard = self.shard_of(slot)
            && let Some(trial) = &self.trial
            && let Some((Replica::Here(replica), _)) = trial.replicas.get(&shard)
        {
            let call = self.try_of(trial, shard, actions.into_iter().map(|(_, action)| action).collect());
            let response = call.run(replica).await;
            return self.accept(shard, response, None).map_err(|failure| self.stop_for(failure));
        }
        let (begun, order) = (clock::instant(), Vec::from_iter(actions.iter().map(|&(slot, _)| self.shard_of(slot))));
        let divided = order.iter().copied().zip(actions.into_iter().map(|(_, action)| action)).collect();
        let outcomes = Box::pin(self.act_or_predict(divided, may_predict)).await?;
        let waited = begun.elapsed();
        if self.trial.is_none() && waited >= READ_WAIT_MIN {
            self.excuse(waited);
        }
        let mut outcomes = VecMap::from_iter(outcomes.into_iter().map(|(shard, all)| (shard, all.into_iter())));
        let in_order: Option<Vec<Outcome>> = order.iter().map(|shard| outcomes.get_mut(shard)?.next()).collect();
        in_order.ok_or(Stop::Retry)
    }

    /// Runs actions that are already grouped by shard. Does not predict outcomes or record slots.
    pub(super) async fn act_on_shards(
        &mut self,
        shares: VecMap<ShardId, Vec<Action>>,
    ) -> Result<VecMap<ShardId, Vec<Outcome>>, Stop> {
        let begun = clock::instant();
        let responses = {
            let mut calling = Vec::with_capacity(shares.len());
            for (shard, actions) in shares {
                calling.push(self.call(shard, actions));
            }
            join_all(calling).await
        };
        self.excused += begun.elapsed().saturating_sub(CALL_COUNTED_MAX);
        let (mut all, mut failure) = (VecMap::new(), None);
        for (shard, response, replica) in responses {
            let is_remote = matches!(replica, Some(Replica::At(_)));
            self.routes.server.counters.cross_shard.remote_calls.fetch_add(is_remote.into(), Relaxed);
            match self.accept(shard, response, replica) {
                Ok(outcomes) => drop(all.insert(shard, outcomes)),
                Err(other) => failure = Some(other.or_worse(failure)),
            }
        }
        failure.map_or(Ok(all), |failure| Err(self.stop_for(failure)))
    }

    /// Processes a shard's response. `replica` must be given with the shard's first response in a trial.
    fn accept(
        &mut self,
        shard: ShardId,
        response: Response,
        replica: Option<Replica>,
    ) -> Result<Vec<Outcome>, Failure> {
        match (response, &mut self.trial) {
            (Response::Tried(outcomes), Some(trial)) => {
                match trial.replicas.get_mut(&shard) {
                    Some((_, calls)) => *calls += 1,
                    None => drop(trial.replicas.insert(shard, (replica.ok_or(Failure::Void)?, 1))),
                }
                Ok(outcomes)
            }
            (Response::Observed { watch, time, outcomes }, None) => {
                self.observed_at = self.observed_at.max(time);
                self.watches.insert(shard, watch);
                Ok(outcomes)
            }
            // The watch may be full, or the keys may have expiring fields, which it cannot cover. Retry under locks.
            (Response::TooLarge, None) => Err(Failure::NeedsMoreLocks(None)),
            (response, _) => Err(Failure::of(shard, response, self.limits.1)),
        }
    }

    /// Ends the run with a failure of its attempt.
    pub(super) fn stop_for(&mut self, failure: Failure) -> Stop {
        if let Failure::Refused(why) = failure {
            return Stop::Failed(why);
        }
        self.failure = Some(failure);
        Stop::Retry
    }

    fn try_of(&self, trial: &Trial, shard: ShardId, actions: Vec<Action>) -> Try {
        Try {
            id: trial.id,
            run: trial.run,
            calls_before: trial.replicas.get(&shard).map_or(0, |(_, calls)| *calls),
            after: trial.lock_entries.get(&shard).copied().unwrap_or_default(),
            // A rerun suggests a long script, for which a longer wait for the local replica pays off.
            wait_ms: LOCAL_WAIT_MS << (2 * trial.run.min(2)),
            time: self.time,
            client: self.client,
            max_bytes: self.limits.1,
            actions,
        }
    }

    async fn call(&self, shard: ShardId, actions: Vec<Action>) -> (ShardId, Response, Option<Replica>) {
        let (participants, client, max_bytes) = (self.routes.participants(), self.client, self.limits.1);
        let patience = brief(self.request_deadline);
        let Some(trial) = &self.trial else {
            let call = Call::Observe { watch: self.watches.get(&shard).copied(), client, max_bytes, actions };
            let (response, replica) = participants.call_leader(shard, &call, patience).await;
            return (shard, response, replica);
        };
        let patience = Patience { answer_by: patience.answer_by.max(self.deadline), ..patience };
        let call = self.try_of(trial, shard, actions);
        let (after, mut call) = (call.after, Call::Try(call));
        if let Some((replica, _)) = trial.replicas.get(&shard) {
            let response = participants.call_replica(shard, replica, &call, patience.answer_by).await;
            return (shard, response, Some(replica.clone()));
        }
        let local = participants.local(shard).filter(|local| trial.has_many_calls || local.applied_index() >= after);
        if let Some(local) = local {
            let replica = Replica::Here(Arc::clone(local));
            let response = participants.call_replica(shard, &replica, &call, patience.answer_by).await;
            if !matches!(response, Response::Behind | Response::Moved(_) | Response::NotLeader(_)) {
                return (shard, response, Some(replica));
            }
        }
        if let Call::Try(call) = &mut call {
            call.wait_ms = LEADER_WAIT_MS;
        }
        let (response, replica) = participants.call_leader(shard, &call, patience).await;
        (shard, response, replica)
    }

    /// Checks that no key that was read without locks has changed or is locked.
    pub(super) async fn validate(self) -> Result<(), Failure> {
        let mut calls = Vec::with_capacity(self.watches.len());
        for (&shard, &watch) in &self.watches {
            calls.push((shard, Call::Validate { watch, time: self.observed_at }));
        }
        let responses = self.routes.call_all(calls, brief(self.request_deadline), None).await;
        for (shard, response) in responses {
            match response {
                Response::Validated(true) => {}
                Response::Validated(false) => return Err(Failure::Conflict),
                other => return Err(self.routes.failure(shard, other)),
            }
        }
        Ok(())
    }

    pub(super) fn take_failure(&mut self) -> Option<Failure> {
        self.failure.take()
    }

    pub(super) fn take_usage(&mut self) -> Usage {
        std::mem::take(&mut self.usage)
    }

    /// Returns the shard of a slot, which does not change during a run.
    pub(super) fn shard_of(&self, slot: Slot) -> ShardId {
        self.routes.shard_of(slot)
    }

    /// Records that the run uses a slot. `act` does so for each action's own slot, but not for those of its other keys.
    pub(super) fn note_slot(&mut self, slot: Slot) {
        if self.trial.as_ref().is_some_and(|trial| !trial.locked.contains(slot)) {
            self.usage.unlocked.insert(slot);
        }
    }

    /// Records that the run needs locks on all slots, and fails if it does not have them.
    pub(super) fn need_all_slots(&mut self) -> Result<(), Stop> {
        self.usage.is_all = true;
        if self.has_all_slots() { Ok(()) } else { Err(Stop::NeedsLocks) }
    }

    /// Returns whether all slots are locked, which does not change during a run.
    fn has_all_slots(&self) -> bool {
        self.trial.as_ref().is_some_and(|trial| trial.has_all_slots)
    }

    /// Returns each shard with its first slot, in slot order.
    pub(super) fn shards(&self) -> Vec<(ShardId, Slot)> {
        let mut seen = BTreeSet::new();
        let owners = (0..SLOT_COUNT).map(|slot| (self.shard_of(Slot(slot)), Slot(slot)));
        owners.filter(|&(shard, _)| seen.insert(shard)).collect()
    }

    /// Returns the shards that commands on all keys cover for a client that treats this node as a Redis Cluster member.
    pub(super) fn own_shards(&self) -> Vec<ShardId> {
        self.routes.server.own_shards()
    }

    pub(super) fn is_led_here(&self, shard: ShardId) -> bool {
        self.routes.participants().local(shard).is_some_and(|replica| replica.is_leader())
    }

    /// Extends the run's deadline, so that a wait does not count towards its time limit.
    pub(super) fn excuse(&mut self, waited: Duration) {
        self.deadline += waited;
        self.excused += waited;
    }

    pub(super) fn may_write(&self) -> bool {
        self.trial.is_some()
    }

    pub(super) fn time(&self) -> UnixMs {
        self.time
    }

    /// Returns the time at which the run exceeds its [time limit](Routes::limits), normally `cross-shard-max-ms`.
    pub(super) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Returns the error for a request that has passed the [deadline](Self::deadline).
    pub(super) fn overdue(&self) -> Stop {
        Stop::Failed(Refusal::TooSlow(self.limits.0))
    }

    /// Returns the run's [size limit](Routes::limits), normally `cross-shard-max-bytes`.
    pub(super) fn max_bytes(&self) -> u64 {
        self.limits.1
    }

    /// Sets the client for which the replies of the next actions are built.
    pub(super) fn set_client(&mut self, client: Client) {
        self.client = client;
    }
}

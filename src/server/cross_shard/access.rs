//! How a run reaches the keys of all shards: by a trial under locks, or by reads that are validated afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;

use super::attempt::Attempt;
use super::failure::{Failure, too_slow};
use super::routes::{Routes, brief};
use crate::clock;
use crate::cluster::participants::{Patience, Replica};
use crate::shard::WatchId;
use crate::shard::locks::{Action, Call, Client, Outcome, Response, TransactionId, Try};
use crate::types::{LogIndex, SLOT_COUNT, ShardId, Slot, UnixMs};

/// How long a run with many calls waits for this node's replica to apply the locks, before it goes to the leader.
const LOCAL_WAIT_MS: u64 = 3;
/// How long a new leader gets to apply them.
const LEADER_WAIT_MS: u64 = 500;
/// A read that takes longer has waited for a lock, which does not count towards the run's time.
const READ_WAIT_MIN: Duration = Duration::from_millis(20);

/// Why a run does not go on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// It needs locks that it does not have.
    NeedsLocks,
    /// It is void, and has to begin again.
    Retry,
    /// This request gets this error, and nothing of it is written.
    Failed(String),
}

/// The slots that a run has used.
#[derive(Default)]
pub(super) struct Usage {
    pub(super) slots: BTreeSet<Slot>,
    pub(super) is_all: bool,
}

/// A run under the locks of an attempt.
struct Trial {
    id: TransactionId,
    run: u32,
    lock_entries: BTreeMap<ShardId, LogIndex>,
    has_all_slots: bool,
    /// Whether it is worth waiting for this node's replicas.
    has_many_calls: bool,
    /// The replica that has each shard's part, and the number of calls that it has answered.
    replicas: BTreeMap<ShardId, (Replica, u32)>,
}

/// The keys of all shards, for one run.
pub(super) struct Access {
    routes: Routes,
    /// `None` for reads without locks.
    trial: Option<Trial>,
    /// The watches of reads without locks.
    watches: BTreeMap<ShardId, WatchId>,
    /// The latest time at which a shard has served one of them.
    observed_at: UnixMs,
    usage: Usage,
    /// Why the run is void.
    failure: Option<Failure>,
    client: Client,
    time: UnixMs,
    limits: (Duration, u64),
    deadline: Instant,
    request_deadline: Instant,
}

impl Access {
    /// For reads that count only once they are [validated](Self::validate).
    pub(super) fn unlocked(routes: Routes, request_deadline: Instant) -> Self {
        let limits = routes.limits();
        Self {
            routes,
            trial: None,
            watches: BTreeMap::new(),
            observed_at: UnixMs::default(),
            usage: Usage::default(),
            failure: None,
            client: Client::default(),
            time: clock::now(),
            limits,
            deadline: clock::instant() + limits.0,
            request_deadline,
        }
    }

    /// For a trial, which counts only if it stays within the attempt's locks.
    pub(super) fn locked(attempt: &Attempt, run: u32, has_many_calls: bool) -> Self {
        let (lock_entries, has_all_slots) = (attempt.lock_entries(), attempt.locked_slots().is_all());
        let trial =
            Trial { id: attempt.id, run, lock_entries, has_all_slots, has_many_calls, replicas: BTreeMap::new() };
        let access = Self::unlocked(attempt.routes.clone(), attempt.deadline);
        Self { trial: Some(trial), time: attempt.time().unwrap_or(access.time), ..access }
    }

    /// Runs actions: in order on each shard, and on all shards at once. Answers their outcomes in the order of the actions.
    pub(super) async fn act(&mut self, actions: Vec<(Slot, Action)>) -> Result<Vec<Outcome>, Stop> {
        if self.failure.is_some() {
            return Err(Stop::Retry);
        }
        let begun = clock::instant();
        if begun >= self.deadline {
            return Err(self.overdue());
        }
        let (mut order, mut shares) = (Vec::with_capacity(actions.len()), BTreeMap::<ShardId, Vec<Action>>::new());
        for (slot, action) in actions {
            self.note_slot(slot);
            let shard = self.shard_of(slot);
            order.push(shard);
            shares.entry(shard).or_default().push(action);
        }
        let mut outcomes = BTreeMap::new();
        for (shard, of_shard) in self.act_on_shards(shares).await? {
            outcomes.insert(shard, of_shard.into_iter());
        }
        let waited = begun.elapsed();
        if self.trial.is_none() && waited >= READ_WAIT_MIN && begun < self.request_deadline {
            self.deadline += waited;
        }
        let in_order: Option<Vec<Outcome>> = order.iter().map(|shard| outcomes.get_mut(shard)?.next()).collect();
        in_order.ok_or(Stop::Retry)
    }

    /// The same for actions that are divided already, and whose slots are not noted.
    pub(super) async fn act_on_shards(
        &mut self,
        shares: BTreeMap<ShardId, Vec<Action>>,
    ) -> Result<BTreeMap<ShardId, Vec<Outcome>>, Stop> {
        let responses = {
            let mut calling = Vec::with_capacity(shares.len());
            for (shard, actions) in shares {
                calling.push(self.call(shard, actions));
            }
            join_all(calling).await
        };
        let (mut all, mut failure) = (BTreeMap::new(), None);
        for (shard, response, replica) in responses {
            match (response, replica, &mut self.trial) {
                (Response::Tried(outcomes), Some(replica), Some(trial)) => {
                    trial.replicas.entry(shard).or_insert((replica, 0)).1 += 1;
                    all.insert(shard, outcomes);
                }
                (Response::Observed { watch, time, outcomes }, _, None) => {
                    self.observed_at = self.observed_at.max(time);
                    self.watches.insert(shard, watch);
                    all.insert(shard, outcomes);
                }
                // It may be the watch that is too large or cannot cover the keys, and a trial needs none.
                (Response::TooLarge, _, None) => failure = Some(Failure::Strayed(None).or_worse(failure)),
                (response, ..) => failure = Some(Failure::of(shard, response, self.limits.1).or_worse(failure)),
            }
        }
        match failure {
            None => Ok(all),
            Some(Failure::Refused(text)) => Err(Stop::Failed(text)),
            Some(failure) => {
                self.failure = Some(failure);
                Err(Stop::Retry)
            }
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
        let (after, known) = (trial.lock_entries.get(&shard).copied().unwrap_or_default(), trial.replicas.get(&shard));
        let mut call = Call::Try(Try {
            id: trial.id,
            run: trial.run,
            calls_before: known.map_or(0, |(_, calls)| *calls),
            after,
            wait_ms: LOCAL_WAIT_MS,
            time: self.time,
            client,
            max_bytes,
            actions,
        });
        if let Some((replica, _)) = known {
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

    /// Checks that nothing which was read without locks has changed or is locked.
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

    /// Why the run is void, if it is.
    pub(super) fn take_failure(&mut self) -> Option<Failure> {
        self.failure.take()
    }

    /// The slots that were noted.
    pub(super) fn take_usage(&mut self) -> Usage {
        std::mem::take(&mut self.usage)
    }

    /// The shard of a slot. It does not change during a run.
    pub(super) fn shard_of(&self, slot: Slot) -> ShardId {
        self.routes.shard_of(slot)
    }

    /// Notes the slot of a write that is not tried yet, or of a further key of an action.
    pub(super) fn note_slot(&mut self, slot: Slot) {
        self.usage.slots.insert(slot);
    }

    /// Fails unless all slots are locked.
    pub(super) fn need_all_slots(&mut self) -> Result<(), Stop> {
        self.usage.is_all = true;
        if self.has_all_slots() { Ok(()) } else { Err(Stop::NeedsLocks) }
    }

    /// Whether all slots are locked. That does not change during a run.
    pub(super) fn has_all_slots(&self) -> bool {
        self.trial.as_ref().is_some_and(|trial| trial.has_all_slots)
    }

    /// Each shard with its first slot, in the order of those slots.
    pub(super) fn shards(&self) -> Vec<(ShardId, Slot)> {
        let mut seen = BTreeSet::new();
        let owners = (0..SLOT_COUNT).map(|slot| (self.shard_of(Slot(slot)), Slot(slot)));
        owners.filter(|&(shard, _)| seen.insert(shard)).collect()
    }

    pub(super) fn has_only_shard(&self) -> bool {
        self.routes.only_shard().is_some()
    }

    pub(super) fn may_write(&self) -> bool {
        self.trial.is_some()
    }

    /// The transaction's time.
    pub(super) fn time(&self) -> UnixMs {
        self.time
    }

    /// When the run exceeds `cross-shard-max-ms`.
    pub(super) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Ends a request that has passed the [deadline](Self::deadline).
    pub(super) fn overdue(&self) -> Stop {
        Stop::Failed(too_slow(self.limits.0))
    }

    /// `cross-shard-max-bytes`
    pub(super) fn max_bytes(&self) -> u64 {
        self.limits.1
    }

    /// Says who gets the replies of the next actions.
    pub(super) fn set_client(&mut self, client: Client) {
        self.client = client;
    }
}

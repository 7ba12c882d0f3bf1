//! Tracks the trials that run on a replica.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::actions::{Setting, Trial};
use super::call::{Outcome, Response, Try};
use super::step::TransactionId;
use crate::clock;
use crate::fail_point::FailPoint;
use crate::limits::TURN_MAX_NS;
use crate::shard::Shard;
use crate::storage::store::Store;
use crate::types::rng::Rng;

/// How long a trial holds the store's lock at a time.
const TURN: Duration = Duration::from_nanos(TURN_MAX_NS);
/// Minimum time for which an idle trial is kept.
const IDLE_MIN: Duration = Duration::from_secs(2);

struct Running {
    run: u32,
    /// The `calls_before` of the run's latest call.
    call: u32,
    used_at: Instant,
    trial: Arc<Mutex<Trial>>,
}

/// The latest run of each transaction. Lock order: the store first, then this mutex.
#[derive(Default)]
pub(super) struct Trials(Mutex<BTreeMap<TransactionId, Running>>);

impl Trials {
    /// Registers a call. Returns false unless it starts a newer run or is the next call of the current run.
    fn begin_call(&self, call: &Try) -> bool {
        let (mut all, used_at) = (self.0.lock(), clock::instant());
        if call.calls_before == 0 && all.get(&call.id).is_none_or(|running| running.run < call.run) {
            let trial = Arc::new(Mutex::new(Trial::new(call.id.origin ^ Rng::new(call.id.number).next_u64())));
            all.insert(call.id, Running { run: call.run, call: 0, used_at, trial });
            return true;
        }
        let Some(running) = all.get_mut(&call.id) else { return false };
        let is_next = running.run == call.run && call.calls_before.checked_sub(1) == Some(running.call);
        if is_next {
            (running.call, running.used_at) = (call.calls_before, used_at);
        }
        is_next
    }

    /// Returns the trial of a registered call, or `None` if the trial has ended since.
    fn of(&self, call: &Try) -> Option<Arc<Mutex<Trial>>> {
        let mut all = self.0.lock();
        let running = all.get_mut(&call.id).filter(|it| (it.run, it.call) == (call.run, call.calls_before))?;
        running.used_at = clock::instant();
        Some(Arc::clone(&running.trial))
    }

    /// Ends the call's run, unless a later run has replaced it.
    fn end_run(&self, call: &Try) {
        let mut all = self.0.lock();
        if all.get(&call.id).is_some_and(|running| running.run == call.run) {
            all.remove(&call.id);
        }
    }

    pub(super) fn renew(&self, id: TransactionId) {
        self.0.lock().entry(id).and_modify(|running| running.used_at = clock::instant());
    }

    pub(super) fn remove(&self, id: TransactionId) {
        self.0.lock().remove(&id);
    }

    pub(super) fn remove_idle(&self, idle_max: Duration) {
        self.0.lock().retain(|_, running| running.used_at.elapsed() < idle_max.max(IDLE_MIN));
    }

    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }
}

impl Try {
    pub(crate) async fn run(&self, shard: &Shard) -> Response {
        if shard.applied_index() < self.after {
            let applied =
                tokio::time::timeout(Duration::from_millis(self.wait_ms), shard.group().wait_applied(self.after));
            if !matches!(applied.await, Ok(Ok(()))) {
                return Response::Behind;
            }
        }
        if !shard.locks.trials.begin_call(self) {
            return Response::Lost;
        }
        let mut outcomes = Vec::with_capacity(self.actions.len());
        loop {
            let turn = match shard.wait_for_read().await {
                Some(store) => self.run_turn(shard, &store, &mut outcomes),
                None => Err(Response::NotLeader(None)),
            };
            if let Err(failure) = turn {
                shard.locks.trials.end_run(self);
                return failure;
            }
            if outcomes.len() == self.actions.len() {
                FailPoint::TransactionTried.reach();
                return Response::Tried(outcomes);
            }
            tokio::task::yield_now().await;
        }
    }

    fn run_turn(&self, shard: &Shard, store: &Store, outcomes: &mut Vec<Outcome>) -> Result<(), Response> {
        if shard.lifecycle.is_out_of_service() {
            return Err(Response::NotLeader(None));
        }
        // Look the trial up under the store's lock: code that replaces the data underlying a fork ends its trial first.
        let trial = shard.locks.trials.of(self).ok_or(Response::Lost)?;
        let Try { time, client, max_bytes, .. } = *self;
        let setting = Setting { shard, store, shared: shard.shared(), time, client, max_bytes };
        trial.lock().run(&setting, &self.actions, TURN, outcomes)
    }
}

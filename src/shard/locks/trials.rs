//! The trials that run on a replica, and their lifetime.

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

/// How long a trial holds the store at a time.
const TURN: Duration = Duration::from_nanos(TURN_MAX_NS);
/// An idle trial is kept for so long at least.
const IDLE_MIN: Duration = Duration::from_secs(2);

struct Running {
    run: u32,
    /// The `calls_before` of its latest call.
    call: u32,
    used_at: Instant,
    trial: Arc<Mutex<Trial>>,
}

/// The latest run of each transaction. To be locked after the store.
#[derive(Default)]
pub(super) struct Trials(Mutex<BTreeMap<TransactionId, Running>>);

impl Trials {
    /// Answers whether a call begins a new run, or is the next one of the current run.
    fn begin_call(&self, call: &Try) -> bool {
        let (mut all, used_at) = (self.0.lock(), clock::instant());
        if call.calls_before == 0 && all.get(&call.id).is_none_or(|running| running.run < call.run) {
            all.insert(call.id, Running { run: call.run, call: 0, used_at, trial: Arc::default() });
            return true;
        }
        let Some(running) = all.get_mut(&call.id) else { return false };
        let is_next = running.run == call.run && call.calls_before.checked_sub(1) == Some(running.call);
        if is_next {
            (running.call, running.used_at) = (call.calls_before, used_at);
        }
        is_next
    }

    /// The trial of a call that has begun, unless it has ended since.
    fn of(&self, call: &Try) -> Option<Arc<Mutex<Trial>>> {
        let mut all = self.0.lock();
        let running = all.get_mut(&call.id).filter(|it| (it.run, it.call) == (call.run, call.calls_before))?;
        running.used_at = clock::instant();
        Some(Arc::clone(&running.trial))
    }

    /// Ends the run of a call, but no later one.
    fn end_run(&self, call: &Try) {
        let mut all = self.0.lock();
        if all.get(&call.id).is_some_and(|running| running.run == call.run) {
            all.remove(&call.id);
        }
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

impl Shard {
    pub(super) async fn try_actions(&self, call: &Try) -> Response {
        if self.applied_index() < call.after {
            let applied =
                tokio::time::timeout(Duration::from_millis(call.wait_ms), self.group().wait_applied(call.after));
            if !matches!(applied.await, Ok(Ok(()))) {
                return Response::Behind;
            }
        }
        if !self.locks.trials.begin_call(call) {
            return Response::Lost;
        }
        let mut outcomes = Vec::with_capacity(call.actions.len());
        loop {
            let turn = {
                let store = self.wait_for_read().await;
                self.try_for_a_turn(&store, call, &mut outcomes)
            };
            if let Err(failure) = turn {
                self.locks.trials.end_run(call);
                return failure;
            }
            if outcomes.len() == call.actions.len() {
                FailPoint::TransactionTried.reach();
                return Response::Tried(outcomes);
            }
            tokio::task::yield_now().await;
        }
    }

    fn try_for_a_turn(&self, store: &Store, call: &Try, outcomes: &mut Vec<Outcome>) -> Result<(), Response> {
        if self.lifecycle.is_out_of_service() {
            return Err(Response::NotLeader(None));
        }
        // Looked up under the store's lock: whoever replaces what a fork rests on ends its trial first.
        let trial = self.locks.trials.of(call).ok_or(Response::Lost)?;
        let Try { time, client, max_bytes, .. } = *call;
        let setting = Setting { shard: self, store, shared: self.shared(), time, client, max_bytes };
        trial.lock().run(&setting, &call.actions, TURN, outcomes)
    }
}

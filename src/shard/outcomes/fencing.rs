//! The leader admits attempts, and *fences* those whose outcome is queried, so that they cannot be logged later.

use std::sync::Arc;
use std::time::Duration;

use super::attempt::{Attempt, Position, Resolution};
use crate::clock;
use crate::limits::FORWARD_RETRY;
use crate::shard::log_entry::RequestId;
use crate::shard::{CallOff, Shard};
use crate::stats::planted::Bug;

/// How long a query waits for an attempt that is still running.
const RUNNING_WAIT: Duration = Duration::from_millis(200);

/// Marks a forwarded attempt as running. It may be submitted to the queue until this guard is dropped.
pub(crate) struct Admitted(Arc<Shard>, RequestId);

impl Drop for Admitted {
    fn drop(&mut self) {
        self.0.outcomes.end(self.1);
    }
}

impl Position {
    /// Returns a replica's current term and applied index.
    pub(crate) fn of(shard: &Shard) -> Self {
        Self { term: shard.leadership().borrow().term, index: shard.applied_index() }
    }
}

impl Attempt {
    /// Admits a forwarded attempt. A later query about it cancels its wait through `call_off`. If the attempt is stale
    /// or fenced, the error is the position to use for a retry.
    pub(crate) fn admit(self, shard: &Arc<Shard>, call_off: Option<Arc<CallOff>>) -> Result<Admitted, Position> {
        let now = Position::of(shard);
        let begin = || shard.outcomes.begin(self.id, self.sent_at.index, call_off);
        if self.sent_at.term == now.term && (shard.counters.planted.has(Bug::NoFence) || begin()) {
            Ok(Admitted(Arc::clone(shard), self.id))
        } else {
            Err(now)
        }
    }

    /// Ensures that the attempt can no longer be logged, and returns its outcome. Runs on the leader.
    pub(crate) async fn resolve(self, shard: &Shard) -> Resolution {
        let Self { id, sent_at, .. } = self;
        let not_leader = || Resolution::NotLeader(shard.leader().filter(|_| !shard.is_leader()));
        if !shard.is_leader() || !shard.read_barrier().await {
            return not_leader();
        }
        // Once an entry of a later term is applied, the attempt's term can commit nothing more, so no fence is needed.
        if shard.group().applied_term() <= sent_at.term {
            let until = clock::instant() + RUNNING_WAIT;
            while !shard.outcomes.fence(id, shard.applied_index()) {
                if clock::instant() >= until {
                    return Resolution::Running;
                }
                tokio::time::sleep(FORWARD_RETRY).await;
            }
            // The attempt's entry may still be in flight although no client waits for it.
            if !shard.queue.await_log_barrier().await {
                return not_leader();
            }
            shard.outcomes.fence(id, shard.applied_index());
        }
        Resolution::Fenced(shard.outcomes.fate(id, sent_at.index))
    }
}

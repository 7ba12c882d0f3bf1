//! The leader admits attempts, and fences those that it is asked about.

use std::sync::Arc;
use std::time::Duration;

use super::attempt::{Attempt, Position, Resolution};
use crate::clock;
use crate::limits::FORWARD_RETRY;
use crate::shard::log_entry::RequestId;
use crate::shard::{CallOff, Shard};
use crate::stats::planted::Bug;

/// How long a question waits for an attempt that is still being executed.
const RUNNING_WAIT: Duration = Duration::from_millis(200);

/// While it lives, a forwarded attempt may still be logged.
pub struct Admitted(Arc<Shard>, RequestId);

impl Drop for Admitted {
    fn drop(&mut self) {
        self.0.outcomes.end(self.1);
    }
}

impl Position {
    /// A replica's term and last applied entry.
    pub fn of(shard: &Shard) -> Self {
        Self { term: shard.leadership().borrow().term, index: shard.applied_index() }
    }
}

impl Attempt {
    /// Lets a forwarded attempt begin. A question about it ends its wait with `call_off`.
    ///
    /// # Errors
    /// The position for another attempt, if this one is outdated or fenced.
    pub fn admit(self, shard: &Arc<Shard>, call_off: Option<Arc<CallOff>>) -> Result<Admitted, Position> {
        let now = Position::of(shard);
        let begin = || shard.outcomes.begin(self.id, self.sent_at.index, call_off);
        if self.sent_at.term == now.term && (shard.counters.planted.has(Bug::NoFence) || begin()) {
            Ok(Admitted(Arc::clone(shard), self.id))
        } else {
            Err(now)
        }
    }

    /// On the leader, makes sure that an attempt cannot be logged any more, and says whether it was.
    pub async fn resolve(self, shard: &Shard) -> Resolution {
        let Self { id, sent_at, .. } = self;
        let not_leader = || Resolution::NotLeader(shard.leader().filter(|_| !shard.is_leader()));
        if !shard.is_leader() || !shard.read_barrier().await {
            return not_leader();
        }
        // An applied entry of a later term is behind all that the attempt's term will ever commit.
        if shard.group().applied_term() <= sent_at.term {
            let until = clock::instant() + RUNNING_WAIT;
            while !shard.outcomes.fence(id, shard.applied_index()) {
                if clock::instant() >= until {
                    return Resolution::Running;
                }
                tokio::time::sleep(FORWARD_RETRY).await;
            }
            // Its entry may be in flight although nobody waits for it.
            if !shard.queue.submit_and_wait_bounded().await {
                return not_leader();
            }
            shard.outcomes.fence(id, shard.applied_index());
        }
        Resolution::Fenced(shard.outcomes.fate(id, sent_at.index))
    }
}

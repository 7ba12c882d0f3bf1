//! Tells a node that has lost the reply to a write what became of it.
//!
//! Each attempt has an ID, which goes into the log. Every replica keeps the replies of recent attempts in its `table`.
//!
//! # Invariants
//! - An attempt is logged only in the term that it names, and never after the leader of that term has been asked about it.
//! - So [`Fate::NotExecuted`] is final. No clock takes part in that.
//! - The table never decides what an entry does, so it is in no snapshot.

mod table;

use std::sync::Arc;
use std::time::Duration;

use super::log_entry::RequestId;
use super::{CallOff, Shard};
use crate::clock;
use crate::codec::{Decode, Encode};
use crate::limits::FORWARD_RETRY;
use crate::stats::planted::Bug;
use crate::types::{LogIndex, NodeId};
pub(super) use table::Outcomes;

/// How long a question waits for an attempt that is still being executed.
const RUNNING_WAIT: Duration = Duration::from_millis(200);

/// A point in a shard's history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Position {
    /// The leader's term.
    pub term: u64,
    /// A committed entry.
    pub index: LogIndex,
}

/// One attempt to have a write executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Attempt {
    /// Its ID.
    pub id: RequestId,
    /// It can be logged only in this term, and behind this entry.
    pub sent_at: Position,
    /// Its client is on another node than the leader.
    pub is_forwarded: bool,
}

/// What became of an attempt that can no longer be logged.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Fate {
    /// It was executed.
    Executed {
        /// The replies up to the last request that writes. There are fewer if some were handed back.
        replies: Vec<Vec<u8>>,
        /// The answering replica is the one that published its messages.
        has_published: bool,
    },
    /// It was not executed, and never will be.
    NotExecuted,
    /// The table does not reach back far enough, or the replies were too long.
    Unknown,
}

/// The answer to a question about an attempt.
#[derive(Debug, Encode, Decode)]
pub enum Resolution {
    /// The attempt is over.
    Fenced(Fate),
    /// The leader is still executing it.
    Running,
    /// This replica does not lead. Who does, if known.
    NotLeader(Option<NodeId>),
}

/// While it lives, a forwarded attempt may still be logged.
pub struct Admitted(Arc<Shard>, RequestId);

impl Drop for Admitted {
    fn drop(&mut self) {
        self.0.outcomes.end(self.1);
    }
}

impl Shard {
    /// This replica's term and last applied entry.
    pub fn position(&self) -> Position {
        Position { term: self.leadership().borrow().term, index: self.applied_index() }
    }

    /// Lets a forwarded attempt begin. A question about it ends its wait with `call_off`.
    ///
    /// # Errors
    /// The position for another attempt, if this one is outdated or fenced.
    pub fn admit(self: &Arc<Self>, attempt: Attempt, call_off: Option<Arc<CallOff>>) -> Result<Admitted, Position> {
        let now = self.position();
        let begin = || self.outcomes.begin(attempt.id, attempt.sent_at.index, call_off);
        if attempt.sent_at.term == now.term && (self.counters.planted.has(Bug::NoFence) || begin()) {
            Ok(Admitted(Arc::clone(self), attempt.id))
        } else {
            Err(now)
        }
    }

    /// On the leader, makes sure that an attempt cannot be logged any more, and says whether it was.
    pub async fn resolve(&self, Attempt { id, sent_at, .. }: Attempt) -> Resolution {
        let not_leader = || Resolution::NotLeader(self.leader().filter(|_| !self.is_leader()));
        if !self.is_leader() || !self.read_barrier().await {
            return not_leader();
        }
        // An applied entry of a later term is behind all that the attempt's term will ever commit.
        if self.group().applied_term() <= sent_at.term {
            let until = clock::instant() + RUNNING_WAIT;
            while !self.outcomes.fence(id, self.applied_index()) {
                if clock::instant() >= until {
                    return Resolution::Running;
                }
                tokio::time::sleep(FORWARD_RETRY).await;
            }
            // Its entry may be in flight although nobody waits for it.
            if !self.queue.submit_and_wait_bounded().await {
                return not_leader();
            }
            self.outcomes.fence(id, self.applied_index());
        }
        Resolution::Fenced(self.outcomes.fate(id, sent_at.index))
    }
}

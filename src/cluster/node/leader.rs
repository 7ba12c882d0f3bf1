//! Finds a shard's leader for a request. All requests share these rules on whom to ask next, and when.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::ClusterNode;
use super::lanes::Lane;
use super::router::Target;
use crate::clock;
use crate::limits::{FORWARD_RETRY, FORWARD_TIMEOUT, REQUEST_DELAYED_AFTER};
use crate::shard::Shard;
use crate::shard::outcomes::{Attempt, Position};
use crate::types::NodeId;

/// The first pause between two attempts. A hand-over takes a few of them.
const FIRST_RETRY: Duration = Duration::from_millis(1);
/// Beyond [`FORWARD_RETRY`], a pause is this part of the time that the search has taken.
const PAUSE_DIVISOR: u32 = 32;
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// An attempt that has taken longer than a quorum round has probably waited in a queue, for a lock or for an index.
const LEADERLESS_ANSWER_MAX: Duration = Duration::from_millis(2500);

/// A replica of a shard.
#[derive(Clone)]
pub enum Replica {
    /// The one in this process.
    Here(Arc<Shard>),
    /// That of another node.
    At(NodeId),
}

/// Why a search has ended without an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoLeader {
    /// Its time is over.
    TimedOut,
    /// The shard is retired, or the request belongs to another by now.
    Moved,
}

/// The attempts of one request.
pub struct LeaderSearch<'a> {
    /// `None` on a standalone server.
    node: Option<&'a ClusterNode>,
    target: Cow<'a, Target>,
    /// No attempt but the first begins after this.
    pub until: Instant,
    waits_for_fences: bool,
    /// The node that has failed last, and the one that it has named.
    missed: (Option<NodeId>, Option<NodeId>),
    /// The time spent in pauses; `None` before the first attempt.
    paused: Option<Duration>,
    /// When the last attempt began, as long as a slow one may still restart the search.
    asked_at: Option<Instant>,
}

impl<'a> LeaderSearch<'a> {
    /// Begins a search. It finds nobody while a failed write of this node could still overtake the request.
    pub fn new(node: Option<&'a ClusterNode>, target: &'a Target, until: Instant) -> Self {
        let target = Cow::Borrowed(target);
        Self { node, target, until, waits_for_fences: true, missed: (None, None), paused: None, asked_at: None }
    }

    /// A search of [`FORWARD_TIMEOUT`] for a request that may work or wait for long at a replica. If such an attempt fails, the
    /// time starts again, but only once: a leader without a majority can also hold a read that long.
    pub(crate) fn for_client(node: Option<&'a ClusterNode>, target: &'a Target) -> Self {
        let now = clock::instant();
        Self { asked_at: Some(now), ..Self::new(node, target, now + FORWARD_TIMEOUT) }
    }

    /// A search for the request that sets a fence, or one that no client has sent.
    pub(in crate::cluster) fn past_fences(node: &'a ClusterNode, target: &'a Target, until: Instant) -> Self {
        Self { waits_for_fences: false, ..Self::new(Some(node), target, until) }
    }

    /// Calls likely leaders until one answers. `call` returns an error, with the leader if it has learnt of one, only if it is safe
    /// to repeat. A request that changes between attempts takes the same steps itself.
    ///
    /// # Errors
    /// When nobody has answered.
    pub async fn call_leader<T, F>(mut self, mut call: impl FnMut(Replica) -> F) -> Result<T, NoLeader>
    where
        F: Future<Output = Result<T, Option<NodeId>>>,
    {
        loop {
            let replica = self.next(|| false).await?;
            match call(replica.clone()).await {
                Ok(answer) => return Ok(answer),
                Err(leader) => self.missed(&replica, leader),
            }
        }
    }

    /// The replica to ask next. `has_moved` is asked once the search takes longer than a hand-over.
    ///
    /// # Errors
    /// When the search is over.
    pub async fn next(&mut self, has_moved: impl Fn() -> bool) -> Result<Replica, NoLeader> {
        loop {
            match self.paused {
                None => self.paused = Some(Duration::ZERO),
                Some(paused) if paused >= FORWARD_RETRY && has_moved() => return Err(NoLeader::Moved),
                Some(paused) => {
                    Box::pin(self.pause(paused)).await?;
                    self.asked_at = self.asked_at.map(|_| clock::instant());
                }
            }
            if let Some(replica) = self.likely_leader() {
                return Ok(replica);
            }
        }
    }

    async fn pause(&mut self, paused: Duration) -> Result<(), NoLeader> {
        let id = self.target.id();
        // Not `ClusterNode::is_deleted`: the shard may be newer than this node's metadata.
        if self.node.and_then(ClusterNode::state).is_some_and(|state| state.is_retired(id)) {
            return Err(NoLeader::Moved);
        }
        if paused >= REQUEST_DELAYED_AFTER {
            self.target.heard().note_failure();
        }
        if clock::instant() >= self.until {
            return Err(NoLeader::TimedOut);
        }
        let pause = paused.min(FORWARD_RETRY).max(paused / PAUSE_DIVISOR).min(PAUSE_MAX);
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        self.paused = Some(paused + pause.max(FIRST_RETRY));
        // Replicas may have moved, also to this node.
        if let Some(target) = self.node.and_then(|node| node.newest_target(id)) {
            self.target = Cow::Owned(target);
        }
        Ok(())
    }

    fn likely_leader(&mut self) -> Option<Replica> {
        let (avoid, named) = std::mem::take(&mut self.missed);
        if self.waits_for_fences && !self.target.heard().lanes.are_fenced() {
            return None;
        }
        if let Some(shard) = self.target.local().filter(|shard| shard.is_leader()) {
            return Some(Replica::Here(Arc::clone(shard)));
        }
        let own = self.node?.number;
        named.filter(|&named| named != own).or_else(|| self.target.leader(own, avoid)).map(Replica::At)
    }

    /// Notes that a replica has not answered as the leader, and whom it has named.
    pub fn missed(&mut self, replica: &Replica, leader: Option<NodeId>) {
        if self.asked_at.take_if(|at| at.elapsed() > LEADERLESS_ANSWER_MAX).is_some() {
            self.until = clock::instant() + FORWARD_TIMEOUT;
        }
        self.missed = (None, leader);
        if let Replica::At(node) = *replica {
            self.target.heard().note_in_vain(node);
            self.missed.0 = Some(node);
        }
        leader.inspect(|&leader| self.target.heard().note(leader));
    }

    /// Begins an attempt of a write at a replica.
    pub fn attempt(&self, lane: &mut Lane, replica: &Replica) -> Attempt {
        let leader = match replica {
            Replica::Here(shard) => return lane.attempt(Position::of(shard), false),
            Replica::At(leader) => *leader,
        };
        let mut known = self.target.heard().lanes.position();
        if let Some(shard) = self.target.local().filter(|shard| shard.is_sound()) {
            let now = *shard.leadership().borrow();
            if now.leader == Some(leader) {
                known = Position { term: known.term.max(now.term), index: known.index.max(shard.applied_index()) };
            }
        }
        lane.attempt(known, true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::ShardId;

    #[test]
    fn only_the_first_slow_attempt_restarts_the_search() {
        let target = Target::replicated(ShardId(1), None, Vec::new(), Arc::default());
        let mut search = LeaderSearch::for_client(None, &target);
        let mut has_time_after = |attempt: Duration| {
            let now = clock::instant();
            (search.until, search.asked_at) = (now, search.asked_at.and(now.checked_sub(attempt)));
            search.missed(&Replica::At(NodeId(2)), None);
            search.until >= now + FORWARD_TIMEOUT
        };
        assert!(!has_time_after(Duration::ZERO));
        assert!(has_time_after(FORWARD_TIMEOUT));
        assert!(!has_time_after(FORWARD_TIMEOUT));
    }
}

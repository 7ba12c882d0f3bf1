//! Finds a shard's leader for a request. Most kinds of requests share these rules for which node to try, and when.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::lanes::Lane;
use super::router::Target;
use super::{ClusterNode, outage};
use crate::clock;
use crate::limits::{FORWARD_RETRY, FORWARD_TIMEOUT, REQUEST_DELAYED_AFTER};
use crate::shard::Shard;
use crate::shard::outcomes::{Attempt, Position};
use crate::types::NodeId;

/// The backoff before the second retry; the first is immediate. A leadership transfer takes a few of these.
const FIRST_RETRY: Duration = Duration::from_millis(1);
/// The backoff doubles up to [`FORWARD_RETRY`], then grows to the total so far divided by this, up to `PAUSE_MAX`.
const PAUSE_DIVISOR: u32 = 32;
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// The first failed attempt that took longer than this restarts the timeout of a `for_client` search. This exceeds a
/// quorum round, so the time probably went on waiting in a queue, for a lock or for an index, not on finding a leader.
const LEADERLESS_ANSWER_MAX: Duration = Duration::from_millis(2500);

#[derive(Clone)]
pub(crate) enum Replica {
    Here(Arc<Shard>),
    At(NodeId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoLeader {
    TimedOut,
    /// The shard is retired, or the request now belongs to another shard.
    Moved,
}

pub(crate) struct LeaderSearch<'a> {
    /// `None` on a standalone server.
    node: Option<&'a ClusterNode>,
    target: Cow<'a, Target>,
    /// The deadline for retries. It does not apply to the first attempt.
    pub(crate) until: Instant,
    waits_for_fences: bool,
    /// The node whose attempt failed last, and the leader that it named.
    missed: (Option<NodeId>, Option<NodeId>),
    /// The total backoff so far; `None` before the first attempt.
    paused: Option<Duration>,
    /// When the last attempt began. `None` if a slow attempt may no longer restart the timeout.
    asked_at: Option<Instant>,
}

impl<'a> LeaderSearch<'a> {
    /// Starts a search. It finds no leader while a write that this node has abandoned could still take effect, so that
    /// the write cannot take effect after the new request.
    pub(crate) fn new(node: Option<&'a ClusterNode>, target: &'a Target, until: Instant) -> Self {
        let target = Cow::Borrowed(target);
        Self { node, target, until, waits_for_fences: true, missed: (None, None), paused: None, asked_at: None }
    }

    /// Starts a search with [`FORWARD_TIMEOUT`], for a request that may run or wait long on a replica. If such an
    /// attempt fails, the timeout restarts, but only once: a leader without a quorum can also hold a read that long.
    pub(crate) fn for_client(node: Option<&'a ClusterNode>, target: &'a Target) -> Self {
        let now = clock::instant();
        Self { asked_at: Some(now), ..Self::new(node, target, now + FORWARD_TIMEOUT) }
    }

    /// Like `new`, but does not wait for abandoned writes. For requests for a write's outcome, and for migrations.
    pub(in crate::cluster) fn ignoring_fences(node: &'a ClusterNode, target: &'a Target, until: Instant) -> Self {
        Self { waits_for_fences: false, ..Self::new(Some(node), target, until) }
    }

    /// Calls likely leaders until one responds. `call` must return an error only if a retry is safe, with the leader's
    /// ID if it has learned it. A caller whose request changes between attempts uses `next` and `missed` directly.
    pub(crate) async fn call_leader<T, F>(mut self, mut call: impl FnMut(Replica) -> F) -> Result<T, NoLeader>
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

    /// Returns the next replica to try, after a backoff. Once the search has taken longer than a leadership transfer,
    /// `has_moved` is checked, and ends the search if it returns `true`.
    pub(crate) async fn next(&mut self, has_moved: impl Fn() -> bool) -> Result<Replica, NoLeader> {
        loop {
            match self.paused {
                None => self.paused = Some(Duration::ZERO),
                Some(paused) if paused >= FORWARD_RETRY && has_moved() => return Err(NoLeader::Moved),
                Some(paused) => {
                    Box::pin(self.pause(paused)).await?;
                    self.asked_at = self.asked_at.map(|_| clock::instant());
                }
            }
            if self.waits_for_fences && outage::ends_wait(self.node, &self.target) {
                return Err(NoLeader::TimedOut);
            }
            if let Some(replica) = self.likely_leader() {
                return Ok(replica);
            }
        }
    }

    async fn pause(&mut self, paused: Duration) -> Result<(), NoLeader> {
        let id = self.target.id();
        // `ClusterNode::is_deleted` would also be true for a shard that is newer than this node's metadata.
        if self.node.and_then(ClusterNode::state).is_some_and(|state| state.is_retired(id)) {
            return Err(NoLeader::Moved);
        }
        if paused >= REQUEST_DELAYED_AFTER {
            self.target.heard().note_failure();
        }
        outage::note_time(clock::steady_us());
        if clock::instant() >= self.until {
            return Err(NoLeader::TimedOut);
        }
        let pause = paused.min(FORWARD_RETRY).max(paused / PAUSE_DIVISOR).min(PAUSE_MAX);
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        self.paused = Some(paused + pause.max(FIRST_RETRY));
        // Refresh the target, because replicas may have moved, possibly to this node.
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

    /// Records that a replica did not respond as the leader. `leader` is the leader that it named, if any.
    pub(crate) fn missed(&mut self, replica: &Replica, leader: Option<NodeId>) {
        self.restart_after_slow_attempt();
        self.missed = (None, leader);
        if let Replica::At(node) = *replica {
            self.target.heard().note_in_vain(node);
            self.missed.0 = Some(node);
        }
        leader.inspect(|&leader| self.target.heard().note(leader));
    }

    /// Records that the leader has asked for the request again. The backoff and the timeout still apply.
    pub(in crate::cluster) fn retry_at(&mut self, leader: NodeId) {
        self.restart_after_slow_attempt();
        self.missed = (None, Some(leader));
        self.target.heard().note(leader);
    }

    fn restart_after_slow_attempt(&mut self) {
        if self.asked_at.take_if(|at| at.elapsed() > LEADERLESS_ANSWER_MAX).is_some() {
            self.until = clock::instant() + FORWARD_TIMEOUT;
        }
    }

    /// Starts an attempt of a write on a replica, with the leader's latest known term and index.
    pub(crate) fn attempt(&self, lane: &mut Lane, replica: &Replica) -> Attempt {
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

//! Waits at the leader of the keys' shard, and follows the leader through failovers and migrations.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::polling::LEADER_SEARCH_TIMEOUT;
use super::{Blocking, End};
use crate::clock;
use crate::cluster::forwarding::recovery::recover;
use crate::cluster::forwarding::remote_wait::{self, Answer};
use crate::cluster::forwarding::reroute::Hints;
use crate::cluster::node::leader::{LeaderSearch, Replica};
use crate::cluster::node::router::Target;
use crate::cluster::node::{errors, outage};
use crate::command::CommandOutcome;
use crate::limits::{FORWARD_RETRY, FORWARD_TIMEOUT};
use crate::server::replies::{CANNOT_SERVE_TEXT, LateReply};
use crate::shard::outcomes::Fate;
use crate::shard::{Blocked, CommandBatch, Moved, Replies, SentTo, Unserved};
use crate::types::{LogIndex, Slot};

/// A replica that keeps a client waiting for this long must have been the leader.
const LEADERSHIP_PROOF: Duration = Duration::from_secs(1);
/// The minimum interval between requests to a leader that has no room for more waiters.
const WAIT_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How long to try to recover a lost reply. Failing may lose an element, so a pop gets more time than other writes.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Redis's error for the blocked clients of a primary that becomes a replica. Used with `cluster-routing redirect`.
const LEADER_LOST: &str =
    "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)";

enum Reroute {
    /// The client keeps waiting, at the same queue position.
    KeepWaiting,
    Moved {
        sent_to: SentTo,
        has_waited: bool,
    },
    NoLeader,
}

struct Wait<'a> {
    blocking: &'a Blocking,
    batch: &'a mut CommandBatch,
    /// The client's position in the leader's queue.
    order: Option<u64>,
    /// When the client was last known to be waiting at a leader.
    last_seen_at_leader: Instant,
}

impl Blocking {
    /// Waits at the leader that owns `slot`. Replaces `$` in the batch's command by concrete stream IDs.
    pub(super) async fn run_at_leader(&self, slot: Slot, batch: &mut CommandBatch) -> End {
        let mut wait = Wait { blocking: self, batch, order: None, last_seen_at_leader: clock::instant() };
        let mut hints = Hints::default();
        loop {
            let router = self.server.router();
            let target = &*self.server.likely_owner(&router, &hints, slot);
            let failure = match wait.at_shard(target).await {
                Ok(end) => return end,
                Err(_) if self.waiter.has_ended() => return End::CalledOff,
                Err(Reroute::KeepWaiting) => {
                    wait.last_seen_at_leader = clock::instant();
                    continue;
                }
                Err(Reroute::Moved { sent_to, has_waited }) => {
                    if has_waited {
                        // This is a new migration, so reset the hints and the timeout.
                        (hints, wait.last_seen_at_leader) = (Hints::default(), clock::instant());
                    }
                    hints.learn(&Moved { shard: target.id(), slots: vec![(slot, sent_to.0)] });
                    hints.next_round().await;
                    errors::STILL_MIGRATING
                }
                Err(Reroute::NoLeader) if self.server.cluster.is_none() => {
                    return End::Failed(CANNOT_SERVE_TEXT.to_owned());
                }
                Err(Reroute::NoLeader) => {
                    hints = Hints::default();
                    tokio::time::sleep(FORWARD_RETRY).await;
                    errors::NO_LEADER
                }
            };
            if wait.last_seen_at_leader.elapsed() > FORWARD_TIMEOUT
                || outage::ends_wait(self.server.cluster.as_deref(), target)
            {
                return End::Failed(failure.to_owned());
            }
        }
    }
}

impl Wait<'_> {
    async fn at_shard(&mut self, target: &Target) -> Result<End, Reroute> {
        let Blocking { server, waiter, options, deadline, .. } = self.blocking;
        let mut search = LeaderSearch::new(server.cluster.as_deref(), target, clock::instant() + LEADER_SEARCH_TIMEOUT);
        let mut lane = if self.batch.is_read_only() { None } else { target.lane() };
        loop {
            let replica = search.next(|| waiter.has_ended()).await.map_err(|_| Reroute::NoLeader)?;
            if waiter.has_ended() {
                return Ok(End::CalledOff);
            }
            self.batch.attempt = lane.as_mut().map(|lane| search.attempt(lane, &replica));
            let asked = clock::instant();
            let blocked = match self.ask(target, &replica).await {
                Answer::Over(blocked) => blocked,
                Answer::Failed(text) => return Ok(End::Failed(text)),
                Answer::StillWaiting(_) if deadline.is_some_and(|at| at <= clock::instant()) => {
                    return Ok(End::TimedOut);
                }
                Answer::StillWaiting(place) => {
                    if self.order.is_some() || place == 0 {
                        tokio::time::sleep(WAIT_RETRY_INTERVAL.saturating_sub(asked.elapsed())).await;
                    }
                    self.order = (place != 0).then_some(place);
                    return Err(Reroute::KeepWaiting);
                }
                Answer::Moved(moved, place) => {
                    self.order = (place != 0).then_some(place);
                    Blocked::Unserved(moved)
                }
                Answer::Outdated(position) => {
                    target.heard().lanes.note_position(position);
                    continue;
                }
            };
            // A request that is sent after the deadline only checks the keys once more, so its duration proves nothing.
            if asked.elapsed() > LEADERSHIP_PROOF && deadline.is_none_or(|at| at > asked) {
                self.last_seen_at_leader = clock::instant();
            }
            match blocked {
                Blocked::Served(replies) if replies.is_cut() => {
                    return Ok(End::Served(LateReply::error(errors::REPLIES_OVER_LIMIT, options.protocol).bytes));
                }
                Blocked::Served(replies) => return Ok(End::Served(replies.into_vec())),
                Blocked::Refused(text) => return Ok(End::Failed(text.to_owned())),
                Blocked::Unserved(Unserved::TimedOut) => return Ok(End::TimedOut),
                // Unless the client cancelled the wait, the leader considered this node lost.
                Blocked::Unserved(Unserved::Cancelled) => return Err(Reroute::KeepWaiting),
                Blocked::Unserved(Unserved::Moved { sent_to, has_waited }) => {
                    return Err(Reroute::Moved { sent_to, has_waited });
                }
                Blocked::Unserved(Unserved::NotLeader(leader)) => search.missed(&replica, leader),
                Blocked::Lost(after) => {
                    search.missed(&replica, None);
                    if let Some(end) = Box::pin(self.recover(target, after)).await {
                        return Ok(end);
                    }
                    self.last_seen_at_leader = clock::instant();
                }
            }
            // With `cluster-routing redirect`, fail the command as Redis does. A stopping node disconnects instead.
            if server.limits.redirects.load(Relaxed) && !server.cluster.as_ref().is_some_and(|node| node.is_ending()) {
                return Ok(End::Failed(LEADER_LOST.to_owned()));
            }
        }
    }

    async fn ask(&mut self, target: &Target, replica: &Replica) -> Answer {
        let Blocking { server, waiter, options, deadline, .. } = self.blocking;
        let (batch, call_off) = (&mut *self.batch, &waiter.call_off);
        match (replica, server.cluster.as_ref()) {
            (Replica::Here(shard), _) => {
                let max_bytes = server.limits.replies_max_bytes.load(Relaxed);
                Answer::Over(
                    shard.execute_blocking(batch, *options, *deadline, &mut self.order, call_off, max_bytes).await,
                )
            }
            (Replica::At(leader), Some(node)) => {
                let left = deadline.map(|at| at.saturating_duration_since(clock::instant()));
                let remaining = remote_wait::Remaining { left, place: self.order };
                remote_wait::ask(node, target.id(), *leader, batch, *options, remaining, call_off).await
            }
            (Replica::At(_), None) => Answer::Failed(CANNOT_SERVE_TEXT.to_owned()),
        }
    }

    /// Recovers the outcome of a wait whose reply was lost. Returns `None` if nothing was popped.
    async fn recover(&self, target: &Target, after: LogIndex) -> Option<End> {
        let node = self.blocking.server.cluster.as_ref().filter(|_| !self.batch.is_read_only())?;
        match recover(node, target, (self.batch.attempt, after), RECOVERY_TIMEOUT).await {
            Fate::Executed { mut replies, .. } => replies
                .pop()
                .filter(|reply| !matches!(Replies::outcome_of(reply), CommandOutcome::Nothing))
                .map(End::Served),
            Fate::NotExecuted => None,
            Fate::Unknown => Some(End::Failed(errors::UNKNOWN.to_owned())),
        }
    }
}

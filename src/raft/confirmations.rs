//! Confirms a leader for a read by the voters' stored votes, without the raft core of any node.
//!
//! A follower *confirms* a leader by reporting the term in which its stored vote is for that leader. The leader asks
//! only as many followers as it needs, the nearest first. A follower that forwards a read, or asks for a read index,
//! includes its confirmation, and with up to three voters the leader then needs no message at all.
//!
//! This module can confirm, but never refuse. If a condition below does not hold, or a follower is late or does not
//! confirm, the core asks all followers instead (`reads`).
//!
//! # Safety
//! A read must see every write that was acknowledged or seen before the read began. So the leader L must have applied
//! all such writes of its own and earlier terms, and no later leader may have been elected by then. All of the
//! following is observed *after* the read began. A round therefore serves only the reads that were waiting at its
//! start, and each attempt to forward a read takes a new confirmation.
//!
//! 1. **L's state is complete.** L leads in this process, and has applied an entry of its term, and thus all earlier
//!    commits. It has also applied every commit that it has announced. Its votes alone would not show this: they
//!    survive a restart, and its commit index may not.
//! 2. **The next leader is elected by L's applied voters.** That leader has every committed entry, so it has L's
//!    applied membership, and none that an earlier leader left uncommitted. It has no newer one, because L has applied
//!    every membership that it has sent (`quorum`). Learners and removed voters do not count, and a joint configuration
//!    needs a majority of each side.
//! 3. **A quorum of these voters, including L, still has its vote for L.** The next leader's quorum shares a voter with
//!    it. That voter's vote never decreases, and is stored before any candidate can count it. So the next leader was
//!    not elected yet, and neither was any after it. The vote is read from the log, because the core publishes it only
//!    later. A leadership transfer is an election like any other.
//!
//! A vote can decrease only if it is lost. A replica whose votes may be lost stays closed until it has adopted a higher
//! one (`rebuild`, `restored`), and an adopted vote confirms nobody. Nor does a replica that is untrusted, has stopped,
//! contradicts its leader, or is behind the `screen`.
//!
//! Keys expire, so a read also has a time, which L takes before it is confirmed: a later leader could have extended a
//! TTL before any later time. A confirmation that arrives with a request is older than that time. So its sender checks
//! its vote again when the response arrives, and discards the response if the vote has changed. This also covers a
//! request that waits at L, and passes several barriers there.
//!
//! No step depends on a clock. L must hold its lease too, but only so that the core handles outages and transfers. A
//! confirmation is no promise, so it does not renew the lease.

use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;
use std::time::Duration;

use smallvec::SmallVec;
use tokio::time::Instant;

use super::group::Group;
use super::peers::Member;
use super::quorum::{Confirmation, Voters};
use super::screen::Screen;
use super::wire;
use crate::bus::{Answer, Body, Class, Incoming, PendingCall, Urgency, services};
use crate::level::Level;
use crate::ordered::ColdSort;
use crate::types::{LogIndex, NodeId};

/// A follower is late after this time, two round trips and `GRACE`.
const TIMEOUT_MIN: Duration = Duration::from_millis(5);
/// Starts when the timeout is noticed. If this thread was held up, the response may be unread, or the request unsent.
const GRACE: Duration = Duration::from_millis(1);
/// For how many timeouts a follower that has not confirmed is passed over. Bounds the share of time that it can waste.
const PAUSE_TIMEOUTS: u32 = 50;

/// The state of a leader that lacks only its followers' confirmations.
pub(super) struct Leading {
    term: u64,
    voters: Voters,
    /// The read index: the newest entry whose effects a client may have seen.
    pub(super) index: LogIndex,
}

impl Member {
    /// Checks the conditions that concern the leader itself.
    pub(super) fn leading(&self) -> Option<Leading> {
        if !Level::VOTE_CONFIRMATIONS.is_in_force() || !self.gate.admits_reads() {
            return None;
        }
        let leader_id = self.votes.vote()?.leader_id;
        let leads = leader_id.node_id == self.node.0 && self.gate.leads_in(leader_id.term);
        let applied = self.gate.applied_id().filter(|id| leads && id.leader_id == leader_id)?;
        let voters = self.gate.quorum.voters_at(applied)?;
        Some(Leading { term: leader_id.term, voters, index: self.gate.last_given()? })
    }

    /// Returns whether this leader and the sender of `confirmation`, if any, are a quorum.
    pub(super) fn is_confirmed(&self, leading: &Leading, confirmation: Option<Confirmation>) -> bool {
        let counts = |it: &Confirmation| it.term == leading.term && Screen::of(&self.bus).admits(it.node);
        let sender = confirmation.filter(counts).map_or(self.node, |it| it.node);
        leading.voters.is_quorum(&[self.node.0, sender.0]) || self.reads.skips_confirmation()
    }

    /// Asks the nearest followers that complete a quorum. Returns the read index if all of them confirm in time.
    pub(super) async fn ask_followers(&self) -> Option<LogIndex> {
        let Leading { term, voters, index } = self.leading()?;
        let (now, screen) = (Instant::now(), Screen::of(&self.bus));
        let is_paused = |node: &u64| self.reads.paused_until.lock().get(node).is_some_and(|until| now < *until);
        let candidates = voters.ids().filter(|node| !is_paused(node) && screen.admits(NodeId(*node)));
        let mut candidates: Vec<_> = candidates.map(|node| (self.gate.acknowledged.rank(node), node)).collect();
        candidates.cold_sort();
        let followers = voters.complete_quorum(self.node.0, candidates.into_iter().map(|(_, node)| node))?;
        // The workers serve both the reads and this class, so no other thread wakes on either node.
        let ask = |node: NodeId| {
            self.bus.start_call(
                &node.into(),
                Class::Forward,
                services::CONFIRM,
                self.id.0,
                Body::default(),
                Urgency::Now,
            )
        };
        let calls: SmallVec<[_; 2]> = followers.into_iter().map(|node| (node, ask(NodeId(node)))).collect();
        let timeout = TIMEOUT_MIN + 2 * self.gate.acknowledged.round_trip();
        let mut confirmed = Some(index);
        for (node, call) in calls {
            if self.confirmed_term(call.ok(), now + timeout).await != Some(term) {
                self.reads.paused_until.lock().insert(node, Instant::now() + PAUSE_TIMEOUTS * timeout);
                confirmed = None;
            }
        }
        confirmed
    }

    /// Waits for a follower's response, and returns the term that it confirms.
    async fn confirmed_term(&self, call: Option<PendingCall>, deadline: Instant) -> Option<u64> {
        let (mut call, timer) = (call?, &self.reads.timer);
        let answer = match timer.timeout_at(deadline, &mut call).await {
            Some(answer) => answer,
            None => timer.timeout_at(Instant::now() + GRACE, &mut call).await?,
        };
        wire::read_confirmation(&answer.ok()?).ok()
    }

    /// Returns this replica's confirmation of `leader`, if it can give one now.
    pub(super) fn confirmation(&self, leader: NodeId) -> Option<Confirmation> {
        let may_confirm = !self.votes.is_in_doubt()
            && !self.gate.stopped.load(Acquire)
            && !self.gate.contradicted.load(Acquire)
            && Screen::of(&self.bus).admits(leader);
        // Two leaders can share a term, so the vote must name the node too.
        let vote =
            self.votes.vote().filter(|vote| may_confirm && vote.committed && vote.leader_id.node_id == leader.0)?;
        Some(Confirmation { node: self.node, term: vote.leader_id.term })
    }

    pub(super) async fn confirm(self: Arc<Self>, incoming: Incoming) -> Answer {
        let confirmation = self.confirmation(incoming.node).ok_or("this replica cannot confirm the leader")?;
        Ok(wire::confirmation(confirmation.term).into())
    }

    /// See [`Group::confirming`].
    pub(super) async fn confirming<F: Future>(
        &self,
        leader: NodeId,
        request: impl FnOnce(Option<u64>) -> F,
    ) -> Option<F::Output> {
        let sent = Level::VOTE_CONFIRMATIONS.is_in_force().then(|| self.confirmation(leader)).flatten();
        let response = request(sent.map(|it| it.term)).await;
        (sent.is_none() || sent == self.confirmation(leader)).then_some(response)
    }
}

impl Group {
    /// Runs a read at `leader`. `request` gets the term that this replica confirms, if any, and sends it along for
    /// [`Group::read_index`]. Returns `None` if the confirmation no longer holds when the response arrives. The read
    /// must then be retried, so it must have no effect.
    pub(crate) async fn confirming<F: Future>(
        &self,
        leader: NodeId,
        request: impl FnOnce(Option<u64>) -> F,
    ) -> Option<F::Output> {
        match self.member() {
            Some(member) => member.confirming(leader, request).await,
            None => Some(request(None).await),
        }
    }
}

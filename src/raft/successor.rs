//! The interval between a leadership transfer and the successor's election.
//!
//! The successor must sync its log and its vote before it requests votes, so the other voters start no election during
//! that time.
//!
//! The old leader stops sending heartbeats, and normally learns the new term when its successor connects to it. If it
//! accepts no connections, it would remain in the leader role, so it also polls the successor.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use openraft::RaftMetrics;
use openraft::raft::TransferLeaderError;

use super::group::Group;
use super::peers::Member;
use super::types::{LeaderId, TypeConfig, Vote};
use super::wire;
use crate::bus::{Class, services};
use crate::types::NodeId;

/// The time limit for a leadership transfer, in maximum election timeouts.
pub(super) const TRANSFER_TIMEOUTS: u32 = 4;
/// How many minimum election timeouts a successor waits for its log to be synced. With the default timing, this is half
/// of the transfer's time limit; the other half is for syncing its vote.
const LOG_WAITS: usize = 4;

/// A guard that keeps a replica from standing for election.
struct Abstention<'a>(&'a Member);

impl<'a> Abstention<'a> {
    /// Returns `None` if the replica has already abstained for `term` or a later term, so that a leader that keeps
    /// retrying cannot block all elections.
    fn once(member: &'a Member, term: u64) -> Option<Self> {
        let mut is_first = false;
        member.change_candidacy(|timer| {
            is_first = term > timer.transferred_term;
            timer.transferred_term = timer.transferred_term.max(term);
            timer.transfers += usize::from(is_first);
        });
        is_first.then(|| Self(member))
    }
}

impl Drop for Abstention<'_> {
    fn drop(&mut self) {
        self.0.change_candidacy(|timer| timer.transfers -= 1);
    }
}

impl Group {
    /// Waits for `until`. Meanwhile, abstains from elections and polls `successor` for a leader above `term`.
    pub(super) async fn following_successor<T>(
        &self,
        successor: NodeId,
        term: u64,
        until: impl Future<Output = T>,
    ) -> T {
        let Some(member) = self.member() else { return until.await };
        let _abstention = Abstention::once(member, term);
        let interval = Duration::from_millis(self.timing().heartbeat_ms);
        tokio::select! {
            biased;
            output = until => output,
            never = member.follow_successor(successor, term, interval) => match never {},
        }
    }
}

impl Member {
    /// Starts an election at the leader's request, as soon as all of the leader's entries are on the local disk.
    pub(super) async fn succeed(&self, request: wire::Transfer) -> Result<(), String> {
        for _ in 0..LOG_WAITS {
            if let Some(why) = self.votes.refusal() {
                return Err(why.to_owned());
            }
            match self.raft.handle_transfer_leader(request.clone()).await.map_err(|error| error.to_string())? {
                Err(TransferLeaderError::LogNotFlushed { .. }) => {}
                outcome => return outcome.map_err(|error| error.to_string()),
            }
        }
        Err("this replica has not synced the leader's entries in time".to_owned())
    }

    /// Suspends the election timer until the leader with the vote `old` has a successor, or the transfer times out.
    /// This also applies to the successor, whose own timer would otherwise abort its first attempt.
    pub(super) async fn stand_by(self: Arc<Self>, old: Vote) {
        let Some(_abstention) = Abstention::once(&self, old.leader_id.term) else { return };
        let wait = self.raft.wait(Some(self.election_max() * TRANSFER_TIMEOUTS));
        let is_over =
            |now: &RaftMetrics<TypeConfig>| (now.vote.committed && now.vote != old) || now.running_state.is_err();
        drop(wait.metrics(is_over, "a successor leads").await);
    }

    /// Polls `successor` for its leader, and follows that leader if its term is above `term`.
    async fn follow_successor(&self, successor: NodeId, term: u64, interval: Duration) -> Infallible {
        loop {
            tokio::time::sleep(interval).await;
            let is_new_leader =
                |vote: &Vote| vote.committed && vote.leader_id.term > term && vote.leader_id.node_id != self.node.0;
            if let Some(vote) = self.vote_of(successor, interval).await.filter(is_new_leader) {
                // A committed vote belongs to an elected leader. Simulate that leader's first heartbeat.
                let heartbeat = wire::Append { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
                self.gate.note_leader(vote);
                drop(self.raft.append_entries(heartbeat).await);
            }
        }
    }

    async fn vote_of(&self, node: NodeId, timeout: Duration) -> Option<Vote> {
        // A pre-vote for term 0 changes nothing, and the response contains the voter's current vote.
        let vote = Vote { leader_id: LeaderId { term: 0, node_id: self.node.0 }, committed: false };
        let question = wire::vote(&wire::VoteCall::new(vote, None));
        let answer = self.bus.call(&node.into(), Class::Raft, services::PRE_BALLOT, self.id.0, question, timeout).await;
        Some(wire::read_ballot(&answer.ok()?).ok()?.answer.vote)
    }
}

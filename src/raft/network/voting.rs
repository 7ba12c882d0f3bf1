//! The candidate's side of vote and pre-vote requests.
//!
//! An election takes two syncs and a round trip, and the winner needs another sync before its first heartbeat. That can
//! exceed openraft's election timeout, so that each election would abort the previous one. A replica therefore backs
//! off its pre-votes exponentially after each election without a winner.

use std::time::Duration;

use openraft::errors::Unreachable;
use openraft::raft::{VoteRequest, VoteResponse};
use tokio::time::Instant;

use super::{Peer, RpcError, rpc_error};
use crate::bus::{BusError, services};
use crate::raft::peers::{DAMAGED, Member, Registry};
use crate::raft::tally::{Election, Tally, Word};
use crate::raft::types::{TypeConfig, Vote};
use crate::raft::wire;
use crate::types::NodeId;

/// The longest backoff, in maximum election timeouts.
const BACKOFF_MAX_TIMEOUTS: u32 = 8;

/// The bus service and the tally for one kind of request: votes or pre-votes.
pub(super) struct VoteKind {
    service: u8,
    tally: fn(&Member) -> &Tally,
}

pub(super) const VOTES: VoteKind = VoteKind { service: services::BALLOT, tally: |member| &member.tally };
pub(super) const PRE_VOTES: VoteKind = VoteKind { service: services::PRE_BALLOT, tally: |member| &member.pre_tally };

fn not_granted(why: impl ToString) -> RpcError {
    Unreachable::from_string(why).into()
}

/// Returns how long the replica on `own` waits after its last vote before it starts an election, in maximum election
/// timeouts. The wait doubles with each election that brings no leader. `log_term` is the term of the replica's last
/// entry.
///
/// A candidate learns the outcome before its voters do, so it waits half as long, and not at all after its first
/// attempt.
fn backoff_timeouts(own: NodeId, vote: Vote, log_term: u64) -> u32 {
    let elections = if vote.committed { 0 } else { vote.leader_id.term.saturating_sub(log_term) };
    match elections.saturating_sub(u64::from(vote.leader_id.node_id == own.0)) {
        0 => 0,
        count => 1 << (count - 1).min(BACKOFF_MAX_TIMEOUTS.ilog2().into()),
    }
}

impl Peer {
    /// Requests this peer's vote. A granted vote is returned only once the votes together satisfy `tally`. `patience`
    /// is the minimum time that the other voters get to respond before accepted data loss counts.
    pub(super) async fn stand(
        &self,
        asking: &VoteKind,
        request: &VoteRequest<TypeConfig>,
        patience: Duration,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let begun = Instant::now();
        let member = Registry::of(&self.bus).member(self.group);
        let member = member.ok_or_else(|| not_granted("the group is not open yet"))?;
        let voting = self.gate.quiescence.begin_vote(request.leadership_transfer_from);
        let _voting = voting.ok_or_else(|| not_granted("this voter has heard its leader"))?;
        let own = Word::Granted { standing: member.votes.standing(), accepts_loss: member.votes.accepts_loss() };
        let state = member.raft.with_raft_state(|state| {
            let voters = state.membership_state.effective().get_joint_config().clone();
            (voters, *state.vote_ref(), state.vote_last_modified())
        });
        let (voters, vote, voted_at) = state.await.map_err(not_granted)?;
        let backoff = backoff_timeouts(member.node, vote, request.last_log_id.map_or(0, |id| id.leader_id.term));
        if asking.service == services::PRE_BALLOT
            && voted_at.is_some_and(|at| openraft::Instant::elapsed(&at) < member.election_max() * backoff)
        {
            return Err(not_granted("the last election may still succeed"));
        }
        let election = Election { vote: request.vote, voters, own };
        let tally = (asking.tally)(&member);
        tally.ask(&election, self.node);
        // After this long, the election has been won or superseded by the next.
        let useless_after = 2 * BACKOFF_MAX_TIMEOUTS * member.election_max();
        let answered = tokio::time::timeout(useless_after, self.ask_for_vote(asking, request)).await;
        let answered = answered.unwrap_or(Err(BusError::Timeout));
        let word = match &answered {
            Ok(ballot) if ballot.answer.vote_granted => {
                Some(Word::Granted { standing: ballot.standing, accepts_loss: ballot.accepts_loss })
            }
            Ok(_) => Some(Word::Refused),
            Err(BusError::Refused(why)) if why == DAMAGED => Some(Word::Damaged),
            Err(BusError::Refused(_)) => Some(Word::Refused),
            Err(_) => None,
        };
        tally.note(&election, self.node, word);
        let answer = answered.map_err(|error| rpc_error(&error))?.answer;
        if !answer.vote_granted {
            return Ok(answer);
        }
        let is_there = |node| self.bus.is_connected(NodeId(node));
        if !tally.elects(&election, begun + patience, is_there).await {
            return Err(not_granted("not enough votes, because some voters may have lost entries"));
        }
        if asking.service == services::BALLOT && tally.may_lose(&election) {
            tracing::warn!(
                group = self.group,
                "voters have lost the end of their logs; electing the replica with the longest log: the last \
                 acknowledged writes may be missing"
            );
        }
        Ok(answer)
    }

    async fn ask_for_vote(
        &self,
        asking: &VoteKind,
        request: &VoteRequest<TypeConfig>,
    ) -> Result<wire::Ballot, BusError> {
        let answer = self.call(asking.service, wire::vote(request)).await?;
        wire::read_ballot(&answer).map_err(|error| BusError::Unreachable(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::LeaderId;

    #[test]
    fn the_back_off_doubles_with_each_election_that_brings_no_leader() {
        let after = |node_id, committed| {
            let vote = |term| Vote { leader_id: LeaderId { term, node_id }, committed };
            [7, 8, 9, 10, 11, 12, u64::MAX].map(|term| backoff_timeouts(NodeId(1), vote(term), 7))
        };
        assert_eq!(after(1, false), [0, 0, 1, 2, 4, 8, 8], "as the candidate");
        assert_eq!(after(2, false), [0, 1, 2, 4, 8, 8, 8], "as a voter");
        assert_eq!(after(2, true), [0; 7], "a leader has been heard");
    }
}

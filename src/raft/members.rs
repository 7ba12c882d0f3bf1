//! Group membership: initial voters, learners, voter changes and leadership transfer.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, InitializeError, RaftError};
use openraft::{ChangeMembers, Precondition};

use super::Role;
use super::clock::boottime_ns;
use super::copies::CopyProgress;
use super::group::Group;
use super::peers::{DAMAGED, Member, UNFIT};
use super::successor::TRANSFER_TIMEOUTS;
use super::types::{EntryPayload, LeaderId, Membership, PeerNode, TypeConfig, Vote};
use super::wire;
use crate::bus::{BusError, Class, services};
use crate::ordered::IntoTree;
use crate::runtime::spawn_on;
use crate::types::NodeId;

const CATCH_UP_INTERVAL: Duration = Duration::from_millis(20);
/// A learner counts as caught up if it lacks at most this many entries. It receives them during the voter change.
const CATCH_UP_ENTRIES: u64 = 64;
/// A member counts as unresponsive after this many maximum election timeouts without a response.
const UNRESPONSIVE_TIMEOUTS: u32 = 3;
const NO_BUS: &str = "the group is not connected to the cluster bus";

/// The committed members of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// The term of the leader that reported the membership.
    pub(crate) term: u64,
    /// In a joint configuration, only the new voters.
    pub(crate) voters: BTreeSet<NodeId>,
    pub(crate) learners: BTreeSet<NodeId>,
    /// The group is in a joint configuration, so the old voters still vote too.
    pub(crate) is_joint: bool,
}

impl Members {
    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.learners.contains(&node)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    #[error("this node does not lead the shard")]
    NotLeader { leader: Option<NodeId> },
    #[error("the group has members already")]
    Initialized,
    /// The previous change is not committed, or a new leader cannot confirm that yet.
    #[error("another membership change is in progress")]
    InProgress,
    #[error("node {0} leads the group and cannot be removed; transfer leadership first")]
    Leads(u64),
    /// The target of a leadership transfer cannot lead. The current leader has kept its lease.
    #[error("node {node:016x} cannot lead now: {reason}")]
    Unwilling {
        node: u64,
        /// The target's refusal, or the bus error.
        reason: String,
        /// The target reports that its state has diverged from the log ([`Group::set_unfit`]).
        is_unfit: bool,
        /// The target is reachable, and has not reported its replica as damaged.
        is_there: bool,
    },
    #[error("the change timed out, but is still in progress")]
    Timeout,
    /// The change had started when its entry was discarded, or when another change of the membership intervened.
    #[error("the outcome of the change is unknown")]
    Unknown,
    #[error("{0}")]
    Invalid(String),
    #[error("the shard has stopped")]
    Stopped,
}

fn write_error(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> MembershipError {
    use openraft::errors::ChangeMembershipError;
    match error {
        RaftError::Fatal(_) => MembershipError::Stopped,
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
            MembershipError::NotLeader { leader: forward.leader_id.map(NodeId) }
        }
        RaftError::APIError(ClientWriteError::ChangeMembershipError(
            ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
        )) => MembershipError::InProgress,
        RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => {
            MembershipError::Invalid(error.to_string())
        }
        RaftError::APIError(ClientWriteError::LogEntryDiscarded(_) | ClientWriteError::PreconditionFailed(_)) => {
            MembershipError::Unknown
        }
    }
}

fn invalid(error: impl Display) -> MembershipError {
    MembershipError::Invalid(error.to_string())
}

impl Group {
    pub(super) fn raft(&self) -> Result<&super::group::Core, MembershipError> {
        self.core.get().ok_or_else(|| invalid(NO_BUS))
    }

    /// Returns the committed membership, after a quorum has confirmed that this node is the leader. Fails with
    /// [`MembershipError::InProgress`] while the log has an uncommitted membership.
    pub async fn members(&self) -> Result<Members, MembershipError> {
        let super::Leadership { term, leader, .. } = *self.leadership().borrow();
        // Once this leader has committed an entry of its term, no change by an earlier leader can still take effect.
        let member = self.member().ok_or_else(|| invalid(NO_BUS))?;
        let confirmed = async { self.wait_applied(member.read_index_by_core().await?.index).await };
        confirmed.await.map_err(|_| MembershipError::NotLeader { leader })?;
        let committed = self.raft()?.with_raft_state(|state| {
            let (committed, effective) = (state.membership_state.committed(), state.membership_state.effective());
            (committed.log_id() == effective.log_id()).then(|| committed.membership().clone())
        });
        let membership = committed.await.map_err(|_| MembershipError::Stopped)?.ok_or(MembershipError::InProgress)?;
        let sides = membership.get_joint_config();
        let all = membership.nodes().map(|(node, _)| NodeId(*node));
        let (voters, learners) = all.partition(|node| sides.last().is_some_and(|side| side.contains(&node.0)));
        Ok(Members { term, voters, learners, is_joint: sides.len() > 1 })
    }

    /// Returns the members that have not responded to this leader recently.
    pub(crate) fn unheard(&self) -> BTreeSet<NodeId> {
        let since_ns =
            boottime_ns().saturating_sub((self.timing().election_max() * UNRESPONSIVE_TIMEOUTS).as_nanos() as u64);
        self.status().matched.into_keys().filter(|node| self.gate().acknowledged.by(node.0) < Some(since_ns)).into_set()
    }

    pub fn copies(&self) -> BTreeMap<NodeId, CopyProgress> {
        self.member().map(|member| member.copies.in_progress()).unwrap_or_default()
    }

    /// Whether a replica is receiving a snapshot or catching up after one. If so, the caller should trim again soon.
    pub(crate) fn sends_copies(&self) -> bool {
        self.member().is_some_and(|member| member.copies.any())
    }

    /// Returns whether the log is retained for a replica that is receiving a snapshot or catching up after one.
    pub(crate) fn holds_log(&self) -> bool {
        self.member().is_some_and(|member| member.copies.are_held())
    }

    /// Sets the initial voters of a new group, with their bus addresses. Call it on one of the voters, or on several
    /// with the same `members`. The membership is on disk when this returns.
    pub(crate) async fn initialize(&self, members: &BTreeMap<NodeId, String>) -> Result<(), MembershipError> {
        let members: BTreeMap<u64, PeerNode> =
            members.iter().map(|(node, address)| (node.0, PeerNode { bus_address: address.clone() })).into_map();
        match self.raft()?.initialize(members).await {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Err(MembershipError::Initialized),
            Err(RaftError::APIError(error)) => Err(invalid(error)),
            Err(RaftError::Fatal(_)) => Err(MembershipError::Stopped),
        }
    }

    /// Adds a learner, and waits up to `catch_up` until it has nearly all entries. For an existing member, only the
    /// address is updated. After [`MembershipError::Timeout`], the node is a member and continues to catch up.
    pub(crate) async fn add_learner(
        &self,
        node: NodeId,
        address: &str,
        catch_up: Duration,
    ) -> Result<(), MembershipError> {
        let is_member = {
            let metrics = self.raft()?.metrics();
            let now = metrics.borrow_watched();
            let known = now.membership_config.membership().get_node(&node.0);
            known.is_some_and(|known| known.bus_address == address)
        };
        if !is_member {
            let changes = [(node.0, PeerNode { bus_address: address.to_owned() })].into_map();
            let changes = ChangeMembers::SetNodes(changes);
            self.wake().await;
            self.raft()?.change_membership(changes, true).await.map_err(write_error)?;
        }
        tokio::time::timeout(catch_up, self.caught_up(node)).await.unwrap_or(Err(MembershipError::Timeout))
    }

    async fn caught_up(&self, node: NodeId) -> Result<(), MembershipError> {
        loop {
            let status = self.status();
            match status.state {
                Role::Leader => {}
                Role::Stopped => return Err(MembershipError::Stopped),
                Role::Follower | Role::Candidate | Role::Learner => {
                    return Err(MembershipError::NotLeader { leader: status.leader });
                }
            }
            let matched = status.matched.get(&node).copied().flatten();
            if matched.is_some_and(|matched| matched + CATCH_UP_ENTRIES >= status.last_log_index.unwrap_or(0)) {
                return Ok(());
            }
            tokio::time::sleep(CATCH_UP_INTERVAL).await;
        }
    }

    /// Makes `voters`, which must all be members, the group's voters, using joint consensus. Removed voters become
    /// learners if `retain` is true, and otherwise leave the group. A retry after an error completes a partial change.
    pub(crate) async fn change_voters(&self, voters: &BTreeSet<NodeId>, retain: bool) -> Result<(), MembershipError> {
        let own = self.raft()?.node_id();
        if !voters.contains(&NodeId(*own)) && self.status().state == Role::Leader {
            return Err(MembershipError::Leads(*own));
        }
        let voters: BTreeSet<u64> = voters.iter().map(|node| node.0).into_set();
        if !voters.iter().eq([own]) {
            self.gate().end_sole_voter_exemption();
        }
        self.wake().await;
        let current = self.raft()?.with_raft_state(|state| Arc::clone(state.membership_state.effective()));
        let current = current.await.map_err(|_| MembershipError::Stopped)?;
        let mut nodes: BTreeMap<u64, PeerNode> = current.nodes().map(|(id, node)| (*id, node.clone())).into_map();
        let (sides, mut steps) = (current.get_joint_config(), Vec::new());
        // openraft's `change_membership` skips the joint configuration if only one voter differs. Recovery and
        // migrations need that step: the new voters must not commit alone before a majority of the old has the change.
        if !sides.contains(&voters) {
            let both = sides.last().into_iter().chain([&voters]).cloned().collect();
            steps.push(Membership::new(both, nodes.clone()).map_err(invalid)?);
        }
        nodes.retain(|id, _| retain || voters.contains(id) || !sides.iter().any(|side| side.contains(id)));
        steps.push(Membership::new(vec![voters], nodes).map_err(invalid)?);
        let mut last_membership_log_id = *current.log_id();
        for step in steps {
            let unchanged = [Precondition::LastMembershipLogId { last_membership_log_id }];
            let appended = self.raft()?.append_membership(step, EntryPayload::Blank, unchanged).await;
            last_membership_log_id = Some(appended.map_err(write_error)?.log_id);
        }
        Ok(())
    }

    /// Removes a voter or a learner. A no-op if the node is not a member.
    pub async fn remove(&self, node: NodeId) -> Result<(), MembershipError> {
        let status = self.status();
        if status.voters.contains(&node) {
            let voters = status.voters.iter().copied().filter(|voter| *voter != node).into_set();
            return self.change_voters(&voters, false).await;
        }
        if status.learners.contains(&node) {
            let changes = ChangeMembers::RemoveNodes([node.0].into_set());
            self.wake().await;
            self.raft()?.change_membership(changes, true).await.map_err(write_error)?;
        }
        Ok(())
    }

    /// Checks that a voter can become the leader. The voter refuses if its group is not open, it has just restarted, it
    /// may lack entries, its state has diverged, or it cannot reach a majority.
    async fn ask_to_lead(&self, member: &Member, to: NodeId) -> Result<(), MembershipError> {
        // A pre-vote for term 0 changes nothing. Only an error response matters, not whether the vote is granted.
        let leader_id = LeaderId { term: 0, node_id: member.node.0 };
        let question = wire::vote(&wire::VoteCall::new(Vote { leader_id, committed: false }, None));
        let timeout = Duration::from_millis(self.timing().election_max_ms);
        let target = to.into();
        let asked = member.bus.call(&target, Class::Raft, services::PRE_VOTE, member.id.0, question, timeout);
        let unwilling = |error: BusError| MembershipError::Unwilling {
            node: to.0,
            reason: error.to_string(),
            is_unfit: matches!(&error, BusError::Refused(why) if why == UNFIT),
            is_there: match &error {
                BusError::Refused(why) => why != DAMAGED,
                _ => member.bus.is_connected(to),
            },
        };
        asked.await.map(|_answer| ()).map_err(unwilling)
    }

    /// Transfers leadership to another voter, if that voter reports that it can lead.
    ///
    /// The lease is given up first, for the rest of the term, and new proposals are rejected during the transfer. If
    /// the target then fails to take over, the voters hold a normal election. The call times out if there is no new
    /// leader after a few election timeouts.
    pub(crate) async fn transfer_leader(&self, to: NodeId) -> Result<(), MembershipError> {
        let mut leadership = self.leadership();
        let before = *leadership.borrow();
        if before.role != Role::Leader {
            return Err(MembershipError::NotLeader { leader: before.leader });
        }
        if to.0 == self.node.0 {
            return Ok(());
        }
        if !self.status().voters.contains(&to) {
            return Err(invalid(format!("node {} is not a voter of the group", to.0)));
        }
        if let Some(member) = self.member() {
            self.ask_to_lead(member, to).await?;
        }
        // The lease must end before any peer learns of the transfer.
        self.gate().give_up(before.term);
        self.raft()?.trigger().transfer_leader(to.0).await.map_err(|_| MembershipError::Stopped)?;
        let timeout = Duration::from_millis(self.timing().election_max_ms) * TRANSFER_TIMEOUTS;
        let done =
            |now: &super::Leadership| now.role == Role::Stopped || (now.term > before.term && now.leader.is_some());
        let changed = async { leadership.wait_for(done).await.map(|now| *now) };
        match tokio::time::timeout(timeout, self.following_successor(to, before.term, changed)).await {
            Ok(Ok(now)) if now.leader == Some(to) => Ok(()),
            Ok(Ok(now)) if now.role != Role::Stopped => Err(MembershipError::NotLeader { leader: now.leader }),
            Ok(Ok(_) | Err(_)) => Err(MembershipError::Stopped),
            Err(_) => Err(MembershipError::Timeout),
        }
    }

    /// Accepts the loss of acknowledged entries: for a limited time, the reachable voters may elect the one with the
    /// longest log. For operators, when voters have lost entries and the one that may have them is gone for good.
    pub(crate) fn trust_log(&self) {
        if let Some(member) = self.member() {
            member.votes.accept_loss();
            spawn_on(member.bus.runtime(), Member::trust_as_leader(Arc::downgrade(member), Arc::clone(&member.gate)));
        }
    }
}

//! Who belongs to a group: its first voters, learners, changes of voters, and handing leadership over.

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

/// How often the progress of a learner is looked at.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(20);
/// Entries that a learner may lack and count as caught up: it gets them while the voters are changed.
const CATCH_UP_ENTRIES: u64 = 64;
/// Longest election timeouts after which a silent member is unheard.
const UNHEARD_TIMEOUTS: u32 = 3;

/// The committed members of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// The term of the leader that tells them.
    pub term: u64,
    /// The voters. During a joint change, the new ones.
    pub voters: BTreeSet<NodeId>,
    /// All other members.
    pub learners: BTreeSet<NodeId>,
    /// A joint change is unfinished: the old voters still vote too.
    pub is_joint: bool,
}

impl Members {
    /// Whether a node is a voter or a learner.
    pub fn contains(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.learners.contains(&node)
    }
}

/// Why the members of a group were not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// Only the leader changes members.
    #[error("this node does not lead the shard")]
    NotLeader {
        /// Who does, if known.
        leader: Option<NodeId>,
    },
    /// The group has members already.
    #[error("the group has members already")]
    Initialized,
    /// The change before this one is not finished, or a new leader cannot know that yet.
    #[error("another membership change is in progress")]
    InProgress,
    /// This leader is not among the new voters: hand leadership over first.
    #[error("node {0} leads the group and cannot be removed; transfer leadership first")]
    Leads(u64),
    /// The node that was to lead cannot: nothing was given up.
    #[error("node {node:016x} cannot lead now: {reason}")]
    Unwilling {
        /// Who was asked.
        node: u64,
        /// What it says, or why it says nothing.
        reason: String,
        /// It says that its state is not what the log leads to ([`Group::set_unfit`]).
        is_unfit: bool,
        /// It is there, and has the group open.
        is_there: bool,
    },
    /// It takes longer than was allowed for. It goes on.
    #[error("the change timed out, but is still in progress")]
    Timeout,
    /// The change was begun, and this node lost leadership or stopped meanwhile.
    #[error("the outcome of the change is unknown")]
    Unknown,
    /// The change makes no sense; openraft's words.
    #[error("{0}")]
    Invalid(String),
    /// The group has ended.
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
        self.core.get().ok_or_else(|| invalid("the group is not connected to the cluster bus"))
    }

    /// The members, after a majority has confirmed that this node leads.
    ///
    /// # Errors
    /// [`MembershipError::InProgress`] while the log has a membership that is not committed.
    pub async fn members(&self) -> Result<Members, MembershipError> {
        let super::Leadership { term, leader, .. } = *self.leadership().borrow();
        // Once it has committed in its term, no change that an earlier leader began can still take effect.
        let confirmed = async { self.wait_applied(self.read_index().await?).await };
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

    /// The members that have not answered this leader lately.
    pub fn unheard(&self) -> BTreeSet<NodeId> {
        let since_ns =
            boottime_ns().saturating_sub((self.timing().election_max() * UNHEARD_TIMEOUTS).as_nanos() as u64);
        self.status().matched.into_keys().filter(|node| self.gate().acknowledged.by(node.0) < Some(since_ns)).into_set()
    }

    /// The snapshots that this node is sending, by receiver.
    pub fn copies(&self) -> BTreeMap<NodeId, CopyProgress> {
        self.member().map(|member| member.copies.under_way()).unwrap_or_default()
    }

    /// Whether a replica is sent a copy or catches up after one, so that the log is to be trimmed again soon.
    pub fn sends_copies(&self) -> bool {
        self.member().is_some_and(|member| member.copies.any())
    }

    /// Whether the log is held for such a replica.
    pub fn holds_log(&self) -> bool {
        self.member().is_some_and(|member| member.copies.are_held())
    }

    /// Makes the first members of a new group: voters, with the addresses of their buses. Must be called on one
    /// of them, or on several with the same members. When it returns, they are on disk.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub async fn initialize(&self, members: &BTreeMap<NodeId, String>) -> Result<(), MembershipError> {
        let members: BTreeMap<u64, PeerNode> =
            members.iter().map(|(node, address)| (node.0, PeerNode { bus_address: address.clone() })).into_map();
        match self.raft()?.initialize(members).await {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Err(MembershipError::Initialized),
            Err(RaftError::APIError(error)) => Err(invalid(error)),
            Err(RaftError::Fatal(_)) => Err(MembershipError::Stopped),
        }
    }

    /// Adds a replica without a vote, and waits until it has nearly everything, at most for `catch_up`. To add
    /// one that is there is no error, and changes nothing but its address.
    ///
    /// # Errors
    /// See [`MembershipError`]; after [`MembershipError::Timeout`] it is a learner and goes on catching up.
    pub async fn add_learner(&self, node: NodeId, address: &str, catch_up: Duration) -> Result<(), MembershipError> {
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

    /// Makes these nodes, all of them members, the voters, in two steps (joint consensus). Voters that are left
    /// out become learners, or leave with `retain` false. Called again after an error, it completes what was
    /// begun.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub async fn change_voters(&self, voters: &BTreeSet<NodeId>, retain: bool) -> Result<(), MembershipError> {
        let own = self.raft()?.node_id();
        if !voters.contains(&NodeId(*own)) && self.status().state == Role::Leader {
            return Err(MembershipError::Leads(*own));
        }
        let voters: BTreeSet<u64> = voters.iter().map(|node| node.0).into_set();
        if !voters.iter().eq([own]) {
            self.gate().give_up_being_alone();
        }
        self.wake().await;
        let current = self.raft()?.with_raft_state(|state| Arc::clone(state.membership_state.effective()));
        let current = current.await.map_err(|_| MembershipError::Stopped)?;
        let mut nodes: BTreeMap<u64, PeerNode> = current.nodes().map(|(id, node)| (*id, node.clone())).into_map();
        let (sides, mut steps) = (current.get_joint_config(), Vec::new());
        // openraft's `change_membership` omits this step if only one voter differs. Recovery and migrations rely on it: no
        // entry is committed by the new voters alone before a majority of the old ones has stored the change.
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

    /// Removes a replica, voter or learner. To remove one that is not there is no error.
    ///
    /// # Errors
    /// See [`MembershipError`].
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

    /// Asks a voter whether it could lead. One whose group is not open, that keeps quiet after its start, or that may
    /// lack entries refuses any question about votes.
    async fn ask_to_lead(&self, member: &Member, to: NodeId) -> Result<(), MembershipError> {
        // The smallest vote there is: whether it would be granted does not matter, and it changes nothing.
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

    /// Hands leadership to another voter, if that says that it can lead. The lease is given up first, and for the rest
    /// of the term; new proposals are refused meanwhile. If the other does not take over all the same, the voters elect
    /// somebody, as after a failure.
    ///
    /// # Errors
    /// [`MembershipError::Unwilling`] when the other cannot lead; [`MembershipError::Timeout`] when nobody else leads after a few election timeouts; see
    /// [`MembershipError`].
    pub async fn transfer_leader(&self, to: NodeId) -> Result<(), MembershipError> {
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
        // Before anybody hears of it.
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

    /// Accepts that acknowledged entries are lost: for a while the voters that are there elect the one with the longest log. For an
    /// operator, when voters have lost entries and another one, which may have them, never comes back.
    pub fn trust_log(&self) {
        if let Some(member) = self.member() {
            member.votes.accept_loss();
            spawn_on(member.bus.runtime(), Member::trust_as_leader(Arc::downgrade(member), Arc::clone(&member.gate)));
        }
    }
}

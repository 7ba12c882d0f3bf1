//! The receiving side of raft's messages: bus handlers, and the registry of this node's groups.

mod heartbeats;

use std::collections::{BTreeSet, HashMap};
use std::fmt::Display;
use std::future::Future;
use std::path::PathBuf;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::{Arc, Weak};

use openraft::Raft;
use parking_lot::{Mutex, RwLock};

use super::copies::Copies;
use super::election_timer::ElectionTimer;
use super::lease::Gate;
use super::quorum::Confirmation;
use super::reads::ReadIndex;
use super::receive::Receiver;
use super::screen::{NOT_ADMITTED, Screen};
use super::state_machine::Adapter;
use super::tally::Tally;
use super::types::{LeaderId, TypeConfig, Vote};
use super::votes::{Progress, Votes};
use super::wire;
use crate::bus::{Answer, Bus, Class, Handler, Incoming, Urgency, services};
use crate::ordered::VecMap;
use crate::runtime::spawn_on;
use crate::types::{NodeId, ShardId};

/// The error response for a damaged local replica. Released versions match this text, so it must not change.
pub(super) const DAMAGED: &str = "this node's replica of the group is damaged";
/// The error response of an [unfit](super::Group::set_unfit) replica. Released versions match this text too.
pub(super) const UNFIT: &str = "this replica's state is not what the log leads to";

/// The state of one replica that the bus's handlers and the group's tasks share.
pub(crate) struct Member {
    pub(super) id: ShardId,
    pub(super) node: NodeId,
    pub(super) dir: PathBuf,
    pub(super) bus: Arc<Bus>,
    pub(super) raft: Raft<TypeConfig, Adapter>,
    pub(super) gate: Arc<Gate>,
    pub(super) votes: Votes,
    pub(super) election_timer: Mutex<ElectionTimer>,
    /// The responses to this node's vote requests. `pre_tally` holds the responses to its pre-vote requests.
    pub(super) tally: Tally,
    pub(super) pre_tally: Tally,
    pub(super) reads: ReadIndex,
    pub(super) receiver: Arc<tokio::sync::Mutex<Receiver>>,
    /// The replicas for which the log is retained because they were sent a snapshot.
    pub(super) copies: Arc<Copies>,
}

impl Member {
    /// Marks the log as trusted once this node is the leader, holds the lease and has applied an entry of its term.
    /// From then on, it has every committed entry.
    pub(super) async fn trust_as_leader(member: Weak<Self>, gate: Arc<Gate>) {
        loop {
            let changed = gate.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            let Some(member) = member.upgrade().filter(|member| member.votes.is_in_doubt()) else { return };
            if gate.is_open() {
                if let Err(error) = member.trust() {
                    tracing::error!(group = member.id.0, %error, "cannot clear this voter's 'may lack entries' marker");
                }
                return;
            }
            drop(member);
            if gate.stopped.load(Acquire) {
                return;
            }
            changed.await;
        }
    }

    pub(super) fn trust(&self) -> std::io::Result<()> {
        self.votes.trust()?;
        self.allow_elections();
        Ok(())
    }

    /// Returns whether this replica has applied an entry that differs from the leader's entry at the same index.
    ///
    /// Raft rules this out, unless an operator has accepted data loss: a leader may then be elected that lacks applied
    /// entries. openraft does not compare entries below the commit index, so it would not notice.
    async fn contradicts(&self, request: &wire::Append) -> bool {
        let Some(applied) = self.gate.last_applied() else { return false };
        let ids = request.prev_log_id.into_iter().chain(request.entries.iter().map(|entry| entry.log_id));
        // If this entry matches, all earlier entries match too.
        let Some(theirs) = ids.take_while(|id| id.index <= applied.0).last() else { return false };
        if self.gate.applied_id() == Some(theirs) {
            return false;
        }
        // A deposed leader may legitimately have different entries.
        if self.votes.vote().is_some_and(|vote| request.vote.leader_id < vote.leader_id) {
            return false;
        }
        let is_other = self.raft.with_raft_state(move |state| match state.log_ids.get(theirs.index) {
            Some(ours) => ours != theirs,
            // The entry was purged. Leader IDs never decrease along a log, so if the sender's entry has a later leader
            // than our last purged entry, the logs also differ at that purged entry.
            None => state
                .log_ids
                .purged()
                .is_some_and(|purged| theirs.index < purged.index && theirs.leader_id > purged.leader_id),
        });
        matches!(is_other.await, Ok(true))
    }

    async fn append(self: Arc<Self>, incoming: Incoming) -> Answer {
        let request = wire::read_append(&incoming.payload).map_err(text)?;
        if self.contradicts(&request).await {
            self.gate.contradicted.store(true, Release);
            return Err(
                "this replica has applied entries that its leader does not have, and must be rebuilt".to_owned()
            );
        }
        self.note_entries(&request.entries);
        self.gate.note_leader(request.vote);
        let progress = self.votes.is_in_doubt().then(|| Progress::of(&request));
        let answer = self.raft.append_entries(request).await.map_err(text)?;
        if progress.is_some_and(|progress| progress.is_complete(&answer)) {
            match self.trust() {
                Ok(()) => tracing::info!(group = self.id.0, "this voter has caught up with its leader"),
                Err(error) => {
                    tracing::error!(group = self.id.0, %error, "cannot clear this voter's 'may lack entries' marker")
                }
            }
        }
        Ok(wire::append_answer(&answer).into())
    }

    async fn decide(&self, request: wire::VoteCall) -> Result<wire::VoteAnswer, String> {
        let Some(_voting) = self.gate.quiescence.begin_vote(request.leadership_transfer_from) else {
            return self.refuse(request).await;
        };
        let answer = self.raft.vote(request).await.map_err(text)?;
        if answer.vote_granted {
            // The candidate may win as soon as it gets this response, and `watch_leadership` may run too late.
            self.gate.give_up_current_lease();
        }
        Ok(answer)
    }

    async fn pre_decide(&self, request: wire::VoteCall) -> Result<wire::VoteAnswer, String> {
        if self.gate.quiescence.begin_vote(None).is_none() {
            return self.refuse(request).await;
        }
        self.raft.pre_vote(request).await.map_err(text)
    }

    /// Rejects a vote request as openraft does while a leader's lease is valid. The pre-vote changes nothing; it only
    /// fetches the current vote and the last log ID.
    async fn refuse(&self, request: wire::VoteCall) -> Result<wire::VoteAnswer, String> {
        let answer = self.raft.pre_vote(request).await.map_err(text)?;
        Ok(wire::VoteAnswer::new(answer.vote, answer.last_log_id, false))
    }

    /// Handles a vote request. The response also says whether this voter may have lost entries.
    async fn ballot(self: Arc<Self>, incoming: Incoming) -> Answer {
        let request = wire::read_vote(&incoming.payload, self.votes.vote()).map_err(text)?;
        let ballot = self.begin_ballot()?;
        let answer = self.decide(request).await?;
        Ok(wire::ballot(&ballot(answer)).into())
    }

    async fn pre_ballot(self: Arc<Self>, incoming: Incoming) -> Answer {
        let request = wire::read_vote(&incoming.payload, self.votes.vote()).map_err(text)?;
        let ballot = self.begin_ballot()?;
        let answer = self.pre_decide(request).await?;
        Ok(wire::ballot(&ballot(answer)).into())
    }

    /// Records, before the vote, whether this voter may have lost entries (`Standing`). A stale value is safe, because
    /// a running voter can only become more trusted. Fails during the quiet period after a restart.
    fn begin_ballot(&self) -> Result<impl FnOnce(wire::VoteAnswer) -> wire::Ballot + use<>, String> {
        if let Some(why) = self.votes.silence() {
            return Err(why.to_owned());
        }
        let (standing, accepts_loss) = (self.votes.standing(), self.votes.accepts_loss());
        Ok(move |answer| wire::Ballot { standing, accepts_loss, answer })
    }

    /// Answers `ask_to_lead`, which is sent as a pre-vote for term 0. Only a refusal matters to the caller.
    async fn confirm_can_lead(self: Arc<Self>, incoming: Incoming) -> Answer {
        let request = wire::read_vote(&incoming.payload, self.votes.vote()).map_err(text)?;
        if let Some(why) = self.votes.refusal() {
            return Err(why.to_owned());
        }
        if self.gate.unfit.load(Acquire) {
            return Err(UNFIT.to_owned());
        }
        self.check_majority_reachable().await?;
        let answer = self.pre_decide(request).await?;
        Ok(wire::vote_answer(&answer).into())
    }

    /// Fails unless this node can connect to a majority. Without one it may follow a leader, but cannot be elected.
    async fn check_majority_reachable(&self) -> Result<(), String> {
        let voters = self.raft.with_raft_state(|state| state.membership_state.effective().get_joint_config().clone());
        let is_reached = |voter: &&u64| **voter == self.node.0 || !self.bus.is_out_of_reach(NodeId(**voter));
        let has_majority = |side: &BTreeSet<u64>| side.iter().filter(is_reached).count() * 2 > side.len();
        let voters = voters.await.map_err(text)?;
        if voters.iter().all(has_majority) {
            return Ok(());
        }
        voters.iter().flatten().filter(|voter| !is_reached(voter)).for_each(|voter| self.dial(NodeId(*voter)));
        Err("this node has no connection to a majority".to_owned())
    }

    /// Makes the bus reconnect to `node`. The bus dials only for a call.
    fn dial(&self, node: NodeId) {
        let vote = Vote { leader_id: LeaderId { term: 0, node_id: self.node.0 }, committed: false };
        let question = wire::vote(&wire::VoteCall::new(vote, None)).into();
        // The request has no effect, and its response is ignored.
        drop(self.bus.start_call(&node.into(), Class::Raft, services::PRE_BALLOT, self.id.0, question, Urgency::Now));
    }

    async fn transfer_leader(self: Arc<Self>, incoming: Incoming) -> Answer {
        let request = wire::read_transfer(&incoming.payload).map_err(text)?;
        spawn_on(self.bus.runtime(), Arc::clone(&self).stand_by(*request.from_leader()));
        // Only the successor passes the request to openraft. On other voters, openraft would shorten the election
        // timeout, and they would compete with the successor.
        if *request.to_node_id() == self.node.0 {
            self.succeed(request).await?;
        }
        Ok(Default::default())
    }

    async fn read_index(self: Arc<Self>, incoming: Incoming) -> Answer {
        let (wants_time, term) = wire::read_read_index_request(&incoming.payload).map_err(text)?;
        let confirmation = term.map(|term| Confirmation { node: incoming.node, term });
        let point = self.leader_read_point(confirmation).await.map_err(text)?;
        self.gate.notices.note(incoming.node, point.index);
        Ok(wire::read_index(point.index.0, point.time_ms.filter(|_| wants_time)).into())
    }
}

fn text(error: impl Display) -> String {
    error.to_string()
}

#[derive(Default)]
pub(crate) struct Registry {
    /// Weak references, so that the registry does not keep a dropped group alive.
    members: RwLock<HashMap<u32, Weak<Member>>>,
    /// The groups that `note_damage` has recorded as too damaged to open.
    damaged: Mutex<BTreeSet<u32>>,
    screen: Screen,
    windows: Mutex<VecMap<NodeId, Arc<AtomicUsize>>>,
}

impl Screen {
    pub(crate) fn of(bus: &Bus) -> Self {
        Registry::of(bus).screen.clone()
    }
}

/// Records whether the local replica of a group is too damaged to open. Candidates are informed, because a damaged
/// replica does not block an election once an operator has accepted data loss. Opening the group clears the flag.
pub(crate) fn note_damage(bus: &Bus, group: ShardId, is_damaged: bool) {
    let registry = Registry::of(bus);
    let mut damaged = registry.damaged.lock();
    if is_damaged {
        damaged.insert(group.0);
    } else {
        damaged.remove(&group.0);
    }
}

impl Registry {
    /// Returns the node's registry. The first call registers raft's services on the bus.
    pub(super) fn of(bus: &Bus) -> Arc<Self> {
        let attached = bus.attachment.get_or_init(|| {
            let registry = Arc::new(Self::default());
            bus.serve(services::APPEND, registry.handler(Member::append));
            bus.serve_batched(services::HEARTBEAT, registry.handler(Member::append));
            bus.serve(services::BALLOT, registry.handler(Member::ballot));
            bus.serve(services::PRE_BALLOT, registry.handler(Member::pre_ballot));
            bus.serve(services::PRE_VOTE, registry.handler(Member::confirm_can_lead));
            bus.serve(services::TRANSFER_LEADER, registry.handler(Member::transfer_leader));
            bus.serve(services::SNAPSHOT, registry.handler(Member::receive_snapshot));
            bus.serve(services::READ_INDEX, registry.handler(Member::read_index));
            bus.serve(services::CONFIRM, registry.handler(Member::confirm));
            bus.serve(services::COALESCED_HEARTBEAT, registry.coalesced_handler());
            spawn_on(bus.runtime(), heartbeats::send_forever(Arc::downgrade(&registry)));
            registry
        });
        Arc::clone(attached).downcast().expect("nothing else is attached")
    }

    fn handler<F>(self: &Arc<Self>, method: fn(Arc<Member>, Incoming) -> F) -> Handler
    where
        F: Future<Output = Answer> + Send + 'static,
    {
        let (registry, screen) = (Arc::downgrade(self), self.screen.clone());
        Arc::new(move |incoming| {
            if !screen.admits(incoming.node) {
                return Box::pin(std::future::ready(Err(NOT_ADMITTED.to_owned())));
            }
            let member = registry.upgrade().and_then(|registry| registry.member(incoming.group));
            match member {
                Some(member) => Box::pin(method(member, incoming)),
                None => {
                    let is_damaged = registry.upgrade().is_some_and(|it| it.damaged.lock().contains(&incoming.group));
                    let why =
                        if is_damaged { DAMAGED.to_owned() } else { format!("group {} is not here", incoming.group) };
                    Box::pin(std::future::ready(Err(why)))
                }
            }
        })
    }

    fn coalesced_handler(self: &Arc<Self>) -> Handler {
        let registry = Arc::downgrade(self);
        Arc::new(move |incoming| {
            let answer = match registry.upgrade().filter(|registry| registry.screen.admits(incoming.node)) {
                Some(registry) => heartbeats::answer(&registry, &incoming),
                None => Err(NOT_ADMITTED.to_owned()),
            };
            Box::pin(std::future::ready(answer))
        })
    }

    /// Returns the counter of append request bytes in flight to `node`.
    pub(super) fn window(&self, node: NodeId) -> Arc<AtomicUsize> {
        Arc::clone(self.windows.lock().entry(node).or_default())
    }

    pub(super) fn members(&self) -> Vec<Arc<Member>> {
        self.members.read().values().filter_map(Weak::upgrade).collect()
    }

    pub(super) fn member(&self, group: u32) -> Option<Arc<Member>> {
        self.members.read().get(&group).and_then(Weak::upgrade)
    }

    /// Registers a group, replacing any earlier group with the same ID.
    pub(super) fn add(&self, member: &Arc<Member>) {
        self.members.write().insert(member.id.0, Arc::downgrade(member));
        self.damaged.lock().remove(&member.id.0);
    }

    pub(super) fn remove(&self, member: &Arc<Member>) {
        let mut members = self.members.write();
        if members.get(&member.id.0).is_some_and(|other| other.as_ptr() == Arc::as_ptr(member)) {
            members.remove(&member.id.0);
        }
    }
}

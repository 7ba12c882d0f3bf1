//! Reads that do not rest on the lease: an index that has to be applied first.
//!
//! A leader asks a quorum whether it still leads and returns its commit index: who has applied that sees
//! everything that was acknowledged before the question. A follower asks the leader, which answers immediately while
//! its lease lasts, with the last entry that its machine was given. Either way one round serves everybody who asked before
//! it began, and only one is in flight at a time. The heartbeats of such a round are not held back for others.
//!
//! What a state shows may depend on the time: keys expire. So the leader's answer says what time it is for its state, and those
//! who asked for it read with that, whatever the follower's clock says.

use std::future::Future;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::ReadPolicy;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::peers::Member;
use super::{Group, wire};
use crate::bus::{BusError, Class, Target, services};
use crate::runtime::spawn_on;
use crate::types::{LogIndex, NodeId};

/// How long a follower waits for the leader's answer, and a leader for a quorum's.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a read cannot be linearizable now. Nothing was read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// This node does not lead.
    #[error("this node does not lead the shard")]
    NotLeader {
        /// Who does, if known.
        leader: Option<NodeId>,
    },
    /// Too few voters answered in time.
    #[error("a majority of the shard's replicas cannot be reached")]
    NoQuorum,
    /// The leader gave no answer.
    #[error("cannot query the shard's leader: {0}")]
    Leader(BusError),
    /// The group has ended.
    #[error("the shard has stopped")]
    Stopped,
}

/// What has to be applied before a read is linearizable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadPoint {
    /// The last entry that has to be.
    pub index: LogIndex,
    /// What time it is for the read, in ms, if the leader tells: no entry behind that one has an earlier time.
    pub time_ms: Option<i64>,
}

impl From<LogIndex> for ReadPoint {
    fn from(index: LogIndex) -> Self {
        Self { index, time_ms: None }
    }
}

type Outcome = Result<ReadPoint, ReadError>;

/// Who waits for the next round, of one kind of question.
#[derive(Default)]
struct Rounds(Mutex<Waiting>);

#[derive(Default)]
struct Waiting {
    next: Vec<oneshot::Sender<Outcome>>,
    is_running: bool,
}

impl Rounds {
    /// Joins the next round, and starts it if none is running.
    async fn join<F>(&self, member: &Arc<Member>, rounds: fn(&Member) -> &Rounds, ask: fn(Arc<Member>) -> F) -> Outcome
    where
        F: Future<Output = Outcome> + Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        let is_first = {
            let mut waiting = self.0.lock();
            waiting.next.push(sender);
            !std::mem::replace(&mut waiting.is_running, true)
        };
        if is_first {
            let member = Arc::clone(member);
            // A separate task, because the first caller may be cancelled.
            let runtime = member.bus.runtime().clone();
            spawn_on(&runtime, async move {
                loop {
                    let asking = {
                        let mut waiting = rounds(&member).0.lock();
                        if waiting.next.is_empty() {
                            waiting.is_running = false;
                            return;
                        }
                        std::mem::take(&mut waiting.next)
                    };
                    let outcome = ask(Arc::clone(&member)).await;
                    for sender in asking {
                        drop(sender.send(outcome.clone()));
                    }
                }
            });
        }
        receiver.await.unwrap_or(Err(ReadError::Stopped))
    }
}

/// The rounds of one replica.
#[derive(Default)]
pub(super) struct ReadIndex {
    own: Rounds,
    remote: Rounds,
    /// Quorum checks in flight. While there are any, the network sends heartbeats immediately.
    pub(super) urgent: Arc<AtomicUsize>,
    /// Tells the time of the state here, in ms.
    pub(super) time: OnceLock<StateTime>,
}

/// Tells the time of a state, in ms.
pub(super) type StateTime = Box<dyn Fn() -> i64 + Send + Sync>;

impl ReadIndex {
    /// `urgent` is shared with the group's connections.
    pub(super) fn new(urgent: Arc<AtomicUsize>) -> Self {
        Self { urgent, ..Self::default() }
    }

    /// As the leader.
    pub(super) async fn of_leader(&self, member: &Arc<Member>) -> Outcome {
        self.own.join(member, |member| &member.reads.own, ask_quorum).await
    }

    async fn of_any(&self, member: &Arc<Member>) -> Outcome {
        self.remote.join(member, |member| &member.reads.remote, ask_leader).await
    }
}

async fn ask_quorum(member: Arc<Member>) -> Outcome {
    member.reads.urgent.fetch_add(1, Relaxed);
    let asked = tokio::time::timeout(ROUND_TIMEOUT, confirmed_by_quorum(&member)).await;
    member.reads.urgent.fetch_sub(1, Relaxed);
    // Waiters for the next round must not wait on a round that gets no response.
    asked.unwrap_or(Err(ReadError::NoQuorum))
}

/// Asks openraft for the index, which it gives when a quorum has answered a request that was sent after the question.
async fn confirmed_by_quorum(member: &Member) -> Outcome {
    if member.gate.leader_term.load(SeqCst) != 0 {
        member.gate.hold_reads_after_outage();
        member.gate.proposals.wait_settled().await;
    }
    match member.raft.get_read_linearizer(ReadPolicy::ReadIndex).await {
        Ok(linearizer) => Ok(LogIndex(linearizer.read_log_id().log_id().index).into()),
        Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
            Err(ReadError::NotLeader { leader: forward.leader_id.map(NodeId) })
        }
        Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => Err(ReadError::NoQuorum),
        Err(RaftError::Fatal(_)) => Err(ReadError::Stopped),
    }
}

async fn ask_leader(member: Arc<Member>) -> Outcome {
    let leader = member.raft.server_metrics().borrow_watched().current_leader.map(NodeId);
    let Some(leader) = leader else { return Err(ReadError::NotLeader { leader: None }) };
    if leader == member.node {
        return member.leader_read_point().await;
    }
    let target = Target::Node(leader);
    // That there is something asks for the time.
    let payload = bytes::Bytes::from_static(&[1]);
    let asked = member.bus.call(&target, Class::Raft, services::READ_INDEX, member.id.0, payload, ROUND_TIMEOUT);
    let answer = asked.await.map_err(ReadError::Leader)?;
    let answer = wire::read_read_index(&answer);
    let (index, time_ms) = answer.map_err(|error| ReadError::Leader(BusError::Refused(error.to_string())))?;
    Ok(ReadPoint { index: LogIndex(index), time_ms })
}

impl Member {
    /// The lease tells, or a quorum. The time is read first: entries behind the index may have any time from then on.
    pub(super) async fn leader_read_point(self: &Arc<Self>) -> Outcome {
        let time_ms = self.reads.time.get().map(|time| time());
        Ok(ReadPoint { time_ms, ..self.leader_read_index().await? })
    }

    async fn leader_read_index(self: &Arc<Self>) -> Outcome {
        if self.gate.admits_reads() {
            // Everything that was acknowledged was given to the machine first, which answers clients before the entry counts
            // as applied.
            return Ok(self.gate.last_given().unwrap_or_default().into());
        }
        self.reads.of_leader(self).await
    }
}

impl Group {
    /// Confirms with a quorum, now, that this node leads, and returns the index that has to be applied before
    /// a read is linearizable ([`Group::wait_applied`]). Calls at the same time share a round.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn read_index(&self) -> Result<LogIndex, ReadError> {
        match self.member() {
            Some(member) => Ok(member.reads.of_leader(member).await?.index),
            // The only voter there can be: what it has applied is all there is.
            None if self.read_gate() => Ok(self.applied().unwrap_or_default()),
            None => Err(ReadError::NotLeader { leader: None }),
        }
    }

    /// Asks the current leader for its read index, and waits until this node has applied it: a read of
    /// this node's state is linearizable then. Calls at the same time share a question.
    ///
    /// # Errors
    /// See [`ReadError`]; among others when no leader is known.
    pub async fn follower_read_index(&self) -> Result<ReadPoint, ReadError> {
        let point = match self.member() {
            // What is applied here beyond the leader's log would count for what the leader names.
            Some(_) if self.gate().stopped.load(SeqCst) || self.gate().contradicted.load(SeqCst) => {
                return Err(ReadError::Stopped);
            }
            Some(member) => member.reads.of_any(member).await?,
            None => self.read_index().await?.into(),
        };
        self.wait_applied(point.index).await?;
        Ok(point)
    }

    /// Lets followers hear of a commit up to [`COMMIT_NOTICE_DELAY`](crate::limits::COMMIT_NOTICE_DELAY) later, which saves messages under load.
    pub fn delay_commit_notices(&self) {
        self.gate().notices.may_delay.store(true, Relaxed);
    }

    /// Tells a follower of an entry's commit without that delay.
    pub fn hasten_commit_notice(&self, follower: NodeId, index: LogIndex) {
        self.gate().notices.note(follower, index);
    }

    /// What time it is for the state here, in ms; other replicas read with it.
    pub fn set_time(&self, time: impl Fn() -> i64 + Send + Sync + 'static) {
        if let Some(member) = self.member() {
            // Only who opened the group says so, once.
            let _ = member.reads.time.set(Box::new(time));
        }
    }

    /// Waits until an entry is applied here, but not for long: who is cut off may never hear that it is committed, nor a leader whose
    /// followers need a snapshot first.
    ///
    /// # Errors
    /// [`ReadError::Stopped`] when the group ends first, and [`ReadError::Leader`] when it takes too long.
    pub async fn wait_applied(&self, index: LogIndex) -> Result<(), ReadError> {
        match tokio::time::timeout(ROUND_TIMEOUT, self.gate().applied(index)).await {
            Ok(applied) => applied.map_err(|_| ReadError::Stopped),
            Err(_) => Err(ReadError::Leader(BusError::Timeout)),
        }
    }
}

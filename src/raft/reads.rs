//! Read indexes: linearizable reads that first wait for a log index to be applied.
//!
//! A leader confirms its leadership with a quorum and returns a log index. A replica that has applied that index sees
//! every write acknowledged before the request. A follower asks the leader for that index. Neither relies on the lease,
//! so no clock is involved.
//!
//! The leader first tries `confirmations`. If that fails, and below feature level 9, its core sends a heartbeat to all
//! followers, without the usual batching delay.
//!
//! Only one quorum check of each kind, and one request to the leader, is in flight at a time. Each such *round* serves
//! all callers that arrived before it started.
//!
//! Reads depend on the time, because keys expire. So the leader also returns the time of its state, and the follower
//! reads with that time instead of its own clock.

use std::future::Future;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::ReadPolicy;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::peers::Member;
use super::quorum::Confirmation;
use super::round_timer::RoundTimer;
use super::{Group, wire};
use crate::bus::{BusError, Class, Target, services};
use crate::ordered::VecMap;
use crate::runtime::{spawn_on, yield_to_ready};
use crate::types::{LogIndex, NodeId};

/// How long a follower waits for the leader's response, a leader for a quorum, and a read for its index to be applied.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("this node does not lead the shard")]
    NotLeader { leader: Option<NodeId> },
    #[error("a majority of the shard's replicas cannot be reached")]
    NoQuorum,
    /// The leader did not return a read index, or the index was not applied in time.
    #[error("cannot query the shard's leader: {0}")]
    Leader(BusError),
    #[error("the shard has stopped")]
    Stopped,
}

/// The point in the log that a linearizable read must wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReadPoint {
    /// The index that must be applied first.
    pub(crate) index: LogIndex,
    /// The time to use for the read, if the leader supplied one. No entry after `index` has an earlier time.
    pub(crate) time_ms: Option<i64>,
}

impl From<LogIndex> for ReadPoint {
    fn from(index: LogIndex) -> Self {
        Self { index, time_ms: None }
    }
}

type Outcome = Result<ReadPoint, ReadError>;

/// Batches concurrent read index requests of one kind into rounds.
#[derive(Default)]
struct Rounds(Mutex<Waiting>);

#[derive(Default)]
struct Waiting {
    next: Vec<oneshot::Sender<Outcome>>,
    is_running: bool,
}

impl Rounds {
    /// Joins the next round, and starts it on `runtime` if none is running.
    async fn join<F>(
        member: &Arc<Member>,
        rounds: fn(&Member) -> &Rounds,
        runtime: &Handle,
        ask: fn(Arc<Member>) -> F,
    ) -> Outcome
    where
        F: Future<Output = Outcome> + Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        let is_first = {
            let mut waiting = rounds(member).0.lock();
            waiting.next.push(sender);
            !std::mem::replace(&mut waiting.is_running, true)
        };
        if is_first {
            let member = Arc::clone(member);
            // Run the rounds on a separate task, because the first caller may be cancelled.
            spawn_on(runtime, async move {
                // A new task runs next. Let the reads that arrived together with the first one join its round.
                // Connections run in one task, so a single read has no others, and a yield would only wake a thread.
                if rounds(&member).0.lock().next.len() > 1 {
                    yield_to_ready().await;
                }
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

#[derive(Default)]
pub(super) struct ReadIndex {
    by_votes: Rounds,
    by_core: Rounds,
    remote: Rounds,
    /// The followers that have failed to confirm this leader, and when each may be asked again.
    pub(super) paused_until: Mutex<VecMap<u64, Instant>>,
    pub(super) timer: RoundTimer,
    /// A bug injected by tests: a leader confirms itself.
    skips_confirmation: AtomicBool,
    /// The number of quorum checks in flight. While it is non-zero, heartbeats are sent without batching.
    pub(super) urgent: Arc<AtomicUsize>,
    pub(super) time: OnceLock<StateTime>,
}

/// Returns the current time of the local state machine, in ms.
pub(super) type StateTime = Box<dyn Fn() -> i64 + Send + Sync>;

impl ReadIndex {
    pub(super) fn new(urgent: Arc<AtomicUsize>) -> Self {
        Self { urgent, ..Self::default() }
    }

    pub(super) fn skips_confirmation(&self) -> bool {
        cfg!(any(test, debug_assertions)) && self.skips_confirmation.load(Relaxed)
    }
}

async fn ask_followers(member: Arc<Member>) -> Outcome {
    match member.ask_followers().await {
        Some(index) => Ok(index.into()),
        None => member.read_index_by_core().await,
    }
}

async fn ask_core(member: Arc<Member>) -> Outcome {
    member.reads.urgent.fetch_add(1, Relaxed);
    let asked = tokio::time::timeout(ROUND_TIMEOUT, confirmed_by_quorum(&member)).await;
    member.reads.urgent.fetch_sub(1, Relaxed);
    // The timeout keeps a round without responses from blocking the next round.
    asked.unwrap_or(Err(ReadError::NoQuorum))
}

/// Gets the read index from openraft, which returns it once a quorum has acknowledged a request sent after this call.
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
        return member.leader_read_point(None).await;
    }
    let target = Target::Node(leader);
    let asked = member.confirming(leader, |term| {
        let payload = wire::read_index_request(term);
        member.bus.call(&target, Class::Raft, services::READ_INDEX, member.id.0, payload, ROUND_TIMEOUT)
    });
    let answer = asked.await.ok_or(ReadError::NotLeader { leader: None })?.map_err(ReadError::Leader)?;
    let answer = wire::read_read_index(&answer);
    let (index, time_ms) = answer.map_err(|error| ReadError::Leader(BusError::Refused(error.to_string())))?;
    Ok(ReadPoint { index: LogIndex(index), time_ms })
}

impl Member {
    /// Confirms this node's leadership by a round of heartbeats, which also renews its lease. Returns the commit index.
    pub(super) async fn read_index_by_core(self: &Arc<Self>) -> Outcome {
        Rounds::join(self, |member| &member.reads.by_core, self.bus.runtime(), ask_core).await
    }

    /// Returns the leader's read point. The time is read before the index, so that no later entry has an earlier time.
    pub(super) async fn leader_read_point(self: &Arc<Self>, confirmation: Option<Confirmation>) -> Outcome {
        let time_ms = self.reads.time.get().map(|time| time());
        let index = match self.leading() {
            Some(leading) if self.is_confirmed(&leading, confirmation) => leading.index,
            // `ask_followers` needs this node's workers, for which a read on another node must not wait.
            _ => self.read_index_by_core().await?.index,
        };
        Ok(ReadPoint { index, time_ms })
    }

    async fn read_index_here(self: &Arc<Self>, confirmation: Option<Confirmation>) -> Outcome {
        match self.leading() {
            Some(leading) if self.is_confirmed(&leading, confirmation) => Ok(leading.index.into()),
            Some(_) => Rounds::join(self, |member| &member.reads.by_votes, &Handle::current(), ask_followers).await,
            None => self.read_index_by_core().await,
        }
    }
}

impl Group {
    /// Confirms with a quorum that this node is the leader, and returns the index that must be applied before a read is
    /// linearizable ([`Group::wait_applied`]). Concurrent calls share a round. `confirmation` is the one that came with
    /// the read, if it was forwarded ([`Group::confirming`]).
    pub(crate) async fn read_index(&self, confirmation: Option<Confirmation>) -> Result<LogIndex, ReadError> {
        match self.member() {
            Some(member) => Ok(member.read_index_here(confirmation).await?.index),
            // A standalone group has no other voter, so its applied state is current.
            None if self.read_gate() => Ok(self.applied().unwrap_or_default()),
            None => Err(ReadError::NotLeader { leader: None }),
        }
    }

    /// Requests a read index from the leader and waits until this node has applied it. A local read is then
    /// linearizable. Concurrent calls share one request. Fails if no leader is known.
    pub(crate) async fn follower_read_index(&self) -> Result<ReadPoint, ReadError> {
        let point = match self.member() {
            // A diverged replica may have applied different entries at the leader's read index.
            Some(_) if self.gate().stopped.load(SeqCst) || self.gate().contradicted.load(SeqCst) => {
                return Err(ReadError::Stopped);
            }
            Some(member) => Rounds::join(member, |it| &it.reads.remote, member.bus.runtime(), ask_leader).await?,
            None => self.read_index(None).await?.into(),
        };
        self.wait_applied(point.index).await?;
        Ok(point)
    }

    /// Injects a bug that gives a read index without any follower's confirmation, as long as the lease seems to hold.
    pub(crate) fn plant_reads_without_confirmation(&self) {
        self.member().inspect(|member| member.reads.skips_confirmation.store(true, Relaxed));
    }

    /// Allows commit notices to be delayed by up to [`COMMIT_NOTICE_DELAY`](crate::limits::COMMIT_NOTICE_DELAY), which
    /// saves messages under load.
    pub(crate) fn delay_commit_notices(&self) {
        self.gate().notices.may_delay.store(true, Relaxed);
    }

    /// Makes the leader tell `follower` of the commit of `index` without the delay of `delay_commit_notices`.
    pub(crate) fn hasten_commit_notice(&self, follower: NodeId, index: LogIndex) {
        self.gate().notices.note(follower, index);
    }

    /// Sets the source of the local state machine's time, in ms. Followers use the leader's time for their reads.
    /// Has no effect without a bus, so it must be called again after [`Group::join`].
    pub(crate) fn set_time(&self, time: impl Fn() -> i64 + Send + Sync + 'static) {
        if let Some(member) = self.member() {
            // A source that is already set is kept.
            let _ = member.reads.time.set(Box::new(time));
        }
    }

    /// Waits until an entry is applied on this node, for at most `ROUND_TIMEOUT`. The limit is needed because a
    /// partitioned replica may never learn of the commit, and a leader cannot commit while its followers wait for a
    /// snapshot. A timeout is reported as [`ReadError::Leader`].
    pub(crate) async fn wait_applied(&self, index: LogIndex) -> Result<(), ReadError> {
        if self.applied() >= Some(index) {
            return Ok(());
        }
        match tokio::time::timeout(ROUND_TIMEOUT, self.gate().applied(index)).await {
            Ok(applied) => applied.map_err(|_| ReadError::Stopped),
            Err(_) => Err(ReadError::Leader(BusError::Timeout)),
        }
    }
}

//! Sends the calls of a cross-shard transaction to a shard's leader or to one of its replicas, and serves such calls
//! from other nodes. The *driver* is the task that runs the transaction, and a *trial* is its dry run.
//!
//! A call that was certainly not executed is retried on the next leader. After a lost response, only an idempotent call
//! is retried: never a `Lock`, a `Prepare` or a `Try`. A standalone server has no `ClusterNode`, and calls its shards
//! directly.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::watch;

use crate::bus::{Answer, BusError, Class, Urgency};
use crate::clock;
use crate::cluster::forwarding;
pub(crate) use crate::cluster::node::leader::Replica;
use crate::cluster::node::leader::{LeaderSearch, NoLeader};
use crate::cluster::node::router::{Router, Target};
use crate::cluster::node::{ClusterNode, outage, services};
use crate::codec;
use crate::command::{CommandSpec, find};
use crate::limits::{LOG_PAYLOAD_MAX_BYTES, REQUEST_DELAYED_AFTER};
use crate::raft::Leadership;
use crate::shard::Shard;
use crate::shard::locks::{Action, Call, Response, Step, Try};
use crate::types::{NodeId, ReadPolicy, ShardId};

/// How long to keep waiting for a former leader's response after another leader is elected. Also the interval at which
/// the peer is checked for being down.
const GRACE: Duration = Duration::from_millis(500);
/// The largest call that may run on the task that reads the bus connection. Larger calls get a task of their own.
const QUICK_CALL_MAX_BYTES: usize = 16 * 1024;

/// The error with which a leader rejects writes during CLIENT PAUSE. The driver waits and retries.
pub(crate) const PAUSED: &str = "TRYAGAIN CLIENT PAUSE is in force; the command was not executed";

#[derive(Clone, Copy, Debug)]
pub(crate) struct Patience {
    /// The deadline for finding a leader. It does not apply to the first attempt.
    pub(crate) search_until: Instant,
    /// A response that has not arrived by this time counts as lost.
    pub(crate) answer_by: Instant,
}

/// This process's access to the shards that take part in a transaction.
#[derive(Clone, Copy)]
pub(crate) struct Participants<'a> {
    /// `None` on a standalone server.
    pub(crate) node: Option<&'a ClusterNode>,
    pub(crate) router: &'a Router,
}

/// Returns whether a call is safe to resend when it may already have been executed.
fn is_repeatable(call: &Call) -> bool {
    match call {
        Call::Steps(call) => !call.steps.iter().any(|step| matches!(step, Step::Lock { .. } | Step::Prepare { .. })),
        Call::Try(_) | Call::YieldingSteps(_) => false,
        Call::Holds { .. }
        | Call::Observe { .. }
        | Call::Validate { .. }
        | Call::Forget { .. }
        | Call::Awaited(_)
        | Call::CountVotes
        | Call::Renew { .. } => true,
    }
}

fn prepares_writes(call: &Call) -> bool {
    matches!(call, Call::Steps(call) | Call::YieldingSteps(call) if call.steps.iter().any(Step::prepares_writes))
}

/// Returns whether a `Prepare` can reach the replica without delay. If not, it is not sent, so that the driver can
/// first check that its clients are still connected.
async fn is_ready(node: &ClusterNode, target: &Target, replica: &Replica) -> bool {
    let begun = clock::instant();
    let is_reached = match replica {
        Replica::Here(shard) => shard.read_barrier().await,
        Replica::At(peer) => forwarding::connect(&node.bus, target, *peer).await,
    };
    is_reached && begun.elapsed() < REQUEST_DELAYED_AFTER
}

impl<'a> Participants<'a> {
    pub(crate) fn target(self, shard: ShardId) -> Option<Cow<'a, Target>> {
        self.router.find(shard).map(Cow::Borrowed).or_else(|| self.node?.newest_target(shard).map(Cow::Owned))
    }

    /// Returns the local replica of a shard, unless the shard is moving to or from this node or is not assigned to it.
    pub(crate) fn local(self, shard: ShardId) -> Option<&'a Arc<Shard>> {
        self.router.find(shard).filter(|target| !target.heard().is_in_transit())?.local()
    }

    /// Returns whether a shard has a leader, judged from local state only.
    pub(crate) fn has_leader(self, shard: ShardId) -> bool {
        let Some(node) = self.node else { return true };
        let is_other = |leader: NodeId| leader != node.number && !node.is_down(leader);
        let target = self.target(shard);
        target.is_some_and(|target| target.serving().is_some() || target.known_leader().is_some_and(is_other))
    }

    /// Returns whether the current pipeline has waited long enough for a shard that has no majority.
    pub(crate) fn is_lost(self, shard: ShardId) -> bool {
        self.target(shard).is_some_and(|target| outage::ends_wait(self.node, &target))
    }

    /// Calls a shard's leader. Returns the response and the replica that sent it.
    ///
    /// [`Response::NotLeader`] means that no leader was found and nothing was executed. A deleted shard responds with
    /// [`Response::Moved`] without slots.
    pub(crate) async fn call_leader(
        self,
        shard: ShardId,
        call: &Call,
        patience: Patience,
    ) -> (Response, Option<Replica>) {
        self.call_with_policy(shard, call, patience, ReadPolicy::Lease).await
    }

    /// Like `call_leader`, but applies a read policy. Use it if a client's reply depends on a call that is not logged.
    pub(crate) async fn call_with_policy(
        self,
        shard: ShardId,
        call: &Call,
        patience: Patience,
        policy: ReadPolicy,
    ) -> (Response, Option<Replica>) {
        let unknown = || Cow::Owned(Target::replicated(shard, None, Vec::new(), Arc::default()));
        let (target, was_lost) = (&*self.target(shard).unwrap_or_else(unknown), &AtomicBool::new(false));
        let ask = |replica| async move {
            forwarding::confirm(self.node, target, &replica, policy).await?;
            match self.deliver(target, &replica, call, patience.answer_by).await {
                Response::NotLeader(leader) => Err(leader),
                Response::Unknown if is_repeatable(call) => {
                    was_lost.store(true, Relaxed);
                    Err(None)
                }
                response => {
                    match replica {
                        Replica::At(node) if response == Response::Unknown => target.heard().note_in_vain(node),
                        // Any replica can answer a trial, so a trial's response does not identify the leader.
                        Replica::At(node) if !matches!(call, Call::Try(_)) => target.heard().note(node),
                        Replica::At(_) | Replica::Here(_) => {}
                    }
                    Ok((response, Some(replica)))
                }
            }
        };
        let search = LeaderSearch::new(self.node, target, patience.search_until.min(patience.answer_by));
        search.call_leader(ask).await.unwrap_or_else(|why| match why {
            NoLeader::Moved => (Response::Moved(Vec::new()), None),
            NoLeader::TimedOut if was_lost.load(Relaxed) => (Response::Unknown, None),
            NoLeader::TimedOut => (Response::NotLeader(None), None),
        })
    }

    /// Calls a specific replica, without retries.
    pub(crate) async fn call_replica(
        self,
        shard: ShardId,
        replica: &Replica,
        call: &Call,
        answer_by: Instant,
    ) -> Response {
        match self.target(shard) {
            Some(target) => self.deliver(&target, replica, call, answer_by).await,
            None => Response::NotLeader(None),
        }
    }

    async fn deliver(self, target: &Target, replica: &Replica, call: &Call, answer_by: Instant) -> Response {
        let responding = async {
            if let Some(node) = self.node.filter(|_| prepares_writes(call))
                && !is_ready(node, target, replica).await
            {
                return Response::NotLeader(None);
            }
            match (replica, self.node) {
                (Replica::Here(shard), _) => shard.participate(call.clone()).await,
                (Replica::At(peer), Some(node)) => {
                    let Ok(payload) = codec::encode(call) else { return Response::TooLarge };
                    // A renewal is the driver's heartbeat, so it must not queue behind client data.
                    let class = if matches!(call, Call::Renew { .. }) { Class::Raft } else { Class::Forward };
                    send(node, target, *peer, class, payload).await
                }
                (Replica::At(_), None) => Response::NotLeader(None),
            }
        };
        tokio::time::timeout_at(answer_by.into(), responding).await.unwrap_or(Response::Unknown)
    }
}

/// Sends a call to a node. Stops waiting shortly after the node is marked down or a local replica sees a new leader.
async fn send(node: &ClusterNode, target: &Target, to: NodeId, class: Class, payload: Vec<u8>) -> Response {
    let (bus, peer) = (&node.bus, to.into());
    let asked = async {
        std::future::poll_fn(|context| bus.poll_room(&peer, class, context)).await;
        bus.start_call(&peer, class, services::TRANSACT, target.id().0, payload.into(), Urgency::Now)?.await
    };
    let other_leads = async {
        let Some(shard) = target.local() else { return std::future::pending::<()>().await };
        let mut leadership = shard.leadership();
        let term = leadership.borrow().term;
        let elected = |now: &Leadership| now.term > term && now.leader.is_some_and(|other| other != to);
        let is_elected = leadership.wait_for(elected).await.is_ok();
        if !is_elected {
            std::future::pending::<()>().await;
        }
        tokio::time::sleep(GRACE).await;
    };
    let is_down = async {
        tokio::time::sleep(GRACE).await;
        while !node.is_down(to) {
            tokio::time::sleep(GRACE).await;
        }
    };
    let answer: Result<Bytes, BusError> = tokio::select! {
        biased;
        answer = asked => answer,
        () = other_leads => Err(BusError::Timeout),
        () = is_down => Err(BusError::Timeout),
    };
    match answer {
        Ok(bytes) => codec::decode_large(&bytes).unwrap_or_else(|error| {
            tracing::error!(%error, "invalid response to a call of a transaction");
            Response::Unknown
        }),
        Err(BusError::TooLarge) => Response::TooLarge,
        Err(error) if error.is_unsent() => Response::NotLeader(None),
        Err(error) => {
            target.heard().note_failure();
            tracing::debug!(%error, shard = target.id().0, "the response to a call of a transaction was lost");
            Response::Unknown
        }
    }
}

pub(super) fn serve(node: &Arc<ClusterNode>) {
    let handler = node.frame_handler(|node, incoming| async move {
        let Some(shard) = node.shard(ShardId(incoming.group)) else { return respond(Response::NotLeader(None)) };
        if !shard.is_leader() && node.heard_of(shard.id()).is_in_transit() {
            // Refuse the call, because a replica that is being moved may be empty.
            return respond(Response::NotLeader(None));
        }
        let (payload, caller) = (incoming.payload, (incoming.node, refusal_of_writes(&node, incoming.node)));
        if payload.len() <= QUICK_CALL_MAX_BYTES {
            let call = decode(&payload)?;
            if is_quick(&shard, &call) {
                return execute(&shard, call, caller, &incoming.has_ended).await;
            }
        }
        node.on_workers(async move { execute(&shard, decode(&payload)?, caller, &incoming.has_ended).await }).await
    });
    node.bus.serve(services::TRANSACT, handler);
}

/// Returns the error with which to reject writes from `caller`, which may not have learned of an import or a pause yet.
fn refusal_of_writes(node: &ClusterNode, caller: NodeId) -> Option<&'static str> {
    if node.import_excludes(caller) {
        return Some(crate::stats::import_hold::IMPORTING);
    }
    (node.pauses.lasted_ms()? > super::node::pause::IN_FLIGHT_MS).then_some(PAUSED)
}

async fn execute(
    shard: &Arc<Shard>,
    call: Call,
    (caller, refusal): (NodeId, Option<&str>),
    has_ended: &watch::Sender<bool>,
) -> Answer {
    if prepares_writes(&call) {
        if let Some(refusal) = refusal {
            return respond(Response::Refused(refusal.to_owned()));
        }
        // Drop the call if its connection has ended. It may have waited in the socket while this process was suspended,
        // and its driver may have reported an unknown outcome since.
        if shard.is_leader() && (!shard.read_barrier().await || *has_ended.borrow()) {
            return respond(Response::NotLeader(None));
        }
    }
    let locks = matches!(&call, Call::Steps(call) if matches!(call.steps[..], [Step::Lock { .. }, ..]));
    let response = shard.participate(call).await;
    if let (true, Response::Stepped { index, .. }) = (locks, &response) {
        // Announce the commit at once: the caller's replica can run the trial only after it has applied the lock.
        shard.group().hasten_commit_notice(caller, *index);
    }
    respond(response)
}

fn decode(payload: &[u8]) -> Result<Call, String> {
    codec::decode_large(payload).map_err(|error| error.to_string())
}

/// Whether a call may run on the bus's reader task: it neither blocks on a disk nor scales with a value's size.
fn is_quick(shard: &Shard, call: &Call) -> bool {
    let (Call::Try(Try { actions, .. }) | Call::Observe { actions, .. }) = call else { return true };
    let is_short = |action: &Action| match action {
        Action::Command { args, .. } => args.first().and_then(|name| find(name)).is_some_and(CommandSpec::is_short),
        Action::Fetch { .. } | Action::Put { .. } => false,
    };
    !shard.keyspaces.has_row_engines() && actions.iter().all(is_short)
}

fn respond(response: Response) -> Answer {
    let encoded = codec::encode(&response).map_err(|error| error.to_string())?;
    if encoded.len() <= LOG_PAYLOAD_MAX_BYTES {
        return Ok(encoded.into());
    }
    // The driver needs the steps' outcomes even if the replies are too large for a frame.
    let shorter = match response {
        Response::Stepped { answers, index, .. } => Response::Stepped { answers, index, replies: Vec::new() },
        _ => Response::TooLarge,
    };
    codec::encode(&shorter).map(Into::into).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::locks::{Basis, Steps, TransactionId, Work};
    use crate::types::UnixMs;

    #[test]
    fn no_call_that_takes_locks_is_repeated() {
        let (id, time) = (TransactionId { origin: 1, number: 2 }, UnixMs(3));
        let basis = Basis { epoch: 0, is_locked: false };
        let work = Work::default();
        let prepare = Step::Prepare { id, slots: Vec::new(), basis, shards: Vec::new(), work, not_before: time };
        let at_once = Steps { steps: vec![prepare, Step::Commit { id, time }], ..Steps::default() };
        assert!(!is_repeatable(&Call::Steps(at_once)));
        assert!(!is_repeatable(&Step::Lock { id, slots: Vec::new() }.into()));
        for step in [Step::Commit { id, time }, Step::Abort { id }, Step::Settle { id, basis }] {
            assert!(is_repeatable(&step.into()));
        }
    }
}

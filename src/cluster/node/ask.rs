//! Small RPCs between nodes: replica status, operations on whole shards, and metadata transactions for the metadata
//! leader. Also has the helpers for defining and calling bus services.
//!
//! The handlers use only the node, its replicas and its metadata. The tasks that send these requests are in higher
//! layers.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::errors::NodeError;
pub(crate) use super::questions::Reply;
pub(crate) use super::questions::{KeyspaceStatus, Question, ReplicaStatus};
use super::{ClusterNode, services};
use crate::bus::{Answer, Class, Handler, Incoming, Target};
use crate::clock;
use crate::cluster::metadata::{METADATA_GROUP, MetadataError, Transaction};
use crate::codec::{Decode, Encode};
use crate::level::Level;
use crate::limits::REQUEST_DELAYED_AFTER;
use crate::ordered::IntoTree;
use crate::raft::rebuild;
use crate::runtime;
use crate::shard::{REMOTE_WATCH_LASTS, Requester, SentTo, Shard, WatchId, Watched};
use crate::storage::Address;
use crate::storage::digest::digest_slots;
use crate::types::{Db, NodeId, ShardId};

const ASK_TIMEOUT: Duration = Duration::from_secs(5);
const COMMIT_RETRY: Duration = Duration::from_millis(100);

fn keyspace_status(node: &ClusterNode) -> KeyspaceStatus {
    let mut status = KeyspaceStatus::default();
    node.factory.rules.encode(&mut status.configured);
    for (id, shard) in node.shards.by_id().iter().filter(|(_, shard)| shard.is_leader()) {
        if let Some(progress) = shard.keyspaces.progress() {
            status.moving.insert(id.0, (progress.done * 1000.0) as u16);
            status.trouble = status.trouble.or(progress.trouble);
        }
    }
    status
}

/// Returns the status of this node's replicas, keyed by group.
pub(in crate::cluster) fn replicas(node: &ClusterNode) -> BTreeMap<u32, ReplicaStatus> {
    let mut all = BTreeMap::new();
    if let Some(metadata) = node.metadata() {
        let group = metadata.group();
        all.insert(0, ReplicaStatus::of(&group.status(), group.read_gate(), 0));
    }
    for (id, shard) in node.shards.by_id() {
        let keys = shard.replica_keys_about(Db(0)).0;
        all.insert(id.0, ReplicaStatus::of(&shard.status(), shard.leads(), keys));
    }
    for id in node.closed.reasons().into_keys() {
        all.entry(id.0).or_insert_with(|| ReplicaStatus { stopped: true, ..ReplicaStatus::default() });
    }
    all
}

impl ClusterNode {
    pub(crate) async fn ask(&self, node: NodeId, question: &Question) -> Result<Reply, NodeError> {
        if node == self.number {
            return answer(self, question.clone()).await;
        }
        self.call(node, services::ASK, question).await
    }

    /// Calls a service that another node has registered with a [`handler`](Self::handler).
    pub(in crate::cluster) async fn call<Q: Encode, A: Decode<()>>(
        &self,
        peer: impl Into<Target>,
        service: u8,
        question: &Q,
    ) -> Result<A, NodeError> {
        self.call_on(Class::Forward, peer, service, question).await
    }

    /// Like `call`, but on the connection for `class`.
    pub(in crate::cluster) async fn call_on<Q: Encode, A: Decode<()>>(
        &self,
        class: Class,
        peer: impl Into<Target>,
        service: u8,
        question: &Q,
    ) -> Result<A, NodeError> {
        let payload = crate::codec::encode(question)?;
        let answer = self.bus.call(&peer.into(), class, service, 0, payload, ASK_TIMEOUT).await;
        crate::codec::decode(&answer?).map_err(NodeError::from)
    }

    /// Wraps a function as a bus service that runs on the worker threads. The function receives this node, the caller's
    /// ID and the decoded request.
    pub(in crate::cluster) fn handler<Q, A, F>(self: &Arc<Self>, answer: fn(Arc<Self>, NodeId, Q) -> F) -> Handler
    where
        Q: Decode<()> + Send + 'static,
        A: Encode,
        F: Future<Output = Result<A, Infallible>> + Send + 'static,
    {
        self.try_handler(answer)
    }

    /// Like [`handler`](Self::handler), for a function that can fail. The caller receives the error's text.
    pub(in crate::cluster) fn try_handler<Q, A, E, F>(
        self: &Arc<Self>,
        answer: fn(Arc<Self>, NodeId, Q) -> F,
    ) -> Handler
    where
        Q: Decode<()> + Send + 'static,
        A: Encode,
        E: Display,
        F: Future<Output = Result<A, E>> + Send + 'static,
    {
        self.frame_handler(move |node, incoming| async move {
            let question = crate::codec::decode(&incoming.payload).map_err(|error| error.to_string())?;
            let answering = answer(Arc::clone(&node), incoming.node, question);
            let encoding = async {
                let reply = answering.await.map_err(|error| error.to_string())?;
                Ok(crate::codec::encode(&reply).map_err(|error| error.to_string())?.into())
            };
            node.on_workers(encoding).await
        })
    }

    /// Wraps a function as a bus service that receives the raw frame, and starts on the task that reads the connection.
    /// The service does not keep the node alive.
    pub(in crate::cluster) fn frame_handler<F>(
        self: &Arc<Self>,
        answer: impl Fn(Arc<Self>, Incoming) -> F + Send + Sync + 'static,
    ) -> Handler
    where
        F: Future<Output = Answer> + Send + 'static,
    {
        let weak = Arc::downgrade(self);
        Arc::new(move |incoming| {
            let answering = weak.upgrade().map(|node| answer(node, incoming));
            Box::pin(async move { answering.ok_or("the node is shutting down")?.await })
        })
    }

    /// Returns whether a live import forbids writes from `sender`, whose metadata may not show the import yet.
    pub(in crate::cluster) fn import_excludes(&self, sender: NodeId) -> bool {
        self.factory.counters.import.is_held()
            && self.state().is_some_and(|state| state.import.as_ref().is_some_and(|import| import.node != sender))
    }

    /// Commits a transaction through the metadata leader, retrying until `deadline`. Retrying a transaction with an
    /// expected epoch is safe, because it is accepted at most once. Returns `false` if the epoch has changed, possibly
    /// because of an earlier attempt of this same transaction.
    pub(in crate::cluster) async fn commit(
        &self,
        transaction: Transaction,
        deadline: Instant,
    ) -> Result<bool, NodeError> {
        let metadata = self.metadata().ok_or(NodeError::NoCluster)?;
        let (requester, begun) = (Requester::current(), Instant::now());
        loop {
            if requester.as_ref().is_some_and(|requester| requester.drops_write()) {
                return Err(std::io::Error::other("the client has closed its connection").into());
            }
            let leader = metadata.group().leadership().borrow().leader;
            let problem = match leader {
                None => NodeError::NoMetadataLeader,
                Some(leader) => match self.ask(leader, &Question::Transact(transaction.clone())).await {
                    Ok(reply @ (Reply::Done | Reply::Conflict)) => return Ok(reply == Reply::Done),
                    Ok(other) => NodeError::UnexpectedReply(Box::new(other)),
                    Err(error) => error,
                },
            };
            if Instant::now() >= deadline {
                return Err(problem);
            }
            requester.as_ref().filter(|_| begun.elapsed() >= REQUEST_DELAYED_AFTER).inspect(|it| it.note_fault());
            tokio::time::sleep(COMMIT_RETRY).await;
        }
    }
}

pub(in crate::cluster) fn serve(node: &Arc<ClusterNode>) {
    node.bus.serve(services::ASK, node.try_handler(|node, _, question| async move { answer(&node, question).await }));
}

async fn answer(node: &ClusterNode, question: Question) -> Result<Reply, NodeError> {
    let number = match &question {
        Question::Replicas => return Ok(Reply::Replicas(replicas(node))),
        Question::Setting { .. } => return Err(NodeError::NotAboutShard),
        Question::TimeOfDay => return Ok(Reply::TimeOfDay(clock::time_of_day_us(), clock::cluster_time_us())),
        Question::Keyspaces => return Ok(Reply::Keyspaces(keyspace_status(node))),
        Question::Transact(transaction) => {
            let Some(metadata) = node.metadata() else { return Err(NodeError::NoCluster) };
            // Without a timeout, a leader that has lost its quorum would wait until it regains it.
            let outcome = tokio::time::timeout(ASK_TIMEOUT, metadata.transact(transaction.clone())).await;
            return match outcome.or(Err(NodeError::NoMajority))? {
                Ok(()) => Ok(Reply::Done),
                Err(MetadataError::NotLeader { leader }) => not_leader(leader),
                Err(MetadataError::Conflict) => Ok(Reply::Conflict),
                Err(error) => Err(error.into()),
            };
        }
        Question::RequireLevel(level) => {
            node.require_level(Level(*level)).await?;
            return Ok(Reply::Done);
        }
        Question::Promise { group } => {
            let id = ShardId(*group);
            let promise = rebuild::promise(&node.log, id);
            let status = match node.metadata() {
                Some(metadata) if id == METADATA_GROUP => Some(metadata.group().status()),
                _ => node.shard(id).map(|shard| shard.status()),
            };
            // A removed node's list of voters is stale.
            let status = status.filter(|_| !node.is_removed());
            let voters = status.into_iter().flat_map(|status| status.voters).map(|voter| voter.0).into_set();
            return Ok(Reply::Promise { promise, voters });
        }
        Question::Keys { shard, .. }
        | Question::Digest { shard, .. }
        | Question::DigestOfSlots { shard, .. }
        | Question::HasIndexes { shard, .. }
        | Question::Watch { shard, .. }
        | Question::Unwatch { shard, .. }
        | Question::Transfer { shard, .. }
        | Question::MemoryUsage { shard, .. } => *shard,
    };
    let shard = node.shard(ShardId(number)).ok_or(NodeError::NoReplica(number))?;
    answer_for(&shard, &question).await
}

fn not_leader(leader: Option<NodeId>) -> Result<Reply, NodeError> {
    Ok(Reply::NotLeader(leader.map_or(0, |node| node.0)))
}

/// Executes a request about a shard on its local replica. Fails if the request does not apply to a shard.
pub(crate) async fn answer_for(shard: &Arc<Shard>, question: &Question) -> Result<Reply, NodeError> {
    match question {
        Question::HasIndexes { count, .. } => Ok(Reply::HasIndexes(shard.search.built_count() >= *count)),
        Question::Keys { db, .. } => {
            if !shard.read_barrier().await {
                return not_leader(shard.leader());
            }
            let Some(store) = shard.wait_for_read().await else { return not_leader(shard.leader()) };
            let (keys, expires) = store.key_counts(Db(*db));
            Ok(Reply::Keys(keys, expires))
        }
        Question::Digest { of_leader, .. } => {
            if *of_leader && !shard.read_barrier().await {
                return not_leader(shard.leader());
            }
            let shard = Arc::clone(shard);
            let digest = runtime::run_blocking(move || {
                let (applied, digest) = shard.replica_digest(Some(clock::now()));
                digest.map(|digest| Reply::Digest(applied.0, digest))
            });
            digest.await?.map_err(NodeError::from)
        }
        Question::DigestOfSlots { slots, .. } => {
            if !shard.read_barrier().await {
                return not_leader(shard.leader());
            }
            let (shard, slots) = (Arc::clone(shard), slots.clone());
            let digest = runtime::run_blocking(move || {
                let store = shard.replica();
                if !slots.is_subset(store.owned()) {
                    return Ok(Reply::Moved(SentTo(None)));
                }
                let digest = digest_slots(&store, &slots, shard.time.of_read(clock::now()));
                digest.map(|digest| Reply::Digest(shard.applied_index().0, digest))
            });
            digest.await?.map_err(NodeError::from)
        }
        Question::Watch { db, keys, to, .. } => {
            let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
            let to = to.map(|(origin, number)| WatchId { origin, number });
            match shard.watch(Db(*db), &keys, to, Some(REMOTE_WATCH_LASTS)).await {
                Watched::Yes(watch) => Ok(Reply::Watch(watch.origin, watch.number)),
                // The client learns only at EXEC that its watch is gone.
                Watched::Gone | Watched::TooMany => Ok(Reply::WatchIsGone),
                Watched::NotLeader(leader) => not_leader(leader),
                Watched::Moved(sent_to) => Ok(Reply::Moved(sent_to)),
            }
        }
        Question::Unwatch { watch: (origin, number), .. } => {
            shard.events.unwatch(WatchId { origin: *origin, number: *number });
            Ok(Reply::Done)
        }
        Question::Transfer { to, .. } => match shard.group().transfer_leader(NodeId(*to)).await {
            Ok(()) => Ok(Reply::Done),
            Err(crate::raft::MembershipError::NotLeader { leader }) => not_leader(leader),
            Err(error) => Err(error.into()),
        },
        Question::MemoryUsage { db, key, samples, .. } => {
            if !shard.read_barrier().await {
                return not_leader(shard.leader());
            }
            let at = Address::new(Db(*db), key);
            if shard.locks.is_locked(at.slot) && !shard.catch_up().await {
                return not_leader(shard.leader());
            }
            let Some(bytes) = shard.memory_usage(at, *samples as usize) else {
                return Ok(Reply::Moved(SentTo(shard.slots.sent_to(at.slot))));
            };
            Ok(Reply::MemoryUsage(bytes?))
        }
        Question::Replicas
        | Question::Keyspaces
        | Question::Setting { .. }
        | Question::Transact(_)
        | Question::TimeOfDay
        | Question::RequireLevel(_)
        | Question::Promise { .. } => Err(NodeError::NotAboutShard),
    }
}

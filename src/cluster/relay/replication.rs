//! The cluster-wide part of Redis's replication commands: the replica counts for WAIT and WAITAOF, and the *hold*
//! during a live import, which rejects clients' writes and keeps the shards' time from passing the import's.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::cluster::metadata::records::ImportRecord;
use crate::cluster::metadata::{Transaction, state};
use crate::cluster::node::ask::{self, ReplicaStatus};
use crate::cluster::node::errors::NodeError;
use crate::cluster::node::{ClusterNode, services};
use crate::codec::{Decode, Encode};
use crate::raft::FsyncPolicy;
use crate::runtime::{block_in_place, join_all};
use crate::types::{NodeId, ShardId};

const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Encode, Decode)]
enum Request {
    /// Apply the newest metadata, and advance the import's time to this Unix time in ms.
    ImportTime(i64),
    /// Sync the log, and return the replicas' status from before the sync. A node without persistence returns none.
    Sync,
}

/// A node's replicas, by group.
type Replicas = BTreeMap<u32, ReplicaStatus>;

/// For each shard, a log index that covers all writes acknowledged at some moment.
pub(crate) type Marks = BTreeMap<ShardId, u64>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ImportError {
    #[error("node {0} is running an import")]
    Running(String),
    #[error("outcome unknown: {0}")]
    OutcomeUnknown(NodeError),
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl ClusterNode {
    /// Starts or ends the hold of an import on all nodes. An unreachable node learns of it from the metadata. Fails if
    /// another node is running an import, or the metadata cannot be changed.
    pub(crate) async fn set_import(&self, record: Option<ImportRecord>) -> Result<(), ImportError> {
        let deadline = Instant::now() + COMMIT_TIMEOUT;
        let value = record.as_ref().map(crate::codec::encode).transpose()?;
        // Sync first: after a power loss, the import must not appear finished while its last writes are missing.
        self.replicas_of_all(Some(Request::Sync), Duration::MAX).await;
        loop {
            let state = self.current_state().await?;
            if state.import == record {
                break;
            }
            if let Some(other) = state.import.as_ref().filter(|other| record.is_some() && other.node != self.number) {
                return Err(ImportError::Running(state.address(other.node)));
            }
            let change = Transaction::new(Some(state.epoch), vec![(state::IMPORT.to_owned(), value.clone())]);
            self.commit(change, deadline).await.map_err(ImportError::OutcomeUnknown)?;
        }
        follow(self);
        self.tell_import_time(0).await;
        Ok(())
    }

    /// Advances the time on all responding nodes to the point that the import has reached.
    pub(crate) async fn tell_import_time(&self, time_ms: i64) {
        self.replicas_of_all(Some(Request::ImportTime(time_ms)), Duration::MAX).await;
    }

    /// Returns how many leaders (0 or 1) and followers have applied a shard's index in `marks`, each as the minimum
    /// over all shards. A missing index is set to the leader's last one. Nodes that respond too late are not counted.
    pub(crate) async fn count_copies(&self, marks: &mut Marks, on_disk: bool, timeout: Duration) -> (usize, usize) {
        let answers = self.replicas_of_all(on_disk.then_some(Request::Sync), timeout).await;
        let Some(state) = self.state() else { return (0, 0) };
        let counts = state.shards_in_use().map(|shard| {
            let replicas = || answers.iter().filter_map(|replicas| replicas.get(&shard.0)).filter(|it| it.is_sound());
            let Some(leader) = replicas().find(|replica| replica.leads) else { return (0, 0) };
            // Use the last log index: raft may report an entry as applied only after its clients got replies.
            let mark = leader.last_log.min(*marks.entry(shard).or_insert(leader.last_log));
            let followers = replicas().filter(|replica| !replica.leads && replica.applied >= mark).count();
            (usize::from(leader.applied >= mark), followers)
        });
        counts.reduce(|one, other| (one.0.min(other.0), one.1.min(other.1))).unwrap_or_default()
    }

    /// Sends a request to all nodes, and returns the responses that arrive in time. Without a request, only fetches
    /// their replica status.
    async fn replicas_of_all(&self, request: Option<Request>, timeout: Duration) -> Vec<Replicas> {
        let nodes: Vec<NodeId> = self.state().map(|state| state.nodes.keys().copied().collect()).unwrap_or_default();
        let asking = nodes.into_iter().map(|node| tokio::time::timeout(timeout, self.replicas_of_one(node, request)));
        join_all(asking).await.into_iter().filter_map(|answer| answer.ok()?).collect()
    }

    async fn replicas_of_one(&self, node: NodeId, request: Option<Request>) -> Option<Replicas> {
        match request {
            Some(request) if node == self.number => answer(self, request).await.ok(),
            Some(request) => self.call(node, services::REPLICATION, &request).await.ok(),
            None => match self.ask(node, &ask::Question::Replicas).await {
                Ok(ask::Reply::Replicas(replicas)) => Some(replicas),
                _ => None,
            },
        }
    }
}

async fn answer(node: &ClusterNode, request: Request) -> Result<Replicas, NodeError> {
    match request {
        Request::ImportTime(time_ms) => {
            node.current_state().await?;
            follow(node);
            node.factory.counters.import.advance(time_ms);
            Ok(Replicas::new())
        }
        Request::Sync if node.log.policy() == FsyncPolicy::Memory => Ok(Replicas::new()),
        Request::Sync => {
            let replicas = ask::replicas(node);
            block_in_place(|| node.log.sync()).map(|()| replicas).map_err(NodeError::from)
        }
    }
}

/// Starts or ends the import's hold on this node, depending on whether the metadata shows a running import.
pub(in crate::cluster) fn follow(node: &ClusterNode) {
    /// Serializes the callers, so that the hold is never set from older metadata after newer.
    static IN_TURN: Mutex<()> = Mutex::new(());
    let _turn = IN_TURN.lock();
    node.factory.counters.import.set(node.state().and_then(|state| Some(state.import.as_ref()?.since_ms)));
}

pub(in crate::cluster) fn serve(node: &Arc<ClusterNode>) {
    node.bus
        .serve(services::REPLICATION, node.try_handler(|node, _, request| async move { answer(&node, request).await }));
}

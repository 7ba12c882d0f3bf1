//! The scrub's messages between nodes.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use crate::clock;
use crate::cluster::node::{ClusterNode, services};
use crate::codec::{Decode, Encode};
use crate::runtime::join_all;
use crate::shard::DigestState;
use crate::stats::scrub::Topic;
use crate::types::{NodeId, ShardId};

/// How long a request for a digest waits for the result.
const DIGEST_WAIT: Duration = Duration::from_secs(1);
const DIGEST_POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Debug, Encode, Decode)]
pub(super) enum Request {
    Start,
    /// Asks for the state of the digest with this ID.
    Digest(ShardId, u64),
    /// The receiver's digest with this ID differs from the majority's. The text says where.
    Outvoted(ShardId, u64, String),
    /// Reports that the replicas differ without a majority, or with `None` that they no longer do.
    Conflict(ShardId, Option<String>),
    /// To the leader: write a no-op entry, so that a new snapshot can be taken.
    Advance(ShardId),
}

/// Sends a request to a node, which may be this one. Only [`Request::Digest`] has a meaningful response.
pub(super) async fn send(node: &ClusterNode, to: NodeId, request: Request) -> Option<DigestState> {
    if to == node.number {
        return Some(answer(node, request).await);
    }
    node.call(to, services::SCRUB, &request).await.ok()
}

/// Requests a pass on all nodes, and returns the addresses of those that did not respond.
pub(crate) async fn start_everywhere(node: &ClusterNode) -> Vec<String> {
    let state = node.state().unwrap_or_default();
    let nodes: Vec<NodeId> = state.nodes.keys().copied().collect();
    let answers = join_all(nodes.iter().map(|&other| send(node, other, Request::Start))).await;
    nodes
        .into_iter()
        .zip(answers)
        .filter(|(_, answer)| answer.is_none())
        .map(|(other, _)| state.address(other))
        .collect()
}

pub(in crate::cluster) fn serve(node: &Arc<ClusterNode>) {
    node.bus.serve(services::SCRUB, node.handler(|node, _, request| async move { Ok(answer(&node, request).await) }));
}

async fn answer(node: &ClusterNode, request: Request) -> DigestState {
    let stats = &node.factory.counters.scrub;
    match request {
        Request::Start => stats.is_requested.store(true, SeqCst),
        Request::Digest(shard, id) => return wait_for_digest(node, shard, id).await,
        Request::Outvoted(shard, id, reason) => {
            // Ignore this if the replica was rebuilt in the meantime, in which case it no longer has the digest.
            if let Some(shard) =
                node.shard(shard).filter(|it| matches!(it.recovery.digest_state(id), DigestState::Done(..)))
            {
                shard.report_damage(&reason);
            }
        }
        Request::Conflict(shard, text) => stats.set_problem(shard, Topic::Conflict, text),
        Request::Advance(shard) => {
            if let Some(shard) = node.shard(shard) {
                shard.apply_all().await;
            }
        }
    }
    DigestState::Unknown
}

async fn wait_for_digest(node: &ClusterNode, shard: ShardId, id: u64) -> DigestState {
    let begun = clock::instant();
    loop {
        let state = match node.shard(shard) {
            Some(shard) if !shard.has_failed() => shard.recovery.digest_state(id),
            _ => DigestState::Unavailable,
        };
        if matches!(state, DigestState::Done(..) | DigestState::Unavailable) || begun.elapsed() >= DIGEST_WAIT {
            return state;
        }
        tokio::time::sleep(DIGEST_POLL_INTERVAL).await;
    }
}

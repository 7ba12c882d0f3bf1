//! Enforces `ReadPolicy::ReadIndex` for bus requests that have no policy field, which a leader serves under its lease.

use super::call::call_with_batch;
use super::wire::{Answered, read_logged_answer, request};
use crate::cluster::node::ClusterNode;
use crate::cluster::node::leader::Replica;
use crate::cluster::node::router::Target;
use crate::resp::Protocol;
use crate::shard::{CommandBatch, ExecuteOptions};
use crate::types::{NodeId, ReadPolicy};

/// Under `ReadIndex`, makes a replica pass a read barrier, so that its next response reflects all writes acknowledged
/// before this call. A no-op under other policies. A remote replica is sent an empty batch of reads. If the replica
/// is not the leader, the error holds the leader, if known.
pub(crate) async fn confirm(
    node: Option<&ClusterNode>,
    target: &Target,
    replica: &Replica,
    policy: ReadPolicy,
) -> Result<(), Option<NodeId>> {
    let Some(node) = node.filter(|_| policy == ReadPolicy::ReadIndex) else { return Ok(()) };
    let leader = match replica {
        Replica::Here(shard) => return Box::pin(shard.barrier(policy)).await.map(drop).map_err(|_| None),
        Replica::At(leader) => *leader,
    };
    let options = ExecuteOptions { protocol: Protocol::Resp2, touch: false, policy, count: false };
    let batch = CommandBatch::default();
    let answer = Box::pin(call_with_batch(&node.bus, target, leader, (&batch, policy), request(&batch, options))).await;
    match read_logged_answer(&answer.map_err(|_| None)?, 0, drop) {
        Ok(Answered::Done(..)) => Ok(()),
        Ok(Answered::NotLeader(other)) => Err(other),
        _ => Err(None),
    }
}

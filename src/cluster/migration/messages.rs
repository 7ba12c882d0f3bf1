//! The bus messages of migrations. The frame's group is the shard that a message concerns.
//!
//! ```text
//! request  = length varint | a `Message`, encoded by `codec` | data
//! response = a `Reply`, encoded by `codec`
//! ```

use std::time::Duration;

use bytes::Bytes;

use super::error::MigrationError;
use crate::bus::{Body, Class};
use crate::cluster::capacity::Admission;
use crate::cluster::capacity::admission::Question;
use crate::cluster::metadata::owners::Claims;
use crate::cluster::node::{ClusterNode, services};
use crate::codec::{Decode, Encode, Reader, push_sized};
use crate::shard::slots::{Answer, MigrationId, Step};
use crate::storage::digest::Digest;
use crate::types::{NodeId, ShardId, SlotSet};

/// The timeout for a response, and for a migration's other waits, such as for a sync or the metadata. It is short
/// because clients wait while the slots are frozen for the hand-over.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for a part of the image or the catch-up, for which no client waits. After this long without a part, the
/// target declines the migration anyway.
const COPY_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout grows by one second for this many bytes of data.
const SLOWEST_BYTES_PER_SECOND: u64 = 4 << 20;
/// The most nodes that are tried as relays for a message.
const RELAYS_MAX: usize = 2;

/// A request. Times are Unix times in milliseconds.
#[derive(Clone, Debug, Encode, Decode)]
pub(super) enum Message {
    /// To the target's leader: apply this step with the request's data, once the target's time is `not_before_ms`.
    Step { step: Step, not_before_ms: i64 },
    /// To the target's leader: the hand-over is starting, and the source's time is `now_ms`.
    Announce { id: MigrationId, now_ms: i64 },
    /// To the target's leader: return the digest of these slots as of `now_ms`.
    Digest { slots: SlotSet, now_ms: i64 },
    /// To a replica: fsync the log up to this entry.
    Sync { index: u64 },
    /// To the metadata leader: record that the shard owns these slots.
    Claim(Claims),
    /// To any node: forward the request in the data to this node, which the sender cannot reach.
    Relay(NodeId),
    /// To a replica of the target: reserve, check or release memory and disk space.
    Room(Question),
}

impl Message {
    pub(super) fn step(step: Step) -> Self {
        Self::Step { step, not_before_ms: i64::MIN }
    }

    pub(super) fn read(request: &[u8]) -> Result<(Self, &[u8]), MigrationError> {
        let mut reader = Reader::new(request, "migration message");
        let message = reader.sized()?;
        Ok((crate::codec::decode(message)?, reader.take_rest()))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) enum Reply {
    Answer(Answer),
    Digest(Digest),
    /// Nothing was executed. Holds the leader, if known.
    NotLeader(Option<NodeId>),
    /// The request, or a [`Message::Relay`] of it, could not be sent.
    Unreachable,
    Admission(Admission),
}

/// Sends a message to another node, through a third node if the link is broken. Without relaying, slots in a hand-over
/// would have no owner until the link is repaired, even though both shards have a quorum.
pub(super) async fn send(
    node: &ClusterNode,
    (to, shard): (NodeId, ShardId),
    class: Class,
    message: &Message,
    data: Bytes,
) -> Result<Reply, MigrationError> {
    for hop in first_hops(node, to) {
        let mut head = Vec::new();
        for part in (hop != to).then_some(&Message::Relay(to)).into_iter().chain([message]) {
            push_sized(&mut head, &crate::codec::encode(part)?);
        }
        match call(node, (hop, shard), class, head, data.clone()).await {
            Ok(Reply::Unreachable) => {}
            answered => return answered,
        }
    }
    Ok(Reply::NotLeader(None))
}

pub(super) async fn relay(node: &ClusterNode, to: (NodeId, ShardId), request: &[u8]) -> Result<Reply, MigrationError> {
    call(node, to, Class::Forward, Vec::new(), Bytes::copy_from_slice(request)).await
}

/// Returns the nodes to try, in order, to get a message to `to`. Relays come first if `to` has stopped responding to
/// polls, because calls over a link that drops all packets do not fail quickly.
fn first_hops(node: &ClusterNode, to: NodeId) -> Vec<NodeId> {
    let Some(state) = node.state() else { return vec![to] };
    let away = node.peers.away();
    let relays = state.nodes.keys().filter(|other| ![to, node.number].contains(other) && !away.contains(other));
    let mut hops: Vec<NodeId> = relays.copied().take(RELAYS_MAX).collect();
    hops.insert(if away.contains(&to) { hops.len() } else { 0 }, to);
    hops
}

async fn call(
    node: &ClusterNode,
    (to, shard): (NodeId, ShardId),
    class: Class,
    head: Vec<u8>,
    data: Bytes,
) -> Result<Reply, MigrationError> {
    let timeout = if class == Class::Bulk { COPY_TIMEOUT } else { TIMEOUT };
    let timeout = timeout + Duration::from_secs(data.len() as u64 / SLOWEST_BYTES_PER_SECOND);
    let mut body = Body::from(head);
    body.push(data);
    match node.bus.call(&to.into(), class, services::MIGRATION, shard.0, body, timeout).await {
        Ok(answer) => crate::codec::decode(&answer).map_err(MigrationError::from),
        Err(error) if error.is_unsent() => Ok(Reply::Unreachable),
        Err(error) => Err(error.into()),
    }
}

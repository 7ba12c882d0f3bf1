//! The messages of migrations on the bus. The frame's group is the shard that a message concerns.
//!
//! ```text
//! request = length varint | a `Message`, encoded by `codec` | data
//! answer  = a `Reply`, encoded by `codec`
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
use crate::level::Level;
use crate::shard::slots::{Answer, MigrationId, Step};
use crate::storage::digest::Digest;
use crate::types::{NodeId, ShardId, SlotSet};

/// How long an answer may take. Clients wait meanwhile if the slots are frozen for the hand-over.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
/// The same for a part of the copy, for which no client waits. By then the target has declined a migration that sends nothing.
const COPY_TIMEOUT: Duration = Duration::from_secs(30);
/// A second more is allowed for so many bytes of a request.
const SLOWEST_BYTES_PER_SECOND: u64 = 4 << 20;
/// The most nodes through which a message is relayed, one after the other.
const RELAYS_MAX: usize = 2;

/// What is asked. Times are Unix times in milliseconds.
#[derive(Clone, Debug, Encode, Decode)]
pub(super) enum Message {
    /// To the target's leader: take this step with the request's data, once your time has reached that of the source.
    Step { step: Step, not_before_ms: i64 },
    /// To the target's leader: the hand-over begins at this time of the source.
    Announce { id: MigrationId, now_ms: i64 },
    /// To the target's leader: what is the digest of these slots at this time?
    Digest { slots: SlotSet, now_ms: i64 },
    /// To a replica: have your log on disk up to this entry.
    Sync { index: u64 },
    /// To the metadata's leader: the shard owns these slots.
    Claim(Claims),
    /// To any node: the data are a request for this other node, which the sender cannot reach. Needs feature level 5.
    Relay(NodeId),
    /// To a replica of the target: a question about room. Needs feature level 5.
    Room(Question),
}

impl Message {
    /// A step for which the time does not matter.
    pub(super) fn step(step: Step) -> Self {
        Self::Step { step, not_before_ms: i64::MIN }
    }

    /// Reads a request: the message and its data.
    pub(super) fn read(request: &[u8]) -> Result<(Self, &[u8]), MigrationError> {
        let mut reader = Reader::new(request, "migration message");
        let message = reader.sized()?;
        Ok((crate::codec::decode(message)?, reader.take_rest()))
    }
}

/// What is answered.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) enum Reply {
    Answer(Answer),
    Digest(Digest),
    /// Nothing was done. The leader, if it is known.
    NotLeader(Option<NodeId>),
    /// To a [`Message::Relay`]: the request was not sent.
    Unreachable,
    Admission(Admission),
}

/// Sends a message to another node, through a third one if the link is cut. Otherwise slots that are given would have no owner
/// until the link is repaired, although both shards have a majority.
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

/// Passes the request of a [`Message::Relay`] on.
pub(super) async fn relay(node: &ClusterNode, to: (NodeId, ShardId), request: &[u8]) -> Result<Reply, MigrationError> {
    call(node, to, Class::Forward, Vec::new(), Bytes::copy_from_slice(request)).await
}

/// The nodes to which a message for `to` is sent, until one is sent on. A link that drops everything fails no call at once, but
/// `to` then misses its signs of life.
fn first_hops(node: &ClusterNode, to: NodeId) -> Vec<NodeId> {
    let Some(state) = node.state().filter(|_| Level::INTEGRITY.is_in_force()) else { return vec![to] };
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

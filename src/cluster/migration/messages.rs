//! The messages of migrations on the bus. The frame's group is the shard that a message concerns.
//!
//! ```text
//! request = length varint | a `Message`, encoded by `codec` | data
//! answer  = a `Reply`, encoded by `codec`
//! ```

use std::time::Duration;

use bincode::{Decode, Encode};
use bytes::Bytes;

use crate::bus::{Body, Class};
use crate::cluster::node::ClusterNode;
use crate::cluster::owners::Claims;
use crate::cluster::services;
use crate::codec::{Reader, push_sized};
use crate::shard::slots::{Answer, MigrationId, Step};
use crate::storage::digest::Digest;
use crate::types::{NodeId, ShardId, SlotSet};

/// How long an answer may take.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
/// A second more is allowed for so many bytes of a request.
const SLOWEST_BYTES_PER_SECOND: u64 = 4 << 20;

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
}

impl Message {
    /// A step for which the time does not matter.
    pub(super) fn step(step: Step) -> Self {
        Self::Step { step, not_before_ms: i64::MIN }
    }

    /// Reads a request: the message and its data.
    pub(super) fn read(request: &[u8]) -> Result<(Self, &[u8]), String> {
        let mut reader = Reader::new(request, "message of a migration");
        let message = reader.sized().map_err(|error| error.to_string())?;
        Ok((crate::codec::decode(message).map_err(|error| error.to_string())?, reader.take_rest()))
    }
}

/// What is answered.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) enum Reply {
    Answer(Answer),
    Digest(Digest),
    /// Nothing was done. The leader, if it is known.
    NotLeader(Option<NodeId>),
}

/// Sends a message to another node.
pub(super) async fn send(
    node: &ClusterNode,
    (to, shard): (NodeId, ShardId),
    class: Class,
    message: &Message,
    data: Bytes,
) -> Result<Reply, String> {
    let timeout = TIMEOUT + Duration::from_secs(data.len() as u64 / SLOWEST_BYTES_PER_SECOND);
    let mut head = Vec::new();
    push_sized(&mut head, &crate::codec::encode(message).map_err(|error| error.to_string())?);
    let mut body = Body::from(head);
    body.push(data);
    match node.bus.call(&to.into(), class, services::MIGRATION, shard.0, body, timeout).await {
        Ok(answer) => crate::codec::decode(&answer).map_err(|error| error.to_string()),
        Err(error) if error.is_unsent() => Ok(Reply::NotLeader(None)),
        Err(error) => Err(error.to_string()),
    }
}

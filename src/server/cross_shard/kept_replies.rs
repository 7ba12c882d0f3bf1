//! Recovers the replies to a commit if the response was lost, or a leader has settled the transaction first.

use std::time::Instant;

use super::division::ShardReplies;
use super::routes::Routes;
use crate::cluster::forwarding::recovery;
use crate::cluster::node::lanes::Lane;
use crate::cluster::node::router::Target;
use crate::ordered::VecMap;
use crate::resp::Protocol;
use crate::shard::locks::Operation;
use crate::shard::outcomes::{Attempt, Position};
use crate::types::ShardId;

/// The IDs under which the shards of a transaction keep their replies.
#[derive(Default)]
pub(super) struct KeptReplies(Vec<(Target, Attempt, Lane)>);

impl KeptReplies {
    /// Adds an operation to each shard's work that makes the shard keep its replies.
    pub(super) fn request(routes: &Routes, work: &mut VecMap<ShardId, Vec<Operation>>, protocol: Protocol) -> Self {
        let kept = work.iter_mut().filter_map(|(&shard, operations)| {
            let target = routes.participants().target(shard)?;
            let mut lane = target.lane()?;
            // The votes decide whether the transaction is executed, so it needs no log position as a fence.
            let attempt = lane.attempt(Position::default(), true);
            operations.insert(0, Operation::KeepReplies { id: attempt.id, is_resp3: protocol == Protocol::Resp3 });
            Some((target.into_owned(), attempt, lane))
        });
        Self(kept.collect())
    }

    /// Fetches the replies from the shards that have committed without returning them.
    pub(super) async fn recover(self, routes: &Routes, all: &mut ShardReplies, until: Instant) {
        for (target, attempt, _lane) in self.0 {
            if let Some(node) = routes.participants().node
                && let Some(replies) = all.get_mut(&target.id()).filter(|replies| replies.is_empty())
            {
                *replies = Box::pin(recovery::kept_replies(node, &target, attempt, until)).await;
            }
        }
    }
}

//! Frees the locks of a pipeline of single-slot requests (a *plain pipeline*) when one of its shards does not vote.
//!
//! One withdrawn vote rules out a commit. A partitioned shard may still execute its part alone, so that part is retried
//! only after the shard has confirmed its abort.

use std::time::{Duration, Instant};

use super::Attempt;
use crate::ordered::VecMap;
use crate::runtime::join_all;
use crate::server::cross_shard::routes::until;
use crate::server::cross_shard::stalls::{self, Stall};
use crate::shard::locks::{Answer, Basis, Call, Step};
use crate::types::ShardId;

/// How long to wait for the other responses to `Withdraw`. Short, because the first usually decides the transaction.
const WITHDRAW_LAG_MAX: Duration = Duration::from_millis(20);

impl Attempt {
    /// Withdraws the votes of some shards where possible, and returns their final votes.
    pub(super) async fn withdraw(
        &mut self,
        shards: &[(ShardId, Basis)],
        deadline: Instant,
    ) -> VecMap<ShardId, Option<Answer>> {
        let calls = Vec::from_iter(
            shards.iter().map(|&(shard, basis)| (shard, Call::from(Step::Withdraw { id: self.id, basis }))),
        );
        let responses = self.routes.call_all_within(WITHDRAW_LAG_MAX, calls, until(deadline), None).await;
        let votes = VecMap::from_iter(responses.iter().map(|(shard, it)| (*shard, stalls::vote_of(it, self.begun))));
        self.abortable.retain(|shard| votes.get(shard) != Some(&Some(Answer::No)));
        votes
    }

    /// Aborts the parts that shards could execute alone. Returns the aborts that are not confirmed within `wait_max`.
    pub(in crate::server::cross_shard) async fn abort_parts(&mut self, wait_max: Duration) -> VecMap<ShardId, Stall> {
        let mut aborts = VecMap::new();
        for (shard, basis) in std::mem::take(&mut self.marked) {
            if self.abortable.remove(&shard) {
                aborts.insert(shard, stalls::abort(self.routes.clone(), self.id, (shard, basis), self.begun));
            }
        }
        let confirming = join_all(Vec::from_iter(aborts.values().cloned()));
        drop(tokio::time::timeout(wait_max, confirming).await);
        aborts.retain(|_, abort| abort.peek() != Some(&Ok(())));
        aborts
    }
}

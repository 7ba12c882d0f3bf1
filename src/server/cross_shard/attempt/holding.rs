//! Locks whole shards or slots, so that an RDB file or a search never sees only part of a transaction.

use std::sync::Arc;
use std::time::Duration;

use super::{Attempt, Proposal};
use crate::clock;
use crate::limits::LOCK_WAIT_MAX;
use crate::runtime::join_all;
use crate::server::Server;
use crate::server::cross_shard::routes::{Rounds, Routes};
use crate::shard::Shard;
use crate::types::{ShardId, Slot, SlotSet};

/// The locks on a set of slots, or `None` if no locks are needed.
pub(in crate::server) struct Hold(Option<Attempt>);

impl Hold {
    /// Releases the locks, and returns whether none of them had been lost meanwhile.
    pub(in crate::server) async fn release(self) -> bool {
        let Some(mut attempt) = self.0 else { return true };
        let was_held = attempt.commit(Proposal::default()).await.is_ok();
        attempt.abort().await;
        was_held
    }
}

impl Server {
    /// Locks all slots of the shards, and waits until `replicas` have applied the locks. Returns `None` on failure.
    /// Takes no locks for a single shard.
    pub(in crate::server) async fn hold_shards(
        self: &Arc<Self>,
        ids: &[ShardId],
        replicas: &[Arc<Shard>],
    ) -> Option<Hold> {
        if ids.len() < 2 {
            return Some(Hold(None));
        }
        let routes = Routes::new(self);
        let slots: Vec<Slot> = SlotSet::all().iter().filter(|&slot| ids.contains(&routes.shard_of(slot))).collect();
        let (mut rounds, mut deadline, mut blocked_at) = (Rounds::default(), clock::instant() + LOCK_WAIT_MAX, None);
        let mut slowest_round = Duration::ZERO;
        while clock::instant() < deadline {
            let Ok(routes) = rounds.next(self, &slots, deadline).await else { continue };
            let (wanted, mut attempt) = (routes.divide(slots.iter().copied()), Attempt::new(routes, deadline));
            attempt.slowest_round = slowest_round;
            let first = if blocked_at.is_some() { attempt.lock_first(&wanted, blocked_at).await } else { Ok(()) };
            let locked = if first.is_ok() { attempt.lock(&wanted).await } else { first };
            if locked.is_ok() && attempt.is_applied_by(replicas).await {
                return Some(Hold(Some(attempt)));
            }
            (deadline, blocked_at, slowest_round) = (attempt.deadline, attempt.blocked_at, attempt.slowest_round);
            attempt.abort().await;
            match locked {
                Err(failure) if failure.is_transient() => rounds.learn(&failure),
                _ => break,
            }
        }
        None
    }

    /// Makes one attempt to lock the slots, which does not wait for a long script.
    pub(in crate::server) async fn try_hold_slots(
        self: &Arc<Self>,
        slots: impl IntoIterator<Item = Slot>,
    ) -> Option<Hold> {
        let routes = Routes::new(self);
        let (wanted, mut attempt) = (routes.divide(slots), Attempt::new(routes, clock::instant() + LOCK_WAIT_MAX));
        attempt.wait_max = self.counters.cross_shard.brief_wait();
        if attempt.lock(&wanted).await.is_ok() {
            return Some(Hold(Some(attempt)));
        }
        attempt.abort().await;
        None
    }
}

impl Attempt {
    async fn is_applied_by(&self, replicas: &[Arc<Shard>]) -> bool {
        let catching_up = join_all(Vec::from_iter(replicas.iter().map(|it| it.catch_up())));
        let timeout = self.routes.server.counters.cross_shard.overdue_after();
        tokio::time::timeout(timeout, catching_up).await.is_ok_and(|all| !all.contains(&false))
    }
}

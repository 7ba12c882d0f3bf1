//! Routes an attempt's slots to shards, and calls several shards concurrently.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::failure::Failure;
use super::renewing::Scope;
use crate::clock;
use crate::cluster::forwarding::reroute::Hints;
use crate::cluster::node::router::Router;
use crate::cluster::participants::{Participants, Patience};
use crate::fail_point::FailPoint;
use crate::limits::{CROSS_SHARD_MAX_MS_DEFAULT, DRIVER_SILENCE_MAX, TRANSACTION_MAX_BYTES};
use crate::ordered::{IntoTree, VecMap};
use crate::runtime::join_all;
use crate::server::Server;
use crate::shard::MEMORY_BYTES;
use crate::shard::locks::{Call, Response, TransactionId};
use crate::types::{ReadPolicy, ShardId, Slot, UnixMs};

/// How long an attempt that may hold locks searches for a leader. Covers a leadership transfer, but not an election.
const SHORT_SEARCH: Duration = Duration::from_millis(50);
/// How long to search for a leader with one routing table.
const LONG_SEARCH: Duration = Duration::from_millis(500);
/// How long after a request's deadline a response is still accepted.
const ANSWER_GRACE: Duration = Duration::from_secs(1);
/// How long a leader with a quorum may take to respond. Covers a saturated link, and a script's default time limit.
const BUSY_MAX: Duration = Duration::from_secs(70);
/// The highest values of `cross-shard-max-ms` and `cross-shard-max-bytes`.
const ONLY_SHARD_LIMITS: (Duration, u64) =
    (Duration::from_millis(CROSS_SHARD_MAX_MS_DEFAULT), TRANSACTION_MAX_BYTES as u64);
/// A run's values exist about four times on the driver's node, so they may take the memory divided by this.
const MEMORY_DIVISOR: u64 = 8;

/// Returns timeouts with only a short leader search, for calls that change nothing and can simply be retried.
pub(super) fn brief(deadline: Instant) -> Patience {
    let now = clock::instant();
    Patience { search_until: now + SHORT_SEARCH, answer_by: deadline.max(now) + ANSWER_GRACE }
}

/// Returns timeouts that end both the leader search and the wait for a response at `deadline`.
pub(super) fn until(deadline: Instant) -> Patience {
    Patience { search_until: deadline, answer_by: deadline }
}

/// Returns timeouts that tolerate a slow leader. The call still ends if that leader is replaced or disconnected.
pub(super) fn patient(search_until: Instant) -> Patience {
    Patience { search_until, answer_by: search_until.max(clock::instant()) + BUSY_MAX }
}

/// Like `patient`, for the steps of an attempt, which may hold locks and so does not wait for an election.
pub(super) fn step_patience() -> Patience {
    patient(clock::instant() + SHORT_SEARCH)
}

/// The owner of each slot, as one attempt assumes it.
#[derive(Clone)]
pub(super) struct Routes {
    pub(super) server: Arc<Server>,
    router: Arc<Router>,
    /// Overrides for the slots for which the routing table has proved wrong.
    moved: BTreeMap<Slot, ShardId>,
    /// The read policy of [`Self::call_all`].
    policy: ReadPolicy,
}

impl Routes {
    pub(super) fn new(server: &Arc<Server>) -> Self {
        Self { server: Arc::clone(server), router: server.router(), moved: BTreeMap::new(), policy: ReadPolicy::Lease }
    }

    /// Sets the read policy for the calls that validate a read, which are not logged.
    pub(super) fn with_policy(self, policy: ReadPolicy) -> Self {
        Self { policy, ..self }
    }

    pub(super) fn participants(&self) -> Participants<'_> {
        Participants { node: self.server.cluster.as_deref(), router: &self.router }
    }

    /// Returns the shard of a slot. With an empty routing table, returns a nonexistent shard, which has no leader.
    pub(super) fn shard_of(&self, slot: Slot) -> ShardId {
        match self.moved.get(&slot) {
            Some(shard) => *shard,
            None if self.router.is_empty() => ShardId(u32::MAX),
            None => self.router.target(self.router.position_of(slot)).id(),
        }
    }

    /// Returns a run's time and size limits. With one shard these are the maximums: no request then crosses shards, so
    /// the `cross-shard-max-*` settings do not apply. The memory always bounds the size.
    pub(super) fn limits(&self) -> (Duration, u64) {
        let is_undivided = self.router.is_undivided() && self.moved.is_empty();
        let (time, bytes) = if is_undivided { ONLY_SHARD_LIMITS } else { self.server.cross_shard_limits() };
        (time, bytes.min(*MEMORY_BYTES / MEMORY_DIVISOR))
    }

    pub(super) fn divide(&self, slots: impl IntoIterator<Item = Slot>) -> VecMap<ShardId, Vec<Slot>> {
        let mut shards = VecMap::<ShardId, Vec<Slot>>::new();
        for slot in slots {
            shards.entry(self.shard_of(slot)).or_default().push(slot);
        }
        shards
    }

    pub(super) fn failure(&self, shard: ShardId, response: Response) -> Failure {
        Failure::of(shard, response, self.limits().1)
    }

    /// Calls several leaders concurrently, and returns the responses in the order of the calls. The fail point is
    /// reached at the first response.
    pub(super) async fn call_all(
        &self,
        calls: Vec<(ShardId, Call)>,
        patience: Patience,
        fail_point: Option<FailPoint>,
    ) -> Vec<(ShardId, Response)> {
        let mut calling = Vec::with_capacity(calls.len());
        for (shard, call) in calls {
            calling.push(async move {
                let (response, _) = self.participants().call_with_policy(shard, &call, patience, self.policy).await;
                if let Some(fail_point) = fail_point {
                    fail_point.reach();
                }
                (shard, response)
            });
        }
        join_all(calling).await
    }

    /// Like `call_all`, but a response counts as lost once it has taken twice as long as the first, plus `lag_max`.
    pub(super) async fn call_all_within(
        &self,
        lag_max: Duration,
        calls: Vec<(ShardId, Call)>,
        patience: Patience,
        fail_point: Option<FailPoint>,
    ) -> Vec<(ShardId, Response)> {
        let (begun, has_response) = (clock::instant(), &watch::Sender::new(false));
        let mut calling = Vec::with_capacity(calls.len());
        for (shard, call) in calls {
            let lagging = async move {
                drop(has_response.subscribe().wait_for(|&has| has).await);
                tokio::time::sleep(begun.elapsed() + lag_max).await;
            };
            calling.push(async move {
                let response = tokio::select! {
                    biased;
                    mut responses = self.call_all(vec![(shard, call)], patience, fail_point) => responses.remove(0),
                    () = lagging => (shard, Response::Unknown),
                };
                has_response.send_replace(true);
                response
            });
        }
        join_all(calling).await
    }

    pub(super) async fn renew(self, due: Vec<(TransactionId, Scope)>) {
        let mut calls = Vec::new();
        for target in self.router.targets() {
            for &(id, _) in due.iter().filter(|(_, scope)| scope.as_ref().is_none_or(|it| it.contains(&target.id()))) {
                // A trial may run on this node's follower.
                target.local().inspect(|replica| replica.locks.renew(id));
                calls.push((target.id(), Call::Renew { id }));
            }
        }
        let responses = self.call_all(calls, until(clock::instant() + DRIVER_SILENCE_MAX / 2), None).await;
        for (shard, _) in responses.into_iter().filter(|(_, response)| *response == Response::Behind) {
            self.server.driver.renewals.stop_on(shard);
        }
    }

    /// Returns the shards of these slots that have no known leader.
    pub(super) fn doubtful(&self, slots: &[Slot]) -> BTreeSet<ShardId> {
        let mut shards: BTreeSet<ShardId> = slots.iter().map(|&slot| self.shard_of(slot)).into_set();
        shards.retain(|&shard| !self.participants().has_leader(shard));
        shards
    }

    /// Searches briefly for the leaders of some shards, and returns the shards that still have none.
    pub(super) async fn leaderless(&self, shards: BTreeSet<ShardId>, deadline: Instant) -> BTreeSet<ShardId> {
        // This call changes nothing, and only a leader with a quorum responds to it.
        let probe = |shard| (shard, Call::Holds { watches: Vec::new(), time: UnixMs::default() });
        let probes: Vec<(ShardId, Call)> = shards.into_iter().map(probe).collect();
        let patience = Patience { search_until: deadline.min(clock::instant() + LONG_SEARCH), ..brief(deadline) };
        let responses = self.call_all(probes, patience, None).await;
        let silent = responses.into_iter().filter(|(_, it)| matches!(it, Response::NotLeader(_) | Response::Unknown));
        silent.map(|(shard, _)| shard).into_set()
    }
}

/// The routing hints that a request's earlier attempts have collected.
#[derive(Default)]
pub(super) struct Rounds {
    hints: Hints,
    moved: BTreeSet<Slot>,
    suspect: Option<ShardId>,
}

impl Rounds {
    pub(super) fn learn(&mut self, failure: &Failure) {
        match failure {
            Failure::Moved(moved) => {
                self.hints.learn(moved);
                self.moved.extend(moved.slots.iter().map(|&(slot, _)| slot));
            }
            Failure::NoLeader(shard) => self.suspect = Some(*shard),
            _ => {}
        }
    }

    /// Returns the routes for the next attempt, once the shards of `slots` have leaders. Backs off only for retries.
    pub(super) async fn next(
        &mut self,
        server: &Arc<Server>,
        slots: &[Slot],
        deadline: Instant,
    ) -> Result<Routes, Failure> {
        self.hints.next_round().await;
        let mut routes = Routes::new(server);
        if !self.moved.is_empty()
            && let Some(state) = server.cluster.as_ref().and_then(|node| node.state())
        {
            let owner = |&slot: &Slot| self.hints.shard_of(&state, slot).map(|shard| (slot, shard));
            routes.moved = self.moved.iter().filter_map(owner).into_map();
        }
        let mut doubtful = routes.doubtful(slots);
        doubtful.extend(self.suspect.take());
        if !doubtful.is_empty() {
            let leaderless = routes.leaderless(doubtful, deadline).await;
            if let Some(&shard) = leaderless.first() {
                return Err(Failure::NoLeader(shard));
            }
        }
        Ok(routes)
    }
}

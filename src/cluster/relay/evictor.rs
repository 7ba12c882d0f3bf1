//! The task that keeps a node below its memory limits, with or without a cluster.
//!
//! A round has two steps. First the evictor asks the leader of each shard with a local replica for an offer of
//! candidate keys. Then it asks the leaders to evict the highest-ranked ones. So a shard with cold keys loses more than
//! one with hot keys, and a node that has only followers frees memory too.
//!
//! The evictor compares the limit with the sizes that the leaders report, not with those of the local replicas. A
//! lagging follower still holds keys that were already evicted, and would otherwise cause more evictions.
//!
//! A leader rejects requests from a node whose policies or keyspaces differ from its own, so that a misconfiguration on
//! one node cannot delete data.

use std::cmp::Reverse;
use std::sync::{Arc, Weak};
use std::time::Duration;

use twox_hash::XxHash3_64;

use crate::bus::{Body, BusError, Class};
use crate::cluster::node::router::{Router, Target};
use crate::cluster::node::subscriber::Subscriber;
use crate::cluster::node::{ClusterNode, OptionalNode, services};
use crate::codec::{Decode, Encode};
use crate::limits::{EVICTION_ROUND_MAX_KEYS, EVICTION_SAMPLES_MAX};
use crate::runtime::join_all;
use crate::settings::{Setting, Settings};
use crate::shard::{Candidate, Inquiry, Offer, Shard};
use crate::stats::Counters;
use crate::stats::budget::{Budget, Demand, bytes_in, evictable};
use crate::stats::process::Seldom;
use crate::storage::KeyspaceRules;
use crate::types::ShardId;
use crate::types::eviction::{Amount, Order};
use crate::types::rng::Rng;
use crate::{clock, codec};

/// The timeout for each of a round's two steps.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay after a round that freed nothing.
const RETRY: Duration = Duration::from_millis(5);
/// A round evicts at most the evictable bytes divided by this, because several nodes may evict the same excess.
const ROUND_DIVISOR: u64 = 16;
/// A follower asks the leaders to hold back writes when it exceeds its limit by the limit divided by this.
const BEHIND_DIVISOR: u64 = 8;
/// The fewest keys that a round samples.
const SAMPLES_MIN: u64 = 64;
/// The keys sampled per victim, as a multiple of `maxmemory-samples`. Unlike Redis, kvorum has no eviction pool.
const SAMPLES_FACTOR: u64 = 2;

/// A step of a round. On the bus it is preceded by the sender's [`fingerprint`].
#[derive(Encode, Decode)]
enum Request {
    Offer(Inquiry),
    Evict { victims: Vec<Candidate>, is_behind: bool },
}

#[derive(Encode, Decode)]
enum Response {
    Offer(Offer),
    Evicted,
    /// The replica is not the leader, or cannot write now.
    Unable,
}

async fn respond(shard: &Shard, rules: &KeyspaceRules, request: Request) -> Response {
    match request {
        Request::Offer(inquiry) => shard.offer(inquiry, rules).await.map_or(Response::Unable, Response::Offer),
        Request::Evict { victims, .. } if shard.evict(&victims).await => Response::Evicted,
        Request::Evict { .. } => Response::Unable,
    }
}

/// Returns a hash of the settings that decide which keys may be evicted.
fn fingerprint(budget: &Budget) -> u64 {
    let keyspaces: Vec<_> = budget.keyspaces().iter().map(|keyspace| (keyspace.db.0, &keyspace.prefix)).collect();
    XxHash3_64::oneshot(&codec::encode(&(keyspaces, budget.policies())).expect("lists of numbers can be encoded"))
}

pub(in crate::cluster) fn serve(node: &Arc<ClusterNode>) {
    node.bus.serve(
        services::EVICTION,
        node.frame_handler(|node, incoming| async move {
            let shard = node.shard(ShardId(incoming.group)).ok_or("it has no replica of the shard")?;
            let (theirs, request): (u64, Request) =
                codec::decode(&incoming.payload).map_err(|error| error.to_string())?;
            if theirs != fingerprint(&shard.counters.budget) {
                return Err("its maxmemory-policy or its keyspaces are different".to_owned());
            }
            if let Request::Evict { is_behind, .. } = request {
                shard.counters.budget.hold_for_follower(incoming.node, is_behind);
            }
            let rules = Arc::clone(&node.factory.rules);
            node.on_workers(async move {
                let response = respond(&shard, &rules, request).await;
                codec::encode(&response).map(Body::from).map_err(|error| error.to_string())
            })
            .await
        }),
    );
}

pub(crate) struct Evictor {
    settings: Arc<Settings>,
    rules: KeyspaceRules,
    counters: Arc<Counters>,
    cluster: OptionalNode,
    refusals: Seldom,
}

impl Evictor {
    pub(crate) fn new(settings: Arc<Settings>, counters: Arc<Counters>, cluster: OptionalNode) -> Self {
        Self { rules: settings.keyspace_rules(), settings, counters, cluster, refusals: Seldom::default() }
    }

    /// Evicts keys whenever the memory budget demands it, until the server shuts down.
    pub(crate) async fn run(self, server: Weak<dyn Subscriber>) {
        let budget = &self.counters.budget;
        loop {
            budget.demanded.notified().await;
            if self.cluster.as_ref().is_some_and(|node| !node.shared.has_current_settings()) {
                // Wait for the cluster's current settings. The next memory sample repeats the demand.
                continue;
            }
            let Some(router) = server.upgrade().map(|server| server.router()) else { return };
            let mut freed = None;
            // Handle the node-wide limit last, because the keyspaces' evictions may already satisfy it.
            for scope in 0..=budget.keyspaces().len() {
                let Some(demand) = budget.demand(scope) else { continue };
                let freed_bytes = self.round(&router, &demand).await;
                budget.note_freed(scope, freed_bytes);
                freed = freed.max(Some(freed_bytes));
                budget.demanded.notify_one();
            }
            if freed == Some(0) {
                tokio::time::sleep(RETRY).await;
            }
        }
    }

    /// Evicts some keys, and returns their size in bytes.
    async fn round(&self, router: &Router, demand: &Demand) -> u64 {
        let Some((inquiry, round_max_bytes)) = self.plan(demand) else { return 0 };
        let replicas: Vec<_> = router.targets().iter().filter_map(|it| Some((it, &**it.local()?))).collect();
        let mut asking = Vec::new();
        for &replica in &replicas {
            asking.push(self.ask(replica, Request::Offer(inquiry)));
        }
        let (mut bytes, mut candidates) = (self.bytes_without_slots(router, demand), Vec::new());
        for (position, response) in join_all(asking).await.into_iter().enumerate() {
            let own_bytes = replicas[position].1.space.reported_bytes(demand.scope);
            if let Some(Response::Offer(offer)) = response {
                bytes += offer.bytes;
                candidates.extend(offer.candidates.into_iter().map(|candidate| (position, candidate)));
            } else {
                bytes += own_bytes;
            }
        }
        // The limit may have been raised in the meantime.
        let Some(Demand { target_bytes, ceiling_bytes, .. }) = self.counters.budget.demand(demand.scope) else {
            return 0;
        };
        let end_bytes = target_bytes.max(bytes.saturating_sub(round_max_bytes));
        candidates.sort_unstable_by_key(|(_, candidate)| Reverse(candidate.rank));
        let mut victims: Vec<Vec<Candidate>> = replicas.iter().map(|_| Vec::new()).collect();
        for (position, candidate) in candidates.into_iter().take(inquiry.keys_max) {
            if bytes <= end_bytes {
                break;
            }
            bytes = bytes.saturating_sub(candidate.bytes);
            victims[position].push(candidate);
        }
        let is_behind = ceiling_bytes.is_some_and(|ceiling| bytes > ceiling + ceiling / BEHIND_DIVISOR);
        let mut evicting = Vec::new();
        for (replica, victims) in replicas.into_iter().zip(victims).filter(|(_, victims)| !victims.is_empty()) {
            evicting.push(async move {
                let bytes: u64 = victims.iter().map(|victim| victim.bytes).sum();
                let response = self.ask(replica, Request::Evict { victims, is_behind }).await;
                if matches!(response, Some(Response::Evicted)) { bytes } else { 0 }
            });
        }
        join_all(evicting).await.into_iter().sum()
    }

    /// Returns the size of the replicas that are not in the routing table. Their keys are incoming or left over from a
    /// migration, and cannot be evicted.
    fn bytes_without_slots(&self, router: &Router, demand: &Demand) -> u64 {
        let Some(node) = self.cluster.as_ref() else { return 0 };
        let mut replicas = node.shards.by_id();
        router.targets().iter().for_each(|target| _ = replicas.remove(&target.id()));
        replicas.values().map(|shard| shard.space.reported_bytes(demand.scope)).sum()
    }

    /// Returns the request for candidate keys and the round's limit in bytes, or `None` if nothing is evictable.
    fn plan(&self, demand: &Demand) -> Option<(Inquiry, u64)> {
        let keyspaces = demand.usage.iter().zip(&demand.policies);
        let keyspaces = keyspaces.filter_map(|(&amounts, &policy)| Some((policy.order()?, evictable(amounts, policy))));
        // Ranks from different eviction orders, such as LRU and TTL, are not comparable. So each round uses one order,
        // chosen at random and weighted by evictable bytes.
        let all_bytes: u64 = keyspaces.clone().map(|(_, amount)| amount.bytes).sum();
        let (drawn, mut passed) = (Rng::new(self.counters.next_read_seed()).below(all_bytes.max(1)), 0);
        let (order, _) = keyspaces.clone().find(|(_, amount)| {
            passed += amount.bytes;
            drawn < passed
        })?;
        let Amount { keys, bytes } = keyspaces.filter(|(it, _)| *it == order).map(|(_, amount)| amount).sum();
        let round_max_bytes = bytes.div_ceil(ROUND_DIVISOR);
        let excess_bytes = bytes_in(&demand.usage, demand.scope).saturating_sub(demand.target_bytes);
        let samples_each = match order {
            Order::Random => 1,
            Order::Lru | Order::Lfu | Order::Ttl => {
                (self.settings.unsigned(Setting::MaxmemorySamples) * SAMPLES_FACTOR).min(EVICTION_SAMPLES_MAX)
            }
        };
        let victims = excess_bytes.min(round_max_bytes).div_ceil(bytes.div_ceil(keys));
        let victims = victims.min(EVICTION_SAMPLES_MAX / samples_each).min(EVICTION_ROUND_MAX_KEYS as u64);
        let stride = keys / (victims * samples_each).max(SAMPLES_MIN);
        Some((Inquiry { scope: demand.scope, order, stride, keys_max: victims as usize }, round_max_bytes))
    }

    /// Sends a request to a shard's leader, local or remote.
    async fn ask(&self, (target, shard): (&Target, &Shard), request: Request) -> Option<Response> {
        if shard.is_leader() {
            return tokio::time::timeout(STEP_TIMEOUT, respond(shard, &self.rules, request)).await.ok();
        }
        let node = self.cluster.as_ref()?;
        let leader = target.leader(node.number, None)?.into();
        let payload = codec::encode(&(fingerprint(&self.counters.budget), request)).ok()?;
        // Avoid `Class::Forward`: forwarded commands may be waiting for the memory that this request frees.
        match node.bus.call(&leader, Class::Raft, services::EVICTION, target.id().0, payload, STEP_TIMEOUT).await {
            Ok(answer) => codec::decode(&answer).ok(),
            Err(error) => {
                if matches!(error, BusError::Refused(_)) && self.refusals.say(clock::now().0).is_some() {
                    tracing::warn!(
                        shard = target.id().0,
                        %error,
                        "maxmemory is reached, but the shard's leader refuses to evict keys"
                    );
                }
                None
            }
        }
    }
}

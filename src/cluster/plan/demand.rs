//! Plans by the clients' demand: which node should lead because the requests enter there, and when to split the shards.
//!
//! A wish counts only when every round has had it for some time, and the thresholds for undoing one are lower.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use super::balance::DATA_AGE;
use crate::cluster::metadata::records::{Split, SplitCause};
use crate::limits::SHARDS_MAX;
use crate::types::NodeId;

/// Fewer requests a second say nothing about where the clients are.
const REQUESTS_MIN: f64 = 100.0;
/// A node gets the leaders with this share of all requests, and keeps them down to [`KEEPING_SHARE`].
const GAINING_SHARE: f64 = 0.8;
const KEEPING_SHARE: f64 = 0.6;
/// A node that needs others less often a second gains nothing by leading.
const REMOTE_MIN: f64 = 10.0;
/// A node that uses this share of its cores is saturated.
const SATURATED: f64 = 0.85;
/// After saturation, the leaders stay spread until the requests have fallen to this share.
const RELIEVED: f64 = 0.7;
/// The cores that one shard's writes may take.
const WRITES_MAX: f64 = 0.5;
/// With a larger share of blocks, scripts and commands on several keys, a split would cost more than it gains.
const COMPOUND_SHARE_MAX: f64 = 0.1;

/// What a node has done lately. Counts are per second.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::cluster) struct NodeDemand {
    /// The requests of all its clients.
    pub(in crate::cluster) requests: f64,
    /// Those of clients that are not redirected to the leaders.
    pub(in crate::cluster) plain: f64,
    /// Forwarded batches, and requests across shards.
    pub(in crate::cluster) remote: f64,
    /// Blocks, scripts, and commands on several keys.
    pub(in crate::cluster) compound: f64,
    /// The share of its cores that it uses.
    pub(in crate::cluster) cpu: f64,
    pub(in crate::cluster) leads: bool,
}

/// The facts of one round.
#[derive(Clone, Debug, Default)]
pub(in crate::cluster) struct Demand {
    /// Its length in half-lives of the load average.
    pub(in crate::cluster) half_lives: f64,
    pub(in crate::cluster) nodes: BTreeMap<NodeId, NodeDemand>,
    pub(in crate::cluster) machines: usize,
    pub(in crate::cluster) shards: usize,
    /// The most shards for which there are cores.
    pub(in crate::cluster) shards_by_cores: usize,
    /// The fewest shards that are small enough.
    pub(in crate::cluster) shards_by_size: usize,
    /// The cores that the busiest shard's writes take, without those to its busiest slot, which no split divides.
    pub(in crate::cluster) writes: f64,
}

/// A wish, and for how many half-lives it has been the same.
#[derive(Default)]
struct Lasting<T>(T, f64);

impl<T: PartialEq> Lasting<T> {
    fn age(&mut self, wish: T, half_lives: f64) -> f64 {
        let before = if wish == self.0 { self.1 } else { 0.0 };
        *self = Self(wish, before + half_lives);
        self.1
    }
}

/// The memory of earlier rounds.
#[derive(Default)]
pub(in crate::cluster) struct DemandPlanner {
    /// With whether the cluster is idle.
    client_node: Lasting<(Option<NodeId>, bool)>,
    split: Lasting<Option<Split>>,
    /// The node that the leaders have saturated, with its requests at that time.
    saturated: Option<(NodeId, f64)>,
}

impl Demand {
    fn total(&self, of: fn(&NodeDemand) -> f64) -> f64 {
        self.nodes.values().map(of).sum()
    }

    fn wanted_split(&self) -> Option<Split> {
        let nodes = self.nodes.len().max(1);
        let more = |least: usize| least.max(2 * self.shards).next_multiple_of(nodes).min(SHARDS_MAX);
        let is_leader_saturated = self.nodes.values().any(|node| node.leads && node.cpu >= SATURATED);
        let (shards, cause) = if self.shards_by_size > self.shards {
            (more(self.shards_by_size), SplitCause::Size)
        } else if self.total(|node| node.compound) > COMPOUND_SHARE_MAX * self.total(|node| node.requests) {
            return None;
        } else if self.writes > WRITES_MAX {
            (more(0).min(self.shards_by_cores), SplitCause::Writes)
        } else if is_leader_saturated && self.machines > 1 && self.total(|node| node.requests) >= REQUESTS_MIN {
            (nodes.min(SHARDS_MAX), SplitCause::LeaderCpu)
        } else {
            return None;
        };
        (shards > self.shards).then_some(Split { shards, cause })
    }
}

impl DemandPlanner {
    /// The node that should lead all its shards, where `now` does so far.
    pub(in crate::cluster) fn client_node(&mut self, demand: &Demand, now: Option<NodeId>) -> Option<NodeId> {
        /// Half-lives for which a wish has to last, and for which the leaders stay without requests.
        const AGE: f64 = 0.5;
        const IDLE_AGE: f64 = 10.0;
        let all = demand.total(|node| node.requests);
        let is_saturated = |node: &NodeDemand| demand.shards > 1 && node.cpu >= SATURATED;
        let deserves = |&(&id, node): &(&NodeId, &NodeDemand)| {
            let would_saturate = self.saturated.is_some_and(|(it, plain)| it == id && node.plain > RELIEVED * plain);
            let gains = node.plain >= GAINING_SHARE * all && node.remote >= REMOTE_MIN && !would_saturate;
            !is_saturated(node) && (gains || (now == Some(id) && node.plain >= KEEPING_SHARE * all))
        };
        let is_idle = all < REQUESTS_MIN;
        let wish = demand.nodes.iter().find(deserves).filter(|_| !is_idle).map(|(id, _)| *id);
        let age_min = if is_idle { IDLE_AGE } else { AGE };
        if self.client_node.age((wish, is_idle), demand.half_lives) < age_min || wish == now {
            return now;
        }
        self.saturated = now.and_then(|id| Some((id, demand.nodes.get(&id).filter(|it| is_saturated(it))?.plain)));
        wish
    }

    /// The split that is due, if any.
    pub(in crate::cluster) fn split(&mut self, demand: &Demand) -> Option<Split> {
        let wish = demand.wanted_split();
        let age = self.split.age(wish, demand.half_lives);
        wish.filter(|_| age >= DATA_AGE as f64)
    }
}

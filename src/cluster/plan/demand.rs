//! Decides whether one node should lead its shards because most requests enter there. If the nodes' zones count as
//! sites (`ClusterState::has_sites`), one node stands for each site.
//!
//! A change takes effect only once its conditions have held for some time. The thresholds have hysteresis.

#[cfg(test)]
mod tests;

use crate::ordered::VecMap;
use crate::types::NodeId;

/// Below this many requests per second, the cluster counts as idle.
pub(in crate::cluster) const REQUESTS_MIN: f64 = 100.0;
/// A node gets the leaders if its `plain` requests are this share of all requests, and keeps them down to
/// [`KEEPING_SHARE`].
const GAINING_SHARE: f64 = 0.8;
const KEEPING_SHARE: f64 = 0.6;
/// A node with fewer remote requests per second than this gains nothing by leading.
const REMOTE_MIN: f64 = 10.0;
/// Between sites, a forwarded request costs a long round trip, so both minimum rates are lower by this factor.
const SITE_DISCOUNT: f64 = 0.05;
/// A node that uses this share of its cores is saturated.
pub(in crate::cluster) const SATURATED: f64 = 0.85;
/// A node that lost the leaders by saturation regains them only once its request rate has fallen to this fraction of
/// the rate at saturation.
const RELIEVED: f64 = 0.7;

/// A node's recent activity. Counts are per second.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::cluster) struct NodeDemand {
    /// The requests of all the node's clients.
    pub(in crate::cluster) requests: f64,
    /// The requests of clients that are not redirected to the leaders.
    pub(in crate::cluster) plain: f64,
    /// Forwarded batches and cross-shard requests.
    pub(in crate::cluster) remote: f64,
    /// An estimate of the requests that may cross slots: those in MULTI blocks, scripts and some multi-key commands.
    pub(in crate::cluster) compound: f64,
    /// The fraction of its cores that the node uses.
    pub(in crate::cluster) cpu: f64,
    pub(in crate::cluster) leads: bool,
}

#[derive(Clone, Debug, Default)]
pub(in crate::cluster) struct Demand {
    /// The round's length, in half-lives of the load average.
    pub(in crate::cluster) half_lives: f64,
    pub(in crate::cluster) nodes: VecMap<NodeId, NodeDemand>,
    pub(in crate::cluster) shards: usize,
    /// Whether each entry of `nodes` is the total of a site.
    pub(in crate::cluster) is_by_site: bool,
}

/// A value, and how long it has not changed, in half-lives of the load average.
#[derive(Default)]
pub(super) struct Persistence<T>(T, f64);

impl<T: PartialEq> Persistence<T> {
    pub(super) fn age(&mut self, wish: T, half_lives: f64) -> f64 {
        let before = if wish == self.0 { self.1 } else { 0.0 };
        *self = Self(wish, before + half_lives);
        self.1
    }
}

#[derive(Default)]
pub(in crate::cluster) struct DemandPlanner {
    /// The desired client node, and whether the cluster is idle.
    client_node: Persistence<(Option<NodeId>, bool)>,
    /// The node that became saturated while it led all its shards, with its request rate at that time.
    saturated: Option<(NodeId, f64)>,
}

impl Demand {
    pub(in crate::cluster) fn total(&self, of: fn(&NodeDemand) -> f64) -> f64 {
        self.nodes.values().map(of).sum()
    }

    /// Adds up the requests of each site, under the node that `representative` returns for its members. A site's CPU
    /// usage is that of its busiest node.
    pub(in crate::cluster) fn by_site(&self, representative: impl Fn(NodeId) -> NodeId) -> Self {
        let mut sites = VecMap::<NodeId, NodeDemand>::new();
        for (id, node) in &self.nodes {
            let site = sites.entry(representative(*id)).or_default();
            site.requests += node.requests;
            site.plain += node.plain;
            site.remote += node.remote;
            site.cpu = site.cpu.max(node.cpu);
        }
        Self { nodes: sites, is_by_site: true, ..*self }
    }
}

impl DemandPlanner {
    /// Returns the node that should lead all shards that it holds. `now` is the current one.
    pub(in crate::cluster) fn client_node(&mut self, demand: &Demand, now: Option<NodeId>) -> Option<NodeId> {
        /// How long the conditions for a change must hold, in half-lives of the load average: normally, and when idle.
        const AGE: f64 = 0.5;
        const IDLE_AGE: f64 = 10.0;
        let all = demand.total(|node| node.requests);
        let discount = if demand.is_by_site { SITE_DISCOUNT } else { 1.0 };
        let is_saturated = |node: &NodeDemand| demand.shards > 1 && node.cpu >= SATURATED;
        let deserves = |&(&id, node): &(&NodeId, &NodeDemand)| {
            let would_saturate = self.saturated.is_some_and(|(it, plain)| it == id && node.plain > RELIEVED * plain);
            let gains = node.plain >= GAINING_SHARE * all && node.remote >= discount * REMOTE_MIN && !would_saturate;
            !is_saturated(node) && (gains || (now == Some(id) && node.plain >= KEEPING_SHARE * all))
        };
        let is_idle = all < discount * REQUESTS_MIN;
        if is_idle && demand.is_by_site {
            // Keep the leaders where they are, because the clients are likely to return to the same site.
            return now;
        }
        let wish = demand.nodes.iter().find(deserves).filter(|_| !is_idle).map(|(id, _)| *id);
        let age_min = if is_idle { IDLE_AGE } else { AGE };
        if self.client_node.age((wish, is_idle), demand.half_lives) < age_min || wish == now {
            return now;
        }
        self.saturated = now.and_then(|id| Some((id, demand.nodes.get(&id).filter(|it| is_saturated(it))?.plain)));
        wish
    }
}

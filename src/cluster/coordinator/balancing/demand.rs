//! Gathers the nodes' request counts, and commits the decisions of the [`DemandPlanner`] and the [`Sizer`].

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::Instant;

use super::{TIMEOUT, gather, policy};
use crate::cluster::coordinator::census::{self, Census};
use crate::cluster::coordinator::error::BalanceError;
use crate::cluster::coordinator::sizing;
use crate::cluster::coordinator::survey::Survey;
use crate::cluster::legacy::settings::forbids_transactions;
use crate::cluster::metadata::Transaction;
use crate::cluster::metadata::records::{Choice, ShardCount, Split, SplitCause};
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::reports::Reports;
use crate::cluster::node::{ClusterNode, services};
use crate::cluster::plan::demand::{Demand, DemandPlanner, NodeDemand, REQUESTS_MIN, SATURATED};
use crate::cluster::plan::evidence::Evidence;
use crate::cluster::plan::ideal_shards;
use crate::cluster::plan::sizing::{Facts, Load, Sizer};
use crate::codec::{Decode, Encode};
use crate::command::{CommandSpec, Flags, Handler, MultiKey, ServerCommand, table};
use crate::ordered::{IntoTree, VecMap};
use crate::settings::Setting;
use crate::types::{NodeId, ShardId};

/// A MULTI/EXEC block is assumed to contain this many requests.
const REQUESTS_PER_BLOCK: u64 = 10;

/// A node's cumulative counters; see [`NodeDemand`].
#[derive(Clone, Copy, Encode, Decode)]
struct Requests {
    plain: u64,
    redirected: u64,
    remote: u64,
    compound: u64,
    cores: usize,
}

fn requests(node: &ClusterNode) -> Requests {
    let (counters, forwarding) = (&node.factory.counters, &node.forwarding);
    let driven = [&counters.cross_shard.direct, &counters.cross_shard.locked, &counters.cross_shard.validated];
    let is_exec = |spec: &CommandSpec| matches!(spec.handler, Handler::Server(ServerCommand::Exec));
    let is_compound = |spec: &&CommandSpec| {
        spec.flags.has(Flags::SCRIPT)
            || spec.keys.len() > 1
            || spec.multi_key == MultiKey::Strings
            || spec.is_set_operation()
            || is_exec(spec)
    };
    let weight = |spec: &CommandSpec| if is_exec(spec) { REQUESTS_PER_BLOCK } else { 1 };
    Requests {
        plain: forwarding.requests(false),
        redirected: forwarding.requests(true),
        remote: forwarding.forwarded_batches() + driven.iter().map(|count| count.load(Relaxed)).sum::<u64>(),
        compound: table::all().filter(is_compound).map(|spec| weight(spec) * counters.of(spec).calls()).sum(),
        cores: census::cores(node),
    }
}

pub(super) fn serve(node: &Arc<ClusterNode>) {
    node.bus.serve(services::REQUESTS, node.handler(|node, _, ()| async move { Ok(requests(&node)) }));
}

/// Returns the node that represents a node's zone: `state.client_node` if it is there, or else the zone's first node.
fn representative(state: &ClusterState, node: NodeId) -> NodeId {
    let mut candidates = state.client_node.iter().chain(state.nodes.keys()).copied();
    candidates.find(|other| state.details(*other).zone == state.details(node).zone).unwrap_or(node)
}

#[derive(Default)]
pub(super) struct DemandRounds {
    last: VecMap<NodeId, Requests>,
    planner: DemandPlanner,
    sizer: Sizer,
}

impl DemandRounds {
    /// Runs a round. `interval` is the time since the previous one.
    pub(super) async fn follow(&mut self, node: &ClusterNode, interval: Duration) -> Result<(), BalanceError> {
        let state = node.state().ok_or(BalanceError::NoCluster)?;
        let before = std::mem::replace(&mut self.last, gather(node, &state, services::REQUESTS, requests).await);
        let demand =
            node.coordinator.evidence.lock().as_ref().map(|it| self.demand(node, &state, it, (&before, interval)));
        let (demand, load) = demand.ok_or(BalanceError::LoadUnknown)?;
        *node.coordinator.load.lock() = Some(load);
        let by_site = state.has_sites().then(|| demand.by_site(|node| representative(&state, node)));
        let client_node = self.planner.client_node(by_site.as_ref().unwrap_or(&demand), state.client_node);
        let count = self.shard_count(&state, &Survey::new(Reports::gather(node, &state).await, node), &demand);
        if state.is_paused || (client_node == state.client_node && count == state.sharding.count) {
            return Ok(());
        }
        let mut next = ClusterState { client_node, ..(*state).clone() };
        if count != state.sharding.count {
            next.set_shard_count(count);
        }
        if !node
            .commit(Transaction::new(Some(state.epoch), next.changes_since(&state)?), Instant::now() + TIMEOUT)
            .await?
        {
            return Err(BalanceError::Conflict);
        }
        match count {
            _ if count == state.sharding.count => {}
            ShardCount::OnDemand(Some(it)) => {
                tracing::info!("balance: splitting into {} shards, because {}", it.shards, it.cause.text());
            }
            _ => tracing::info!("balance: {}", sizing::describe(&next).as_deref().unwrap_or("one shard is enough")),
        }
        match client_node {
            _ if client_node == state.client_node => {}
            Some(it) => {
                let place = next.client_site().map_or_else(|| state.address(it), |zone| format!("zone {zone:?}"));
                tracing::info!("balance: leaders move to {place}, where most requests enter");
            }
            None => tracing::info!("balance: leaders are spread evenly again"),
        }
        Ok(())
    }

    /// Returns the `ShardCount` that the metadata should have after this round.
    fn shard_count(&mut self, state: &ClusterState, survey: &Survey, demand: &Demand) -> ShardCount {
        let (count, facts) = (state.sharding.count, sizing::facts(state, survey));
        if !sizing::is_stable(state, survey) || (facts.shards == 1 && forbids_transactions(state)) {
            self.sizer = Sizer::default();
            return count;
        }
        match count {
            ShardCount::Chosen(choice) => ShardCount::Chosen(self.sizer.decide(&facts, choice, demand.half_lives)),
            // Only splits by size or load are decided here. For load, the fraction of cross-slot requests is estimated
            // from the command counts.
            ShardCount::OnDemand(_) => {
                let crossing = Some(demand.total(|it| it.compound) / demand.total(|it| it.requests).max(1.0));
                let crossing = crossing.filter(|_| facts.load.is_none_or(|load| load.shards_by_size <= facts.shards));
                let now = Choice { shards: facts.shards, ..Choice::default() };
                let Choice { shards, cause, .. } =
                    self.sizer.decide(&Facts { crossing, fullness: 0.0, ..facts }, now, demand.half_lives);
                let cause = cause.filter(|&cause| shards > now.shards && cause != SplitCause::Nodes);
                cause.map_or(count, |cause| ShardCount::OnDemand(Some(Split { shards, cause })))
            }
            _ => count,
        }
    }

    fn demand(
        &self,
        node: &ClusterNode,
        state: &ClusterState,
        evidence: &Evidence,
        (before, interval): (&VecMap<NodeId, Requests>, Duration),
    ) -> (Demand, Load) {
        let leaders = state.shards.values().filter_map(|shard| shard.replicas.first()).into_set();
        let of_node = |(id, now): (&NodeId, &Requests)| {
            let before = before.get(id)?;
            let rate = |of: fn(&Requests) -> u64| of(now).saturating_sub(of(before)) as f64 / interval.as_secs_f64();
            let demand = NodeDemand {
                requests: rate(|it| it.plain + it.redirected),
                plain: rate(|it| it.plain),
                remote: rate(|it| it.remote),
                compound: rate(|it| it.compound),
                cpu: evidence.cpu(*id).unwrap_or(0.0) / now.cores.max(1) as f64,
                leads: leaders.contains(id),
            };
            Some((*id, demand))
        };
        let mut writes = VecMap::<ShardId, (f64, f64)>::new();
        for ((_, claim), load) in state.owners.iter().zip(evidence.balancer.loads()) {
            // Estimate the write load by a follower's load, which is the writes plus any reads that followers serve.
            let (load, (sum, most)) = (load.follower.min(load.leader), writes.entry(claim.owner).or_default());
            (*sum, *most) = (*sum + load, most.max(load));
        }
        let census = Census { cores: self.last.iter().map(|(id, it)| (*id, it.cores)).collect(), ..Census::default() };
        let (capacities, settings) = (census.capacities(state), &node.factory.settings);
        let sizes = || evidence.balancer.sizes.iter().map(|size| size.bytes);
        // Exclude the largest slot, which no split can divide.
        let bytes = sizes().sum::<u64>() - sizes().max().unwrap_or(0);
        let demand = Demand {
            half_lives: interval.as_millis() as f64 / policy(settings).half_life_ms as f64,
            nodes: self.last.iter().filter_map(of_node).collect(),
            shards: state.staying_shards(),
            is_by_site: false,
        };
        let load = Load {
            machines: capacities.iter().map(|it| it.machine).into_set().len(),
            shards_by_cores: ideal_shards(&capacities),
            shards_by_size: bytes.div_ceil(settings.unsigned(Setting::ClusterShardMaxBytes)) as usize,
            writes: writes.values().map(|(sum, most)| sum - most).fold(0.0, f64::max),
            is_leader_saturated: demand.nodes.values().any(|it| it.leads && it.cpu >= SATURATED)
                && demand.total(|it| it.requests) >= REQUESTS_MIN,
            cpu: demand.total(|it| it.cpu),
        };
        (demand, load)
    }
}

//! Gathers the nodes' request counts, and writes the decisions of the [`DemandPlanner`] into the metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::Instant;

use super::{TIMEOUT, gather, policy};
use crate::cluster::coordinator::census::{self, Census};
use crate::cluster::coordinator::error::BalanceError;
use crate::cluster::metadata::Transaction;
use crate::cluster::metadata::records::ShardCount;
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::{ClusterNode, services};
use crate::cluster::plan::demand::{Demand, DemandPlanner, NodeDemand};
use crate::cluster::plan::evidence::Evidence;
use crate::cluster::plan::ideal_shards;
use crate::codec::{Decode, Encode};
use crate::command::{CommandSpec, Flags, table};
use crate::settings::Setting;
use crate::types::{NodeId, ShardId};

/// An estimate of the requests from MULTI to EXEC.
const REQUESTS_PER_BLOCK: u64 = 10;

/// A node's totals since its start; see [`NodeDemand`].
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
    let is_compound = |spec: &&CommandSpec| {
        spec.flags.has(Flags::SCRIPT)
            || spec.keys.len() > 1
            || matches!(spec.name, "EXEC" | "MGET" | "MSET" | "MSETNX" | "MSETEX" | "SINTER" | "SUNION" | "SDIFF")
            || matches!(spec.name, "SINTERCARD" | "ZINTER" | "ZINTERCARD" | "ZUNION" | "ZDIFF")
    };
    let weight = |spec: &CommandSpec| if spec.name == "EXEC" { REQUESTS_PER_BLOCK } else { 1 };
    Requests {
        plain: forwarding.requests(false),
        redirected: forwarding.requests(true),
        remote: forwarding.forwarded_batches() + driven.iter().map(|count| count.load(Relaxed)).sum::<u64>(),
        compound: table::all()
            .filter(is_compound)
            .map(|spec| weight(spec) * counters.of(spec).calls.load(Relaxed))
            .sum(),
        cores: census::cores(node),
    }
}

pub(super) fn serve(node: &Arc<ClusterNode>) {
    node.bus.serve(services::REQUESTS, node.handler(|node, _, ()| async move { Ok(requests(&node)) }));
}

/// What a coordinator remembers between rounds.
#[derive(Default)]
pub(super) struct DemandRounds {
    last: BTreeMap<NodeId, Requests>,
    planner: DemandPlanner,
}

impl DemandRounds {
    /// Runs a round, `interval` after the last.
    pub(super) async fn follow(&mut self, node: &ClusterNode, interval: Duration) -> Result<(), BalanceError> {
        let state = node.state().ok_or(BalanceError::NoCluster)?;
        let before = std::mem::replace(&mut self.last, gather(node, &state, services::REQUESTS, requests).await);
        let demand =
            node.coordinator.evidence.lock().as_ref().map(|it| self.demand(node, &state, it, (&before, interval)));
        let demand = demand.ok_or(BalanceError::LoadUnknown)?;
        let (client_node, split) = (self.planner.client_node(&demand, state.client_node), self.planner.split(&demand));
        let is_calm = demand.nodes.len() == state.nodes.len() && state.running_jobs().next().is_none();
        // Without transactions, a second shard would make requests with several slots fail.
        let is_harmless = demand.shards > 1 || node.factory.settings.bool(Setting::CrossShardTransactions);
        let split = split.filter(|&split| {
            is_calm
                && is_harmless
                && state.import.is_none()
                && matches!(state.sharding.count, ShardCount::OnDemand(last) if last != Some(split))
        });
        if state.is_paused || (client_node == state.client_node && split.is_none()) {
            return Ok(());
        }
        let mut next = ClusterState { client_node, ..(*state).clone() };
        split.inspect(|_| next.set_shard_count(ShardCount::OnDemand(split)));
        if !node
            .commit(Transaction::new(Some(state.epoch), next.changes_since(&state)?), Instant::now() + TIMEOUT)
            .await?
        {
            return Err(BalanceError::Conflict);
        }
        split.inspect(|it| tracing::info!("balance: splitting into {} shards, because {}", it.shards, it.cause.text()));
        match client_node {
            _ if client_node == state.client_node => {}
            Some(it) => tracing::info!("balance: leaders move to {}, where most requests enter", state.address(it)),
            None => tracing::info!("balance: leaders are spread evenly again"),
        }
        Ok(())
    }

    fn demand(
        &self,
        node: &ClusterNode,
        state: &ClusterState,
        evidence: &Evidence,
        (before, interval): (&BTreeMap<NodeId, Requests>, Duration),
    ) -> Demand {
        let leaders = BTreeSet::from_iter(state.shards.values().filter_map(|shard| shard.replicas.first()));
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
        let mut writes = BTreeMap::<ShardId, (f64, f64)>::new();
        for ((_, claim), load) in state.owners.iter().zip(evidence.balancer.loads()) {
            // A follower's load is that of the writes, and of any reads that it serves instead of the leader.
            let (load, (sum, most)) = (load.follower.min(load.leader), writes.entry(claim.owner).or_default());
            (*sum, *most) = (*sum + load, most.max(load));
        }
        let census = Census { cores: self.last.iter().map(|(id, it)| (*id, it.cores)).collect(), ..Census::default() };
        let (capacities, settings) = (census.capacities(state), &node.factory.settings);
        let sizes = || evidence.balancer.sizes.iter().map(|size| size.bytes);
        // No split divides a slot.
        let bytes = sizes().sum::<u64>() - sizes().max().unwrap_or(0);
        Demand {
            half_lives: interval.as_millis() as f64 / policy(settings).half_life_ms as f64,
            nodes: self.last.iter().filter_map(of_node).collect(),
            machines: BTreeSet::from_iter(capacities.iter().map(|it| it.machine)).len(),
            shards: state.staying_shards(),
            shards_by_cores: ideal_shards(&capacities),
            shards_by_size: bytes.div_ceil(settings.unsigned(Setting::ClusterShardMaxBytes)) as usize,
            writes: writes.values().map(|(sum, most)| sum - most).fold(0.0, f64::max),
        }
    }
}

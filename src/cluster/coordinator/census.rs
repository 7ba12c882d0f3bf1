//! Collects the inputs of resharding: the nodes' core counts, and the retired shards that can be dropped.
//!
//! A shard can be dropped after two confirmations, in this order. First, its log says that it is retired: it has no
//! slots and will never take any. Then the leader of every other shard confirms that it has no open hand-over to that
//! shard. If backups are enabled, the shard's log must also be archived.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use crate::cluster::metadata::state::ClusterState;
use crate::cluster::migration::sync_majority;
use crate::cluster::node::{ClusterNode, services};
use crate::cluster::plan::Capacity;
use crate::codec::{Decode, Encode};
use crate::ordered::{IntoTree, VecMap};
use crate::runtime::join_all;
use crate::shard::Shard;
use crate::types::{NodeId, ShardId};

const CORES_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for a node to report the `Standing` of its shards.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for a node to determine the `Standing` of one shard.
const SHARD_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, Default)]
pub(super) struct Census {
    pub(in crate::cluster) cores: VecMap<NodeId, usize>,
    /// The retired shards to which no other shard has an open hand-over.
    pub(super) droppable: BTreeSet<ShardId>,
}

/// A leader's report on its shard. The leader passed a read barrier after the request arrived.
#[derive(Clone, Debug, Default, Encode, Decode)]
struct Standing {
    is_retired: bool,
    /// The shards to which this shard has given slots without knowing yet whether they were taken.
    waits_for: BTreeSet<ShardId>,
}

type Standings = VecMap<ShardId, Standing>;

impl Census {
    /// Collects the information that the current metadata calls for, and retires the outgoing shards without slots.
    pub(in crate::cluster) async fn take(node: &ClusterNode, state: &ClusterState) -> Self {
        let (cores, droppable) = tokio::join!(Self::of_cores(node, state), retire_emptied(node, state));
        Self { droppable, ..cores }
    }

    /// Collects only the core counts. Has no side effects.
    pub(super) async fn of_cores(node: &ClusterNode, state: &ClusterState) -> Self {
        let cores_of = async |other: NodeId| {
            if other == node.number {
                return Some((other, cores(node)));
            }
            Some((other, timeout(CORES_TIMEOUT, node.call(other, services::CORES, &())).await.ok()?.ok()?))
        };
        let asked = state.nodes.keys().filter(|_| state.sharding.count.is_automatic());
        let answers = join_all(asked.map(|other| cores_of(*other))).await;
        Self { cores: answers.into_iter().flatten().collect(), ..Self::default() }
    }

    /// Returns the nodes that determine the number of shards. A lost node counts until it is removed, so that a failure
    /// migrates no slots.
    pub(super) fn capacities<'s>(&self, state: &'s ClusterState) -> Vec<Capacity<'s>> {
        let counted = state.nodes.iter().filter(|(id, _)| !state.is_leaving(**id) && !state.details(**id).is_cordoned);
        counted.map(|(id, record)| Capacity { machine: record.machine(), cores: self.cores.get(id).copied() }).collect()
    }
}

/// Returns the core count of this machine or container, limited to what the node's threads can use.
pub(super) fn cores(node: &ClusterNode) -> usize {
    std::thread::available_parallelism().map_or(1, usize::from).min(node.factory.settings.io_threads() + 1)
}

/// Retires the outgoing shards that have no slots left, and returns those that can be dropped.
async fn retire_emptied(node: &ClusterNode, state: &ClusterState) -> BTreeSet<ShardId> {
    let mut emptied = state.sharding.going.clone();
    if !emptied.is_empty() {
        state.owners.ranges().iter().for_each(|range| _ = emptied.remove(&range.shard));
    }
    if emptied.is_empty() {
        return emptied;
    }
    let first = ask_leaders(node, state, emptied.iter().copied(), &emptied).await;
    emptied.retain(|id| first.get(id).is_some_and(|standing| standing.is_retired));
    if emptied.is_empty() {
        return emptied;
    }
    let afterwards = ask_leaders(node, state, state.shards.keys().copied(), &BTreeSet::new()).await;
    unawaited(state, emptied, &afterwards)
}

/// Returns the `retired` shards to which no shard has an open hand-over. Returns none if another shard did not respond.
fn unawaited(state: &ClusterState, mut retired: BTreeSet<ShardId>, standings: &Standings) -> BTreeSet<ShardId> {
    let others: Vec<ShardId> = state.shards_in_use().filter(|id| !retired.contains(id)).collect();
    retired.retain(|id| others.iter().all(|other| standings.get(other).is_some_and(|it| !it.waits_for.contains(id))));
    retired
}

/// Asks the nodes that hold replicas of `shards` for the `Standing` of the shards that they lead.
async fn ask_leaders(
    node: &ClusterNode,
    state: &ClusterState,
    shards: impl Iterator<Item = ShardId>,
    retiring: &BTreeSet<ShardId>,
) -> Standings {
    let ask = async |other: NodeId| -> Option<Standings> {
        if other == node.number {
            return Some(standings(node, retiring).await);
        }
        timeout(NODE_TIMEOUT, node.call(other, services::RETIRE, retiring)).await.ok()?.ok()
    };
    let holders: BTreeSet<NodeId> = shards.flat_map(|id| state.holders(id)).into_set();
    let is_there = |other: &NodeId| state.details(*other).suspect_since_ms.is_none();
    join_all(holders.into_iter().filter(is_there).map(ask)).await.into_iter().flatten().flatten().collect()
}

/// Tries to retire the shards in `retiring`, and returns the standings of all shards that this node leads.
async fn standings(node: &ClusterNode, retiring: &BTreeSet<ShardId>) -> Standings {
    let led: Vec<Arc<Shard>> = node.shards.all().into_iter().filter(|shard| shard.is_leader()).collect();
    // Check the local metadata too: the resharding job may have been cancelled since the request was sent.
    let is_going = |id| node.state().is_some_and(|state| state.sharding.going.contains(&id));
    let asking = led.into_iter().map(|shard| {
        let is_to_retire = retiring.contains(&shard.id()) && is_going(shard.id());
        timeout(SHARD_TIMEOUT, standing(node, shard, is_to_retire))
    });
    join_all(asking).await.into_iter().filter_map(|answer| answer.ok()?).collect()
}

async fn standing(node: &ClusterNode, shard: Arc<Shard>, is_to_retire: bool) -> Option<(ShardId, Standing)> {
    // The retirement must survive a power loss. Otherwise the shard could accept slots and then be deleted with them.
    let is_retired = is_to_retire
        && (shard.slots.holdings().is_retired() || shard.retire().await)
        && !shard.group().archive_lacks(shard.applied_index())
        && sync_majority(node, &shard).await.is_ok();
    let is_current = shard.read_barrier().await;
    is_current.then(|| {
        (shard.id(), Standing { is_retired, waits_for: shard.slots.holdings().given().keys().copied().into_set() })
    })
}

pub(in crate::cluster) fn serve(node: &Arc<ClusterNode>) {
    node.bus.serve(services::CORES, node.handler(|node, _, ()| async move { Ok(cores(&node)) }));
    let retire = |node: Arc<ClusterNode>, _, retiring| async move { Ok(standings(&node, &retiring).await) };
    node.bus.serve(services::RETIRE, node.handler(retire));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::metadata::records::NodeRecord;
    use crate::cluster::metadata::state::lay_out;

    #[test]
    fn a_retired_shard_stays_while_another_may_wait_for_its_answer() {
        let record = NodeRecord { name: String::new(), host: String::new(), port: 1, bus_port: 2 };
        let state = lay_out(1, vec![record], 4, 1).unwrap();
        let retired = BTreeSet::from([ShardId(3), ShardId(4)]);
        let mut standings = Standings::from([(ShardId(1), Standing::default())]);
        assert!(unawaited(&state, retired.clone(), &standings).is_empty(), "shard 2 has not answered");
        standings.insert(ShardId(2), Standing { is_retired: false, waits_for: [ShardId(3)].into() });
        assert_eq!(unawaited(&state, retired, &standings), [ShardId(4)].into());
    }
}

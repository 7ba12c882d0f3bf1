//! Reports why migrations are delayed, and withdraws those that keep failing, except during resharding.
//!
//! A withdrawal changes only the ring, on which safety does not depend. The source makes it between attempts, and only
//! for slots that it still owns. Slots that it has given stay assigned to the target until the migration is settled.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::error::MigrationError;
use super::leader::Leader;
use super::messages::TIMEOUT;
use crate::clock;
use crate::cluster::metadata::Transaction;
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::reports::Reports;
use crate::cluster::node::{ClusterNode, services};
use crate::cluster::plan::balance::WITHDRAWAL_AGE;
use crate::codec::{Decode, Encode};
use crate::ordered::VecMap;
use crate::runtime::join_all;
use crate::settings::Setting;
use crate::types::{ShardId, SlotSet, human};

const ASK_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Encode, Decode)]
struct Delay {
    source: ShardId,
    target: ShardId,
    lasted_ms: u64,
    why: String,
}

impl Leader {
    pub(super) fn note_failure(&self, target: ShardId, why: &impl Display) {
        let (mut failures, pair) = (self.node.migration.failures.lock(), (self.shard.id(), target));
        let since = failures.get(&pair).map_or_else(clock::instant, |(since, _)| *since);
        failures.insert(pair, (since, why.to_string()));
    }

    pub(super) fn clear_failure(&self, target: ShardId) {
        self.node.migration.failures.lock().remove(&(self.shard.id(), target));
    }

    /// Drops this shard's failure records, except for targets to which it still has slots to migrate.
    pub(super) fn forget_failures(&self, is_pending: impl Fn(ShardId) -> bool) {
        self.node
            .migration
            .failures
            .lock()
            .retain(|&(source, target), _| source != self.shard.id() || is_pending(target));
    }

    /// Reassigns slots to this shard in the ring if their migration has failed for too long, except during resharding.
    pub(super) async fn withdraw_overdue(&self) -> Result<(), MigrationError> {
        let (node, source) = (&self.node, self.shard.id());
        let Some(state) = node.state().filter(|state| !state.is_resharding()) else { return Ok(()) };
        let half_life = Duration::from_millis(node.factory.settings.unsigned(Setting::ClusterBalanceHalfLife));
        let overdue = node.migration.failures.lock().iter().find_map(|(&(from, target), (since, why))| {
            let is_overdue = from == source && since.elapsed() / WITHDRAWAL_AGE >= half_life;
            let slots = is_overdue.then(|| self.wanted_at(&state, target)).filter(|slots| !slots.is_empty())?;
            // `assign` fails if the target would have no slot left in the ring. The migration then stays pending.
            let mut ring = state.ring.clone();
            ring.assign(&slots, source).ok()?;
            Some((target, slots, ring, why.clone()))
        });
        let Some((target, slots, ring, why)) = overdue else { return Ok(()) };
        let next = ClusterState { ring, ..(*state).clone() };
        let changes = next.changes_since(&state)?;
        if node.commit(Transaction::new(Some(state.epoch), changes), Instant::now() + TIMEOUT).await? {
            self.clear_failure(target);
            let (shard, target, slots) = (source.0, target.0, slots.len());
            tracing::warn!(shard, target, slots, %why, "cancelled a load-balancing migration that keeps failing");
        }
        Ok(())
    }

    pub(super) fn wanted_at(&self, state: &ClusterState, target: ShardId) -> SlotSet {
        self.shard.slots.owned().iter().filter(|slot| state.ring.owner(*slot) == Some(target)).collect()
    }
}

fn delays(node: &ClusterNode) -> Vec<Delay> {
    let failures = node.migration.failures.lock();
    let delays = failures.iter().map(|(&(source, target), (since, why))| Delay {
        source,
        target,
        lasted_ms: since.elapsed().as_millis() as u64,
        why: why.clone(),
    });
    delays.collect()
}

pub(super) fn serve(node: &Arc<ClusterNode>) {
    node.bus.serve(services::DELAYS, node.handler(|node, _, ()| async move { Ok(delays(&node)) }));
}

/// Queries the leaders of the source shards, and returns one line for each delayed migration, with the reason.
pub(in crate::cluster) async fn describe_delays(
    node: &ClusterNode,
    state: &ClusterState,
    reports: &Reports,
) -> Vec<String> {
    let mut pending = VecMap::<(ShardId, ShardId), usize>::new();
    for (slot, claim) in state.owners.iter() {
        if let Some(target) = state.ring.owner(slot).filter(|target| *target != claim.owner) {
            *pending.entry((claim.owner, target)).or_default() += 1;
        }
    }
    let leaders = reports.nodes.keys().filter(|it| pending.keys().any(|(from, _)| reports.leader(*from) == Some(**it)));
    let answers = join_all(leaders.map(|&leader| async move {
        if leader == node.number {
            return Some(delays(node));
        }
        timeout(ASK_TIMEOUT, node.call(leader, services::DELAYS, &())).await.ok()?.ok()
    }));
    let told = answers.await.into_iter().flatten().flatten();
    let told: VecMap<_, _> = told.map(|delay| ((delay.source, delay.target), delay)).collect();
    let lines = pending.into_iter().filter_map(|((source, target), slots)| {
        let reason = match told.get(&(source, target)) {
            Some(Delay { lasted_ms, why, .. }) => {
                format!("has been stalled for {}: {why}", human::duration(*lasted_ms as f64 / 1e3))
            }
            None if reports.leader(source).is_none() => format!("is stalled: shard {} has no leader", source.0),
            None => return None,
        };
        Some(format!("the migration of {slots} slots from shard {} to shard {} {reason}", source.0, target.0))
    });
    lines.collect()
}

//! Removes what migrations leave behind, on either side.

use std::time::Duration;

use tokio::time::Instant;

use super::error::MigrationError;
use super::leader::{Leader, Rounds};
use crate::cluster::metadata::state::ClusterState;
use crate::fail_point::FailPoint;
use crate::limits::MIGRATION_CLEAR_STEP_KEYS;
use crate::ordered::VecMap;
use crate::runtime::block_in_place;
use crate::shard::slots::{MigrationId, Step};

/// An arrival is declined when no part of it has come for this long.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The same where the ring does not want its slots here.
const UNWANTED_SILENCE_MAX: Duration = Duration::from_secs(2);

/// Since when each arrival has had its number of parts.
type Seen = VecMap<(MigrationId, u64), Instant>;

/// Declines the arrivals whose source has gone silent. A source that is only slow learns of it, and begins again.
pub(super) async fn decline_forever(leader: &Leader) {
    let mut seen = Seen::new();
    let mut rounds = Rounds::new(leader, "rejection of an incoming migration");
    loop {
        let state = rounds.begin().await;
        rounds.end(decline(leader, &state, &mut seen).await).await;
    }
}

async fn decline(leader: &Leader, state: &ClusterState, seen: &mut Seen) -> Result<bool, MigrationError> {
    let (holdings, before) = (leader.shard.slots.holdings(), std::mem::take(seen));
    let mut silent = Vec::new();
    for (source, migration, parts) in holdings.arrivals() {
        let since = before.get(&(migration.id, parts)).copied().unwrap_or_else(Instant::now);
        seen.insert((migration.id, parts), since);
        let is_wanted = migration.slots.iter().all(|slot| state.ring.owner(slot) == Some(leader.shard.id()));
        if since.elapsed() > if is_wanted { SILENCE_MAX } else { UNWANTED_SILENCE_MAX } {
            silent.push(Step::Settle { source, id: migration.id });
        }
    }
    for settle in silent {
        leader.take_step(settle).await?;
    }
    Ok(seen.is_empty())
}

/// Removes the keys of leftover slots. After each step clients have the shard for as long as the step took.
pub(super) async fn clear_forever(leader: &Leader) {
    let mut rounds = Rounds::new(leader, "cleanup of leftover slots");
    loop {
        rounds.begin().await;
        rounds.end(clear(leader).await).await;
    }
}

async fn clear(leader: &Leader) -> Result<bool, MigrationError> {
    let slots = leader.shard.slots.holdings().leftover().clone();
    if slots.is_empty() {
        return Ok(true);
    }
    while block_in_place(|| leader.shard.replica().has_keys_in(&slots))? {
        let begun = Instant::now();
        leader.take_step(Step::Clear { limit: MIGRATION_CLEAR_STEP_KEYS }).await?;
        FailPoint::Clearing.reach();
        tokio::time::sleep(begun.elapsed()).await;
    }
    FailPoint::BeforeCleared.reach();
    leader.take_step(Step::Cleared { slots }).await.map(|_| false)
}

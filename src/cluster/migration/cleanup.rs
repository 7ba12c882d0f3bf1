//! Cleans up after migrations, on both the source and the target.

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

/// An incoming migration is declined if no part of its data arrives for this long.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Replaces `SILENCE_MAX` if the ring does not assign all of the migration's slots to this shard.
const UNWANTED_SILENCE_MAX: Duration = Duration::from_secs(2);

/// When each incoming migration was first seen with its current number of parts.
type Seen = VecMap<(MigrationId, u64), Instant>;

/// Declines incoming migrations whose source has gone silent. A merely slow source sees the refusal and starts over.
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

/// Deletes the keys of leftover slots, which the shard stores but does not own. Pauses after each step for as long as
/// the step took, to leave time for clients.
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

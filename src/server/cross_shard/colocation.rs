//! Renames a large key without copying it, by first migrating the slot of one of its names to the shard of the other.
//!
//! A copy would be one log entry, which has a size limit and blocks both shards. A migration has neither drawback.

use std::sync::Arc;
use std::time::Duration;

use super::failure::NeedsMigration;
use super::routes::Routes;
use crate::clock;
use crate::server::Server;
use crate::types::SlotSet;

/// The migration's minimum timeout. Time is added for the key's size, because the slot may hold a value that large.
const WAIT_MIN: Duration = Duration::from_secs(5);
const BYTES_PER_SECOND_MIN: u64 = 4 << 20;
const POLL: Duration = Duration::from_millis(10);

/// Migrates the slot, and returns whether both slots are now on one shard.
pub(super) async fn colocate(server: &Arc<Server>, NeedsMigration { staying, moving, bytes }: NeedsMigration) -> bool {
    let Some(node) = server.cluster.as_deref() else { return false };
    let wanted_at = |slot| node.state().filter(|state| !state.is_paused && state.import.is_none())?.ring.owner(slot);
    let Some((shard, former)) = wanted_at(staying).zip(wanted_at(moving)) else { return false };
    let slots = SlotSet::range(moving, moving);
    if let Err(error) = node.want_slots(&slots, shard).await {
        tracing::warn!(slot = moving.0, %error, "cannot migrate a slot to rename a large key; copying the key instead");
        return false;
    }
    tracing::info!(slot = moving.0, shard = shard.0, bytes, "migrating a slot to rename a large key");
    let deadline = clock::instant() + WAIT_MIN + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);
    while clock::instant() < deadline {
        tokio::time::sleep(POLL).await;
        let routes = Routes::new(server);
        if routes.shard_of(staying) == routes.shard_of(moving) {
            return true;
        }
    }
    // The slot may hold far more than the key, so cancel the migration. If cancelling fails, the slot moves needlessly.
    drop(node.want_slots(&slots, former).await);
    false
}

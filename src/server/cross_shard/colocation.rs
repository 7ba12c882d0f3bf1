//! Renames a large key without copying it: the slot of its new name first migrates to the key's shard.
//!
//! A copy would be one log entry, which has a size limit and holds up both shards. A migration has neither drawback.

use std::sync::Arc;
use std::time::Duration;

use super::failure::Apart;
use super::routes::Routes;
use crate::clock;
use crate::server::Server;
use crate::types::SlotSet;

/// A migration gets this time, and more in case its slot holds an earlier version of the key.
const WAIT_MIN: Duration = Duration::from_secs(5);
const BYTES_PER_SECOND_MIN: u64 = 4 << 20;
const POLL: Duration = Duration::from_millis(10);

/// Returns whether the slots have come to share a shard.
pub(super) async fn colocate(server: &Arc<Server>, Apart { source, destination, bytes }: Apart) -> bool {
    let Some(node) = server.cluster.as_deref() else { return false };
    let wanted_at = |slot| node.state().filter(|state| !state.is_paused)?.ring.owner(slot);
    let Some((shard, former)) = wanted_at(source).zip(wanted_at(destination)) else { return false };
    let slots = SlotSet::range(destination, destination);
    if let Err(error) = node.want_slots(&slots, shard).await {
        tracing::warn!(slot = destination.0, %error, "cannot migrate a slot to rename a large key; copying the key instead");
        return false;
    }
    tracing::info!(slot = destination.0, shard = shard.0, bytes, "migrating a slot to rename a large key");
    let deadline = clock::instant() + WAIT_MIN + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);
    while clock::instant() < deadline {
        tokio::time::sleep(POLL).await;
        let routes = Routes::new(server);
        if routes.shard_of(source) == routes.shard_of(destination) {
            return true;
        }
    }
    // The slot may hold far more than the key. If the wish cannot be withdrawn, it only costs a needless migration.
    drop(node.want_slots(&slots, former).await);
    false
}

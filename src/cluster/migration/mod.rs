//! Migrates slots between shards while clients keep working. See `docs/internals/resharding.md`.
//!
//! During its term, each shard's leader runs the jobs below. It keeps no state that a successor would need.
//!
//! - `source` migrates the slots that the ring assigns elsewhere. `reservation` limits each migration to the space on
//!   the target's nodes, with `measuring` where that is scarce. `pace` sizes the parts of the catch-up, and `settling`
//!   closes migrations, including those of earlier leaders.
//! - `claims` writes the shard's claims to the metadata.
//! - `cleanup` declines stalled incoming migrations, and deletes the keys of leftover slots.
//!
//! On the receiving side, `target` handles the sources' `messages`. `durable` syncs a step on a majority before the
//! other shard acts on it. `delays` reports migrations that keep failing, and withdraws them.

mod claims;
mod cleanup;
mod delays;
mod durable;
mod error;
mod leader;
mod measuring;
mod messages;
mod pace;
mod reservation;
mod settling;
mod source;
pub(super) mod state;
mod target;

use std::sync::Arc;

pub(super) use delays::describe_delays;
pub(super) use durable::sync_majority;
pub(crate) use error::AssignError;

use self::leader::Leader;
use crate::cluster::metadata::Transaction;
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::ClusterNode;
use crate::raft::{Leadership, Role};
use crate::runtime;
use crate::types::{ShardId, SlotSet};

impl ClusterNode {
    /// Assigns slots to a shard in the ring. They then migrate, or are withdrawn after repeated failures, like the
    /// balancer's migrations.
    pub(crate) async fn want_slots(&self, slots: &SlotSet, shard: ShardId) -> Result<(), AssignError> {
        let deadline = tokio::time::Instant::now() + messages::TIMEOUT;
        while tokio::time::Instant::now() < deadline {
            let state = self.current_state().await?;
            let mut next = (*state).clone();
            next.ring.assign(slots, shard)?;
            let changes = next.changes_since(&state)?;
            if changes.is_empty() || self.commit(Transaction::new(Some(state.epoch), changes), deadline).await? {
                return Ok(());
            }
        }
        Err(AssignError::Contended)
    }
}

pub(super) fn serve(node: &Arc<ClusterNode>) {
    target::serve(node);
    delays::serve(node);
}

/// Starts the migration jobs for each shard that this node has begun to lead.
pub(super) fn follow(node: &Arc<ClusterNode>, state: &ClusterState) {
    // There is nothing to do until the ring first changes.
    if state.ring == state.first_ring && state.claims.is_empty() && is_quiet(node) {
        return;
    }
    let shards = node.shards.all();
    for shard in shards {
        let mut leadership = shard.leadership();
        let Leadership { role, term, .. } = *leadership.borrow_and_update();
        if role != Role::Leader || !node.migration.migrating.lock().insert(shard.id()) {
            continue;
        }
        let leader = Leader { node: Arc::clone(node), shard, term };
        runtime::spawn(async move {
            let term_ends =
                async { drop(leadership.wait_for(|now| now.role != Role::Leader || now.term != term).await) };
            tokio::select! {
                () = term_ends => {}
                () = source::migrate_forever(&leader) => {}
                () = claims::claim_forever(&leader) => {}
                () = cleanup::decline_forever(&leader) => {}
                () = cleanup::clear_forever(&leader) => {}
            }
        });
    }
}

fn is_quiet(node: &ClusterNode) -> bool {
    node.shards.all().iter().all(|shard| shard.slots.has_first_holdings())
}

//! Migrates slots between shards while clients keep working. See `docs/internals/migration.md`.
//!
//! The leader of each shard does three things for as long as its term lasts. It remembers nothing that its successor would need.
//!
//! | file | what it does |
//! |---|---|
//! | `source` | migrates the slots that the ring wants elsewhere; `settling` closes migrations, also those of an earlier leader |
//! | `claims` | writes the shard's claims into the metadata |
//! | `cleanup` | declines arrivals that stand still, and removes the keys of leftover slots |
//!
//! `leader` has what they share. `target` answers the `messages` of sources. `durable` has a majority sync a step.
//! `delays` tells why a migration is held up, and withdraws it. `pace` sizes the parts of a catch-up.
//! `reservation` sizes a migration by the room on the target's nodes. `source::planted` has the faulty hand-overs of tests.

mod claims;
mod cleanup;
mod delays;
mod durable;
mod error;
mod leader;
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
pub use error::AssignError;

use self::leader::Leader;
use crate::cluster::metadata::Transaction;
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::ClusterNode;
use crate::level::Level;
use crate::raft::{Leadership, Role};
use crate::runtime;
use crate::types::{ShardId, SlotSet};

impl ClusterNode {
    /// Has the ring want slots with a shard. They migrate afterwards, or are withdrawn as the balancer's wishes are.
    ///
    /// # Errors
    /// When the ring refuses, or the metadata cannot be changed.
    pub async fn want_slots(&self, slots: &SlotSet, shard: ShardId) -> Result<(), AssignError> {
        let deadline = tokio::time::Instant::now() + messages::TIMEOUT;
        while tokio::time::Instant::now() < deadline {
            let state = self.current_state().await?;
            if state.level < Level::SLOTS {
                return Err(AssignError::NeedsLevel(Level::SLOTS));
            }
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

/// Answers the other nodes.
pub(super) fn serve(node: &Arc<ClusterNode>) {
    target::serve(node);
    delays::serve(node);
}

/// Starts the work of the leader for each shard that this node has begun to lead.
pub(super) fn follow(node: &Arc<ClusterNode>, state: &ClusterState) {
    // Until the ring changes every slot is with its first owner.
    if !Level::SLOTS.is_in_force() || (state.ring == state.first_ring && state.claims.is_empty() && is_quiet(node)) {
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

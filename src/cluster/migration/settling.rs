//! Closes a migration on its source: the source either releases the slots permanently or owns them again.

use std::sync::Arc;

use bytes::Bytes;

use super::error::MigrationError;
use super::leader::Leader;
use super::messages::{Message, Reply, TIMEOUT};
use super::target::send_to_leader;
use crate::bus::Class;
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::errors::NodeError;
use crate::fail_point::FailPoint;
use crate::shard::slots::{Answer, Claim, Migration, Step};
use crate::types::{ShardId, SlotSet};

/// Asks the target for its final decision on a migration, and closes the migration accordingly.
pub(super) async fn settle(leader: &Leader, target: ShardId, migration: &Migration) -> Result<(), MigrationError> {
    settle_with(leader, target, migration, ask_target(leader, target, migration)).await
}

/// Asks the target whether it has taken the slots. If it has not, it never will.
pub(super) async fn ask_target(
    leader: &Leader,
    target: ShardId,
    migration: &Migration,
) -> Result<Reply, MigrationError> {
    let settle = Message::step(Step::Settle { source: leader.shard.id(), id: migration.id });
    send_to_leader(&leader.node, target, Class::Forward, &settle, Bytes::new()).await
}

/// Settles a migration based on the reply from `asking`, which is not polled if the target is retired.
pub(super) async fn settle_with(
    leader: &Leader,
    target: ShardId,
    migration: &Migration,
    asking: impl Future<Output = Result<Reply, MigrationError>>,
) -> Result<(), MigrationError> {
    let node = &leader.node;
    let is_gone = |state: &ClusterState| !state.shards.contains_key(&target);
    let is_taken = if node.state().is_some_and(|state| is_gone(&state))
        && let state = node.current_state().await?
        && is_gone(&state)
    {
        // A shard is retired only after the slots that it passed on are claimed, so the claims give the answer.
        is_claimed(&state, migration)
    } else {
        match asking.await? {
            Reply::Answer(Answer::Taken) => true,
            Reply::Answer(Answer::NotTaken) => false,
            _ => return Err(MigrationError::LeaderChanged(target.0)),
        }
    };
    if is_taken {
        close_when_claimed(leader, target, migration).await
    } else {
        take_back(leader, target, migration).await
    }
}

/// Closes a migration that the target says it did not take. If the target lost its log and an operator accepted the
/// loss, it may have forgotten that it took the slots and passed some on. Those slots stay with their new owner, which
/// has acknowledged writes.
async fn take_back(leader: &Leader, target: ShardId, migration: &Migration) -> Result<(), MigrationError> {
    let id = migration.id;
    let mut step = Step::Close { target, id, is_taken: false };
    if leader.shard.slots.holdings().given().get(&target) == Some(migration) {
        let state = tokio::time::timeout(TIMEOUT, leader.node.current_state()).await;
        let state = state.or(Err(MigrationError::MetadataTimeout))??;
        let is_newer = |claim: Claim| claim.generation > migration.generation && claim.owner != leader.shard.id();
        let passed_on: SlotSet =
            migration.slots.iter().filter(|slot| state.owners.claim(*slot).is_some_and(is_newer)).collect();
        if !passed_on.is_empty() {
            let (shard, slots) = (leader.shard.id().0, &passed_on);
            tracing::warn!(
                shard,
                target = target.0,
                %slots,
                "the target lost its record of a hand-over after passing the slots on to another shard"
            );
            step = Step::Reclaim { target, id, passed_on };
        }
    }
    leader.take_step(step).await.map(drop)
}

fn is_claimed(state: &ClusterState, migration: &Migration) -> bool {
    migration.slots.iter().all(|slot| state.owners.claim(slot).is_some_and(|it| it.generation >= migration.generation))
}

/// Closes a migration that the target has taken, once the metadata records the claim. Until then, the target could lose
/// its `Take` unnoticed.
pub(super) async fn close_when_claimed(
    leader: &Leader,
    target: ShardId,
    migration: &Migration,
) -> Result<(), MigrationError> {
    let mut metadata = leader.node.metadata().ok_or(NodeError::NoMetadata)?.watch();
    let claimed = metadata.wait_for(|state: &Arc<ClusterState>| is_claimed(state, migration));
    if !tokio::time::timeout(TIMEOUT, claimed).await.is_ok_and(|claimed| claimed.is_ok()) {
        return Err(MigrationError::NotClaimed(target.0));
    }
    leader.take_step(Step::Close { target, id: migration.id, is_taken: true }).await?;
    FailPoint::Closed.reach();
    Ok(())
}

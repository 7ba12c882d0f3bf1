//! Deliberately faulty hand-overs, with which tests prove that they detect such bugs. Only `DEBUG PLANT` enables them.

use std::time::Duration;

use super::{Attempt, Failure, finish, log_unsettled, open};
use crate::cluster::migration::error::MigrationError;
use crate::cluster::migration::leader::Leader;
use crate::cluster::migration::messages::Reply;
use crate::cluster::migration::reservation::Reservation;
use crate::cluster::migration::settling;
use crate::shard::slots::{Answer, Migration, Step};
use crate::stats::planted::Bug;
use crate::types::{ShardId, SlotSet, UnixMs};

/// How long `TakeEarly` lets both shards serve the slots, and how long `TakeBackOnTimeout` waits for the target.
const BUG_WINDOW: Duration = Duration::from_millis(300);

pub(super) fn mistake(leader: &Leader) -> Option<Bug> {
    let planted = &leader.node.factory.counters.planted;
    [Bug::TakeEarly, Bug::TakeBackOnTimeout, Bug::TakeBackOnNo].into_iter().find(|bug| planted.has(*bug))
}

/// [`super::migrate`] with a planted bug.
pub(super) async fn migrate(
    mistake: Bug,
    leader: &Leader,
    target: ShardId,
    slots: SlotSet,
    keyspaces: Vec<u8>,
    reservation: &mut Reservation,
) -> Result<(), Failure> {
    let migration = open(leader, target, slots, &keyspaces).await?;
    let attempt = async {
        let mut attempt = Attempt::begin(leader, target, &migration, keyspaces, reservation)?;
        attempt.send_image().await?;
        attempt.catch_up().await?;
        if mistake == Bug::TakeEarly { take_early(&mut attempt).await } else { attempt.hand_over().await }
    };
    let Err(failure) = attempt.await else { return Ok(finish(leader, target, &migration).await?) };
    let is_given = leader.shard.slots.holdings().given().get(&target) == Some(&migration);
    if is_given && mistake == Bug::TakeBackOnNo {
        leader.take_step(Step::Close { target, id: migration.id, is_taken: false }).await?;
    } else {
        log_unsettled(leader, settle(mistake, leader, target, &migration).await);
    }
    Err(failure)
}

/// Makes the target take the slots while the source still serves them.
async fn take_early(attempt: &mut Attempt<'_>) -> Result<(), Failure> {
    attempt.announce().await?;
    attempt.send_take(UnixMs(0)).await?;
    tokio::time::sleep(BUG_WINDOW).await;
    attempt.give().await?;
    Ok(())
}

/// [`settling::settle`] with a planted bug.
pub(super) async fn settle(
    mistake: Bug,
    leader: &Leader,
    target: ShardId,
    migration: &Migration,
) -> Result<(), MigrationError> {
    if mistake != Bug::TakeBackOnTimeout {
        return settling::settle(leader, target, migration).await;
    }
    let asking = async {
        let reply = tokio::time::timeout(BUG_WINDOW, settling::ask_target(leader, target, migration)).await;
        Ok(reply.ok().and_then(Result::ok).unwrap_or(Reply::Answer(Answer::NotTaken)))
    };
    settling::settle_with(leader, target, migration, asking).await
}

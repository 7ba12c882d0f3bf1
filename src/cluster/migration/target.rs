//! Handles migration messages, and routes them to the target shard's leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::error::MigrationError;
use super::messages::{Message, Reply, TIMEOUT, relay, send};
use super::{claims, durable};
use crate::bus::Class;
use crate::clock;
use crate::cluster::capacity::admission;
use crate::cluster::node::leader::{LeaderSearch, Replica};
use crate::cluster::node::{ClusterNode, services};
use crate::fail_point::FailPoint;
use crate::runtime::block_in_place;
use crate::shard::Shard;
use crate::shard::slots::{Answer, Step, is_of_image};
use crate::types::{ShardId, UnixMs};

/// The timeout for finding a shard's leader.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
/// How far the source's time may be ahead of the target's when a hand-over starts. Clients wait until the target's time
/// has caught up. The limit is this high because the nodes' clocks may differ while they slew after a wall clock step,
/// which takes about ten times as long as the step.
const TIME_AHEAD_MAX_MS: i64 = clock::SKEW_MAX_MS;

pub(super) fn serve(node: &Arc<ClusterNode>) {
    node.bus.serve(
        services::MIGRATION,
        node.frame_handler(|node, incoming| async move {
            let own = Arc::clone(&node);
            let answering = async move {
                let (message, data) = Message::read(&incoming.payload).map_err(|error| error.to_string())?;
                let reply =
                    answer(&own, ShardId(incoming.group), message, data).await.map_err(|error| error.to_string())?;
                Ok(crate::codec::encode(&reply).map_err(|error| error.to_string())?.into())
            };
            node.on_workers(answering).await
        }),
    );
}

async fn answer(node: &Arc<ClusterNode>, id: ShardId, message: Message, data: &[u8]) -> Result<Reply, MigrationError> {
    let done = Reply::Answer(Answer::Done);
    let shard = node.shard(id);
    match (message, &shard) {
        (Message::Claim(claims), _) => claims::record(node, id, claims).await,
        (Message::Relay(to), _) => relay(node, (to, id), data).await,
        (Message::Room(question), _) => Ok(Reply::Admission(admission::answer(node, id, question))),
        (_, None) => Ok(Reply::NotLeader(None)),
        (Message::Sync { index }, Some(shard)) => durable::sync_here(node, shard, index).await.map(|()| done),
        (_, Some(shard)) if !shard.leads() => Ok(Reply::NotLeader(shard.leader())),
        (Message::Announce { id, now_ms }, Some(shard)) => {
            if time_behind_ms(shard, now_ms) > TIME_AHEAD_MAX_MS {
                return Err(MigrationError::TargetTimeBehind);
            }
            Ok(Reply::Answer(shard.slots.announce(id)))
        }
        (Message::Digest { slots, now_ms }, Some(shard)) => {
            let digest = block_in_place(|| shard.digest_slots(&slots, UnixMs(now_ms)));
            digest.map(Reply::Digest).map_err(MigrationError::from)
        }
        (Message::Step { step, not_before_ms }, Some(shard)) => {
            // Wait for the source's time, so that a key that has expired on the source does not reappear here.
            let waiting = async {
                while let behind_ms @ 1.. = time_behind_ms(shard, not_before_ms) {
                    tokio::time::sleep(Duration::from_millis(behind_ms.unsigned_abs())).await;
                }
            };
            tokio::time::timeout(TIMEOUT, waiting).await.or(Err(MigrationError::TargetTimeBehind))?;
            take_step(node, shard, &step, data).await.map(Reply::Answer)
        }
    }
}

fn time_behind_ms(shard: &Shard, time_ms: i64) -> i64 {
    time_ms.saturating_sub(shard.time.of_entry(clock::now()).0)
}

async fn take_step(node: &ClusterNode, shard: &Shard, step: &Step, data: &[u8]) -> Result<Answer, MigrationError> {
    let reached = match step {
        Step::Expect { .. } => FailPoint::Expected,
        Step::Part { .. } if is_of_image(data) => FailPoint::LoadApplied,
        Step::Part { .. } => FailPoint::RedoApplied,
        Step::Take { .. } => FailPoint::TakeCommitted,
        Step::Settle { .. } => FailPoint::Settled,
        _ => return Err(MigrationError::NotTargetStep),
    };
    // A split that frees memory may exceed the limits, because its reservation bounds the excess.
    let is_relief = || node.state().is_some_and(|state| state.is_resharding() && state.split_frees_memory());
    if matches!(reached, FailPoint::Expected | FailPoint::LoadApplied)
        && (node.factory.counters.budget.is_full() || shard.space.is_full())
        && !(is_relief() && shard.space.takes_locks())
    {
        return Err(MigrationError::TargetFull);
    }
    if matches!(reached, FailPoint::LoadApplied) {
        shard.search.delay_arrival().await;
    }
    let term = shard.leadership().borrow().term;
    let answer = shard.take_step(term, step, data).await.ok_or(MigrationError::TargetOutcomeUnknown)?;
    if answer == Answer::NotTaken {
        durable::sync_majority(node, shard).await?;
    }
    if answer != Answer::Refused {
        reached.reach();
    }
    Ok(answer)
}

/// Sends a message to a shard's leader. Resends it only if it certainly had no effect.
pub(super) async fn send_to_leader(
    node: &Arc<ClusterNode>,
    shard: ShardId,
    class: Class,
    message: &Message,
    data: Bytes,
) -> Result<Reply, MigrationError> {
    let (target, data) = (&node.target(&node.state().unwrap_or_default(), shard), &data);
    let ask = |replica| async move {
        let reply = match replica {
            Replica::Here(_) => answer(node, shard, message.clone(), data).await,
            Replica::At(leader) => {
                let reply = send(node, (leader, shard), class, message, data.clone()).await;
                reply.inspect_err(|_| target.heard().note_in_vain(leader))
            }
        };
        if let Ok(Reply::NotLeader(leader)) = reply { Err(leader) } else { Ok(reply) }
    };
    let search = LeaderSearch::ignoring_fences(node, target, clock::instant() + SEARCH_TIMEOUT);
    search.call_leader(ask).await.unwrap_or(Err(MigrationError::NoLeader(shard.0)))
}

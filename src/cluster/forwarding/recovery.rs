//! Asks a shard's leader what became of a write whose reply was lost; see [`outcomes`](crate::shard::outcomes).
//!
//! If no leader answers in time, the client gets an error. A task then goes on asking, and until it has an answer this node sends
//! the shard nothing else. So the write cannot overtake a later command, even one on another connection.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio::sync::mpsc;

use super::call::call;
use super::state::Abandoned;
use crate::cluster::node::leader::{LeaderSearch, NoLeader, Replica};
use crate::cluster::node::router::Target;
use crate::cluster::node::{ClusterNode, services};
use crate::level::Level;
use crate::limits::FORWARD_TIMEOUT;
use crate::runtime::spawn_on;
use crate::shard::outcomes::{Attempt, Fate, Resolution};
use crate::stats::planted::Bug;
use crate::types::{LogIndex, ShardId};
use crate::{clock, codec, runtime};

/// How often other nodes are checked for silence.
const SILENCE_CHECK: Duration = Duration::from_millis(250);
/// A node that was silent at so many checks in a row has given up its requests. Nodes probe each other at least every second.
const SILENT_CHECKS: u32 = 5;

/// Answers the other nodes, and fences the writes that they or this node have given up on.
pub(super) fn serve(node: &Arc<ClusterNode>) {
    let handler = node.frame_handler(|node, incoming| async move {
        let attempt = codec::decode(&incoming.payload).map_err(|error| error.to_string())?;
        let resolution = match node.shard(ShardId(incoming.group)) {
            Some(shard) => Attempt::resolve(attempt, &shard).await,
            None => Resolution::NotLeader(None),
        };
        codec::encode(&resolution).map(Into::into).map_err(|error| error.to_string())
    });
    node.bus.serve(services::RESOLVE, handler);
    runtime::spawn(fence_abandoned(Arc::downgrade(node), node.forwarding.receive_abandoned()));
    spawn_on(node.bus.runtime(), drop_silent_senders(Arc::downgrade(node)));
}

/// Finds out what became of an attempt that the log does not have up to the entry `after`. Below level 7 a write has none.
pub async fn recover(
    node: &ClusterNode,
    target: &Target,
    (attempt, after): (Option<Attempt>, LogIndex),
    patience: Duration,
) -> Fate {
    let counters = &node.factory.counters;
    let fate = match attempt.filter(|_| !counters.planted.has(Bug::NoFence)) {
        None => Fate::Unknown,
        Some(_) if counters.planted.has(Bug::RepeatLostWrite) => Fate::NotExecuted,
        Some(mut attempt) => {
            attempt.sent_at.index = attempt.sent_at.index.max(after);
            resolve(node, target, attempt, clock::instant() + patience).await.unwrap_or_else(|| {
                node.forwarding.abandon((target.clone(), attempt, target.heard().lanes.note_unfenced()));
                Fate::Unknown
            })
        }
    };
    if let Fate::Executed { unsent: Some(channels), .. } = &fate {
        node.report_unsent(channels);
    }
    if fate == Fate::Unknown { &counters.outcomes.unknown } else { &counters.outcomes.recovered }.fetch_add(1, Relaxed);
    fate
}

/// The replies to work that a shard has committed; none if they are lost.
pub async fn kept_replies(node: &ClusterNode, target: &Target, attempt: Attempt, until: Instant) -> Vec<Vec<u8>> {
    let Some(Fate::Executed { replies, .. }) = resolve(node, target, attempt, until).await else { return Vec::new() };
    node.factory.counters.outcomes.recovered.fetch_add(1, Relaxed);
    replies
}

/// `None` if the attempt may still be logged.
async fn resolve(node: &ClusterNode, target: &Target, attempt: Attempt, mut until: Instant) -> Option<Fate> {
    let ask = |replica| async move {
        let resolution = match replica {
            Replica::Here(shard) => attempt.resolve(&shard).await,
            Replica::At(leader) => {
                let payload = codec::encode(&attempt).expect("numbers can be encoded");
                let answer = call(&node.bus, target, (leader, services::RESOLVE), payload, true).await;
                answer.ok().and_then(|bytes| codec::decode_large(&bytes).ok()).ok_or(None)?
            }
        };
        match resolution {
            Resolution::Fenced(fate) => Ok(Some(fate)),
            Resolution::Running => Ok(None),
            Resolution::NotLeader(leader) => Err(leader),
        }
    };
    loop {
        match LeaderSearch::past_fences(node, target, until).call_leader(ask).await {
            Ok(Some(fate)) => return Some(fate),
            Ok(None) => until = until.max(clock::instant() + FORWARD_TIMEOUT),
            Err(NoLeader::Moved) => return Some(Fate::Unknown),
            Err(NoLeader::TimedOut) => return None,
        }
    }
}

async fn fence_abandoned(node: Weak<ClusterNode>, mut abandoned: mpsc::UnboundedReceiver<Abandoned>) {
    while let Some((target, attempt, unfenced)) = abandoned.recv().await
        && let Some(node) = node.upgrade()
    {
        runtime::spawn(async move {
            // One task searches for a leader. Once it has found one, all others ask together.
            let (fencing, search) = (&target.heard().lanes.fencing, || clock::instant() + FORWARD_TIMEOUT);
            loop {
                if let Ok(_searching) = fencing.try_write() {
                    while resolve(&node, &target, attempt, search()).await.is_none() {}
                    break;
                }
                let _found = fencing.read().await;
                if resolve(&node, &target, attempt, search()).await.is_some() {
                    break;
                }
            }
            drop(unfenced);
        });
    }
}

/// A node that is cut off cannot set fences. Its blocked clients must not be served, nor its delayed requests executed.
async fn drop_silent_senders(node: Weak<ClusterNode>) {
    loop {
        tokio::time::sleep(SILENCE_CHECK).await;
        let Some(node) = node.upgrade() else { return };
        if Level::FAILOVER.is_in_force() && !node.factory.counters.planted.has(Bug::NoFence) {
            node.bus.end_forwarding_of_silent_nodes(SILENT_CHECKS);
        }
    }
}

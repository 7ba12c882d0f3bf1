//! Asks a shard's leader for the outcome of a write whose reply was lost; see [`outcomes`](crate::shard::outcomes).
//!
//! If no leader responds in time, the client gets an error. A background task then keeps asking, and until it has an
//! answer this node sends the shard no client request except stale reads. So the write cannot take effect after a later
//! command, even one on another connection.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio::sync::mpsc;

use super::call::call;
use super::state::Abandoned;
use crate::cluster::node::leader::{LeaderSearch, NoLeader, Replica};
use crate::cluster::node::router::Target;
use crate::cluster::node::{ClusterNode, services};
use crate::limits::FORWARD_TIMEOUT;
use crate::runtime::spawn_on;
use crate::shard::outcomes::{Attempt, Fate, Resolution};
use crate::stats::planted::Bug;
use crate::types::{LogIndex, ShardId};
use crate::{clock, codec, runtime};

/// How often other nodes are checked for silence.
const SILENCE_CHECK: Duration = Duration::from_millis(250);
/// A node that is silent for this many consecutive checks is assumed to have abandoned its requests. A running node is
/// never silent for that long, because nodes probe each other at least once a second.
const SILENT_CHECKS: u32 = 5;

/// Serves outcome queries, and starts the tasks that keep abandoned writes from taking effect later.
pub(super) fn serve(node: &Arc<ClusterNode>) {
    let handler = node.frame_handler(|node, incoming| async move {
        let attempt = codec::decode(&incoming.payload).map_err(|error| error.to_string())?;
        let resolution = match node.shard(ShardId(incoming.group)) {
            Some(shard) => Attempt::resolve(attempt, &shard).await,
            None => Resolution::NotLeader(None),
        };
        if matches!(resolution, Resolution::Fenced(Fate::Executed { unsent: None, .. })) {
            // This node has published the attempt's messages, and the recovered reply may count them.
            node.secure_messages().await;
        }
        codec::encode(&resolution).map(Into::into).map_err(|error| error.to_string())
    });
    node.bus.serve(services::RESOLVE, handler);
    runtime::spawn(fence_abandoned(Arc::downgrade(node), node.forwarding.receive_abandoned()));
    spawn_on(node.bus.runtime(), drop_silent_senders(Arc::downgrade(node)));
}

/// Determines the outcome of an attempt that is known not to be in the log up to entry `after`. The outcome of a
/// write without an `Attempt` is unknown.
pub(crate) async fn recover(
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

/// Ends an attempt's wait at its leader. Returns once the attempt can no longer be logged, or no leader was found.
pub(super) async fn cancel(node: &ClusterNode, target: &Target, attempt: Attempt) {
    resolve(node, target, attempt, clock::instant() + FORWARD_TIMEOUT).await;
}

/// Fetches the replies to work that a shard has committed. Returns an empty list if they are lost.
pub(crate) async fn kept_replies(
    node: &ClusterNode,
    target: &Target,
    attempt: Attempt,
    until: Instant,
) -> Vec<Vec<u8>> {
    let Some(Fate::Executed { replies, .. }) = resolve(node, target, attempt, until).await else { return Vec::new() };
    node.factory.counters.outcomes.recovered.fetch_add(1, Relaxed);
    replies
}

/// Keeps an attempt from being logged later, and returns its outcome. `None` if no leader responded in time.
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
        match LeaderSearch::ignoring_fences(node, target, until).call_leader(ask).await {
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
            // Only one task searches for a leader. Once it has found one, all the others query concurrently.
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

/// Closes the forwarding connections of silent nodes. A partitioned node cannot cancel its own requests, yet its
/// blocked clients must not be served and its delayed requests must not be executed.
async fn drop_silent_senders(node: Weak<ClusterNode>) {
    loop {
        tokio::time::sleep(SILENCE_CHECK).await;
        let Some(node) = node.upgrade() else { return };
        // A node that is in no cluster yet exchanges no probes, so its peers' silence means nothing.
        if node.state().is_some() && !node.factory.counters.planted.has(Bug::NoFence) {
            node.bus.end_forwarding_of_silent_nodes(SILENT_CHECKS);
        }
    }
}

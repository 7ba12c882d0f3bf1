//! Probes keys at their leaders, and wakes the clients that wait for them.

use std::sync::Arc;
use std::time::Duration;

use super::queues::{OVERDUE, Topic};
use crate::clock;
use crate::cluster::forwarding::reroute::Hints;
use crate::cluster::forwarding::{confirm, remote_probe};
use crate::cluster::node::leader::{LeaderSearch, Replica};
use crate::cluster::node::{errors, outage};
use crate::cluster::relay::awaited;
use crate::command::Group;
use crate::limits::{FORWARD_RETRY, FORWARD_TIMEOUT};
use crate::server::Server;
use crate::server::replies::CANNOT_SERVE_TEXT;
use crate::shard::locks::SLOTS_LOCKED;
use crate::shard::{Finding, Moved, PATIENCE, PROBE_WAIT_MAX, Probe, Probed, QueuePosition, SentTo};
use crate::stats::awaited::KeyHash;
use crate::types::{ReadPolicy, Slot};

/// How long to search for a leader before rerouting. The shard may have handed the slot over and then lost its quorum.
pub(super) const LEADER_SEARCH_TIMEOUT: Duration = Duration::from_secs(1);
/// The minimum interval between probes of an empty key, in case the leader has no room for another waiting probe.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The poll interval is at least this duration multiplied by the node's number of queues, which bounds the probe rate.
const POLL_INTERVAL_PER_QUEUE: Duration = Duration::from_micros(200);

/// Returns the queue position of a client that arrived at `order`.
pub(super) fn queue_position_of(server: &Server, order: u64, claim: Option<u64>) -> QueuePosition {
    let node = server.cluster.as_ref().map_or(0, |node| node.number.0);
    QueuePosition { node, order, claim }
}

/// Sends a probe to the leader that owns a slot. The error is the text for a client.
pub(in crate::server) async fn probe_owner(
    server: &Server,
    slot: Slot,
    probe: &Probe,
    turn: Option<QueuePosition>,
) -> Result<Finding, &'static str> {
    probe_for_reply(server, slot, probe, turn, ReadPolicy::Lease).await
}

/// Like `probe_owner`, but under the client's read policy, because a reply may depend on the result.
pub(super) async fn probe_for_reply(
    server: &Server,
    slot: Slot,
    probe: &Probe,
    turn: Option<QueuePosition>,
    policy: ReadPolicy,
) -> Result<Finding, &'static str> {
    let (until, mut hints) = (clock::instant() + FORWARD_TIMEOUT, Hints::default());
    loop {
        hints.next_round().await;
        let (router, node) = (server.router(), server.cluster.as_deref());
        let target = &*server.likely_owner(&router, &hints, slot);
        let ask = |replica| async move {
            confirm(node, target, &replica, policy).await?;
            let probed = match (replica, node) {
                (Replica::Here(shard), _) => Ok(probe.answer(&shard, turn).await),
                (Replica::At(leader), Some(node)) => remote_probe::ask(node, (target, leader), probe, turn).await,
                (Replica::At(_), None) => Err(CANNOT_SERVE_TEXT),
            };
            if let Ok(Probed::NotLeader(leader)) = probed { Err(leader) } else { Ok(probed) }
        };
        let search = LeaderSearch::new(node, target, until.min(clock::instant() + LEADER_SEARCH_TIMEOUT));
        let failure = match search.call_leader(ask).await.unwrap_or(Ok(Probed::NotLeader(None)))? {
            Probed::Found(finding) => return Ok(finding),
            Probed::Locked => return Err(SLOTS_LOCKED),
            Probed::Moved(SentTo(sent_to)) => {
                hints.learn(&Moved { shard: target.id(), slots: vec![(slot, sent_to)] });
                errors::STILL_MIGRATING
            }
            Probed::NotLeader(_) if node.is_none() => return Err(CANNOT_SERVE_TEXT),
            Probed::NotLeader(_) => {
                hints = Hints::default();
                tokio::time::sleep(FORWARD_RETRY).await;
                errors::NO_LEADER
            }
        };
        if clock::instant() >= until || outage::ends_wait(node, target) {
            return Err(failure);
        }
    }
}

fn note_awaited(server: &Server, key: KeyHash) {
    let (keys, now) = (&server.counters.awaited, clock::now());
    if keys.is_due(key, now) {
        keys.note(key, now);
        server.cluster.iter().for_each(|node| awaited::announce(node, key));
    }
}

/// Serves a topic's queue until no client waits in it. The last probe outlives its clients, so clients that repeat a
/// short timeout can reuse it.
pub(super) async fn poll(server: Arc<Server>, topic: Arc<Topic>) {
    let (db, args) = (topic.name.0, topic.name.1.clone());
    let mut probe = Probe { db, args, is_first: false, wait_ms: 0 };
    let (claim, competes) = (Some(clock::entropy()), topic.spec.group != Group::Stream || probe.group().is_some());
    let turn_at = |order| competes.then(|| queue_position_of(&server, order, claim));
    while let Some(order) = server.wait_queues.first_waiter(&topic) {
        if competes {
            note_awaited(&server, topic.key);
        }
        // Keep a probe at `OVERDUE` short: a client that arrives during the probe inherits that last position.
        let wait = if order == OVERDUE { POLL_INTERVAL } else { PROBE_WAIT_MAX };
        probe.wait_ms = wait.as_millis() as u64;
        let asked = clock::instant();
        let found = match probe_owner(&server, topic.slot, &probe, turn_at(order)).await {
            Ok(Finding::Elements(elements)) => Some((elements, QueuePosition::NOBODY)),
            Ok(Finding::Granted(elements, before)) => Some((elements, before)),
            _ => None,
        };
        let Some((elements, before)) = found else {
            let queues = u32::try_from(server.wait_queues.count()).unwrap_or(u32::MAX);
            let interval = POLL_INTERVAL.max(POLL_INTERVAL_PER_QUEUE * queues);
            tokio::time::sleep(interval.saturating_sub(asked.elapsed())).await;
            continue;
        };
        if server.pause_concerns(topic.spec) {
            server.wait_unpaused().await;
        } else if let Some(settled) = server.wait_queues.wake(&topic, elements, before) {
            let _ = tokio::time::timeout(PATIENCE, settled.notified()).await;
        }
    }
    if let Some(turn) = turn_at(QueuePosition::NOBODY) {
        // Release this node's claim on the key's next elements. If this request is lost, the claim expires.
        let _ = probe_owner(&server, topic.slot, &probe, Some(turn)).await;
    }
}

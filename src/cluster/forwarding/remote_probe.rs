//! Sends a [`Probe`], a blocked client's long poll of its keys, to a leader on another node.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;

use crate::bus::{Body, BusError, Class};
use crate::cluster::node::router::Target;
use crate::cluster::node::slow_peers::CHECK_INTERVAL;
use crate::cluster::node::{ClusterNode, errors, services};
use crate::limits::{FORWARD_TIMEOUT, LOCK_WAIT_MAX, REMOTE_WAITS_MAX};
use crate::shard::{Probe, Probed, QueuePosition, Shard};
use crate::types::{NodeId, ShardId};
use crate::{codec, runtime};

/// The most probes from other nodes that may wait here. Further ones are answered immediately.
const WAITING_MAX: usize = REMOTE_WAITS_MAX;
/// How often the sender checks whether the leader has changed.
const LEADER_CHECK: Duration = Duration::from_millis(500);

pub(super) fn serve(node: &Arc<ClusterNode>) {
    let room = Arc::new(Semaphore::new(WAITING_MAX));
    for service in [services::KEY_PROBE, services::KEY_TURN] {
        serve_one(node, service, Arc::clone(&room));
    }
}

fn serve_one(node: &Arc<ClusterNode>, service: u8, room: Arc<Semaphore>) {
    node.bus.serve_waiting(
        service,
        node.frame_handler(move |node, incoming| {
            let room = Arc::clone(&room);
            async move {
                let (shard, leader) = (node.shard(ShardId(incoming.group)), Arc::clone(&node));
                let answering = async move {
                    let decoded = match service {
                        services::KEY_TURN => codec::decode_large(&incoming.payload),
                        _ => codec::decode_large(&incoming.payload).map(|probe| (probe, None)),
                    };
                    let (mut probe, turn): (Probe, Option<QueuePosition>) =
                        decoded.map_err(|error| error.to_string())?;
                    let permit = if probe.wait_ms > 0 { room.try_acquire().ok() } else { None };
                    if permit.is_none() {
                        probe.wait_ms = 0;
                    }
                    let probed = match shard {
                        Some(shard) => {
                            let _claimant = turn.map(|turn| Claimant { leader, shard: &shard, probe: &probe, turn });
                            probe.answer(&shard, turn).await
                        }
                        None => Probed::NotLeader(None),
                    };
                    codec::encode(&probed).map(Body::from).map_err(|error| error.to_string())
                };
                node.on_workers(answering).await
            }
        }),
    );
}

/// When dropped, starts a task that revokes the probe's claim on a key if the probing node is slow to use it. It is
/// dropped both when the probe is answered and when the connection closes.
struct Claimant<'a> {
    leader: Arc<ClusterNode>,
    shard: &'a Arc<Shard>,
    probe: &'a Probe,
    turn: QueuePosition,
}

impl Drop for Claimant<'_> {
    fn drop(&mut self) {
        let Some(claim) = self.probe.idle_claim(self.shard, self.turn) else { return };
        let (leader, peer) = (Arc::clone(&self.leader), NodeId(self.turn.node));
        let _entered = self.leader.workers.enter();
        runtime::spawn(async move {
            let renewed = async {
                while claim.stands() {
                    tokio::time::sleep(CHECK_INTERVAL).await;
                }
            };
            tokio::select! {
                biased;
                () = renewed => {}
                () = leader.until_slow(peer) => claim.revoke(),
            }
        });
    }
}

/// Sends a probe to the presumed leader of a shard. A lost response counts as [`Probed::NotLeader`]. If the probe is
/// too large for the bus, returns the error text for the client.
pub(crate) async fn ask(
    node: &ClusterNode,
    (target, leader): (&Target, NodeId),
    probe: &Probe,
    turn: Option<QueuePosition>,
) -> Result<Probed, &'static str> {
    let (service, payload) = match turn {
        Some(_) => (services::KEY_TURN, codec::encode(&(probe, turn))),
        None => (services::KEY_PROBE, codec::encode(probe)),
    };
    let payload = payload.map_err(|_| errors::TOO_LARGE)?;
    let (peer, known) = (leader.into(), target.known_leader());
    let timeout = Duration::from_millis(probe.wait_ms) + LOCK_WAIT_MAX + FORWARD_TIMEOUT;
    // Also stop when another leader becomes known, because a partitioned leader cannot report that it was replaced.
    let other_leads = async {
        while target.known_leader().is_none_or(|now| now == leader || Some(now) == known) {
            tokio::time::sleep(LEADER_CHECK).await;
        }
    };
    let answered = tokio::select! {
        answered = node.bus.call(&peer, Class::Forward, service, target.id().0, payload, timeout) => answered,
        () = other_leads => return Ok(Probed::NotLeader(None)),
    };
    match answered {
        Ok(bytes) => Ok(codec::decode(&bytes).unwrap_or(Probed::NotLeader(None))),
        Err(BusError::TooLarge) => Err(errors::TOO_LARGE),
        Err(_) => Ok(Probed::NotLeader(None)),
    }
}

//! Sends a single request to a leader on another node.

use std::time::Duration;

use bytes::Bytes;

use super::wire::with_term;
use crate::bus::{Body, Bus, BusError, Class, Urgency};
use crate::cluster::node::router::Target;
use crate::cluster::node::services;
use crate::limits::FORWARD_TIMEOUT;
use crate::shard::CommandBatch;
use crate::types::{NodeId, ReadPolicy};

/// The timeout of the pings that open a connection or check a former leader, and the interval between those checks.
const GRACE: Duration = Duration::from_millis(500);

/// Sends `batch`, encoded as `request`, to `leader`. Reads for which the leader needs a quorum carry the local
/// replica's confirmation, and time out if it does not hold until the response.
pub(super) async fn call_with_batch(
    bus: &Bus,
    target: &Target,
    leader: NodeId,
    (batch, policy): (&CommandBatch, ReadPolicy),
    request: Vec<u8>,
) -> Result<Bytes, BusError> {
    let send = |term| call(bus, target, (leader, services::FORWARD), with_term(request, term), batch.is_read_only());
    match target.local().filter(|_| policy == ReadPolicy::ReadIndex && batch.has_no_effect()) {
        Some(shard) => shard.group().confirming(leader, send).await.unwrap_or(Err(BusError::Timeout)),
        None => send(None).await,
    }
}

/// Sends a request to `leader`. Once the local replica, if any, sees another leader, stops waiting: at once if
/// `only_reads`, otherwise when the old leader stops responding.
pub(super) async fn call(
    bus: &Bus,
    target: &Target,
    (leader, service): (NodeId, u8),
    payload: Vec<u8>,
    only_reads: bool,
) -> Result<Bytes, BusError> {
    let peer = leader.into();
    let asked = async {
        let room = std::future::poll_fn(|context| bus.poll_room(&peer, Class::Forward, context));
        if tokio::time::timeout(FORWARD_TIMEOUT, room).await.is_err() {
            return Err(BusError::Unreachable(
                "the leader in time: too many requests are waiting for the connection".to_owned(),
            ));
        }
        // No timeout: a command may take any time, and the bus fails the call if the leader goes silent.
        bus.start_call(&peer, Class::Forward, service, target.id().0, payload.into(), Urgency::Now)?.await
    };
    let Some(shard) = target.local() else { return asked.await };
    let mut leadership = shard.leadership();
    let term = leadership.borrow().term;
    let other_leads = async {
        let elected =
            |now: &crate::raft::Leadership| now.term > term && now.leader.is_some_and(|other| other != leader);
        let elected = leadership.wait_for(elected).await.is_ok();
        if !elected {
            std::future::pending::<()>().await;
        }
        // A leader that has transferred leadership still learns the outcome of its writes, and replies.
        if !only_reads {
            Box::pin(until_silent(bus, leader)).await;
        }
    };
    tokio::select! {
        biased;
        answer = asked => answer,
        () = other_leads => Err(BusError::Timeout),
    }
}

/// Opens the forwarding connection to a node if necessary, and returns whether it is open. Connecting first keeps a
/// write out of the bus's queue, from which it would be sent even if its client had left.
pub(in crate::cluster) async fn connect(bus: &Bus, target: &Target, leader: NodeId) -> bool {
    let peer = leader.into();
    if bus.has_link(&peer, Class::Forward) {
        return true;
    }
    drop(Box::pin(bus.call(&peer, Class::Forward, services::PRESENCE, 0, Body::default(), GRACE)).await);
    let is_open = bus.has_link(&peer, Class::Forward);
    if !is_open {
        target.heard().note_failure();
    }
    is_open
}

async fn until_silent(bus: &Bus, node: NodeId) {
    let peer = node.into();
    let sign_of_life = || bus.call(&peer, Class::Raft, services::PRESENCE, 0, Body::default(), GRACE);
    while tokio::join!(sign_of_life(), tokio::time::sleep(GRACE)).0.is_ok() {}
}

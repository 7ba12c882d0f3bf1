//! Decides when to stop waiting for a slow node, in waits that only serve to keep messages or blocked clients in order.
//!
//! Slowness is measured by pings, not by the awaited work. That work also waits for disks and locks, which would delay
//! any other client as much. A node is pinged only while a task is waiting for it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::services;
use crate::bus::{Body, Bus, Class};
use crate::ordered::VecMap;
use crate::types::NodeId;
use crate::{clock, runtime};

/// The interval between checks during a wait. Most waits end sooner, and so cost no ping.
pub(in crate::cluster) const CHECK_INTERVAL: Duration = Duration::from_millis(4);
/// How long a node counts as slow after a late or failed ping, unless a prompt response follows.
const SLOW_FOR: Duration = Duration::from_secs(1);
const WARNING_PAUSE: Duration = Duration::from_secs(600);
const PING_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Pings {
    /// When the ping in flight was sent.
    sent_at: Option<Instant>,
    /// When the last ping ended, if it was late or failed.
    late_at: Option<Instant>,
    warned_at: Option<Instant>,
}

impl Pings {
    fn is_slow(&self, now: Instant, limit: Duration) -> bool {
        self.sent_at.is_some_and(|at| now > at + limit) || self.late_at.is_some_and(|at| now < at + SLOW_FOR)
    }
}

#[derive(Default)]
pub(super) struct SlowPeers(Arc<Mutex<VecMap<NodeId, Pings>>>);

impl SlowPeers {
    /// Returns once a peer takes longer than `limit` to respond, or immediately if it recently did.
    pub(super) async fn until_slow(&self, bus: &Arc<Bus>, peer: NodeId, limit: Duration) {
        let is_slow = || self.0.lock().get(&peer).is_some_and(|it| it.is_slow(clock::instant(), limit));
        if is_slow() {
            // Ping anyway, in case the peer has recovered.
            return self.ping(bus, peer, limit);
        }
        while !is_slow() {
            tokio::time::sleep(CHECK_INTERVAL).await;
            self.ping(bus, peer, limit);
        }
    }

    fn ping(&self, bus: &Arc<Bus>, peer: NodeId, limit: Duration) {
        let (all, sent_at) = (&self.0, clock::instant());
        match &mut all.lock().entry(peer).or_default().sent_at {
            Some(_) => return,
            idle => *idle = Some(sent_at),
        }
        let _entered = bus.runtime().enter();
        let (all, bus) = (Arc::clone(all), Arc::clone(bus));
        runtime::spawn(async move {
            let answer =
                bus.call(&peer.into(), Class::Raft, services::PRESENCE, 0, Body::default(), PING_TIMEOUT).await;
            let (mut all, now) = (all.lock(), clock::instant());
            let pings = all.entry(peer).or_default();
            (pings.sent_at, pings.late_at) = (None, Some(now).filter(|_| answer.is_err() || now > sent_at + limit));
            if answer.is_ok() && pings.late_at.is_some() && pings.warned_at.is_none_or(|at| now > at + WARNING_PAUSE) {
                pings.warned_at = Some(now);
                tracing::warn!(
                    node = peer.0,
                    round_trip_ms = (now - sent_at).as_millis(),
                    "a node is slower than cluster-slow-node-ms: its messages and blocked clients may lose their order"
                );
            }
        });
    }
}

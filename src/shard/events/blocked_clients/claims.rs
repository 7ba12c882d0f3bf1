//! Claims: the queue positions of clients that wait for keys in several slots.
//!
//! Such a client waits on its own node. For each key, that node holds a *claim* with the arrival time of its first
//! client. Clients that arrived later get no element until the claim is moved, is withdrawn or expires, or until they
//! have waited too long. Claims only determine the order, so a stale or lost claim can cause a short delay or a skipped
//! turn, but never a lost element.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::{BlockedClient, BlockedClients, Stage, may_claim};
use crate::clock;
use crate::codec::{Decode, Encode};
use crate::shard::Shard;
use crate::storage::Kind;
use crate::types::Db;

/// Maximum time for which a probe waits for an earlier client while an element is available. Also the time allowed for
/// renewing a claim, and for a client's probes or attempt before later clients on its node may overtake it.
pub(crate) const PATIENCE: Duration = Duration::from_secs(1);

/// Returns the queue position of a client that arrives now. Comparable across nodes as far as their clocks agree.
pub(crate) fn arrival_order() -> u64 {
    let micros = clock::now_micros().unsigned_abs();
    ((micros / 1000) << 20) | ((micros % 1000) << 10)
}

/// A client's position among the waiters of a key. Probes carry it over the bus.
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub(crate) struct QueuePosition {
    /// The ID of the client's node. A node orders its own clients, so its probes ignore its own claims.
    pub(crate) node: u64,
    /// The client's position from `arrival_order`, or [`Self::NOBODY`].
    pub(crate) order: u64,
    /// The ID of the claim to create or move.
    pub(crate) claim: Option<u64>,
}

impl QueuePosition {
    /// The position behind all clients. Moving a claim to this position withdraws it.
    pub(crate) const NOBODY: u64 = u64::MAX;

    /// Returns the position of a command that arrives now and is in no queue.
    pub(crate) fn behind_all() -> Self {
        Self { node: u64::MAX, order: arrival_order(), claim: None }
    }
}

/// The resource that clients compete for: a key, a type and, for a stream, a consumer group.
pub(super) type Wanted<'w> = (Db, &'w [u8], Kind, Option<&'w [u8]>);

struct Claim {
    turn: QueuePosition,
    kind: Kind,
    group: Option<Vec<u8>>,
    until: Instant,
}

#[derive(Default)]
pub(super) struct Claims(BTreeMap<(Db, Vec<u8>), Vec<Claim>>);

impl Claims {
    /// Returns the type and consumer group of each claim on a key.
    pub(super) fn on(&self, db: Db, key: &[u8]) -> impl Iterator<Item = (Kind, Option<&[u8]>)> {
        self.0.get(&(db, key.to_vec())).into_iter().flatten().map(|claim| (claim.kind, claim.group.as_deref()))
    }

    /// Returns whether the consumer at `order` must leave the stream's next entry to an earlier claim of its group.
    pub(super) fn precede_consumer(&self, db: Db, key: &[u8], order: u64, client: &BlockedClient) -> bool {
        client.group.is_some()
            && client.stage == Stage::Idle
            && order > self.first((db, key, Kind::Stream, client.group.as_deref()), None)
            && !client.reads.as_ref().is_some_and(may_claim)
    }

    /// Returns the earliest claimed position, ignoring the claims of node `except`.
    pub(super) fn first(&self, (db, key, kind, group): Wanted<'_>, except: Option<u64>) -> u64 {
        let claims = if self.0.is_empty() { None } else { self.0.get(&(db, key.to_vec())) };
        let rivals = claims
            .into_iter()
            .flatten()
            .filter(|it| it.kind == kind && it.group.as_deref() == group && Some(it.turn.node) != except);
        rivals.map(|claim| claim.turn.order).min().unwrap_or(QueuePosition::NOBODY)
    }
}

impl BlockedClients {
    #[inline]
    pub(in crate::shard) fn has_claims(&self) -> bool {
        self.has_claims.load(Relaxed)
    }

    /// Returns the earliest position among a key's competing clients and claims, ignoring the claims of `node`.
    pub(super) fn first_rival(&self, at @ (db, key, kind, group): Wanted<'_>, node: u64) -> u64 {
        let state = self.state.lock();
        let competes = |client: &BlockedClient| client.kind == kind && client.group.as_deref() == group;
        let first = state.keys.get(db, key).into_iter().flatten().find(|order| competes(&state.clients[order]));
        state.claims.first(at, Some(node)).min(first.copied().unwrap_or(QueuePosition::NOBODY))
    }

    /// Returns the earliest position of any client or claim that waits to take from a key, for any type or group.
    /// Returns `NOBODY` if the key has no claim: a pipeline pauses only for claims, not for clients that wait here.
    pub(super) fn first_waiter(&self, db: Db, key: &[u8]) -> u64 {
        let state = self.state.lock();
        let claimed = state.claims.0.get(&(db, key.to_vec())).into_iter().flatten().map(|claim| claim.turn.order).min();
        let own = state.keys.get(db, key).into_iter().flatten().find(|order| !state.clients[order].is_read);
        claimed.map_or(QueuePosition::NOBODY, |claimed| own.map_or(claimed, |&own| own.min(claimed)))
    }

    /// Removes the claims that were not renewed in time, and returns their keys.
    pub(super) fn expire_claims(&self) -> Vec<(Db, Vec<u8>)> {
        let (mut state, now, mut keys) = (self.state.lock(), clock::instant(), Vec::new());
        state.claims.0.retain(|key, claims| {
            keys.extend(claims.extract_if(.., |claim| claim.until <= now).map(|_| key.clone()));
            !claims.is_empty()
        });
        self.has_claims.store(!state.claims.0.is_empty(), Relaxed);
        keys
    }
}

/// Creates, moves or withdraws a claim. Its node must renew it within `PATIENCE` after `until`.
pub(super) fn claim(shard: &Arc<Shard>, (db, key, kind, group): Wanted<'_>, turn: QueuePosition, until: Instant) {
    let (blocked, at) = (&shard.events.blocked, (db, key.to_vec()));
    let mut state = blocked.state.lock();
    let claims = state.claims.0.entry(at.clone()).or_default();
    let before = claims.extract_if(.., |it| it.turn.claim == turn.claim).next();
    if turn.order != QueuePosition::NOBODY {
        claims.push(Claim { turn, kind, group: group.map(<[u8]>::to_vec), until: until + PATIENCE });
    }
    blocked.has_claims.store(true, Relaxed);
    drop(state);
    if before.is_some_and(|before| before.turn.order != turn.order) {
        shard.events.probes.wake(db, key);
        shard.serve_keys(&[at], None);
    }
}

/// A claim whose probe has returned. It still blocks later clients while it waits for its node to renew it.
pub(crate) struct IdleClaim {
    shard: Arc<Shard>,
    at: (Db, Vec<u8>),
    id: u64,
    until: Instant,
}

impl IdleClaim {
    pub(super) fn find(shard: &Arc<Shard>, at: (Db, Vec<u8>), id: u64) -> Option<Self> {
        let until =
            shard.events.blocked.state.lock().claims.0.get(&at)?.iter().find(|it| it.turn.claim == Some(id))?.until;
        Some(Self { shard: Arc::clone(shard), at, id, until })
    }

    fn is(&self, claim: &Claim) -> bool {
        claim.turn.claim == Some(self.id) && claim.until == self.until
    }

    /// Returns whether the claim is unexpired and has not been renewed, moved or withdrawn.
    pub(crate) fn stands(&self) -> bool {
        let state = self.shard.events.blocked.state.lock();
        clock::instant() < self.until && state.claims.0.get(&self.at).into_iter().flatten().any(|it| self.is(it))
    }

    /// Removes the claim, so that later clients can proceed.
    pub(crate) fn revoke(&self) {
        let Self { shard, at, .. } = self;
        if let Some(claims) = shard.events.blocked.state.lock().claims.0.get_mut(at) {
            claims.retain(|it| !self.is(it));
        }
        shard.events.probes.wake(at.0, &at.1);
        shard.serve_keys(std::slice::from_ref(at), None);
    }
}

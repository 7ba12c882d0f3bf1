//! Reads across shards that take no locks and are validated afterwards, and the WATCH check of locked transactions.
//!
//! If the keys on all shards are unchanged and unlocked after the last of them was read, they all had those values at
//! that moment, and no transaction on them was partly committed. Each shard reads at its own time, so validation checks
//! expiry against the latest of those times.

use std::sync::Arc;
use std::time::Duration;

use super::actions::{Setting, Trial};
use super::call::{Action, Client, Response, SLOTS_LOCKED};
use super::command::{Command, INVALID};
use super::line::Mode;
use super::names::LockName;
use crate::clock;
use crate::command::Group;
use crate::limits::LOCK_WAIT_MAX;
use crate::ordered::IntoTree;
use crate::shard::events::blocked_clients::yielding::Contested;
use crate::shard::events::key_events::is_there;
use crate::shard::{Shard, WatchId};
use crate::stats::planted::Bug;
use crate::storage::Address;
use crate::types::slot::slot_of;
use crate::types::{Db, Slot, UnixMs};

/// The lifetime of an observation's watch. The driver may be waiting for locks on other shards meanwhile.
const OBSERVATION_LASTS: Duration = LOCK_WAIT_MAX.saturating_mul(2);

/// Returns the keys of `actions`, or `None` unless all are fetches or reads with explicit keys.
fn keys_read(actions: &[Action], databases: u16) -> Option<Vec<(Db, &[u8])>> {
    let mut keys = Vec::new();
    for action in actions {
        match action {
            Action::Command { db, args } => {
                let command = Command::parse(*db, args).filter(|it| !it.is_write() && !it.spec.is_about_all_keys())?;
                keys.extend(command.keys(databases));
            }
            Action::Fetch { db, key } => keys.push((*db, key.as_slice())),
            Action::Put { .. } => return None,
        }
    }
    Some(keys)
}

pub(super) async fn count_votes(shard: &Shard) -> Response {
    let term = shard.leadership().borrow().term;
    if !shard.read_barrier().await {
        return shard.not_leading();
    }
    // Take the store's lock, so as not to count in mid-entry, between a pipeline's `Prepare` and its `MarkPipeline`.
    let Some(_store) = shard.wait_for_read().await else { return shard.not_leading() };
    Response::Votes { term, count: shard.locks.known.read().votes }
}

impl Shard {
    pub(super) async fn check_watches(&self, watches: &[WatchId], time: UnixMs) -> Response {
        let term = self.leadership().borrow().term;
        if !self.read_barrier().await {
            return self.not_leading();
        }
        let Some(store) = self.wait_for_read().await.filter(|_| !self.lifecycle.is_out_of_service()) else {
            return Response::NotLeader(None);
        };
        let held = watches.iter().map(|&watch| {
            // If the watch is removed between these two calls, `holds` returns false.
            let keys = self.events.watches().keys(watch);
            self.events.watches().holds(watch, term, |db, key| is_there(&store, time, db, key)).then_some(keys)
        });
        Response::Held(held.collect())
    }

    pub(super) async fn observe(
        self: &Arc<Self>,
        watch: Option<WatchId>,
        client: Client,
        max_bytes: u64,
        actions: &[Action],
    ) -> Response {
        let shared = self.shared();
        let Some(keys) = keys_read(actions, shared.databases) else { return Response::refused(INVALID) };
        let slots: Vec<Slot> = keys.iter().map(|(_, key)| slot_of(key)).collect();
        if self.events.blocked().has_claims() {
            Box::pin(Contested(keys.iter().map(|(db, key)| (*db, key.to_vec())).into_set()).outwait(self)).await;
        }
        let (until, mut ticket) = (clock::instant() + LOCK_WAIT_MAX, None);
        loop {
            let term = self.leadership().borrow().term;
            let asked_at = clock::now();
            if !self.read_barrier().await {
                return self.not_leading();
            }
            {
                let Some(store) = self.wait_for_read().await.filter(|_| !self.lifecycle.is_out_of_service()) else {
                    return Response::NotLeader(None);
                };
                if keys.iter().all(|(_, key)| self.locks.serves_key(&store, key)) {
                    let time = self.time.of_read(asked_at);
                    let setting = Setting { shard: self, store: &store, shared, time, client, max_bytes };
                    return setting.read_and_watch((watch, term), &keys, actions);
                }
                if !slots.iter().all(|&slot| store.owns(slot)) {
                    return self.moved_slots(slots.iter().copied().filter(|&slot| !store.owns(slot)));
                }
            }
            drop(ticket.take());
            if clock::instant() < until {
                // Enforce the deadline: the driver expects a response by then, and falls back to taking locks.
                let names = keys.iter().map(|(_, key)| LockName::of_key(key)).collect();
                let waiting = self.wait_in_line(names, Mode::Shared, until);
                ticket = tokio::time::timeout_at(until.into(), waiting).await.ok().flatten();
            }
            if ticket.is_none() {
                return if self.is_leader() { Response::refused(SLOTS_LOCKED) } else { self.not_leading() };
            }
        }
    }

    pub(super) async fn validate(&self, watch: WatchId, time: UnixMs) -> Response {
        let term = self.leadership().borrow().term;
        let asked_at = clock::now();
        if !self.read_barrier().await {
            return self.not_leading();
        }
        let Some(store) = self.wait_for_read().await.filter(|_| !self.lifecycle.is_out_of_service()) else {
            return Response::NotLeader(None);
        };
        // Giving a slot away marks the watch, so `holds` covers that case.
        let is_unlocked = !store.has_locks()
            || self.counters.planted.has(Bug::ValidateIgnoresLocks)
            || self.events.watches().slots(watch).into_iter().all(|slot| store.serves(slot))
            || self.events.watches().keys(watch).iter().all(|(_, key)| self.locks.serves_key(&store, key));
        let time = self.time.of_read(asked_at).max(time);
        let is_valid = is_unlocked
            && !self.events.watches().has_new_metadata(watch)
            && self.events.watches().holds(watch, term, |db, key| is_there(&store, time, db, key));
        drop(store);
        self.events.unwatch(watch);
        Response::Validated(is_valid)
    }
}

impl Setting<'_> {
    fn read_and_watch(
        &self,
        (watch, term): (Option<WatchId>, u64),
        keys: &[(Db, &[u8])],
        actions: &[Action],
    ) -> Response {
        let names: Vec<&[u8]> = keys.iter().map(|&(_, key)| key).collect();
        // Reject keys that do not fit into the watch, and hashes with expiring fields, because a watch does not detect
        // the expiry of fields. The driver then takes locks, which give it one fixed time.
        let reads_fields = |action: &Action| match action {
            Action::Command { db, args } => Command::parse(*db, args).is_some_and(|it| it.spec.group == Group::Hash),
            Action::Fetch { .. } | Action::Put { .. } => false,
        };
        let has_expiring_fields = |&(db, key): &(Db, &[u8])| matches!(self.store.engine(db, key).hash(Address::new(db, key), self.time), Ok(Some(it)) if it.has_expiries());
        if !self.shard.events.watches().has_room(watch, &names)
            || (actions.iter().any(reads_fields) && keys.iter().any(has_expiring_fields))
        {
            return Response::TooLarge;
        }
        let mut outcomes = Vec::with_capacity(actions.len());
        if let Err(failure) =
            Trial::new(self.shard.counters.next_read_seed()).run(self, actions, Duration::MAX, &mut outcomes)
        {
            return failure;
        }
        let keys = keys.iter().map(|&(db, key)| (db, key, is_there(self.store, self.time, db, key)));
        let Some(watch) = self.shard.events.watches().watch(watch, term, Some(OBSERVATION_LASTS), keys) else {
            return Response::Lost;
        };
        Response::Observed { watch, time: self.time, outcomes }
    }
}

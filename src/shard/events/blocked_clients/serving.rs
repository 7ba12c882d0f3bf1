//! Serves the blocked clients whose keys have data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{BlockedClient, Stage, State};
use crate::clock;
use crate::command::streams::has_work;
use crate::command::{Handler, ReadContext};
use crate::ordered::IntoTree;
use crate::shard::Shard;
use crate::shard::events::key_events::KeySubscriber;
use crate::shard::read::store_lock::read_unless_stuck;
use crate::shard::space::forecast::takes_much;
use crate::storage::Kind;
use crate::storage::store::Store;
use crate::types::Db;

impl Shard {
    /// Serves the clients blocked on keys that the last applied entry has changed.
    pub(in crate::shard) fn serve_changed(self: &Arc<Self>) {
        if self.events.blocked.any() {
            self.serve_keys(&self.events.blocked.take_changed(), None);
        }
    }

    /// Retries the clients delayed by a full queue, an import or an expired claim, and those in XREADGROUP with CLAIM.
    pub(in crate::shard) fn serve_again(self: &Arc<Self>) {
        // The ticker must not wait for a store that a stalled disk keeps locked.
        if (self.events.blocked.any() || self.events.blocked.has_claims()) && self.replica_unless_busy().is_none() {
            return;
        }
        if self.events.blocked.has_claims() {
            self.serve_keys(&self.events.blocked.expire_claims(), None);
        }
        if self.events.blocked.any() && self.events.blocked.retry.swap(false, Ordering::Relaxed) {
            self.serve_keys(&self.events.blocked.keys_of(&|_| true), None);
        } else if self.events.blocked.any() {
            self.serve_keys(&self.events.blocked.claimed_keys(), None);
        }
    }

    /// Serves the clients blocked on `keys`, if data is available. With `only`, serves just the client at that
    /// position, and earlier ones that compete for the elements. Returns false if the queue is full.
    pub(super) fn serve_keys(self: &Arc<Self>, keys: &[(Db, Vec<u8>)], only: Option<u64>) -> bool {
        if keys.is_empty() || !self.events.blocked.any() {
            return true;
        }
        if self.counters.import.is_held() {
            // During an import, a pop would take an element that the source server still has.
            self.events.blocked.retry.store(true, Ordering::Relaxed);
            return true;
        }
        let shared = self.shared();
        // The clients of a stuck replica are about to leave for the new leader.
        let Some(store) = read_unless_stuck(self) else { return true };
        let now = self.time.of_read(clock::now());
        let mut state = self.events.blocked.state.lock();
        let State { clients, keys: waiting, busy, readers, claims, .. } = &mut *state;
        // Caches whether each stream reader has data. One check covers all its keys, and several may be in `keys`.
        let mut news: BTreeMap<u64, bool> = BTreeMap::new();
        for (db, key) in keys {
            let Some(orders) = waiting.get(*db, key) else { continue };
            let context = self.read_context(&store, &shared, *db, now);
            let (kind, mut left) = available(&context, key);
            if kind.is_none() && *readers == 0 {
                left = 0;
            }
            let busy_here: Vec<&BlockedClient> =
                busy.iter().filter(|&order| orders.contains(order)).filter_map(|order| clients.get(order)).collect();
            let mut busy_left = busy_here.len();
            let served = busy_here.into_iter().filter(|client| client.stage == Stage::Served);
            left = left.saturating_sub(served.clone().count());
            let mut groups: BTreeSet<Vec<u8>> = served.filter_map(|client| client.group.clone()).into_set();
            // Clients that are already waiting go before a new one. Stream readers do not compete for elements.
            let takes = left > 0 && kind.is_some_and(|kind| kind != Kind::Stream);
            let claimed = kind.map_or(u64::MAX, |kind| claims.first((*db, key, kind, None), None));
            let first = only.filter(|_| !takes).unwrap_or(0);
            for order in orders.range(first..=only.unwrap_or(u64::MAX)) {
                if left == 0 && busy_left == 0 {
                    break;
                }
                let Some(client) = clients.get_mut(order) else { continue };
                busy_left -= usize::from(client.stage != Stage::Idle);
                if client.stage == Stage::Served {
                    client.again = true;
                    continue;
                }
                let is_behind = *order > claimed || claims.precede_consumer(*db, key, *order, client);
                if is_behind && kind == Some(client.kind) && !client.is_leaving {
                    continue;
                }
                // A consumer group's next client is checked when the previous one has finished.
                let is_idle = client.stage == Stage::Idle;
                if is_idle && client.group.as_ref().is_some_and(|group| groups.contains(group)) {
                    continue;
                }
                // Idle clients wait for data, except that XREADGROUP gets an error once its stream is deleted.
                let mut is_ready = || match &client.reads {
                    // A reader without a group keeps waiting if the stream was replaced by another type.
                    Some(step) => {
                        (kind == Some(Kind::Stream) || matches!(step.spec.handler, Handler::Write(_)))
                            && *news.entry(*order).or_insert_with(|| has_work(&context, &step.borrowed()))
                    }
                    None => left > 0 && kind == Some(client.kind),
                };
                if is_idle && !is_ready() {
                    continue;
                }
                if client.stage == Stage::New && kind.is_none() && client.kind != Kind::Stream {
                    continue;
                }
                if let Some(group) = client.group.clone().filter(|_| is_idle) {
                    groups.insert(group);
                }
                if !client.serve(self, client.needs_memory_check(Some(&store))) {
                    self.events.blocked.retry.store(true, Ordering::Relaxed);
                    return false;
                }
                busy.insert(*order);
                left = left.saturating_sub(1);
            }
        }
        true
    }
}

impl BlockedClient {
    /// Starts the client's command. Returns false if the queue is full.
    pub(super) fn serve(&mut self, shard: &Shard, needs_memory_check: bool) -> bool {
        let options = self.options;
        if needs_memory_check || self.has_own_task(shard) {
            self.wake.notify_one();
        } else if shard.queue.submit(&self.batch, &self.mailbox, options.protocol, options.touch).is_err() {
            return false;
        }
        self.stage = Stage::Served;
        true
    }

    /// Returns whether the client's own task must run its command, as for a read, or a write that needs a memory check.
    pub(super) fn has_own_task(&self, shard: &Shard) -> bool {
        self.is_read || shard.executes_alone(&self.batch) || (self.disk_elements > 1 && shard.space.is_enlarging())
    }

    /// Returns whether the command takes much of a value on disk. `store` is `None` if busy.
    pub(super) fn needs_memory_check(&self, store: Option<&Store>) -> bool {
        self.disk_elements > 1 && store.is_none_or(|store| takes_much(store, &self.batch))
    }
}

/// Returns a key's type, and its length if it is a list or sorted set. Otherwise, even if it is absent, `usize::MAX`.
pub(super) fn available(context: &ReadContext<'_>, key: &[u8]) -> (Option<Kind>, usize) {
    let kind = context.meta(key).ok().flatten().map(|meta| meta.kind);
    let len = match kind {
        Some(Kind::List) => context.list(key).map(|list| list.map_or(0, |list| list.len())),
        Some(Kind::Zset) => context.zset(key).map(|zset| zset.map_or(0, |zset| zset.len())),
        _ => return (kind, usize::MAX),
    };
    (kind, len.ok().and_then(|len| usize::try_from(len).ok()).unwrap_or(usize::MAX))
}

//! A shard's side of eviction: it reports its memory usage, its leader offers candidates and logs the victims, and
//! every replica removes them.
//!
//! The leader ranks the keys, because it serves most reads. The log names each victim, so replicas agree. The evictor
//! of the node that is full (`cluster/relay/evictor.rs`) compares the offers of several shards.
//!
//! Only keys in the hash engine are evicted. Writes continue between the offer and the entry. So an eviction record
//! states whether it applies only to a key with a TTL, and it spares a key that has moved to a disk engine.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use smallvec::{SmallVec, smallvec};

use super::Space;
use crate::clock;
use crate::command::events::EventClass;
use crate::limits::{ENTRY_TARGET_BYTES, EVICTION_ROUND_MAX_KEYS};
use crate::shard::apply::Execution;
use crate::shard::events::key_events::KeyEvent;
use crate::shard::{CommandBatch, Shard, log_entry};
use crate::stats::Counters;
use crate::stats::budget::{Change, Usage, bytes_in};
use crate::storage::hash::{KeyClass, SeenAmounts};
use crate::storage::store::Store;
use crate::storage::{Address, Engine, EngineKind, KeyspaceRules, StorageResult};
use crate::types::eviction::{Amount, Order, Policy};
use crate::types::rng::Rng;
use crate::types::{Db, UnixMs};

#[derive(Clone, Copy, Debug, crate::codec::Encode, crate::codec::Decode)]
pub(crate) struct Inquiry {
    /// The full keyspace's index, or the keyspace count if the node is full; see [`budget`](crate::stats::budget).
    pub(crate) scope: usize,
    /// Only keyspaces whose policies use this order are sampled.
    pub(crate) order: Order,
    /// One in `stride` keys is sampled.
    pub(crate) stride: u64,
    pub(crate) keys_max: usize,
}

#[derive(Debug, crate::codec::Encode, crate::codec::Decode)]
pub(crate) struct Candidate {
    db: u16,
    key: Vec<u8>,
    /// The memory that evicting the key frees.
    pub(crate) bytes: u64,
    /// Keys with a higher rank are evicted first.
    pub(crate) rank: u64,
}

#[derive(Debug, crate::codec::Encode, crate::codec::Decode)]
pub(crate) struct Offer {
    /// The shard's memory usage in the scope.
    pub(crate) bytes: u64,
    /// The highest-ranked keys of the sample.
    pub(crate) candidates: Vec<Candidate>,
}

/// The usage that a replica has reported to the node's memory budget. It is subtracted again on drop.
pub(in crate::shard) struct Reported {
    counters: Arc<Counters>,
    usage: Mutex<(Usage, SeenAmounts)>,
}

impl Reported {
    /// Starts metering a store that has no keys yet.
    pub(in crate::shard) fn new(counters: &Arc<Counters>, store: &mut Store) -> Self {
        store.hash_engine_mut().meter(counters.budget.keyspaces().iter().map(|keyspace| &keyspace.prefix[..]));
        let usage = smallvec![Default::default(); counters.budget.keyspaces().len() + 1];
        Self { counters: Arc::clone(counters), usage: Mutex::new((usage, SeenAmounts::default())) }
    }

    /// Reports changes in the store's usage to the budget.
    pub(super) fn update(&self, store: &Store) {
        let budget = &self.counters.budget;
        let (usage, seen) = &mut *self.usage.lock();
        let mut changes: SmallVec<[Change; 4]> = SmallVec::new();
        store.hash_engine().for_each_change(seen, |KeyClass { db, prefix, is_volatile }, before, after| {
            let keyspace = budget.keyspace_of(db, prefix);
            let sum = &mut usage[keyspace][usize::from(is_volatile)];
            *sum = *sum + after - before;
            changes.push(Change { keyspace, is_volatile, before, after });
        });
        if !changes.is_empty() {
            budget.note_changes(&changes);
        }
    }
}

impl Drop for Reported {
    fn drop(&mut self) {
        let mut changes = Vec::new();
        for (keyspace, amounts) in self.usage.get_mut().0.iter().enumerate() {
            let gone = |(is_volatile, &before)| Change { keyspace, is_volatile, before, after: Amount::default() };
            changes.extend([false, true].into_iter().zip(amounts).map(gone));
        }
        self.counters.budget.note_changes(&changes);
    }
}

impl Shard {
    /// Reports this replica's usage to the budget, unless the store is write-locked.
    pub(crate) fn report_memory(&self) {
        if let Some(store) = self.store.try_read() {
            self.space.report(&store);
        }
    }

    fn may_evict(&self) -> bool {
        self.leads() && self.space.takes_deletions() && !self.expiry_is_paused() && !self.counters.import.is_held()
    }

    /// Offers keys for eviction. Returns `None` if this replica cannot evict now.
    ///
    /// `configured` is the node's keyspace configuration. A key that it assigns to a disk engine is spared while it
    /// waits to be moved.
    pub(crate) async fn offer(&self, inquiry: Inquiry, configured: &KeyspaceRules) -> Option<Offer> {
        let Inquiry { scope, order, stride, keys_max } = inquiry;
        if !self.may_evict() {
            return None;
        }
        let budget = &self.counters.budget;
        let policies = budget.policies();
        let is_wanted = |class: KeyClass<'_>| {
            let keyspace = budget.keyspace_of(class.db, class.prefix);
            let is_inside = scope == keyspace || scope == budget.keyspaces().len();
            is_inside && policies[keyspace].order() == Some(order) && policies[keyspace].evicts(class.is_volatile)
        };
        let store = self.wait_for_read().await?;
        self.space.report(&store);
        let (now, rng) = (self.time.of_read(clock::now()), Rng::new(self.counters.next_read_seed()));
        let mut samples = store.hash_engine().sample(is_wanted, (order, stride), now, rng);
        samples.retain(|sample| configured.engine_for(sample.db, sample.key) == EngineKind::Hash);
        if store.has_locks() {
            samples.retain(|sample| self.locks.serves_key(&store, sample.key));
        }
        let keys_max = keys_max.min(EVICTION_ROUND_MAX_KEYS);
        if samples.len() > keys_max {
            samples.select_nth_unstable_by_key(keys_max, |sample| Reverse(sample.rank));
            samples.truncate(keys_max);
        }
        let (mut candidates, mut key_bytes) = (Vec::with_capacity(samples.len()), 0);
        for sample in samples {
            candidates.push(Candidate {
                db: sample.db.0,
                key: sample.key.to_vec(),
                bytes: sample.bytes + self.search.bytes_of(sample.db, sample.key),
                rank: sample.rank,
            });
            key_bytes += sample.key.len();
            if key_bytes >= ENTRY_TARGET_BYTES {
                break;
            }
        }
        Some(Offer { bytes: self.space.reported_bytes(scope), candidates })
    }

    /// Logs the eviction of previously offered keys. Returns whether the entry was applied.
    pub(crate) async fn evict(&self, victims: &[Candidate]) -> bool {
        let budget = &self.counters.budget;
        let policies = budget.policies();
        let encode = |encoder: &mut log_entry::Encoder<'_>| {
            for victim in victims {
                let (db, key) = (Db(victim.db), &victim.key);
                match policies[budget.keyspace_of(db, key)] {
                    // The policy has changed since the offer.
                    Policy::NoEviction => {}
                    Policy::Volatile(_) => encoder.evict(db, key, true),
                    Policy::AllKeys(_) => encoder.evict(db, key, false),
                }
            }
        };
        self.may_evict() && self.queue.submit_and_wait(encode).await
    }
}

impl Space {
    /// Reports a search index's memory as usage of `prefix`'s keyspace. `before` and `after` each hold the index's
    /// bytes for keys without a TTL, then for keys with one.
    pub(in crate::shard) fn report_index(&self, prefix: &[u8], before: [u64; 2], after: [u64; 2]) {
        let (budget, (usage, _)) = (&self.reported.counters.budget, &mut *self.reported.usage.lock());
        let keyspace = budget.keyspace_of(Db(0), prefix);
        let changes = [0, 1].map(|class| {
            let [before, after] = [before, after].map(|bytes| Amount { keys: 0, bytes: bytes[class] });
            usage[keyspace][class] = usage[keyspace][class] + after - before;
            Change { keyspace, is_volatile: class == 1, before, after }
        });
        budget.note_changes(&changes);
    }

    /// Returns this replica's last reported usage in a scope.
    pub(crate) fn reported_bytes(&self, scope: usize) -> u64 {
        let (usage, _) = &*self.reported.usage.lock();
        if scope < usage.len() { bytes_in(usage, scope) } else { 0 }
    }

    /// Returns whether a batch must wait for [`Budget::room`](crate::stats::budget::Budget::room).
    #[inline]
    pub(crate) fn must_wait_for_eviction(&self, batch: &CommandBatch) -> bool {
        let budget = &self.reported.counters.budget;
        budget.holds_writers() && (batch.takes_memory() || !batch.sources.is_empty()) && !self.is_full()
    }
}

impl Execution<'_, '_> {
    /// Executes an eviction record. Returns whether the key was removed.
    pub(in crate::shard) fn evict(&mut self, at: Address<'_>, only_volatile: bool, now: UnixMs) -> StorageResult<bool> {
        let (shard, events) = (self.shard, self.shared.events);
        // The key may have been given away or locked since the offer.
        if !shard.locks.serves_key(self.store, at.key) {
            return Ok(false);
        }
        self.store.note_write(at.db, at.key);
        let engine = self.store.hash_engine_mut();
        let Some(meta) = engine.meta(at, UnixMs(i64::MIN))? else { return Ok(false) };
        if only_volatile && meta.expires_at.is_none() {
            return Ok(false);
        }
        shard.search.credit_eviction(&shard.space, at);
        if engine.remove(at, now)? {
            shard.counters.budget.evicted_keys.fetch_add(1, Relaxed);
            shard.stats.dirty.fetch_add(1, Relaxed);
            shard.events.tell(KeyEvent::Evicted(at.db, at.key));
            shard.events.notify(events, EventClass::Evicted, "evicted", at.db, at.key);
        } else {
            shard.counters.expired.fetch_add(shard.is_leader().into(), Relaxed);
            shard.events.tell(KeyEvent::Expired(at.db, at.key));
            shard.events.notify(events, EventClass::Expired, "expired", at.db, at.key);
        }
        Ok(true)
    }
}

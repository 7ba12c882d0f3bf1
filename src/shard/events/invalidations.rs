//! Invalidates client-side caches when keys change.
//!
//! Only a shard's leader reports changes, so each is reported once. `cluster::relay::invalidations` handles leader
//! changes. The keys that a command batch has changed are reported before its client gets the replies.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use parking_lot::Mutex;

use super::key_events::{KeyEvent, KeySubscriber};
use crate::command::{CommandSpec, Databases};
use crate::pubsub::{PubSub, TrackerId};
use crate::storage::store::Store;
use crate::storage::{Address, Kind};
use crate::types::{Db, UnixMs};

pub(in crate::shard) struct Invalidations {
    pubsub: Arc<PubSub>,
    /// Whether the current entry's changes are reported. A client that enables tracking mid-entry can read only after
    /// the entry, so it misses nothing.
    is_on: AtomicBool,
    changed: Mutex<Vec<Vec<u8>>>,
    /// The tracking ID of the client whose batch is being executed.
    writer: AtomicU64,
}

impl Invalidations {
    pub(in crate::shard) fn new(pubsub: Arc<PubSub>) -> Self {
        Self { pubsub, is_on: AtomicBool::new(false), changed: Mutex::default(), writer: TrackerId::NONE.0.into() }
    }

    /// Decides whether this entry's changes are reported. The caller must hold the store's lock.
    #[inline]
    pub(in crate::shard) fn begin_entry(&self, is_leader: impl FnOnce() -> bool) {
        self.begin_batch(TrackerId::NONE);
        self.is_on.store(self.pubsub.tracking.is_wanted() && is_leader(), Relaxed);
    }

    #[inline]
    pub(in crate::shard) fn begin_batch(&self, writer: TrackerId) {
        self.writer.store(writer.0, Relaxed);
    }

    /// Reports the keys changed so far, so that receivers of a pub/sub message find no stale values in their caches.
    pub(in crate::shard) fn report_before_message(&self) {
        self.report(TrackerId(self.writer.load(Relaxed)));
    }

    /// Reports the keys that have changed since the last call.
    #[inline]
    pub(in crate::shard) fn report(&self, writer: TrackerId) {
        if self.any() {
            let mut changed = self.changed.lock();
            if !changed.is_empty() {
                let keys = std::mem::take(&mut *changed);
                self.pubsub.tracking.invalidate(writer, &keys.iter().map(Vec::as_slice).collect::<Vec<_>>());
            }
        }
    }

    /// Tracks a key that a script reads. The caller must hold the store's lock, so that no later change is missed.
    pub(in crate::shard) fn note_script_read(&self, tracker: TrackerId, key: &[u8]) {
        self.pubsub.tracking.note_script_read(tracker, key);
    }

    /// Invalidates all keys if the command writes whole databases, such as FLUSHALL.
    #[inline]
    pub(in crate::shard) fn note_write(&self, spec: &CommandSpec) {
        if matches!(spec.databases, Databases::Whole(_) | Databases::All) && self.any() {
            self.pubsub.tracking.invalidate_all();
        }
    }

    /// Invalidates a key that is about to be written or moved, if the key or one of its fields has expired but was not
    /// swept yet. The write may remove the expired data without counting a change, and then no sweep would report it.
    pub(in crate::shard) fn note_expired(&self, store: &Store, now: UnixMs, db: Db, key: &[u8]) {
        if self.any() && waits_for_sweep(store, now, Address::new(db, key)) {
            self.pubsub.tracking.invalidate(TrackerId::NONE, &[key]);
        }
    }
}

fn waits_for_sweep(store: &Store, now: UnixMs, at: Address<'_>) -> bool {
    let engine = store.engine(at.db, at.key);
    let Ok(Some(meta)) = engine.meta(at, UnixMs(i64::MIN)) else { return false };
    let has_due_fields = || match engine.hash(at, now) {
        Ok(Some(hash)) => hash.has_due_fields(),
        Ok(None) | Err(_) => true,
    };
    meta.expires_at.is_some_and(|expiry| expiry < now) || (meta.kind == Kind::Hash && has_due_fields())
}

impl KeySubscriber for Invalidations {
    #[inline]
    fn any(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    fn has(&self, _db: Db, key: &[u8]) -> bool {
        self.any() && self.pubsub.tracking.wants(key)
    }

    fn keys_of(&self, _wanted: &dyn Fn(Db) -> bool) -> Vec<(Db, Vec<u8>)> {
        Vec::new()
    }

    fn hear(&self, event: KeyEvent<'_>) {
        match event {
            KeyEvent::Changed(_, key) | KeyEvent::Expired(_, key) | KeyEvent::Evicted(_, key) => {
                self.changed.lock().push(key.to_vec())
            }
            KeyEvent::StreamMetadata(..) => {}
            KeyEvent::Given(_) | KeyEvent::Restored => self.pubsub.tracking.invalidate_all(),
        }
    }
}

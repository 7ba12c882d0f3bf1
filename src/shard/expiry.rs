//! Active expiry: the leader proposes sweeps that remove expired keys.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Weak};

use super::Shard;
use crate::clock;
use crate::command::{CommandSpec, Flags, Group, ReadContext, keys_of};
use crate::runtime::block_in_place;
use crate::storage::store::Store;
use crate::types::UnixMs;

pub struct ActiveExpiry {
    sweeping: AtomicBool,
    /// Whether the ticker proposes sweeps (`DEBUG SET-ACTIVE-EXPIRE`). Reads trigger sweeps regardless.
    is_on: AtomicBool,
    /// No sweep is proposed before this Unix time in ms. Set by `CLIENT PAUSE`, and for the RDB file of a shutdown.
    paused_until: AtomicI64,
}

impl ActiveExpiry {
    pub(super) fn new() -> Self {
        Self { sweeping: AtomicBool::new(false), is_on: AtomicBool::new(true), paused_until: AtomicI64::new(0) }
    }

    pub(crate) fn set_enabled(&self, on: bool) {
        self.is_on.store(on, Ordering::Relaxed);
    }

    /// Suspends sweeps, so that the data does not change while clients are paused. Reads still hide expired keys.
    pub fn pause_until(&self, until: UnixMs) {
        self.paused_until.store(until.0, Ordering::Relaxed);
    }
}

impl Shard {
    pub(super) fn expiry_is_paused(&self) -> bool {
        if self.recovery.panics().sweeps_are_disabled() {
            return true;
        }
        let until = self.expiry.paused_until.load(Ordering::Relaxed);
        until != 0 && clock::now().0 < until
    }

    /// Returns whether a sweep would remove an expired key or hash field. Returns false while expiry is paused.
    pub fn has_due_keys(&self, store: &Store, now: UnixMs) -> bool {
        if self.expiry_is_paused() {
            return false;
        }
        let now = self.time.of_read(now);
        store.has_due(now)
    }

    /// Proposes a sweep and waits for it, unless one is in flight, expiry is paused, or deletions cannot be logged.
    pub async fn sweep_due(self: &Arc<Self>) {
        let is_off = !self.space.takes_deletions() || self.expiry_is_paused();
        if is_off || self.expiry.sweeping.swap(true, Ordering::AcqRel) {
            return;
        }
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let shard = Arc::clone(self);
        // Clear the flag in the callback and not after the await, because the waiting client may disconnect first.
        let done = Box::new(move |_applied| {
            shard.expiry.sweeping.store(false, Ordering::Release);
            let _ = sender.send(());
        });
        self.queue.submit_sweep(done);
        self.reads.unless_stuck(receiver).await;
    }
}

/// Returns whether a read may have skipped an expired key or field. Redis would delete it, so the caller sweeps.
#[inline]
pub(crate) fn may_have_met_expired(spec: &CommandSpec, args: &[&[u8]], read: &ReadContext<'_>) -> bool {
    (read.misses.get() > 0 && names_expired_key(spec, args, read))
        || (read.hits.get() == 0 && spec.samples_keys())
        || (spec.group == Group::Hash && has_met_expired_field(spec, args, read))
}

fn names_expired_key(spec: &CommandSpec, args: &[&[u8]], read: &ReadContext<'_>) -> bool {
    read.store.has_due(read.now)
        && keys_of(spec, args).unwrap_or_default().iter().any(|&(position, _)| {
            let at = read.at(args[position]).touching(false);
            let exists = |now| matches!(read.engine(at).meta(at, now), Ok(Some(_)));
            exists(UnixMs(i64::MIN)) && !exists(read.now)
        })
}

fn has_met_expired_field(spec: &CommandSpec, args: &[&[u8]], read: &ReadContext<'_>) -> bool {
    if !read.store.may_have_due_fields(read.db, read.now) || !spec.flags.has(Flags::EXPIRES_FIELDS) {
        return false;
    }
    let at = read.at(args[1]);
    let Ok(Some(hash)) = read.engine(at).hash(at, UnixMs(i64::MIN)) else { return false };
    args[2..].iter().any(|field| matches!(hash.field_expiry(field), Ok(Some(Some(expiry))) if expiry < read.now))
}

pub(super) fn sweep_expired(shard: &Arc<Shard>) {
    let off = !shard.expiry.is_on.load(Ordering::Relaxed) || shard.expiry_is_paused() || !shard.leads();
    if off || shard.expiry.sweeping.load(Ordering::Relaxed) {
        return;
    }
    let now = shard.time.of_read(clock::now());
    // If a writer holds the lock, retry on the next tick.
    let Some(store) = shard.store.try_read() else { return };
    if !store.has_due(now) || !shard.space.takes_deletions() {
        return;
    }
    let limit = shard.queue.sweep_max_keys();
    shard.expiry.sweeping.store(true, Ordering::Relaxed);
    let reads = shard.reads.prefetches_rows().then(|| block_in_place(|| store.missing_due_rows(now, limit)));
    drop(store);
    shard.reads.prefetch_for_sweep(reads.unwrap_or_default(), DueSweep(Arc::downgrade(shard)));
}

/// Proposes a sweep when it is dropped.
struct DueSweep(Weak<Shard>);

impl Drop for DueSweep {
    fn drop(&mut self) {
        self.0.upgrade().inspect(propose_sweep);
    }
}

fn propose_sweep(shard: &Arc<Shard>) {
    // A pause may have begun during the prefetch.
    if shard.expiry_is_paused() {
        return shard.expiry.sweeping.store(false, Ordering::Relaxed);
    }
    let again = Arc::clone(shard);
    let done = Box::new(move |_applied| {
        again.expiry.sweeping.store(false, Ordering::Relaxed);
        // One sweep may not have removed all expired keys.
        sweep_expired(&again);
    });
    shard.queue.submit_sweep(done);
}

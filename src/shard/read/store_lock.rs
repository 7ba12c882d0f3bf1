//! Acquires the store's lock so that long work blocks only the users of the same store.
//!
//! In a cluster, raft groups share their threads. A state machine that waited for a store or spent long on an entry
//! would stop the heartbeats of other shards. So it does both in `block_in_place`, where another thread takes over the
//! runtime's other tasks. Reads must not block the connection threads either: while a store is busy, they wait
//! asynchronously. On a standalone server they block in `block_in_place` instead, so that SCRIPT KILL still gets
//! through.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::{RwLockReadGuard, RwLockWriteGuard};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::clock;
use crate::runtime::block_in_place;
use crate::shard::Shard;
use crate::stats::counters::Tally;
use crate::stats::waits::{Wait, Waited};
use crate::storage::store::Store;

/// How long the state machine waits for the store before it switches to `block_in_place`.
const MACHINE_TIMEOUT: Duration = Duration::from_millis(1);
/// How long a read blocks its thread for the store. This is longer than nearly all entries take.
pub(super) const READ_TIMEOUT: Duration = Duration::from_millis(5);
/// How often a waiting read retries the lock without being notified.
const BUSY_POLL: Duration = Duration::from_millis(50);
/// An asynchronous wait doubles its interval up to this, because thousands may wait behind a long script.
const BUSY_POLL_MAX: Duration = Duration::from_millis(400);

/// Returns whether this replica is a follower with a stalled disk, so that waiting requests should go elsewhere.
pub(in crate::shard) fn is_stuck_follower(shard: &Shard) -> bool {
    shard.log.is_disk_stalled() && shard.is_replicated() && !shard.is_leader()
}

/// Like [`Shard::wait_for_read`], for callers that cannot await.
pub(in crate::shard) fn read_unless_stuck(shard: &Shard) -> Option<RwLockReadGuard<'_, Store>> {
    let mut store = shard.store.try_read_for(READ_TIMEOUT);
    while store.is_none() && !is_stuck_follower(shard) {
        store = block_in_place(|| shard.store.try_read_for(BUSY_POLL));
    }
    store
}

impl Shard {
    /// Write-locks the store for the state machine, without a timeout.
    pub(in crate::shard) fn lock_for_machine(&self) -> RwLockWriteGuard<'_, Store> {
        self.store.try_write_for(MACHINE_TIMEOUT).unwrap_or_else(|| block_in_place(|| self.store.write()))
    }

    /// Read-locks the store. In a cluster, returns `None` on a short timeout; the caller then waits asynchronously.
    #[inline]
    pub(in crate::shard) fn lock_for_read(&self) -> Option<RwLockReadGuard<'_, Store>> {
        if !self.is_replicated() {
            return Some(self.replica());
        }
        if self.reads.busy.load(Relaxed) { None } else { self.try_lock_for_read() }
    }

    /// Like [`Shard::read`], but records the time spent waiting for the lock.
    #[inline]
    pub(crate) fn read_timed(&self, tally: &mut Tally) -> Option<RwLockReadGuard<'_, Store>> {
        if self.store.is_locked_exclusive() { self.read_contended(tally) } else { self.read() }
    }

    #[cold]
    fn read_contended(&self, tally: &mut Tally) -> Option<RwLockReadGuard<'_, Store>> {
        let (begun, mut waited) = (clock::instant(), Waited::default());
        let store = self.read()?;
        waited[Wait::Lock] = begun.elapsed();
        tally.note_waits(&self.counters, waited);
        Some(store)
    }

    pub(super) fn try_lock_for_read(&self) -> Option<RwLockReadGuard<'_, Store>> {
        let store = self.store.try_read_for(READ_TIMEOUT);
        if store.is_none() {
            // Later readers then wait asynchronously at once, instead of blocking for the timeout too.
            self.reads.busy.store(true, Relaxed);
        }
        store
    }

    /// Read-locks the store, waiting asynchronously if necessary. Returns `None` if this replica is a follower whose
    /// disk is stalled, in which case the request should go to the leader.
    pub(crate) async fn wait_for_read(&self) -> Option<RwLockReadGuard<'_, Store>> {
        let mut interval = BUSY_POLL;
        loop {
            let free = self.reads.free_again.notified();
            if let Some(store) = self.lock_for_read() {
                return Some(store);
            }
            // Retry after a timeout, because a reader may have set `busy` just after the store was released. The
            // retry must not block: a few waiters would then occupy the thread.
            if self.reads.unless_stuck(tokio::time::timeout(interval, free)).await?.is_err()
                && let Some(store) = self.store.try_read()
            {
                self.reads.note_free();
                return Some(store);
            }
            interval = BUSY_POLL_MAX.min(2 * interval);
        }
    }

    /// Like `wait_for_read`, but also acquires one of `permits`, for which it waits without holding the lock.
    pub(in crate::shard) async fn wait_for_read_with(
        &self,
        permits: Option<&'static Semaphore>,
    ) -> Option<(Option<SemaphorePermit<'static>>, RwLockReadGuard<'_, Store>)> {
        let Some(permits) = permits else { return Some((None, self.wait_for_read().await?)) };
        loop {
            let permit = permits.acquire().await.ok();
            if let Some(store) = self.lock_for_read() {
                return Some((permit, store));
            }
            // Release the permit while waiting, so that one busy shard cannot exhaust the permits of all shards.
            drop(permit);
            drop(self.wait_for_read().await?);
        }
    }

    /// Read-locks the store. Returns `None` if this replica may not serve reads now or, in a cluster, if the store is
    /// busy. The guard must not be held across an await.
    #[inline]
    pub fn read(&self) -> Option<RwLockReadGuard<'_, Store>> {
        if !self.group().read_gate() {
            return None;
        }
        let store = self.lock_for_read()?;
        // Checked under the lock: the last writer may have released it with an entry half applied.
        (!self.lifecycle.is_out_of_service()).then_some(store)
    }
}

//! The store's lock: long work holds up only those who need the same store.
//!
//! In a cluster, raft's groups share their threads: a machine that waits for a store, or works long on an entry, would keep the leaders
//! of all other shards from their followers. So it does both in `block_in_place`: another thread takes the runtime's other tasks. Reads
//! do not queue up behind it on the threads that serve connections: while a store is busy they wait without a thread. On a standalone
//! server they wait with one, and another takes its tasks: SCRIPT KILL must get through.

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

/// How long the machine keeps its thread while it waits for the store.
const MACHINE_TIMEOUT: Duration = Duration::from_millis(1);
/// How long a read does: longer than nearly all entries take.
pub(super) const READ_TIMEOUT: Duration = Duration::from_millis(5);
/// How often a read that waits looks for itself.
const BUSY_LOOK: Duration = Duration::from_millis(50);

/// Whether a replica's disk is stalled and it does not lead, so that waiting requests had better go elsewhere.
pub(in crate::shard) fn is_stuck_follower(shard: &Shard) -> bool {
    shard.log.is_disk_stalled() && shard.is_replicated() && !shard.is_leader()
}

/// [`Shard::wait_for_read`] for callers that cannot await.
pub(in crate::shard) fn read_unless_stuck(shard: &Shard) -> Option<RwLockReadGuard<'_, Store>> {
    let mut store = shard.store.try_read_for(READ_TIMEOUT);
    while store.is_none() && !is_stuck_follower(shard) {
        store = block_in_place(|| shard.store.try_read_for(BUSY_LOOK));
    }
    store
}

impl Shard {
    /// The store for the machine, however long that takes.
    pub(in crate::shard) fn lock_for_machine(&self) -> RwLockWriteGuard<'_, Store> {
        self.store.try_write_for(MACHINE_TIMEOUT).unwrap_or_else(|| block_in_place(|| self.store.write()))
    }

    /// The store for a read, unless that takes too long: then the read has to wait for it without a thread.
    #[inline]
    pub(in crate::shard) fn lock_for_read(&self) -> Option<RwLockReadGuard<'_, Store>> {
        if !self.is_replicated() {
            return Some(self.replica());
        }
        self.stats.read_batches.add(1);
        if self.reads.busy.load(Relaxed) { None } else { self.try_lock_for_read() }
    }

    /// [`Shard::read`] for clients: a wait for the lock is counted.
    #[inline]
    pub fn read_timed(&self, tally: &mut Tally) -> Option<RwLockReadGuard<'_, Store>> {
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
            // Those who come next need not try.
            self.reads.busy.store(true, Relaxed);
        }
        store
    }

    /// The store for a read that can wait. `None` if this replica's disk is stalled and another leads, which the request should ask.
    pub(crate) async fn wait_for_read(&self) -> Option<RwLockReadGuard<'_, Store>> {
        loop {
            let free = self.reads.free_again.notified();
            if let Some(store) = self.lock_for_read() {
                return Some(store);
            }
            // Somebody may have found it busy just when it was free again.
            if self.reads.unless_stuck(tokio::time::timeout(BUSY_LOOK, free)).await?.is_err()
                && let Some(store) = self.try_lock_for_read()
            {
                self.reads.note_free();
                return Some(store);
            }
        }
    }

    /// The same with one of some permits, for which it waits without a lock or a thread.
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
            // One busy shard must not hold the permits of all.
            drop(permit);
            drop(self.wait_for_read().await?);
        }
    }

    /// The store under its read lock, if this node may serve reads now and, in a cluster, nothing long is done to it. Not
    /// to be held across an await.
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

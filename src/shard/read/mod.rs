//! The read path: the store's lock, the execution of reads, and batches that must wait for a barrier or the disk.

mod look_ahead;
mod prefetch;
pub(super) mod replica;
pub(super) mod serve;
pub(super) mod store_lock;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64};

use parking_lot::{Mutex, RwLockReadGuard};
use tokio::sync::Notify;

use super::Shard;
use crate::storage::store::Store;
use crate::storage::{StorageError, digest};
use crate::types::{Db, UnixMs};

/// What readers share while the store is busy.
#[derive(Default)]
pub(super) struct Reads {
    /// Reads have found the store locked for a long time; see `store_lock`.
    busy: AtomicBool,
    free_again: Notify,
    /// The last seen numbers of keys, and of keys that expire, by database.
    seen_keys: Mutex<BTreeMap<Db, (u64, u64)>>,
    credit: prefetch::Credit,
    /// Batches with writes that wait for their rows.
    prefetching_writes: AtomicU64,
}

impl Shard {
    /// The store under its read lock, if this node may serve reads now and, in a cluster, nothing long is done to it. Not
    /// to be held across an await.
    #[inline]
    pub fn read(&self) -> Option<RwLockReadGuard<'_, Store>> {
        if !self.group().read_gate() {
            return None;
        }
        let store = self.lock_for_read()?;
        // Looked at under the lock: it may have been let go by a writer that left half an entry.
        (!self.lifecycle.is_out_of_service()).then_some(store)
    }

    /// The digest of all data (`DEBUG DIGEST`).
    ///
    /// # Errors
    /// When an engine cannot be read.
    pub fn digest(&self, now: UnixMs) -> Result<[u8; 20], StorageError> {
        let store = self.store.read();
        digest::digest_store(&store, self.read_time(now))
    }
}

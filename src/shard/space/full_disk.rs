//! Handles a full disk: which writes a shard still accepts, and how its engines release space. The *reserve* is disk
//! space that the log sets aside, so that deletions can still be logged.

use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;

use super::Space;
use crate::command::{CommandSpec, Flags};
use crate::shard::queue::command_batch::Op;
use crate::shard::{CommandBatch, Shard};
use crate::storage::StorageResult;
use crate::storage::rows::{Demand, Fill, RowEngine};
use crate::storage::store::{Footprint, Store};

/// While the disk is nearly full, an engine's files are rewritten in the background if their live rows fit this size.
const BACKGROUND_COPY_MAX_BYTES: u64 = 4 << 20;

/// Returns the disk space that a replica's compactions need. If the store is locked, returns the previous value.
pub(crate) fn disk_demand(shard: &Shard) -> Demand {
    let mut demand = shard.space.demand.lock();
    *demand = shard.store.try_read().map_or(*demand, |store| store.demand());
    *demand
}

/// When the disk is full, makes compactions free the space of deleted values. Stops once the compactions finish or the
/// disk has plenty of room. Call this every few seconds. Blocks on I/O.
pub(crate) fn reclaim_deleted(shard: &Shard) {
    match shard.log.reserve().has_plenty() {
        _ if shard.space.is_full() => reclaim(shard, Fill::Full),
        false => reclaim(shard, Fill::Tight),
        true => reclaim(shard, Fill::Roomy),
    }
}

/// Starts the work of `reclaim_deleted` before the disk is full. Blocks on I/O.
pub(crate) fn begin_reclaiming(shard: &Shard) {
    reclaim(shard, Fill::Full);
}

fn reclaim(shard: &Shard, fill: Fill) {
    let job = shard.store.try_read().and_then(|store| store.reclaim_job(fill));
    // Ignore a disk-full error: the job takes effect even if RocksDB cannot save its options file.
    if let Some(Err(error)) = job.map(|job| job())
        && !error.is_storage_full()
    {
        tracing::warn!(shard = shard.id.0, %error, "cannot reclaim the space of deleted values now");
    }
}

impl Shard {
    /// Returns the disk footprint of the replica's data. Blocks while the store is write-locked.
    pub fn footprint(&self) -> Footprint {
        self.store.read().footprint()
    }

    /// Returns the size of the replica's data, in memory or in files. Blocks while the store is write-locked.
    pub(crate) fn data_bytes(&self) -> u64 {
        self.store.read().data_bytes()
    }

    /// Rewrites a row engine's files if that frees enough space, and the copy is small and fits into `room_bytes`.
    /// Blocks on I/O.
    pub(crate) fn shrink_files(&self, room_bytes: u64) {
        self.shrink_engines(|store| store.shrink_files(room_bytes));
    }

    fn shrink_engines(&self, shrink: impl FnOnce(&mut Store) -> StorageResult<()>) {
        if !self.has_replayed() || self.store.read().row_engine_bits() == 0 {
            return;
        }
        let mut store = self.store.write();
        if self.lifecycle.is_out_of_service() || self.lifecycle.is_stopped() {
            return;
        }
        // Drop the trial runs of cross-shard transactions, because they keep the old files open.
        self.locks.drop_trials();
        if let Err(error) = shrink(&mut store) {
            // An engine may be closed now, so stop the shard before releasing the lock.
            self.stop();
            drop(store);
            self.fail("replacing an engine's files failed", &error);
            return;
        }
        let directories = store.row_directories();
        drop(store);
        self.remove_replaced_files(&directories);
    }

    fn remove_replaced_files(&self, directories: &[PathBuf]) {
        if let Err(error) = directories.iter().try_for_each(|directory| RowEngine::remove_replaced(directory)) {
            tracing::warn!(shard = self.id.0, %error, "an engine's replaced files cannot be deleted now");
        }
    }

    fn advance_batches(&self) {
        let mut store = self.store.write();
        if self.lifecycle.is_out_of_service() || self.lifecycle.is_stopped() {
            return;
        }
        let result = store.advance_batches();
        drop(store);
        if let Err(error) = self.space.engine_result(result) {
            self.fail("writing an engine's files failed", &error);
        }
    }

    /// Releases the disk space of flushed databases and large deletions, if the amount is significant. Blocks on I/O.
    pub(crate) fn release_dead_space(&self) {
        let Some(estimation) = self.store.try_read().map(|store| store.estimation_job()) else { return };
        if let Some(Err(error)) = estimation.map(|job| job()) {
            tracing::warn!(shard = self.id.0, %error, "cannot measure the space of deleted values");
        }
        let Some(store) = self.store.try_read() else { return };
        let reserve = self.log.reserve();
        let room_bytes = reserve.free_bytes() / 4;
        let (is_large_without_keys, has_dead_ranges) = (store.has_hollow_files(), store.has_dead_ranges());
        let (is_sparse, has_waiting_batch) = (store.is_due_for_shrinking(room_bytes), store.has_waiting_batch());
        let directories = store.row_directories();
        drop(store);
        // A crash may have left replaced files behind.
        self.remove_replaced_files(&directories);
        if reserve.is_tight() {
            self.shrink_files(BACKGROUND_COPY_MAX_BYTES.min(room_bytes));
        } else if is_large_without_keys {
            self.shrink_files(0);
        } else if is_sparse {
            self.shrink_engines(|store| store.advance_shrinking(room_bytes));
        }
        if has_waiting_batch {
            self.advance_batches();
        }
        if !has_dead_ranges {
            return;
        }
        let job = {
            let mut store = self.store.write();
            if self.lifecycle.is_out_of_service() || self.lifecycle.is_stopped() {
                return;
            }
            store.prepare_compaction()
        };
        if let Err(error) = job.and_then(|job| job.map_or(Ok(()), |job| job())) {
            tracing::warn!(shard = self.id.0, %error, "cannot reclaim the space of deleted values now");
        }
    }
}

impl Space {
    /// Returns whether a write is rejected for lack of disk space. Writes that add no data, except scripts, pass while
    /// the log's reserve can take them.
    #[inline]
    pub(super) fn lacks_disk_for(&self, spec: &CommandSpec) -> bool {
        self.refuses_growth() && !self.takes_from_reserve(spec)
    }

    /// Like `lacks_disk_for`, for a batch.
    pub(in crate::shard) fn lacks_disk_for_batch(&self, batch: &CommandBatch) -> bool {
        self.refuses_growth() && !self.takes_batch_from_reserve(batch)
    }

    /// Counts a batch against the free space, and returns whether it may be logged.
    #[inline]
    pub(in crate::shard) fn admit_to_disk(&self, batch: &CommandBatch) -> bool {
        self.admit_bytes(batch.log.len(), || self.takes_batch_from_reserve(batch))
    }

    /// Like `admit_to_disk`, for transaction steps or a dry run's effects. Without `adds_data`, may use the reserve.
    pub(in crate::shard) fn admit_steps_to_disk(&self, bytes: usize, adds_data: bool) -> bool {
        self.admit_bytes(bytes, || !adds_data && self.takes_deletions())
    }

    /// Returns whether a FLUSHDB or FLUSHALL can be logged. These may use more of the reserve than other deletions.
    pub(in crate::shard) fn admits_flush(&self, bytes: usize) -> bool {
        self.log.is_stalled().is_none() && self.log.fits_reserve(bytes)
    }

    #[inline]
    fn admit_bytes(&self, bytes: usize, may_use_reserve: impl FnOnce() -> bool) -> bool {
        (!self.refuses_growth() && self.log.admit(bytes)) || (may_use_reserve() && self.log.fits_reserve(bytes))
    }

    /// Returns whether the reserve has ample space to log locks on all slots.
    pub(crate) fn takes_locks(&self) -> bool {
        self.takes_deletions() && self.log.fits_reserve(1 << 20)
    }

    /// Returns whether deletions by clients, expiry and eviction can be logged.
    pub(in crate::shard) fn takes_deletions(&self) -> bool {
        self.log.is_stalled().is_none() && self.log.reserve().covers_deletions()
    }

    /// Sets whether no majority of the voters has disk space. Ordinary writes are then rejected, because they would use
    /// up the reserve of a replica that is needed to commit deletions.
    pub(crate) fn set_majority_is_full(&self, is_full: bool) {
        self.majority_is_full.store(is_full, Relaxed);
    }

    #[inline]
    pub(super) fn refuses_growth(&self) -> bool {
        self.is_full() || self.majority_is_full.load(Relaxed)
    }

    fn takes_batch_from_reserve(&self, batch: &CommandBatch) -> bool {
        batch.ops.iter().all(|op| !matches!(op, Op::Write { spec } if !self.takes_from_reserve(spec)))
    }

    fn takes_from_reserve(&self, spec: &CommandSpec) -> bool {
        if spec.flags.has(Flags::DENYOOM) || spec.flags.has(Flags::SCRIPT) {
            return false;
        }
        if spec.is_flush() { self.log.is_stalled().is_none() } else { self.takes_deletions() }
    }
}

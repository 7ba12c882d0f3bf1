//! What a shard does on a full disk: which writes it still takes, and how its engines give space back.

use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;

use super::Space;
use crate::command::{CommandSpec, Flags};
use crate::shard::queue::command_batch::Op;
use crate::shard::{CommandBatch, Shard};
use crate::storage::StorageResult;
use crate::storage::rows::{Demand, Fill, RowEngine};
use crate::storage::store::{Footprint, Store};

/// Most live rows that are copied to shrink an engine's files while the shard still takes writes.
const BACKGROUND_COPY_MAX_BYTES: u64 = 4 << 20;

/// What the compactions of a replica need of the disk. It does not wait for the store.
pub(crate) fn disk_demand(shard: &Shard) -> Demand {
    let mut demand = shard.space.demand.lock();
    *demand = shard.store.try_read().map_or(*demand, |store| store.demand());
    *demand
}

/// Has compactions free the space of deleted values, from when the disk is full until it has plenty of room. To be called every few
/// seconds. Blocking.
pub(crate) fn reclaim_deleted(shard: &Shard) {
    match shard.log.reserve().has_plenty() {
        _ if shard.space.is_full() => reclaim(shard, Fill::Full),
        false => reclaim(shard, Fill::Tight),
        true => reclaim(shard, Fill::Roomy),
    }
}

/// Begins that work before the disk is full. Blocking.
pub(crate) fn begin_reclaiming(shard: &Shard) {
    reclaim(shard, Fill::Full);
}

fn reclaim(shard: &Shard, fill: Fill) {
    let job = shard.store.try_read().and_then(|store| store.reclaim_job(fill));
    // The job takes effect even if RocksDB has no room for its options file.
    if let Some(Err(error)) = job.map(|job| job())
        && !error.is_storage_full()
    {
        tracing::warn!(shard = shard.id.0, %error, "cannot reclaim the space of deleted values now");
    }
}

impl Shard {
    /// What the replica's data means for the disk. Blocking.
    pub fn footprint(&self) -> Footprint {
        self.store.read().footprint()
    }

    /// The bytes of the replica's data, in memory or in files. Blocking.
    pub fn data_bytes(&self) -> u64 {
        self.store.read().data_bytes()
    }

    /// Replaces the files of row engines that are mostly dead space, if their live rows fit into `room_bytes`. Blocking.
    pub fn shrink_files(&self, room_bytes: u64) {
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
        // Their forks have the files open.
        self.locks.drop_trials();
        if let Err(error) = shrink(&mut store) {
            // An engine may be closed now: nobody must get to the store.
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

    /// Gives back the disk space of flushed databases and of large deletions, if that is much. Blocking.
    pub fn release_dead_space(&self) {
        let Some(estimation) = self.store.try_read().map(|store| store.estimation_job()) else { return };
        if let Some(Err(error)) = estimation.map(|job| job()) {
            tracing::warn!(shard = self.id.0, %error, "cannot measure the space of deleted values");
        }
        let Some(store) = self.store.try_read() else { return };
        let reserve = self.log.reserve();
        let room_bytes = reserve.free_bytes() / 4;
        let (is_hollow, has_dead_ranges) = (store.has_hollow_files(), store.has_dead_ranges());
        let (is_sparse, has_waiting_batch) = (store.is_due_for_shrinking(room_bytes), store.has_waiting_batch());
        let directories = store.row_directories();
        drop(store);
        // A crash may have left them.
        self.remove_replaced_files(&directories);
        if reserve.is_tight() {
            self.shrink_files(BACKGROUND_COPY_MAX_BYTES.min(room_bytes));
        } else if is_hollow {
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
    /// Whether a write is refused for lack of disk space. As with `maxmemory`, commands that add no data are let through.
    #[inline]
    pub(super) fn lacks_disk_for(&self, spec: &CommandSpec) -> bool {
        self.refuses_growth() && !self.takes_from_reserve(spec)
    }

    /// The same for a batch.
    pub(in crate::shard) fn lacks_disk_for_batch(&self, batch: &CommandBatch) -> bool {
        self.refuses_growth() && !self.takes_batch_from_reserve(batch)
    }

    /// Counts a batch against the free space; returns whether it may be logged.
    #[inline]
    pub(in crate::shard) fn admit_to_disk(&self, batch: &CommandBatch) -> bool {
        self.admit_bytes(batch.log.len(), || self.takes_batch_from_reserve(batch))
    }

    /// The same for the steps of a transaction, or the effects of a dry run. What adds no data is let through like a deletion.
    pub(in crate::shard) fn admit_steps_to_disk(&self, bytes: usize, adds_data: bool) -> bool {
        self.admit_bytes(bytes, || !adds_data && self.takes_deletions())
    }

    /// Whether a flush can be logged. It may use the last of the reserve.
    pub(in crate::shard) fn admits_flush(&self, bytes: usize) -> bool {
        self.log.is_stalled().is_none() && self.log.fits_reserve(bytes)
    }

    #[inline]
    fn admit_bytes(&self, bytes: usize, may_use_reserve: impl FnOnce() -> bool) -> bool {
        (!self.refuses_growth() && self.log.admit(bytes)) || (may_use_reserve() && self.log.fits_reserve(bytes))
    }

    /// Whether the reserve has ample room for locks on all slots.
    pub fn takes_locks(&self) -> bool {
        self.takes_deletions() && self.log.fits_reserve(1 << 20)
    }

    /// Whether deletions can be logged: those of clients, expiry and eviction.
    pub(in crate::shard) fn takes_deletions(&self) -> bool {
        self.log.is_stalled().is_none() && self.log.reserve().covers_deletions()
    }

    /// Notes that no majority of the voters has disk space. Ordinary writes would then use up the reserve of a replica without which
    /// no deletion can commit.
    pub fn set_majority_is_full(&self, is_full: bool) {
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

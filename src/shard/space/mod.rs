//! Memory and disk space: admission, eviction, compaction, and what a shard does on a full disk.

pub(super) mod admission;
pub(super) mod cleaning;
pub(super) mod compaction;
pub(super) mod eviction;
pub(super) mod forecast;
pub(super) mod free_memory;
pub(super) mod full_disk;
mod in_flight;
pub(super) mod large_values;
pub(super) mod stalls;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::{Shard, ShardOptions};
use crate::raft::{SharedLog, StallReason};
use crate::storage::StorageError;
use crate::storage::rows::{Demand, set_process_memory};
use crate::storage::store::Store;
use crate::types::ShardId;
use eviction::Reported;

pub struct Space {
    shard: ShardId,
    log: Arc<SharedLog>,
    reported: Reported,
    /// Set while a row engine's files cannot grow because the disk is full. Cleared when `retry_engines` succeeds.
    engine_full: AtomicBool,
    /// See [`Space::set_majority_is_full`].
    majority_is_full: AtomicBool,
    /// The store's disk demand, as of the last time that it could be read without waiting.
    demand: Mutex<Demand>,
    stalls: stalls::Stalls,
    enlargements: in_flight::Enlargements,
    reservations: in_flight::Reservations,
    /// Held from the trial of a large write until its admission. So a burst of these takes only one thread, and no
    /// write that enlarges a value overtakes a trial.
    trial: tokio::sync::Mutex<()>,
}

impl Space {
    pub(super) fn new(options: &ShardOptions, store: &mut Store) -> Self {
        set_process_memory(*free_memory::MEMORY_BYTES);
        Self {
            shard: options.id,
            log: Arc::clone(&options.log),
            reported: Reported::new(&options.counters, store),
            engine_full: AtomicBool::new(false),
            majority_is_full: AtomicBool::new(false),
            demand: Mutex::new(store.demand()),
            stalls: stalls::Stalls::default(),
            enlargements: in_flight::Enlargements::new(),
            reservations: in_flight::Reservations::new(forecast::small_bytes()),
            trial: tokio::sync::Mutex::default(),
        }
    }

    /// Returns whether a write in flight makes or moves a large value.
    pub(super) fn is_enlarging(&self) -> bool {
        self.enlargements.are_in_flight()
    }

    pub(crate) fn stalls(&self) -> &stalls::Stalls {
        &self.stalls
    }

    #[inline]
    pub(super) fn report(&self, store: &Store) {
        self.reported.update(store);
    }

    #[inline]
    pub(super) fn is_engine_full(&self) -> bool {
        self.engine_full.load(Ordering::Relaxed)
    }

    /// Returns whether ordinary writes are rejected because this node's disk is full or its log is stalled.
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.log.is_disk_full() || self.is_engine_full()
    }

    /// Returns the error for a write that cannot be logged.
    pub(crate) fn refusal(&self) -> &'static str {
        match self.log.is_stalled() {
            Some(StallReason::TooManyFiles) => {
                "MISCONF the server has too many open files; the write was not executed; raise 'ulimit -n' or lower maxclients"
            }
            Some(StallReason::FilesMissing) => {
                "MISCONF files in the data directory were deleted or replaced; the write was not executed; see 'kvorum cluster status'"
            }
            _ => super::DISK_FULL,
        }
    }

    /// Turns a row engine's disk-full error into the `engine_full` state, and passes any other result through.
    pub(super) fn engine_result(&self, result: Result<(), StorageError>) -> Result<(), StorageError> {
        match result {
            Err(error) if error.is_storage_full() => {
                if !self.engine_full.swap(true, Ordering::Relaxed) {
                    tracing::error!(shard = self.shard.0, %error, "an engine's files cannot grow; writes are refused");
                }
                Ok(())
            }
            other => other,
        }
    }
}

/// Retries the engine writes that failed for lack of disk space.
pub(super) fn retry_engines(shard: &Shard) {
    let retried = {
        let mut store = shard.store.write();
        if shard.lifecycle.is_stopped() {
            return;
        }
        store.retry()
    };
    match retried {
        Ok(()) => {
            shard.space.engine_full.store(false, Ordering::Relaxed);
            tracing::warn!(shard = shard.id.0, "the engine's files can grow again");
        }
        Err(error) if error.is_storage_full() => {}
        Err(error) => shard.fail("writing an engine's files failed", &error),
    }
}

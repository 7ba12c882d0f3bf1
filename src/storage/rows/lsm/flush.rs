//! Waits for the flush of an LSM tree's memtables.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rocksdb::{DB, properties};

use super::quota::Quota;
use super::value_log::ValueLog;
use super::{LsmStore, property};
use crate::storage::{StorageError, StorageResult};

pub(super) const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The flush of all batches before some point.
pub(super) struct Flush {
    db: Arc<DB>,
    values: Arc<ValueLog>,
    quota: Arc<Quota>,
    closed: Arc<AtomicU64>,
    /// The counts of sealed memtables, of background errors and of batches that retired value files, at that point.
    wanted: u64,
    errors: u64,
    retiring_batches: u64,
}

impl LsmStore {
    pub(super) fn begin_flush(&self) -> StorageResult<Flush> {
        let (writing, errors) = (self.values.writing(&self.db), self.property(properties::BACKGROUND_ERRORS));
        self.start_memtable_flush(&writing)?;
        Ok(Flush {
            db: Arc::clone(&self.db),
            values: Arc::clone(&self.values),
            quota: Arc::clone(&self.quota),
            closed: Arc::clone(&self.closed),
            wanted: self.closed.load(Ordering::Acquire),
            errors,
            retiring_batches: self.values.retiring_batches(),
        })
    }
}

impl Flush {
    /// Returns whether the flush has ended in time. If so, deletes the value files that its batches have retired.
    pub(super) fn wait(&self, timeout: Duration) -> StorageResult<bool> {
        let has_ended = wait_until_flushed(&self.closed, self.wanted, timeout, &mut || {
            self.values.syncer.check()?;
            if property(&self.db, properties::BACKGROUND_ERRORS) > self.errors {
                let exceeded = io::Error::from(io::ErrorKind::QuotaExceeded);
                return Err(if self.quota.is_exceeded() { exceeded.into() } else { failed() });
            }
            Ok(property(&self.db, properties::NUM_IMMUTABLE_MEM_TABLE))
        })?;
        if has_ended {
            self.values.release(self.retiring_batches);
        }
        Ok(has_ended)
    }
}

/// Waits until the first `wanted` sealed memtables are flushed. Flushes happen in order, so this holds once the number
/// of unflushed memtables (`waiting`) is at most the number sealed later. Returns false after the timeout.
pub(super) fn wait_until_flushed(
    closed: &AtomicU64,
    wanted: u64,
    timeout: Duration,
    waiting: &mut dyn FnMut() -> StorageResult<u64>,
) -> StorageResult<bool> {
    let mut waited = Duration::ZERO;
    loop {
        // Read this before `waiting`, so that a memtable sealed in between can only prolong the wait.
        let later = closed.load(Ordering::Acquire) - wanted;
        let has_ended = waiting()? <= later;
        if has_ended || waited > timeout {
            return Ok(has_ended);
        }
        std::thread::sleep(FLUSH_POLL_INTERVAL);
        waited += FLUSH_POLL_INTERVAL;
    }
}

pub(super) fn failed() -> StorageError {
    io::Error::other("RocksDB could not flush a memtable").into()
}

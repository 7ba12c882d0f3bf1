//! What the writes that are admitted, but not applied yet, will do to the memory and to the sizes of values.
//!
//! A holder of a permit waits only for the log, never for a lock or for the turn of a trial. So a wait for a permit
//! ends with the next commits, or with the loss of leadership.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use tokio::sync::{Semaphore, SemaphorePermit};

/// The writes in flight after which the store's sizes are too low.
pub(super) struct Enlargements {
    /// Each write holds one permit. A waiter takes all of them, so that later writes cannot starve it.
    permits: Semaphore,
    count: AtomicUsize,
}

pub(in crate::shard) struct Enlargement<'a> {
    count: &'a AtomicUsize,
    _permit: SemaphorePermit<'a>,
}

impl Drop for Enlargement<'_> {
    fn drop(&mut self) {
        self.count.fetch_sub(1, SeqCst);
    }
}

impl Enlargements {
    const PERMITS: u32 = 1 << 24;

    pub(super) fn new() -> Self {
        Self { permits: Semaphore::new(Self::PERMITS as usize), count: AtomicUsize::new(0) }
    }

    pub(super) async fn begin(&self) -> Option<Enlargement<'_>> {
        let _permit = self.permits.acquire().await.ok()?;
        self.count.fetch_add(1, SeqCst);
        Some(Enlargement { count: &self.count, _permit })
    }

    pub(super) fn are_in_flight(&self) -> bool {
        self.count.load(SeqCst) > 0
    }

    pub(super) async fn wait_until_applied(&self) {
        if self.are_in_flight() {
            drop(self.permits.acquire_many(Self::PERMITS).await);
        }
    }
}

/// Bounds the stored values that the writes in flight hold together, because one log entry may have all of them.
pub(super) struct Reservations {
    kibibytes: Semaphore,
    total: u32,
}

impl Reservations {
    pub(super) fn new(bytes: u64) -> Self {
        let total = u32::try_from(bytes >> 10).unwrap_or(u32::MAX);
        Self { kibibytes: Semaphore::new(total as usize), total }
    }

    /// A write that is larger than the total takes all of it, and so is alone.
    fn permits(&self, bytes: u64) -> u32 {
        (bytes >> 10).min(self.total.into()) as u32
    }

    pub(super) fn try_reserve(&self, bytes: u64) -> Option<SemaphorePermit<'_>> {
        self.kibibytes.try_acquire_many(self.permits(bytes)).ok()
    }

    pub(super) async fn reserve(&self, bytes: u64) -> Option<SemaphorePermit<'_>> {
        self.kibibytes.acquire_many(self.permits(bytes)).await.ok()
    }
}

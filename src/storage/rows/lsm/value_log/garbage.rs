//! Estimates how much of a value file is dead.
//!
//! The estimate only chooses the files to clean. It never decides that a record is dead, and is not stored.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use super::format::Extent;

/// A file is due for a new sample once its records divided by this have died, or may have.
const RESAMPLE_DIVISOR: u64 = 8;

#[derive(Default)]
pub(in crate::storage::rows::lsm) struct Garbage {
    /// The dead bytes according to the last sample.
    sampled_bytes: AtomicU64,
    /// The records that have died since.
    deaths: AtomicU64,
    /// The records that have died or may have died, ever.
    changes: AtomicU64,
    changes_at_sample: AtomicU64,
    /// The file cannot be cleaned, because that would lose the evidence.
    is_damaged: AtomicBool,
}

impl Garbage {
    pub(super) fn note_death(&self) {
        self.deaths.fetch_add(1, Relaxed);
        self.suspect(1);
    }

    /// Notes that some records may have died.
    pub(in crate::storage::rows::lsm) fn suspect(&self, records: u64) {
        self.changes.fetch_add(records, Relaxed);
    }

    pub(in crate::storage::rows::lsm) fn changes(&self) -> u64 {
        self.changes.load(Relaxed)
    }

    pub(in crate::storage::rows::lsm) fn has_changed(&self) -> bool {
        self.unsampled() > 0
    }

    pub(in crate::storage::rows::lsm) fn is_due(&self, extent: &Extent) -> bool {
        self.unsampled() >= u64::from(extent.records).div_ceil(RESAMPLE_DIVISOR)
    }

    fn unsampled(&self) -> u64 {
        if self.is_damaged() { 0 } else { self.changes().saturating_sub(self.changes_at_sample.load(Relaxed)) }
    }

    /// Replaces the estimate with the result of `sample`.
    pub(in crate::storage::rows::lsm) fn resample<E>(&self, sample: impl FnOnce() -> Result<u64, E>) -> Result<(), E> {
        let (changes, deaths) = (self.changes(), self.deaths.load(Relaxed));
        self.sampled_bytes.store(sample()?, Relaxed);
        self.deaths.fetch_sub(deaths, Relaxed);
        self.changes_at_sample.store(changes, Relaxed);
        Ok(())
    }

    /// Assumes that the records that died since the sample had the average size.
    pub(in crate::storage::rows::lsm) fn bytes(&self, extent: &Extent) -> u64 {
        let (all_bytes, records) = (u64::from(extent.record_bytes), u64::from(extent.records).max(1));
        let since_bytes = self.deaths.load(Relaxed).min(records) * all_bytes / records;
        (self.sampled_bytes.load(Relaxed) + since_bytes).min(all_bytes)
    }

    pub(in crate::storage::rows::lsm) fn note_damage(&self) {
        self.is_damaged.store(true, Relaxed);
    }

    pub(in crate::storage::rows::lsm) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Relaxed)
    }
}

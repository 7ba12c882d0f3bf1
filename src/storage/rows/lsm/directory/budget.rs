//! The memory that the key directories of a process share.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::storage::rows::lsm::mapping::Mapping;

/// The directories may take the memory that is not set aside for the hash engine, divided by this.
const SHARE_DIVISOR: u64 = 3;
/// The directories shrink to keep the process's memory divided by this free.
const FREE_DIVISOR: u64 = 8;

pub(in crate::storage::rows::lsm) static BUDGET: Budget = Budget::new();

/// Sets the limit of all key directories from the process's memory, the part of it that is set aside for the hash
/// engine, and the part that is free.
pub(crate) fn limit_key_directories(memory_bytes: u64, set_aside_bytes: u64, free_bytes: u64) {
    let limit_bytes = limit_bytes(memory_bytes, set_aside_bytes, free_bytes + BUDGET.used_bytes() as u64);
    BUDGET.set_limit(usize::try_from(limit_bytes).unwrap_or(usize::MAX));
}

/// `available_bytes` is the memory that would be free without the directories.
fn limit_bytes(memory_bytes: u64, set_aside_bytes: u64, available_bytes: u64) -> u64 {
    let share_bytes = memory_bytes.saturating_sub(set_aside_bytes) / SHARE_DIVISOR;
    share_bytes.min(available_bytes.saturating_sub(memory_bytes / FREE_DIVISOR))
}

pub(in crate::storage::rows::lsm) struct Budget {
    used_bytes: AtomicUsize,
    limit_bytes: AtomicUsize,
}

impl Budget {
    pub(super) const fn new() -> Self {
        Self { used_bytes: AtomicUsize::new(0), limit_bytes: AtomicUsize::new(usize::MAX) }
    }

    pub(super) fn set_limit(&self, bytes: usize) {
        self.limit_bytes.store(bytes, Relaxed);
    }

    pub(super) fn used_bytes(&self) -> usize {
        self.used_bytes.load(Relaxed)
    }

    /// Returns whether `bytes` more would stay within the limit.
    pub(super) fn fits(&self, bytes: usize) -> bool {
        self.used_bytes().saturating_add(bytes) <= self.limit_bytes.load(Relaxed)
    }

    /// Returns zeroed memory, or `None` if the limit or the kernel refuses it.
    pub(super) fn take(&'static self, bytes: usize) -> Option<Memory> {
        let mapping = self.fits(bytes).then(|| Mapping::new(bytes))??;
        self.used_bytes.fetch_add(bytes, Relaxed);
        Some(Memory { mapping, _charge: Charge(self, bytes) })
    }
}

/// Memory that returns to its budget when it is dropped.
pub(super) struct Memory {
    pub(super) mapping: Mapping,
    _charge: Charge,
}

struct Charge(&'static Budget, usize);

impl Drop for Charge {
    fn drop(&mut self) {
        self.0.used_bytes.fetch_sub(self.1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_yields_to_maxmemory_and_to_a_lack_of_free_memory() {
        for (maxmemory, available, limit) in [(0, 700, 266), (500, 700, 100), (900, 700, 0), (0, 150, 50), (0, 60, 0)] {
            assert_eq!(limit_bytes(800, maxmemory, available), limit, "{maxmemory} {available}");
        }
    }
}

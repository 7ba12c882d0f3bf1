//! Measures the memory that this process has allocated.

use tikv_jemalloc_ctl::{epoch, stats};

use crate::storage::hash;

/// The allocator's statistics, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AllocatorUsage {
    /// Requested by the program. Reported as `used_memory`.
    pub(crate) allocated: u64,
    /// In pages that contain an allocation.
    pub(crate) active: u64,
    /// In pages that are backed by physical memory.
    pub(crate) resident: u64,
    /// Address space kept for reuse instead of being returned to the operating system.
    pub(crate) retained: u64,
}

/// Returns jemalloc's current statistics, with 0 for any that cannot be read. `allocated` excludes the hash engine's
/// spare capacity, and the memory that only its snapshots keep alive.
pub(crate) fn allocator() -> AllocatorUsage {
    let _ = epoch::advance();
    let allocated = stats::allocated::read().unwrap_or_default();
    let allocated = allocated.saturating_sub(hash::idle_bytes() + hash::snapshot_bytes()) as u64;
    AllocatorUsage {
        allocated,
        active: stats::active::read().unwrap_or_default() as u64,
        resident: stats::resident::read().unwrap_or_default() as u64,
        retained: stats::retained::read().unwrap_or_default() as u64,
    }
}

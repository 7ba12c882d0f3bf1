//! Measures the memory that this process has allocated.

use tikv_jemalloc_ctl::{epoch, stats};

use crate::storage::hash;

/// Bytes, by the allocator's statistics.
#[derive(Clone, Copy, Debug, Default)]
pub struct AllocatorUsage {
    /// Asked for by the program: `used_memory`.
    pub allocated: u64,
    /// In pages with something allocated in them.
    pub active: u64,
    /// In pages that are backed by memory.
    pub resident: u64,
    /// Kept from the operating system for later.
    pub retained: u64,
}

/// The allocator's statistics now; all zero when another allocator is in use. What the hash engine keeps
/// for records to come does not count as asked for, nor what its snapshots have not written yet.
pub fn allocator() -> AllocatorUsage {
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

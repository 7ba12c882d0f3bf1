//! Estimates what is left of the process's address space limit (`ulimit -v`).

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use rustix::process::{Resource, getrlimit};

const UNLIMITED: u64 = u64::MAX;

static LIMIT_BYTES: AtomicU64 = AtomicU64::new(UNLIMITED);
static RETAINED_BYTES: AtomicU64 = AtomicU64::new(0);

/// Reads the limit, and records the free address space that the allocator keeps mapped.
pub(crate) fn sample(retained_bytes: u64) {
    LIMIT_BYTES.store(getrlimit(Resource::As).current.unwrap_or(UNLIMITED), Relaxed);
    RETAINED_BYTES.store(retained_bytes, Relaxed);
}

/// Returns whether there was a limit at the last sample.
#[inline]
pub(crate) fn is_limited() -> bool {
    LIMIT_BYTES.load(Relaxed) != UNLIMITED
}

/// Estimates how much can still be allocated.
pub(crate) fn free_bytes() -> u64 {
    let unmapped_bytes = LIMIT_BYTES.load(Relaxed).saturating_sub(super::usage::memory_bytes(|pages| pages.size));
    // Count only a quarter of the retained space, which is fragmented and divided among the allocator's arenas.
    unmapped_bytes.saturating_add(RETAINED_BYTES.load(Relaxed) / 4)
}

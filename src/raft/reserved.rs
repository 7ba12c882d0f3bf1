//! Memory that openraft allocates in advance, whatever a group holds. No setting of openraft changes it.
//!
//! The sizes are those of the locked versions, rounded down. `tests/system/test_footprint.py` fails if they are far off.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// The lookup tables of openraft's histograms, which the first group builds for the life of the process.
const TABLES_BYTES: u64 = 25 * 1024 * 1024 + 512 * 1024;
/// A group's queues of commands and responders. Their pages become resident only as they are used.
const QUEUES_BYTES: u64 = 1392 * 1024;

static HAS_TABLES: AtomicBool = AtomicBool::new(false);
static GROUPS: AtomicU64 = AtomicU64::new(0);

/// The bytes that openraft has allocated in advance in this process.
pub fn reserved_bytes() -> u64 {
    u64::from(HAS_TABLES.load(Relaxed)) * TABLES_BYTES + GROUPS.load(Relaxed) * QUEUES_BYTES
}

/// Counts the queues of one raft core until it is dropped.
pub(super) struct Reserved(());

impl Reserved {
    pub(super) fn count() -> Self {
        HAS_TABLES.store(true, Relaxed);
        GROUPS.fetch_add(1, Relaxed);
        Self(())
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        GROUPS.fetch_sub(1, Relaxed);
    }
}

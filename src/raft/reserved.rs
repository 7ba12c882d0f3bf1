//! Memory that openraft allocates in advance, whatever a group holds. No setting of openraft changes it.
//!
//! The sizes are those of the locked versions, rounded down. `tests/system/test_footprint.py` fails if they are far off.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// A group's queues of commands and responders. Their pages become resident only as they are used.
const QUEUES_BYTES: u64 = 1392 * 1024;

static GROUPS: AtomicU64 = AtomicU64::new(0);

/// The bytes that openraft has allocated in advance in this process.
pub fn reserved_bytes() -> u64 {
    GROUPS.load(Relaxed) * QUEUES_BYTES
}

/// Counts the queues of one raft core until it is dropped.
pub(super) struct Reserved(());

impl Reserved {
    pub(super) fn count() -> Self {
        GROUPS.fetch_add(1, Relaxed);
        Self(())
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        GROUPS.fetch_sub(1, Relaxed);
    }
}

//! Tells whether an engine is idle. It then reclaims space that would not be worth the work under load.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::RowEngine;

/// Size from which an idle engine reclaims dead space. It is small because a node may have many shards.
pub(super) const IDLE_MIN_BYTES: u64 = 1 << 20;

/// The committed index at the start of the last two periods.
#[derive(Default)]
pub(super) struct Activity {
    current: AtomicU64,
    previous: AtomicU64,
}

impl RowEngine {
    pub(in crate::storage) fn start_period(&self) {
        self.heads.start_period();
        self.activity.previous.store(self.activity.current.swap(self.committed, Relaxed), Relaxed);
    }

    /// Whether no entry was committed in the last whole period, or since.
    pub(super) fn is_idle(&self) -> bool {
        self.committed > 0 && self.activity.previous.load(Relaxed) == self.committed
    }
}

//! Detects when an engine is idle. An idle engine reclaims even small amounts of disk space, which a busy one ignores.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::RowEngine;

/// The least dead space that an idle engine reclaims. Small, because a node may have many shards.
pub(super) const IDLE_MIN_BYTES: u64 = 1 << 20;

/// The committed index at the start of this and the previous period. Each `Store::estimation_job` call starts a period.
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

    /// Returns whether the engine has committed entries, but none since the start of the previous period.
    pub(super) fn is_idle(&self) -> bool {
        self.committed > 0 && self.activity.previous.load(Relaxed) == self.committed
    }
}

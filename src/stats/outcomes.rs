//! Statistics on writes whose replies were lost.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

#[derive(Default)]
pub(crate) struct OutcomeStats {
    /// Requests whose replies were recovered, or that turned out not to be executed.
    pub(crate) recovered: AtomicU64,
    /// Requests whose outcome stayed unknown.
    pub(crate) unknown: AtomicU64,
    /// The memory of all replicas' outcome tables.
    pub(crate) table_bytes: AtomicUsize,
}

impl OutcomeStats {
    pub(super) fn reset(&self) {
        self.recovered.store(0, Relaxed);
        self.unknown.store(0, Relaxed);
    }
}

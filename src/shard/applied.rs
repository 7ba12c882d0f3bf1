//! Tracks how far a replica has applied its log.

use std::sync::atomic::{AtomicU64, Ordering};

use super::Shard;
use crate::types::LogIndex;

pub(super) struct Applied {
    index: AtomicU64,
    log_end_at_start: LogIndex,
}

impl Applied {
    pub(super) fn new(log_end_at_start: LogIndex) -> Self {
        Self { index: AtomicU64::new(0), log_end_at_start }
    }

    /// Returns the index at which the log ended when the replica was opened.
    pub(super) fn log_end_at_start(&self) -> LogIndex {
        self.log_end_at_start
    }
}

impl Shard {
    pub fn applied_index(&self) -> LogIndex {
        LogIndex(self.applied.index.load(Ordering::Relaxed))
    }

    /// Returns whether the entries that were in the log at startup have been applied. Only a leader can confirm that
    /// the last of them are committed.
    pub(crate) fn has_replayed(&self) -> bool {
        let log_end = self.log.view(self.id).last_index().unwrap_or_default();
        self.applied_index() >= log_end.min(self.applied.log_end_at_start)
    }

    /// Records the index of the last applied entry, and wakes the ticker.
    pub(super) fn note_applied(&self, index: LogIndex) {
        self.applied.index.store(index.0, Ordering::Relaxed);
        self.lifecycle.wake_ticker();
    }
}

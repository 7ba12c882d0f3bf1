//! How far a replica has applied its log.

use std::sync::atomic::{AtomicU64, Ordering};

use super::Shard;
use crate::types::LogIndex;

/// A replica's position in its log.
pub(super) struct Applied {
    /// Index of the last applied entry.
    index: AtomicU64,
    log_end_at_start: LogIndex,
}

impl Applied {
    pub(super) fn new(log_end_at_start: LogIndex) -> Self {
        Self { index: AtomicU64::new(0), log_end_at_start }
    }

    /// The last entry that the log had when the replica was opened.
    pub(super) fn log_end_at_start(&self) -> LogIndex {
        self.log_end_at_start
    }
}

impl Shard {
    /// Index of the last applied log entry.
    pub fn applied_index(&self) -> LogIndex {
        LogIndex(self.applied.index.load(Ordering::Relaxed))
    }

    /// Whether the entries are applied that the log had at the start. Only a leader can tell that the last ones are committed.
    pub fn has_replayed(&self) -> bool {
        let log_end = self.log.view(self.id).last_index().unwrap_or_default();
        self.applied_index() >= log_end.min(self.applied.log_end_at_start)
    }

    /// Notes the last applied entry. To be called with the store locked.
    pub(super) fn note_applied(&self, index: LogIndex) {
        self.applied.index.store(index.0, Ordering::Relaxed);
        self.lifecycle.wake_ticker();
    }
}

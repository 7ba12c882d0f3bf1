//! Blocks writes and holds back time on all shards of a process during a live import.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use crate::types::UnixMs;

pub(crate) const IMPORTING: &str = "READONLY You can't write against a read only replica.";

const NOT_HELD: i64 = i64::MAX;

/// While held, clients cannot write, and the shards' time does not pass the time that the import has reached. Otherwise
/// a key could expire here while the command that extends its TTL is still in flight.
pub(crate) struct ImportHold(AtomicI64);

impl Default for ImportHold {
    fn default() -> Self {
        Self(AtomicI64::new(NOT_HELD))
    }
}

impl ImportHold {
    #[inline]
    pub(crate) fn is_held(&self) -> bool {
        self.0.load(Relaxed) != NOT_HELD
    }

    /// Returns the latest time that a shard may use.
    #[inline]
    pub(crate) fn latest(&self) -> UnixMs {
        UnixMs(self.0.load(Relaxed))
    }

    /// Starts the hold with `since_ms` as the latest allowed time, unless it has already started. `None` ends the hold.
    pub(crate) fn set(&self, since_ms: Option<i64>) {
        if since_ms.is_none() || !self.is_held() {
            self.0.store(since_ms.unwrap_or(NOT_HELD), Relaxed);
        }
    }

    pub(crate) fn advance(&self, time_ms: i64) {
        self.0.fetch_max(time_ms, Relaxed);
    }
}

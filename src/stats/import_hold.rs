//! The hold that a live import has on all shards of a process.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use crate::types::UnixMs;

/// The answer to a client's write during an import.
pub const IMPORTING: &str = "READONLY You can't write against a read only replica.";

const NOT_HELD: i64 = i64::MAX;

/// While it is held, clients cannot write, and the shards' time does not pass the moment that the import has reached.
///
/// By the clock, a key could expire here while the command that extends its life is still in flight.
pub struct ImportHold(AtomicI64);

impl Default for ImportHold {
    fn default() -> Self {
        Self(AtomicI64::new(NOT_HELD))
    }
}

impl ImportHold {
    /// Is true during an import.
    #[inline]
    pub fn is_held(&self) -> bool {
        self.0.load(Relaxed) != NOT_HELD
    }

    /// The latest time that a shard may go by.
    #[inline]
    pub fn latest(&self) -> UnixMs {
        UnixMs(self.0.load(Relaxed))
    }

    /// Holds the time at a moment, unless it is held already; `None` lifts the hold.
    pub fn set(&self, since_ms: Option<i64>) {
        if since_ms.is_none() || !self.is_held() {
            self.0.store(since_ms.unwrap_or(NOT_HELD), Relaxed);
        }
    }

    /// Lets a held time go on to a moment.
    pub fn advance(&self, time_ms: i64) {
        self.0.fetch_max(time_ms, Relaxed);
    }
}

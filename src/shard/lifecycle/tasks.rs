//! Limits a task to one instance at a time. The [`SingleFlightGuard`] is also released on panic or cancellation.

use std::sync::atomic::{AtomicBool, Ordering};

pub(in crate::shard) struct SingleFlightGuard<'a>(&'a AtomicBool);

impl<'a> SingleFlightGuard<'a> {
    /// Returns `None` if another instance is running.
    pub(in crate::shard) fn take(is_taken: &'a AtomicBool) -> Option<Self> {
        // Constructed lazily: dropping an unused `SingleFlightGuard` would release the holder's flag.
        (!is_taken.swap(true, Ordering::AcqRel)).then(|| Self(is_taken))
    }
}

impl Drop for SingleFlightGuard<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

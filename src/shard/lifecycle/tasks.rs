//! Work of which one instance runs at a time. Its [`Turn`] ends also when the work panics or is cancelled.

use std::sync::atomic::{AtomicBool, Ordering};

/// The right to do what is done by one at a time, until it is dropped.
pub(in crate::shard) struct Turn<'a>(&'a AtomicBool);

impl<'a> Turn<'a> {
    /// `None` while somebody else has it.
    pub(in crate::shard) fn take(is_taken: &'a AtomicBool) -> Option<Self> {
        // Constructed lazily: dropping an unused `Turn` would release the holder's flag.
        (!is_taken.swap(true, Ordering::AcqRel)).then(|| Self(is_taken))
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

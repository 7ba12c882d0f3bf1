//! Keeps RocksDB running when a flush or a compaction exceeds a disk quota.
//!
//! RocksDB resumes by itself after `ENOSPC`. It takes `EDQUOT` for fatal, and then refuses all writes until it is
//! reopened, which would lose the memtables. So the `listener` clears that error.
//!
//! After a cleared error, RocksDB retries a compaction by itself. It retries a flush only on request.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use crate::storage::error::QUOTA_EXCEEDED;

#[derive(Default)]
pub(super) struct Quota {
    is_exceeded: AtomicBool,
    is_closing: AtomicBool,
}

impl Quota {
    /// Notes a background error with this text, and returns whether to clear it.
    pub(super) fn absorbs(&self, error: &str) -> bool {
        let absorbs = error.contains(QUOTA_EXCEEDED) && !self.is_closing.load(SeqCst);
        self.is_exceeded.fetch_or(absorbs, SeqCst);
        absorbs
    }

    /// Returns whether background work has failed at the quota since the last [`Self::clear`].
    pub(super) fn is_exceeded(&self) -> bool {
        self.is_exceeded.load(SeqCst)
    }

    pub(super) fn clear(&self) {
        self.is_exceeded.store(false, SeqCst);
    }

    /// Lets later errors stand. Closing a database waits for a last flush, or for its error.
    pub(super) fn close(&self) {
        self.is_closing.store(true, SeqCst);
    }
}

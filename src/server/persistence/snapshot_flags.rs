//! Allows one RDB file and one snapshot of all shards to be in progress at a time.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use crate::raft::SnapshotError;

/// What is being written. The two flags are independent.
#[derive(Default)]
pub(in crate::server) struct SnapshotFlags {
    /// An RDB file is being written.
    saving: AtomicBool,
    /// A snapshot of all shards is being taken.
    rewriting: AtomicBool,
}

impl SnapshotFlags {
    pub(in crate::server) fn is_saving(&self) -> bool {
        self.saving.load(Relaxed)
    }

    pub(in crate::server) fn is_rewriting(&self) -> bool {
        self.rewriting.load(Relaxed)
    }

    /// Fails if an RDB file is being written already.
    pub(in crate::server) fn begin_saving(&self) -> Result<Saving<'_>, SnapshotError> {
        begin(&self.saving)
    }

    /// Fails if a snapshot of all shards is being taken already.
    pub(in crate::server) fn begin_rewriting(&self) -> Result<Saving<'_>, SnapshotError> {
        begin(&self.rewriting)
    }
}

/// Clears its flag when it is dropped.
pub(in crate::server) struct Saving<'a>(&'a AtomicBool);

impl Drop for Saving<'_> {
    fn drop(&mut self) {
        self.0.store(false, Relaxed);
    }
}

fn begin(flag: &AtomicBool) -> Result<Saving<'_>, SnapshotError> {
    if flag.swap(true, Relaxed) { Err(SnapshotError::InProgress) } else { Ok(Saving(flag)) }
}

//! Allows at most one RDB save and one requested snapshot of all shards at a time.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use crate::raft::SnapshotError;

#[derive(Default)]
pub(in crate::server) struct SnapshotFlags {
    saving: AtomicBool,
    /// `Server::snapshot` is running. Not set for the snapshots that follow an RDB save.
    rewriting: AtomicBool,
}

impl SnapshotFlags {
    pub(in crate::server) fn is_saving(&self) -> bool {
        self.saving.load(Relaxed)
    }

    pub(in crate::server) fn is_rewriting(&self) -> bool {
        self.rewriting.load(Relaxed)
    }

    pub(in crate::server) fn begin_saving(&self) -> Result<Saving<'_>, SnapshotError> {
        begin(&self.saving)
    }

    pub(in crate::server) fn begin_rewriting(&self) -> Result<Saving<'_>, SnapshotError> {
        begin(&self.rewriting)
    }
}

pub(in crate::server) struct Saving<'a>(&'a AtomicBool);

impl Drop for Saving<'_> {
    fn drop(&mut self) {
        self.0.store(false, Relaxed);
    }
}

fn begin(flag: &AtomicBool) -> Result<Saving<'_>, SnapshotError> {
    if flag.swap(true, Relaxed) { Err(SnapshotError::InProgress) } else { Ok(Saving(flag)) }
}

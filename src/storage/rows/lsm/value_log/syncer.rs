//! Syncs the value files that a memtable may refer to, before the memtable is flushed.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

/// Each unsynced file keeps a descriptor, so at this many the writer syncs them itself. Flushes normally come first.
const UNSYNCED_MAX: usize = 16;

pub(in crate::storage::rows::lsm) struct Syncer {
    /// Kept open, so that a sync cannot fail for lack of a descriptor.
    folder: File,
    /// A file stays here for as long as its appender has it too.
    unsynced: Mutex<Vec<Arc<File>>>,
    /// Held during a sync, because Linux reports a failed write to only one of several concurrent syncs.
    syncing: Mutex<()>,
    /// A failed sync may have dropped the pages that it could not write, so no later sync counts.
    failure: OnceLock<String>,
}

impl Syncer {
    pub(in crate::storage::rows::lsm) fn new(folder: &Path) -> io::Result<Self> {
        let (unsynced, syncing, failure) = Default::default();
        Ok(Self { folder: File::open(folder)?, unsynced, syncing, failure })
    }

    pub(super) fn add(&self, file: &Arc<File>) -> io::Result<()> {
        if self.unsynced.lock().len() >= UNSYNCED_MAX {
            self.sync()?;
        }
        self.unsynced.lock().push(Arc::clone(file));
        Ok(())
    }

    /// Makes all records durable that have been written so far.
    pub(in crate::storage::rows::lsm) fn sync(&self) -> io::Result<()> {
        let _syncing = self.syncing.lock();
        let mut unsynced = self.unsynced.lock();
        let are_growing = Vec::from_iter(unsynced.iter().map(|file| Arc::strong_count(file) > 1));
        let files = unsynced.clone();
        // The count of an `Arc` is read without ordering, but the writes of an appender that has dropped it come first.
        std::sync::atomic::fence(std::sync::atomic::Ordering::Acquire);
        let mut are_growing = are_growing.into_iter();
        unsynced.retain(|_| are_growing.next() == Some(true));
        drop(unsynced);
        if !files.is_empty()
            && let Err(error) = files.iter().try_for_each(|file| file.sync_data()).and_then(|()| self.folder.sync_all())
        {
            self.fail(&error);
        }
        self.check()
    }

    pub(in crate::storage::rows::lsm) fn fail(&self, error: &io::Error) {
        self.failure.get_or_init(|| {
            format!("the LSM engine's value log could not be synced: {error}; remove the cause and restart the server")
        });
    }

    pub(in crate::storage::rows::lsm) fn check(&self) -> io::Result<()> {
        self.failure.get().map_or(Ok(()), |failure| Err(io::Error::other(failure.clone())))
    }
}

//! Lets a background task clean an engine's value log (`lsm/cleaner.rs`) without the store's lock.

use super::RowEngine;
use super::prefetch::SharedFiles;
use super::store::Cleaning;
use crate::storage::StorageResult;

pub(crate) struct ValueCleaner(SharedFiles);

impl ValueCleaner {
    /// Does a short piece of work. `skips_flush` is a planted bug, which deletes files that a restart may need.
    pub(crate) fn step(&self, skips_flush: bool) -> StorageResult<Cleaning> {
        self.0.read().as_ref().map_or(Ok(Cleaning::IsDone), |files| files.clean(skips_flush))
    }
}

impl RowEngine {
    pub(in crate::storage) fn value_cleaner(&self) -> ValueCleaner {
        ValueCleaner(self.readable.share())
    }
}

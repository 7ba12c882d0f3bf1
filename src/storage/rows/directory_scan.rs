//! Lets a background task build an engine's key directory (`lsm/directory.rs`) without the store's lock.

use super::RowEngine;
use super::prefetch::SharedFiles;
use super::store::KeyCounts;
use crate::storage::StorageResult;

pub(crate) struct DirectoryScan {
    files: SharedFiles,
    counts: KeyCounts,
}

impl DirectoryScan {
    /// Reads a few megabytes of rows. Returns whether more steps are needed.
    pub(crate) fn step(&self) -> StorageResult<bool> {
        self.files.read().as_ref().map_or(Ok(false), |files| files.extend_directory(self.counts))
    }
}

impl RowEngine {
    /// Drops the key directory if its memory is needed. Returns a scan if the directory is incomplete and would fit.
    pub(in crate::storage) fn review_directory(&self) -> Option<DirectoryScan> {
        let databases = || self.databases.iter().map(|(_, database)| database);
        let (keys, expires) = (databases().map(|it| it.len).sum(), databases().map(|it| it.expires).sum());
        let counts = KeyCounts { keys, expires, logged: 0 };
        (self.files.review_directory(counts) && self.damage().is_none())
            .then(|| DirectoryScan { files: self.readable.share(), counts })
    }
}

//! Syncs the B+ tree's file correctly even after a sync has failed.
//!
//! Linux reports a failed writeback once and marks the pages clean, so the next fsync succeeds without writing them. A
//! commit whose own sync fails is aborted, and the retry rewrites its pages. But a commit writes its meta page after
//! its sync, so that page can be lost unnoticed. After any failure, the meta pages are therefore rewritten before
//! another sync is trusted. The same is done after opening, since an earlier process may have received the error. A
//! mutex serializes the syncs, because of two concurrent syncs only one would get the error.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use parking_lot::Mutex;

/// The data file, and whether its meta pages must be rewritten before the next sync.
pub(super) struct SyncedFile {
    pub(super) file: File,
    meta_bytes: usize,
    is_in_doubt: Mutex<bool>,
}

impl SyncedFile {
    pub(super) fn new(file: File, meta_bytes: usize, is_in_doubt: bool) -> Self {
        Self { file, meta_bytes, is_in_doubt: Mutex::new(is_in_doubt) }
    }

    /// Runs an operation that syncs the file, first rewriting the meta pages if necessary.
    pub(super) fn syncing<E: From<io::Error>>(&self, operation: impl FnOnce() -> Result<(), E>) -> Result<(), E> {
        let mut is_in_doubt = self.is_in_doubt.lock();
        if *is_in_doubt {
            let mut pages = vec![0; self.meta_bytes];
            self.file.read_exact_at(&mut pages, 0)?;
            self.file.write_all_at(&pages, 0)?;
            self.file.sync_data()?;
        }
        let result = operation();
        *is_in_doubt = result.is_err();
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sync_after_a_failed_one_first_writes_the_meta_pages() {
        let named = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(named.path(), [7; 64]).unwrap();
        // The file is opened read-only, so a failure shows that a write was attempted.
        let file = SyncedFile::new(File::open(named.path()).unwrap(), 64, false);
        assert!(file.syncing(|| io::Result::Ok(())).is_ok());
        assert!(file.syncing(|| Err(io::Error::other("writeback failed"))).is_err());
        assert!(file.syncing(|| io::Result::Ok(())).is_err());

        let file = SyncedFile::new(named.reopen().unwrap(), 64, true);
        assert!(file.syncing(|| io::Result::Ok(())).is_ok());
        assert_eq!(std::fs::read(named.path()).unwrap(), [7; 64]);
    }
}

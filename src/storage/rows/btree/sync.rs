//! Syncs of the B+ tree's file that stay correct after one has failed.
//!
//! Linux reports a failed writeback once and marks the pages clean, so the next sync succeeds without writing them. A commit
//! whose own sync fails is aborted, and its pages are written again by the retry. That leaves the meta pages, which a commit
//! writes after its sync. So after any failure they are written again before another sync is believed. The same happens after
//! opening, since an earlier process may have seen the failure. Syncs never overlap: only one of them would get the error.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use parking_lot::Mutex;

/// The file, and whether its meta pages are known to reach the disk with the next sync.
pub(super) struct SyncedFile {
    pub(super) file: File,
    meta_bytes: usize,
    is_in_doubt: Mutex<bool>,
}

impl SyncedFile {
    pub(super) fn new(file: File, meta_bytes: usize, is_in_doubt: bool) -> Self {
        Self { file, meta_bytes, is_in_doubt: Mutex::new(is_in_doubt) }
    }

    /// Runs an operation that syncs the file.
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
        // Writes to a file that is open for reading fail, which shows that one was attempted.
        let file = SyncedFile::new(File::open(named.path()).unwrap(), 64, false);
        assert!(file.syncing(|| io::Result::Ok(())).is_ok());
        assert!(file.syncing(|| Err(io::Error::other("writeback failed"))).is_err());
        assert!(file.syncing(|| io::Result::Ok(())).is_err());

        let file = SyncedFile::new(named.reopen().unwrap(), 64, true);
        assert!(file.syncing(|| io::Result::Ok(())).is_ok());
        assert_eq!(std::fs::read(named.path()).unwrap(), [7; 64]);
    }
}

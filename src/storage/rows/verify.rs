//! Verifying an engine's files in small steps, and adding checksums to files that lack them.

use super::RowEngine;
use super::reclaim::Users;
use super::store::OrderedStore;
use crate::storage::StorageResult;

/// What a row costs to verify besides its bytes.
const ROW_COST_BYTES: usize = 32;

/// An engine's files as of one moment. It should be dropped soon, because a B+ tree reuses no page while it lives.
pub struct FileCheck {
    files: Box<dyn OrderedStore>,
    _user: Users,
}

/// The outcome of one step of verification.
pub struct Verified {
    /// The bytes that were read.
    pub bytes: usize,
    /// Where the next step starts; `None` after the last row.
    pub next: Option<Vec<u8>>,
}

impl FileCheck {
    /// Verifies about `bytes_max` bytes of rows, from the row `start` on. The first step has an empty `start`, and also
    /// verifies the structure of the files.
    ///
    /// # Errors
    /// When the files are damaged or cannot be read.
    pub fn verify(self, start: &[u8], bytes_max: usize) -> StorageResult<Verified> {
        if start.is_empty() {
            self.files.verify_structure()?;
        }
        let (mut bytes, mut next) = (0, None);
        self.files.view()?.walk(start.max(&[0][..]), &[0xff], false, &mut |row, value| {
            if bytes >= bytes_max {
                next = Some(row.to_vec());
            } else {
                bytes += row.len() + value.len() + ROW_COST_BYTES;
            }
            Ok(next.is_none())
        })?;
        Ok(Verified { bytes, next })
    }
}

impl RowEngine {
    /// The first damage that any read has found in the files.
    pub fn damage(&self) -> Option<&str> {
        self.files.damage()
    }

    /// Holds on to the files as they are, without the rows that wait in memory.
    ///
    /// # Errors
    /// When the files are damaged or cannot be read.
    pub fn check_files(&self) -> StorageResult<FileCheck> {
        Ok(FileCheck { files: self.files.pin()?, _user: self.users.clone() })
    }

    /// Whether some rows in the files have no checksum.
    pub fn lacks_checksums(&self) -> bool {
        self.files.lacks_checksums()
    }

    /// Adds checksums to the next `bytes_max` bytes of rows that lack them, in one atomic step. Builds that do not know
    /// feature level 5 cannot read the files afterwards.
    ///
    /// # Errors
    /// When the files cannot be read or written. Nothing has changed then.
    pub fn add_checksums(&mut self, bytes_max: usize) -> StorageResult<()> {
        self.finish_batch()?;
        self.file_bytes.take();
        self.files.add_checksums(bytes_max)
    }
}

//! Verifies an engine's files in small steps, and adds checksums to files that lack them.

use super::RowEngine;
use super::reclaim::Users;
use super::store::{OrderedStore, Verified};
use crate::storage::StorageResult;

/// The fixed cost charged for verifying a row, in addition to its bytes.
const ROW_COST_BYTES: usize = 32;
/// Sorts after all rows, and starts a position in the value log.
const AFTER_ROWS: &[u8] = &[0xff];

/// A snapshot of an engine's files, for one verification step. Drop it soon: a B+ tree cannot reuse pages meanwhile.
pub(crate) struct FileCheck {
    files: Box<dyn OrderedStore>,
    _user: Users,
}

impl FileCheck {
    /// Verifies about `bytes_max` bytes of rows from the position `start`, or after the rows a part of the value log.
    /// The first step passes an empty `start`, and also verifies the structure of the files.
    pub(crate) fn verify(self, start: &[u8], bytes_max: usize) -> StorageResult<Verified> {
        if let Some(position) = start.strip_prefix(AFTER_ROWS) {
            return self.verify_values(position, 0);
        }
        if start.is_empty() {
            self.files.verify_structure()?;
        }
        let (mut bytes, mut next) = (0, None);
        self.files.view()?.walk_attributes(start.max(&[0][..]), AFTER_ROWS, false, &mut |row, value| {
            if bytes >= bytes_max {
                next = Some(row.to_vec());
            } else {
                bytes += row.len() + value.len() + ROW_COST_BYTES;
            }
            Ok(next.is_none())
        })?;
        if next.is_some() { Ok(Verified { bytes, next }) } else { self.verify_values(&[], bytes) }
    }

    fn verify_values(&self, position: &[u8], row_bytes: usize) -> StorageResult<Verified> {
        let Verified { bytes, next } = self.files.verify_values(position)?;
        Ok(Verified { bytes: row_bytes + bytes, next: next.map(|next| [AFTER_ROWS, &next].concat()) })
    }
}

impl RowEngine {
    pub fn damage(&self) -> Option<&str> {
        self.files.damage()
    }

    /// Takes a snapshot of the files for verification. It excludes the overlay.
    pub(crate) fn check_files(&self) -> StorageResult<FileCheck> {
        Ok(FileCheck { files: self.files.pin()?, _user: self.users.clone() })
    }

    /// Returns whether the engine's directory was deleted or emptied. Its open files would still accept writes.
    pub(crate) fn lacks_files(&self) -> bool {
        std::fs::read_dir(&self.directory)
            .map_or_else(|error| error.kind() == std::io::ErrorKind::NotFound, |mut files| files.next().is_none())
    }

    pub(crate) fn lacks_checksums(&self) -> bool {
        self.files.lacks_checksums()
    }

    /// Atomically adds checksums to the next `bytes_max` bytes of rows that lack them.
    pub(crate) fn add_checksums(&mut self, bytes_max: usize) -> StorageResult<()> {
        self.finish_batch()?;
        self.file_bytes.take();
        self.files.add_checksums(bytes_max)
    }
}

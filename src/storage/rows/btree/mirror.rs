//! A compact copy of the tree that is made while the tree is in use.
//!
//! Rows are copied in order, a few at a time, between commits. Each commit also writes the rows that the copy already covers.
//! So a complete mirror has exactly the rows of the last commit. Any error ends the mirror and leaves the tree alone.

use std::path::Path;

use super::checksum::{Coverage, FIRST_ROW};
use super::journal::Journal;
use super::tree::Tree;
use super::{BTreeStore, Change, END, changes_of};
use crate::storage::StorageResult;
use crate::storage::rows::format::RowRange;
use crate::storage::rows::options::{LogSync, RowOptions};
use crate::storage::rows::store::{OrderedStore, Rows};

/// Bytes that are copied at a time, while commits wait.
const STEP_BYTES: usize = 1 << 20;
/// What a row costs to copy besides its bytes.
const ROW_BYTES: usize = 64;

pub(super) struct Mirror {
    copy: Box<BTreeStore>,
    /// The rows below this one are in the copy.
    boundary: Vec<u8>,
}

/// The rows of one step from `start` on, and the first row behind them.
fn step_from(tree: &Tree, start: &[u8]) -> StorageResult<(Rows, Vec<u8>)> {
    let (mut rows, mut bytes, mut boundary) = (Rows::new(), 0, END.to_vec());
    tree.walk(start, END, false, &mut |row, value| {
        if bytes >= STEP_BYTES {
            boundary = row.to_vec();
            return Ok(false);
        }
        bytes += row.len() + value.len() + ROW_BYTES;
        rows.insert(row.to_vec(), Some(value.to_vec()));
        Ok(true)
    })?;
    Ok((rows, boundary))
}

impl Mirror {
    /// Repeats a commit of the tree. Returns `None` if that fails, or if the tree has begun to add checksums.
    pub(super) fn follow(self, rows: &[Change<'_>], removed: &[RowRange], coverage: &Coverage) -> Option<Self> {
        if *coverage != self.copy.last().tree.coverage {
            return None;
        }
        let covered = &rows[..rows.partition_point(|(row, _)| **row < *self.boundary)];
        let written = self.copy.write_copied(covered, removed);
        written.inspect_err(|error| tracing::warn!(%error, "cannot write to the copy of a B+ tree")).ok().map(|()| self)
    }
}

fn ended() -> std::io::Error {
    std::io::Error::other("the copy could not follow a commit")
}

impl BTreeStore {
    /// The journal is copied like any other rows, and read when the copy is opened again.
    fn write_copied(&self, rows: &[Change<'_>], removed: &[RowRange]) -> StorageResult<()> {
        self.commit(rows, removed, &self.last().tree.coverage, Journal::default())
    }

    pub(super) fn open_mirror(
        &self,
        path: &Path,
        options: &RowOptions,
        is_cancelled: &dyn Fn() -> bool,
    ) -> StorageResult<()> {
        // A damaged pointer may lead to outdated rows with valid checksums. In a copy, nothing would reveal them.
        self.last().tree.audit_until(is_cancelled)?;
        // The copy gets only rows for which the log was synced.
        let copy = Box::new(Self::open(path, &RowOptions { log: LogSync::default(), ..options.clone() })?);
        if !self.lacks_checksums() {
            copy.add_checksums(0)?;
        }
        let mut mirror = self.committing.lock();
        if self.last().tree.coverage != copy.last().tree.coverage {
            return Err(std::io::Error::other("checksums are being added").into());
        }
        *mirror = Some(Mirror { copy, boundary: FIRST_ROW.to_vec() });
        Ok(())
    }

    pub(super) fn copy_to_mirror(&self) -> StorageResult<bool> {
        let start = self.committing.lock().as_ref().ok_or_else(ended)?.boundary.clone();
        // No commit waits while the pages are read from the disk.
        step_from(&self.last().tree, &start)?;
        let mut guard = self.committing.lock();
        let Mirror { copy, boundary } = guard.take().ok_or_else(ended)?;
        let (rows, boundary) = step_from(&self.last().tree, &boundary)?;
        copy.write_copied(&changes_of(&rows), &[])?;
        Ok(guard.insert(Mirror { copy, boundary }).boundary == END)
    }

    pub(super) fn close_mirror(&self) -> StorageResult<bool> {
        let mirror = self.committing.lock().take();
        mirror
            .filter(|mirror| mirror.boundary == END)
            .map_or(Ok(false), |mirror| mirror.copy.sync_job()().map(|()| true))
    }
}

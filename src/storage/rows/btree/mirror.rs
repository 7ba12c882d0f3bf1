//! A *mirror*: a compact copy of the tree in a new file, made while the tree is in use.
//!
//! Rows are copied in key order, in bounded steps between commits. Each commit also applies its changes to the key
//! range that has already been copied. A complete mirror therefore has exactly the rows of the last commit. Any error
//! discards the mirror and leaves the tree unaffected.

use std::path::Path;

use super::checksum::{Coverage, FIRST_ROW};
use super::journal::Journal;
use super::tree::Tree;
use super::{BTreeStore, Change, END, changes_of};
use crate::storage::StorageResult;
use crate::storage::rows::format::RowRange;
use crate::storage::rows::options::{LogSync, RowOptions};
use crate::storage::rows::store::{OrderedStore, Rows};

/// Bytes copied per step. Commits wait during a step.
const STEP_BYTES: usize = 1 << 20;
/// Each row counts as this many bytes towards `STEP_BYTES`, in addition to its own size.
const ROW_BYTES: usize = 64;

pub(super) struct Mirror {
    copy: Box<BTreeStore>,
    /// The rows below this key have been copied.
    boundary: Vec<u8>,
}

/// Returns the rows of one step beginning at `start`, and the key at which the next step begins.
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
    /// Applies a commit of the tree to the mirror. Returns `None` on failure, or if the tree began adding checksums.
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
    /// Commits rows to a mirror without deferring any. The source's journal is copied like any other rows, and loaded
    /// when the copy is reopened.
    fn write_copied(&self, rows: &[Change<'_>], removed: &[RowRange]) -> StorageResult<()> {
        self.commit(rows, removed, &self.last().tree.coverage, Journal::default())
    }

    pub(super) fn open_mirror(
        &self,
        path: &Path,
        options: &RowOptions,
        is_cancelled: &dyn Fn() -> bool,
    ) -> StorageResult<()> {
        // A corrupt page pointer may lead to stale rows with valid checksums, which would be undetectable in the copy.
        self.last().tree.audit_until(is_cancelled)?;
        // The copy needs no log sync, because it only gets rows for which the log was already synced.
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
        // Warm the page cache before taking the lock, so that no commit waits for disk reads.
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

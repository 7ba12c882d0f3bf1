//! Spare files, which new segments overwrite.
//!
//! Syncing a file is faster if its size does not change. A spare is a segment that is no longer needed. Under `always`,
//! the sync thread creates a zero-filled spare if there is none.
//!
//! Spare files are deleted at startup (see [`segment::list`]), so that one file is never used twice for the same
//! segment number.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::file::{LogFile, PAGE_BYTES, write_all};
use super::{Segment, Shared, segment};
use crate::limits::LOG_SPARE_MAX_BYTES;

/// Zeros are synced in steps of this size, which bounds how long they can delay a sync of the log.
const FILL_STEP_BYTES: usize = 1024 * 1024;
/// A zero-filled spare is this many times the size of the current segment, up to the full segment size.
const FILL_FACTOR: u64 = 4;
/// The number in the name of a zero-filled spare. Real segments start at 1.
const ZEROS: u64 = 0;

pub(super) struct Spare {
    pub(super) file: Arc<dyn LogFile>,
    pub(super) path: PathBuf,
    pub(super) bytes: u64,
}

#[derive(Default)]
pub(super) struct Spares {
    files: VecDeque<Spare>,
    bytes: u64,
    /// A zero-filled spare is being created. There is at most one, because they all have the same name.
    is_ordered: bool,
    /// The segment during which creating a spare failed. There is no retry until the next segment.
    given_up: u64,
    /// Segments were renamed to spares, and that is not durable yet. A crash could restore a file's old name, so no
    /// spare may be overwritten.
    pub(super) are_unsynced: bool,
}

impl Spares {
    pub(super) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    pub(super) fn has_usable(&self) -> bool {
        !self.files.is_empty() && !self.are_unsynced
    }

    pub(super) fn push(&mut self, shared: &Shared, spare: Spare) {
        self.bytes += spare.bytes;
        shared.stats.spare_bytes.store(self.bytes, Relaxed);
        self.files.push_back(spare);
    }

    pub(super) fn pop(&mut self, shared: &Shared) -> Option<Spare> {
        let spare = self.files.pop_front()?;
        self.bytes -= spare.bytes;
        shared.stats.spare_bytes.store(self.bytes, Relaxed);
        Some(spare)
    }

    /// Asks the sync thread for a zero-filled spare to follow `segment`, if one is needed and can be made. Its size is
    /// proportional to `written`, so that a small log does not allocate a full segment.
    pub(super) fn order(&mut self, shared: &Shared, segment: u64, written: u64) {
        if self.files.is_empty() && !self.is_ordered && self.given_up != segment && shared.has_threads {
            self.is_ordered = true;
            shared.order_spare((written * FILL_FACTOR).min(shared.segment_bytes));
        }
    }

    pub(super) fn clear(&mut self, shared: &Shared) {
        while let Some(spare) = self.pop(shared) {
            // A file that cannot be deleted only wastes space until the next start.
            drop(shared.files.remove(&spare.path));
        }
    }

    pub(super) fn keep_or_remove(&mut self, shared: &Shared, old: &Segment, bytes: u64) -> io::Result<()> {
        let path = segment::path(&shared.dir, old.header.segment);
        let fits = (shared.segment_bytes..2 * shared.segment_bytes).contains(&bytes)
            && self.bytes + bytes <= LOG_SPARE_MAX_BYTES
            // A file that a reader still has open must not be reused.
            && Arc::strong_count(&old.file) == 1
            && old.header.binds_records();
        if !fits {
            return ignore_not_found(shared.files.remove(&path)).map(drop);
        }
        let spare = segment::spare_path(&shared.dir, old.header.segment);
        if ignore_not_found(shared.files.rename(&path, &spare))?.is_none() {
            return Ok(());
        }
        self.push(shared, Spare { file: Arc::clone(&old.file), path: spare, bytes });
        Ok(())
    }
}

pub(super) fn ignore_not_found(done: io::Result<()>) -> io::Result<Option<()>> {
    match done {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        done => done.map(Some),
    }
}

/// Creates a zero-filled spare and passes it to the writer.
pub(super) fn fill(shared: &Shared, bytes: u64) {
    let path = segment::spare_path(&shared.dir, ZEROS);
    let file = write_zeros(shared, &path, bytes);
    shared.with_writer(|writer| {
        writer.spares.is_ordered = false;
        match file {
            // Closing the log deletes the spares, so none may be added after that.
            Ok(Some(file)) if !shared.is_closing() => {
                writer.spares.push(shared, Spare { file, path, bytes });
            }
            Ok(_) => drop(shared.files.remove(&path)),
            Err(error) => {
                tracing::debug!(%error, "cannot prepare a spare log segment; continuing without it");
                writer.spares.given_up = writer.segment;
                drop(shared.files.remove(&path));
            }
        }
    });
}

/// Returns `None` if the log is closed before the file is complete.
fn write_zeros(shared: &Shared, path: &Path, bytes: u64) -> io::Result<Option<Arc<dyn LogFile>>> {
    // A spare only speeds up syncs, so it must not fill the disk.
    if crate::disk::free_bytes(&shared.dir).is_some_and(|free| free / 4 < bytes) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let file = shared.files.create(path)?;
    // Write page by page. The kernel caches a file in units as large as the writes to it, and later counts a whole unit
    // as written for each sync.
    let zeros = [0; PAGE_BYTES as usize];
    let mut at = 0;
    while at < bytes {
        if shared.is_closing() {
            return Ok(None);
        }
        let step = FILL_STEP_BYTES.min((bytes - at) as usize);
        for start in (0..step).step_by(zeros.len()) {
            write_all(&*file, &zeros[..zeros.len().min(step - start)], at + start as u64)?;
        }
        file.sync()?;
        at += step as u64;
    }
    Ok(Some(file))
}

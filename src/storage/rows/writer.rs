//! Writes the B+ tree's batches on a background thread, so that log entries need not wait for a commit and its fsyncs.
//!
//! At the end of an entry, the overlay is frozen together with the counters and the applied index. It stays readable
//! while the thread writes it, and new rows accumulate on top. Reads give the same result before and after the commit,
//! because the frozen rows cover everything that it changes. At most one batch is in flight, and any other write to the
//! files must first wait for it, as [`RowEngine::finish_batch`] does. The rows of a failed batch return to the overlay.

#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread::{self, JoinHandle};

use super::layer::Layer;
use super::options::process_memory_bytes;
use super::{FlushLimits, RowEngine};
use crate::disk;
use crate::storage::{StorageError, StorageResult, SyncJob};

/// During a batch, new rows may accumulate up to this multiple of the normal flush limit. The factor is divided among
/// the process's B+ trees, because LMDB keeps a buffer for each page that its largest commit touched.
const ROWS_GROWTH_SHARED: usize = 8;
/// During a batch, new rows may reach this multiple of the byte limit, and at least this multiple of the row limit.
const GROWTH_MIN: usize = 2;
/// Both limits are multiplied by up to this, because the more rows a commit has, the more of them share a page. Each
/// step needs `SCALE_MEMORY_BYTES` of memory and `SCALE_ROOM_BYTES` of room for every B+ tree.
const SCALE_MAX: u64 = 4;
const SCALE_MEMORY_BYTES: u64 = 4 << 30;
const SCALE_ROOM_BYTES: u64 = 1 << 30;
/// The overlay's capacity is divided into this many parts. Once it is half full, writes pause once for each further
/// part that fills, so that they slow down gradually instead of stalling for a whole commit.
const ROOM_PARTS: usize = 256;
/// With less free space on the disk or in the map, batches are written synchronously, so that writes are rejected as
/// soon as one does not fit.
const ROOM_MIN_BYTES: u64 = 256 << 20;

static WRITERS: AtomicUsize = AtomicUsize::new(0);

/// Returns the number of B+ trees in this process, but at least 1.
pub(super) fn count() -> usize {
    WRITERS.load(Relaxed).max(1)
}

fn scale(memory_bytes: u64, room_bytes: u64, trees: usize) -> usize {
    ((memory_bytes / SCALE_MEMORY_BYTES).min(room_bytes / SCALE_ROOM_BYTES) / trees as u64).clamp(1, SCALE_MAX) as usize
}

/// A batch in flight.
struct Batch {
    thread: JoinHandle<StorageResult<()>>,
    /// The index of the batch's last log entry.
    index: u64,
    /// The fill level, in `ROOM_PARTS`, up to which writes have already paused. Starts at half full.
    paused_parts: AtomicUsize,
    used_parts: usize,
    /// Multiplies the limits on the rows that accumulate during this batch.
    scale: usize,
}

/// Owns the thread of an engine's batch. Dropping it waits for the thread.
pub(super) struct Writer(Option<Batch>);

impl Writer {
    pub(super) fn new() -> Self {
        WRITERS.fetch_add(1, Relaxed);
        Self(None)
    }

    /// Returns whether a batch is still being written and the overlay, with these new `rows` and `bytes`, has room.
    pub(super) fn can_buffer_more(&mut self, rows: usize, bytes: usize, limits: FlushLimits) -> bool {
        let Some(batch) = &mut self.0 else { return false };
        let rows_max = limits.rows * (ROWS_GROWTH_SHARED / count()).max(GROWTH_MIN);
        let parts = (rows * ROOM_PARTS / rows_max.max(1)).max(bytes * ROOM_PARTS / (limits.bytes * GROWTH_MIN));
        batch.used_parts = parts / batch.scale;
        batch.used_parts < ROOM_PARTS && !batch.thread.is_finished()
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if let Some(Ok(Err(error))) = self.0.take().map(|batch| batch.thread.join()) {
            tracing::warn!(%error, "the last batch of a closing engine was not written; the log has its entries");
        }
        WRITERS.fetch_sub(1, Relaxed);
    }
}

fn interrupted() -> StorageError {
    io::Error::other("the B+ tree is in the middle of a log entry or of a copy").into()
}

impl RowEngine {
    /// Returns whether writes should pause because the overlay is filling up. Each `true` is recorded as a pause taken.
    pub(in crate::storage) fn asks_for_pause(&self) -> bool {
        let Some(Writer(Some(batch))) = &self.writer else { return false };
        let count = |paused| (paused < batch.used_parts).then_some(paused + 1);
        !batch.thread.is_finished() && batch.paused_parts.fetch_update(Relaxed, Relaxed, count).is_ok()
    }

    /// Returns whether [`start_batch`](Self::start_batch) may be called.
    pub(super) fn can_start_batch(&self) -> bool {
        matches!(self.writer, Some(Writer(None)))
            && !self.entry_open
            && self.backlog.is_none()
            && self.overlay.removed().is_empty()
            && self.room_bytes() >= ROOM_MIN_BYTES
    }

    /// Returns how much the file can grow, on the disk and in the map.
    fn room_bytes(&self) -> u64 {
        self.files.growth_bytes().min(disk::free_bytes(&self.directory).unwrap_or(u64::MAX))
    }

    /// Freezes the overlay and starts a thread to write it. Writes synchronously if the thread cannot be spawned.
    /// The thread also frees the `written` rows of the previous batch, which would keep the store locked for long.
    pub(super) fn start_batch(&mut self, written: Option<Arc<Layer>>) -> StorageResult<()> {
        self.complete_batch();
        let (frozen, files) = (self.overlay.freeze(), Arc::clone(&self.files));
        let spawned = thread::Builder::new().name("kvorum-btree".to_owned()).spawn(move || {
            drop(written);
            files.write(frozen.rows(), &[])
        });
        let Ok(thread) = spawned else {
            self.overlay.thaw();
            return self.flush_overlay();
        };
        let index = self.committed;
        let scale = if self.flush.scales { scale(process_memory_bytes(), self.room_bytes(), count()) } else { 1 };
        let writer = self.writer.as_mut().expect("only an engine with a writer starts batches");
        writer.0 = Some(Batch { thread, index, paused_parts: (ROOM_PARTS / 2).into(), used_parts: 0, scale });
        Ok(())
    }

    /// Makes progress towards writing all entries up to `index` to the files, without waiting for a batch in flight.
    /// Once they are written, returns the job that makes them durable. Until then it returns `None` and must be called
    /// again; further entries may be applied in between.
    ///
    /// # Errors
    /// If the files cannot be written, or a log entry or a copy is in progress.
    pub(crate) fn sync_up_to(&mut self, index: u64) -> StorageResult<Option<SyncJob>> {
        if self.entry_open {
            return Err(interrupted());
        }
        let index = index.min(self.committed);
        if self.flushed < index && matches!(self.writer, Some(Writer(Some(_)))) && !self.has_ended_batch() {
            return Ok(None);
        }
        let had_room = self.flushed >= index || self.finish_batch()?;
        if self.flushed < index {
            if Self::must_rebuild(&self.directory)? {
                return Err(interrupted());
            }
            if had_room && self.can_start_batch() {
                return self.start_batch(None).map(|()| None);
            }
            self.flush_overlay()?;
        }
        Ok(Some(self.users.during(self.files.sync_job())))
    }

    pub(super) fn has_running_batch(&self) -> bool {
        matches!(&self.writer, Some(Writer(Some(batch))) if !batch.thread.is_finished())
    }

    /// Returns whether a batch has ended but has not been collected by [`finish_batch`](Self::finish_batch).
    pub(super) fn has_ended_batch(&self) -> bool {
        matches!(&self.writer, Some(Writer(Some(batch))) if batch.thread.is_finished())
    }

    /// Waits for the batch in flight, if any. Returns false if it failed on a full disk. That is not an error, because
    /// the disk may have room by now; the next write will tell. Must not be called under a savepoint.
    pub(super) fn finish_batch(&mut self) -> StorageResult<bool> {
        let Some(batch) = self.writer.as_mut().and_then(|writer| writer.0.take()) else { return Ok(true) };
        let panicked = |_| Err(io::Error::other("the thread that writes the B+ tree panicked").into());
        if let Err(error) = batch.thread.join().unwrap_or_else(panicked) {
            self.overlay.thaw();
            return if error.is_storage_full() { Ok(false) } else { Err(error) };
        }
        self.overlay.forget_frozen();
        self.file_bytes.take();
        self.flushed = batch.index;
        Ok(true)
    }
}

//! The row engines, which store values as rows (key-value pairs) in RocksDB (`lsm`) or LMDB (`btree`).
//!
//! [`RowEngine`] implements every operation once, on top of the trait `store::OrderedStore`, which `lsm` and `btree`
//! implement. Comments call that store *the files*. [`mod@format`] documents the rows.
//!
//! # Row design
//! - The element rows of a collection are keyed by its *version*, a unique number, instead of its key. Deleting a huge
//!   hash thus removes one row and marks the version as garbage, renaming touches no element, and long keys are not
//!   repeated. The version counter is stored with the applied index, so no version is reused.
//! - The row of a key contains a *physical* database number. FLUSHDB assigns a new number and SWAPDB exchanges two,
//!   both in constant time.
//! - The LSM tree orders keys by slot and hash. This makes slot operations cheap, and SCAN stateless: a cursor is a
//!   position, so a key that exists throughout is returned exactly once. The B+ tree orders keys bytewise, for range
//!   commands, and keeps a separate slot index.
//! - Each physical database has an expiry index ordered by time, so the cost of a sweep is proportional to the keys
//!   that it removes. The index is discarded with its database.
//! - A list, and the order of a sorted set, is a `counted_btree` whose nodes are rows under the version. Access by
//!   index or rank takes a few lookups, and a queue never iterates over its own tombstones.
//!
//! # Writing
//! Writes go to an in-memory `overlay` first. [`commit`](super::Engine::commit) marks the end of a log entry. If the overlay is large
//! by then, it is written as one atomic batch, together with the counters and the applied index. Except during a load
//! or copy, the files therefore hold the state at the end of an entry, and that entry's index. A failed write leaves
//! the overlay unchanged, and the next commit retries it. The B+ tree usually writes its batches in the background
//! (`writer`).
//!
//! # Garbage
//! The rows of deleted collections and databases are removed in bounded steps: a few with each commit, and more by
//! [`RowEngine::sweep`], which the shard's ticker calls. Commands never read these rows, so replicas may differ in how
//! many they have removed.
//!
//! # Crashes
//! After a crash of the process or the machine, the files hold a prefix of the history. The raft log has the entries
//! after [`applied`](crate::storage::Engine::applied). The log is synced before rows become durable ([`LogSync`]), so
//! the files never include an entry that the log has lost.
//!
//! # Limits
//! - Keys longer than 400 bytes that share their first 400 bytes are ordered by their digest in the files. Range
//!   commands sort such a group in memory.
//! - Each field of a hash is a row, however small the hash is.
//! - Access times are not tracked: `OBJECT IDLETIME` is 0.

mod btree;
mod cleaning;
mod counted_btree;
mod damage;
mod databases;
mod dead_ranges;
mod dead_rows;
mod directory_scan;
mod engine;
mod extensions;
mod field_expiry;
mod field_times;
mod fields;
mod fork;
mod format;
mod front;
mod frozen;
mod hash_view;
mod heads;
mod idle;
mod image;
mod interrupt;
mod keys;
mod known;
mod layer;
mod list_view;
mod lists;
mod lmdb;
mod loans;
mod long_rows;
mod lsm;
mod markers;
mod options;
mod overlay;
mod pinned;
mod prefetch;
mod reclaim;
mod renewal;
mod rewrite;
mod savepoint;
mod set_view;
mod sets;
mod shrink;
mod slot_counts;
mod slots;
mod store;
mod stream;
mod streams;
mod strings;
mod sweep;
mod verify;
mod walks;
mod writer;
mod zset_view;
mod zsets;

#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

pub(crate) use cleaning::ValueCleaner;
pub(crate) use directory_scan::DirectoryScan;
pub(crate) use format::Position;
pub(super) use format::{POSITION_COUNT, position_of};
pub(crate) use hash_view::RowHash;
pub(crate) use heads::limit_decoded_heads;
pub(super) use image::RowImage;
#[cfg(test)]
pub(crate) use interrupt::bytes_read;
pub(crate) use interrupt::{Stop, interruptible, is_interrupted, reserve, within_memory};
pub(crate) use list_view::RowList;
pub(crate) use lsm::limit_key_directories;
pub(crate) use options::LogSync;
pub use options::RowOptions;
pub(crate) use options::set_process_memory;
pub(crate) use prefetch::{RowRead, ValuePart};
pub(crate) use set_view::RowSet;
pub(crate) use store::FrozenRows;
pub(crate) use store::{Cleaning, Demand, Fill};
pub(super) use strings::PagedString;
pub(crate) use verify::FileCheck;
pub(crate) use zset_view::RowZset;

use btree::BTreeStore;
use databases::Databases;
use field_times::FirstTimes;
use format::{Garbage, KeyOrder, RowRange, STATE_ROW, StateRow};
use front::Front;
use heads::Heads;
use loans::{Borrowed, Lender};
use lsm::LsmStore;
use overlay::{Merged, Overlay};
use prefetch::Readable;
use renewal::RemovedElements;
use savepoint::Savepoint;
use store::{OrderedStore, Rows};
use writer::Writer;

use super::{EncodingSettings, StorageError, StorageResult};
use crate::limits::{ENTRIES_UNDER_WAY_MAX, UNWRITTEN_ROWS_MAX_BYTES};

/// The overlay is written to the files when it reaches `rows` or `bytes`.
#[derive(Clone, Copy)]
struct FlushLimits {
    rows: usize,
    bytes: usize,
    /// How much the overlay may grow while the disk is full.
    backlog_bytes: usize,
    /// Whether the batches of a `writer` grow with the machine.
    scales: bool,
}

/// Tracks the rows that accumulate in the overlay while the disk is full.
#[derive(Clone, Copy)]
struct Backlog {
    /// The committed index when a write first failed for lack of space.
    since: u64,
    /// The overlay's size once the entries that may have been in flight at `since` are applied. `backlog_bytes` limits
    /// only the growth beyond this size.
    bytes: usize,
}

impl FlushLimits {
    fn with(self, options: &RowOptions) -> Self {
        options.overlay_rows.map_or(self, |rows| Self { rows, scales: false, ..self })
    }
}

/// A memtable does not need large batches. A few hundred rows amortise the fixed cost of a write.
const LSM_FLUSH: FlushLimits =
    FlushLimits { rows: 256, bytes: 1 << 20, backlog_bytes: UNWRITTEN_ROWS_MAX_BYTES, scales: false };
/// An LMDB commit rewrites the path to every page that it touches, so it should cover many rows.
const BTREE_FLUSH: FlushLimits =
    FlushLimits { rows: 4096, bytes: 4 << 20, backlog_bytes: UNWRITTEN_ROWS_MAX_BYTES, scales: true };
/// Polling interval of a writer that waits for background flushes, compactions or commits.
pub(crate) const BEHIND_POLL: Duration = Duration::from_millis(2);
/// Approximate number of rows of deleted data that each commit sweeps.
const SWEEP_ROWS_PER_COMMIT: usize = 128;

pub struct RowEngine {
    /// Declared first, so that its pins are dropped before `files`.
    lender: Lender,
    /// Only for a B+ tree. Declared before `files`, so that its thread ends first.
    writer: Option<Writer>,
    shrinker: Option<shrink::Shrinker>,
    /// Declared before `files`, so that background reads end first.
    readable: Readable,
    /// Shared with background threads and forks, none of which keeps the files open for long after the engine is gone.
    files: Arc<dyn OrderedStore>,
    /// In a fork, the collections that are readable through `files`.
    borrowed: Borrowed,
    /// Whether a walk of the keys is followed by reads of their values, as in a save or a digest.
    reads_all_values: bool,
    savepoint: Option<Savepoint>,
    directory: PathBuf,
    order: KeyOrder,
    flush: FlushLimits,
    overlay: Overlay,
    heads: Heads,
    backlog: Option<Backlog>,
    databases: Databases,
    next_version: u64,
    /// The index and term of the last entry in the files when they were opened, or replaced by `end_copy`.
    opened_at: u64,
    opened_term: u64,
    /// The term of the last committed entry, or 0 if unknown.
    term: u64,
    /// The index of the last committed entry.
    committed: u64,
    /// The index of the last entry that was written to the files.
    flushed: u64,
    activity: idle::Activity,
    /// Whether a log entry has written anything since the last commit.
    entry_open: bool,
    /// Where the sweep starts to look for garbage rows, each of which names deleted data that still has rows.
    garbage: Front,
    removed: RemovedElements,
    first_times: FirstTimes,
    /// The cached size of the files. Cleared whenever they are written.
    file_bytes: OnceLock<u64>,
    encoding: EncodingSettings,
    /// Declared last, so that it outlives `files`.
    users: reclaim::Users,
}

impl RowEngine {
    /// Opens or creates an LSM engine in a directory. Fails if [`must_rebuild`](Self::must_rebuild) is true.
    pub fn open_lsm(path: &Path) -> StorageResult<Self> {
        Self::open_lsm_with(path, &RowOptions::default())
    }

    pub fn open_lsm_with(path: &Path, options: &RowOptions) -> StorageResult<Self> {
        markers::check_trusted(path)?;
        let files = Box::new(LsmStore::open(path, options)?);
        Self::open(files, path, KeyOrder::Slot, LSM_FLUSH.with(options))
    }

    /// Opens or creates a B+ tree engine in a directory. Fails if [`must_rebuild`](Self::must_rebuild) is true.
    pub fn open_btree(path: &Path) -> StorageResult<Self> {
        Self::open_btree_with(path, &RowOptions::default())
    }

    pub fn open_btree_with(path: &Path, options: &RowOptions) -> StorageResult<Self> {
        markers::check_trusted(path)?;
        let files = Box::new(BTreeStore::open(path, options)?);
        let engine = Self::open(files, path, KeyOrder::Bytes, BTREE_FLUSH.with(options))?;
        Ok(Self { writer: Some(Writer::new()), ..engine })
    }

    /// Returns whether an interrupted load or copy left a directory's files incomplete, so that it cannot be opened.
    pub(crate) fn must_rebuild(path: &Path) -> StorageResult<bool> {
        Ok(markers::must_rebuild(path)?)
    }

    /// Deletes the directory if [`must_rebuild`](Self::must_rebuild) is true. Another replica must have the data.
    pub(crate) fn discard_untrusted(path: &Path) -> StorageResult<()> {
        if Self::must_rebuild(path)? {
            std::fs::remove_dir_all(path)?;
        }
        Ok(())
    }

    fn open(files: Box<dyn OrderedStore>, path: &Path, order: KeyOrder, flush: FlushLimits) -> StorageResult<Self> {
        let state = read_state(&*files)?;
        Ok(Self::with_state(files, path, (order, flush), state))
    }

    fn with_state(
        files: Box<dyn OrderedStore>,
        path: &Path,
        (order, flush): (KeyOrder, FlushLimits),
        (state, databases): (StateRow, Databases),
    ) -> Self {
        let files = Arc::from(files);
        Self {
            lender: Lender::default(),
            writer: None,
            shrinker: None,
            readable: Readable::new(&files),
            files,
            borrowed: Borrowed::default(),
            reads_all_values: false,
            savepoint: None,
            directory: path.to_owned(),
            order,
            flush,
            overlay: Overlay::default(),
            heads: Heads::default(),
            backlog: None,
            databases,
            next_version: state.next_version,
            opened_at: state.applied,
            opened_term: state.term,
            term: state.term,
            committed: state.applied,
            flushed: state.applied,
            activity: idle::Activity::default(),
            entry_open: false,
            garbage: Front::default(),
            removed: RemovedElements::default(),
            first_times: FirstTimes::default(),
            file_bytes: OnceLock::new(),
            encoding: EncodingSettings::default(),
            users: reclaim::Users::default(),
        }
    }

    /// Returns a snapshot of all rows as of the last commit, for another replica. Must be called between log entries.
    pub(crate) fn freeze(&mut self) -> StorageResult<Box<dyn FrozenRows>> {
        self.flush_overlay()?;
        Ok(self.users.reading(self.files.freeze()?))
    }

    /// Returns a read-only engine with the state as of the last commit. Must be called between log entries.
    pub(crate) fn pin(&mut self) -> StorageResult<Self> {
        self.flush_overlay()?;
        let mut pinned = Self::open(self.files.pin()?, &self.directory, self.order, self.flush)?;
        pinned.databases.hide(self.databases.hidden());
        pinned.users = self.users.clone();
        pinned.reads_all_values = true;
        pinned.encoding = self.encoding.clone();
        Ok(pinned)
    }

    /// Deletes all rows, to replace them with another replica's frozen rows. The files are marked as incomplete until
    /// [`end_copy`](Self::end_copy) succeeds.
    pub(crate) fn begin_copy(&mut self) -> StorageResult<()> {
        markers::begin_loading(&self.directory)?;
        // The rows of the batch in flight are about to be replaced, so its result does not matter.
        drop(self.finish_batch());
        self.lender = Lender::default();
        self.overlay = Overlay::default();
        // These caches are keyed by version, and the other replica's collections may use the same versions.
        (self.removed, self.first_times, self.heads) = Default::default();
        // This range covers all rows, because every row key starts with a letter.
        self.files.write(&Rows::new(), &[RowRange { start: vec![0], end: vec![0xff; 4] }])?;
        // Compact the deleted range now, while it is empty. A later compaction would rewrite the copy, and could flush
        // rows before the log is synced.
        self.files.compaction_job(false)()
    }

    /// Writes a chunk of another replica's frozen rows.
    pub fn copy(&mut self, chunk: &[u8]) -> StorageResult<()> {
        self.lender = Lender::default();
        self.wait_while_behind();
        self.files.write(&frozen::rows_of(chunk)?, &[])
    }

    /// Finishes [`begin_copy`](Self::begin_copy), reloads the counters, and makes the files durable. Slow.
    pub(crate) fn end_copy(&mut self) -> StorageResult<()> {
        let (state, mut databases) = read_state(&*self.files)?;
        databases.hide(self.databases.hidden());
        self.databases = databases;
        self.file_bytes.take();
        self.next_version = state.next_version;
        (self.opened_at, self.committed, self.flushed) = (state.applied, state.applied, state.applied);
        (self.opened_term, self.term) = (state.term, state.term);
        self.entry_open = false;
        self.garbage = Front::default();
        self.files.sync_job()()?;
        markers::end_loading(&self.directory)?;
        Ok(())
    }

    /// Returns the term of the last entry in the files when they were opened or copied, or 0 if unknown.
    pub(crate) fn applied_term(&self) -> u64 {
        self.opened_term
    }

    /// Sets the term of the entries committed from now on.
    pub(crate) fn set_term(&mut self, term: u64) {
        self.term = term;
    }

    /// Returns whether [`sweep`](Self::sweep) may have rows to remove.
    pub fn has_garbage(&self) -> bool {
        self.garbage.may_have_any(format::GARBAGE_END)
    }

    /// Completes a finished batch, and writes the overlay if it is large. Used to retry after a full disk.
    pub(crate) fn retry(&mut self) -> StorageResult<()> {
        // An entry that is still open here was aborted by a panic, and must never be written.
        if self.entry_open { Ok(()) } else { self.flush_if_large() }
    }

    fn reads(&self) -> Merged<'_> {
        Merged::new(&self.overlay, &*self.files)
    }

    /// Returns whether the next entry should wait for flushes or compactions. Call it only from the task that writes.
    pub(in crate::storage) fn is_behind(&self) -> bool {
        self.files.is_behind()
    }

    /// Blocks until `is_behind` is false. Only for copies, which lock readers out anyway.
    fn wait_while_behind(&self) {
        while self.is_behind() {
            std::thread::sleep(BEHIND_POLL);
        }
    }

    fn flush_if_large(&mut self) -> StorageResult<()> {
        match self.write_if_large() {
            Err(error) if error.is_storage_full() => Err(self.bound_backlog(error)),
            result => result,
        }
    }

    pub(super) fn is_overlay_large(&self) -> bool {
        self.overlay.len() >= self.flush.rows || self.overlay.bytes() >= self.flush.bytes
    }

    fn write_if_large(&mut self) -> StorageResult<()> {
        if let Some(writer) = &mut self.writer
            && writer.can_buffer_more(self.overlay.len(), self.overlay.new_bytes(), self.flush)
        {
            return Ok(());
        }
        let written = self.overlay.share_frozen();
        let had_room = self.finish_batch()?;
        if !self.is_overlay_large() {
            return Ok(());
        }
        if had_room && self.can_start_batch() { self.start_batch(written) } else { self.flush_overlay() }
    }

    /// Handles a full-disk error. Returns it unchanged, as a transient error, until the overlay has grown by more than
    /// `backlog_bytes`; then returns a permanent error. The leader rejects writes only after the first error, so growth
    /// from entries that were already in flight does not count.
    fn bound_backlog(&mut self, error: StorageError) -> StorageError {
        let bytes = self.overlay.bytes();
        let backlog = self.backlog.get_or_insert(Backlog { since: self.committed, bytes });
        if self.committed <= backlog.since + ENTRIES_UNDER_WAY_MAX {
            backlog.bytes = bytes;
        }
        if bytes.saturating_sub(backlog.bytes) <= self.flush.backlog_bytes {
            return error;
        }
        std::io::Error::other(format!("{error}; {bytes} bytes of rows are buffered in memory")).into()
    }

    /// Adds the counters and the applied index to the overlay, which is about to be written.
    fn complete_batch(&mut self) {
        self.encode_heads();
        self.databases.write(&mut self.overlay);
        // Clearing the dirty flags before the write is safe: the overlay keeps the rows until they are in the files.
        self.databases.written();
        self.overlay.put(STATE_ROW.to_vec(), self.state().encode());
        self.lender.before_write(&*self.files);
    }

    fn state(&self) -> StateRow {
        let next_physical = self.databases.next_physical();
        StateRow { applied: self.committed, next_version: self.next_version, next_physical, term: self.term }
    }

    /// Writes the overlay, the counters and the applied index to the files, and waits for the write.
    fn flush_overlay(&mut self) -> StorageResult<()> {
        self.finish_batch()?;
        self.complete_batch();
        self.overlay.flush(&*self.files)?;
        self.backlog = None;
        self.file_bytes.take();
        self.flushed = self.committed;
        Ok(())
    }

    fn note_garbage(&mut self, garbage: Garbage, value: Vec<u8>) {
        let row = garbage.row();
        if let Some(savepoint) = &mut self.savepoint {
            savepoint.note_garbage(&row);
        }
        self.garbage.added(&row, &value);
        self.overlay.put(row, value);
    }

    fn forget_garbage(&mut self, garbage: &Garbage) {
        let row = garbage.row();
        self.garbage.removed(&row);
        self.overlay.remove(row);
    }
}

fn read_state(files: &dyn OrderedStore) -> StorageResult<(StateRow, Databases)> {
    let overlay = Overlay::default();
    let reads = Merged::new(&overlay, files);
    let state = reads.get_with(STATE_ROW, StateRow::decode)?;
    let state = state.unwrap_or(StateRow { applied: 0, next_version: 1, next_physical: 1, term: 0 });
    let databases = Databases::load(&reads, state.next_physical)?;
    Ok((state, databases))
}

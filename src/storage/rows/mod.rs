//! Values as rows over an ordered key-value store: the LSM engine (RocksDB) and the B+ tree engine
//! (LMDB).
//!
//! [`RowEngine`] implements every operation once over `store::OrderedStore`, which `lsm` and `btree`
//! implement. [`format`] draws the rows.
//!
//! # Why the rows are what they are
//! - A collection's elements carry its *version*, not its key: deleting a huge hash removes one row
//!   and notes the version as garbage, renaming would not touch elements, and long keys are not repeated.
//!   Versions are drawn from a counter that is stored with the applied index, so none is used twice.
//! - Rows of keys carry a *physical* database number: emptying a database gives it a new number and
//!   exchanging two databases exchanges theirs, both in constant time.
//! - In the LSM tree keys are ordered by slot and hash, which makes work on slots cheap and gives SCAN
//!   cursors that are positions: no state between steps, and a key that stays is met once whatever
//!   else changes. The B+ tree orders keys by their bytes, for range commands, and has a slot index beside.
//! - An expiry index per physical database is ordered by time, so that a sweep costs what it removes, and
//!   it dies with its database.
//! - Lists, and the order of sorted sets, are each a `counted_btree`, whose nodes are rows under the version: an index or a
//!   rank is a few lookups away, and a queue never iterates over the rows that it removed.
//!
//! # Writing
//! Rows go to an `overlay` first. [`Engine::commit`] marks the end of a log
//! entry; when the overlay has become large it is written together with the counters and the applied index
//! as one atomic batch. So the files always hold the state as of the end of an entry, and say of which.
//! An error of the files leaves the overlay as it was, and the next commit tries again. The B+ tree's batches are written
//! in the background (`writer`).
//!
//! # Garbage
//! Rows of dead collections and databases are removed a bounded number at a time: a few with each
//! commit, more with [`RowEngine::sweep`], which a shard's ticker calls. They are never read, so replicas
//! may be at different points of it.
//!
//! # Crashes
//! After any crash, of the process or of the machine, RocksDB's files and LMDB's are a prefix of the history.
//! What they lack the raft log has, from [`applied`](crate::storage::Engine::applied) on. The log is made durable before the
//! rows are ([`LogSync`]), so the files never hold an entry that it has lost.
//!
//! # Limits
//! - Keys that share their first 400 bytes and are longer are ordered by their digest in the files. The
//!   range commands sort such a group in memory.
//! - A hash's fields are rows of their own even when there are few.
//! - The engine keeps no access times: `OBJECT IDLETIME` is 0.

mod btree;
mod counted_btree;
mod damage;
mod databases;
mod dead_ranges;
mod dead_rows;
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
#[allow(unsafe_code, reason = "a snapshot and the database it borrows, in one struct; see the module")]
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

pub use format::Position;
pub(super) use format::{POSITION_COUNT, position_of};
pub use hash_view::RowHash;
pub use heads::limit_decoded_heads;
pub(super) use image::RowImage;
#[cfg(test)]
pub(crate) use interrupt::bytes_read;
pub(crate) use interrupt::{Stop, interruptible, is_interrupted};
pub use list_view::RowList;
pub(crate) use options::set_process_memory;
pub use options::{LogSync, RowOptions};
pub use prefetch::{RowRead, ValuePart};
pub use set_view::RowSet;
pub use store::FrozenRows;
pub(crate) use store::{Demand, Fill};
pub(super) use strings::PagedString;
pub use verify::{FileCheck, Verified};
pub use zset_view::RowZset;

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

use super::{EncodingSettings, Engine, StorageError, StorageResult};
use crate::level::Level;
use crate::limits::{ENTRIES_UNDER_WAY_MAX, UNWRITTEN_ROWS_MAX_BYTES};

/// When the overlay is written to the files.
#[derive(Clone, Copy)]
struct FlushLimits {
    rows: usize,
    bytes: usize,
    /// By how much it may grow while they cannot.
    backlog_bytes: usize,
}

/// Rows that wait in memory, because the files cannot grow.
#[derive(Clone, Copy)]
struct Backlog {
    /// The last entry that was committed when there was no room for the first time.
    since: u64,
    /// Pending bytes after the last entry that was in flight at that time.
    bytes: usize,
}

impl FlushLimits {
    fn with(self, options: &RowOptions) -> Self {
        Self { rows: options.overlay_rows.unwrap_or(self.rows), ..self }
    }
}

/// A memtable takes single rows as gladly as many; a few hundred save the batch's fixed cost.
const LSM_FLUSH: FlushLimits = FlushLimits { rows: 256, bytes: 1 << 20, backlog_bytes: UNWRITTEN_ROWS_MAX_BYTES };
/// An LMDB commit rewrites the path to every page it touches, so it should touch many rows.
const BTREE_FLUSH: FlushLimits = FlushLimits { rows: 4096, bytes: 4 << 20, backlog_bytes: UNWRITTEN_ROWS_MAX_BYTES };
/// How often a writer that waits for the background work of the files looks at it.
pub(crate) const BEHIND_POLL: Duration = Duration::from_millis(2);
/// Garbage rows that each commit also removes.
const SWEEP_ROWS_PER_COMMIT: usize = 128;

/// A storage engine over an ordered key-value store.
pub struct RowEngine {
    /// First, so that its pins go before `files`.
    lender: Lender,
    /// Only in a B+ tree. Before `files`, so that its thread ends first.
    writer: Option<Writer>,
    shrinker: Option<shrink::Shrinker>,
    /// Before `files`, so that reads in the background end first.
    readable: Readable,
    /// Nobody outside of the engine has a strong reference, except during a batch or a read of a fork.
    files: Arc<dyn OrderedStore>,
    /// In a fork, the collections that `files` shows.
    borrowed: Borrowed,
    savepoint: Option<Savepoint>,
    directory: PathBuf,
    order: KeyOrder,
    flush: FlushLimits,
    overlay: Overlay,
    heads: Heads,
    backlog: Option<Backlog>,
    databases: Databases,
    next_version: u64,
    /// The applied index the files had when they were opened, and the term of that entry.
    opened_at: u64,
    opened_term: u64,
    /// The term of the last entry committed; 0 when it is not known.
    term: u64,
    /// The last index committed.
    committed: u64,
    /// The committed index that the files have.
    flushed: u64,
    activity: idle::Activity,
    /// Whether something was written since the last commit.
    entry_open: bool,
    /// Whether a snapshot is being loaded, so that the files need not be at the end of an entry.
    loading: bool,
    /// The rows of what is to be swept.
    garbage: Front,
    /// The feature level whose rows may be written.
    pub(super) level: Level,
    removed: RemovedElements,
    first_times: FirstTimes,
    /// About how many bytes the files hold, if that was measured since they were written.
    file_bytes: OnceLock<u64>,
    encoding: EncodingSettings,
    /// Last, so that it outlives `files`.
    users: reclaim::Users,
}

impl RowEngine {
    /// Opens or creates an LSM engine in a directory.
    ///
    /// # Errors
    /// When RocksDB cannot open the files, or the load of a snapshot into them was interrupted.
    pub fn open_lsm(path: &Path) -> StorageResult<Self> {
        Self::open_lsm_with(path, &RowOptions::default())
    }

    /// [`open_lsm`](Self::open_lsm) with budgets.
    pub fn open_lsm_with(path: &Path, options: &RowOptions) -> StorageResult<Self> {
        markers::check_trusted(path)?;
        let files = Box::new(LsmStore::open(path, options)?);
        Self::open(files, path, KeyOrder::Slot, LSM_FLUSH.with(options))
    }

    /// Opens or creates a B+ tree engine in a directory.
    ///
    /// # Errors
    /// When LMDB cannot open the file, or [`must_rebuild`](Self::must_rebuild) holds.
    pub fn open_btree(path: &Path) -> StorageResult<Self> {
        Self::open_btree_with(path, &RowOptions::default())
    }

    /// [`open_btree`](Self::open_btree) with budgets.
    pub fn open_btree_with(path: &Path, options: &RowOptions) -> StorageResult<Self> {
        markers::check_trusted(path)?;
        let files = Box::new(BTreeStore::open(path, options)?);
        let engine = Self::open(files, path, KeyOrder::Bytes, BTREE_FLUSH.with(options))?;
        Ok(Self { writer: Some(Writer::new()), ..engine })
    }

    /// Whether the files in a directory cannot be trusted, because [`begin_load`](Self::begin_load) had no
    /// [`end_load`](Self::end_load). Opening refuses such a directory.
    ///
    /// # Errors
    /// When the marker cannot be read.
    pub fn must_rebuild(path: &Path) -> StorageResult<bool> {
        Ok(markers::must_rebuild(path)?)
    }

    /// Throws away files that cannot be trusted, see [`must_rebuild`](Self::must_rebuild): another replica has the
    /// data.
    ///
    /// # Errors
    /// When they cannot be removed.
    pub fn discard_untrusted(path: &Path) -> StorageResult<()> {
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
            loading: false,
            garbage: Front::default(),
            level: Level::FIRST,
            removed: RemovedElements::default(),
            first_times: FirstTimes::default(),
            file_bytes: OnceLock::new(),
            encoding: EncodingSettings::default(),
            users: reclaim::Users::default(),
        }
    }

    /// Begins to load a snapshot into this engine, which must be empty: from now on rows may
    /// reach the files in the middle of an entry, so that loading takes little memory.
    /// Until [`end_load`](Self::end_load) has succeeded the files count as unusable.
    ///
    /// # Errors
    /// When the marker cannot be written.
    pub fn begin_load(&mut self) -> StorageResult<()> {
        markers::begin_loading(&self.directory)?;
        self.loading = true;
        Ok(())
    }

    /// Ends the load of a snapshot whose last entry is `index`, and makes it durable. Slow.
    ///
    /// # Errors
    /// When the files cannot be written; the load stays unfinished.
    pub fn end_load(&mut self, index: u64) -> StorageResult<()> {
        self.commit(index)?;
        if let Some(job) = self.prepare_sync()? {
            job()?;
        }
        markers::end_loading(&self.directory)?;
        self.loading = false;
        Ok(())
    }

    /// Freezes all rows as of the last commit, to be copied to another replica. Must be called between entries.
    ///
    /// # Errors
    /// When the files cannot be written or read.
    pub fn freeze(&mut self) -> StorageResult<Box<dyn FrozenRows>> {
        self.write_out()?;
        Ok(self.users.reading(self.files.freeze()?))
    }

    /// An engine that shows everything as of the last commit and cannot be changed. Must be called between entries.
    ///
    /// # Errors
    /// When the files cannot be written or read.
    pub fn pin(&mut self) -> StorageResult<Self> {
        self.write_out()?;
        let mut pinned = Self::open(self.files.pin()?, &self.directory, self.order, self.flush)?;
        pinned.databases.hide(self.databases.hidden());
        pinned.users = self.users.clone();
        pinned.encoding = self.encoding.clone();
        Ok(pinned)
    }

    /// Begins to replace everything by what another replica has frozen. Until [`end_copy`](Self::end_copy) has
    /// succeeded the files count as unusable.
    ///
    /// # Errors
    /// When the files cannot be written.
    pub fn begin_copy(&mut self) -> StorageResult<()> {
        markers::begin_loading(&self.directory)?;
        // Its rows are replaced, whether or not they were written.
        drop(self.finish_batch());
        self.lender = Lender::default();
        self.overlay = Overlay::default();
        // The other's collections may have the same versions.
        (self.removed, self.first_times, self.heads) = Default::default();
        // Rows begin with a letter, and none is empty.
        self.files.write(&Rows::new(), &[RowRange { start: vec![0], end: vec![0xff; 4] }])?;
        // Only now is the removed range empty. A later compaction of it would rewrite the copy, and flush rows ahead of the log.
        self.files.compaction_job(false)()
    }

    /// Writes the rows of a chunk.
    ///
    /// # Errors
    /// When it is damaged, or the files cannot be written.
    pub fn copy(&mut self, chunk: &[u8]) -> StorageResult<()> {
        self.lender = Lender::default();
        self.wait_while_behind();
        self.files.write(&frozen::rows_of(chunk)?, &[])
    }

    /// Ends what [`begin_copy`](Self::begin_copy) began, and makes it durable. Slow.
    ///
    /// # Errors
    /// When the files cannot be written, or are not what an engine writes.
    pub fn end_copy(&mut self) -> StorageResult<()> {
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

    /// The term of the last entry that the files held when they were opened; 0 when it is not known.
    pub fn applied_term(&self) -> u64 {
        self.opened_term
    }

    /// Notes the term of the entries that are committed from now on.
    pub fn set_term(&mut self, term: u64) {
        self.term = term;
    }

    /// Whether there may be garbage for [`sweep`](Self::sweep).
    pub fn has_garbage(&self) -> bool {
        self.garbage.may_have_any(format::GARBAGE_END)
    }

    /// Tries again what a commit could not write, for lack of room on the disk.
    ///
    /// # Errors
    /// When there still is none.
    pub fn retry(&mut self) -> StorageResult<()> {
        // An entry that a panic has ended is never written.
        if self.entry_open { Ok(()) } else { self.flush_if_large() }
    }

    fn reads(&self) -> Merged<'_> {
        Merged::new(&self.overlay, &*self.files)
    }

    /// Must be called after each change of the rows by an operation.
    fn wrote(&mut self) -> StorageResult<()> {
        self.entry_open = true;
        if !self.loading {
            return Ok(());
        }
        self.wait_while_behind();
        self.flush_if_large()
    }

    /// Whether the next entry should wait for the background work of the files. Only for the writer.
    pub(in crate::storage) fn is_behind(&self) -> bool {
        self.files.is_behind()
    }

    /// Only for loads, during which nobody reads.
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
            && writer.lets_rows_gather(self.overlay.len(), self.overlay.new_bytes(), self.flush)
        {
            return Ok(());
        }
        let had_room = self.finish_batch()?;
        if !self.is_overlay_large() {
            return Ok(());
        }
        if had_room && self.can_start_batch() { self.start_batch() } else { self.write_out() }
    }

    /// The error of files that cannot grow: transient, unless rows kept arriving. The leader refuses writes as soon
    /// as it has seen the first; entries that were already in flight do not count, however large.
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
        // The overlay keeps these rows until they are in the files.
        self.databases.written();
        self.overlay.put(STATE_ROW.to_vec(), self.state().encode());
        self.lender.before_write(&*self.files);
        self.files.set_level(self.level);
    }

    fn state(&self) -> StateRow {
        let next_physical = self.databases.next_physical();
        StateRow { applied: self.committed, next_version: self.next_version, next_physical, term: self.term }
    }

    /// Writes all rows, the counters and the applied index, and waits for that.
    fn write_out(&mut self) -> StorageResult<()> {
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

/// The counters and databases that the files hold.
fn read_state(files: &dyn OrderedStore) -> StorageResult<(StateRow, Databases)> {
    let overlay = Overlay::default();
    let reads = Merged::new(&overlay, files);
    let state = reads.get_with(STATE_ROW, StateRow::decode)?;
    let state = state.unwrap_or(StateRow { applied: 0, next_version: 1, next_physical: 1, term: 0 });
    let databases = Databases::load(&reads, state.next_physical)?;
    Ok((state, databases))
}

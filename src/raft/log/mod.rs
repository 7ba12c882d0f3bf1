//! The write-ahead log. Each node has one, shared by all its raft groups, so that one write and one sync serve them
//! all.
//!
//! The log is a directory of numbered segments, in which the records of all groups are interleaved in write order.
//! `segment` and `record` describe the format.
//!
//! A group appends through its [`GroupLog`], which implements openraft's storage traits (`storage`) and has one owner
//! at a time (`owner`). Records are encoded into a shared `queue`, and `writer` writes them in batches, on the
//! appending task or on one of the log's `threads`. For each group, memory holds the raft state, the recent entries and
//! a sparse index of older ones (`group`). At startup, `recovery` and `scan` rebuild that state from the segments, and
//! `damage` determines what each group may have lost. See `docs/internals/log.md` for the design.
//!
//! # Invariants
//! - The log contains a prefix of the queued records: if a crash loses a record, it also loses all later ones.
//! - A vote is durable before [`GroupLog`] reports it as saved, whatever the fsync policy.
//! - After a sync has failed, no sync that began later counts as successful (`syncs`, `overlap`).
//! - Only the last segment can have a torn tail. An unreadable record in any other segment, or before the last known
//!   sync, is corruption. If a group may have lost data and the node has no peers, the log refuses to open.
//!   Otherwise each affected group recovers separately (`damage`).
//! - A segment is deleted or reused only when no group needs its entries. Each segment starts with the state of all
//!   groups, so no other records in older segments are needed.
//!
//! # Truncation after a crash
//! If only the process died, the operating system still has every write, in order. An invalid record followed by a
//! valid one is then corruption.
//!
//! If the operating system crashed too (its boot ID has changed), or the file system was remounted (`mount`), unsynced
//! pages may have reached the disk in any order. An invalid record after the last synced position is then the expected
//! end of the log.
//!
//! In neither case is anything truncated that the lock file records as synced (`recovery`), or that was written to a
//! segment before it was renamed.

mod archiving;
mod damage;
mod direct;
mod file;
mod flushes;
mod group;
mod mount;
mod overlap;
mod owner;
mod prefetch;
mod queue;
mod record;
mod recovery;
mod rounds;
mod scan;
mod segment;
mod space;
mod spares;
mod stall;
mod storage;
mod syncs;
#[cfg(test)]
mod tests;
mod threads;
mod writer;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::{Acquire, Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, fence};
use std::sync::{Arc, OnceLock};

use parking_lot::{Condvar, Mutex, MutexGuard, RwLock};

pub(crate) use archiving::ArchiveHold;
pub use damage::OnlyVoter;
pub(crate) use damage::Snapshots;
pub use file::{Access, LogFile, LogFiles, OsFiles, StallReason};
pub(crate) use owner::GroupView;
pub(crate) use rounds::Rounds;
pub use scan::{check_body, check_segment};
pub use storage::GroupLog;

use crate::disk::{LockedFile, Reserve};
use crate::limits::{
    LOG_CACHE_MAX_BYTES, LOG_SEGMENT_DEFAULT_BYTES, LOG_SEGMENT_MAX_BYTES, LOG_SEGMENT_MIN_BYTES, LOG_TASK_SYNC_MAX_US,
};
use crate::runtime::Relief;
use crate::types::{ShardId, is_damage};
use group::GroupState;
use queue::Batch;
use record::{BootId, NODE_GROUP};
use segment::Header;
use writer::{Caller, Progress, Writer};

/// How many times a task rechecks the queue after emptying it, before it leaves the rest to the writer thread. This
/// keeps one task from writing for all others indefinitely.
const COMBINE_ROUNDS_MAX: usize = 8;
/// The maximum number of batches that a task writes before it releases the writer.
const COMBINE_TAKES_MAX: usize = 64;

/// When an append counts as complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum FsyncPolicy {
    /// `appendfsync always`: when it is on disk.
    Always = 0,
    /// `appendfsync everysec`: when the operating system has it; synced once a second.
    EverySec = 1,
    /// `appendfsync no`: when the operating system has it; the operating system decides when to sync.
    No = 2,
    /// `appendonly no`: immediately. Entries stay in memory until they are purged, and are lost when the process exits.
    /// Votes and the purges after a snapshot are still written. Switching to another policy writes the entries that are
    /// in memory.
    Memory = 3,
}

impl FsyncPolicy {
    fn from_code(code: u8) -> Self {
        match code {
            1 => FsyncPolicy::EverySec,
            2 => FsyncPolicy::No,
            3 => FsyncPolicy::Memory,
            _ => FsyncPolicy::Always,
        }
    }
}

#[derive(Clone)]
pub struct LogOptions {
    /// The size at which a new segment is started. Clamped to the range in `limits`.
    pub segment_bytes: u64,
    /// The numeric value of a [`FsyncPolicy`]. May be changed at any time. Unknown values mean `Always`.
    pub policy: Arc<AtomicU8>,
    /// The size of each group's cache of recent entries.
    pub cache_bytes: usize,
    /// The file system. Tests substitute one that injects faults.
    pub files: Arc<dyn LogFiles>,
    /// Under `always`, the appending task syncs by itself while the average sync takes at most this long. Use 0 in a
    /// cluster: a task that blocks on the disk cannot send the entry to followers, which should sync it in parallel.
    pub task_sync_max_us: u64,
    /// Whether the log has its own threads for blocking work. Without them, callers do all the work and
    /// [`FsyncPolicy::EverySec`] does no periodic sync. Simulations disable them to stay deterministic.
    pub has_threads: bool,
    /// Assume that the machine has crashed since the log was last open, even if the boot ID is unchanged.
    pub machine_went_down: bool,
    /// A group whose entries are always synced before they count as written, unless the policy is
    /// [`FsyncPolicy::Memory`]. Meant for a critical group with few writes.
    pub always_synced: Option<ShardId>,
    /// Open the log even if groups may have lost data. Set if the node has peers, and by `kvorum repair`.
    pub has_copies: bool,
    /// Looks up each group's snapshot. Called only if part of the log is unreadable or its start is missing.
    pub snapshots: Snapshots,
    /// The maximum size of the node's [`Reserve`] before it grows with the LSM files, or 0 for no reserve.
    pub reserve_bytes: u64,
}

impl LogOptions {
    pub fn new(policy: FsyncPolicy) -> Self {
        Self {
            segment_bytes: LOG_SEGMENT_DEFAULT_BYTES,
            policy: Arc::new(AtomicU8::new(policy as u8)),
            cache_bytes: LOG_CACHE_MAX_BYTES,
            files: Arc::new(OsFiles),
            task_sync_max_us: LOG_TASK_SYNC_MAX_US,
            has_threads: true,
            machine_went_down: false,
            always_synced: None,
            has_copies: false,
            snapshots: Arc::new(|_| None),
            reserve_bytes: 0,
        }
    }

    fn policy(&self) -> FsyncPolicy {
        FsyncPolicy::from_code(self.policy.load(Relaxed))
    }
}

#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    /// A segment has an invalid record that cannot be the log's torn tail.
    #[error("log segment {segment} is corrupt at offset {offset}: {reason}")]
    Corrupt {
        segment: PathBuf,
        /// The byte offset of the invalid record.
        offset: u64,
        reason: String,
    },
    #[error("log segment {segment} has an unsupported format; it was written by a newer version of kvorum")]
    TooNew { segment: PathBuf },
    #[error("log segment {segment} is missing")]
    MissingSegment { segment: PathBuf },
    #[error("the log in {dir} lacks entries of group {group} before entry {first}")]
    MissingEntries {
        dir: PathBuf,
        group: u32,
        /// The first index that is present.
        first: u64,
    },
    /// Corruption may have destroyed entries or votes of a group that cannot be recovered from other nodes.
    #[error(
        "damage to the log in {dir} may have destroyed entries or votes of group {group} (if no other node has the \
         shard, 'CLUSTER FAILOVER TAKEOVER' accepts the loss)"
    )]
    Damaged { dir: PathBuf, group: u32 },
    #[error("the log of group {group} is in use")]
    GroupInUse { group: u32 },
    #[error("the log in {dir} is in use by another process")]
    Locked { dir: PathBuf },
    #[error("{0}")]
    Failed(String),
}

impl LogError {
    /// Returns whether files are corrupt or missing, so that a retry cannot succeed.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            LogError::Corrupt { .. }
            | LogError::MissingSegment { .. }
            | LogError::MissingEntries { .. }
            | LogError::Damaged { .. } => true,
            LogError::Io { source, .. } => is_damage(source),
            LogError::TooNew { .. } | LogError::GroupInUse { .. } | LogError::Locked { .. } | LogError::Failed(_) => {
                false
            }
        }
    }

    fn io(path: &Path, source: io::Error) -> Self {
        LogError::Io { path: path.to_owned(), source }
    }
}

impl From<LogError> for io::Error {
    fn from(error: LogError) -> Self {
        match error {
            LogError::Io { path, source } => io::Error::new(source.kind(), format!("{}: {source}", path.display())),
            other => io::Error::new(io::ErrorKind::InvalidData, other),
        }
    }
}

/// The log's current sizes, and counts of events since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogStats {
    pub bytes: u64,
    pub current_bytes: u64,
    pub segments: u64,
    pub spare_bytes: u64,
    /// The number of segments that reused a spare file.
    pub reused: u64,
    pub(crate) appends: u64,
    pub(crate) writes: u64,
    pub(crate) fsyncs: u64,
    pub(crate) last_fsync_us: u64,
    /// One for each whole second that a sync has taken, including a running one.
    pub(crate) delayed_fsyncs: u64,
}

#[derive(Default)]
struct Counters {
    bytes: AtomicU64,
    current_bytes: AtomicU64,
    segments: AtomicU64,
    spare_bytes: AtomicU64,
    reused: AtomicU64,
    appends: AtomicU64,
    writes: AtomicU64,
    fsyncs: AtomicU64,
    last_fsync_us: AtomicU64,
    delayed_fsyncs: AtomicU64,
    /// The last batch's padding, for each of its entries.
    padding_bytes: AtomicU64,
}

#[derive(Clone)]
struct Segment {
    file: Arc<dyn LogFile>,
    header: Header,
}

struct Shared {
    dir: PathBuf,
    open_dir: std::fs::File,
    log_id: u64,
    boot_id: BootId,
    segment_bytes: u64,
    cache_bytes: u64,
    policy: Arc<AtomicU8>,
    files: Arc<dyn LogFiles>,
    groups: RwLock<HashMap<u32, Arc<GroupState>>>,
    segments: RwLock<BTreeMap<u64, Segment>>,
    queue: Mutex<Batch>,
    /// `None` only while the log is being opened.
    writer: Mutex<Option<Writer>>,
    /// Wakes the appenders that are waiting for the queue to shrink.
    room: tokio::sync::Notify,
    /// A [`StallReason`], or 0.
    stall: AtomicU8,
    /// See [`SharedLog::set_files_missing`].
    files_missing: AtomicBool,
    failed: OnceLock<String>,
    /// Held while a segment is synced, and shared by overlapping syncs. Never lock `writer` while holding this.
    syncing: RwLock<()>,
    /// The next sync must include the directory, because the last segment's rename is not durable yet.
    has_unsynced_name: AtomicBool,
    /// Keeps the sync thread and a closing log from releasing segments at the same time. Lock it before `writer`.
    collecting: Mutex<()>,
    reserve: Reserve,
    stats: Counters,
    disk_timer: stall::DiskTimer,
    orders: Mutex<threads::Orders>,
    writer_wake: Condvar,
    syncer_wake: Condvar,
    overlap_wake: Condvar,
    has_threads: bool,
    task_sync_max_us: u64,
    always_synced: Option<u32>,
    /// The group that has appended last.
    last_appender: AtomicU32,
    /// See [`SharedLog::set_tail_bytes`].
    tail_bytes: AtomicU64,
    speed: syncs::DiskSpeed,
    /// Keeps the server responsive if the disk hangs while a task syncs. Locked only by the holder of `writer`.
    relief: Mutex<Relief>,
    /// The lock file, which keeps other processes from opening the log.
    lock: Mutex<Option<LockedFile>>,
}

impl Shared {
    fn policy(&self) -> FsyncPolicy {
        FsyncPolicy::from_code(self.policy.load(Relaxed))
    }

    /// Returns whether `caller` may write a batch. A task syncs only under `always`, and only on a quick disk.
    fn allows(&self, caller: Caller, must_sync: bool) -> bool {
        match (caller, self.policy()) {
            (Caller::Thread, _) => true,
            // Padding must not use up the reserve.
            (Caller::Overlapper, policy) => policy == FsyncPolicy::Always && !self.reserve.is_low(),
            (Caller::Task, FsyncPolicy::Always) => self.has_threads && self.speed.usual_us() <= self.task_sync_max_us,
            (Caller::Task, _) => !must_sync,
        }
    }

    fn failure(&self) -> Option<io::Error> {
        self.failed.get().map(|message| io::Error::other(message.clone()))
    }

    fn fail(&self, message: &str) {
        if self.failed.set(message.to_owned()).is_ok() {
            tracing::error!("{message}");
        }
    }

    /// Locks the writer and calls `run`.
    ///
    /// The unlock is fair; otherwise the writer thread could relock before a waiter wakes.
    fn with_writer<T>(&self, run: impl FnOnce(&mut Writer) -> T) -> T {
        let mut writer = self.writer.lock();
        let result = run(writer.as_mut().expect("an open log has a writer"));
        MutexGuard::unlock_fair(writer);
        self.hand_over_queue();
        result
    }

    /// Must follow each use of the writer, because a task that finds it locked relies on the holder.
    fn hand_over_queue(&self) {
        fence(SeqCst);
        if !self.queue.lock().is_empty() {
            self.hand_over();
        }
    }

    /// Ensures that the queued records get written: by this task if that is quick, otherwise by the current holder of
    /// the writer or by the writer thread.
    fn kick(&self) {
        for _ in 0..COMBINE_ROUNDS_MAX {
            if !self.allows(Caller::Task, false) {
                return self.hand_over();
            }
            // Pairs with the fence below: either this task sees the lock free, or the holder sees our records.
            fence(SeqCst);
            let Some(mut writer) = self.writer.try_lock() else { return };
            let mut flush = |takes| writer.as_mut().expect("an open log has a writer").flush(self, Caller::Task, takes);
            let syncs = self.policy() == FsyncPolicy::Always;
            let progress = if syncs { self.relief.lock().block(|| flush(1)) } else { flush(COMBINE_TAKES_MAX) };
            MutexGuard::unlock_fair(writer);
            fence(SeqCst);
            match progress {
                Progress::Idle if self.queue.lock().is_empty() => return,
                Progress::Idle if syncs => break,
                Progress::Idle => {}
                Progress::NeedsThread | Progress::Stalled => break,
            }
        }
        self.order(|orders| orders.work = true);
    }

    fn group(&self, id: u32) -> Arc<GroupState> {
        assert!(id != NODE_GROUP, "this group number is the log's own");
        if let Some(group) = self.groups.read().get(&id) {
            return Arc::clone(group);
        }
        let new = || Arc::new(GroupState::new(id, self.cache_bytes));
        Arc::clone(self.groups.write().entry(id).or_insert_with(new))
    }
}

/// A node's write-ahead log.
///
/// Dropping it without [`SharedLog::close`] stops its threads and leaves the files as a killed process would: records
/// that were queued but not written are lost.
pub struct SharedLog {
    shared: Arc<Shared>,
    threads: Mutex<Vec<std::thread::JoinHandle<()>>>,
    archive_hold: RwLock<Option<ArchiveHold>>,
    /// Aligns the proposals of the node's groups in time, so that their entries share syncs.
    pub rounds: Rounds,
}

impl SharedLog {
    /// Recovers the log in `dir`, or creates a new log. On an error, corrupt files are left unchanged. Blocking.
    pub fn open(dir: &Path, options: LogOptions) -> Result<Arc<Self>, LogError> {
        let shared = Arc::new(recovery::open(dir, options)?);
        let threads = if shared.has_threads { threads::start(&shared) } else { Ok(Vec::new()) };
        let threads = threads.map_err(|error| LogError::io(dir, error))?;
        Ok(Arc::new(Self {
            shared,
            threads: Mutex::new(threads),
            archive_hold: RwLock::default(),
            rounds: Rounds::default(),
        }))
    }

    /// Returns the `groups` that have neither entries nor a purge record in `dir`. Changes no segment. Blocking.
    pub(crate) fn without_log(dir: &Path, options: &LogOptions, groups: &[ShardId]) -> Result<Vec<ShardId>, LogError> {
        recovery::without_log(dir, options, groups)
    }

    pub fn bytes_since_purge(&self, shard: ShardId) -> u64 {
        self.shared.group(shard.0).inner.lock().live_bytes()
    }

    /// Returns the size of the closed segments before the group's first entry. Blocking.
    pub(crate) fn bytes_before(&self, shard: ShardId) -> u64 {
        let oldest = self.shared.group(shard.0).inner.lock().oldest_segment();
        self.shared.with_writer(|writer| writer.bytes_before(oldest.unwrap_or(u64::MAX)))
    }

    /// Why the log cannot write at the moment. Appends wait, and the log retries ten times a second.
    pub fn is_stalled(&self) -> Option<StallReason> {
        if self.shared.files_missing.load(Relaxed) {
            return Some(StallReason::FilesMissing);
        }
        StallReason::from_code(self.shared.stall.load(Acquire))
    }

    /// Stalls the log while files of its node are missing. A write to a deleted file succeeds, so the node would go on
    /// acknowledging entries, and counting towards majorities, without keeping them.
    pub(crate) fn set_files_missing(&self, are_missing: bool) {
        self.shared.files_missing.store(are_missing, Relaxed);
    }

    /// Returns whether a segment was deleted or moved. Blocking.
    pub(crate) fn lacks_segments(&self) -> bool {
        let numbers = Vec::from_iter(self.shared.segments.read().keys().copied());
        // A released segment leaves the list before its file goes, so a missing one must still be listed afterwards.
        numbers.into_iter().any(|number| {
            matches!(segment::path(&self.shared.dir, number).try_exists(), Ok(false))
                && self.shared.segments.read().contains_key(&number)
        })
    }

    /// Returns how many entries of a group are worth having in flight, because their syncs overlap.
    pub(crate) fn syncs_in_flight_max(&self) -> usize {
        if self.policy() == FsyncPolicy::Always { self.shared.speed.depth() } else { 1 }
    }

    /// Returns about how much disk space an entry takes at the moment, beyond its size.
    pub(crate) fn padding_bytes(&self) -> u64 {
        self.shared.stats.padding_bytes.load(Relaxed)
    }

    pub fn failure(&self) -> Option<String> {
        self.shared.failed.get().cloned()
    }

    pub fn policy(&self) -> FsyncPolicy {
        self.shared.policy()
    }

    /// Changes the policy. When switching from [`FsyncPolicy::Memory`], queues the in-memory entries at once. If the
    /// shared atomic is changed directly instead, they are written with the group's next append.
    pub fn set_policy(&self, policy: FsyncPolicy) {
        self.shared.policy.store(policy as u8, SeqCst);
        if policy != FsyncPolicy::Memory {
            storage::queue_everything(&self.shared);
            self.shared.kick();
        }
    }

    /// Sets the size of the log's tail, across all groups, in which entries are kept for slightly lagging replicas.
    pub(crate) fn set_tail_bytes(&self, bytes: u64) {
        self.shared.tail_bytes.store(bytes, Relaxed);
    }

    pub fn stats(&self) -> LogStats {
        let stats = &self.shared.stats;
        LogStats {
            bytes: stats.bytes.load(Relaxed),
            current_bytes: stats.current_bytes.load(Relaxed),
            segments: stats.segments.load(Relaxed),
            spare_bytes: stats.spare_bytes.load(Relaxed),
            reused: stats.reused.load(Relaxed),
            appends: stats.appends.load(Relaxed),
            writes: stats.writes.load(Relaxed),
            fsyncs: stats.fsyncs.load(Relaxed),
            last_fsync_us: stats.last_fsync_us.load(Relaxed),
            delayed_fsyncs: stats.delayed_fsyncs.load(Relaxed) + self.shared.disk_timer.sync_delay().as_secs(),
        }
    }

    /// Writes and syncs everything but the entries of an in-memory log, and stops the log's threads. Later appends
    /// fail unless the log is in memory, and the directory may be opened again. Blocking.
    ///
    /// If the disk is full, pending appends fail. In that case, close the log before shutting down its groups, because
    /// a group that is waiting for the log cannot stop. Returns an error if anything could not be written.
    pub fn close(&self) -> Result<(), LogError> {
        self.shared.order(|orders| orders.close = Some(threads::Close::Flush));
        self.join();
        self.shared.reserve.close();
        drop(self.shared.lock.lock().take());
        if let Some(message) = self.shared.failed.get() {
            return Err(LogError::Failed(message.clone()));
        }
        match self.is_stalled() {
            Some(reason) => Err(LogError::Failed(format!(
                "the raft log in {} was closed with unwritten entries: {reason:?}",
                self.shared.dir.display()
            ))),
            None => Ok(()),
        }
    }

    fn join(&self) {
        for thread in std::mem::take(&mut *self.threads.lock()) {
            if thread.join().is_err() {
                self.shared.fail("a thread of the raft log panicked");
            }
        }
    }
}

impl Drop for SharedLog {
    fn drop(&mut self) {
        self.shared.order(|orders| {
            orders.close.get_or_insert(threads::Close::Abandon);
        });
        self.join();
    }
}

//! Tracks whether RocksDB's flushes and compactions keep up with the writes, and how much free space they need.
//!
//! RocksDB's own write stalls are effectively disabled. They would block with the store locked, and on a nearly full
//! disk they never end. Instead, the state machine waits before it takes the lock, unless the disk is full, or
//! flushes or compactions are failing. In those cases the node rejects writes.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;
use rocksdb::{DB, Env, Options, properties};

use super::geometry::{Geometry, LEVEL_0_TRIGGER};
use super::property;
use crate::storage::rows::store::{Demand, Fill};
use crate::storage::{StorageResult, SyncJob};

/// Maximum concurrent flushes and compactions in the whole process.
const BACKGROUND_JOBS_MAX: usize = 16;
/// Writes wait once this many memtables await flushing.
const CLOSED_MEMTABLES_MAX: u64 = 2;
/// RocksDB's own stall threshold. Only a writer that ignores [`Compactions::are_behind`] can reach it.
const STALL_MEMTABLES: i32 = 16;
/// Writes wait once this many bytes await compaction.
const BACKLOG_MAX_BYTES: u64 = 256 << 30;
/// The last of RocksDB's seven levels.
pub(super) const LAST_LEVEL: usize = 6;
/// RocksDB's default `ttl`, the age at which a file is compacted into the next level: 30 days.
const USUAL_TTL_S: u64 = 30 * 24 * 3600;
/// Approximate interval between runs of the job from `reclaim_job`.
const RECLAIM_PERIOD_S: u64 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pace {
    KeepsUp,
    Behind,
    /// Behind, and a flush or compaction has failed since the pace was last `KeepsUp`.
    Failing,
}

pub(super) struct Compactions {
    geometry: Geometry,
    /// Set by each flush and cleared once compactions keep up, so that most entries need not query RocksDB.
    may_be_behind: AtomicBool,
    /// RocksDB's count of background errors when the pace was last `KeepsUp`.
    old_errors: AtomicU64,
    /// RocksDB's `ttl` while space is being reclaimed, otherwise `None`.
    ttl_s: Arc<Mutex<Option<u64>>>,
}

/// Returns the number of background threads. All engines share RocksDB's thread pools, which grow to the largest size
/// that any engine requests. A quarter of the threads flush, at least one, and the others compact.
pub(super) fn background_jobs() -> i32 {
    static CORES: LazyLock<usize> = LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));
    (*CORES + 1).min(BACKGROUND_JOBS_MAX) as i32
}

pub(super) fn disable_write_stalls(options: &mut Options) {
    options.set_max_write_buffer_number(STALL_MEMTABLES);
    options.set_level_zero_slowdown_writes_trigger(1 << 20);
    options.set_level_zero_stop_writes_trigger(1 << 20);
    options.set_soft_pending_compaction_bytes_limit(0);
    options.set_hard_pending_compaction_bytes_limit(0);
}

impl Compactions {
    pub(super) fn new(geometry: Geometry) -> Self {
        Self { geometry, may_be_behind: true.into(), old_errors: 0.into(), ttl_s: Arc::default() }
    }

    pub(super) fn note_flush(&self, db: &DB) {
        self.may_be_behind.store(true, Relaxed);
        self.limit_threads(db);
    }

    /// Limits the process's concurrent compactions to as many as fit on the disk. If several hit a full disk together,
    /// RocksDB waits for enough space for all of them, which is more than the reserve holds. RocksDB lifts the limit
    /// whenever a database is opened.
    pub(super) fn limit_threads(&self, db: &DB) {
        let fitting = i32::try_from(room_bytes(db) / self.geometry.compaction_bytes()).unwrap_or(i32::MAX);
        let jobs = background_jobs();
        if let Ok(mut pools) = Env::new() {
            pools.set_background_threads(fitting.clamp(1, jobs - (jobs / 4).max(1)));
        }
    }

    fn pace(&self, db: &DB) -> Pace {
        let errors = property(db, properties::BACKGROUND_ERRORS);
        let closed = property(db, properties::NUM_IMMUTABLE_MEM_TABLE);
        let is_behind = closed >= CLOSED_MEMTABLES_MAX
            || closed + property(db, &properties::num_files_at_level(0))
                >= self.geometry.level_0_files_max(room_bytes(db))
            || property(db, properties::ESTIMATE_PENDING_COMPACTION_BYTES) >= BACKLOG_MAX_BYTES;
        if !is_behind {
            self.old_errors.store(errors, Relaxed);
            return Pace::KeepsUp;
        }
        if errors > self.old_errors.load(Relaxed) { Pace::Failing } else { Pace::Behind }
    }

    /// Returns whether the next write should wait. Call it only from the task that writes.
    pub(super) fn are_behind(&self, db: &DB) -> bool {
        if !self.may_be_behind.load(Relaxed) {
            return false;
        }
        let pace = self.pace(db);
        self.may_be_behind.store(pace != Pace::KeepsUp, Relaxed);
        pace == Pace::Behind
    }

    /// The value log's cleaner shares the space of a compaction.
    pub(super) fn demand(&self, db: &DB, is_cleaning: bool) -> Demand {
        let is_reclaiming = self.ttl_s.lock().is_some();
        let (closed, is_failing) = (property(db, properties::NUM_IMMUTABLE_MEM_TABLE), self.pace(db) == Pace::Failing);
        let has_work = is_reclaiming || is_cleaning || is_compacting(db) || closed > 0;
        Demand {
            file_bytes: property(db, properties::TOTAL_SST_FILES_SIZE),
            free_bytes: if has_work && self.geometry.fits_reserve() { self.geometry.compaction_bytes() } else { 0 },
            is_failing,
            has_full_memtables: closed >= CLOSED_MEMTABLES_MAX && !is_failing,
            is_reclaiming,
            backlog_bytes: property(db, properties::ESTIMATE_PENDING_COMPACTION_BYTES),
            level_0_files: property(db, &properties::num_files_at_level(0)),
            errors: property(db, properties::BACKGROUND_ERRORS),
            ..Demand::default()
        }
    }

    /// Returns a job that, on a full disk, makes RocksDB compact tombstones down to the last level, where most of the
    /// rows that they delete are. The job lowers `ttl` to do so, because a manual compaction could flush rows before
    /// the log is synced. A later job restores `ttl`.
    pub(super) fn reclaim_job(&self, db: Arc<DB>, fill: Fill) -> Option<SyncJob> {
        let (state, old) = (Arc::clone(&self.ttl_s), *self.ttl_s.lock());
        let job = move || {
            let new = match fill {
                Fill::Full => has_deletions(&db)?.then_some(1),
                // Raise `ttl` as time passes, so that files written after the disk was full never reach that age.
                Fill::Tight => old.filter(|_| is_compacting(&db)).map(|ttl_s| ttl_s + RECLAIM_PERIOD_S),
                Fill::Roomy => None,
            };
            *state.lock() = new;
            if old.or(new).is_some() {
                // Set the options even if unchanged, because that makes RocksDB recheck the ages of its files.
                let trigger = if new == Some(1) { 1 } else { LEVEL_0_TRIGGER }.to_string();
                let ttl_s = new.unwrap_or(USUAL_TTL_S).to_string();
                db.set_options(&[("ttl", &ttl_s), ("level0_file_num_compaction_trigger", &trigger)])?;
            }
            Ok(())
        };
        ((fill == Fill::Full && self.geometry.fits_reserve()) || old.is_some()).then(|| Box::new(job) as SyncJob)
    }
}

/// Returns the space that compactions may plan to use: half of the disk's free space. The rest is for the log and for
/// flushes, which continue meanwhile.
fn room_bytes(db: &DB) -> u64 {
    crate::disk::free_bytes(db.path()).unwrap_or(u64::MAX) / 2
}

fn is_compacting(db: &DB) -> bool {
    property(db, properties::NUM_RUNNING_COMPACTIONS) + property(db, properties::COMPACTION_PENDING) > 0
}

/// Returns whether a file above the last level may contain tombstones. On opening, RocksDB loads the counts of only a
/// few files, so 0 entries means unknown.
fn has_deletions(db: &DB) -> StorageResult<bool> {
    let files = db.live_files()?;
    Ok(files.iter().any(|it| it.level < LAST_LEVEL as i32 && (it.num_deletions > 0 || it.num_entries == 0)))
}

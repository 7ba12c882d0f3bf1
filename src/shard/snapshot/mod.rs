//! Snapshots and images of a shard, and the schedule that decides when a snapshot is taken.

mod body;
pub(super) mod frozen;
pub(super) mod image;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::Shard;
use super::lifecycle::tasks::SingleFlightGuard;
use crate::clock;
use crate::raft::SnapshotError;
use crate::runtime;
use crate::types::LogIndex;

pub(super) use body::{begin, begin_whole, depends_on_engine_files, restore};

/// Voters take their snapshots at different thresholds, between `1 - STAGGER` times the limits and the full limits.
const STAGGER: f64 = 1.0 / 3.0;

pub struct SnapshotSchedule {
    /// Bytes of payload applied since the last snapshot, plus surcharges for slow scripts and in-memory entries.
    applied_bytes: AtomicU64,
    bytes_limit: AtomicU64,
    entries_limit: AtomicU64,
    /// Index of the last entry in the last snapshot.
    last_index: AtomicU64,
    /// The size at which an in-memory log is truncated.
    memory_log_max_bytes: AtomicU64,
    is_requested: AtomicBool,
    running: AtomicBool,
}

impl SnapshotSchedule {
    pub(super) fn new(log_bytes: u64, log_entries: u64) -> Self {
        Self {
            applied_bytes: AtomicU64::new(0),
            bytes_limit: AtomicU64::new(log_bytes),
            entries_limit: AtomicU64::new(log_entries),
            last_index: AtomicU64::new(0),
            memory_log_max_bytes: AtomicU64::new(crate::limits::MEMORY_LOG_MAX_BYTES),
            is_requested: AtomicBool::new(false),
            running: AtomicBool::new(false),
        }
    }

    #[inline]
    pub(super) fn add_applied_bytes(&self, bytes: u64) {
        self.applied_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Requests a snapshot regardless of the log's size.
    pub(super) fn request(&self) {
        self.is_requested.store(true, Ordering::Relaxed);
    }

    pub(super) fn set_last_index(&self, index: u64) {
        self.last_index.store(index, Ordering::Relaxed);
    }

    pub(crate) fn set_memory_log_max_bytes(&self, max_bytes: u64) {
        self.memory_log_max_bytes.store(max_bytes, Ordering::Relaxed);
    }

    pub(crate) fn set_limits(&self, log_bytes: u64, log_entries: u64) {
        self.bytes_limit.store(log_bytes, Ordering::Relaxed);
        self.entries_limit.store(log_entries, Ordering::Relaxed);
    }

    pub(crate) fn is_running(&self) -> bool {
        self.running.load(Ordering::Relaxed)
    }
}

impl Shard {
    /// Takes a snapshot now, and purges the log that is no longer needed. Fails if a snapshot is already in progress.
    pub async fn snapshot(&self) -> Result<LogIndex, SnapshotError> {
        let guard = SingleFlightGuard::take(&self.snapshots.running).ok_or(SnapshotError::InProgress)?;
        self.stats.snapshot_begins(clock::now());
        let bytes_before = self.snapshots.applied_bytes.load(Ordering::Relaxed);
        self.snapshots.is_requested.store(false, Ordering::Relaxed);
        let result = self.group().snapshot().await;
        if let Ok(index) = &result {
            self.snapshots.applied_bytes.fetch_sub(bytes_before, Ordering::Relaxed);
            self.snapshots.last_index.store(index.0, Ordering::Relaxed);
        }
        drop(guard);
        self.stats.snapshot_done(result.is_ok(), clock::now());
        result
    }
}

/// Returns the fraction of the limits at which this replica takes its snapshot. It differs between voters, because
/// simultaneous snapshots on a majority would delay the log's fsyncs.
fn share_of_limits(shard: &Shard) -> f64 {
    let (own, voters) = (shard.group().node(), shard.status().voters);
    1.0 - STAGGER * voters.range(..own).count() as f64 / (voters.len() + usize::from(!voters.contains(&own))) as f64
}

pub(super) fn start_snapshot_if_due(shard: &Arc<Shard>) {
    let bytes = shard.snapshots.applied_bytes.load(Ordering::Relaxed);
    let entries = shard.applied_index().0.saturating_sub(shard.snapshots.last_index.load(Ordering::Relaxed));
    // A snapshot rewrites all in-memory data, so the log's size limit is at least the size of the last snapshot.
    let bytes_limit = shard.snapshots.bytes_limit.load(Ordering::Relaxed).max(shard.stats.snapshot_bytes());
    let entries_limit = shard.snapshots.entries_limit.load(Ordering::Relaxed);
    let bytes_limit = if shard.is_cache() && shard.log.bytes_since_purge(shard.id) > 0 {
        bytes_limit.min(shard.snapshots.memory_log_max_bytes.load(Ordering::Relaxed))
    } else {
        bytes_limit
    };
    let has_reached = |share: f64| {
        let reaches = |value: u64, limit: u64| value as f64 >= limit as f64 * share;
        reaches(bytes, bytes_limit) || (reaches(entries, entries_limit) && reaches(bytes, bytes_limit / 4))
    };
    let due = shard.snapshots.is_requested.load(Ordering::Relaxed)
        || (has_reached(1.0 - STAGGER) && has_reached(share_of_limits(shard)));
    if !due || shard.snapshots.is_running() || !shard.stats.snapshot_may_retry(clock::now()) {
        return;
    }
    let shard = Arc::clone(shard);
    runtime::spawn(async move {
        if let Err(error) = shard.snapshot().await {
            tracing::warn!(shard = shard.id.0, %error, "snapshot failed; keeping the log and retrying later");
        }
    });
}

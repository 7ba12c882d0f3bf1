//! Tracks deleted ranges that still take space in an LSM tree's files.
//!
//! RocksDB compacts a file early if it has many point tombstones, but not for a range tombstone, however much data that
//! covers.

use std::sync::Arc;

use parking_lot::Mutex;
use rocksdb::{DB, Range};

use super::format::RowRange;
use super::idle::IDLE_MIN_BYTES;
use crate::storage::SyncJob;

/// A deleted range smaller than this is left to ordinary compactions.
const RANGE_MIN_BYTES: u64 = 64 << 10;
/// A busy engine compacts once the dead bytes reach both this size and 1/`DEAD_MIN_FRACTION` of the files.
const DEAD_MIN_BYTES: u64 = 4 << 20;
const DEAD_MIN_FRACTION: u64 = 4;
const RANGES_MAX: usize = 4096;

/// The deleted ranges and their sizes. Not persisted: after a restart, they are left to ordinary compactions.
#[derive(Default)]
pub(super) struct DeadRanges(Mutex<Vec<(RowRange, u64)>>);

impl DeadRanges {
    /// Records the large ranges, and returns the total size of the small ones.
    pub(super) fn note(&self, db: &DB, removed: &[RowRange]) -> u64 {
        let sizes = sizes(db, removed);
        let large = removed.iter().zip(sizes.iter().copied()).filter(|(_, bytes)| *bytes >= RANGE_MIN_BYTES);
        let mut ranges = self.0.lock();
        let room = RANGES_MAX - ranges.len();
        ranges.extend(large.take(room).map(|(range, bytes)| (range.clone(), bytes)));
        sizes.iter().filter(|bytes| **bytes < RANGE_MIN_BYTES).sum()
    }

    /// Returns whether compacting would free enough space, or the list of ranges is full. `pending` ranges are about to
    /// be deleted. `row_bytes` is the size of further dead rows, which flushing the memtable would release.
    pub(super) fn is_worth_compacting(
        &self,
        db: &DB,
        pending: &[RowRange],
        row_bytes: u64,
        file_bytes: u64,
        is_idle: bool,
    ) -> bool {
        let ranges = self.0.lock();
        let pending = sizes(db, pending).into_iter().filter(|bytes| *bytes >= RANGE_MIN_BYTES);
        let dead_bytes: u64 =
            ranges.iter().map(|(_, bytes)| *bytes).chain(pending).fold(row_bytes, u64::saturating_add);
        let min_bytes = if is_idle { IDLE_MIN_BYTES } else { DEAD_MIN_BYTES };
        ranges.len() == RANGES_MAX || dead_bytes >= min_bytes.max(file_bytes / DEAD_MIN_FRACTION)
    }

    /// Returns a job that runs `sync` and then compacts the ranges.
    ///
    /// A manual compaction flushes the memtable if that overlaps its range, which must not happen before the log is
    /// synced. After `sync` there is no overlap: the tombstones are in files, and nothing is written into a deleted
    /// range.
    pub(super) fn job(&self, db: Arc<DB>, sync: SyncJob) -> SyncJob {
        let ranges = std::mem::take(&mut *self.0.lock());
        Box::new(move || {
            sync()?;
            for (range, _) in ranges {
                // The compaction of a neighbouring range may already have covered this one.
                if sizes(&db, std::slice::from_ref(&range)).iter().sum::<u64>() >= RANGE_MIN_BYTES {
                    db.compact_range(Some(&range.start), Some(&range.end));
                }
            }
            Ok(())
        })
    }
}

fn sizes(db: &DB, ranges: &[RowRange]) -> Vec<u64> {
    if ranges.is_empty() {
        return Vec::new();
    }
    let ranges: Vec<Range<'_>> = ranges.iter().map(|range| Range::new(&range.start, &range.end)).collect();
    db.get_approximate_sizes(&ranges)
}

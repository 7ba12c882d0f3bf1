//! Syncs segments, and learns from their duration how the disk is best used.
//!
//! Linux reports a failed writeback once to each descriptor that was open at the time. A concurrent or later sync of the
//! same descriptor succeeds without the lost pages. So a descriptor has one sync at a time, and any error is fatal.

use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::time::{Duration, Instant};

use super::Shared;
use super::file::LogFile;
use crate::limits::{LOG_SLOW_SYNC_US, LOG_SYNCS_IN_FLIGHT_MAX};

/// The newest sample has a weight of 1/`SMOOTHING` in the usual duration.
const SMOOTHING: u64 = 8;
/// A sample counts as at most this many times the usual duration, so that one outlier changes little.
const OUTLIER_FACTOR: u64 = 4;
/// This many undelayed syncs allow one more in flight. Half as many delayed ones take it away.
const CREDIT_PER_SYNC: u64 = 4;
const CREDIT_MAX: u64 = LOG_SYNCS_IN_FLIGHT_MAX as u64 * CREDIT_PER_SYNC - 1;
/// Syncs stop overlapping after this many in a row for which no other batch was waiting.
const UNCONTENDED_MAX: u64 = 4;

/// One batch's write and sync.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    pub(super) took: Duration,
    /// Another sync was in flight when this one began.
    pub(super) is_overlapped: bool,
    /// Another batch was waiting or in flight when this one ended.
    pub(super) is_contended: bool,
}

/// Updates are not atomic, because the log makes them while it holds the writer.
pub(super) struct DiskSpeed {
    /// The moving average of a batch's write and sync, when nothing delays them. Rounded up, so never 0.
    usual_us: AtomicU64,
    credit: AtomicU64,
    uncontended: AtomicU64,
}

impl Default for DiskSpeed {
    /// An unknown disk is neither quick nor slow.
    fn default() -> Self {
        Self { usual_us: LOG_SLOW_SYNC_US.into(), credit: CREDIT_MAX.into(), uncontended: UNCONTENDED_MAX.into() }
    }
}

impl DiskSpeed {
    pub(super) fn usual_us(&self) -> u64 {
        self.usual_us.load(Relaxed)
    }

    pub(super) fn is_slow(&self) -> bool {
        self.usual_us() > LOG_SLOW_SYNC_US
    }

    /// Returns how many syncs may be in flight. A disk that limits its operations, or does one at a time, answers
    /// overlapping syncs later, and so gets fewer of them.
    pub(super) fn depth(&self) -> usize {
        if self.is_slow() { 1 + (self.credit.load(Relaxed) / CREDIT_PER_SYNC) as usize } else { 1 }
    }

    /// Returns whether batches go to the overlapping threads. A lone writer gains nothing there, and would get padding.
    pub(super) fn wants_overlap(&self) -> bool {
        self.is_slow() && self.uncontended.load(Relaxed) < UNCONTENDED_MAX
    }

    pub(super) fn note(&self, sample: Sample) {
        let (took_us, usual_us) = (micros(sample.took), self.usual_us());
        // Overlapping can only prolong a sync, so a longer one says nothing about the disk.
        if !sample.is_overlapped || took_us < usual_us {
            let counted_us = took_us.min(usual_us * OUTLIER_FACTOR);
            self.usual_us.store((usual_us * (SMOOTHING - 1) + counted_us).div_ceil(SMOOTHING), Relaxed);
        }
        let credit = self.credit.load(Relaxed);
        let is_delayed = sample.is_overlapped && took_us > usual_us + usual_us / 2;
        self.credit.store(if is_delayed { credit.saturating_sub(2) } else { CREDIT_MAX.min(credit + 1) }, Relaxed);
        self.uncontended.store(if sample.is_contended { 0 } else { self.uncontended.load(Relaxed) + 1 }, Relaxed);
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Syncs a segment through its own descriptor, once the syncs in flight have ended.
pub(super) fn sync_alone(shared: &Shared, file: &dyn LogFile) -> io::Result<()> {
    let _turn = shared.syncing.write();
    let has_new_name = shared.has_unsynced_name.swap(false, Acquire);
    let sync_name = |()| if has_new_name { shared.files.sync_open_dir(&shared.dir, &shared.open_dir) } else { Ok(()) };
    sync_or_fail(shared, || counted_sync(shared, file).and_then(sync_name))
}

/// Syncs a segment beside other syncs, through a descriptor that none of them uses.
pub(super) fn sync_beside(shared: &Shared, file: &dyn LogFile) -> io::Result<()> {
    let _turn = shared.syncing.read();
    sync_or_fail(shared, || counted_sync(shared, file))
}

fn sync_or_fail(shared: &Shared, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    if shared.failed.get().is_none()
        && let Err(error) = shared.disk_timer.time_sync(sync)
    {
        shared.fail(&format!("writing the raft log in {} failed: the sync failed: {error}", shared.dir.display()));
    }
    shared.failure().map_or(Ok(()), Err)
}

/// Syncs a file, and counts that in the statistics.
pub(super) fn counted_sync(shared: &Shared, file: &dyn LogFile) -> io::Result<()> {
    let start = Instant::now();
    let result = file.sync();
    let took = start.elapsed();
    shared.stats.fsyncs.fetch_add(1, Relaxed);
    shared.stats.last_fsync_us.store(micros(took), Relaxed);
    shared.stats.delayed_fsyncs.fetch_add(took.as_secs(), Relaxed);
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(speed: &DiskSpeed, took_us: u64, is_overlapped: bool, is_contended: bool) {
        speed.note(Sample { took: Duration::from_micros(took_us), is_overlapped, is_contended });
    }

    #[test]
    fn the_depth_follows_what_the_disk_does_in_parallel() {
        // Each case has the duration of a lone sync, and how many the disk does at once.
        for (took_us, parallel, depths) in [
            (120, 8, 1..=1),
            (1000, 8, LOG_SYNCS_IN_FLIGHT_MAX..=LOG_SYNCS_IN_FLIGHT_MAX),
            (1000, 1, 1..=2),
            (1000, 2, 2..=4),
            (300_000, 1, 1..=2),
        ] {
            let speed = DiskSpeed::default();
            for round in 0..300 {
                let depth = speed.depth();
                assert!(round < 200 || depths.contains(&depth), "{took_us} us, {parallel} at once: {depth}");
                note(&speed, took_us.max(took_us * depth as u64 / parallel), depth > 1, true);
            }
        }
    }

    #[test]
    fn only_a_slow_disk_with_waiting_batches_overlaps() {
        let speed = DiskSpeed::default();
        (0..50).for_each(|_| note(&speed, 120, false, true));
        note(&speed, 50_000, false, true);
        assert!(speed.usual_us() < 200 && !speed.wants_overlap(), "one outlier");
        (0..50).for_each(|_| note(&speed, 1000, false, true));
        assert!(speed.wants_overlap());
        (0..UNCONTENDED_MAX).for_each(|_| note(&speed, 1000, false, false));
        assert!(speed.is_slow() && !speed.wants_overlap(), "a lone writer");
        (0..50).for_each(|_| note(&speed, 120, true, true));
        assert!(!speed.is_slow(), "overlapped syncs show that the disk has become quick");
    }
}

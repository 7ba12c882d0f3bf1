//! Keeps resident memory close to used memory, by [compacting](crate::types::compaction) the in-memory data of the
//! replicas.
//!
//! Compaction runs on its own thread with the allocator's thread cache disabled, because the cache would hand back the
//! block that the previous move has just freed.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Weak};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::memory::{self, AllocatorUsage};
use crate::limits::THREAD_STACK_BYTES;
use crate::server::Server;
use crate::shard::compact_memory;
use crate::storage::hash;
use crate::types::compaction::Compaction;
use crate::{clock, runtime};

/// How long one step of a compaction pass holds a store's write lock.
const STEP: Duration = Duration::from_micros(800);
/// How often a pass measures the memory, and releases the emptied pages to the operating system.
const PURGE_INTERVAL: Duration = Duration::from_millis(20);
/// A pass starts when it could free more than the used memory divided by this, and more than [`GAIN_MIN_BYTES`].
const GAIN_DIVISOR: u64 = 16;
const GAIN_MIN_BYTES: u64 = 1 << 20;
/// Data counts as being removed if the used memory falls by more than 1/`FALL_DIVISOR` between two samples.
const FALL_DIVISOR: u64 = 256;
/// Bounds of the backoff during which the fragmentation left by a pass counts as unavoidable. It doubles with each
/// unproductive pass, but is finite: the obstacle may have been temporary, such as a snapshot that shared the data.
const RETRY_MIN: Duration = Duration::from_secs(10);
const RETRY_MAX: Duration = Duration::from_secs(3600);

/// Decides from earlier passes when the next one is due.
#[derive(Default)]
struct Schedule {
    /// The fragmented bytes that another pass is not expected to free.
    unavoidable_bytes: u64,
    /// When `unavoidable_bytes` expires, and the current backoff.
    retry: Option<(Instant, Duration)>,
    /// The used and the fragmented bytes at the last call of `is_due`.
    last_sample: (u64, u64),
}

impl Schedule {
    fn is_due(&mut self, now: Instant, used_bytes: u64, fragmented_bytes: u64) -> bool {
        let is_outdated = self.retry.is_some_and(|(at, _)| at <= now);
        self.unavoidable_bytes = if is_outdated { 0 } else { self.unavoidable_bytes.min(fragmented_bytes) };
        let (was_used, was_fragmented) = std::mem::replace(&mut self.last_sample, (used_bytes, fragmented_bytes));
        // Wait while keys are being deleted, unless resident memory grows: a pass would move data that is soon freed.
        let margin = used_bytes / FALL_DIVISOR;
        let is_draining =
            used_bytes + margin < was_used && used_bytes + fragmented_bytes <= was_used + was_fragmented + margin;
        !is_draining && fragmented_bytes - self.unavoidable_bytes > (used_bytes / GAIN_DIVISOR).max(GAIN_MIN_BYTES)
    }

    /// Records a finished pass. The remaining fragmentation counts as unavoidable only as far as it exceeds
    /// `moved_bytes`, because writes during a productive pass may have caused it.
    fn note_pass(&mut self, now: Instant, moved_bytes: u64, fragmented_bytes: u64) {
        let failed_attempts = self.retry.filter(|_| moved_bytes < GAIN_MIN_BYTES);
        let pause = failed_attempts.map_or(RETRY_MIN, |(_, pause)| RETRY_MAX.min(2 * pause));
        self.unavoidable_bytes = fragmented_bytes.saturating_sub(moved_bytes);
        self.retry = Some((now + pause, pause));
    }
}

/// Returns the pause after a step, as a multiple of the step's duration. Compaction takes more than a quarter of the
/// time only when that is needed to stay near `maxmemory`.
fn pause_factor(used_bytes: u64, fragmented_bytes: u64, max_bytes: u64) -> f64 {
    match ((used_bytes + fragmented_bytes) * 100).checked_div(max_bytes).unwrap_or(0) {
        _ if fragmented_bytes < used_bytes / GAIN_DIVISOR => 19.0,
        114.. => 0.33,
        109.. => 1.0,
        _ => 3.0,
    }
}

#[derive(Default)]
pub(in crate::server) struct Compactor {
    schedule: Mutex<Schedule>,
    thread: Mutex<Option<Thread>>,
    is_requested: AtomicBool,
    running_since: Mutex<Option<Instant>>,
    /// Unused bytes in the allocator's active pages and in slabs, at the last sample.
    pub(in crate::server) fragmented_bytes: AtomicU64,
    /// The numbers of allocations that were moved, and that were left in place.
    pub(in crate::server) moved: AtomicU64,
    pub(in crate::server) kept: AtomicU64,
    /// The total duration of the finished passes.
    pub(in crate::server) total_ms: AtomicU64,
}

impl Compactor {
    pub(in crate::server) fn note_sample(&self, usage: &AllocatorUsage) {
        let unused_bytes = usage.active.saturating_sub(usage.allocated + hash::snapshot_bytes() as u64);
        self.fragmented_bytes.store(unused_bytes, Relaxed);
    }

    pub(in crate::server) fn running_for(&self) -> Option<Duration> {
        self.running_since.lock().map(|since| since.elapsed())
    }

    pub(in crate::server) fn reset_stats(&self) {
        [&self.moved, &self.kept, &self.total_ms].iter().for_each(|count| count.store(0, Relaxed));
    }
}

impl Server {
    /// Starts a pass if the last sample shows enough fragmentation.
    pub(in crate::server) fn compact_if_due(self: &Arc<Self>) {
        let compactor = &self.compactor;
        let (used_bytes, fragmented_bytes) = (self.used_memory.load(Relaxed), compactor.fragmented_bytes.load(Relaxed));
        if compactor.running_for().is_none()
            && compactor.schedule.lock().is_due(clock::instant(), used_bytes, fragmented_bytes)
        {
            self.compact();
        }
    }

    /// Requests a compaction pass, which starts after the running pass, if any.
    pub(in crate::server) fn compact(self: &Arc<Self>) {
        self.compactor.is_requested.store(true, Relaxed);
        let mut running = self.compactor.thread.lock();
        if running.is_none() {
            let (server, builder) = (Arc::downgrade(self), thread::Builder::new().stack_size(THREAD_STACK_BYTES));
            // If the thread cannot be spawned, the next request retries.
            let spawned = builder.name("kvorum-compact".to_owned()).spawn(move || serve_requests(&server));
            *running = spawned.ok().map(|handle| handle.thread().clone());
        }
        running.iter().for_each(Thread::unpark);
    }
}

fn serve_requests(server: &Weak<Server>) {
    let is_in_sparse_slab = memory::prepare_thread_for_compaction();
    while let Some(server) = server.upgrade() {
        if server.compactor.is_requested.swap(false, Relaxed) {
            run_pass(&server, is_in_sparse_slab);
        }
        drop(server);
        thread::park();
    }
}

fn run_pass(server: &Server, is_in_sparse_slab: fn(usize) -> bool) {
    let (compactor, begun, mut compaction) = (&server.compactor, clock::instant(), Compaction::new(is_in_sparse_slab));
    *compactor.running_since.lock() = Some(begun);
    hash::release_spare_blocks();
    runtime::flush_allocator_caches();
    let purge = || {
        memory::purge();
        let usage = memory::allocator();
        compactor.note_sample(&usage);
        let max_bytes = server.limits.memory_max_bytes.load(Relaxed);
        pause_factor(usage.allocated, compactor.fragmented_bytes.load(Relaxed), max_bytes)
    };
    let (mut factor, mut purged_at) = (purge(), begun);
    // Hold weak references, so that the pass does not keep a closed replica alive.
    for shard in Vec::from_iter(server.replicas().iter().map(Arc::downgrade)) {
        compaction.rewind();
        while let Some(held) = shard.upgrade().and_then(|shard| compact_memory(&shard, &mut compaction, STEP)) {
            compactor.moved.fetch_add(std::mem::take(&mut compaction.moved), Relaxed);
            compactor.kept.fetch_add(std::mem::take(&mut compaction.kept), Relaxed);
            if purged_at.elapsed() >= PURGE_INTERVAL {
                (factor, purged_at) = (purge(), clock::instant());
            }
            thread::sleep(held.min(2 * STEP).mul_f64(factor));
        }
    }
    hash::release_spare_blocks();
    server.log.compact_caches();
    compactor.moved.fetch_add(compaction.moved, Relaxed);
    compactor.kept.fetch_add(compaction.kept, Relaxed);
    purge();
    let fragmented_bytes = compactor.fragmented_bytes.load(Relaxed);
    compactor.schedule.lock().note_pass(clock::instant(), compaction.moved_bytes, fragmented_bytes);
    compactor.total_ms.fetch_add(begun.elapsed().as_millis() as u64, Relaxed);
    *compactor.running_since.lock() = None;
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_pass_waits_while_data_is_removed_unless_the_resident_memory_grows() {
        let (mut schedule, now) = (Schedule::default(), clock::instant());
        let samples = [(200, 0), (180, 20), (160, 40), (150, 70), (140, 80), (140, 80)];
        let due = samples.map(|(used, fragmented)| schedule.is_due(now, used * MIB, fragmented * MIB));
        assert_eq!(due, [false, false, false, true, false, true]);
    }

    #[test]
    fn passes_repeat_while_they_move_much_and_back_off_when_they_cannot() {
        let (mut schedule, start) = (Schedule::default(), clock::instant());
        let at = |seconds| start + Duration::from_secs(seconds);
        assert!(!schedule.is_due(start, 160 * MIB, 10 * MIB) && schedule.is_due(start, 160 * MIB, 11 * MIB));
        schedule.note_pass(start, 50 * MIB, 20 * MIB);
        assert!(schedule.is_due(start, 160 * MIB, 20 * MIB), "writes may have caused the rest");
        schedule.note_pass(start, 0, 20 * MIB);
        assert!(!schedule.is_due(at(19), 160 * MIB, 30 * MIB) && schedule.is_due(at(19), 160 * MIB, 31 * MIB));
        assert!(schedule.is_due(at(20), 160 * MIB, 20 * MIB));
        schedule.note_pass(at(20), 0, 20 * MIB);
        assert!(!schedule.is_due(at(59), 160 * MIB, 20 * MIB));
        assert!(!schedule.is_due(at(59), 160 * MIB, MIB) && schedule.is_due(at(59), 160 * MIB, 20 * MIB));
    }
}

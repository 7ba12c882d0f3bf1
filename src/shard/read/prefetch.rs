//! Reads rows from disk before their commands run, so that commands rarely wait for the disk with the store locked.
//!
//! A batch's lookups are probed under the read lock. Rows that are not in memory are then read in parallel, without any
//! lock, while only that batch waits: by asynchronous I/O where the engine offers that, and otherwise by other threads.
//! The batch then runs as usual: a prefetch never changes a result.
//!
//! Probes cost time, and RocksDB cannot tell whether a block is in the page cache. So a shard prefetches only while it
//! has *credit*. A read that really accesses the disk refills the credit. Probes, and reads that find their row in the
//! page cache, use it up.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::sync::{Arc, mpsc};

use tokio::sync::oneshot;

use super::Reads;
use super::disk_turns::DISK_TURNS;
use crate::command::{find, for_each_look_up};
use crate::disk;
use crate::runtime::block_in_place;
use crate::shard::log_entry::{Header, Record, Records};
use crate::shard::{CommandBatch, Shard};
use crate::storage::Address;
use crate::storage::rows::{RowRead, ValuePart};
use crate::storage::store::Store;
use crate::types::UnixMs;

/// A command that took less time than this did not wait for the disk.
pub(super) const DISK_READ_MIN_NS: u64 = 15_000;
/// The number of probes that one disk read pays for.
const FULL_CREDIT: i64 = 1 << 16;
/// Above this credit, checking for a disk read is not worth the system call.
const NEARLY_FULL_CREDIT: i64 = FULL_CREDIT - 1024;
/// The credit, in probes, that a background read costs if it turns out not to need the disk.
const NEEDLESS_READ_COST: i64 = 32;
/// Maximum number of lookups that are probed under one lock and then read together.
const ROUND_LOOK_UPS_MAX: usize = 128;
/// Maximum number of sequential reads for one lookup: its key, its member, and a path through a tree.
const ROUNDS_MAX: usize = 8;
/// Maximum number of lookups prefetched for one batch or entry.
const LOOK_UPS_MAX: usize = 1 << 16;
/// A batch reads at most this much past the page cache, because the rows must stay in a smaller cache until it runs.
const DIRECT_MAX_BYTES: u64 = 1 << 20;
/// The number of threads that read for one expiry sweep. The remaining read threads stay free for clients.
const SWEEP_THREADS: usize = 16;

/// The number of probes that a shard may still make without a disk read.
#[derive(Clone, Default)]
pub(super) struct Credit(Arc<AtomicI64>);

impl Credit {
    /// Refills the credit if it is not nearly full and this thread has read from disk. Returns whether it did.
    fn fill_if_disk_was_read(&self) -> bool {
        let has_read = self.0.load(Relaxed) < NEARLY_FULL_CREDIT && disk::thread_has_read();
        if has_read {
            self.fill();
        }
        has_read
    }

    pub(super) fn fill(&self) {
        self.0.store(FULL_CREDIT, Relaxed);
    }

    fn spend(&self, probes: i64) {
        self.0.fetch_sub(probes, Relaxed);
    }

    /// Starts the reads on at most `threads_max` threads. `done` is dropped when all have finished.
    fn start(&self, mut reads: Vec<RowRead>, threads_max: usize, done: impl Send + Sync + 'static) {
        let (done, share) = (Arc::new(done), reads.len().div_ceil(threads_max));
        while !reads.is_empty() {
            let (credit, done) = (self.clone(), Arc::clone(&done));
            let own = reads.split_off(reads.len().saturating_sub(share));
            disk::read_in_background(move || {
                for read in own {
                    read.run();
                    if !credit.fill_if_disk_was_read() {
                        credit.spend(NEEDLESS_READ_COST);
                    }
                }
                drop(done);
            });
        }
    }

    /// Performs a batch's reads. Those without a thread are deducted from `direct_bytes`.
    async fn read(&self, reads: Vec<RowRead>, direct_bytes: &mut u64) {
        let (mut started, mut others) = (Vec::with_capacity(reads.len()), Vec::new());
        for read in reads {
            match (*direct_bytes > 0).then(|| read.as_direct()).flatten() {
                Some(direct) => {
                    *direct_bytes = direct_bytes.saturating_sub(direct.range.end - direct.range.start);
                    started.push((direct.file.read(direct.range), direct.accept, read));
                }
                None => others.push(read),
            }
        }
        let (on_threads, mut failed) = (self.start_on_threads(others), Vec::new());
        // The last read usually ends last, so this order wakes the task least often.
        for (ended, accept, read) in started.into_iter().rev() {
            if ended.await.is_ok_and(|bytes| accept(&bytes)) { self.fill() } else { failed.push(read) }
        }
        for ended in [on_threads, self.start_on_threads(failed)].into_iter().flatten() {
            let _ = ended.await;
        }
    }

    /// Returns a channel that closes when the reads have finished, or `None` if there are none.
    fn start_on_threads(&self, reads: Vec<RowRead>) -> Option<oneshot::Receiver<()>> {
        (!reads.is_empty()).then(|| {
            let (done, ended) = oneshot::channel();
            self.start(reads, ROUND_LOOK_UPS_MAX, done);
            ended
        })
    }

    /// Like `start`, but blocks until the reads have finished.
    fn wait_for(&self, reads: Vec<RowRead>, threads_max: usize) {
        if !reads.is_empty() {
            let (done, ended) = mpsc::channel::<()>();
            self.start(reads, threads_max, done);
            let _ = block_in_place(|| ended.recv());
        }
    }
}

struct Counted<'a>(&'a AtomicU64);

impl<'a> Counted<'a> {
    fn new(count: &'a AtomicU64) -> Self {
        count.fetch_add(1, Relaxed);
        Self(count)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

type LookUp<'a> = (Address<'a>, ValuePart<'a>);

/// The lookups whose rows may not be in memory yet.
#[derive(Default)]
struct LookUps<'a> {
    waiting: Vec<LookUp<'a>>,
    /// The lookups that may need another read after the current round.
    unfinished: Vec<LookUp<'a>>,
    rounds: usize,
    /// The cutoff time and limit of a sweep found among the records.
    sweep: Option<(UnixMs, u32)>,
}

impl<'a> LookUps<'a> {
    fn add(&mut self, mut records: Records<'a>) {
        let mut args = Vec::new();
        while let Ok(Some(record)) = records.next(&mut args) {
            if let Record::Expire { until, limit } = record {
                self.sweep = Some((until, limit.min(LOOK_UPS_MAX as u32)));
            }
            if let Record::Command { db } = record
                && let Some(spec) = args.first().and_then(|name| find(name))
                && spec.arity.accepts(args.len())
            {
                for_each_look_up(spec, &args, |key, part| {
                    if self.waiting.len() < LOOK_UPS_MAX {
                        self.waiting.push((Address::new(db, key), part));
                    }
                });
            }
        }
    }

    fn is_done(&self) -> bool {
        self.waiting.is_empty() && self.unfinished.is_empty()
    }

    /// Probes the next round of lookups, and returns the reads that they need.
    fn probe(&mut self, store: &Store, credit: &Credit) -> Vec<RowRead> {
        if self.unfinished.is_empty() {
            self.unfinished.extend(self.waiting.drain(self.waiting.len().saturating_sub(ROUND_LOOK_UPS_MAX)..));
            self.rounds = 0;
        }
        self.rounds += 1;
        credit.spend(self.unfinished.len() as i64);
        let mut reads = Vec::new();
        self.unfinished.retain(|&(at, part)| {
            let Some(read) = store.missing_rows(at, part) else { return false };
            // Deduplicate, because all members of a collection need the key's row first.
            if reads.last() != Some(&read) {
                reads.push(read);
            }
            !part.ends_at_key() && self.rounds < ROUNDS_MAX
        });
        reads
    }
}

impl Shard {
    /// Waits until the rows that a batch will probably read are in memory.
    pub(crate) async fn prefetch_rows(&self, batch: &CommandBatch) {
        let _counted = (!batch.is_read_only()).then(|| Counted::new(&self.reads.prefetching_writes));
        let mut look_ups = LookUps::default();
        look_ups.add(Records::over(&batch.log));
        look_ups.add(Records::over(&batch.local));
        let (mut takes_turns, mut direct_bytes) = (true, DIRECT_MAX_BYTES);
        while !look_ups.is_done() {
            let probed = self.wait_for_read().await.map(|store| look_ups.probe(&store, &self.reads.credit));
            let Some(reads) = probed else { return };
            if !reads.is_empty() {
                // A batch waits out a standstill only once.
                let turn = if takes_turns { DISK_TURNS.take(reads.len()).await } else { None };
                takes_turns = turn.is_some();
                self.reads.credit.read(reads, &mut direct_bytes).await;
            }
        }
    }

    /// Like `prefetch_rows`, for another process's entry. Blocks the thread, before the state machine locks the store.
    pub(in crate::shard) fn prefetch_entry(&self, payload: &[u8]) {
        let mut look_ups = LookUps::default();
        match Header::read(payload) {
            Ok((header, records)) if !self.queue.is_own(&header) => look_ups.add(records),
            _ => return,
        }
        while !look_ups.is_done() {
            let reads = look_ups.probe(&self.replica(), &self.reads.credit);
            self.reads.credit.wait_for(reads, ROUND_LOOK_UPS_MAX);
        }
        if let Some((until, limit)) = look_ups.sweep {
            let reads = block_in_place(|| self.replica().missing_due_rows(until, limit as usize));
            self.reads.credit.wait_for(reads, SWEEP_THREADS);
        }
    }
}

impl Reads {
    /// Returns whether commands have recently waited for the disk, so that their rows should be prefetched.
    #[inline]
    pub(crate) fn prefetches_rows(&self) -> bool {
        self.credit.0.load(Relaxed) > 0
    }

    /// Starts the reads for an expiry sweep. `done` is dropped when all have finished.
    pub(in crate::shard) fn prefetch_for_sweep(&self, reads: Vec<RowRead>, done: impl Send + Sync + 'static) {
        self.credit.start(reads, SWEEP_THREADS, done);
    }

    /// Refills the credit if this thread has read from disk. Call after executing commands on the store.
    #[inline]
    pub(in crate::shard) fn note_disk_reads(&self, store: &Store) {
        if store.has_files() {
            self.credit.fill_if_disk_was_read();
        }
    }

    /// Returns the number of admitted batches with writes that are waiting for their rows before being submitted.
    pub(crate) fn prefetching_writes(&self) -> u64 {
        self.prefetching_writes.load(Relaxed)
    }
}

//! The log's threads.
//!
//! The writer thread does the writes that would block a runtime task. The sync thread does the periodic sync of
//! `everysec`, releases old segments and creates spare files. The threads of `overlap` start when a slow disk first needs
//! them. All sleep without a timer while they are idle.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::MutexGuard;

use super::file::{LogFile, StallReason};
use super::record::{self, Position};
use super::syncs::sync_alone;
use super::writer::{Caller, Progress};
use super::{FsyncPolicy, Shared, SharedLog, overlap, spares, storage};
use crate::limits::{LOG_SYNCS_IN_FLIGHT_MAX, LOG_UNSYNCED_MAX_BYTES};

/// The retry interval while the log lacks disk space or file descriptors.
const STALL_RETRY: Duration = Duration::from_millis(100);
const SYNC_PERIOD: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Close {
    Flush,
    Abandon,
}

#[derive(Default)]
pub(super) struct Orders {
    /// The queue has records for the writer thread.
    pub(super) work: bool,
    /// The queue has records for an overlapping thread.
    pub(super) overlap: bool,
    /// The number of overlapping threads, once they are started.
    overlappers: usize,
    /// The number of those that are writing or syncing.
    pub(super) overlapping: usize,
    /// Some segments may no longer be needed, for example after a purge.
    pub(super) collect: bool,
    /// The writer thread has asked the sync thread to release the unneeded segments.
    collect_in_background: bool,
    /// The size of the zero-filled spare file to create.
    pub(super) spare: Option<u64>,
    /// Bytes written under `everysec` since the last periodic sync began.
    pub(super) unsynced_bytes: u64,
    pub(super) close: Option<Close>,
}

impl Shared {
    /// Changes the threads' pending work and wakes the writer thread. A log without threads does the work at once.
    pub(super) fn order(&self, change: impl FnOnce(&mut Orders)) {
        let mut orders = self.orders.lock();
        change(&mut orders);
        let closing = orders.close.is_some();
        drop(orders);
        if !self.has_threads {
            run_orders(self, false);
            return;
        }
        self.writer_wake.notify_one();
        if closing {
            self.syncer_wake.notify_one();
            self.overlap_wake.notify_all();
        }
    }

    /// Has a thread write the queued records.
    pub(super) fn hand_over(&self) {
        if self.allows(Caller::Overlapper, false) && self.speed.wants_overlap() {
            let mut orders = self.orders.lock();
            if orders.overlappers > 0 {
                orders.overlap = true;
                // Otherwise the thread whose sync ends first takes the records.
                let has_room = orders.overlapping < self.speed.depth();
                drop(orders);
                if has_room {
                    self.overlap_wake.notify_one();
                }
                return;
            }
        }
        self.order(|orders| orders.work = true);
    }

    pub(super) fn is_closing(&self) -> bool {
        self.orders.lock().close.is_some()
    }

    pub(super) fn order_spare(&self, bytes: u64) {
        self.orders.lock().spare = Some(bytes);
        self.syncer_wake.notify_one();
    }

    /// Counts unsynced bytes, and wakes the sync thread for the first write or when the limit is reached.
    pub(super) fn sync_soon(&self, bytes: u64) {
        let mut orders = self.orders.lock();
        let before = orders.unsynced_bytes;
        orders.unsynced_bytes += bytes;
        let wake = before == 0 || (before < LOG_UNSYNCED_MAX_BYTES && orders.unsynced_bytes >= LOG_UNSYNCED_MAX_BYTES);
        drop(orders);
        if wake {
            self.syncer_wake.notify_one();
        }
    }
}

pub(super) fn start(shared: &Arc<Shared>) -> io::Result<Vec<JoinHandle<()>>> {
    let spawn = |name: &str, run: fn(&Shared)| {
        let shared = Arc::clone(shared);
        thread::Builder::new().name(name.to_owned()).spawn(move || run(&shared))
    };
    let writer = spawn("log-writer", run_writer)?;
    match spawn("log-syncer", run_syncer) {
        Ok(syncer) => Ok(vec![writer, syncer]),
        Err(error) => {
            shared.order(|orders| orders.close = Some(Close::Abandon));
            drop(writer.join());
            Err(error)
        }
    }
}

fn run_writer(shared: &Shared) {
    thread::scope(|scope| {
        let start = |_: &usize| {
            let builder = thread::Builder::new().name("log-overlap".to_owned());
            builder.spawn_scoped(scope, || overlap::run(shared)).is_ok()
        };
        serve_orders(shared, || (0..LOG_SYNCS_IN_FLIGHT_MAX).take_while(start).count());
    });
}

/// `start_overlappers` returns the number of threads that it could start.
fn serve_orders(shared: &Shared, start_overlappers: impl Fn() -> usize) {
    let mut stalled = false;
    loop {
        let mut orders = shared.orders.lock();
        if orders.overlappers == 0 && shared.speed.wants_overlap() {
            orders.overlappers = start_overlappers();
        }
        let retry_at = Instant::now() + STALL_RETRY;
        while orders.close.is_none() {
            // On a full disk, retry only on the timer, so that new appends do not make this thread spin.
            if stalled {
                if shared.writer_wake.wait_until(&mut orders, retry_at).timed_out() {
                    break;
                }
            } else if orders.work || orders.collect {
                break;
            } else {
                shared.writer_wake.wait(&mut orders);
            }
        }
        drop(orders);
        match run_orders(shared, stalled) {
            Some(still) => stalled = still,
            None => return,
        }
    }
}

/// Does the pending work in `Orders`. Returns whether the log is stalled, or `None` once it is closed.
fn run_orders(shared: &Shared, was_stalled: bool) -> Option<bool> {
    let mut orders = shared.orders.lock();
    orders.work = false;
    let close = orders.close;
    let collect = std::mem::take(&mut orders.collect) || (close.is_some() && orders.collect_in_background);
    drop(orders);
    if close == Some(Close::Abandon) {
        return None;
    }
    if close.is_some() {
        shared.queue.lock().closed = true;
        storage::queue_everything(shared);
    }
    // One batch is enough, because records queued in the meantime wake the writer thread again. That does not apply
    // when closing, or without threads.
    let takes = if close.is_some() || !shared.has_threads { usize::MAX } else { 1 };
    let stalled = shared.with_writer(|writer| writer.flush(shared, Caller::Thread, takes)) == Progress::Stalled;
    if was_stalled && !stalled {
        tracing::warn!(dir = %shared.dir.display(), "the log can grow again");
    }
    let _last = close.map(|_| shared.collecting.lock());
    if collect && shared.failed.get().is_none() {
        if stalled {
            shared.orders.lock().collect = true;
        } else if shared.has_threads && close.is_none() {
            shared.orders.lock().collect_in_background = true;
            shared.syncer_wake.notify_one();
        } else {
            collect_segments(shared);
        }
    }
    if close.is_some() {
        finish(shared);
        return None;
    }
    Some(stalled)
}

/// Releases the unneeded segments while writes continue. Returns false if the log is stalled.
fn collect(shared: &Shared) -> io::Result<bool> {
    let count = shared.with_writer(|writer| writer.count_unneeded(shared))?;
    if count == 0 {
        return Ok(true);
    }
    // A purge takes effect in memory once queued, but must be durable before segments are released.
    match sync_queued(shared) {
        Err(error) if error.kind() == io::ErrorKind::StorageFull => return Ok(false),
        synced => synced?,
    }
    let durable =
        shared.with_writer(|writer| writer.give_up(shared, count)).and_then(|()| shared.files.sync_dir(&shared.dir));
    shared.with_writer(|writer| {
        writer.spares.are_unsynced = false;
        durable.inspect_err(|_| writer.spares.clear(shared)).map(|()| true)
    })
}

fn collect_segments(shared: &Shared) {
    match collect(shared) {
        Ok(true) => {}
        Ok(false) => {
            shared.orders.lock().collect = true;
            shared.writer_wake.notify_one();
        }
        Err(error) if StallReason::of(&error).is_some() => {
            tracing::warn!(%error, "old log segments cannot be deleted now");
        }
        Err(error) => shared.fail(&format!("deleting old log segments failed: {error}")),
    }
}

/// Syncs the log and records a clean shutdown: everything that was acknowledged is on disk.
fn finish(shared: &Shared) {
    if shared.failed.get().is_some() || shared.stall.load(Acquire) != 0 {
        // Fail the waiters, so that they can stop. A raft core may be among them.
        let error = io::Error::other("the raft log was closed before this could be written");
        shared.with_writer(|writer| writer.abandon(shared, &error));
        return;
    }
    shared.with_writer(|writer| {
        writer.spares.clear(shared);
        if let Err(error) = writer.trim().and_then(|()| sync_alone(shared, &*writer.file)) {
            shared.fail(&format!("syncing the raft log failed: {error}"));
            return;
        }
        writer.note_synced(shared, writer.position());
        writer.is_closing = true;
        record::put_synced(&mut shared.queue.lock().bytes, writer.synced);
        writer.marked = writer.synced;
        writer.flush(shared, Caller::Thread, usize::MAX);
    });
}

fn run_syncer(shared: &Shared) {
    let mut last = Instant::now();
    loop {
        let mut orders = shared.orders.lock();
        while orders.close.is_none() && orders.spare.is_none() && !orders.collect_in_background {
            let left = SYNC_PERIOD.saturating_sub(last.elapsed());
            if orders.unsynced_bytes == 0 {
                shared.syncer_wake.wait(&mut orders);
            } else if left.is_zero() || orders.unsynced_bytes >= LOG_UNSYNCED_MAX_BYTES {
                break;
            } else {
                shared.syncer_wake.wait_for(&mut orders, left);
            }
        }
        if orders.close.is_some() {
            return;
        }
        let is_sync_due = orders.unsynced_bytes > 0 && last.elapsed() >= SYNC_PERIOD;
        if std::mem::take(&mut orders.collect_in_background) {
            // Locking with `orders` held is safe, because the writer thread takes this lock only when closing.
            let _collecting = shared.collecting.lock();
            MutexGuard::unlocked(&mut orders, || collect_segments(shared));
            if !is_sync_due || orders.close.is_some() {
                continue;
            }
        }
        if let Some(bytes) = orders.spare.take() {
            drop(orders);
            spares::fill(shared, bytes);
            continue;
        }
        orders.unsynced_bytes = 0;
        drop(orders);
        last = Instant::now();
        if shared.policy() == FsyncPolicy::EverySec {
            sync_in_background(shared);
        }
    }
}

/// Syncs the records written so far, without blocking further writes.
fn sync_in_background(shared: &Shared) {
    let (file, upto) = shared.with_writer(|writer| (Arc::clone(&writer.file), writer.position()));
    // An error has already been logged, and fails later appends.
    drop(sync_upto(shared, &*file, upto));
}

fn sync_upto(shared: &Shared, file: &dyn LogFile, upto: Position) -> io::Result<()> {
    sync_alone(shared, file)?;
    shared.with_writer(|writer| writer.note_synced(shared, upto));
    Ok(())
}

impl SharedLog {
    /// Makes all earlier appends durable under any policy, except for entries that [`FsyncPolicy::Memory`] keeps in
    /// memory. Blocking. [`io::ErrorKind::StorageFull`] is transient; any other error means that the log has failed.
    pub fn sync(&self) -> io::Result<()> {
        sync_queued(&self.shared)
    }
}

fn sync_queued(shared: &Shared) -> io::Result<()> {
    let (progress, file, upto, synced) = shared.with_writer(|writer| {
        let progress = writer.flush(shared, Caller::Thread, 1);
        (progress, Arc::clone(&writer.file), writer.position(), writer.synced)
    });
    match shared.failure() {
        Some(error) => Err(error),
        None if progress == Progress::Stalled => Err(io::Error::from(io::ErrorKind::StorageFull)),
        None if synced >= upto => Ok(()),
        None => sync_upto(shared, &*file, upto),
    }
}

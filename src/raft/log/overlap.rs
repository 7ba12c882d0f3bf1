//! Overlaps the syncs of a slow disk, so that a batch need not wait for the previous batch's sync.
//!
//! Each of these threads writes one batch under the writer's lock, so writes stay in order. It then syncs without the
//! lock. Anything unusual, such as a new segment or a full disk, is left to the writer thread.
//!
//! # Invariants
//! - The descriptors are opened while the whole segment is on disk, so each reports every later failure (`syncs`).
//! - A batch is acknowledged only when its own sync and those of all earlier batches have succeeded.
//! - From feature level 9, a batch is padded to the end of its page. The kernel writes a page only once at a time, so
//!   a sync that shared a page with the previous one would wait for it.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;
use std::time::Instant;

use parking_lot::MutexGuard;

use super::Shared;
use super::file::{Access, LogFile};
use super::queue::Waiter;
use super::record::Position;
use super::syncs::{Sample, sync_beside};
use super::writer::{Caller, Progress, Writer};
use crate::limits::LOG_SYNCS_IN_FLIGHT_MAX;

/// The part of the writer's state that concerns overlapping syncs.
#[derive(Default)]
pub(super) struct Overlap {
    /// The current segment's descriptors that no sync is using. `None` until they are needed.
    idle: Option<Vec<Arc<dyn LogFile>>>,
    /// The batches that are written and not acknowledged, oldest first.
    in_flight: VecDeque<Written>,
    /// The sync that the holder of the writer must run after unlocking it.
    due: Option<DueSync>,
}

struct Written {
    end: Position,
    waiters: Vec<Waiter>,
    is_synced: bool,
}

struct DueSync {
    file: Arc<dyn LogFile>,
    end: Position,
    is_overlapped: bool,
}

impl Overlap {
    pub(super) fn has_descriptor(&self) -> bool {
        self.idle.as_ref().is_some_and(|idle| !idle.is_empty())
    }

    pub(super) fn close_descriptors(&mut self) {
        self.idle = None;
    }

    /// Adds a batch that is written up to `end`. Requires [`Self::has_descriptor`].
    pub(super) fn begin(&mut self, end: Position, waiters: Vec<Waiter>) {
        let file = self.idle.as_mut().and_then(Vec::pop).expect("the writer has checked for a descriptor");
        assert!(self.due.is_none(), "each batch needs its own sync");
        self.due = Some(DueSync { file, end, is_overlapped: !self.in_flight.is_empty() });
        self.in_flight.push_back(Written { end, waiters, is_synced: false });
    }

    /// Acknowledges the batches up to `synced`.
    pub(super) fn acknowledge(&mut self, synced: Position) {
        let count = self.in_flight.iter().take_while(|batch| batch.end <= synced).count();
        self.in_flight.drain(..count).flat_map(|batch| batch.waiters).for_each(|waiter| waiter.complete(Ok(())));
    }

    pub(super) fn fail(&mut self, error: &io::Error) {
        self.in_flight.drain(..).flat_map(|batch| batch.waiters).for_each(|waiter| waiter.fail(error));
    }
}

impl Writer {
    fn write_overlapped(&mut self, shared: &Shared) -> Progress {
        if self.overlap.idle.is_none() && self.synced == self.position() {
            let opened = (0..LOG_SYNCS_IN_FLIGHT_MAX).map(|_| self.file.reopen(Access::Cached));
            // Without descriptors, the writer thread syncs this segment's batches one by one.
            self.overlap.idle = Some(opened.collect::<io::Result<_>>().unwrap_or_default());
        }
        // A batch that a full disk has left behind would be a second one, and this thread runs only one sync.
        if !self.overlap.has_descriptor() || !self.batch.is_empty() || shared.has_unsynced_name.load(Acquire) {
            return Progress::NeedsThread;
        }
        self.flush(shared, Caller::Overlapper, 1)
    }

    fn end_sync(&mut self, shared: &Shared, sync: DueSync, begun: Instant) {
        if let Some(error) = shared.failure() {
            return self.overlap.fail(&error);
        }
        let Overlap { idle, in_flight, .. } = &mut self.overlap;
        if let Some(idle) = idle.as_mut().filter(|_| sync.end.segment == self.segment) {
            idle.push(sync.file);
        }
        let is_contended = in_flight.len() > 1 || !shared.queue.lock().is_empty();
        shared.speed.note(Sample { took: begun.elapsed(), is_overlapped: sync.is_overlapped, is_contended });
        if let Some(batch) = in_flight.iter_mut().find(|batch| batch.end == sync.end && !batch.is_synced) {
            batch.is_synced = true;
        }
        if let Some(end) = in_flight.iter().take_while(|batch| batch.is_synced).last().map(|batch| batch.end) {
            self.note_synced(shared, end);
        }
    }
}

/// The loop of one overlapping thread.
pub(super) fn run(shared: &Shared) {
    let mut orders = shared.orders.lock();
    while orders.close.is_none() {
        if orders.overlap && orders.overlapping < shared.speed.depth() {
            orders.overlap = false;
            orders.overlapping += 1;
            MutexGuard::unlocked(&mut orders, || write_and_sync(shared));
            orders.overlapping -= 1;
        } else {
            shared.overlap_wake.wait(&mut orders);
        }
    }
}

fn write_and_sync(shared: &Shared) {
    let mut guard = shared.writer.lock();
    let (writer, begun) = (guard.as_mut().expect("an open log has a writer"), Instant::now());
    let progress = writer.write_overlapped(shared);
    let due = writer.overlap.due.take();
    MutexGuard::unlock_fair(guard);
    if progress == Progress::Idle {
        shared.hand_over_queue();
    } else {
        shared.order(|orders| orders.work = true);
    }
    if let Some(sync) = due {
        // An error has failed the log, which `end_sync` checks.
        drop(sync_beside(shared, &*sync.file));
        shared.with_writer(|writer| writer.end_sync(shared, sync, begun));
    }
}

//! The writer. Whichever task or thread holds it writes the queued records of all groups.
//!
//! With `appendfsync everysec` or `no`, the caller of `append` takes the writer if it is free, which avoids a thread
//! switch ("combining"). If the writer is taken, its holder writes the records. With `always`, the caller takes the
//! writer only on a quick disk, and the syncs of a slow one `overlap`. The writer thread handles everything else: votes,
//! new segments and a full disk.
//!
//! Each batch gets one write and at most one sync. Its waiters are notified only when it is as durable as required. A
//! batch that is synced at once is written past the page cache (`direct`), unless the disk is slow: a direct write
//! waits for the disk, and so could not overlap.
//!
//! In a preallocated file (see `spares`), a write is padded with zeros to the end of the page. The first write to a
//! page then covers all of it, so the kernel need not read it first.
//!
//! A full disk is not reported as an error, because openraft would stop the group. The partial write is truncated and
//! the batch is retried: after deleting the spare files, then with space from the reserve, and then until space is
//! freed. A lack of file descriptors is retried too. Any other error is fatal. So is every failed sync of a segment in
//! use, even on a full disk: the kernel may have dropped the dirty pages, and the next sync would not report that.
//!
//! Under `everysec` and `no`, entries are acknowledged before they are on disk. The log records this in advance with an
//! `early` record, and always syncs the batch that contains such a record. So after a power loss, recovery can tell
//! whether entries may be missing, whatever the policy is by then.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::time::Instant;

use super::direct::DirectWriter;
use super::file::{LogFile, PAGE_BYTES, StallReason, write_all, write_slices};
use super::group::GroupInner;
use super::overlap::Overlap;
use super::queue::{Batch, Waiter};
use super::record::{self, Framer, Position};
use super::segment::{self, HEADER_BYTES, Header};
use super::spares::{Spare, Spares};
use super::syncs::{Sample, counted_sync, sync_alone};
use super::{FsyncPolicy, Segment, Shared, damage};
use crate::disk::Purpose;
use crate::level::Level;
use crate::limits::LOG_GROW_MAX_BYTES;

/// A segment that is no longer written to.
pub(super) struct Closed {
    pub(super) segment: u64,
    pub(super) bytes: u64,
    pub(super) tops: LastEntries,
    /// The segment is partly unreadable.
    pub(super) is_damaged: bool,
    /// The next segment, or the end of this one, is missing.
    pub(super) precedes_gap: bool,
}

impl Closed {
    pub(super) fn new(segment: u64, bytes: u64, tops: LastEntries) -> Self {
        Self { segment, bytes, tops, is_damaged: false, precedes_gap: false }
    }

    /// A segment with or before a hole is kept until all groups have recovered, so that every start detects the hole.
    fn is_unneeded(&self, shared: &Shared, has_unrecovered_groups: bool) -> bool {
        !(has_unrecovered_groups && (self.is_damaged || self.precedes_gap)) && self.tops.are_unneeded(shared)
    }
}

/// The highest entry index of each group in a segment.
#[derive(Default)]
pub(super) struct LastEntries(HashMap<u32, Top>);

struct Top {
    index: u64,
    /// The group's reset count (`life`) when the entry was written.
    life: u64,
}

impl LastEntries {
    pub(super) fn note(&mut self, group: u32, inner: &GroupInner, index: u64) {
        let top = self.0.entry(group).or_insert(Top { index, life: inner.life });
        let before = if top.life == inner.life { top.index } else { 0 };
        *top = Top { index: index.max(before), life: inner.life };
    }

    /// Returns whether each group with entries in the segment was reset, is empty, or has purged past them.
    fn are_unneeded(&self, shared: &Shared) -> bool {
        let groups = shared.groups.read();
        self.0
            .iter()
            .all(|(id, top)| groups.get(id).is_some_and(|group| !group.inner.lock().needs(top.index, top.life)))
    }
}

pub(super) struct Writer {
    pub(super) file: Arc<dyn LogFile>,
    pub(super) framer: Framer,
    pub(super) segment: u64,
    /// The offset of the next record. Everything before it is completely written.
    pub(super) offset: u64,
    /// The length of the file. Writes beyond it extend the file.
    pub(super) allocated: u64,
    pub(super) spares: Spares,
    /// Each group's highest entry index in the current segment.
    pub(super) tops: LastEntries,
    pub(super) closed: VecDeque<Closed>,
    /// The next write must start a new segment: this one was sealed or has an old format, or a failed rotation may
    /// already have given the next one its final name.
    pub(super) is_over: bool,
    /// The value of the last `early` record: entries are acknowledged before they are synced.
    pub(super) is_early: bool,
    /// The log is closing, so the remaining writes are synced.
    pub(super) is_closing: bool,
    /// Everything before this position is durable.
    pub(super) synced: Position,
    /// The position in the last `synced` record.
    pub(super) marked: Position,
    /// The warning that corrupt segments are being retained has been logged.
    pub(super) has_warned: bool,
    /// Completely unreadable segments, which stay in place while any group may lack their data.
    pub(super) lost: Vec<u64>,
    /// The batch that is being written, or is waiting for disk space.
    pub(super) batch: Batch,
    pub(super) direct: DirectWriter,
    pub(super) overlap: Overlap,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Caller {
    /// A runtime task, which must not block for long.
    Task,
    /// A thread that syncs after it has released the writer; see `overlap`.
    Overlapper,
    Thread,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Progress {
    /// Everything that was queued before the call is written, or has failed.
    Idle,
    /// The writer thread must continue the work.
    NeedsThread,
    /// The log is out of disk space or file descriptors.
    Stalled,
}

impl Writer {
    pub(super) fn position(&self) -> Position {
        Position { segment: self.segment, offset: self.offset }
    }

    /// Writes the pending batch, then further batches from the queue, until the queue is empty or `takes` batches have
    /// been taken.
    ///
    /// The limit is needed because the queue may never be empty under load, and a task that waits for the writer may be
    /// holding a shard's store lock.
    pub(super) fn flush(&mut self, shared: &Shared, caller: Caller, mut takes: usize) -> Progress {
        loop {
            if caller != Caller::Thread && !(self.is_routine(shared) && shared.allows(caller, self.batch.must_sync)) {
                return Progress::NeedsThread;
            }
            if self.batch.is_empty() {
                let mut queue = shared.queue.lock();
                if queue.is_empty() || takes == 0 {
                    return Progress::Idle;
                }
                if !shared.allows(caller, queue.must_sync) {
                    return Progress::NeedsThread;
                }
                takes -= 1;
                let closed = queue.closed;
                std::mem::swap(&mut *queue, &mut self.batch);
                queue.closed = closed;
                drop(queue);
                shared.room.notify_waiters();
                if self.marked < self.synced {
                    record::put_synced(&mut self.batch.bytes, self.synced);
                    self.marked = self.synced;
                }
            }
            if let Some(error) = shared.failure() {
                self.fail_batch(&error);
                continue;
            }
            if shared.files_missing.load(Relaxed) {
                shared.stall.store(StallReason::FilesMissing as u8, Release);
                return Progress::Stalled;
            }
            match shared.disk_timer.time_write(self.batch.len() as u64, || self.write_batch(shared, caller)) {
                Ok(is_sync_due) => {
                    shared.stall.store(0, Release);
                    self.complete_batch(shared, is_sync_due);
                }
                Err(error) => match StallReason::of(&error) {
                    Some(reason) if reason.is_out_of_space() && !self.spares.is_empty() => self.spares.clear(shared),
                    Some(reason) if reason.is_out_of_space() && self.draw_on_reserve(shared) => {}
                    Some(reason) => {
                        if shared.stall.swap(reason as u8, Release) == 0 {
                            let lacking = if reason.is_out_of_space() { "disk space" } else { "a file descriptor" };
                            tracing::error!(dir = %shared.dir.display(), %error, "the log cannot grow; writes are blocked until {lacking} is freed");
                        }
                        return Progress::Stalled;
                    }
                    None => {
                        shared.fail(&format!("writing the raft log in {} failed: {error}", shared.dir.display()));
                        self.fail_batch(&error);
                    }
                },
            }
        }
    }

    /// Releases space from the reserve for the batch. Returns false if none is available.
    fn draw_on_reserve(&self, shared: &Shared) -> bool {
        let frees_segments =
            self.closed.front().is_some_and(|closed| closed.is_unneeded(shared, shared.has_unrecovered_groups()));
        let purpose = if frees_segments || self.is_closing { Purpose::Recovery } else { Purpose::Log };
        shared.reserve.draw(self.batch.len() as u64, purpose)
    }

    /// Returns whether the next batch needs no more than a write and a sync.
    fn is_routine(&self, shared: &Shared) -> bool {
        self.is_early == self.wants_early(shared) && shared.stall.load(Acquire) == 0 && !self.is_segment_over(shared)
    }

    /// Returns whether entries should be acknowledged before they are synced.
    fn wants_early(&self, shared: &Shared) -> bool {
        shared.policy() != FsyncPolicy::Always && !self.is_closing
    }

    fn is_segment_over(&self, shared: &Shared) -> bool {
        self.is_over
            || self.offset >= shared.segment_bytes
            || (self.spares.has_usable() && shared.policy() == FsyncPolicy::Always && self.has_grown(shared))
    }

    /// Returns whether the segment is being extended, and is large enough that a preallocated file would pay off.
    fn has_grown(&self, shared: &Shared) -> bool {
        self.offset >= self.allocated && self.offset >= LOG_GROW_MAX_BYTES.min(shared.segment_bytes / 4)
    }

    pub(super) fn trim(&mut self) -> io::Result<()> {
        if self.allocated > self.offset {
            self.file.truncate(self.offset)?;
            self.allocated = self.offset;
        }
        Ok(())
    }

    pub(super) fn abandon(&mut self, shared: &Shared, error: &io::Error) {
        self.fail_batch(error);
        let queue = std::mem::take(&mut *shared.queue.lock());
        shared.queue.lock().closed = queue.closed;
        self.batch = queue;
        self.fail_batch(error);
        shared.room.notify_waiters();
    }

    fn fail_batch(&mut self, error: &io::Error) {
        self.overlap.fail(error);
        self.batch.waiters.drain(..).for_each(|waiter| waiter.fail(error));
        self.batch.clear();
    }

    /// Records that the log is on disk up to `upto`, and acknowledges the batches that were waiting for that.
    pub(super) fn note_synced(&mut self, shared: &Shared, upto: Position) {
        self.synced = self.synced.max(upto);
        shared.note_synced(self.synced);
        self.overlap.acknowledge(self.synced);
    }

    /// Writes the sealed batch at the current offset.
    fn write_records(&mut self, may_be_direct: bool) -> io::Result<()> {
        let (records, end) = (self.batch.bytes.len(), self.offset + self.batch.len() as u64);
        let page_end = end.next_multiple_of(PAGE_BYTES);
        if may_be_direct
            && page_end <= self.allocated
            && self.direct.write(&*self.file, &self.batch.slices(), self.offset)?
        {
            return Ok(());
        }
        self.batch.bytes.resize(records + page_end.min(self.allocated).saturating_sub(end) as usize, 0);
        let written = write_slices(&*self.file, &mut self.batch.slices(), self.offset);
        self.batch.bytes.truncate(records);
        written
    }

    /// Writes the batch, and syncs it if required. Returns true if the sync is left to the caller.
    fn write_batch(&mut self, shared: &Shared, caller: Caller) -> io::Result<bool> {
        if self.is_segment_over(shared) {
            self.rotate(shared)?;
        }
        let start = self.offset;
        let queued = self.batch.bytes.len();
        let is_early = self.wants_early(shared);
        let changes = is_early != self.is_early;
        if changes {
            record::put_early(&mut self.batch.bytes, is_early);
        }
        let is_always = !is_early && !changes;
        let is_sync_due = is_always && caller == Caller::Overlapper && self.overlap.has_descriptor();
        let unpadded = self.batch.len() as u64;
        if is_sync_due && Level::PADDED_LOG.is_in_force() {
            record::put_padding(&mut self.batch.bytes, start + unpadded);
        }
        let end = start + self.batch.len() as u64;
        self.framer.seal_around(&mut self.batch.bytes, &self.batch.payloads);
        let sync = !is_sync_due && (self.batch.must_sync || !is_early || changes);
        let begun = (sync && is_always).then(Instant::now);
        let written = self
            .write_records(begun.is_some() && !shared.speed.is_slow())
            .and_then(|()| if sync { sync_alone(shared, &*self.file) } else { Ok(()) });
        if let Err(error) = written {
            self.batch.bytes.truncate(queued);
            // If the truncation fails, the end of the log is unknown, which is fatal.
            self.allocated = start;
            return Err(match self.file.truncate(start) {
                Ok(()) => error,
                Err(cut) => io::Error::other(format!("{error}; truncating the partial write also failed: {cut}")),
            });
        }
        self.is_early = is_early;
        self.offset = end;
        self.allocated = self.allocated.max(end);
        let stats = &shared.stats;
        stats.bytes.fetch_add(end - start, Relaxed);
        stats.current_bytes.store(end, Relaxed);
        stats.writes.fetch_add(1, Relaxed);
        stats.appends.fetch_add(self.batch.entries, Relaxed);
        if let Some(per_entry) = (end - start - unpadded).checked_div(self.batch.entries) {
            stats.padding_bytes.store(per_entry, Relaxed);
        }
        if let Some(begun) = begun {
            let is_contended = !shared.queue.lock().is_empty();
            shared.speed.note(Sample { took: begun.elapsed(), is_overlapped: false, is_contended });
        }
        if sync {
            self.note_synced(shared, self.position());
        } else if shared.policy() == FsyncPolicy::EverySec {
            shared.sync_soon(end - start);
        }
        if shared.policy() == FsyncPolicy::Always && self.has_grown(shared) {
            self.spares.order(shared, self.segment, self.offset);
        }
        Ok(is_sync_due)
    }

    fn complete_batch(&mut self, shared: &Shared, is_sync_due: bool) {
        let start = self.offset - self.batch.len() as u64;
        for placement in self.batch.placements.drain(..) {
            let mut inner = placement.group.inner.lock();
            let at = Position { segment: self.segment, offset: start + placement.offset };
            if let Some(last) = inner.place_next(at) {
                self.tops.note(placement.group.id, &inner, last);
            }
        }
        debug_assert!(self.offset >= HEADER_BYTES as u64 && shared.stall.load(Relaxed) == 0);
        if is_sync_due {
            self.overlap.begin(self.position(), std::mem::take(&mut self.batch.waiters));
        } else {
            let may_be_unsynced = self.is_early && !self.batch.must_sync;
            assert!(may_be_unsynced || self.synced == self.position(), "an acknowledged batch must be synced");
        }
        for waiter in self.batch.waiters.drain(..) {
            debug_assert!(self.batch.must_sync || !matches!(waiter, Waiter::Synced(_)), "a vote must force a sync");
            waiter.complete(Ok(()));
        }
        self.batch.clear();
    }

    /// Starts a new segment with the state of every group, so that this state does not depend on older segments. The
    /// old segment is synced before the new one is renamed, so only the last segment can have a torn tail.
    pub(super) fn rotate(&mut self, shared: &Shared) -> io::Result<()> {
        self.trim()?;
        self.is_over = true;
        let segment = self.segment + 1;
        let spare = if self.spares.has_usable() { self.spares.pop(shared) } else { None };
        let allocated = spare.as_ref().map_or(0, |spare| spare.bytes);
        let (new, length) = create(shared, segment, (self.position(), Some(&*self.file)), self.is_early, spare)?;
        if shared.policy() == FsyncPolicy::EverySec {
            // Defer the directory sync to the next log sync. Until then, nothing in the new segment counts as synced.
            shared.has_unsynced_name.store(true, Release);
            self.note_synced(shared, self.position());
        } else {
            shared.files.sync_dir(&shared.dir)?;
            self.note_synced(shared, Position { segment, offset: length });
        }
        shared.segments.write().insert(segment, new.clone());
        let old = Closed::new(self.segment, self.offset, std::mem::take(&mut self.tops));
        self.closed.push_back(old);
        self.framer = Framer::new(&new.header);
        self.file = new.file;
        self.direct = DirectWriter::default();
        self.overlap.close_descriptors();
        self.is_over = false;
        self.segment = segment;
        self.offset = length;
        self.allocated = allocated.max(length);
        self.marked = self.synced;
        shared.stats.segments.store(self.closed.len() as u64 + 1, Relaxed);
        shared.stats.bytes.fetch_add(length, Relaxed);
        shared.stats.current_bytes.store(length, Relaxed);
        Ok(())
    }

    /// Returns the segment in which the last `bytes` of the log start.
    pub(super) fn segment_of_tail(&self, bytes: u64) -> u64 {
        let (mut segment, mut length) = (self.segment, self.offset);
        for closed in self.closed.iter().rev() {
            if length >= bytes {
                break;
            }
            segment = closed.segment;
            length += closed.bytes;
        }
        segment
    }

    pub(super) fn bytes_before(&self, segment: u64) -> u64 {
        self.closed.iter().take_while(|closed| closed.segment < segment).map(|closed| closed.bytes).sum()
    }

    /// Returns how many of the oldest segments are no longer needed. The purge records may not be on disk yet.
    pub(super) fn count_unneeded(&mut self, shared: &Shared) -> io::Result<usize> {
        let has_unrecovered_groups = shared.has_unrecovered_groups();
        if !has_unrecovered_groups {
            self.lost.drain(..).try_for_each(|number| damage::quarantine_segment(shared, number))?;
        }
        let count = self.closed.iter().take_while(|closed| closed.is_unneeded(shared, has_unrecovered_groups)).count();
        let is_held =
            has_unrecovered_groups && self.closed.get(count).is_some_and(|closed| closed.is_unneeded(shared, false));
        if is_held && !std::mem::replace(&mut self.has_warned, true) {
            damage::report_kept(shared);
        }
        Ok(count)
    }

    /// Deletes up to `count` of the oldest segments, or keeps them as spares or, if corrupt, for diagnosis. The caller
    /// must sync the directory.
    pub(super) fn give_up(&mut self, shared: &Shared, count: usize) -> io::Result<()> {
        self.spares.are_unsynced = true;
        let given_up =
            (0..count.min(self.count_unneeded(shared)?)).try_for_each(|_| self.release_oldest_segment(shared));
        shared.stats.segments.store(self.closed.len() as u64 + 1, Relaxed);
        given_up
    }

    /// Releases the oldest closed segment. On failure it remains the oldest, because releasing a later one first would
    /// look like a missing segment at the next start.
    fn release_oldest_segment(&mut self, shared: &Shared) -> io::Result<()> {
        let Some(closed) = self.closed.front() else { return Ok(()) };
        let (segment, bytes) = (closed.segment, closed.bytes);
        let old = shared.segments.write().remove(&segment);
        let done = match &old {
            Some(_) if closed.is_damaged => damage::quarantine_segment(shared, segment),
            Some(old) => self.spares.keep_or_remove(shared, old, bytes),
            None => Ok(()),
        };
        if let (Err(_), Some(old)) = (&done, old) {
            shared.segments.write().insert(segment, old);
            return done;
        }
        self.closed.pop_front();
        shared.stats.bytes.fetch_sub(bytes, Relaxed);
        Ok(())
    }
}

/// Creates a segment with the state of all groups, reusing `spare` if given. Returns the segment and its length.
///
/// The `old` segment is synced up to `before`, and then the new file is renamed. The rename is not durable yet.
pub(super) fn create(
    shared: &Shared,
    segment: u64,
    (before, old): (Position, Option<&dyn LogFile>),
    is_early: bool,
    spare: Option<Spare>,
) -> io::Result<(Segment, u64)> {
    let header = Header::new(shared.log_id, segment);
    let mut state = Vec::new();
    record::put_early(&mut state, is_early);
    for group in shared.groups.read().values() {
        let inner = group.inner.lock();
        // A group with an unsettled loss needs no `reset` or `untrusted` record: every start detects the hole.
        if !inner.doubt.is_any() {
            if inner.has_begun_anew() {
                record::put_reset(&mut state, group.id);
            }
            record::put_untrusted(&mut state, group.id, group.is_untrusted.load(Acquire));
        }
        if let Some(vote) = inner.vote.as_ref().filter(|_| inner.doubt.votes == 0) {
            record::put_vote(&mut state, group.id, vote);
        }
        if let Some(purged) = &inner.purged {
            record::put_purge(&mut state, group.id, purged);
        }
        // Unwritten entries follow this record and may be lost in a crash, so they must not be recorded as committed.
        if let Some(committed) = inner.committed.as_ref().filter(|id| inner.is_written(id.index)) {
            record::put_committed(&mut state, group.id, committed);
        }
    }
    let mut bytes = header.encode().to_vec();
    record::put_opened(&mut bytes, &shared.boot_id);
    record::put_synced(&mut bytes, before);
    // The head is synced before the rename, so it can declare itself as synced.
    let end = (bytes.len() + record::SYNCED_BYTES + state.len()) as u64;
    record::put_synced(&mut bytes, Position { segment, offset: end });
    bytes.append(&mut state);
    assert_eq!(bytes.len() as u64, end, "the head must end at the position that it declares as synced");
    Framer::new(&header).seal(&mut bytes[HEADER_BYTES..]);
    let (file, temporary) = match spare {
        Some(spare) => (Some(spare.file), spare.path),
        None => (None, segment::temporary_path(&shared.dir, segment)),
    };
    let reused = u64::from(file.is_some());
    let write = || {
        let file = file.map_or_else(|| shared.files.create(&temporary), Ok)?;
        write_all(&*file, &bytes, 0)?;
        // Nothing depends on this file yet, so running out of space here is not fatal. The retry uses a new file.
        let sync_new = || counted_sync(shared, &*file);
        std::thread::scope(|scope| {
            let beside =
                shared.has_threads.then(|| std::thread::Builder::new().spawn_scoped(scope, sync_new).ok()).flatten();
            old.map_or(Ok(()), |old| sync_alone(shared, old))?;
            beside.map_or_else(sync_new, |thread| thread.join().expect("a sync does not panic"))
        })?;
        shared.files.rename(&temporary, &segment::path(&shared.dir, segment))?;
        Ok(file)
    };
    match write() {
        Ok(file) => {
            shared.stats.reused.fetch_add(reused, Relaxed);
            Ok((Segment { file, header }, bytes.len() as u64))
        }
        Err(error) => {
            // The partial file is useless, and its space may be needed for the retry.
            drop(shared.files.remove(&temporary));
            Err(error)
        }
    }
}

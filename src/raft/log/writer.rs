//! The writer: its holder writes everything queued, for all groups.
//!
//! With `appendfsync everysec` or `no` the caller of `append` takes the writer itself when it is
//! free, and so needs no other thread ("combining"); when it is taken, its holder will find the
//! records. With `always` it does so while syncs are quicker than the two changes of thread that
//! it saves. For slow syncs, for votes, for a new segment and while the disk is full, the log's own
//! thread does the work, because it may block for long.
//!
//! One batch goes through: one write, at most one sync, placement in the groups' indexes, then
//! the waiters. Nothing of a batch is placed or reported before all of it is as durable as asked.
//!
//! In a file that had its size before (see `spares`), a write is filled up with zeros to the end of the page: a page that
//! is no longer in memory need not be read then, since its first write covers it.
//!
//! A full disk is not an error: openraft would stop the group. What was written of the batch is
//! truncated, and the batch is retried: first with space from the reserve, then until there is room. Any other error is
//! final, and so is every error of a sync, a full disk too: the operating system may have dropped what it could not
//! write, and the next sync would say nothing of it.
//!
//! Under `everysec` and `no`, entries count as written before they are on disk. The log says so beforehand (`early`): the first
//! batch after a change of the policy is synced in any case. So after a power loss it is known whether
//! entries may be missing, whatever the policy is by then.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::time::{Duration, Instant};

use super::file::{LogFile, PAGE_BYTES, StallReason, write_all, write_slices};
use super::group::GroupInner;
use super::queue::Batch;
use super::record::{self, Framer, Position};
use super::segment::{self, HEADER_BYTES, Header};
use super::spares::{Spare, Spares};
use super::{FsyncPolicy, Segment, Shared, damage};
use crate::disk::Purpose;
use crate::limits::LOG_GROW_MAX_BYTES;

/// A sync of `everysec` that takes longer than this counts as delayed.
const DELAYED_SYNC: Duration = Duration::from_secs(1);
/// A sync moves the average of how long one takes by this part of its difference.
const FSYNC_SMOOTHING: u64 = 8;
/// A longer sync counts as one of this length, so that one slow sync is forgotten after a few dozen quick ones.
pub(super) const FSYNC_SLOW_US: u64 = 10_000;

/// A segment that is no longer written to.
pub(super) struct Closed {
    pub(super) segment: u64,
    pub(super) bytes: u64,
    pub(super) tops: Tops,
    /// Part of it cannot be read.
    pub(super) is_damaged: bool,
    /// The segment that followed is gone.
    pub(super) precedes_gap: bool,
}

impl Closed {
    pub(super) fn new(segment: u64, bytes: u64, tops: Tops) -> Self {
        Self { segment, bytes, tops, is_damaged: false, precedes_gap: false }
    }

    /// Whether nobody needs it. A hole has to be seen at each start until all groups have back what it cost them.
    fn is_unneeded(&self, shared: &Shared, has_doubts: bool) -> bool {
        !(has_doubts && (self.is_damaged || self.precedes_gap)) && self.tops.are_unneeded(shared)
    }
}

/// The last entry of each group in a segment.
#[derive(Default)]
pub(super) struct Tops(HashMap<u32, Top>);

struct Top {
    index: u64,
    /// The group's `life` that the entry belongs to.
    life: u64,
}

impl Tops {
    pub(super) fn note(&mut self, group: u32, inner: &GroupInner, index: u64) {
        let top = self.0.entry(group).or_insert(Top { index, life: inner.life });
        let before = if top.life == inner.life { top.index } else { 0 };
        *top = Top { index: index.max(before), life: inner.life };
    }

    /// Whether no group has an entry in the segment that is neither purged nor truncated nor of an earlier life.
    fn are_unneeded(&self, shared: &Shared) -> bool {
        let groups = shared.groups.read();
        self.0
            .iter()
            .all(|(id, top)| groups.get(id).is_some_and(|group| !group.inner.lock().needs(top.index, top.life)))
    }
}

/// The end of the log.
pub(super) struct Writer {
    pub(super) file: Arc<dyn LogFile>,
    pub(super) framer: Framer,
    pub(super) segment: u64,
    /// Where the next record goes; everything before is whole.
    pub(super) offset: u64,
    /// Length of the file: from here on it grows.
    pub(super) allocated: u64,
    pub(super) spares: Spares,
    /// Of the current segment.
    pub(super) tops: Tops,
    pub(super) closed: VecDeque<Closed>,
    /// Nothing more is written to the current segment: the next may have a name already.
    pub(super) is_over: bool,
    /// The log says that entries count as written before they are on disk.
    pub(super) is_early: bool,
    /// What is written now is the last: it is synced.
    pub(super) is_closing: bool,
    /// Everything before is durable.
    pub(super) synced: Position,
    /// The last position that a `synced` record told of.
    pub(super) marked: Position,
    /// It was said that damaged segments are kept that only their damage keeps.
    pub(super) has_warned: bool,
    /// Segments of which nothing can be read, as long as a group may lack something of them.
    pub(super) lost: Vec<u64>,
    /// What is being written, or waits for room.
    pub(super) batch: Batch,
}

/// Who runs [`Writer::flush`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Caller {
    /// A task of the runtime, which must not block.
    Task,
    /// The log's thread.
    Thread,
}

/// How [`Writer::flush`] ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Progress {
    /// Everything that was queued before is written.
    Idle,
    /// The log's thread has to go on.
    NeedsThread,
    /// The disk is full.
    Stalled,
}

impl Writer {
    pub(super) fn position(&self) -> Position {
        Position { segment: self.segment, offset: self.offset }
    }

    /// Writes what is left of a batch, then what is queued, until the queue is empty or has been taken so many times.
    ///
    /// Others append meanwhile, so under load the queue may never be empty. A task that waits for the writer may have a shard's
    /// store locked, so it is not held for longer than it takes to write what was queued before.
    pub(super) fn flush(&mut self, shared: &Shared, caller: Caller, mut takes: usize) -> Progress {
        loop {
            if caller == Caller::Task && !self.task_may_write(shared) {
                return Progress::NeedsThread;
            }
            if self.batch.is_empty() {
                let mut queue = shared.queue.lock();
                if queue.is_empty() || takes == 0 {
                    return Progress::Idle;
                }
                if caller == Caller::Task && queue.must_sync {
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
            match shared.disk_timer.time_write(self.batch.len() as u64, || self.write_batch(shared)) {
                Ok(()) => {
                    shared.stall.store(0, Release);
                    self.complete_batch(shared);
                }
                Err(error) => match StallReason::of(&error) {
                    Some(reason) if reason.is_about_room() && !self.spares.is_empty() => self.spares.clear(shared),
                    Some(reason) if reason.is_about_room() && self.draw_on_reserve(shared) => {}
                    Some(reason) => {
                        if shared.stall.swap(reason as u8, Release) == 0 {
                            let lacking = if reason.is_about_room() { "disk space" } else { "a file descriptor" };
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

    /// Releases reserved space for the batch; returns whether there was any.
    fn draw_on_reserve(&self, shared: &Shared) -> bool {
        let frees_segments = self.closed.front().is_some_and(|closed| closed.is_unneeded(shared, shared.has_doubts()));
        let purpose = if frees_segments || self.is_closing { Purpose::Recovery } else { Purpose::Log };
        shared.reserve.draw(self.batch.len() as u64, purpose)
    }

    fn task_may_write(&self, shared: &Shared) -> bool {
        shared.task_may_sync()
            && !self.batch.must_sync
            && self.is_early == self.wants_early(shared)
            && shared.stall.load(Acquire) == 0
            && !self.is_segment_over(shared)
    }

    /// Whether entries are to count as written before they are on disk.
    fn wants_early(&self, shared: &Shared) -> bool {
        shared.policy() != FsyncPolicy::Always && !self.is_closing
    }

    /// Whether the next write goes to a new segment.
    fn is_segment_over(&self, shared: &Shared) -> bool {
        self.is_over
            || self.offset >= shared.segment_bytes
            || (self.spares.has_usable() && shared.policy() == FsyncPolicy::Always && self.has_grown(shared))
    }

    /// Whether the segment has become so much longer by being written that a file of the right size is worth having.
    fn has_grown(&self, shared: &Shared) -> bool {
        self.offset >= self.allocated && self.offset >= LOG_GROW_MAX_BYTES.min(shared.segment_bytes / 4)
    }

    /// Cuts off what lies behind the end.
    pub(super) fn trim(&mut self) -> io::Result<()> {
        if self.allocated > self.offset {
            self.file.truncate(self.offset)?;
            self.allocated = self.offset;
        }
        Ok(())
    }

    /// Gives up everything that is not written.
    pub(super) fn abandon(&mut self, shared: &Shared, error: &io::Error) {
        self.fail_batch(error);
        let queue = std::mem::take(&mut *shared.queue.lock());
        shared.queue.lock().closed = queue.closed;
        self.batch = queue;
        self.fail_batch(error);
        shared.room.notify_waiters();
    }

    fn fail_batch(&mut self, error: &io::Error) {
        for waiter in self.batch.waiters.drain(..) {
            waiter.complete(Err(io::Error::new(error.kind(), error.to_string())));
        }
        self.batch.clear();
    }

    fn write_batch(&mut self, shared: &Shared) -> io::Result<()> {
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
        let records = self.batch.bytes.len();
        let end = start + self.batch.len() as u64;
        self.framer.seal_around(&mut self.batch.bytes, &self.batch.payloads);
        let padding = end.next_multiple_of(PAGE_BYTES).min(self.allocated).saturating_sub(end);
        self.batch.bytes.resize(records + padding as usize, 0);
        let sync = self.batch.must_sync || !is_early || changes;
        let written = write_slices(&*self.file, &mut self.batch.slices(), start)
            .and_then(|()| if sync { sync_written(shared, &*self.file) } else { Ok(()) });
        self.batch.bytes.truncate(records);
        if let Err(error) = written {
            self.batch.bytes.truncate(queued);
            // If that fails, the log's end is unknown.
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
        if sync {
            self.synced = self.position();
            shared.note_synced(self.synced);
            if shared.policy() == FsyncPolicy::Always && self.has_grown(shared) {
                self.spares.order(shared, self.segment, self.offset);
            }
        } else if shared.policy() == FsyncPolicy::EverySec {
            shared.sync_soon(end - start);
        }
        Ok(())
    }

    fn complete_batch(&mut self, shared: &Shared) {
        let start = self.offset - self.batch.len() as u64;
        for placement in self.batch.placements.drain(..) {
            let mut inner = placement.group.inner.lock();
            let at = Position { segment: self.segment, offset: start + placement.offset };
            if let Some(last) = inner.place_next(at) {
                self.tops.note(placement.group.id, &inner, last);
            }
        }
        debug_assert!(self.offset >= HEADER_BYTES as u64 && shared.stall.load(Relaxed) == 0);
        for waiter in self.batch.waiters.drain(..) {
            waiter.complete(Ok(()));
        }
        self.batch.clear();
    }

    /// Begins a new segment with the state of every group, so that no older segment is needed for
    /// it. The old segment is durable before the new one has a name: only the last segment of
    /// a log can have a torn tail.
    pub(super) fn rotate(&mut self, shared: &Shared) -> io::Result<()> {
        self.trim()?;
        self.is_over = true;
        let segment = self.segment + 1;
        let spare = if self.spares.has_usable() { self.spares.pop(shared) } else { None };
        let allocated = spare.as_ref().map_or(0, |spare| spare.bytes);
        let (new, length) = create(shared, segment, (self.position(), Some(&*self.file)), self.is_early, spare)?;
        if shared.policy() == FsyncPolicy::EverySec {
            // Whatever a power loss would take with the name has not been synced either.
            shared.has_unsynced_name.store(true, Release);
            self.synced = self.position();
        } else {
            shared.files.sync_dir(&shared.dir)?;
            self.synced = Position { segment, offset: length };
        }
        shared.note_synced(self.synced);
        shared.segments.write().insert(segment, new.clone());
        let old = Closed::new(self.segment, self.offset, std::mem::take(&mut self.tops));
        self.closed.push_back(old);
        self.framer = Framer::new(&new.header);
        self.file = new.file;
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

    /// The segment in which the last `bytes` of the log begin.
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

    /// How many of the oldest segments have only purged entries. The purges may not be on disk yet.
    pub(super) fn count_unneeded(&mut self, shared: &Shared) -> io::Result<usize> {
        let has_doubts = shared.has_doubts();
        if !has_doubts {
            self.lost.drain(..).try_for_each(|number| damage::put_aside(shared, number))?;
        }
        let count = self.closed.iter().take_while(|closed| closed.is_unneeded(shared, has_doubts)).count();
        let is_held = has_doubts && self.closed.get(count).is_some_and(|closed| closed.is_unneeded(shared, false));
        if is_held && !std::mem::replace(&mut self.has_warned, true) {
            damage::report_kept(shared);
        }
        Ok(count)
    }

    /// Gives up so many of them: their files become spare ones, or are deleted. The caller must sync the directory.
    pub(super) fn give_up(&mut self, shared: &Shared, count: usize) -> io::Result<()> {
        self.spares.are_unsynced = true;
        let given_up = (0..count.min(self.count_unneeded(shared)?)).try_for_each(|_| self.give_up_oldest(shared));
        shared.stats.segments.store(self.closed.len() as u64 + 1, Relaxed);
        given_up
    }

    /// Gives up the oldest closed segment. Where that fails it stays the oldest: a later one that goes before it would be missed at the
    /// next start.
    fn give_up_oldest(&mut self, shared: &Shared) -> io::Result<()> {
        let Some(closed) = self.closed.front() else { return Ok(()) };
        let (segment, bytes) = (closed.segment, closed.bytes);
        let old = shared.segments.write().remove(&segment);
        let done = match &old {
            Some(_) if closed.is_damaged => damage::put_aside(shared, segment),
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

/// Makes a segment with the state of all groups, over a spare file if there is one; returns it and where it ends. It gets its name
/// when the log is on disk up to `before`, for which the `old` segment is synced. The name is not durable yet.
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
        // What may be lacking because of a hole is found at each start, until it is settled.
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
        // What is not written yet comes behind this, and may be lost with the machine.
        if let Some(committed) = inner.committed.as_ref().filter(|id| inner.is_written(id.index)) {
            record::put_committed(&mut state, group.id, committed);
        }
    }
    let mut bytes = header.encode().to_vec();
    record::put_opened(&mut bytes, &shared.boot_id);
    record::put_synced(&mut bytes, before);
    // It is on disk up to here before it has its name.
    let end = (bytes.len() + record::SYNCED_BYTES + state.len()) as u64;
    record::put_synced(&mut bytes, Position { segment, offset: end });
    bytes.append(&mut state);
    Framer::new(&header).seal(&mut bytes[HEADER_BYTES..]);
    let (file, temporary) = match spare {
        Some(spare) => (Some(spare.file), spare.path),
        None => (None, segment::temporary_path(&shared.dir, segment)),
    };
    let reused = u64::from(file.is_some());
    let write = || {
        let file = file.map_or_else(|| shared.files.create(&temporary), Ok)?;
        write_all(&*file, &bytes, 0)?;
        // Nothing rests on this file yet: if there is no room for it, another is made later.
        let sync_new = || timed_sync(shared, &*file);
        std::thread::scope(|scope| {
            let beside =
                shared.has_threads.then(|| std::thread::Builder::new().spawn_scoped(scope, sync_new).ok()).flatten();
            old.map_or(Ok(()), |old| sync_written(shared, old))?;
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
            // It is of no use, and takes room that may be what is missing; the next try replaces it.
            drop(shared.files.remove(&temporary));
            Err(error)
        }
    }
}

/// Syncs what the log has written. Every error fails the log.
///
/// Linux reports a failed write-back to one sync of a descriptor only. A sync beside or after that one succeeds without the pages.
/// So syncs take turns, and each sees the outcome of the one before.
pub(super) fn sync_written(shared: &Shared, file: &dyn LogFile) -> io::Result<()> {
    let _turn = shared.syncing.lock();
    let has_new_name = shared.has_unsynced_name.swap(false, Acquire);
    let sync_name = |()| if has_new_name { shared.files.sync_open_dir(&shared.dir, &shared.open_dir) } else { Ok(()) };
    if shared.failed.get().is_none()
        && let Err(error) = shared.disk_timer.time_sync(|| timed_sync(shared, file).and_then(sync_name))
    {
        shared.fail(&format!("writing the raft log in {} failed: the sync failed: {error}", shared.dir.display()));
    }
    shared.failure().map_or(Ok(()), Err)
}

/// Syncs a file and keeps the books.
fn timed_sync(shared: &Shared, file: &dyn LogFile) -> io::Result<()> {
    let start = Instant::now();
    let result = file.sync();
    let took = start.elapsed();
    let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
    shared.stats.fsyncs.fetch_add(1, Relaxed);
    shared.stats.last_fsync_us.store(took_us, Relaxed);
    // Only the holder of the writer and the thread that syncs once a second come here, so little is lost between the two.
    let usual = shared.usual_fsync_us.load(Relaxed);
    shared
        .usual_fsync_us
        .store(usual - usual / FSYNC_SMOOTHING + took_us.min(FSYNC_SLOW_US) / FSYNC_SMOOTHING, Relaxed);
    if took > DELAYED_SYNC {
        shared.stats.delayed_fsyncs.fetch_add(1, Relaxed);
    }
    result
}

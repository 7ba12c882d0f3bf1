//! The in-memory state of one group's log: its raft state, a cache of recent entries, and a sparse index of older
//! entries.
//!
//! A busy group's index has about one 32-byte *point* per [`LOG_INDEX_STRIDE_BYTES`] of the shared log, or 2 KiB per
//! MiB. From each point to the next, the group's entries follow in order within one segment, interleaved with other
//! groups' records. A truncation, a new segment or a jump in the indexes always starts a new point, which preserves
//! this.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::super::types::{Entry, EntryPayload, LogId, Vote};
use super::damage::PossibleLoss;
use super::flushes::Flushes;
use super::record::{ENTRY_OVERHEAD_BYTES, Position};
use crate::limits::LOG_INDEX_STRIDE_BYTES;
use crate::types::compaction::SLAB_OBJECT_MAX_BYTES;

/// With more groups than this, each group's cache limit shrinks, so that the total stays within this many full caches.
const FULL_CACHES_MAX: u64 = 16;
/// This many newest entries are exempt from the shared budget, because they are still being replicated and applied.
const NEWEST_ENTRIES: usize = 8;

static GROUPS: AtomicU64 = AtomicU64::new(0);

pub(super) struct GroupState {
    pub(super) id: u32,
    pub(super) inner: Mutex<GroupInner>,
    /// Acknowledged entries may be missing. After recovery, changed only while `inner` is locked.
    pub(super) is_untrusted: AtomicBool,
    pub(super) is_owned: AtomicBool,
    /// The number of owners since the log was opened.
    pub(super) owners: AtomicU64,
    /// Notified when the owner releases the log.
    pub(super) released: Notify,
    pub(super) flushes: Flushes,
}

/// An index point: a position at which a reader can start.
#[derive(Clone, Copy, Debug)]
pub(super) struct Point {
    /// The index of the entry at that position.
    pub(super) index: u64,
    pub(super) at: Position,
    /// The size of the group's log before the entry.
    bytes_before: u64,
}

struct Cached {
    entry: Entry,
    /// The size of the group's log up to and including the entry.
    end_bytes: u64,
}

/// Entries that are queued for the writer, and whose position is not known yet.
struct Unplaced {
    range: Range<u64>,
    /// The size of the group's log before the first of these entries.
    bytes_before: u64,
    /// Some of the queued entries have since been truncated, but will still be written.
    is_cut: bool,
}

/// A range of entries to read from a segment, starting the search at `at`.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Run {
    pub(super) at: Position,
    pub(super) range: Range<u64>,
}

/// The log has entries `first..next`. Those from `cache_first()` on are cached.
pub(super) struct GroupInner {
    pub(super) vote: Option<Vote>,
    pub(super) committed: Option<LogId>,
    /// `committed` has changed since it was last queued.
    pub(super) committed_moved: bool,
    pub(super) purged: Option<LogId>,
    last: Option<LogId>,
    first: u64,
    next: u64,
    /// The first index that is not queued for the writer yet.
    pub(super) queued: u64,
    /// The first index that is not written to a segment yet.
    written: u64,
    cache: VecDeque<Cached>,
    cache_bytes: u64,
    cache_max_bytes: u64,
    points: VecDeque<Point>,
    /// The next written entry needs its own point, because a reader cannot reach it from the previous one.
    point_forced: bool,
    /// In the order in which they were queued.
    unplaced: VecDeque<Unplaced>,
    /// How many times the group has been reset.
    pub(super) life: u64,
    /// The group was reset, and no hole has made its later entries uncertain.
    pub(super) was_reset: bool,
    pub(super) doubt: PossibleLoss,
    /// The highest index that was found to be unreadable in its segment.
    unreadable: Option<u64>,
    /// The total size of the entries recovered or appended since the log was opened or the group was reset, including
    /// truncated ones. `purged_bytes` is the part up to the last purged entry.
    total_bytes: u64,
    purged_bytes: u64,
}

/// Returns the size of an entry's record, ignoring the content of a membership.
pub(super) fn entry_bytes(entry: &Entry) -> u64 {
    let payload = match &entry.payload {
        EntryPayload::Normal(payload) => payload.0.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    };
    (ENTRY_OVERHEAD_BYTES + payload) as u64
}

impl Drop for GroupState {
    fn drop(&mut self) {
        GROUPS.fetch_sub(1, Relaxed);
    }
}

impl GroupState {
    pub(super) fn new(id: u32, cache_max_bytes: u64) -> Self {
        GROUPS.fetch_add(1, Relaxed);
        Self {
            id,
            inner: Mutex::new(GroupInner::new(cache_max_bytes)),
            is_untrusted: AtomicBool::new(false),
            is_owned: AtomicBool::new(false),
            owners: AtomicU64::new(0),
            released: Notify::new(),
            flushes: Flushes::default(),
        }
    }
}

impl GroupInner {
    fn new(cache_max_bytes: u64) -> Self {
        Self {
            vote: None,
            committed: None,
            committed_moved: false,
            purged: None,
            last: None,
            first: 0,
            next: 0,
            queued: 0,
            written: 0,
            cache: VecDeque::new(),
            cache_bytes: 0,
            cache_max_bytes,
            points: VecDeque::new(),
            point_forced: false,
            unplaced: VecDeque::new(),
            life: 0,
            was_reset: false,
            doubt: PossibleLoss::default(),
            unreadable: None,
            total_bytes: 0,
            purged_bytes: 0,
        }
    }

    /// Resets the commit index to the last purged entry. Used when entries may be missing: if the peers lack them too,
    /// the group loses committed entries that are not in a snapshot.
    pub(super) fn forget_commit_index(&mut self) {
        self.committed = self.purged;
        self.committed_moved = false;
    }

    /// Records a hole at this position that is large enough for `votes` vote records. Forces a new point, so that
    /// readers never cross the hole.
    pub(super) fn note_hole(&mut self, votes: u64) {
        self.doubt.note(votes);
        self.point_forced = true;
    }

    pub(super) fn note_unreadable(&mut self, index: u64) {
        self.unreadable = self.unreadable.max(Some(index));
    }

    /// Resets the group's log to empty. Keeps the vote, and whether votes may have been lost.
    pub(super) fn begin_anew(&mut self) {
        let mut unplaced = std::mem::take(&mut self.unplaced);
        unplaced.iter_mut().for_each(|entries| entries.cut(0));
        let (vote, life) = (self.vote, self.life + 1);
        let doubt = PossibleLoss { entries: false, ..self.doubt };
        let cache_max_bytes = self.cache_max_bytes;
        *self = Self { vote, life, was_reset: true, doubt, unplaced, point_forced: true, ..Self::new(cache_max_bytes) };
    }

    /// Returns whether an entry has been written to a segment, or has been purged.
    pub(super) fn is_written(&self, index: u64) -> bool {
        index < self.written
    }

    /// Returns whether the group was reset and is still empty.
    pub(super) fn has_begun_anew(&self) -> bool {
        self.was_reset && self.last().is_none()
    }

    fn is_empty(&self) -> bool {
        self.first == self.next
    }

    fn cache_first(&self) -> u64 {
        self.next - self.cache.len() as u64
    }

    fn debug_assert_bounds(&self) {
        debug_assert!(self.first <= self.cache_first(), "the cache has an entry from before the log's start");
        debug_assert!(self.cache_first() <= self.written, "an entry is neither cached nor written");
        debug_assert!(self.written.max(self.queued) <= self.next, "a truncated entry counts as queued or written");
    }

    /// Returns the ID of the last entry, or of the last purged entry if the log is empty.
    pub(super) fn last(&self) -> Option<LogId> {
        if self.is_empty() { self.purged } else { self.last }
    }

    #[cfg(test)]
    fn next(&self) -> u64 {
        self.next
    }

    /// Returns the size of the unpurged entries, including truncated ones. Up to two index strides too high if the
    /// last purged entry was not cached.
    pub(super) fn live_bytes(&self) -> u64 {
        self.total_bytes - self.purged_bytes
    }

    /// Returns the approximate size of the entries from `first` on.
    pub(super) fn bytes_from(&self, first: u64) -> u64 {
        self.total_bytes - first.checked_sub(1).map_or(self.purged_bytes, |index| self.bytes_upto(index))
    }

    /// Appends an entry. A log without entries or purges may start at any index.
    pub(super) fn push(&mut self, entry: Entry) -> io::Result<()> {
        let index = entry.log_id.index;
        if self.is_empty() && self.purged.is_none() {
            self.begin_at(index);
        }
        if index != self.next {
            let expected = self.next;
            return Err(io::Error::other(format!("entry {index} was appended, but {expected} was expected")));
        }
        self.next = index + 1;
        self.last = Some(entry.log_id);
        self.total_bytes += entry_bytes(&entry);
        self.cache_bytes += entry_bytes(&entry);
        self.cache.push_back(Cached { entry, end_bytes: self.total_bytes });
        Ok(())
    }

    fn begin_at(&mut self, index: u64) {
        self.first = index;
        self.next = index;
        self.queued = index;
        self.written = index;
        self.point_forced = true;
    }

    /// Appends an entry that recovery found in a segment.
    ///
    /// An empty log may jump ahead, because the purge that explains the jump may be recorded later (see
    /// [`GroupInner::first_after_gap`]). An entry that is already purged is skipped, because the state at the head of
    /// a segment may be newer than the records after it.
    pub(super) fn recover(&mut self, entry: Entry, at: Position) -> io::Result<()> {
        let bytes_before = self.total_bytes;
        let index = entry.log_id.index;
        if self.purged.is_some_and(|purged| index <= purged.index) {
            return Ok(());
        }
        if self.is_empty() && self.purged.is_some_and(|purged| entry.log_id.leader_id < purged.leader_id) {
            // This entry of an earlier leader was truncated before the purge.
            return Ok(());
        }
        if self.is_empty() && index > self.next {
            self.begin_at(index);
        }
        if index == 0 {
            // The group was bootstrapped again after corruption, without its earlier entries; see `OnlyVoter`.
            self.truncate_after(None);
        }
        self.push(entry)?;
        self.queued = self.next;
        self.place(index, self.next, at, bytes_before);
        Ok(())
    }

    /// If entries after the last purged one are missing or unreadable, returns the first index after those entries.
    pub(super) fn first_after_gap(&self) -> Option<u64> {
        let purged = self.purged.map(|purged| purged.index);
        let unreadable = self.unreadable.filter(|index| Some(*index) > purged);
        let has_gap = self.first > purged.map_or(0, |purged| purged + 1);
        unreadable.map(|index| index + 1).or(has_gap.then_some(self.first))
    }

    /// Queues all entries that are not queued yet. `put` encodes an entry and returns its offset in the batch.
    ///
    /// The entries are split into parts of about one index stride. `part` is called with the offset of each part, and
    /// the writer must later call [`GroupInner::place_next`] once for each.
    pub(super) fn queue_entries(&mut self, mut put: impl FnMut(&Entry) -> u64, mut part: impl FnMut(u64)) {
        assert!(self.cache_first() <= self.queued, "an entry left the cache before it was queued");
        let skip = (self.queued - self.cache_first()) as usize;
        let mut begun = None;
        for cached in self.cache.range(skip.min(self.cache.len())..) {
            let index = cached.entry.log_id.index;
            let offset = put(&cached.entry);
            match (begun, self.unplaced.back_mut()) {
                (Some(first), Some(open)) if offset - first < LOG_INDEX_STRIDE_BYTES => open.range.end = index + 1,
                _ => {
                    begun = Some(offset);
                    part(offset);
                    let bytes_before = cached.end_bytes - entry_bytes(&cached.entry);
                    self.unplaced.push_back(Unplaced { range: index..index + 1, bytes_before, is_cut: false });
                }
            }
        }
        self.queued = self.next;
    }

    /// Records the position at which the oldest queued part was written. Returns the part's last index that has not
    /// been truncated, if any.
    pub(super) fn place_next(&mut self, at: Position) -> Option<u64> {
        let Unplaced { range, bytes_before, is_cut } = self.unplaced.pop_front().expect("the writer was given it");
        if !range.is_empty() {
            self.place(range.start, range.end, at, bytes_before);
        }
        // Truncated entries follow in the segment, and a sequential reader must not reach them.
        self.point_forced |= is_cut;
        range.end.checked_sub(1).filter(|_| !range.is_empty())
    }

    /// Records that entries `index..next` were written, starting at `at`.
    fn place(&mut self, index: u64, next: u64, at: Position, bytes_before: u64) {
        let due = self.point_forced || self.points.back().is_none_or(|last| point_is_due(last, at));
        if next > self.first && due {
            debug_assert!(self.points.back().is_none_or(|last| last.index < index), "index points must ascend");
            self.points.push_back(Point { index, at, bytes_before });
            self.point_forced = false;
        }
        self.written = self.written.max(next.min(self.next));
        self.shrink_cache();
        self.debug_assert_bounds();
    }

    /// Reallocates the small payloads in a range of cache positions. Returns whether more positions follow.
    pub(super) fn renew_cached(&mut self, positions: std::ops::Range<usize>) -> bool {
        for cached in self.cache.iter_mut().take(positions.end).skip(positions.start) {
            if let EntryPayload::Normal(payload) = &mut cached.entry.payload
                && payload.0.len() <= SLAB_OBJECT_MAX_BYTES
            {
                payload.0 = payload.0.to_vec().into();
            }
        }
        positions.end < self.cache.len()
    }

    /// Evicts the oldest cached entries that can be read back from a segment, until the cache fits its limit.
    fn shrink_cache(&mut self) {
        let max_bytes = self.cache_max_bytes;
        let share_bytes = max_bytes / GROUPS.load(Relaxed).div_ceil(FULL_CACHES_MAX).max(1);
        let limit_bytes = |entries| if entries > NEWEST_ENTRIES { share_bytes } else { max_bytes };
        while self.cache_bytes > limit_bytes(self.cache.len()) && self.cache_first() < self.written {
            let Some(cached) = self.cache.pop_front() else { break };
            self.cache_bytes -= entry_bytes(&cached.entry);
        }
    }

    /// Removes the entries after `last`. Returns whether any of them were already queued, in which case the caller must
    /// log the truncation.
    ///
    /// During recovery, the log may start with the remains of a tail that was later truncated, far after the log's real
    /// start. The truncation then moves the start back.
    pub(super) fn truncate_after(&mut self, last: Option<LogId>) -> bool {
        let floor = self.purged.map_or(0, |purged| purged.index + 1);
        let next = last.map_or(0, |id| id.index + 1).max(floor);
        if next >= self.next {
            return false;
        }
        let was_queued = self.queued > next;
        let removed = (self.next - next).min(self.cache.len() as u64);
        for _ in 0..removed {
            if let Some(cached) = self.cache.pop_back() {
                self.cache_bytes -= entry_bytes(&cached.entry);
            }
        }
        while self.points.back().is_some_and(|point| point.index >= next) {
            self.points.pop_back();
        }
        self.next = next;
        self.first = self.first.min(next);
        self.queued = self.queued.min(next);
        self.written = self.written.min(next);
        self.last = last;
        self.unplaced.iter_mut().for_each(|entries| entries.cut(next));
        self.point_forced = true;
        self.debug_assert_bounds();
        was_queued
    }

    /// Removes the entries up to `upto`, which may be beyond the end of the log.
    ///
    /// During recovery, the log may continue after `upto` with an earlier leader's tail. That tail was truncated before
    /// the purge, but a segment's head records only the purge, so it is removed here.
    pub(super) fn purge(&mut self, upto: LogId) {
        if self.purged.is_some_and(|purged| purged.index >= upto.index) {
            return;
        }
        let first = upto.index + 1;
        if self.next > first && self.last.is_some_and(|last| last.leader_id < upto.leader_id) {
            self.truncate_after(Some(upto));
        }
        self.purged_bytes = self.bytes_upto(upto.index);
        self.purged = Some(upto);
        while self.cache_first() < first && !self.cache.is_empty() {
            if let Some(cached) = self.cache.pop_front() {
                self.cache_bytes -= entry_bytes(&cached.entry);
            }
        }
        if self.next <= first {
            self.next = first;
            self.last = Some(upto);
            self.points.clear();
        }
        while self.points.get(1).is_some_and(|second| second.index <= first) {
            self.points.pop_front();
        }
        self.first = self.first.max(first).min(self.next);
        self.queued = self.queued.max(self.first);
        self.written = self.written.max(self.first);
        self.debug_assert_bounds();
    }

    pub(super) fn oldest_segment(&self) -> Option<u64> {
        self.points.front().map(|point| point.at.segment)
    }

    fn bytes_upto(&self, index: u64) -> u64 {
        if index + 1 >= self.next {
            return self.total_bytes;
        }
        if index + 1 < self.first {
            return self.purged_bytes;
        }
        if index >= self.cache_first() {
            return self.cache[(index - self.cache_first()) as usize].end_bytes;
        }
        let behind = self.points.partition_point(|point| point.index <= index + 1);
        behind.checked_sub(1).map_or(self.purged_bytes, |at| self.points[at].bytes_before.max(self.purged_bytes))
    }

    /// Returns the end index that limits a non-empty `range` to about `bytes_max`, but to at least one entry.
    pub(super) fn limit(&self, range: Range<u64>, bytes_max: u64) -> u64 {
        let end = range.end.min(self.next);
        let before = range.start.checked_sub(1).map_or(0, |index| self.bytes_upto(index));
        let (mut low, mut high) = (range.start + 1, end);
        while low < high {
            let middle = low + (high - low).div_ceil(2);
            if self.bytes_upto(middle - 1).saturating_sub(before) <= bytes_max {
                low = middle
            } else {
                high = middle - 1
            }
        }
        low
    }

    /// Returns whether the group may still need a segment in which its highest index is `top`. `life` is the
    /// group's reset count when that entry was written.
    pub(super) fn needs(&self, top: u64, life: u64) -> bool {
        self.life == life && !self.is_empty() && self.first <= top
    }

    /// Returns the first index that is in `segment` or a later one, or else the first unwritten index.
    pub(super) fn first_since(&self, segment: u64) -> u64 {
        self.points.iter().find(|point| point.at.segment >= segment).map_or(self.written, |point| point.index)
    }

    /// Splits a range into runs to read from segments, and cached entries. Omits indexes that are not in the log.
    pub(super) fn entries(&self, range: Range<u64>) -> io::Result<(Vec<Run>, Vec<Entry>)> {
        let start = range.start.max(self.first);
        let end = range.end.min(self.next);
        if start >= end {
            return Ok((Vec::new(), Vec::new()));
        }
        let cache_first = self.cache_first();
        let mut runs = Vec::new();
        let mut from = start;
        let disk_end = end.min(cache_first);
        while from < disk_end {
            let behind = self.points.partition_point(|point| point.index <= from);
            let point = behind.checked_sub(1).map(|at| self.points[at]).ok_or_else(|| {
                io::Error::other(format!("entry {from} is in the log's index but not in any segment"))
            })?;
            let until = self.points.get(behind).map_or(disk_end, |next| next.index.min(disk_end));
            runs.push(Run { at: point.at, range: from..until });
            from = until;
        }
        let cached = if end > cache_first {
            let low = (start.max(cache_first) - cache_first) as usize;
            let high = (end - cache_first) as usize;
            self.cache.range(low..high).map(|cached| cached.entry.clone()).collect()
        } else {
            Vec::new()
        };
        Ok((runs, cached))
    }
}

impl Unplaced {
    /// Drops the entries from `next` on, after a truncation.
    fn cut(&mut self, next: u64) {
        if self.range.end > next {
            self.range.end = next.max(self.range.start);
            self.is_cut = true;
        }
    }
}

fn point_is_due(last: &Point, at: Position) -> bool {
    at.segment != last.at.segment || at.offset - last.at.offset >= LOG_INDEX_STRIDE_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::{LeaderId, Payload};

    fn id(index: u64) -> LogId {
        LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index }
    }

    fn entry(index: u64, bytes: usize) -> Entry {
        Entry { log_id: id(index), payload: EntryPayload::Normal(Payload(vec![0; bytes].into())) }
    }

    #[test]
    fn old_entries_leave_memory_only_when_written() {
        let state = GroupState::new(0, 1000);
        let mut group = state.inner.lock();
        for index in 1..=10 {
            group.push(entry(index, 400)).expect("in order");
        }
        assert_eq!(group.entries(1..11).expect("all in memory").1.len(), 10);
        group.place(1, 6, Position { segment: 1, offset: 32 }, 0);
        let (runs, cached) = group.entries(0..11).expect("readable");
        assert_eq!(runs, [Run { at: Position { segment: 1, offset: 32 }, range: 1..6 }]);
        assert_eq!(cached.len(), 5);
    }

    #[test]
    fn a_range_is_cut_at_a_number_of_bytes_but_never_empty() {
        let state = GroupState::new(0, 0);
        let mut group = state.inner.lock();
        for index in 0..10 {
            group.push(entry(index, 1000)).expect("in order");
        }
        let one = entry_bytes(&entry(0, 1000));
        assert_eq!(group.limit(0..10, 3 * one), 3);
        assert_eq!(group.limit(4..10, 3 * one), 7);
        assert_eq!(group.limit(8..30, 3 * one), 10);
        assert_eq!(group.limit(5..10, 1), 6);
        // For uncached entries the size comes from the index, and may be off by up to two strides.
        group.place(0, 10, Position { segment: 1, offset: 32 }, 0);
        assert!((6..=10).contains(&group.limit(5..10, one)));
    }

    #[test]
    fn a_truncation_voids_points_and_begins_a_new_one() {
        let state = GroupState::new(0, 0);
        let mut group = state.inner.lock();
        for index in 0..4 {
            group.recover(entry(index, 10), Position { segment: 1, offset: 32 + index * 20_000 }).expect("in order");
        }
        assert!(group.truncate_after(Some(id(1))));
        group.recover(entry(2, 10), Position { segment: 1, offset: 60_100 }).expect("in order");
        let (runs, _) = group.entries(0..3).expect("readable");
        let starts: Vec<_> = runs.iter().map(|run| (run.at.offset, run.range.clone())).collect();
        assert_eq!(starts, [(32, 0..1), (20_032, 1..2), (60_100, 2..3)]);
    }

    /// Queues the pending entries as `storage` does. Returns the number of parts.
    fn queue(group: &mut GroupInner) -> usize {
        let (mut offset, mut parts) = (0, 0);
        let put = |entry: &Entry| {
            offset += entry_bytes(entry);
            offset - entry_bytes(entry)
        };
        group.queue_entries(put, |_| parts += 1);
        parts
    }

    fn starts(group: &GroupInner, range: Range<u64>) -> Vec<(u64, Range<u64>)> {
        let (runs, _) = group.entries(range).expect("readable");
        runs.into_iter().map(|run| (run.at.segment, run.range)).collect()
    }

    /// A new leader replaces an entry while the batch that contains it is waiting for the next segment.
    #[test]
    fn entries_that_outlive_a_truncation_have_their_place() {
        let state = GroupState::new(0, 0);
        let mut group = state.inner.lock();
        let at = |segment| Position { segment, offset: 32 };
        for (indexes, truncated_to) in [(0..5, None), (5..9, Some(7)), (8..9, None)] {
            for index in indexes.clone() {
                group.push(entry(index, 10)).expect("in order");
            }
            assert_eq!(queue(&mut group), 1);
            if indexes.start == 0 {
                assert_eq!(group.place_next(at(1)), Some(4));
            }
            if let Some(last) = truncated_to {
                assert!(group.truncate_after(Some(id(last))), "the writer has it");
            }
        }
        assert_eq!(group.place_next(at(2)), Some(7));
        assert_eq!(group.place_next(Position { segment: 2, offset: 500 }), Some(8));
        assert_eq!(starts(&group, 0..9), [(1, 0..5), (2, 5..8), (2, 8..9)]);
        assert_eq!(group.entries(8..9).expect("readable").0[0].at.offset, 500, "not where the replaced one is");
        assert_eq!((group.first_since(1), group.first_since(2), group.first_since(3)), (0, 5, 9));
        // If all entries of a queued write are truncated before it completes, there is no index to place.
        group.push(entry(9, 10)).expect("in order");
        assert_eq!(queue(&mut group), 1);
        group.truncate_after(Some(id(8)));
        assert_eq!(group.place_next(at(3)), None);
    }

    #[test]
    fn what_the_writer_had_of_an_earlier_life_has_no_place() {
        let state = GroupState::new(0, 0);
        let mut group = state.inner.lock();
        group.push(entry(0, 10)).expect("in order");
        queue(&mut group);
        group.begin_anew();
        group.push(entry(7, 10)).expect("an empty log begins anywhere");
        queue(&mut group);
        assert_eq!(group.place_next(Position { segment: 1, offset: 32 }), None);
        assert_eq!(group.place_next(Position { segment: 1, offset: 90 }), Some(7));
        assert_eq!(
            group.entries(0..9).expect("readable").0,
            [Run { at: Position { segment: 1, offset: 90 }, range: 7..8 }]
        );
        assert_eq!((group.first, group.life), (7, 1));
    }

    #[test]
    fn recovery_may_begin_with_a_tail_that_was_truncated_later() {
        let state = GroupState::new(0, 1 << 20);
        let mut group = state.inner.lock();
        let at = |offset| Position { segment: 1, offset };
        group.purge(id(1));
        group.recover(entry(27, 10), at(32)).expect("a jump");
        assert!(group.first_after_gap().is_some());
        group.truncate_after(Some(id(3)));
        for index in 4..40 {
            group.recover(entry(index, 10), at(100 + index)).expect("in order");
        }
        group.purge(id(30));
        assert!(group.first_after_gap().is_none());
        assert_eq!((group.first, group.next()), (31, 40));
    }

    #[test]
    fn nothing_of_an_earlier_leader_follows_on_a_purge() {
        let state = GroupState::new(0, 1 << 20);
        let mut group = state.inner.lock();
        for index in 0..10 {
            group.push(entry(index, 10)).expect("in order");
        }
        let of_a_snapshot = LogId { leader_id: LeaderId { term: 4, node_id: 1 }, index: 5 };
        group.purge(of_a_snapshot);
        assert_eq!((group.first, group.next(), group.last()), (6, 6, Some(of_a_snapshot)));
    }

    #[test]
    fn purging_past_the_end_moves_the_end() {
        let state = GroupState::new(0, 1 << 20);
        let mut group = state.inner.lock();
        for index in 0..4 {
            group.push(entry(index, 10)).expect("in order");
        }
        group.purge(id(1));
        assert_eq!((group.first, group.last()), (2, Some(id(3))));
        assert_eq!(group.live_bytes(), 2 * entry_bytes(&entry(0, 10)));
        group.purge(id(9));
        assert_eq!((group.first, group.next(), group.last()), (10, 10, Some(id(9))));
        assert_eq!(group.live_bytes(), 0);
        assert!(group.push(entry(9, 1)).is_err());
        assert!(group.push(entry(10, 1)).is_ok());
    }
}

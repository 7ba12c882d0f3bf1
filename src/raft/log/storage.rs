//! Implements openraft's log reader and log storage traits for one group.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use futures_core::Stream;
use openraft::OptionalSend;
use openraft::storage::{LogState, RaftLogReader, RaftLogStorage};

use super::super::blocking::blocking;
use super::super::types::{DIRECT_LEADER, Entry, EntryPayload, Flushed, LeaderId, LogId, TypeConfig, Vote};
use super::file::read_full;
use super::group::{GroupInner, GroupState, Run};
use super::owner::Claim;
use super::prefetch::Prefetched;
use super::queue::{Batch, Placement, Waiter, check_open};
use super::record::{self, Body, Framer, HEAD_BYTES};
use super::{FsyncPolicy, LogError, Segment, Shared, SharedLog, segment};
use crate::limits::{APPEND_TARGET_BYTES, LOG_QUEUE_MAX_BYTES, LOG_READ_CHUNK_BYTES};
use crate::types::{ShardId, is_damage};

/// The owner's handle to one group's part of the [`SharedLog`]. Clones share the ownership.
#[derive(Clone)]
pub struct GroupLog {
    log: Arc<SharedLog>,
    group: Arc<GroupState>,
    /// Returns whether a payload must be synced under every policy except `Memory`.
    must_sync: fn(&[u8]) -> bool,
    prefetched: Prefetched,
    resumes_term: bool,
    _claim: Arc<Claim>,
}

impl GroupLog {
    pub(super) fn new(log: Arc<SharedLog>, group: Arc<GroupState>, claim: Claim) -> Self {
        Self {
            log,
            group,
            must_sync: |_| false,
            prefetched: Prefetched::default(),
            resumes_term: false,
            _claim: Arc::new(claim),
        }
    }

    /// Makes the log sync the payloads that match `must_sync`, as it does memberships.
    pub(in crate::raft) fn syncing(self, must_sync: fn(&[u8]) -> bool) -> Self {
        Self { must_sync, ..self }
    }

    /// Makes a core's first election reuse the term that this process started without a core. Must not be used after a
    /// restart, which may have lost entries of that term.
    pub(in crate::raft) fn resuming_term(self) -> Self {
        Self { resumes_term: true, ..self }
    }

    /// Records a commit in a group without a core. An in-memory log drops the entry at once, unless backups are on.
    pub(in crate::raft) fn commit_alone(&self, id: LogId) {
        let is_needed = self.shared().policy() != FsyncPolicy::Memory || self.log.archive_hold.read().is_some();
        let mut inner = self.group.inner.lock();
        (inner.committed, inner.committed_moved) = (Some(id), true);
        if !is_needed {
            inner.purge(id);
        }
    }

    pub(super) fn log(&self) -> &Arc<SharedLog> {
        &self.log
    }

    pub fn shard(&self) -> ShardId {
        ShardId(self.group.id)
    }

    fn shared(&self) -> &Arc<Shared> {
        &self.log.shared
    }

    pub fn purged(&self) -> Option<LogId> {
        self.group.inner.lock().purged
    }

    /// Aligns the log with a snapshot that ends at `contained`, by purging any gap or conflicting tail. Fails with
    /// [`LogError::MissingEntries`] if entries between the snapshot and the log are missing.
    pub fn follow_snapshot(&self, contained: Option<LogId>) -> Result<(), LogError> {
        let (first, last) = {
            let inner = self.group.inner.lock();
            (inner.first_after_gap(), inner.last())
        };
        let io_error = |error| LogError::io(&self.shared().dir, error);
        // The snapshot supersedes an earlier leader's tail, whose truncation record may have been lost.
        let is_other = |id: LogId| last.is_some_and(|last| last.index >= id.index && last.leader_id < id.leader_id);
        if let Some(id) = contained.filter(|id| is_other(*id)) {
            return self.purge_now(id).map_err(io_error);
        }
        let Some(first) = first else { return Ok(()) };
        match contained {
            Some(id) if id.index + 1 >= first => self.purge_now(id).map_err(io_error),
            _ => Err(LogError::MissingEntries { dir: self.shared().dir.clone(), group: self.group.id, first }),
        }
    }

    pub(in crate::raft) fn purge_now(&self, upto: LogId) -> io::Result<()> {
        self.write(|inner, bytes| {
            inner.purge(upto);
            record::put_purge(bytes, self.group.id, &upto);
        })?;
        self.shared().order(|orders| orders.collect = true);
        Ok(())
    }

    /// Durably raises the vote to at least `leader_id`, so that this voter never elects a lower one.
    pub async fn outlive(&self, leader_id: LeaderId) -> io::Result<()> {
        if self.group.inner.lock().vote.is_some_and(|vote| vote.leader_id >= leader_id) {
            return Ok(());
        }
        let vote = Vote { leader_id, committed: false };
        self.write_synced(|group, inner, bytes| {
            inner.vote = Some(vote);
            record::put_vote(bytes, group.id, &vote);
        })
        .await
    }

    /// Waits until everything that was queued is on disk.
    pub(crate) async fn sync_queued(&self) -> io::Result<()> {
        self.write_synced(|_, _, _| {}).await
    }

    /// Returns whether the group has had an earlier owner since the log was opened.
    pub(crate) fn is_reopened(&self) -> bool {
        self.group.owners.load(Relaxed) > 1
    }

    /// Returns whether the group has existed on this node before: it has a vote, an entry or a purge record.
    pub(crate) fn has_state(&self) -> bool {
        let inner = self.group.inner.lock();
        inner.vote.is_some() || inner.last().is_some()
    }

    /// Applies backpressure: waits until the writer's queue is within its size limit.
    async fn wait_for_room(&self) {
        let shared = self.shared();
        let is_full = || {
            let queue = shared.queue.lock();
            queue.len() > LOG_QUEUE_MAX_BYTES && !queue.closed
        };
        while is_full() {
            let room = shared.room.notified();
            tokio::pin!(room);
            room.as_mut().enable();
            if !is_full() {
                return;
            }
            room.await;
        }
    }

    /// Changes the group's state and queues the matching records, without waiting for the write. Both happen under one
    /// lock, so a concurrent segment rotation sees both or neither.
    fn write(&self, change: impl FnOnce(&mut GroupInner, &mut Vec<u8>)) -> io::Result<()> {
        let shared = self.shared();
        {
            let mut inner = self.group.inner.lock();
            let mut queue = shared.queue.lock();
            check_open(shared, &queue)?;
            change(&mut inner, &mut queue.bytes);
        }
        shared.kick();
        Ok(())
    }

    /// Like `write`, but waits until the records are on disk.
    pub(super) async fn write_synced(
        &self,
        change: impl FnOnce(&GroupState, &mut GroupInner, &mut Vec<u8>),
    ) -> io::Result<()> {
        self.queue_synced(|group, inner, queue| change(group, inner, &mut queue.bytes)).await
    }

    /// Like `write_synced`, but passes the whole batch, so that `change` can queue entries.
    pub(super) async fn queue_synced(
        &self,
        change: impl FnOnce(&Arc<GroupState>, &mut GroupInner, &mut Batch),
    ) -> io::Result<()> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let shared = self.shared();
        {
            let mut inner = self.group.inner.lock();
            let mut queue = shared.queue.lock();
            check_open(shared, &queue)?;
            change(&self.group, &mut inner, &mut queue);
            queue.must_sync = true;
            queue.waiters.push(Waiter::Synced(sender));
        }
        shared.order(|orders| orders.work = true);
        receiver.await.map_err(|_| io::Error::other("the raft log was dropped"))?
    }
}

/// Queues the group's commit index, if it has changed, and its entries that are not queued yet.
pub(super) fn queue_entries(group: &Arc<GroupState>, inner: &mut GroupInner, queue: &mut Batch) {
    queue_committed(group, inner, queue);
    let mut placements = std::mem::take(&mut queue.placements);
    let put = |entry: &Entry| queue.put_entry(group.id, entry);
    inner.queue_entries(put, |offset| placements.push(Placement { group: Arc::clone(group), offset }));
    queue.placements = placements;
}

/// Queues the pending commit indexes and the in-memory entries of all groups.
///
/// A no-op under the `Memory` policy: a commit index without its entries would look like data loss at the next start.
pub(super) fn queue_everything(shared: &Shared) {
    if shared.policy() == FsyncPolicy::Memory {
        return;
    }
    let groups: Vec<_> = shared.groups.read().values().cloned().collect();
    for group in &groups {
        let mut inner = group.inner.lock();
        queue_entries(group, &mut inner, &mut shared.queue.lock());
    }
}

fn queue_committed(group: &GroupState, inner: &mut GroupInner, queue: &mut Batch) {
    if std::mem::take(&mut inner.committed_moved)
        && let Some(committed) = &inner.committed
    {
        record::put_committed(&mut queue.bytes, group.id, committed);
    }
}

fn bounds(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(&start) => start,
        Bound::Excluded(&start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(&end) => end.saturating_add(1),
        Bound::Excluded(&end) => end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

/// Reads a run of entries from its segment. Blocking.
pub(super) fn read_run(shared: &Shared, group: u32, run: &Run, out: &mut Vec<Entry>) -> io::Result<()> {
    let segment = run.at.segment;
    let path = || segment::path(&shared.dir, segment);
    let found = shared.segments.read().get(&segment).cloned();
    let Segment { file, header } = found.ok_or_else(|| LogError::MissingSegment { segment: path() })?;
    let framer = Framer::new(&header);
    let mut offset = run.at.offset;
    let mut wanted = run.range.clone();
    let mut buffer = Vec::new();
    let mut at = 0;
    while !wanted.is_empty() {
        let corrupt = |reason: &str| LogError::Corrupt { segment: path(), offset, reason: reason.to_owned() };
        let rest = &buffer[at..];
        let needed = match rest.len() {
            0..HEAD_BYTES => HEAD_BYTES,
            _ => framer.record_length(rest).map_err(|bad| corrupt(bad.reason()))?,
        };
        if rest.len() < needed {
            buffer.drain(..at);
            at = 0;
            let have = buffer.len();
            buffer.resize(needed.max(LOG_READ_CHUNK_BYTES), 0);
            let read = match read_full(&*file, &mut buffer[have..], offset + have as u64) {
                // The read-ahead may have hit a bad page that this record does not need. Retry without it.
                Err(error) if is_damage(&error) && buffer.len() > needed => {
                    read_full(&*file, &mut buffer[have..needed], offset + have as u64)?
                }
                read => read?,
            };
            buffer.truncate(have + read);
            if buffer.len() < needed {
                return Err(corrupt("the segment ends early").into());
            }
            continue;
        }
        let (owner, body, length) = framer.read(rest).map_err(|bad| corrupt(bad.reason()))?;
        if let Body::Entry(id, entry) = &body
            && owner == group
            && id.index <= wanted.start
        {
            if id.index == wanted.start {
                out.push(entry.to_entry(*id).map_err(|error| corrupt(error.reason))?);
                wanted.start += 1;
            }
        } else if owner == group && matches!(body, Body::Entry(..)) {
            return Err(corrupt("unexpected entry").into());
        }
        at += length;
        offset += length as u64;
    }
    Ok(())
}

impl RaftLogReader<TypeConfig> for GroupLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (runs, cached) = self.group.inner.lock().entries(bounds(&range))?;
        if runs.is_empty() {
            return Ok(cached);
        }
        let shared = Arc::clone(self.shared());
        let group = Arc::clone(&self.group);
        let read = move || {
            let mut entries = Vec::new();
            for run in &runs {
                let before = entries.len() as u64;
                read_run(&shared, group.id, run, &mut entries).inspect_err(|error| {
                    // This error stops the core. On reopening, the group's snapshot must cover the unreadable entry.
                    if is_damage(error) {
                        group.inner.lock().note_unreadable(run.range.start + entries.len() as u64 - before);
                    }
                })?;
            }
            entries.extend(cached);
            Ok(entries)
        };
        blocking(read).await?
    }

    /// Returns the entries for one append request.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        if start >= end {
            return Ok(Vec::new());
        }
        let end = self.group.inner.lock().limit(start..end, APPEND_TARGET_BYTES as u64);
        self.try_get_log_entries(start..end).await
    }

    /// Returns entries for the state machine. In a backlog, large payloads are left empty (see `prefetch`).
    async fn entries_stream<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend {
        let (mut rest, mut entries) = (bounds(&range), Vec::new());
        while !rest.is_empty() {
            let part = self.limited_get_log_entries(rest.start, rest.end).await.unwrap_or_else(|error| {
                entries.push(Err(error));
                Vec::new()
            });
            rest.start = part.last().map_or(rest.end, |last| last.log_id.index + 1);
            entries.extend(part.into_iter().map(|entry| Ok(self.prefetched.admit(entry))));
        }
        futures_util::stream::iter(entries)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.group.inner.lock().vote.map(|mut vote| {
            vote.leader_id.term -= u64::from(self.resumes_term && vote.leader_id.node_id == DIRECT_LEADER);
            vote
        }))
    }
}

impl RaftLogStorage<TypeConfig> for GroupLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let inner = self.group.inner.lock();
        Ok(LogState { last_purged_log_id: inner.purged, last_log_id: inner.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.write_synced(|group, inner, bytes| {
            inner.vote = Some(*vote);
            inner.doubt.votes = 0;
            record::put_vote(bytes, group.id, vote);
        })
        .await
    }

    /// Keeps the commit index in memory and writes it with the next entry. If a crash loses it, it is recovered when
    /// the next leader commits its first entry.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let mut inner = self.group.inner.lock();
        inner.committed = committed;
        inner.committed_moved = committed.is_some();
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.group.inner.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: Flushed) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.wait_for_room().await;
        let shared = self.shared();
        {
            let mut inner = self.group.inner.lock();
            let mut must_sync = false;
            for entry in entries {
                must_sync |= match &entry.payload {
                    EntryPayload::Normal(payload) => (self.must_sync)(&payload.0),
                    // Memberships are as critical as votes, and as rare, so they are synced too.
                    other => matches!(other, EntryPayload::Membership(_)),
                };
                inner.push(entry)?;
            }
            if shared.policy() == FsyncPolicy::Memory {
                drop(inner);
                callback.io_completed(Ok(()));
                return Ok(());
            }
            let mut queue = shared.queue.lock();
            check_open(shared, &queue)?;
            queue_entries(&self.group, &mut inner, &mut queue);
            queue.must_sync |= must_sync || shared.always_synced == Some(self.group.id);
            queue.waiters.push(Waiter::Flushed(
                callback,
                Arc::clone(&self.group),
                inner.last().map_or(0, |id| id.index),
            ));
        }
        // If groups take turns, a thread can cover several with one sync, but each task would run its own.
        if shared.policy() == FsyncPolicy::Always && shared.last_appender.swap(self.group.id, Relaxed) != self.group.id
        {
            shared.hand_over();
        } else {
            shared.kick();
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        self.write(|inner, bytes| {
            if inner.truncate_after(last_log_id) {
                record::put_truncate_after(bytes, self.group.id, last_log_id.as_ref());
            }
        })
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        self.purge_now(log_id)
    }
}

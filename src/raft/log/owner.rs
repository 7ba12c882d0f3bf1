//! Access to a group's part of the log: one owner that writes, and any number of views.
//!
//! Two raft cores on one log would be two voters sharing one vote, which breaks raft's safety. So a new [`GroupLog`] is
//! handed out only after the previous one and all its clones are dropped.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use std::time::Duration;

use super::super::types::{LeaderId, LogId, Vote};
use super::group::GroupState;
use super::queue::check_open;
use super::storage::GroupLog;
use super::{FsyncPolicy, LogError, SharedLog, record};
use crate::limits::{LOG_OWNER_TIMEOUT_MS, MEMORY_LOG_HELD_MAX_BYTES};
use crate::types::{LogIndex, ShardId};

/// Exclusive write access to a group's log, released on drop.
pub(super) struct Claim(Arc<GroupState>);

impl Claim {
    fn on(group: &Arc<GroupState>) -> Option<Self> {
        if group.is_owned.swap(true, SeqCst) {
            return None;
        }
        group.owners.fetch_add(1, Relaxed);
        Some(Self(Arc::clone(group)))
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.0.is_owned.store(false, SeqCst);
        self.0.released.notify_waiters();
    }
}

impl SharedLog {
    /// Takes ownership of a group's log, which is empty for a new group, or fails with [`LogError::GroupInUse`].
    pub fn group(self: &Arc<Self>, shard: ShardId) -> Result<GroupLog, LogError> {
        let group = self.shared.group(shard.0);
        let claim = Claim::on(&group).ok_or(LogError::GroupInUse { group: shard.0 })?;
        Ok(GroupLog::new(Arc::clone(self), group, claim))
    }

    /// Like [`SharedLog::group`], but waits up to `LOG_OWNER_TIMEOUT_MS` for the current owner to release the log. The
    /// tasks of a raft core may outlive its shutdown briefly.
    pub async fn group_when_free(self: &Arc<Self>, shard: ShardId) -> Result<GroupLog, LogError> {
        let state = self.shared.group(shard.0);
        let free = async {
            loop {
                let released = state.released.notified();
                tokio::pin!(released);
                released.as_mut().enable();
                if let Ok(group) = self.group(shard) {
                    return group;
                }
                released.await;
            }
        };
        let timeout = Duration::from_millis(LOG_OWNER_TIMEOUT_MS);
        tokio::time::timeout(timeout, free).await.map_err(|_| LogError::GroupInUse { group: shard.0 })
    }

    pub fn view(self: &Arc<Self>, shard: ShardId) -> GroupView {
        GroupView { log: Arc::clone(self), group: self.shared.group(shard.0) }
    }
}

#[derive(Clone)]
pub struct GroupView {
    pub(super) log: Arc<SharedLog>,
    group: Arc<GroupState>,
}

impl GroupView {
    pub(super) fn group(&self) -> &GroupState {
        &self.group
    }

    pub fn purged(&self) -> Option<LogId> {
        self.group.inner.lock().purged
    }

    /// Returns whether the group has neither entries nor a purge record. It may still have a vote.
    pub fn is_blank(&self) -> bool {
        self.group.inner.lock().last().is_none()
    }

    /// Returns whether the group was reset ([`GroupLog::begin_anew`]) and is still empty.
    pub(crate) fn has_begun_anew(&self) -> bool {
        self.group.inner.lock().has_begun_anew()
    }

    /// Returns the last index, even if that entry has been purged.
    pub(crate) fn last_index(&self) -> Option<LogIndex> {
        self.group.inner.lock().last().map(|id| LogIndex(id.index))
    }

    /// Returns when a recent entry became as durable on this node as the policy requires.
    pub(crate) fn flushed_at(&self, index: LogIndex) -> Option<std::time::Instant> {
        self.group.flushes.moment_of(index.0)
    }

    /// Returns the leader that created the last entry.
    pub(crate) fn last_leader(&self) -> Option<LeaderId> {
        self.group.inner.lock().last().map(|id| id.leader_id)
    }

    /// Returns the latest vote, which may not be on disk yet, or `None` if there is none or a later one may be lost.
    pub fn vote(&self) -> Option<Vote> {
        let inner = self.group.inner.lock();
        inner.vote.filter(|_| inner.doubt.votes == 0)
    }

    /// Returns the group's first index within the log's tail, which is kept for slightly lagging replicas (see
    /// [`SharedLog::set_tail_bytes`]). On a full disk, the tail is only the current segment. Blocking.
    pub(crate) fn first_in_tail(&self) -> u64 {
        self.first_within(0)
    }

    /// Like `first_in_tail`, for a tail that is `more_bytes` longer. Blocking.
    pub(in crate::raft) fn first_within(&self, more_bytes: u64) -> u64 {
        let shared = &self.log.shared;
        let bytes =
            if shared.reserve.is_low() { 0 } else { shared.tail_bytes.load(Relaxed).saturating_add(more_bytes) };
        let segment = shared.with_writer(|writer| writer.segment_of_tail(bytes));
        self.group.inner.lock().first_since(segment)
    }

    pub(crate) fn is_in_memory(&self) -> bool {
        self.log.policy() == FsyncPolicy::Memory
    }

    /// Returns whether the group may retain more entries than usual. An on-disk log must be smaller than the free
    /// space, and the disk must not be full. In an in-memory log, the group's entries must be below
    /// `MEMORY_LOG_HELD_MAX_BYTES`. Blocking.
    pub(crate) fn may_be_held(&self) -> bool {
        let shared = &self.log.shared;
        if self.is_in_memory() {
            return self.group.inner.lock().live_bytes() < MEMORY_LOG_HELD_MAX_BYTES;
        }
        let has_room = crate::disk::free_bytes(&shared.dir).is_none_or(|free| self.log.stats().bytes < free);
        has_room && !self.log.is_disk_full()
    }

    /// Syncs the log before a snapshot is written, so that after a power loss the snapshot is not ahead of the logs. A
    /// full disk is not an error here, because only the snapshot can free space. Blocking.
    pub(crate) fn sync_before_snapshot(&self) -> io::Result<()> {
        match self.log.sync() {
            Err(error) if error.kind() != io::ErrorKind::StorageFull => Err(error),
            _ => Ok(()),
        }
    }

    /// Writes the commit index now, not with the next entry, so that a restart without a quorum can apply up to it.
    pub(crate) fn write_committed(&self) {
        let shared = &self.log.shared;
        {
            let mut inner = self.group.inner.lock();
            let mut queue = shared.queue.lock();
            if shared.policy() == super::FsyncPolicy::Memory || check_open(shared, &queue).is_err() {
                return;
            }
            super::storage::queue_entries(&self.group, &mut inner, &mut queue);
        }
        shared.kick();
    }

    pub fn is_untrusted(&self) -> bool {
        self.group.is_untrusted.load(Acquire)
    }

    /// Marks the log as trusted, because it is complete again, this node is the only voter, or an operator has accepted
    /// the loss. The record is not synced: if a crash loses it, the group is merely untrusted again.
    pub fn trust(&self) -> io::Result<()> {
        if !self.is_untrusted() {
            return Ok(());
        }
        let shared = &self.log.shared;
        {
            let _inner = self.group.inner.lock();
            let mut queue = shared.queue.lock();
            check_open(shared, &queue)?;
            record::put_untrusted(&mut queue.bytes, self.group.id, false);
            self.group.is_untrusted.store(false, Release);
        }
        shared.kick();
        Ok(())
    }
}

impl GroupLog {
    /// Discards the group's entries, purge record and commit index, and keeps its vote. The group becomes untrusted,
    /// because it may have acknowledged the discarded entries. When this returns, the reset is durable and the group
    /// needs no older segment.
    ///
    /// Also used when a replica leaves the node. The kept vote prevents it from voting twice in a term if it returns.
    pub async fn begin_anew(&self) -> io::Result<()> {
        self.write_synced(|group, inner, bytes| {
            inner.begin_anew();
            group.is_untrusted.store(true, Release);
            record::put_reset(bytes, group.id);
            record::put_untrusted(bytes, group.id, true);
        })
        .await?;
        self.log().shared.order(|orders| orders.collect = true);
        Ok(())
    }

    /// Durably marks the log as untrusted, when the caller knows that acknowledged entries may be missing.
    pub async fn distrust(&self) -> io::Result<()> {
        self.write_synced(|group, inner, bytes| {
            inner.forget_commit_index();
            group.is_untrusted.store(true, Release);
            record::put_untrusted(bytes, group.id, true);
        })
        .await
    }
}

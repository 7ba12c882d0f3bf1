//! Who may use a group's part of the log: one owner, which changes it, and any number of others who look at it.
//!
//! Two raft cores on one log would be two voters with one vote, which raft knows nothing of. So a [`GroupLog`] is
//! given out once, and again when it and all its clones are gone.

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

/// The right to change a group's part of the log, until it is dropped.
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
    /// The part of the log that belongs to one group, empty if the group is new.
    ///
    /// # Errors
    /// [`LogError::GroupInUse`] while another owner has it.
    pub fn group(self: &Arc<Self>, shard: ShardId) -> Result<GroupLog, LogError> {
        let group = self.shared.group(shard.0);
        let claim = Claim::on(&group).ok_or(LogError::GroupInUse { group: shard.0 })?;
        Ok(GroupLog::new(Arc::clone(self), group, claim))
    }

    /// The same, but waits a while for its owner to release it: tasks of a raft core that was shut down may end a
    /// little later than the core.
    ///
    /// # Errors
    /// See [`SharedLog::group`].
    pub async fn group_when_free(self: &Arc<Self>, shard: ShardId) -> Result<GroupLog, LogError> {
        let state = self.shared.group(shard.0);
        let free = async {
            loop {
                let released = state.released.notified();
                tokio::pin!(released);
                // From here on a notification is not missed.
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

    /// A read-only view of one group's part of the log, regardless of its owner.
    pub fn view(self: &Arc<Self>, shard: ShardId) -> GroupView {
        GroupView { log: Arc::clone(self), group: self.shared.group(shard.0) }
    }
}

/// What others than a group's owner may know of its part of the log.
#[derive(Clone)]
pub struct GroupView {
    pub(super) log: Arc<SharedLog>,
    group: Arc<GroupState>,
}

impl GroupView {
    pub(super) fn group(&self) -> &GroupState {
        &self.group
    }

    /// The entry up to which a snapshot has taken the log's place.
    pub fn purged(&self) -> Option<LogId> {
        self.group.inner.lock().purged
    }

    /// Whether the log has nothing of the group but its vote: neither entries, nor a purge of them.
    pub fn is_blank(&self) -> bool {
        self.group.inner.lock().last().is_none()
    }

    /// The group was reset ([`GroupLog::begin_anew`]), and has received nothing since.
    pub fn has_begun_anew(&self) -> bool {
        self.group.inner.lock().has_begun_anew()
    }

    /// The last entry, whether it is in the log still or in a snapshot.
    pub fn last_index(&self) -> Option<LogIndex> {
        self.group.inner.lock().last().map(|id| LogIndex(id.index))
    }

    /// The moment since which a recent entry is as durable here as the policy asks.
    pub fn flushed_at(&self, index: LogIndex) -> Option<std::time::Instant> {
        self.group.flushes.moment_of(index.0)
    }

    /// Which leader the last entry is from.
    pub fn last_leader(&self) -> Option<LeaderId> {
        self.group.inner.lock().last().map(|id| id.leader_id)
    }

    /// The vote that the group gave last, be it on disk already or not; `None` if there is none, or if it may be lost.
    pub fn vote(&self) -> Option<Vote> {
        let inner = self.group.inner.lock();
        inner.vote.filter(|_| inner.doubt.votes == 0)
    }

    /// The first entry that is near the end of the log, where it may stay for replicas that are a little behind: see
    /// [`SharedLog::set_tail_bytes`]. A full disk has no room for more than the current segment. Blocking.
    pub fn first_in_tail(&self) -> u64 {
        self.first_within(0)
    }

    /// The same for a tail that is longer by so many bytes. Blocking.
    pub(in crate::raft) fn first_within(&self, more_bytes: u64) -> u64 {
        let shared = &self.log.shared;
        let bytes =
            if shared.reserve.is_low() { 0 } else { shared.tail_bytes.load(Relaxed).saturating_add(more_bytes) };
        let segment = shared.with_writer(|writer| writer.segment_of_tail(bytes));
        self.group.inner.lock().first_since(segment)
    }

    /// Is true if entries are kept in memory only.
    pub fn is_in_memory(&self) -> bool {
        self.log.policy() == FsyncPolicy::Memory
    }

    /// Whether the group may keep its entries for longer than usual: the log takes less room than is left on its disk, or little memory
    /// where that is all it has. Blocking.
    pub fn may_be_held(&self) -> bool {
        let shared = &self.log.shared;
        if self.is_in_memory() {
            return self.group.inner.lock().live_bytes() < MEMORY_LOG_HELD_MAX_BYTES;
        }
        let has_room = crate::disk::free_bytes(&shared.dir).is_none_or(|free| self.log.stats().bytes < free);
        has_room && !self.log.is_disk_full()
    }

    /// Syncs the log before a snapshot of the applied state: after a power loss a snapshot must not have more than
    /// the logs of this node and of others. On a full disk the snapshot is written all the same: only that makes room. Blocking.
    ///
    /// # Errors
    /// See [`SharedLog::sync`].
    pub fn sync_before_snapshot(&self) -> io::Result<()> {
        match self.log.sync() {
            Err(error) if error.kind() != io::ErrorKind::StorageFull => Err(error),
            _ => Ok(()),
        }
    }

    /// Writes the commit index now, and not with the next entry, so that a restart without a majority applies as much again.
    pub fn write_committed(&self) {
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

    /// Whether entries may be missing that this node had confirmed.
    pub fn is_untrusted(&self) -> bool {
        self.group.is_untrusted.load(Acquire)
    }

    /// The log has everything again, or an operator accepts what it lacks. If that is lost with the machine, the group is
    /// untrusted once more, which does no harm.
    ///
    /// # Errors
    /// When the log has ended.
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
    /// Forgets the group's entries, its purge and what was committed, and keeps its vote. The group is untrusted from now on, since
    /// it may have confirmed what it has no more. When this returns, it is on disk, and the group needs none of the
    /// older segments.
    ///
    /// This is also how a group leaves the node: should it come back, it cannot vote twice in a term.
    ///
    /// # Errors
    /// When the log has ended.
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

    /// Entries may be missing that this node had confirmed, although the log does not know of it.
    ///
    /// # Errors
    /// When the log has ended.
    pub async fn distrust(&self) -> io::Result<()> {
        self.write_synced(|group, inner, bytes| {
            inner.doubt_committed();
            group.is_untrusted.store(true, Release);
            record::put_untrusted(bytes, group.id, true);
        })
        .await
    }
}

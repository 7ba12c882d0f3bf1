//! Log compaction: a group writes a snapshot, and purges the entries that nobody needs any more.

use std::future::ready;
use std::sync::atomic::Ordering::Relaxed;

use openraft::async_runtime::watch::WatchReceiver;

use super::blocking::blocking;
use super::clock::boottime_ns;
use super::errors::SnapshotError;
use super::group::Group;
use super::peers::Member;
use super::snapshot;
use crate::types::LogIndex;

impl Group {
    /// Writes a snapshot of the state as of the last applied entry, and purges the log up to a
    /// small tail. Returns which entry the snapshot contains up to; immediately if there already is
    /// one of this state.
    ///
    /// The state is frozen between two entries; the writing goes on beside the applying.
    ///
    /// # Errors
    /// See [`SnapshotError`]. A failure leaves the older snapshot and the log as they were.
    pub async fn snapshot(&self) -> Result<LogIndex, SnapshotError> {
        let _alone = self.snapshotting.try_lock().map_err(|_| SnapshotError::InProgress)?;
        let begun = self.with_machine(|machine| ready(machine.begin_snapshot())).await?;
        let Some((meta, job)) = begun.map_err(SnapshotError::Begin)? else {
            self.trim_log().await?;
            return Ok(LogIndex(self.snapshot_index().unwrap_or(0)));
        };
        let (dir, log) = (self.dir.clone(), self.log.clone());
        // A log in memory would grow while the disk is waited for, and no start reads its snapshots.
        let is_in_memory = log.is_in_memory();
        let written = blocking(move || {
            if is_in_memory {
                return snapshot::write_unsynced(&dir, &meta, job).map(|file| (meta, file));
            }
            log.sync_before_snapshot()?;
            snapshot::write(&dir, &meta, job).map(|file| (meta, file))
        });
        let write_error = |source| SnapshotError::Write { dir: self.dir.clone(), source };
        let (meta, file) = written.await.map_err(write_error)?.map_err(write_error)?;
        let newest =
            self.with_machine(move |machine| machine.offer_snapshot(meta, file)).await?.map_err(write_error)?;
        let index = newest.map_or(0, |id| id.index);
        // Nothing is purged before the name is durable.
        if !is_in_memory {
            let dir = self.dir.clone();
            blocking(move || snapshot::sync_dir(&dir)).await.map_err(write_error)?.map_err(write_error)?;
        }
        self.publish_snapshot(index).await?;
        self.trim_log().await?;
        let dir = self.dir.clone();
        let removed = blocking(move || snapshot::remove_older(&dir, index)).await;
        if let Ok(Err(error)) = removed {
            tracing::warn!(dir = %self.dir.display(), %error, "older snapshots cannot be deleted");
        }
        Ok(LogIndex(index))
    }

    /// Makes a snapshot that is on disk the one up to which the log may be purged.
    async fn publish_snapshot(&self, index: u64) -> Result<(), SnapshotError> {
        if let Some(direct) = &self.direct {
            *direct.snapshot_index.lock() = Some(index);
        }
        // A core that starts later finds it by itself.
        let Some(core) = self.core.get() else { return Ok(()) };
        core.trigger().snapshot().await.map_err(|_| SnapshotError::Stopped)?;
        let wait = core.wait(None);
        let taken = wait.metrics(
            |now| now.running_state.is_err() || now.snapshot.is_some_and(|id| id.index >= index),
            "the snapshot is taken over",
        );
        taken.await.ok().and_then(|now| now.running_state.ok()).ok_or(SnapshotError::Stopped)
    }

    /// Purges the log up to the snapshot, but for what replicas may lack that are a little behind: a number of entries, as
    /// far as they lie near the end of the node's log. What one group keeps holds up the deletion of segments for all, so
    /// the caller must poll a group that is rarely written to.
    ///
    /// A replica that is sent a copy of the state has the log held for it until it has caught up, a voter that is away until it
    /// is back, and the archive of backups until it has the entries, while there is room.
    ///
    /// # Errors
    /// [`SnapshotError::Stopped`].
    pub async fn trim_log(&self) -> Result<(), SnapshotError> {
        let Some(contained) = self.snapshot_index() else { return Ok(()) };
        // Nobody can be a little behind in a group of one.
        let alone =
            self.core.get().is_none_or(|core| core.voter_ids().count() == 1 && core.learner_ids().next().is_none());
        let (usual, recent) = if alone {
            (contained + 1, 0)
        } else {
            let log = self.log.clone();
            let recent = blocking(move || log.first_in_tail()).await.map_err(|_| SnapshotError::Stopped)?;
            (recent.max((contained + 1).saturating_sub(self.log_tail_entries)).min(contained + 1), recent)
        };
        let kept = self.first_held(recent).await?.map_or(usual, |held| held.min(usual));
        let kept = self.keep_for_absent(kept).await?;
        match self.keep_for_archive(kept).await?.checked_sub(1) {
            Some(upto) if self.log.purged().is_none_or(|purged| purged.index < upto) => {
                self.purge(LogIndex(upto)).await
            }
            _ => Ok(()),
        }
    }

    /// The first entry that is held for replicas which were sent a copy, if there are any.
    /// `recent` is the first that is near the end of the log.
    async fn first_held(&self, recent: u64) -> Result<Option<u64>, SnapshotError> {
        let Some(member) = self.member().filter(|member| member.copies.any()) else { return Ok(None) };
        let Some(needed) = self.first_needed(member, recent) else {
            member.copies.note_held(false);
            return Ok(None);
        };
        let log = self.log.clone();
        let is_held = blocking(move || log.may_be_held()).await.map_err(|_| SnapshotError::Stopped)?;
        member.copies.note_held(is_held);
        Ok(is_held.then_some(needed))
    }

    /// The first entry that a replica needs which was sent a copy.
    fn first_needed(&self, member: &Member, recent: u64) -> Option<u64> {
        let metrics = member.raft.metrics();
        let now = metrics.borrow_watched();
        let heard_since = boottime_ns().saturating_sub(2 * self.timing().election_max().as_nanos() as u64);
        let matched = |node: u64| {
            let is_heard = self.gate().acknowledged.by(node).is_some_and(|sent| sent >= heard_since);
            let matched = now.replication.as_ref()?.get(&node)?;
            is_heard.then(|| matched.map_or(0, |id| id.index))
        };
        let last = now.last_log_index.unwrap_or(0);
        let level = last.saturating_sub(self.log_tail_entries).max(recent);
        member.copies.first_needed(level, last, matched)
    }

    /// Drops the log up to an entry that a snapshot of this node contains: who lacks any of it needs the snapshot. Backups
    /// hold nothing against it; see [`Group::release`].
    ///
    /// # Errors
    /// When the group has ended.
    pub async fn purge(&self, upto: LogIndex) -> Result<(), SnapshotError> {
        if let Some(direct) = &self.direct
            && let Some(machine) = direct.machine.lock().await.as_ref()
        {
            return direct.purge(machine, upto.0).map_err(|_| SnapshotError::Stopped);
        }
        let core = self.core.get().ok_or(SnapshotError::Stopped)?;
        self.gate().purge_before.fetch_max(upto.0 + 1, Relaxed);
        core.trigger().purge_log(upto.0).await.map_err(|_| SnapshotError::Stopped)
    }
}

//! Log compaction: writes a snapshot and purges the entries that are no longer needed.

use std::future::ready;
use std::sync::atomic::Ordering::Relaxed;

use openraft::async_runtime::watch::WatchReceiver;

use super::blocking::blocking;
use super::clock::boottime_ns;
use super::errors::SnapshotError;
use super::group::Group;
use super::peers::Member;
use super::{Role, snapshot};
use crate::types::LogIndex;

impl Group {
    /// Writes a snapshot at the last applied entry and purges the log, except for a short tail. Returns the snapshot's
    /// last index. Writes nothing if the current snapshot already has this state.
    ///
    /// The state is frozen between two entries, and later entries are applied while the file is written. If writing
    /// fails, the previous snapshot and the log are unchanged.
    pub async fn snapshot(&self) -> Result<LogIndex, SnapshotError> {
        let _alone = self.snapshotting.try_lock().map_err(|_| SnapshotError::InProgress)?;
        let begun = self.with_machine(|machine| ready(machine.begin_snapshot())).await?;
        let Some((meta, job)) = begun.map_err(SnapshotError::Begin)? else {
            self.trim_log().await?;
            return Ok(LogIndex(self.snapshot_index().unwrap_or(0)));
        };
        let (dir, log) = (self.dir.clone(), self.log.clone());
        // With an in-memory log the snapshot is not synced: the log would grow meanwhile, and no restart reads it.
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
        // The rename must be durable before any entry is purged.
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

    /// Returns whether the snapshot that a restart needs was deleted. Blocking.
    pub(crate) fn lacks_snapshot(&self) -> bool {
        // A rebuild removes the files too, but only those of a stopped group.
        self.snapshot_index().is_some_and(|index| snapshot::is_missing(&self.dir, index))
            && self.leadership().borrow().role != Role::Stopped
    }

    /// Allows the log to be purged up to `index`. Its snapshot must be durable, unless the log is in memory.
    async fn publish_snapshot(&self, index: u64) -> Result<(), SnapshotError> {
        if let Some(direct) = &self.direct {
            *direct.snapshot_index.lock() = Some(index);
        }
        // A core that starts later finds the snapshot itself.
        let Some(core) = self.core.get() else { return Ok(()) };
        core.trigger().snapshot().await.map_err(|_| SnapshotError::Stopped)?;
        let wait = core.wait(None);
        let taken = wait.metrics(
            |now| now.running_state.is_err() || now.snapshot.is_some_and(|id| id.index >= index),
            "the snapshot is taken over",
        );
        taken.await.ok().and_then(|now| now.running_state.ok()).ok_or(SnapshotError::Stopped)
    }

    /// Purges the log up to the snapshot, except for a tail for slightly lagging replicas. The tail is limited to
    /// `log_tail_entries` entries, and to those near the end of the node's log. Entries that one group keeps prevent
    /// the deletion of shared segments, so the caller must call this periodically for a group with few writes.
    ///
    /// While there is disk space, entries are also retained for a replica that is catching up from a snapshot, for an
    /// absent voter, and for the backup archive.
    pub(crate) async fn trim_log(&self) -> Result<(), SnapshotError> {
        let Some(contained) = self.snapshot_index() else { return Ok(()) };
        // A group with one member has no lagging replicas.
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

    /// Returns the first index that is retained for replicas which were sent a snapshot, if any. `recent` is the first
    /// index near the end of the node's log.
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

    /// Returns the first index that is still needed by a replica which was sent a snapshot.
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

    /// Purges the log up to `upto`, which a local snapshot must contain. A replica that lacks a purged entry needs the
    /// snapshot. Unlike [`Group::release`], this also purges unarchived entries.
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

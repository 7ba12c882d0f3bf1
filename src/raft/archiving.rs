//! A group's part in backups: it pauses for marks, purges no entry that the archive lacks, and names the entry at which its state is frozen.

use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::time::Duration;

use super::blocking::blocking;
use super::errors::SnapshotError;
use super::group::Group;
use super::lease::Gate;
use super::types::LogId;
use crate::types::LogIndex;

impl Gate {
    fn leader_position(&self) -> Option<LogId> {
        let term = self.leader_term.load(Acquire);
        // An open gate has applied an entry of its term, and terms do not come back. So the entry in between is of that term.
        let id = self.is_open().then(|| *self.given_id.lock())??;
        (self.is_open() && self.leader_term.load(Acquire) == term).then_some(id)
    }
}

impl Group {
    /// Gives the state machine no further entry until [`resume`](Self::resume), but at most for `limit`. An entry that is
    /// being handed over just now may still pass.
    pub fn hold(&self, limit: Duration) {
        self.gate().hold.begin(limit);
    }

    /// Ends a hold.
    pub fn resume(&self) {
        self.gate().hold.end();
    }

    /// The newest entry whose effects any client may have seen; `None` unless this node leads with a lease.
    /// No follower is ahead of it (`notices::told_commit`).
    pub fn leader_position(&self) -> Option<LogId> {
        self.gate().leader_position()
    }
}

impl Group {
    /// Lowers the first entry that a purge would keep to the first that the archive lacks. Without room on the disk it does not:
    /// writes matter more than the backup, whose archiver then finds the gap.
    pub(super) async fn keep_for_archive(&self, kept: u64) -> Result<u64, SnapshotError> {
        let Some(needed) = self.log.first_unarchived().filter(|needed| needed.0 < kept) else {
            self.is_held_for_archive.store(false, Relaxed);
            return Ok(kept);
        };
        let log = self.log.clone();
        let is_held = blocking(move || log.may_be_held()).await.map_err(|_| SnapshotError::Stopped)?;
        self.is_held_for_archive.store(is_held, Relaxed);
        Ok(if is_held { needed.0 } else { kept })
    }

    /// Whether the last purge stopped at what the archive lacks, so that the log is to be trimmed again soon.
    pub fn is_held_for_archive(&self) -> bool {
        self.is_held_for_archive.load(Relaxed)
    }

    /// Whether the archive wants an entry that it does not have yet.
    pub fn archive_lacks(&self, index: LogIndex) -> bool {
        self.log.first_unarchived().is_some_and(|first| first <= index)
    }

    /// Bytes of the log that the archive lacks.
    pub fn unarchived_bytes(&self) -> u64 {
        self.log.first_unarchived().map_or(0, |first| self.log.bytes_from(first))
    }

    /// Like [`Group::purge`], but keeps what the archive lacks.
    ///
    /// # Errors
    /// When the group has ended.
    pub async fn release(&self, upto: LogIndex) -> Result<(), SnapshotError> {
        match self.keep_for_archive(upto.0 + 1).await?.checked_sub(1) {
            Some(upto) => self.purge(LogIndex(upto)).await,
            None => Ok(()),
        }
    }

    /// Runs `look` between two entries. Also returns the last applied entry.
    ///
    /// # Errors
    /// When the group has ended.
    pub async fn between_entries<T: Send + 'static>(
        &self,
        look: impl FnOnce() -> T + Send + 'static,
    ) -> Result<(Option<LogId>, T), SnapshotError> {
        self.with_machine(|machine| std::future::ready((machine.gate.applied_id(), look()))).await
    }
}

//! Backup support: pauses a group while a backup records its log position, retains entries that are not archived yet,
//! and identifies the entry at which the state is frozen.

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
        // An open gate implies an applied entry of its term, and terms never repeat. So if the gate is open in the same
        // term before and after this read, the entry belongs to that term.
        let id = self.is_open().then(|| *self.given_id.lock())??;
        (self.is_open() && self.leader_term.load(Acquire) == term).then_some(id)
    }
}

impl Group {
    /// Stops passing entries to the state machine until [`resume`](Self::resume) is called or `limit` expires. An entry
    /// that is being passed may still be applied, and so may the rest of its chunk of `APPLY_TURN_ENTRIES`.
    pub fn hold(&self, limit: Duration) {
        self.gate().hold.begin(limit);
    }

    pub fn resume(&self) {
        self.gate().hold.end();
    }

    /// Returns the newest entry whose effects a client may have seen, or `None` unless this node is the leader and
    /// holds the lease. No follower has applied a later entry (see `notices::announced_commit`).
    pub(crate) fn leader_position(&self) -> Option<LogId> {
        self.gate().leader_position()
    }
}

impl Group {
    /// Lowers `kept`, the first index that a purge keeps, to the first unarchived index, unless the log is too large or
    /// the disk is full (`may_be_held`). Writes take priority over the backup; the archiver then detects the gap.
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

    /// Whether the last trim or `release` stopped at an unarchived entry. If so, the caller should trim again soon.
    pub(crate) fn is_held_for_archive(&self) -> bool {
        self.is_held_for_archive.load(Relaxed)
    }

    pub(crate) fn archive_lacks(&self, index: LogIndex) -> bool {
        self.log.first_unarchived().is_some_and(|first| first <= index)
    }

    pub(crate) fn unarchived_bytes(&self) -> u64 {
        self.log.first_unarchived().map_or(0, |first| self.log.bytes_from(first))
    }

    /// Like [`Group::purge`], but keeps unarchived entries while there is disk space for them.
    pub(crate) async fn release(&self, upto: LogIndex) -> Result<(), SnapshotError> {
        match self.keep_for_archive(upto.0 + 1).await?.checked_sub(1) {
            Some(upto) => self.purge(LogIndex(upto)).await,
            None => Ok(()),
        }
    }

    /// Runs `look` while no entry is being applied. Returns the last applied entry and the result of `look`.
    pub(crate) async fn between_entries<T: Send + 'static>(
        &self,
        look: impl FnOnce() -> T + Send + 'static,
    ) -> Result<(Option<LogId>, T), SnapshotError> {
        self.with_machine(|machine| std::future::ready((machine.gate.applied_id(), look()))).await
    }
}

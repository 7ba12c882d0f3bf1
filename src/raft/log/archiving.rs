//! Backup support: retains unarchived entries, and lets the archiver read them.
//!
//! The `ArchiveHold` is set on the node's log rather than on a group, so that it applies before the first group opens.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::super::types::{Entry, EntryPayload, LogId};
use super::storage::read_run;
use super::{GroupView, SharedLog};
use crate::types::{LogIndex, ShardId};

/// Returns a group's first unarchived index, or `None` if the group is not archived.
pub(crate) type ArchiveHold = Arc<dyn Fn(ShardId) -> Option<LogIndex> + Send + Sync>;

impl SharedLog {
    /// Makes every group retain its unarchived entries, as long as [`GroupView::may_be_held`] allows it.
    pub(crate) fn hold_for_archive(&self, hold: ArchiveHold) {
        *self.archive_hold.write() = Some(hold);
    }
}

impl GroupView {
    /// Returns `None` if the group is not archived. The entry at the returned index may be purged, or not exist yet.
    pub(crate) fn first_unarchived(&self) -> Option<LogIndex> {
        let hold = self.log.archive_hold.read().clone()?;
        hold(ShardId(self.group().id))
    }

    /// Returns the approximate size of the unpurged entries from `first` on.
    pub(crate) fn bytes_from(&self, first: LogIndex) -> u64 {
        self.group().inner.lock().bytes_from(first.0)
    }

    /// Returns the log ID of an applied entry, or `None` if it is before the last purged entry. Blocking.
    pub(crate) fn id_of(&self, index: LogIndex) -> io::Result<Option<LogId>> {
        let read = self.read_applied(index, index, 0)?.first().map(|entry| entry.log_id);
        Ok(read.or_else(|| self.purged().filter(|purged| purged.index == index.0)))
    }

    /// Returns the payload of the last entry that has one, even if a snapshot covers that entry. Blocking.
    pub(crate) fn last_payload(&self) -> io::Result<Option<Bytes>> {
        for index in (0..=self.last_index().unwrap_or_default().0).rev().map(LogIndex) {
            match self.read_applied(index, index, 0)?.pop().map(|entry| entry.payload) {
                Some(EntryPayload::Normal(payload)) => return Ok(Some(payload.0)),
                Some(_) => {}
                None => break,
            }
        }
        Ok(None)
    }

    /// Reads `first..=last`, up to about `bytes_max`. Returns no entries if `first` is not in the log. Blocking.
    pub(crate) fn read_applied(&self, first: LogIndex, last: LogIndex, bytes_max: u64) -> io::Result<Vec<Entry>> {
        let (runs, cached) = {
            let inner = self.group().inner.lock();
            inner.entries(first.0..inner.limit(first.0..last.0 + 1, bytes_max))?
        };
        let mut entries = Vec::new();
        let read = runs.iter().try_for_each(|run| read_run(&self.log.shared, self.group().id, run, &mut entries));
        // After a concurrent purge, the segment may have been deleted or reused during the read.
        if self.purged().is_some_and(|purged| purged.index >= first.0) {
            return Ok(Vec::new());
        }
        read?;
        entries.extend(cached);
        Ok(if entries.first().is_some_and(|entry| entry.log_id.index == first.0) { entries } else { Vec::new() })
    }
}

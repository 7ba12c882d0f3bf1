//! The log's part in backups: it is held for the archive, and read by others than its owner.
//!
//! The hold belongs to the node's log and not to a group, so that it is in force before the first group opens.

use std::io;
use std::sync::Arc;

use super::super::types::{Entry, LogId};
use super::storage::read_run;
use super::{GroupView, SharedLog};
use crate::types::{LogIndex, ShardId};

/// Returns the first entry of a group that the archive lacks, or `None` if it wants none of the group's entries.
pub type ArchiveHold = Arc<dyn Fn(ShardId) -> Option<LogIndex> + Send + Sync>;

impl SharedLog {
    /// Has every group keep the entries that the archive lacks, as long as [`GroupView::may_be_held`].
    pub fn hold_for_archive(&self, hold: ArchiveHold) {
        *self.archive_hold.write() = Some(hold);
    }
}

impl GroupView {
    /// The first entry that the archive lacks, if it wants the group's entries. It may be purged, or not exist yet.
    pub fn first_unarchived(&self) -> Option<LogIndex> {
        let hold = self.log.archive_hold.read().clone()?;
        hold(ShardId(self.group().id))
    }

    /// About how many bytes the entries from `first` on take, as far as they are not purged.
    pub fn bytes_from(&self, first: LogIndex) -> u64 {
        self.group().inner.lock().bytes_from(first.0)
    }

    /// The log id of an applied entry; `None` if the log begins later. Blocking.
    ///
    /// # Errors
    /// When the log cannot be read.
    pub fn id_of(&self, index: LogIndex) -> io::Result<Option<LogId>> {
        let read = self.read_applied(index, index, 0)?.first().map(|entry| entry.log_id);
        Ok(read.or_else(|| self.purged().filter(|purged| purged.index == index.0)))
    }

    /// Reads applied entries from `first` on, up to `last` or about `bytes_max`. Returns none if `first` is not in the log. Blocking.
    ///
    /// # Errors
    /// When the log cannot be read.
    pub fn read_applied(&self, first: LogIndex, last: LogIndex, bytes_max: u64) -> io::Result<Vec<Entry>> {
        let (runs, cached) = {
            let inner = self.group().inner.lock();
            inner.entries(first.0..inner.limit(first.0..last.0 + 1, bytes_max))?
        };
        let mut entries = Vec::new();
        let read = runs.iter().try_for_each(|run| read_run(&self.log.shared, self.group().id, run, &mut entries));
        // A segment may be deleted or reused while it is read.
        if self.purged().is_some_and(|purged| purged.index >= first.0) {
            return Ok(Vec::new());
        }
        read?;
        entries.extend(cached);
        Ok(if entries.first().is_some_and(|entry| entry.log_id.index == first.0) { entries } else { Vec::new() })
    }
}

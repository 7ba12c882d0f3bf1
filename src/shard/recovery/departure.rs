//! Records the last entry at which a shard's state departed from the result of replaying its log. A backup must not
//! replay across it.
//!
//! A departure occurs when a command panics or is skipped, a script is cut off, a migration part fails, an engine's
//! files contain entries that the log has lost, the replicas adopt one replica's state, or a standalone server becomes
//! a cluster. The log may be archived after a restart, so the index is written to the file `last-departure` before the
//! entry counts as applied.

use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::Recovery;
use super::panics::replace_file;
use crate::storage::{StorageError, StorageResult};
use crate::types::LogIndex;

const FILE_NAME: &str = "last-departure";

/// A point at which replaying the log would produce a different state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Departure {
    /// The last entry at which the state diverged from a replay of the log. Replay is safe from an image taken at or
    /// after it.
    pub(crate) index: LogIndex,
    pub(crate) reason: String,
}

/// The file's contents: the index, a space and the reason.
pub(super) struct LastDeparture {
    path: PathBuf,
    last: Mutex<Option<Departure>>,
}

impl LastDeparture {
    pub(super) fn open(dir: &Path) -> StorageResult<Self> {
        let path = dir.join(FILE_NAME);
        let parse = |text: &str| {
            let (index, reason) = text.trim_end().split_once(' ')?;
            Some(Departure { index: LogIndex(index.parse().ok()?), reason: reason.to_owned() })
        };
        let damaged = || StorageError::Corrupt { what: "note of a departure", detail: path.display().to_string() };
        let last = match std::fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            read => Some(parse(&read?).ok_or_else(damaged)?),
        };
        Ok(Self { path, last: Mutex::new(last) })
    }

    fn note(&self, index: LogIndex, reason: &str) -> io::Result<()> {
        let mut last = self.last.lock();
        if last.as_ref().is_some_and(|last| last.index >= index) {
            return Ok(());
        }
        *last = Some(Departure { index, reason: reason.to_owned() });
        replace_file(&self.path, &format!("{} {reason}\n", index.0))
    }
}

impl Recovery {
    pub(crate) fn last_departure(&self) -> Option<Departure> {
        self.history.departure.last.lock().clone()
    }

    /// Records that a replay up to `index` would not reproduce this replica's state.
    #[cold]
    pub(in crate::shard) fn note_departure(&self, index: LogIndex, reason: &str) {
        if let Err(error) = self.history.departure.note(index, reason) {
            tracing::error!(shard = self.shard.0, %error, "cannot record that a backup needs a new image");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_departure_outlives_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let open = || LastDeparture::open(dir.path());
        assert_eq!(*open().unwrap().last.lock(), None);
        open().unwrap().note(LogIndex(9), "a command panicked").unwrap();
        open().unwrap().note(LogIndex(4), "a replay met an earlier one").unwrap();
        let expected = Departure { index: LogIndex(9), reason: "a command panicked".to_owned() };
        assert_eq!(*open().unwrap().last.lock(), Some(expected));
        std::fs::write(dir.path().join(FILE_NAME), "nine").unwrap();
        assert!(open().is_err());
    }
}

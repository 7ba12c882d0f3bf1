//! Records the migration parts that this replica failed to apply, in the file `failed-parts` in its directory.
//!
//! A replay skips an engine whose files already contain the entry, so it would not hit the failure again. The replica
//! would then take the slots with data missing. So a failure is written to disk before the engine's files include its
//! entry.
//!
//! ```text
//! line = source ' ' term ' ' index        the first failed part of the latest failed migration from that source
//! ```

use std::io;
use std::path::{Path, PathBuf};

use super::holdings::MigrationId;
use crate::ordered::VecMap;
use crate::shard::recovery::panics::replace_file;
use crate::storage::{StorageError, StorageResult};
use crate::types::ShardId;

const FILE_NAME: &str = "failed-parts";

pub(in crate::shard) struct FailedParts {
    path: PathBuf,
    /// For each source, the log position of the failed part.
    places: VecMap<ShardId, MigrationId>,
}

impl FailedParts {
    pub(in crate::shard) fn open(dir: &Path) -> StorageResult<Self> {
        let path = dir.join(FILE_NAME);
        let text = match std::fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            read => read?,
        };
        let place = |line: &str| {
            let [source, term, index] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
            Some((ShardId(source.parse().ok()?), MigrationId(term.parse().ok()?, index.parse().ok()?)))
        };
        let damaged = || StorageError::Corrupt { what: "list of failed parts", detail: path.display().to_string() };
        let places = text.lines().map(place).collect::<Option<_>>().ok_or_else(damaged)?;
        Ok(Self { path, places })
    }

    /// Returns whether the part at log position `place` has failed before.
    pub(super) fn contains(&self, source: ShardId, place: MigrationId) -> bool {
        self.places.get(&source) == Some(&place)
    }

    /// Records a failure durably. An earlier failure that recurs in a replay does not replace a later one.
    pub(super) fn note(&mut self, source: ShardId, place: MigrationId) -> io::Result<()> {
        if self.places.get(&source) >= Some(&place) {
            return Ok(());
        }
        self.places.insert(source, place);
        let lines =
            self.places.iter().map(|(source, MigrationId(term, index))| format!("{} {term} {index}\n", source.0));
        replace_file(&self.path, &lines.collect::<String>())
    }
}

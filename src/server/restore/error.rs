//! The errors of replaying an archive.

use std::io;
use std::path::{Path, PathBuf};

use crate::backup::{ArchiveError, ChainId};
use crate::shard::resolution::Unresolved;
use crate::types::{LogIndex, ShardId};

#[derive(Debug, thiserror::Error)]
pub(crate) enum RestoreError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// A local file or directory cannot be written.
    #[error("{}: {error}", path.display())]
    File { path: PathBuf, error: io::Error },
    /// A shard cannot be loaded, replayed or read, or its keys cannot be written.
    #[error("shard {} at log entry {}: {error}", shard.0, index.0)]
    Shard { shard: ShardId, index: LogIndex, error: io::Error },
    /// The shards' states at a mark (restore point) contradict each other.
    #[error("the mark is inconsistent: {0}")]
    Unresolved(#[from] Unresolved),
    /// Replaying the log from one image does not yield the next image.
    #[error(
        "shard {} of chain {chain}: replaying the log from the image at entry {} does not yield the image at entry {}; \
         restores to times between them may be wrong",
        shard.0, from.0, to.0
    )]
    Diverged {
        chain: ChainId,
        shard: ShardId,
        /// The log index of the earlier image.
        from: LogIndex,
        /// The log index of the later image.
        to: LogIndex,
    },
}

impl RestoreError {
    pub(super) fn of_file(path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::File { path: path.to_owned(), error }
    }

    pub(super) fn of_shard(shard: ShardId, index: LogIndex) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::Shard { shard, index, error }
    }
}

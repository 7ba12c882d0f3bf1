//! Why an archive cannot be replayed.

use std::io;
use std::path::{Path, PathBuf};

use crate::backup::{ArchiveError, ChainId};
use crate::shard::resolution::Unresolved;
use crate::types::{LogIndex, ShardId};

/// Why an archive cannot be replayed.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// An object cannot be read.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// A local file or directory cannot be written.
    #[error("{}: {error}", path.display())]
    File {
        /// Which.
        path: PathBuf,
        /// Why.
        error: io::Error,
    },
    /// A shard cannot be loaded, replayed or read.
    #[error("shard {} at log entry {}: {error}", shard.0, index.0)]
    Shard {
        /// Which.
        shard: ShardId,
        /// The entry.
        index: LogIndex,
        /// Why.
        error: io::Error,
    },
    /// The shards of a mark contradict each other.
    #[error("the mark is inconsistent: {0}")]
    Unresolved(#[from] Unresolved),
    /// The log does not lead from one image to the next.
    #[error(
        "shard {} of chain {chain}: replaying the log from the image at entry {} does not yield the image at entry {}; \
         restores to times between them may be wrong",
        shard.0, from.0, to.0
    )]
    Diverged {
        /// The chain.
        chain: ChainId,
        /// The shard.
        shard: ShardId,
        /// The earlier image.
        from: LogIndex,
        /// The later image.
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

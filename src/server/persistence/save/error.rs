//! The errors of a save.

use std::io;
use std::path::PathBuf;

use crate::raft::SnapshotError;

/// Why nothing was saved.
#[derive(Debug, thiserror::Error)]
pub enum SaveError {
    /// A snapshot cannot be taken.
    #[error("{0}")]
    Snapshot(#[from] SnapshotError),
    /// The file cannot be written.
    #[error("{}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// Some of the data cannot be had.
    #[error("{0}; the previous RDB file is unchanged")]
    Images(#[from] ImageError),
    /// It was the last file, and the process is not to end any more.
    #[error("the shutdown was aborted")]
    Aborted,
}

/// Why there are no images.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// A replica here may lack acknowledged writes.
    #[error("this node's replica of shard {0} is currently incomplete")]
    Incomplete(u32),
    /// Another node has failed to supply a shard, for this reason.
    #[error("cannot fetch shard {0} from another node: {1}")]
    Unavailable(u32, String),
    /// Other nodes would be needed, and may be too old.
    #[error(
        "this node does not have a complete replica of every shard; below feature level 6, use a node that does, the member ports, or `kvorum export`"
    )]
    NeedsLevel,
    /// Some slots were in none of the replicas.
    #[error("some slots are migrating between shards")]
    Migrating,
    /// The shards cannot be locked, and nothing else shows that no transaction is divided.
    #[error("cannot lock the shards (other transactions, a migration, a stuck lock or a full disk); retry later")]
    Unlocked,
    /// A replica cannot be read.
    #[error("{0}")]
    Unreadable(#[from] io::Error),
    /// The node is in no cluster yet, or does not know its shards.
    #[error("this node does not know its shards yet")]
    NoShards,
}

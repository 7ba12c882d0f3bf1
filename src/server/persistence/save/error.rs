//! The errors of a save.

use std::io;
use std::path::PathBuf;

use crate::raft::SnapshotError;

#[derive(Debug, thiserror::Error)]
pub enum SaveError {
    #[error("{0}")]
    Snapshot(#[from] SnapshotError),
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("{0}; the previous RDB file is unchanged")]
    Images(#[from] ImageError),
    /// The data was saved, but a backup job would copy another file.
    #[error("saved to {used}, because {name} is not this server's last save; move {name} away, or change dbfilename")]
    Diverted { name: String, used: String },
    #[error("the shutdown was aborted")]
    Aborted,
}

#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// The local replica may lack acknowledged writes.
    #[error("this node's replica of shard {0} is currently incomplete")]
    Incomplete(u32),
    #[error("cannot fetch shard {0} from another node: {1}")]
    Unavailable(u32, String),
    #[error("a restore or a live import has loaded only some keys")]
    HalfLoaded,
    #[error("some slots are migrating between shards")]
    Migrating,
    /// The shards could not be locked, and there is no other proof that the images contain no partial transaction.
    #[error("cannot lock the shards (other transactions, a migration, a stuck lock or a full disk); retry later")]
    Unlocked,
    #[error("{0}")]
    Unreadable(#[from] io::Error),
    #[error("this node does not know its shards yet")]
    NoShards,
}

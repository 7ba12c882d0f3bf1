//! The errors of backup jobs and of operators' requests.

use std::io;

use crate::backup::ArchiveError;
use crate::cluster::metadata::MetadataError;
use crate::cluster::node::errors::NodeError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupError {
    #[error("backups are not configured: set backup-url and restart the server")]
    NotConfigured,
    #[error("the coordinator has no backup-url; set it on all nodes")]
    CoordinatorNotConfigured,
    #[error("this node is not in a cluster yet")]
    NoCluster,
    #[error("the cluster has no coordinator at the moment; try again")]
    NoCoordinator,
    #[error("{0}")]
    NotReady(String),
    #[error("another server writes to the archive; stop it, and take the archive over")]
    OtherWriter,
    #[error(
        "the archive's writer is below feature level 8, and would ignore a fence; keep its clients away by other \
         means, and pass --no-fence"
    )]
    CannotFence,
    #[error("marks require 'backup-continuous yes'; run a full backup instead")]
    NotContinuous,
    #[error("the current chain has no full backup yet; see BACKUP STATUS")]
    NoBase,
    #[error("cannot take a mark: {0}")]
    Mark(String),
    /// A shard has no image in the archive yet, or the storage is slow.
    #[error("timed out waiting for the archive; see BACKUP STATUS")]
    ArchiveBehind,
    #[error("the mark was taken, but the log before it is not archived yet; see BACKUP STATUS")]
    MarkNotReached,
    /// The change was not committed in time, because of conflicting changes or an unavailable metadata group.
    #[error("timed out changing the metadata")]
    Timeout,
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    #[error("cannot read the backup record in the metadata: {0}")]
    Record(#[from] io::Error),
}

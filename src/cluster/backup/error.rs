//! What backups cannot do.

use std::io;

use crate::backup::ArchiveError;
use crate::cluster::metadata::MetadataError;
use crate::cluster::node::errors::NodeError;
use crate::level::Level;

/// Why a step of a backup, or an operator's request, has failed.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The setting is missing here.
    #[error("backups are not configured: set backup-url and restart the server")]
    NotConfigured,
    /// The setting is missing on the leader of the metadata.
    #[error("the coordinator has no backup-url; set it on all nodes")]
    CoordinatorNotConfigured,
    /// The node has no metadata.
    #[error("this node is not in a cluster yet")]
    NoCluster,
    /// An upgrade has not finished.
    #[error("backups require feature level {}; upgrade all nodes, and remove any max-feature-level", Level::BACKUP)]
    LevelTooLow,
    /// Nobody leads the metadata, or another node does.
    #[error("the cluster has no coordinator at the moment; try again")]
    NoCoordinator,
    /// The archive cannot be used.
    #[error("{0}")]
    NotReady(String),
    /// A mark would not be restorable.
    #[error("marks require 'backup-continuous yes'; run a full backup instead")]
    NotContinuous,
    /// The same.
    #[error("the current chain has no full backup yet; see BACKUP STATUS")]
    NoBase,
    /// The shards could not be stopped at one instant, or the upload has failed.
    #[error("cannot take a mark: {0}")]
    Mark(String),
    /// A shard's history in the archive has not begun, or the storage is slow.
    #[error("timed out waiting for the archive; see BACKUP STATUS")]
    ArchiveBehind,
    /// The mark exists, but the segments do not reach it.
    #[error("the mark was taken, but the log before it is not archived yet; see BACKUP STATUS")]
    MarkNotReached,
    /// Other changes of the metadata kept coming first.
    #[error("timed out changing the metadata")]
    Timeout,
    /// The storage has failed.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// Another node has failed.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The metadata cannot be changed.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// The record is damaged.
    #[error("cannot read the backup record in the metadata: {0}")]
    Record(#[from] io::Error),
}

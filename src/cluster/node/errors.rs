//! A node's errors, and the error replies for commands that are forwarded or span several shards.

use std::io;

use super::questions::Reply;
use crate::bus::BusError;
use crate::cluster::metadata::MetadataError;
pub(crate) use crate::command::error::OUT_OF_MEMORY;
use crate::datadir::DataDirError;
use crate::level::UnknownLevel;
use crate::raft::MembershipError;
pub(crate) use crate::resp::error_kind::{NO_LEADER, REPLIES_OVER_LIMIT, REPLY_TOO_LONG};
use crate::storage::StorageError;

#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error("this node has no metadata yet")]
    NoMetadataYet,
    #[error("this node cannot reach the metadata leader; a majority of the metadata voters must be running")]
    MetadataUnreachable,
    /// This build does not support the cluster's feature level.
    #[error("the cluster {0}")]
    UnknownLevel(UnknownLevel),
    /// The node has no metadata, or was removed.
    #[error("this node has no metadata")]
    NoMetadata,
    #[error("this node is not in a cluster")]
    NoCluster,
    #[error("the metadata group has no leader")]
    NoMetadataLeader,
    /// A transaction timed out at the leader.
    #[error("cannot reach a majority of the metadata voters")]
    NoMajority,
    /// The leader neither committed nor rejected a transaction.
    #[error("unexpected reply from the metadata leader: {0:?}")]
    UnexpectedReply(Box<Reply>),
    #[error("no replica of shard {0} here")]
    NoReplica(u32),
    #[error("the request does not apply to a shard")]
    NotAboutShard,
    #[error(transparent)]
    Bus(#[from] BusError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    #[error(transparent)]
    Membership(#[from] MembershipError),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

pub(crate) const STILL_MIGRATING: &str = "TRYAGAIN The slot is being migrated; the command was not executed";
pub(crate) const TOO_LARGE: &str =
    "ERR the commands are too large to be sent to the shard's leader; they were not executed";
pub(in crate::cluster) const LOST_READ: &str = "CLUSTERDOWN The shard's leader was lost after the read had taken more than a second; it is not sent to \
    another";
/// The error for reads that panicked on the leader. They are not retried, because another leader would panic too.
pub(in crate::cluster) const PANICKED: &str =
    "ERR the command failed with an internal error; see the log of the shard's leader";

pub(crate) const UNKNOWN: &str =
    "ERR outcome unknown: the connection to the shard's leader was lost; the command may or may not be executed";

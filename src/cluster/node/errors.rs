//! The errors of a node, and those that clients are answered with where another node leads the shard, or a command concerns
//! several shards.

use std::io;

use super::questions::Reply;
use crate::bus::BusError;
use crate::cluster::metadata::MetadataError;
pub use crate::command::error::OUT_OF_MEMORY;
use crate::datadir::DataDirError;
use crate::level::UnknownLevel;
use crate::raft::MembershipError;
use crate::storage::StorageError;

/// Why this node cannot read or change the metadata, or gets no answer to a question.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The metadata is not open yet.
    #[error("this node has no metadata yet")]
    NoMetadataYet,
    /// No leader has confirmed that the metadata is current.
    #[error("this node cannot reach the metadata leader; a majority of the metadata voters must be running")]
    MetadataUnreachable,
    /// This build does not know the cluster's feature level.
    #[error("the cluster {0}")]
    UnknownLevel(UnknownLevel),
    /// The node has no metadata, or was removed.
    #[error("this node has no metadata")]
    NoMetadata,
    /// The node has not joined a cluster.
    #[error("this node is not in a cluster")]
    NoCluster,
    /// The metadata group has no leader.
    #[error("the metadata group has no leader")]
    NoMetadataLeader,
    /// A transaction timed out at the leader.
    #[error("cannot reach a majority of the metadata voters")]
    NoMajority,
    /// The leader neither committed nor rejected a transaction.
    #[error("unexpected reply from the metadata leader: {0:?}")]
    UnexpectedReply(Box<Reply>),
    /// This node has no open replica of the shard.
    #[error("no replica of shard {0} here")]
    NoReplica(u32),
    /// A question for a node was put to a shard.
    #[error("the request does not apply to a shard")]
    NotAboutShard,
    /// A call failed, or the other node refused it.
    #[error(transparent)]
    Bus(#[from] BusError),
    /// Encoding, decoding or a file operation failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A blocking task panicked or was cancelled.
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    /// The data directory cannot be updated.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The metadata group failed.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// A raft group refused a change of its members or leader.
    #[error(transparent)]
    Membership(#[from] MembershipError),
    /// A storage engine failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// The answer when a shard has no leader for too long.
pub const NO_LEADER: &str = "CLUSTERDOWN The shard has no leader now; the command was not executed";
/// The answer when no shard has owned a slot for too long.
pub const STILL_MIGRATING: &str = "TRYAGAIN The slot is being migrated; the command was not executed";
/// The answer to commands that no frame can hold.
pub const TOO_LARGE: &str = "ERR the commands are too large to be sent to the shard's leader; they were not executed";
/// The answer to reads that took long at a leader that was lost.
pub(in crate::cluster) const LOST_READ: &str = "CLUSTERDOWN The shard's leader was lost after the read had taken more than a second; it is not sent to \
    another";
/// The answer to reads that panicked at the leader. Another would panic as well.
pub(in crate::cluster) const PANICKED: &str =
    "ERR the command failed with an internal error; see the log of the shard's leader";
/// The error that replaces a reply too large for a frame.
pub const REPLY_TOO_LONG: &str = "ERR the command was executed, but its reply is too long to be sent by the shard's leader \
    to the node that you are connected to; ask for less, or ask the leader";
/// The answer to a transaction, to a read of several shards, and to commands of which another node leads the shard, when their
/// replies are longer than a client may be sent.
pub const REPLIES_OVER_LIMIT: &str =
    "ERR the replies are longer than client-output-buffer-limit allows; the commands were executed all the same";

/// Whether an error replaces the reply to a command that was executed. Released nodes match these texts too, so they must not
/// change.
pub fn says_executed(error: &str) -> bool {
    [REPLY_TOO_LONG, REPLIES_OVER_LIMIT].iter().any(|text| error.starts_with(text))
}

/// The answer to a write when nobody knows what became of it.
pub const UNKNOWN: &str =
    "ERR outcome unknown: the connection to the shard's leader was lost; the command may or may not be executed";

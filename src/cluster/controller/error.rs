//! Errors from opening replicas and from the controller's bus services.

use std::io;

use crate::cluster::metadata::MetadataError;
use crate::cluster::node::errors::NodeError;
use crate::cluster::restore::{NoSource, RecoverError};
use crate::raft::{GroupError, MembershipError};
use crate::shard::ShardError;

#[derive(Debug, thiserror::Error)]
pub(super) enum ReplicaError {
    #[error("its files are partly deleted, and no other node has an intact replica now")]
    HalfDeleted,
    /// Holds the addresses of the voters that do not respond.
    #[error("this node has lost its Raft votes, {} (to continue without them, send 'CLUSTER FAILOVER \
         TAKEOVER' to this node)", describe_silent(.0))]
    ForgottenVotes(Vec<String>),
    #[error("{0}; {1}")]
    DamagedMetadata(GroupError, NoSource),
    #[error("cannot determine whether the shard is new: {0}")]
    FoundingUnknown(NodeError),
    #[error("it has moved to another node")]
    Moved,
    #[error("its log is damaged or missing, and it is not yet known whether another node has a replica")]
    CopiesUnknown,
    #[error(
        "its log is damaged or missing, and no other node has a replica: restore an intact copy, or accept the \
         loss with 'CLUSTER FAILOVER TAKEOVER'"
    )]
    OnlyCopyLost,
    #[error("{0}; {1}")]
    DamagedShard(ShardError, NoSource),
    #[error(transparent)]
    Recover(#[from] RecoverError),
    #[error(transparent)]
    Shard(#[from] ShardError),
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

fn describe_silent(voters: &[String]) -> String {
    if voters.is_empty() {
        "and cannot recover them from any other node".to_owned()
    } else {
        format!("and cannot reach {} to recover them", voters.join(" and "))
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ServiceError {
    #[error("this node cannot provide a copy of the metadata")]
    NoCopies,
    #[error("this node has no replica of the shard")]
    NoReplica,
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(transparent)]
    Membership(#[from] MembershipError),
}

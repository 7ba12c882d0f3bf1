//! The errors of opening replicas, and of the controller's services.

use std::io;

use crate::cluster::metadata::MetadataError;
use crate::cluster::node::errors::NodeError;
use crate::cluster::restore::{NoSource, RecoverError};
use crate::raft::{GroupError, MembershipError};
use crate::shard::ShardError;

/// Why a replica of a shard or of the metadata cannot be opened.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReplicaError {
    #[error("its files are half deleted, and no other node has a sound replica now")]
    HalfDeleted,
    /// With the addresses of the voters that do not answer.
    #[error("this node has forgotten its votes, {} ('CLUSTER FAILOVER TAKEOVER', sent to this node, does without what nobody can \
         tell any more)", describe_silent(.0))]
    ForgottenVotes(Vec<String>),
    #[error("{0}; {1}")]
    DamagedMetadata(GroupError, NoSource),
    #[error("cannot find out whether the shard is new: {0}")]
    FoundingUnknown(NodeError),
    #[error("it has moved to another node")]
    Moved,
    #[error("its log is damaged or gone, and it is not known yet whether another node has a replica")]
    CopiesUnknown,
    #[error(
        "its log is damaged or gone, and no other node has a replica: put a sound copy back, or accept the loss \
         with 'CLUSTER FAILOVER TAKEOVER'"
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
        "and no other node can tell them".to_owned()
    } else {
        format!("which {} may count on, and cannot ask there", voters.join(" and "))
    }
}

/// Why another node's controller gets no answer.
#[derive(Debug, thiserror::Error)]
pub(super) enum ServiceError {
    #[error("this node gives no copies of the metadata")]
    NoCopies,
    #[error("this node has no replica of the shard")]
    NoReplica,
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(transparent)]
    Membership(#[from] MembershipError),
}

//! Errors from comparing histories and rebuilding replicas.

use std::io;

use crate::cluster::node::errors::NodeError;

#[derive(Debug, thiserror::Error)]
pub(super) enum ClaimError {
    #[error("another process of the node may still be running")]
    MayRunTwice,
}

#[derive(Debug, thiserror::Error)]
pub(in crate::cluster) enum NoSource {
    #[error("other nodes have joined since the copy was made")]
    NodesJoined,
    #[error("no other node has a replica")]
    OnlyReplica,
    #[error("this node's log has failed: {0}")]
    LogFailed(String),
    #[error(transparent)]
    StillNeeded(#[from] StillNeeded),
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(in crate::cluster) enum StillNeeded {
    #[error("no other replica is the leader, so none is known to be up to date")]
    Leader,
    /// The entries that this replica acknowledged are on too few other disks.
    #[error("the other replicas do not yet form an up-to-date majority")]
    Entries,
}

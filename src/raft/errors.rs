//! Errors from opening a group, proposing an entry and taking a snapshot.

use std::io;
use std::path::PathBuf;

use super::log::LogError;
use super::snapshot::SnapshotFileError;
use crate::types::{NodeId, ShardId, is_damage};

#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotFileError),
    #[error("{dir} has no snapshot up to entry {purged}, and the log before that entry is gone")]
    MissingSnapshot { dir: PathBuf, purged: u64 },
    /// A reset of the replica was interrupted (see `rebuild`).
    #[error("{dir} was only partly cleared for a rebuild")]
    HalfEmpty { dir: PathBuf },
    /// The state machine failed while the group was starting, such as during replay. A later failure is `Stopped`.
    #[error("raft group {group}: {source}")]
    Machine { group: u32, source: io::Error },
    #[error("raft group {group} has stopped: {reason}")]
    Stopped { group: u32, reason: String },
}

pub(super) fn stopped(id: ShardId, error: &dyn std::fmt::Display) -> GroupError {
    GroupError::Stopped { group: id.0, reason: error.to_string() }
}

impl GroupError {
    /// Returns whether the group's files are corrupt, missing or inconsistent, so that a retry cannot succeed. The
    /// owner of the state machine can classify [`GroupError::Machine`] more precisely.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            GroupError::Io { .. } => false,
            GroupError::Log(error) => error.is_damage(),
            GroupError::Snapshot(error) => error.is_damage(),
            GroupError::Machine { source, .. } => is_damage(source),
            // `Stopped` is damage, because openraft stops at startup if the log and the snapshot are inconsistent.
            GroupError::MissingSnapshot { .. } | GroupError::HalfEmpty { .. } | GroupError::Stopped { .. } => true,
        }
    }
}

/// The outcome of a proposal that was not applied on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Not executed, and never will be: this node is not the leader.
    #[error("this node does not lead the shard")]
    NotLeader { leader: Option<NodeId> },
    /// The proposal may or may not be executed: the node lost leadership or stopped while it was in flight.
    #[error("the outcome of the command is unknown")]
    Unknown,
    /// Not executed: the group has stopped.
    #[error("the shard has stopped")]
    Stopped,
    /// Not executed: the payload exceeds the size limit of a log entry.
    #[error("the command is too large")]
    TooLarge,
}

/// Why a snapshot, a purge or an access to the state machine failed. A failed snapshot does not stop the group.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("a snapshot is in progress")]
    InProgress,
    #[error("the snapshot could not begin: {0}")]
    Begin(io::Error),
    #[error("writing a snapshot in {dir} failed: {source}")]
    Write { dir: PathBuf, source: io::Error },
    #[error("the shard has stopped")]
    Stopped,
}

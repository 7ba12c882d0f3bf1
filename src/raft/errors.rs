//! Why a group cannot open, take a proposal or make a snapshot.

use std::io;
use std::path::PathBuf;

use super::log::LogError;
use super::snapshot::SnapshotFileError;
use crate::types::{NodeId, ShardId, is_damage};

/// A group cannot be opened, or has ended.
#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    /// The directory cannot be used.
    #[error("{path}: {source}")]
    Io {
        /// The directory.
        path: PathBuf,
        /// What the operating system said.
        source: io::Error,
    },
    /// The group's part of the log is in use, or incomplete.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The group's snapshot is damaged.
    #[error(transparent)]
    Snapshot(#[from] SnapshotFileError),
    /// The log begins behind what the newest snapshot contains.
    #[error("{dir} has no snapshot up to entry {purged}, and the log before that entry is gone")]
    MissingSnapshot {
        /// The directory of the group's snapshots.
        dir: PathBuf,
        /// The entry up to which the log was purged.
        purged: u64,
    },
    /// The replica was being emptied, and some of its files are gone (`rebuild`).
    #[error("{dir} was only partly cleared for a rebuild")]
    HalfEmpty {
        /// The directory of the group.
        dir: PathBuf,
    },
    /// The state machine failed, while it was brought to the end of the log or later.
    #[error("raft group {group}: {source}")]
    Machine {
        /// The group.
        group: u32,
        /// Its error.
        source: io::Error,
    },
    /// Raft has ended: the reason.
    #[error("raft group {group} has stopped: {reason}")]
    Stopped {
        /// The group.
        group: u32,
        /// openraft's words.
        reason: String,
    },
}

pub(super) fn stopped(id: ShardId, error: &dyn std::fmt::Display) -> GroupError {
    GroupError::Stopped { group: id.0, reason: error.to_string() }
}

impl GroupError {
    /// Whether the group's own files are damaged, gone, or contradict one another, so that another try is of no use. Of
    /// [`GroupError::Machine`] the owner of the machine knows more.
    pub fn is_damage(&self) -> bool {
        match self {
            GroupError::Io { .. } => false,
            GroupError::Log(error) => error.is_damage(),
            GroupError::Snapshot(error) => error.is_damage(),
            GroupError::Machine { source, .. } => is_damage(source),
            // openraft ends immediately when log and snapshot do not fit together.
            GroupError::MissingSnapshot { .. } | GroupError::HalfEmpty { .. } | GroupError::Stopped { .. } => true,
        }
    }
}

/// What became of a proposal that was not applied here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Not executed and never will be: another node leads.
    #[error("this node does not lead the shard")]
    NotLeader {
        /// Who does, if known.
        leader: Option<NodeId>,
    },
    /// It may or may not be executed: leadership was lost or the node stopped meanwhile.
    #[error("the outcome of the command is unknown")]
    Unknown,
    /// Not executed: the group has ended.
    #[error("the shard has stopped")]
    Stopped,
    /// Not executed: the payload is longer than a log entry may be.
    #[error("the command is too large")]
    TooLarge,
}

/// Why there is no new snapshot. The group goes on.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// One is being made.
    #[error("a snapshot is in progress")]
    InProgress,
    /// The state machine could not freeze its state.
    #[error("the snapshot could not begin: {0}")]
    Begin(io::Error),
    /// The file could not be written.
    #[error("writing a snapshot in {dir} failed: {source}")]
    Write {
        /// Where.
        dir: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// The group has ended.
    #[error("the shard has stopped")]
    Stopped,
}

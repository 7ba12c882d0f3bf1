//! The errors of migrations.

use std::io;

use crate::bus::BusError;
use crate::cluster::metadata::MetadataError;
use crate::cluster::metadata::ring::RingError;
use crate::cluster::node::errors::NodeError;
use crate::codec::DecodeError;
use crate::level::Level;
use crate::storage::StorageError;

/// Why the ring does not assign slots to a shard.
#[derive(Debug, thiserror::Error)]
pub enum AssignError {
    /// The feature level is too low.
    #[error("slots migrate from feature level {0} on")]
    NeedsLevel(Level),
    /// The change kept conflicting with others.
    #[error("the metadata keep changing")]
    Contended,
    /// A request to the metadata or to another node failed.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The ring refused the assignment.
    #[error(transparent)]
    Ring(#[from] RingError),
    /// Encoding, decoding or a file operation failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Why a step of a migration has failed, at its source or at its target.
#[derive(Debug, thiserror::Error)]
pub(in crate::cluster) enum MigrationError {
    #[error("another node leads the metadata")]
    MetadataLeaderChanged,
    #[error("the outcome of a step is unknown")]
    StepOutcomeUnknown,
    #[error("no majority of shard {0} has synced its log")]
    NotSynced(u32),
    #[error("this replica may have lost the entry")]
    EntryMayBeLost,
    #[error("the target's time is behind the source's")]
    TargetTimeBehind,
    #[error("that step is not a target's")]
    NotTargetStep,
    #[error("the target's leader has not heard yet that slots migrate")]
    TargetLevelTooLow,
    #[error("the target lacks memory or room on its disk")]
    TargetFull,
    #[error("the target does not know the outcome of a step")]
    TargetOutcomeUnknown,
    #[error("shard {0} has no leader")]
    NoLeader(u32),
    #[error("shard {0} has changed its leader")]
    LeaderChanged(u32),
    #[error("the metadata group does not answer")]
    MetadataTimeout,
    #[error("the metadata do not know yet that shard {0} has taken slots")]
    NotClaimed(u32),
    #[error("the source changes its keyspaces")]
    SourceChangesKeyspaces,
    #[error("the target still clears these slots, changes its keyspaces, or is retired")]
    TargetNotReady,
    #[error("the shard's slots or keyspaces have changed")]
    SourceChanged,
    #[error("the target has declined the migration")]
    Declined,
    #[error("the slots could not be given")]
    NotGiven,
    #[error("the target does not have what the source has")]
    DigestsDiffer,
    #[error("the target has declined the migration, or cannot execute a part of it")]
    PartDeclined,
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(transparent)]
    Bus(#[from] BusError),
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

//! Migration errors.

use std::io;

use crate::bus::BusError;
use crate::cluster::metadata::MetadataError;
use crate::cluster::metadata::ring::RingError;
use crate::cluster::node::errors::NodeError;
use crate::codec::DecodeError;
use crate::storage::StorageError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum AssignError {
    #[error("the metadata keeps changing concurrently")]
    Contended,
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(transparent)]
    Ring(#[from] RingError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

#[derive(Debug, thiserror::Error)]
pub(in crate::cluster) enum MigrationError {
    #[error("the metadata leader has changed")]
    MetadataLeaderChanged,
    #[error("the outcome of a migration step is unknown")]
    StepOutcomeUnknown,
    #[error("the log of shard {0} is not synced on a majority of its replicas")]
    NotSynced(u32),
    #[error("this replica may have lost the log entry")]
    EntryMayBeLost,
    #[error("the target's clock is behind the source's")]
    TargetTimeBehind,
    #[error("invalid migration step for a target shard")]
    NotTargetStep,
    #[error("the target lacks memory or disk space")]
    TargetFull,
    #[error("the outcome of a migration step on the target is unknown")]
    TargetOutcomeUnknown,
    #[error("shard {0} has no leader")]
    NoLeader(u32),
    #[error("the leader of shard {0} has changed")]
    LeaderChanged(u32),
    #[error("the metadata group does not answer")]
    MetadataTimeout,
    #[error("the metadata does not yet record that shard {0} has taken over the slots")]
    NotClaimed(u32),
    #[error("the source is changing its keyspaces")]
    SourceChangesKeyspaces,
    #[error("the target is still clearing these slots, is changing its keyspaces, or is retired")]
    TargetNotReady,
    #[error("the shard's slots or keyspaces have changed")]
    SourceChanged,
    #[error("the target rejected the migration")]
    Declined,
    #[error("the slots could not be handed over")]
    NotGiven,
    #[error("the target's data differs from the source's")]
    DigestsDiffer,
    #[error("the target rejected the migration, or cannot apply a part of it")]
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

//! The errors of what all nodes share.

use std::io;
use std::path::PathBuf;

use crate::acl::AclError;
use crate::cluster::metadata::MetadataError;
use crate::cluster::node::errors::NodeError;
use crate::level::Level;
use crate::limits::ACL_USERS_MAX_BYTES;
use crate::settings::SettingError;

/// Why the feature level, a setting or the users cannot be shared or applied.
#[derive(Debug, thiserror::Error)]
pub enum SharedError {
    /// A node has not recorded the next feature level.
    #[error("feature level {0} waits for node {1:016x}: {2}")]
    LevelWaits(Level, u64, NodeError),
    /// The next feature level was not committed.
    #[error("feature level {0} is not active yet: {1}")]
    LevelNotCommitted(Level, MetadataError),
    /// A setting cannot be shared at the current feature level.
    #[error("it needs feature level {0}: upgrade all nodes first, and remove any max-feature-level")]
    SettingNeedsLevel(Level),
    /// This node refused the cluster's value of the named setting.
    #[error("cannot apply the cluster-wide setting {0}: {1}")]
    SettingRefused(String, SettingError),
    /// The list of users does not parse.
    #[error("cannot load the cluster's users: {0}")]
    InvalidUsers(AclError),
    /// The value that holds the list of users does not decode.
    #[error("cannot load the cluster's users: {0}")]
    UndecodableUsers(io::Error),
    /// The copy of the users in the data directory cannot be read.
    #[error("{path}: {1}", path = .0.display())]
    UnreadableCopy(PathBuf, io::Error),
    /// A change of users may or may not have been committed.
    #[error("outcome unknown: the users may or may not have changed: {0}")]
    OutcomeUnknown(Box<SharedError>),
    /// The list no longer records whether a change was committed.
    #[error("too many concurrent changes")]
    ManyChanges,
    /// A change of users kept conflicting with others.
    #[error("conflict with concurrent changes; try again")]
    Contended,
    /// Users cannot be shared at the current feature level.
    #[error("cluster-wide users need feature level {0}: upgrade all nodes first, and remove any max-feature-level")]
    UsersNeedLevel(Level),
    /// A change would make the list of users too large.
    #[error("the ACL rules of all users must not exceed {ACL_USERS_MAX_BYTES} bytes")]
    UsersTooLarge,
    /// A standalone server's list of users is too large for a cluster.
    #[error("the ACL rules of all users in a cluster must not exceed {ACL_USERS_MAX_BYTES} bytes")]
    FirstUsersTooLarge,
    /// A request to the metadata or to another node failed.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// This node refused a value.
    #[error(transparent)]
    Setting(#[from] SettingError),
    /// Encoding, decoding or a file operation failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

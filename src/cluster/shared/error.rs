//! Errors from sharing the feature level, settings and users.

use std::io;
use std::path::PathBuf;

use crate::acl::AclError;
use crate::cluster::metadata::MetadataError;
use crate::cluster::node::errors::NodeError;
use crate::level::Level;
use crate::limits::ACL_USERS_MAX_BYTES;
use crate::settings::SettingError;

#[derive(Debug, thiserror::Error)]
pub enum SharedError {
    /// A node has not recorded the next feature level in its data directory, or has not reported its encoding settings.
    #[error("feature level {0} waits for node {1:016x}: {2}")]
    LevelWaits(Level, u64, NodeError),
    #[error("feature level {0} is not active yet: {1}")]
    LevelNotCommitted(Level, MetadataError),
    #[error("the cluster's upgrade is not finished: start all nodes, or remove those that are lost")]
    UpgradeUnfinished,
    #[error("cannot apply the cluster-wide setting {0}: {1}")]
    SettingRefused(String, SettingError),
    #[error("cannot load the cluster's users: {0}")]
    InvalidUsers(AclError),
    #[error("cannot load the cluster's users: {0}")]
    UndecodableUsers(io::Error),
    #[error(
        "this node's configuration has a password of the user {0} that the cluster does not have: configure the \
         cluster's current password, or remove the user if it was deleted, and start the node again. After that, a \
         change of the configured password applies to the whole cluster"
    )]
    OtherPassword(String),
    #[error(
        "the configuration gives the user {0} a password that was revoked since this server last started, and the \
         password that it replaces is still valid; configure a password that was never used, or start with the valid one \
         and change it then"
    )]
    RevokedPassword(String),
    #[error(
        "this node's configuration disables the default user, but the cluster admits anyone as that user: start the \
         node without that line, run 'ACL SETUSER default off', and then put the line back"
    )]
    OpenCluster,
    /// The copy of the users in the data directory cannot be read.
    #[error("{path}: {1}", path = .0.display())]
    UnreadableCopy(PathBuf, io::Error),
    #[error("outcome unknown: the users may or may not have changed: {0}")]
    OutcomeUnknown(Box<SharedError>),
    /// So many later changes were made to the users that their list no longer shows whether this change was committed.
    #[error("too many concurrent changes")]
    ManyChanges,
    #[error("conflict with concurrent changes; try again")]
    Contended,
    #[error("the ACL rules of all users must not exceed {ACL_USERS_MAX_BYTES} bytes")]
    UsersTooLarge,
    /// A standalone server's users are too large to convert to a cluster.
    #[error("the ACL rules of all users in a cluster must not exceed {ACL_USERS_MAX_BYTES} bytes")]
    FirstUsersTooLarge,
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(transparent)]
    Setting(#[from] SettingError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

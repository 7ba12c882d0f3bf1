//! The errors of loading and changing users.

use std::io;
use std::path::PathBuf;

use crate::acl::AclError;
use crate::cluster::node::access::Unguarded;
use crate::cluster::shared::error::SharedError;

#[derive(Debug, thiserror::Error)]
pub(in crate::server) enum UsersError {
    #[error("the settings 'users' and 'aclfile' are mutually exclusive")]
    TwoSources,
    #[error("{origin}: {cause}")]
    Unreadable { origin: String, cause: io::Error },
    #[error("{origin}, {cause}")]
    Invalid { origin: String, cause: AclError },
    /// `place` is a line of the configuration file.
    #[error("{place}: {cause}")]
    InvalidLine { place: String, cause: String },
    #[error(
        "requirepass would have no effect, because the line 'user default' in the configuration or the ACL file \
         disables that user or gives it another password, and either may be outdated; keep the current one: \
         remove requirepass, or correct the line"
    )]
    Ambiguous,
    #[error(
        "cannot read the users in {}: {cause}; restore the file, or delete it to use only the configured users",
        path.display()
    )]
    StoredUnreadable { path: PathBuf, cause: io::Error },
    #[error("cannot store the users in the data directory: {0}")]
    NotStored(io::Error),
    #[error("{0}. No users were changed.")]
    NotReloaded(Box<Self>),
    #[error("cannot write the ACL file: {0}")]
    NotSaved(io::Error),
    #[error("a user's name or rule is not UTF-8; use an ACL file")]
    NotUtf8,
    #[error("this connection's user no longer has permission to run the command")]
    NotPermitted,
    #[error(transparent)]
    Unguarded(#[from] Unguarded),
    #[error(transparent)]
    Rules(#[from] AclError),
    #[error(transparent)]
    Shared(#[from] SharedError),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

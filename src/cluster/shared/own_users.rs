//! The users in a node's own configuration, and the record of what the node has applied to the cluster's users.

use std::io;
use std::path::Path;

use super::error::SharedError;
use crate::acl::{Declared, Revoked, Users};
use crate::codec::{self, Decode, Encode};
use crate::datadir::APPLIED_USERS;
use crate::runtime::block_in_place;
use crate::settings::replace_private_file;
use crate::types::text::key;

/// A configuration whose changes the cluster's users include.
#[derive(Clone, PartialEq, Encode, Decode)]
pub(super) struct Applied {
    pub(super) declared: Declared,
    /// The version of the cluster's users at that time.
    pub(super) version: u64,
}

impl Applied {
    pub(super) fn read(directory: &Path) -> Result<Option<Self>, SharedError> {
        let path = directory.join(APPLIED_USERS);
        match std::fs::read(&path).and_then(|bytes| codec::decode(&bytes)) {
            Ok(applied) => Ok(Some(applied)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(SharedError::UnreadableCopy(path, error)),
        }
    }

    pub(super) fn write(&self, directory: &Path) -> io::Result<()> {
        block_in_place(|| replace_private_file(&directory.join(APPLIED_USERS), &codec::encode(self)?))
    }
}

/// The configuration with which a node has started.
#[derive(Clone)]
pub(super) struct OwnUsers {
    pub(super) declared: Declared,
    /// `None` if the node is new, or comes from a build without the record.
    pub(super) previous: Option<Applied>,
}

impl OwnUsers {
    /// Applies the configuration's changes. Without a previous configuration, it only gives passwords to users that
    /// have none. A node that declares nothing follows its cluster.
    pub(super) fn apply(&self, revoked: Revoked, users: &mut Users) -> Result<(), SharedError> {
        if self.declared.is_empty() {
            return Ok(());
        }
        let (previous, version) = self.previous.as_ref().map_or((&self.declared, 0), |it| (&it.declared, it.version));
        self.declared.apply_to_cluster(previous, &revoked.since(version), users).map_err(SharedError::InvalidUsers)
    }

    /// Fails if a configured password is unknown to the cluster, and the previous configuration does not show whether it
    /// is new or outdated. Applying an outdated one would undo a revocation, and ignoring a new one would keep the old
    /// one.
    pub(super) fn check(&self, revoked: &Revoked, users: &Users) -> Result<(), SharedError> {
        if let Some(previous) = &self.previous {
            let user =
                self.declared.unapplied_replacement(&previous.declared, users).map_err(SharedError::InvalidUsers)?;
            return user.map_or(Ok(()), |name| Err(SharedError::RevokedPassword(key(&name).to_string())));
        }
        if let Some(name) = self.declared.rejected_by(users, revoked).map_err(SharedError::InvalidUsers)?.first() {
            return Err(SharedError::OtherPassword(key(name).to_string()));
        }
        let is_closed = !self.declared.users().map_err(SharedError::InvalidUsers)?.is_open();
        if is_closed && users.is_open() { Err(SharedError::OpenCluster) } else { Ok(()) }
    }
}

/// Tells the operator about configured passwords that `users` no longer accepts.
pub(crate) fn log_outdated(declared: &Declared, users: &Users) {
    for name in declared.rejected_by(users, &Revoked::default()).unwrap_or_default() {
        tracing::warn!(
            "the configuration has a password of the user {} that was changed or revoked since, and stays invalid; \
             update the configuration",
            key(&name)
        );
    }
}

//! The file that keeps a server's own users across restarts. A member of a cluster uses the cluster's users instead.

use std::io;
use std::path::Path;

use super::error::UsersError;
use crate::acl::{Channels, Declared, Revoked, Users};
use crate::codec::{self, Decode, Encode};
use crate::datadir::USERS;
use crate::runtime::block_in_place;
use crate::settings::replace_private_file;

#[derive(Clone, Default, PartialEq, Encode, Decode)]
pub(in crate::server) struct StoredUsers {
    /// The users, in ACL file format.
    pub(super) text: Vec<u8>,
    /// The configuration, as this server last read or wrote it.
    pub(in crate::server) declared: Declared,
    /// The access that commands have revoked since then.
    pub(super) revoked: Revoked,
}

impl StoredUsers {
    /// Returns the contents of the file in a data directory, if there is one, and the users in it.
    pub(super) fn read(directory: &Path) -> Result<Option<(Self, Users)>, UsersError> {
        let path = directory.join(USERS);
        let read = std::fs::read(&path).and_then(|bytes| {
            let stored: Self = codec::decode(&bytes)?;
            let users = Users::parse(&stored.text, Channels::None, "").map_err(io::Error::other)?;
            Ok((stored, users))
        });
        match read {
            Ok(both) => Ok(Some(both)),
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(cause) => Err(UsersError::StoredUnreadable { path, cause }),
        }
    }

    /// Blocks the thread instead of awaiting, so that a client's disconnect cannot come between storing a change and
    /// applying it.
    pub(super) fn write(&self, directory: &Path) -> Result<(), UsersError> {
        block_in_place(|| replace_private_file(&directory.join(USERS), &codec::encode(self)?))
            .map_err(UsersError::NotStored)
    }
}

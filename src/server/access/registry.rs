//! The active users of this process, and its log of denials.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, RwLock};

use super::redact::REDACTED;
use super::stored::StoredUsers;
use crate::acl::{DenialLog, Users};
use crate::cluster::shared::users::SharedUsers;

#[derive(Default)]
pub struct UserRegistry {
    /// Lock this before any client's `login`.
    pub(in crate::server) users: RwLock<Arc<Users>>,
    /// Incremented under the lock of `users` when they change, and during a restore. Sessions then reload their user.
    pub(in crate::server) generation: AtomicU64,
    /// Held while a client changes the users, while they are saved, and during the conversion to a cluster. Changes
    /// that arrive from other nodes are applied without it.
    pub(in crate::server) changing: tokio::sync::Mutex<()>,
    /// The contents of the file in the data directory. Changed only under `changing`.
    pub(in crate::server) stored: Mutex<StoredUsers>,
    /// The cluster's replicated user list. Unset on a standalone server.
    pub(in crate::server) shared: OnceLock<Arc<SharedUsers>>,
    pub(in crate::server) log: Mutex<DenialLog>,
}

impl UserRegistry {
    pub(crate) fn users(&self) -> Arc<Users> {
        Arc::clone(&self.users.read())
    }

    /// Returns the name to log for a failed login. A name that no user has may be a misplaced password.
    pub(in crate::server) fn loggable_name<'n>(&self, name: &'n [u8]) -> &'n [u8] {
        if self.users().get(name).is_some() { name } else { REDACTED }
    }

    /// Waits until this node has its cluster's users.
    pub(in crate::server) async fn confirmed(&self) {
        if let Some(shared) = self.shared.get() {
            shared.confirmed().await;
        }
    }

    /// Returns whether commands must wait until this node has its cluster's users.
    pub(in crate::server) fn is_awaited(&self) -> bool {
        self.shared.get().is_some_and(|shared| shared.is_awaited())
    }
}

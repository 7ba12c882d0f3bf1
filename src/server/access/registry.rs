//! The users in force in this process, and its log of denials.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, RwLock};

use crate::acl::{DenialLog, Users};
use crate::cluster::shared::users::SharedUsers;

/// The users in force, and the log of denials.
#[derive(Default)]
pub struct UserRegistry {
    /// Locked before any client's login.
    pub(in crate::server) users: RwLock<Arc<Users>>,
    /// Counts the changes of `users`, under its lock. A session compares it to know whether its user is current.
    pub(in crate::server) generation: AtomicU64,
    /// Held while this process changes users or writes them to a file.
    pub(in crate::server) changing: tokio::sync::Mutex<()>,
    /// On a node of a cluster.
    pub(in crate::server) shared: OnceLock<Arc<SharedUsers>>,
    pub(in crate::server) log: Mutex<DenialLog>,
}

impl UserRegistry {
    /// The users in force.
    pub fn users(&self) -> Arc<Users> {
        Arc::clone(&self.users.read())
    }

    /// Waits until this node has the users of its cluster.
    pub(in crate::server) async fn confirmed(&self) {
        if let Some(shared) = self.shared.get() {
            shared.confirmed().await;
        }
    }

    /// Whether commands have to wait until this node has the users of its cluster.
    pub(in crate::server) fn is_awaited(&self) -> bool {
        self.shared.get().is_some_and(|shared| shared.is_awaited())
    }
}

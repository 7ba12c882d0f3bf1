//! How the metadata's news reach the server of this node.

use std::sync::Arc;

use super::router::Router;
use crate::settings::SettingError;
use crate::storage::KeyspaceRules;

/// Obeys what the metadata say. The controller calls it, from one task.
pub trait Subscriber: Send + Sync + 'static {
    /// The table of routes in force.
    fn router(&self) -> Arc<Router>;
    /// Puts another table of routes in force.
    fn set_router(&self, router: Router);
    /// Takes note of lists of keyspaces, before any key moves from one to the other.
    fn know_keyspaces(&self, lists: &[Arc<KeyspaceRules>]);
    /// Closes the data to clients if the metadata have a restore.
    fn obey_restore(&self);
    /// Obeys a setting of the cluster.
    ///
    /// # Errors
    /// When this node does not know the setting, or cannot obey it.
    fn obey(&self, setting: &str, value: &str) -> Result<(), SettingError>;
}

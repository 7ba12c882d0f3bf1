//! Notifies this node's server of changes in the metadata.

use std::sync::Arc;

use super::router::Router;
use crate::settings::SettingError;
use crate::storage::KeyspaceRules;

/// Applies the metadata to the server. The controller calls it from a single task.
pub trait Subscriber: Send + Sync + 'static {
    /// The routing table in force.
    fn router(&self) -> Arc<Router>;
    /// Puts another routing table in force.
    fn set_router(&self, router: Router);
    /// Takes note of lists of keyspaces, before any key moves from one to the other.
    fn know_keyspaces(&self, lists: &[Arc<KeyspaceRules>]);
    /// Closes the data to clients if the metadata has a restore.
    fn obey_restore(&self);
    /// Applies a cluster-wide setting.
    ///
    /// # Errors
    /// When this node does not know the setting, or cannot apply it.
    fn obey(&self, setting: &str, value: &str) -> Result<(), SettingError>;
}

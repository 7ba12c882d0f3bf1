//! Notifies this node's server of changes in the metadata, and of pauses.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::pause::ClientPause;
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
    /// Begins a pause, or with `None` ends it. The future waits for the writes in flight, and tells whether they have ended.
    fn apply_pause(self: Arc<Self>, pause: Option<ClientPause>) -> BoxFuture<'static, bool>;
    /// Applies a cluster-wide setting.
    ///
    /// # Errors
    /// When this node does not know the setting, or cannot apply it.
    fn obey(&self, setting: &str, value: &str) -> Result<(), SettingError>;
}

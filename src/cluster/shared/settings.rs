//! Cluster-wide settings: stored in the metadata and applied by every node.
//!
//! `CONFIG SET` of such a setting changes the metadata. Reachable nodes apply it before the client gets its reply, and
//! the others when they return. While the metadata has no value for a setting, each node uses its configuration file
//! and command line.

use std::sync::Weak;
use std::sync::atomic::Ordering::Release;
use std::time::Duration;

use tokio::time::Instant;

use super::error::SharedError;
use crate::cluster::legacy;
use crate::cluster::metadata::Transaction;
use crate::cluster::metadata::state::setting_name;
use crate::cluster::node::ClusterNode;
use crate::cluster::node::subscriber::Subscriber;
use crate::runtime::join_all;
use crate::settings::{Group, Setting};
use crate::shard::encoding;

const TIMEOUT: Duration = Duration::from_secs(5);
/// The delay between attempts to get the current metadata after a start.
const CONFIRM_RETRY: Duration = Duration::from_millis(50);

impl ClusterNode {
    /// Checks that a setting's cluster-wide value can be changed now.
    pub(crate) fn check_cluster_wide(&self, setting: Setting) -> Result<(), SharedError> {
        let is_adopted = self.state().is_none_or(|state| legacy::encodings::are_adopted(&state));
        if is_adopted || setting.spec().group != Group::Encodings {
            Ok(())
        } else {
            Err(SharedError::UpgradeUnfinished)
        }
    }

    /// Returns the configured values of the settings that have been changed since the start.
    pub(in crate::cluster) fn configured_values(&self) -> Vec<(&'static str, String)> {
        self.shared.configured.lock().iter().map(|(name, value)| (*name, value.clone())).collect()
    }

    /// Saves a setting's local value before its first change, so that it can be restored if the cluster has no value.
    /// Later calls do nothing, because the local value may then come from a CONFIG SET that the cluster rejects.
    pub(crate) fn note_configured(&self, setting: Setting) {
        self.shared.configured.lock().entry(setting.spec().name).or_insert_with(|| self.factory.settings.get(setting));
    }

    /// Changes settings on all nodes, and returns once the reachable ones have applied them. The caller has already
    /// applied the new values locally. If the cluster ends up with no value for a setting, the configured one is
    /// restored.
    ///
    /// If the commit fails or this node rejects a value, it is unknown whether the change was made.
    pub(crate) async fn set_cluster_wide(
        &self,
        server: &dyn Subscriber,
        values: &[(Setting, String)],
    ) -> Result<(), SharedError> {
        let changes = values.iter().map(|(it, value)| (setting_name(it.spec().name), Some(value.clone().into_bytes())));
        let committed =
            self.commit_everywhere(Transaction::new(None, changes.collect()), Instant::now() + TIMEOUT).await;
        {
            let (mut last_applied, configured) = (self.shared.applied.lock(), self.shared.configured.lock());
            for name in values.iter().map(|(setting, _)| setting.spec().name) {
                // Force the cluster's value to be reapplied, even if it equals the one applied before.
                last_applied.remove(name);
                let is_unset = self.state().is_none_or(|state| !state.settings.contains_key(name));
                if let Some(value) = configured.get(name).filter(|_| is_unset) {
                    server.apply_setting(name, value)?;
                }
            }
        }
        match committed {
            Ok(_) => self.apply_change(server).await,
            Err(error) => {
                // Ignore the result: the controller reports a setting that this node rejects.
                drop(self.apply_cluster_settings(server));
                Err(error.into())
            }
        }
    }

    /// Removes a setting's cluster-wide value. Each node reverts to the value that it was started with.
    pub(crate) async fn unset_cluster_wide(
        &self,
        server: &dyn Subscriber,
        setting: Setting,
    ) -> Result<(), SharedError> {
        self.check_cluster_wide(setting)?;
        let removal = Transaction::new(None, vec![(setting_name(setting.spec().name), None)]);
        self.commit_everywhere(removal, Instant::now() + TIMEOUT).await?;
        self.apply_change(server).await
    }

    /// Applies the settings from metadata that is known to be current, and waits until reads see them.
    pub(super) async fn apply_change(&self, server: &dyn Subscriber) -> Result<(), SharedError> {
        self.apply_settings(server, true)?;
        join_all(self.shards.all().iter().map(|shard| encoding::log_change(shard))).await;
        Ok(())
    }

    /// Warns if the cluster's value overrides one from this node's configuration file or flags.
    fn note_override(&self, setting: Setting, value: &str) {
        self.note_configured(setting);
        let name = setting.spec().name;
        let configured = &self.shared.configured.lock()[name];
        if self.factory.settings.is_configured(setting) && configured != value {
            tracing::warn!(
                "{name} is configured as '{configured}', but the cluster-wide value '{value}' applies; to use the \
                 configured one, run 'kvorum cluster unset {name}'"
            );
        }
    }

    /// Applies changes of the cluster-wide settings to this node, and blocks data access during a restore.
    pub(crate) fn apply_cluster_settings(&self, server: &dyn Subscriber) -> Result<(), SharedError> {
        self.apply_settings(server, self.shared.has_current_settings())
    }

    /// `is_current` means that the metadata has caught up since the node started.
    fn apply_settings(&self, server: &dyn Subscriber, is_current: bool) -> Result<(), SharedError> {
        server.close_if_loading();
        let mut last_applied = self.shared.applied.lock();
        // Read under the lock, so that an older value is never applied after a newer one.
        let Some(state) = self.state() else { return Ok(()) };
        let values = legacy::settings::effective(&state, &self.factory.settings);
        for (name, _) in last_applied.extract_if(.., |name, _| !values.contains_key(name)) {
            let configured = self.shared.configured.lock().get(name.as_str()).cloned();
            configured.map_or(Ok(()), |value| server.apply_setting(&name, &value))?;
        }
        for (name, value) in &values {
            if last_applied.get(name) == Some(value) {
                continue;
            }
            if let Some(setting) = Setting::named(name) {
                self.note_override(setting, value);
            }
            server.apply_setting(name, value).map_err(|error| SharedError::SettingRefused(name.clone(), error))?;
            tracing::info!(setting = %name, %value, "applied a cluster-wide setting");
            last_applied.insert(name.clone(), value.clone());
        }
        if is_current && legacy::encodings::are_adopted(&state) {
            let values = self.factory.settings.encoding();
            self.shards.all().iter().for_each(|shard| encoding::set(shard, &values));
        }
        Ok(())
    }
}

/// Applies the current settings once after a start, and then allows eviction. Until then, the node's `maxmemory-policy`
/// may be one that the cluster has replaced.
pub(in crate::cluster) async fn confirm(node: Weak<ClusterNode>, server: Weak<dyn Subscriber>) {
    while let Some((node, server)) = node.upgrade().zip(server.upgrade()) {
        if node.current_state().await.is_ok_and(|state| state.id.is_some()) {
            // Ignore the result: the controller reports a setting that this node rejects.
            drop(node.apply_settings(&*server, true));
            return node.shared.has_current_settings.store(true, Release);
        }
        drop((node, server));
        tokio::time::sleep(CONFIRM_RETRY).await;
    }
}

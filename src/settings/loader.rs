//! The loading steps that both file formats and the flags share.

use super::error::{LoadError, Place, SECRET, excerpt};
use super::redis::Progress;
use super::spec::{Kind, Value};
use super::store::Settings;
use super::table::{SETTINGS, Setting};
use crate::ordered::{IntoTree, VecMap};

#[derive(Default)]
pub(super) struct Loader {
    pub(super) settings: Settings,
    /// The location at which each setting was last configured.
    pub(super) places: VecMap<Setting, Place>,
    pub(super) progress: Progress,
}

impl Loader {
    /// Starts from the defaults of a running server, as its restart would before reading the configuration file.
    pub(super) fn over_defaults_of(server: &Settings) -> Self {
        let mut loader = Self::default();
        loader.settings.is_redis_format = server.is_redis_format;
        server.defaults.iter().for_each(|(setting, value)| loader.set_default(*setting, value.clone()));
        loader
    }

    /// Overrides the table's default, unless it is already overridden.
    pub(super) fn set_default(&mut self, setting: Setting, value: Value) {
        if !self.settings.defaults.iter().any(|(known, _)| *known == setting) {
            self.settings.store(setting, value.clone());
            self.settings.defaults.push((setting, value));
        }
    }

    /// Validates and stores one value.
    pub(super) fn configure(&mut self, name: &str, text: &str, place: Place) -> Result<(), LoadError> {
        let Some(setting) = Setting::named(name) else { return Err(LoadError::unknown(place, name)) };
        let spec = setting.spec();
        // Only this setting needs its current value, because it is set in parts. Copying a long value for each line
        // would take quadratic time.
        let current =
            if setting == Setting::ClientOutputBufferLimit { self.settings.get(setting) } else { String::new() };
        let value = spec.parse(&current, text).map_err(|reason| {
            let allowed = format!("expected {}", spec.allowed());
            LoadError::Value {
                place: place.clone(),
                name: name.to_owned(),
                value: if spec.sensitive { SECRET.to_owned() } else { excerpt(text) },
                reason: match spec.kind {
                    _ if super::removed::remedy(setting, text).is_some() => reason,
                    Kind::Special { .. } => format!("{}; {allowed}", excerpt(&reason)),
                    _ => allowed,
                },
            }
        })?;
        self.settings.store(setting, value);
        if self.places.insert(setting, place).is_none() && spec.compat && self.settings.is_redis_format {
            self.settings.ignored.insert(name.to_owned());
        }
        Ok(())
    }

    /// Stores the values that accumulate over several lines, and recomputes the defaults of unconfigured settings,
    /// which may depend on other settings.
    pub(super) fn finish(&mut self) {
        let settings = &mut self.settings;
        if let Some(points) = self.progress.save_points.take() {
            settings.store(Setting::Save, Value::Text(points));
        }
        settings.configured = self.places.keys().copied().into_set();
        for spec in SETTINGS.iter().filter(|spec| !self.places.contains_key(&spec.setting)) {
            settings.store(spec.setting, settings.default_of(spec));
        }
        settings.had_save_points = !settings.save_points().is_empty();
        if !self.progress.users.is_empty() {
            let before = settings.string(Setting::Users);
            let mut lines: Vec<&str> = before.lines().collect();
            for user in &self.progress.users {
                lines.push(&user.text);
                settings.user_places.insert(lines.len(), user.place.clone());
            }
            settings.store(Setting::Users, Value::Text(lines.join("\n")));
        }
    }

    /// Rejects configurations that kvorum cannot honor. Checks only final values, so that a flag can override a line.
    pub(super) fn check(&mut self) -> Result<(), LoadError> {
        let settings = &self.settings;
        let place = |setting| self.places.get(&setting).cloned().unwrap_or(Place::CommandLine);
        if let Some(error) = self.progress.stray_module_setting.take().filter(|_| settings.modules.is_empty()) {
            return Err(error);
        }
        if !settings.string(Setting::Replicaof).is_empty() {
            return Err(LoadError::Value {
                place: place(Setting::Replicaof),
                name: "replicaof".to_owned(),
                value: excerpt(&settings.get(Setting::Replicaof)),
                reason: "kvorum replicates with Raft; form a cluster with 'kvorum cluster create', or remove this \
                         setting and use the REPLICAOF command to import from a Redis server"
                    .to_owned(),
            });
        }
        if settings.bool(Setting::ClusterEnabled) && !settings.is_durable() {
            let message = "a cluster node must persist its Raft log and votes: 'cluster-enabled yes' needs \
                           'appendonly yes' or a save point";
            return Err(LoadError::Conflict { place: place(Setting::ClusterEnabled), message });
        }
        if !settings.bool(Setting::ClusterEnabled) && !settings.string(Setting::ClusterPeers).is_empty() {
            let message = "'cluster-peers' needs 'cluster-enabled yes'";
            return Err(LoadError::Conflict { place: place(Setting::ClusterPeers), message });
        }
        if let Some(user) = self.progress.users.first().filter(|_| !settings.string(Setting::Aclfile).is_empty()) {
            let message = "'user' lines and 'aclfile' are mutually exclusive; move the users to the ACL file";
            return Err(LoadError::Conflict { place: user.place.clone(), message });
        }
        Ok(())
    }
}

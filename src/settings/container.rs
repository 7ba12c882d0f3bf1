//! Defaults that come from a container: its memory limit, and a password in a mounted file or the environment.

use super::error::{LoadError, Place, excerpt};
use super::loader::Loader;
use super::spec::Value;
use super::table::Setting;
use crate::disk::text;

/// The caches that `maxmemory` does not count, each with its maximum percentage of the container's limit.
const CACHE_PERCENTS: [(Setting, u64); 2] = [(Setting::LsmBlockCacheBytes, 10), (Setting::LsmWriteBufferBytes, 5)];
/// Neither cache is shrunk below this, the minimum value of `lsm-write-buffer-bytes`.
const CACHE_MIN_BYTES: u64 = 1 << 20;

impl Loader {
    /// Fits the caches to the container's memory, and applies `container-memory-percent`. Explicit settings are kept.
    pub(super) fn fit_memory(&mut self, limit_bytes: Option<u64>) {
        let percent = self.settings.unsigned(Setting::ContainerMemoryPercent);
        let is_off = percent == 0 && self.places.contains_key(&Setting::ContainerMemoryPercent);
        let Some(limit_bytes) = limit_bytes.filter(|_| !is_off) else { return };
        let share = |percent: u64| limit_bytes / 100 * percent;
        let caches = CACHE_PERCENTS.map(|(setting, percent)| {
            (setting, share(percent).max(CACHE_MIN_BYTES).min(self.settings.unsigned(setting)))
        });
        for (setting, bytes) in caches.into_iter().chain((percent > 0).then(|| (Setting::Maxmemory, share(percent)))) {
            if !self.places.contains_key(&setting) {
                self.set_default(setting, Value::Number(bytes.cast_signed()));
            }
        }
    }

    /// Applies `requirepass-file`, or else the password from the environment, unless `requirepass` is set. An empty
    /// `requirepass` does not count, because it must not disable the password.
    pub(super) fn read_password(&mut self, from_environment: Option<&str>) -> Result<(), LoadError> {
        let is_flag = |loader: &Self, setting| matches!(loader.places.get(&setting), Some(Place::CommandLine));
        let stated = self.settings.string(Setting::Requirepass);
        let mut password = None;
        if stated.is_empty() {
            password = self.read_password_file()?.or_else(|| from_environment.map(str::to_owned));
        } else if !is_flag(self, Setting::Requirepass) && self.read_password_file()?.is_some_and(|it| *it != *stated) {
            let place = self.places.get(&Setting::Requirepass).cloned().unwrap_or(Place::CommandLine);
            let message = "'requirepass' differs from the password in 'requirepass-file'; remove one of the settings";
            return Err(LoadError::Conflict { place, message });
        }
        let is_external = password.is_some();
        if let Some(password) = password {
            self.places.remove(&Setting::Requirepass);
            self.settings.defaults.retain(|(setting, _)| *setting != Setting::Requirepass);
            self.set_default(Setting::Requirepass, Value::Text(password));
        }
        for setting in [Setting::Requirepass, Setting::Users] {
            if is_flag(self, setting) || (is_external && setting == Setting::Requirepass) {
                let value = self.settings.string(setting);
                self.settings.external.push((setting, value));
            }
        }
        Ok(())
    }

    fn read_password_file(&self) -> Result<Option<String>, LoadError> {
        let name = self.settings.string(Setting::RequirepassFile);
        if name.is_empty() {
            return Ok(None);
        }
        let refuse = |reason: String| LoadError::Value {
            place: self.places.get(&Setting::RequirepassFile).cloned().unwrap_or(Place::CommandLine),
            name: "requirepass-file".to_owned(),
            value: excerpt(&name),
            reason,
        };
        let text = text::read_secret(&self.settings.path(Setting::RequirepassFile));
        let text = text.map_err(|error| refuse(error.to_string()))?;
        let password = text.trim_end_matches(['\r', '\n']);
        if password.is_empty() || password.contains('\n') {
            return Err(refuse("the file must hold one line, the password".to_owned()));
        }
        Ok(Some(password.to_owned()))
    }
}

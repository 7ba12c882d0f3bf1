//! The values of all settings.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

use parking_lot::{Mutex, RwLock};

use super::error::{Place, SettingError};
use super::redis::{self, Rename};
use super::spec::{Kind, SettingSpec, Value, When};
use super::special::{self, BindAddress, OutputBufferLimits, SavePoint};
use super::table::{SETTINGS, Setting};
use crate::datadir::{Instance, Persistence};
use crate::storage::{EncodingSettings, EngineKind, KeyspaceRule, KeyspaceRules};
use crate::types::eviction::Policy;
use crate::types::glob;

/// The location of a client, for settings such as `enable-protected-configs` that can be `local`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Local,
    Remote,
}

/// The values of all settings, and the keyspaces.
///
/// Reading a number is one relaxed load. Reading a text holds a read lock only to clone an `Arc`. A reader of several
/// settings may see a partly applied change, so no code may rely on two run-time settings being consistent.
#[derive(Debug)]
pub struct Settings {
    /// Indexed by [`Setting`]; 0 for text settings.
    numbers: Box<[AtomicI64]>,
    /// Indexed by [`Setting`]; empty for numeric settings.
    texts: Box<[RwLock<Arc<str>>]>,
    /// Serializes `set_many`.
    change: Mutex<()>,
    generation: AtomicU64,
    /// Whether the cluster was converted from a standalone server with one shard.
    was_one_shard: AtomicBool,
    /// The settings that a file or a flag sets explicitly.
    pub(super) configured: BTreeSet<Setting>,
    /// The settings that CONFIG SET has set, even if to their default.
    set_at_runtime: Mutex<BTreeSet<Setting>>,
    /// Whether the configuration had save points at startup.
    pub(super) had_save_points: bool,
    pub(super) keyspaces: Vec<KeyspaceRule>,
    pub(super) config_file: Option<PathBuf>,
    /// Whether the configuration file, or stdin if there is no file, was in Redis's format.
    pub(super) is_redis_format: bool,
    pub(super) standard_input: Option<Vec<u8>>,
    pub(super) renames: Vec<Rename>,
    /// The location of each `user` line, keyed by its line number in the setting `users`.
    pub(super) user_places: BTreeMap<usize, Place>,
    /// The names or aliases of the settings without effect that a configuration in Redis's format sets, and of modules'
    /// settings.
    pub(super) ignored: BTreeSet<String>,
    /// The modules that `loadmodule` lines name, by their file names in `BUNDLED_MODULES`. No others are accepted.
    pub(super) modules: BTreeSet<&'static str>,
    /// Overrides of the table's defaults, such as those from the `--defaults` file.
    pub(super) defaults: Vec<(Setting, Value)>,
    /// The values of `requirepass` and `users` that a restart takes from outside the configuration file.
    pub(super) external: Vec<(Setting, Arc<str>)>,
}

impl Default for Settings {
    fn default() -> Self {
        let settings = Self {
            numbers: SETTINGS.iter().map(|_| AtomicI64::new(0)).collect(),
            texts: SETTINGS.iter().map(|_| RwLock::new(Arc::from(""))).collect(),
            change: Mutex::new(()),
            generation: AtomicU64::new(0),
            was_one_shard: AtomicBool::new(false),
            configured: BTreeSet::new(),
            set_at_runtime: Mutex::default(),
            had_save_points: false,
            keyspaces: Vec::new(),
            config_file: None,
            is_redis_format: false,
            standard_input: None,
            renames: Vec::new(),
            user_places: BTreeMap::new(),
            ignored: BTreeSet::new(),
            modules: BTreeSet::new(),
            defaults: Vec::new(),
            external: Vec::new(),
        };
        for spec in SETTINGS {
            let value = spec.parse("", spec.default).expect("a test parses every default");
            settings.store(spec.setting, value);
        }
        settings
    }
}

impl Settings {
    #[inline]
    pub fn int(&self, setting: Setting) -> i64 {
        debug_assert!(
            matches!(setting.spec().kind, Kind::Int { .. } | Kind::Bytes { .. } | Kind::BytesOrPercent),
            "{} is not a number",
            setting.spec().name
        );
        self.number(setting)
    }

    /// Returns the value of a setting that cannot be negative.
    #[inline]
    pub fn unsigned(&self, setting: Setting) -> u64 {
        u64::try_from(self.int(setting)).expect("only settings with a lower bound of 0 are read as unsigned")
    }

    #[inline]
    pub fn bool(&self, setting: Setting) -> bool {
        debug_assert!(matches!(setting.spec().kind, Kind::Bool), "{} is not yes or no", setting.spec().name);
        self.number(setting) != 0
    }

    pub fn word(&self, setting: Setting) -> &'static str {
        let Kind::Enum(words) = setting.spec().kind else {
            panic!("{} is not one of some words", setting.spec().name);
        };
        let position = usize::try_from(self.number(setting)).expect("positions are not negative");
        words[position]
    }

    /// Returns the value of a text setting, in canonical form.
    pub fn string(&self, setting: Setting) -> Arc<str> {
        debug_assert!(setting.spec().is_text(), "{} is not a text", setting.spec().name);
        Arc::clone(&self.texts[setting as usize].read())
    }

    /// Returns the value that `requirepass` or `users` would have after CONFIG REWRITE and a restart.
    pub(crate) fn string_after_restart(&self, setting: Setting) -> Arc<str> {
        let external = self.external.iter().find(|(known, _)| *known == setting);
        external.map_or_else(|| self.string(setting), |(_, value)| Arc::clone(value))
    }

    /// Returns whether CONFIG REWRITE leaves a setting alone. A password from `requirepass-file` or the environment
    /// stays out of the configuration file, where it would hide later changes of its source.
    pub(super) fn is_never_rewritten(&self, setting: Setting) -> bool {
        setting == Setting::Requirepass
            && !self.is_configured(setting)
            && self.external.iter().any(|it| it.0 == setting)
    }

    /// Returns any setting's value in the format of `CONFIG GET`.
    pub fn get(&self, setting: Setting) -> String {
        let spec = setting.spec();
        if spec.is_text() { self.string(setting).to_string() } else { spec.format_number(self.number(setting)) }
    }

    /// Returns the settings that match any of the patterns, without duplicates, for `CONFIG GET`.
    ///
    /// Results are in the order of the patterns. A pattern without wildcards is an exact name, and is returned as it
    /// was written. Aliases match like names. Hidden settings match only by exact name.
    pub fn get_matching<P: AsRef<[u8]>>(&self, patterns: &[P]) -> Vec<(String, String)> {
        let mut found: Vec<(String, String)> = Vec::new();
        let mut add = |name: &str, setting: Setting| {
            if !found.iter().any(|(known, _)| known.eq_ignore_ascii_case(name)) {
                found.push((name.to_owned(), self.shown(setting)));
            }
        };
        // Do not match a name again once it was found: a request can have hundreds of thousands of patterns.
        let listed = SETTINGS.iter().filter(|spec| !spec.hidden);
        let mut left: Vec<_> = listed.flat_map(|spec| spec.names().map(move |name| (name, spec.setting))).collect();
        let mut seen = std::collections::HashSet::new();
        for pattern in patterns.iter().map(AsRef::as_ref).filter(|pattern| seen.insert(*pattern)) {
            if !pattern.iter().any(|byte| b"*?[".contains(byte)) {
                let name = str::from_utf8(pattern).unwrap_or_default();
                if let Some(setting) = Setting::named(name) {
                    add(name, setting);
                }
                continue;
            }
            let pattern = glob::Pattern::new(pattern, true);
            left.retain(|&(name, setting)| {
                let matches = pattern.matches(name.as_bytes());
                if matches {
                    add(name, setting);
                }
                !matches
            });
        }
        found
    }

    /// Returns the value for clients, with start-only secrets redacted.
    fn shown(&self, setting: Setting) -> String {
        let value = self.get(setting);
        if setting.spec().is_node_secret() && !value.is_empty() { "(redacted)".to_owned() } else { value }
    }

    /// Returns the names of the settings in `some` that differ from their default but have no effect.
    pub fn without_effect(&self, some: impl IntoIterator<Item = Setting>) -> Vec<&'static str> {
        let is_ignored = |it: &Setting| it.spec().compat && self.value(*it) != self.default_of(it.spec());
        some.into_iter().filter(is_ignored).map(|setting| setting.spec().name).collect()
    }

    /// Returns the configured settings that have no effect. With TOML, those set to their default are left out.
    pub fn ignored_at_start(&self) -> Vec<&str> {
        let mut names: Vec<&str> = self.ignored.iter().map(String::as_str).collect();
        if !self.is_redis_format {
            names.extend(self.without_effect(SETTINGS.iter().map(|spec| spec.setting)));
        }
        names.extend((self.word(Setting::Supervised) == "upstart").then_some("supervised upstart"));
        names
    }

    /// Returns the files of the modules that the configuration loads and kvorum ignores.
    pub fn modules(&self) -> Vec<&'static str> {
        self.modules.iter().copied().collect()
    }

    /// Returns the `rename-command` lines, in order.
    pub(crate) fn renames(&self) -> &[Rename] {
        &self.renames
    }

    /// Returns the location of the `user` directive, if any, that became line `line` (one-based) of `users`.
    pub(crate) fn user_place(&self, line: usize) -> Option<&Place> {
        self.user_places.get(&line)
    }

    /// Returns a counter that increases with every change. Used to detect that a copy of the settings is stale.
    #[inline]
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Returns the absolute path of the configuration file.
    pub fn config_file(&self) -> Option<&Path> {
        self.config_file.as_deref()
    }

    /// Returns whether the configuration, from a file or stdin, is in Redis's format. If so, Redis's defaults apply.
    pub fn is_redis_format(&self) -> bool {
        self.is_redis_format
    }

    /// Returns whether a file or a flag sets the setting explicitly.
    pub(crate) fn is_configured(&self, setting: Setting) -> bool {
        self.configured.contains(&setting)
    }

    /// Returns the setting's value, raised to at least `needed` unless an operator has set it (see `is_pinned`).
    pub(crate) fn at_least_unless_pinned(&self, setting: Setting, needed: u64) -> u64 {
        self.unsigned(setting).max(if self.is_pinned(setting) { 0 } else { needed })
    }

    /// Returns whether an operator has explicitly set a value that would otherwise grow with the data.
    /// CONFIG REWRITE must write such a value even if it is the default.
    pub(super) fn is_pinned(&self, setting: Setting) -> bool {
        matches!(setting, Setting::LsmWriteBufferBytes | Setting::ScrubBytesPerSecond | Setting::DiskReserveBytes)
            && (self.is_configured(setting) || self.set_at_runtime.lock().contains(&setting))
    }

    /// Returns the configuration that was read from stdin, for an in-place restart.
    pub fn standard_input(&self) -> Option<&[u8]> {
        self.standard_input.as_deref()
    }

    fn number(&self, setting: Setting) -> i64 {
        self.numbers[setting as usize].load(Ordering::Relaxed)
    }
}

impl Settings {
    /// Returns the addresses of `bind`. An empty list means all addresses, or none with Redis's configuration format.
    pub(crate) fn bind_addresses(&self) -> Vec<BindAddress> {
        special::parse_bind(&self.string(Setting::Bind))
    }

    /// Returns the value of a port setting, or `None` if it is 0.
    pub fn port(&self, setting: Setting) -> Option<u16> {
        u16::try_from(self.int(setting)).ok().filter(|port| *port != 0)
    }

    /// Returns the mode of `unixsocketperm`, or `None` if it is 0.
    pub fn unix_socket_mode(&self) -> Option<u32> {
        u32::from_str_radix(&self.string(Setting::Unixsocketperm), 8).ok().filter(|mode| *mode != 0)
    }

    pub(crate) fn eviction_policy(&self) -> Policy {
        Policy::from_name(self.word(Setting::MaxmemoryPolicy)).expect("the table has the names of policies")
    }

    /// Returns the settings that identify this server's data in `dir`.
    pub(crate) fn instance(&self) -> Instance {
        Instance {
            dir: self.dir(),
            rdb_name: self.get(Setting::Dbfilename),
            aof_name: format!("{}/{}", self.string(Setting::Appenddirname), self.string(Setting::Appendfilename)),
            port: self.int(Setting::Port),
            persistence: self.persistence(),
            is_redis_format: self.is_redis_format,
        }
    }

    /// Returns `dir` as an absolute path. The log and the snapshots may be in a subdirectory of it.
    pub fn dir(&self) -> PathBuf {
        PathBuf::from(&*self.string(Setting::Dir))
    }

    /// Returns the path that a setting names. With a configuration in Redis's format, a relative path is relative to
    /// `dir`, because Redis changes into that directory. Otherwise it is relative to the working directory.
    pub fn path(&self, setting: Setting) -> PathBuf {
        let name = self.string(setting);
        if self.is_redis_format && !name.is_empty() { self.dir().join(&*name) } else { PathBuf::from(&*name) }
    }

    /// Returns the number of worker threads. `io-threads 0` gives the number of cores minus one, but at least one.
    pub(crate) fn io_threads(&self) -> usize {
        /// Counting the cores reads several files, and the number of threads is fixed at startup anyway.
        static CORES: LazyLock<usize> = LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));
        match usize::try_from(self.int(Setting::IoThreads)) {
            // Leave one core for the log, the engines' own threads and the kernel's networking.
            Ok(0) | Err(_) => (*CORES).max(2) - 1,
            Ok(threads) => threads,
        }
    }

    /// Returns the number of threads for the bus and the raft groups of a cluster: half the worker threads, rounded up.
    pub(crate) fn raft_threads(&self) -> usize {
        self.io_threads().div_ceil(2)
    }

    pub fn output_buffer_limits(&self) -> OutputBufferLimits {
        special::parse_output_buffer_limits(&self.string(Setting::ClientOutputBufferLimit))
    }

    pub fn save_points(&self) -> Vec<SavePoint> {
        special::parse_save(&self.string(Setting::Save))
    }

    /// Returns whether the data survives a restart. Fixed at startup. In Redis, save points alone keep the data, so
    /// they enable the on-disk log just as `appendonly` does.
    pub fn is_durable(&self) -> bool {
        self.persistence() != Persistence::None
    }

    /// Returns the setting that makes the data survive a restart, if any. Fixed at startup.
    pub fn persistence(&self) -> Persistence {
        match (self.bool(Setting::Appendonly), self.had_save_points) {
            (true, _) => Persistence::AppendOnly,
            // The data of a `SavePoints` server may be set aside if it is later started as a cache. That must never
            // happen to a cluster node's log and votes.
            (false, true) if self.bool(Setting::ClusterEnabled) => Persistence::AppendOnly,
            (false, true) => Persistence::SavePoints,
            (false, false) => Persistence::None,
        }
    }

    pub fn default_engine(&self) -> EngineKind {
        self.word(Setting::DefaultEngine).parse().expect("the table lists exactly the engines")
    }

    pub fn keyspace_rules(&self) -> KeyspaceRules {
        KeyspaceRules::new(self.default_engine(), self.keyspaces.clone())
    }

    pub fn encoding(&self) -> EncodingSettings {
        let size = |setting| usize::try_from(self.unsigned(setting)).unwrap_or(usize::MAX);
        EncodingSettings {
            hash_max_listpack_entries: size(Setting::HashMaxListpackEntries),
            hash_max_listpack_value: size(Setting::HashMaxListpackValue),
            list_max_listpack_size: self.int(Setting::ListMaxListpackSize),
            set_max_intset_entries: size(Setting::SetMaxIntsetEntries),
            set_max_listpack_entries: size(Setting::SetMaxListpackEntries),
            set_max_listpack_value: size(Setting::SetMaxListpackValue),
            zset_max_listpack_entries: size(Setting::ZsetMaxListpackEntries),
            zset_max_listpack_value: size(Setting::ZsetMaxListpackValue),
            hll_sparse_max_bytes: size(Setting::HllSparseMaxBytes),
            stream_node_max_bytes: size(Setting::StreamNodeMaxBytes),
            stream_node_max_entries: size(Setting::StreamNodeMaxEntries),
            stream_idmp_duration_s: size(Setting::StreamIdmpDuration),
            stream_idmp_max_size: size(Setting::StreamIdmpMaxsize),
        }
    }
}

impl Settings {
    /// Changes settings for `CONFIG SET`: all of them or, on an error, none. Returns the settings whose value changed.
    ///
    /// `apply` is called once with the changed settings, after the values are stored and before the change is final. It
    /// applies them to the server, or returns the setting that it cannot apply and the reason. In that case all values
    /// are rolled back, and `apply` must undo its own side effects. It runs under the change lock, so it must not call
    /// this function.
    ///
    /// A start-only setting may be set to its current value. That keeps scripts working that write back what they read.
    pub fn set_many(
        &self,
        pairs: &[(&str, &str)],
        origin: Origin,
        apply: impl FnOnce(&[Setting]) -> Result<(), (Setting, String)>,
    ) -> Result<Vec<Setting>, SettingError> {
        let failed =
            |name: &str, reason: &str| Err(SettingError::Failed { name: name.to_owned(), reason: reason.to_owned() });
        let _changing = self.change.lock();
        let mut asked: Vec<(Setting, &str, &str)> = Vec::with_capacity(pairs.len());
        for &(name, text) in pairs {
            let setting = Setting::named(name).ok_or_else(|| SettingError::Unknown(name.to_owned()))?;
            let spec = setting.spec();
            if spec.when == When::StartOnly && spec.parse(&self.get(setting), text) != Ok(self.value(setting)) {
                return failed(name, "can't set immutable config");
            }
            if spec.protected && !self.consents(Setting::EnableProtectedConfigs, origin) {
                return failed(name, "can't set protected config");
            }
            if asked.iter().any(|&(known, ..)| known == setting) {
                return failed(name, "duplicate parameter");
            }
            asked.push((setting, name, text));
        }
        let named = Vec::from_iter(asked.iter().map(|&(setting, ..)| setting));
        let mut old = Vec::new();
        let mut new = Vec::new();
        for (setting, name, text) in asked {
            let before = self.value(setting);
            match setting.spec().parse(&self.get(setting), text) {
                Ok(value) if value == before => {}
                Ok(value) => {
                    old.push((setting, before));
                    new.push((setting, value));
                }
                Err(reason) => return failed(&name.to_ascii_lowercase(), &reason),
            }
        }
        let changed: Vec<Setting> = new.iter().map(|&(setting, _)| setting).collect();
        self.store_all(new);
        if let Err((setting, reason)) = apply(&changed) {
            self.store_all(old);
            return failed(setting.spec().name, &reason);
        }
        self.set_at_runtime.lock().extend(named);
        Ok(changed)
    }

    /// Lowers a numeric setting at startup, because the machine does not allow its value.
    pub fn lower(&self, setting: Setting, value: u64) {
        self.store_all(vec![(setting, Value::Number(i64::try_from(value).unwrap_or(i64::MAX)))]);
    }

    /// Updates the setting `users`, so that CONFIG REWRITE writes the current users.
    pub(crate) fn set_users(&self, lines: String) {
        self.store_all(vec![(Setting::Users, Value::Text(lines))]);
    }

    /// Turns on `cluster-enabled` after a standalone server was converted to a cluster node.
    pub(crate) fn enable_cluster(&self) {
        self.store_all(vec![(Setting::ClusterEnabled, Value::Number(1))]);
    }

    pub(crate) fn note_one_shard(&self) {
        if !self.was_one_shard.swap(true, Ordering::Relaxed) {
            self.generation.fetch_add(1, Ordering::Release);
        }
    }

    /// Returns whether this is a standalone server with one shard, or a node of a cluster that was converted from one.
    pub(crate) fn began_as_one_shard(&self) -> bool {
        let is_standalone = !self.bool(Setting::ClusterEnabled);
        (is_standalone && self.int(Setting::Shards) == 1) || self.was_one_shard.load(Ordering::Relaxed)
    }

    /// Returns the cluster-wide settings that differ from their default on this node, with their values.
    pub(crate) fn changed_cluster_wide(&self) -> Vec<(Setting, String)> {
        let changed =
            SETTINGS.iter().filter(|spec| spec.cluster_wide && self.value(spec.setting) != self.default_of(spec));
        changed.map(|spec| (spec.setting, self.get(spec.setting))).collect()
    }

    /// Returns the names and values of the settings that a restore compares between the backup's source and its target.
    pub(crate) fn compared_by_restores(&self) -> Vec<(String, String)> {
        use Setting::{Appendfsync, Appendonly, Databases, DefaultEngine, HashTagPrefixes, Maxmemory};
        let is_compared = |spec: &&SettingSpec| {
            (spec.cluster_wide && !spec.sensitive)
                || [Appendfsync, Appendonly, Databases, DefaultEngine, HashTagPrefixes, Maxmemory]
                    .contains(&spec.setting)
        };
        SETTINGS.iter().filter(is_compared).map(|spec| (spec.name.to_owned(), self.get(spec.setting))).collect()
    }

    /// Returns whether a `no`/`yes`/`local` setting, such as `enable-debug-command`, allows a client from `origin`.
    pub(crate) fn consents(&self, setting: Setting, origin: Origin) -> bool {
        match self.word(setting) {
            "yes" => true,
            "local" => origin == Origin::Local,
            _ => false,
        }
    }

    /// Returns a setting's effective default. `appendonly no` alone keeps Redis's save points, because Redis would not
    /// lose its data with that setting.
    pub(super) fn default_of(&self, spec: &SettingSpec) -> Value {
        if let Some((_, value)) = self.defaults.iter().find(|(setting, _)| *setting == spec.setting) {
            return value.clone();
        }
        let text = match spec.setting {
            Setting::Save if !self.bool(Setting::Appendonly) => redis::SAVE_POINTS,
            _ => spec.default,
        };
        spec.parse("", text).expect("a test parses every default")
    }

    pub(super) fn value(&self, setting: Setting) -> Value {
        if setting.spec().is_text() {
            Value::Text(self.string(setting).to_string())
        } else {
            Value::Number(self.number(setting))
        }
    }

    pub(super) fn store(&self, setting: Setting, value: Value) {
        match value {
            Value::Number(number) => self.numbers[setting as usize].store(number, Ordering::Relaxed),
            Value::Text(text) => *self.texts[setting as usize].write() = Arc::from(text),
        }
    }

    fn store_all(&self, values: Vec<(Setting, Value)>) {
        if values.is_empty() {
            return;
        }
        for (setting, value) in values {
            self.store(setting, value);
        }
        self.generation.fetch_add(1, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chosen_value_is_not_raised_even_if_it_is_the_default() {
        let rate = |settings: &Settings| settings.at_least_unless_pinned(Setting::ScrubBytesPerSecond, 9 << 20) >> 20;
        let (settings, default) = (Settings::default(), [("scrub-bytes-per-second", "4mb")]);
        assert_eq!((rate(&settings), rate(&Settings::with(&default).unwrap())), (9, 4));
        settings.set_many(&default, Origin::Local, |_| Ok(())).unwrap();
        assert_eq!(rate(&settings), 4);
        let dir = tempfile::tempdir().unwrap();
        let mut settings = settings;
        for (is_redis_format, line) in [(false, "scrub-bytes-per-second = \"4mb\""), (true, "scrub-bytes-per-second 4")]
        {
            let path = dir.path().join(is_redis_format.to_string());
            settings.is_redis_format = is_redis_format;
            for _ in 0..2 {
                settings.rewrite(&path).unwrap();
                assert_eq!(std::fs::read_to_string(&path).unwrap().matches(line).count(), 1);
            }
        }
    }
}

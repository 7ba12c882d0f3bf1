//! The values of all settings.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};

use super::error::{Place, SettingError};
use super::redis::Rename;
use super::spec::{Kind, SettingSpec, Value, When};
use super::special::{self, BindAddress, OutputBufferLimits, SavePoint};
use super::table::{SETTINGS, Setting};
use crate::datadir::{Instance, Persistence};
use crate::level::Level;
use crate::storage::{EncodingSettings, EngineKind, KeyspaceRule, KeyspaceRules};
use crate::types::eviction::Policy;
use crate::types::glob;

/// Where the client that asks for a change is; see `enable-protected-configs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// On this machine.
    Local,
    /// On another machine.
    Remote,
}

/// The values of all settings, and the keyspaces.
///
/// Reading a number is one relaxed load; reading a text takes a read lock for as long as a
/// reference count needs. A reader that uses several settings together may see a change half made,
/// so nothing may rely on two run-time settings agreeing.
#[derive(Debug)]
pub struct Settings {
    /// By [`Setting`]; 0 where the value is text.
    numbers: Box<[AtomicI64]>,
    /// By [`Setting`]; empty where the value is a number.
    texts: Box<[RwLock<Arc<str>>]>,
    /// Held while values change, so that changes do not mix.
    change: Mutex<()>,
    /// Counts the changes.
    generation: AtomicU64,
    /// The cluster was a standalone server with one shard.
    was_one_shard: AtomicBool,
    /// The configuration names `appendfsync`.
    pub(super) is_fsync_configured: AtomicBool,
    /// The settings that a file or a flag names.
    pub(super) configured: BTreeSet<Setting>,
    /// Those that CONFIG SET has named, perhaps with their default.
    set_at_runtime: Mutex<BTreeSet<Setting>>,
    /// The configuration had save points at the start.
    pub(super) had_save_points: bool,
    pub(super) keyspaces: Vec<KeyspaceRule>,
    pub(super) config_file: Option<PathBuf>,
    /// The configuration file or standard input had Redis's syntax.
    pub(super) is_redis_format: bool,
    pub(super) standard_input: Option<Vec<u8>>,
    pub(super) renames: Vec<Rename>,
    /// The `user` lines, by their line number in the setting `users`.
    pub(super) user_places: BTreeMap<usize, Place>,
    /// The names of the lines without effect, as they were written.
    pub(super) ignored: BTreeSet<String>,
    /// The bundled modules that `loadmodule` names.
    pub(super) modules: BTreeSet<&'static str>,
    /// What a file says that takes the place of the table's defaults.
    pub(super) defaults: Vec<(Setting, Value)>,
}

impl Default for Settings {
    /// The table's defaults.
    fn default() -> Self {
        let settings = Self {
            numbers: SETTINGS.iter().map(|_| AtomicI64::new(0)).collect(),
            texts: SETTINGS.iter().map(|_| RwLock::new(Arc::from(""))).collect(),
            change: Mutex::new(()),
            generation: AtomicU64::new(0),
            was_one_shard: AtomicBool::new(false),
            is_fsync_configured: AtomicBool::new(false),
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
        };
        for spec in SETTINGS {
            let value = spec.parse("", spec.default).expect("a test parses every default");
            settings.store(spec.setting, value);
        }
        settings
    }
}

/// Reading.
impl Settings {
    /// The value of a number or a number of bytes.
    #[inline]
    pub fn int(&self, setting: Setting) -> i64 {
        debug_assert!(
            matches!(setting.spec().kind, Kind::Int { .. } | Kind::Bytes { .. } | Kind::BytesOrPercent),
            "{} is not a number",
            setting.spec().name
        );
        self.number(setting)
    }

    /// The value of a number that cannot be negative.
    #[inline]
    pub fn unsigned(&self, setting: Setting) -> u64 {
        u64::try_from(self.int(setting)).expect("only settings with a lower bound of 0 are read as unsigned")
    }

    /// The value of a yes-or-no setting.
    #[inline]
    pub fn bool(&self, setting: Setting) -> bool {
        debug_assert!(matches!(setting.spec().kind, Kind::Bool), "{} is not yes or no", setting.spec().name);
        self.number(setting) != 0
    }

    /// The word chosen of an enumeration.
    pub fn word(&self, setting: Setting) -> &'static str {
        let Kind::Enum(words) = setting.spec().kind else {
            panic!("{} is not one of some words", setting.spec().name);
        };
        let position = usize::try_from(self.number(setting)).expect("positions are not negative");
        words[position]
    }

    /// The value of a text, in canonical form.
    pub fn string(&self, setting: Setting) -> Arc<str> {
        debug_assert!(setting.spec().is_text(), "{} is not a text", setting.spec().name);
        Arc::clone(&self.texts[setting as usize].read())
    }

    /// Any setting's value as `CONFIG GET` reports it.
    pub fn get(&self, setting: Setting) -> String {
        let spec = setting.spec();
        if spec.is_text() { self.string(setting).to_string() } else { spec.format_number(self.number(setting)) }
    }

    /// All settings that match any of the patterns, for `CONFIG GET`, without duplicates.
    ///
    /// A pattern without wildcards is a name and comes back as it was written, in the order of the
    /// patterns; older names match like names. Hidden settings match only by name.
    pub fn get_matching<P: AsRef<[u8]>>(&self, patterns: &[P]) -> Vec<(String, String)> {
        let mut found: Vec<(String, String)> = Vec::new();
        let mut add = |name: &str, setting: Setting| {
            if !found.iter().any(|(known, _)| known.eq_ignore_ascii_case(name)) {
                found.push((name.to_owned(), self.shown(setting)));
            }
        };
        // What was found once is not compared again: a request can have hundreds of thousands of patterns.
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

    /// The value as clients may see it.
    fn shown(&self, setting: Setting) -> String {
        let value = self.get(setting);
        if setting.spec().is_for_nodes_only() && !value.is_empty() { "(redacted)".to_owned() } else { value }
    }

    /// Settings among `some` that were changed but have no effect, by name.
    pub fn without_effect(&self, some: impl IntoIterator<Item = Setting>) -> Vec<&'static str> {
        let is_ignored = |it: &Setting| it.spec().compat && self.value(*it) != self.default_of(it.spec());
        some.into_iter().filter(is_ignored).map(|setting| setting.spec().name).collect()
    }

    /// Configured settings that have no effect. In Redis's format that is every ignored line, even one with the default value.
    pub fn ignored_at_start(&self) -> Vec<&str> {
        let mut names: Vec<&str> = self.ignored.iter().map(String::as_str).collect();
        if !self.is_redis_format {
            names.extend(self.without_effect(SETTINGS.iter().map(|spec| spec.setting)));
        }
        names.extend((self.word(Setting::Supervised) == "upstart").then_some("supervised upstart"));
        names
    }

    /// The files of the modules that Redis would load, and kvorum does not.
    pub fn modules(&self) -> Vec<&'static str> {
        self.modules.iter().copied().collect()
    }

    /// The `rename-command` lines, in order.
    pub fn renames(&self) -> &[Rename] {
        &self.renames
    }

    /// Where a line of the setting `users` was written, if it was a `user` line. Lines count from 1.
    pub fn user_place(&self, line: usize) -> Option<&Place> {
        self.user_places.get(&line)
    }

    /// A number that grows with every change: the holder of a copy of the settings compares it to know
    /// whether the copy is old.
    #[inline]
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// The file the settings were read from, absolute.
    pub fn config_file(&self) -> Option<&Path> {
        self.config_file.as_deref()
    }

    /// Whether the configuration came in Redis's format, from a file or standard input. Redis's defaults apply then.
    pub fn is_redis_format(&self) -> bool {
        self.is_redis_format
    }

    /// Whether a file or a flag names a setting, so that its value is more than a default.
    pub fn is_configured(&self, setting: Setting) -> bool {
        self.configured.contains(&setting)
    }

    /// A number, raised to what the machine or the data call for unless an operator has chosen it.
    pub(crate) fn unless_chosen_at_least(&self, setting: Setting, needed: u64) -> u64 {
        self.unsigned(setting).max(if self.is_pinned(setting) { 0 } else { needed })
    }

    /// Whether an operator has chosen a number that would otherwise be raised. Even its default then has to be written down.
    pub(super) fn is_pinned(&self, setting: Setting) -> bool {
        matches!(setting, Setting::LsmWriteBufferBytes | Setting::ScrubBytesPerSecond)
            && (self.is_configured(setting) || self.set_at_runtime.lock().contains(&setting))
    }

    /// The configuration that was read from standard input, for a restart in place.
    pub fn standard_input(&self) -> Option<&[u8]> {
        self.standard_input.as_deref()
    }

    fn number(&self, setting: Setting) -> i64 {
        self.numbers[setting as usize].load(Ordering::Relaxed)
    }
}

/// Typed views of settings with structure.
impl Settings {
    /// The addresses of `bind`; none means every address.
    pub fn bind_addresses(&self) -> Vec<BindAddress> {
        special::parse_bind(&self.string(Setting::Bind))
    }

    /// The value of a port's setting, unless it is 0.
    pub fn port(&self, setting: Setting) -> Option<u16> {
        u16::try_from(self.int(setting)).ok().filter(|port| *port != 0)
    }

    /// The mode of `unixsocketperm`, unless it is 0.
    pub fn unix_socket_mode(&self) -> Option<u32> {
        u32::from_str_radix(&self.string(Setting::Unixsocketperm), 8).ok().filter(|mode| *mode != 0)
    }

    /// The value of `maxmemory-policy`.
    pub fn eviction_policy(&self) -> Policy {
        Policy::from_name(self.word(Setting::MaxmemoryPolicy)).expect("the table has the names of policies")
    }

    /// What identifies the server's data in `dir`.
    pub fn instance(&self) -> Instance {
        Instance {
            dir: self.dir(),
            rdb_name: self.get(Setting::Dbfilename),
            aof_name: format!("{}/{}", self.string(Setting::Appenddirname), self.string(Setting::Appendfilename)),
            port: self.int(Setting::Port),
            persistence: self.persistence(),
            is_redis_format: self.is_redis_format,
        }
    }

    /// `dir`, absolute. The log and the snapshots may be in a folder inside it.
    pub fn dir(&self) -> PathBuf {
        PathBuf::from(&*self.string(Setting::Dir))
    }

    /// The file that a setting names. Redis changes into `dir`, so a relative path begins there if the configuration has
    /// Redis's format, and otherwise in the working directory.
    pub fn path(&self, setting: Setting) -> PathBuf {
        let name = self.string(setting);
        if self.is_redis_format && !name.is_empty() { self.dir().join(&*name) } else { PathBuf::from(&*name) }
    }

    /// The number of worker threads, with 0 resolved to the number of cores less one.
    pub fn io_threads(&self) -> usize {
        match usize::try_from(self.int(Setting::IoThreads)) {
            // One core is left to the log, the engines' own threads and the kernel's network.
            Ok(0) | Err(_) => std::thread::available_parallelism().map_or(1, |cores| usize::from(cores).max(2) - 1),
            Ok(threads) => threads,
        }
    }

    /// The number of threads for the bus and for raft's groups in a cluster: half as many as serve connections.
    pub fn raft_threads(&self) -> usize {
        self.io_threads().div_ceil(2)
    }

    /// The limits of `client-output-buffer-limit`.
    pub fn output_buffer_limits(&self) -> OutputBufferLimits {
        special::parse_output_buffer_limits(&self.string(Setting::ClientOutputBufferLimit))
    }

    /// The points of `save`.
    pub fn save_points(&self) -> Vec<SavePoint> {
        special::parse_save(&self.string(Setting::Save))
    }

    /// Whether the data outlives the process; fixed at the start. Redis keeps its data with save points alone, so those turn the
    /// log on disk on as `appendonly` does.
    pub fn is_durable(&self) -> bool {
        self.persistence() != Persistence::None
    }

    /// What makes the data outlive the process; fixed at the start.
    pub fn persistence(&self) -> Persistence {
        match (self.bool(Setting::Appendonly), self.had_save_points) {
            (true, _) => Persistence::AppendOnly,
            // A start as a cache may set such data aside, which must never happen to a node's log and votes.
            (false, true) if self.bool(Setting::ClusterEnabled) => Persistence::AppendOnly,
            (false, true) => Persistence::SavePoints,
            (false, false) => Persistence::None,
        }
    }

    /// The engine of keys without a keyspace.
    pub fn default_engine(&self) -> EngineKind {
        self.word(Setting::DefaultEngine).parse().expect("the table lists exactly the engines")
    }

    /// The configured keyspaces with the default engine.
    pub fn keyspace_rules(&self) -> KeyspaceRules {
        KeyspaceRules::new(self.default_engine(), self.keyspaces.clone())
    }

    /// The thresholds of compact encodings.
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

/// Changing.
impl Settings {
    /// Changes settings for `CONFIG SET`: all of them or, on an error, none. Returns those whose value
    /// is now another.
    ///
    /// `apply` is called once, after the values are stored and before the change is final, with the
    /// settings that changed. It applies them to the server, or names the setting that it cannot
    /// apply and why; then all values are put back (whatever it applied itself it must undo).
    /// No other change runs meanwhile, so it must not call this function.
    ///
    /// A setting that is fixed at the start may be set to the value it has: that changes
    /// nothing, and scripts that write back what they read go on working.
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

    /// Lowers a number at the start, because the machine does not allow it.
    pub fn lower(&self, setting: Setting, value: u64) {
        self.store_all(vec![(setting, Value::Number(i64::try_from(value).unwrap_or(i64::MAX)))]);
    }

    /// Changes the setting `users`, so that CONFIG REWRITE writes the users in force.
    pub fn set_users(&self, lines: String) {
        self.store_all(vec![(Setting::Users, Value::Text(lines))]);
    }

    /// Turns `cluster-enabled` on, in a server that was configured without it and has become a node. `appendfsync` gets a
    /// cluster's default, unless it was set explicitly.
    pub fn enable_cluster(&self) {
        let _changing = self.change.lock();
        let fsync = Setting::Appendfsync;
        let is_chosen =
            self.is_fsync_configured.load(Ordering::Relaxed) || self.value(fsync) != self.default_of(fsync.spec());
        self.store_all(vec![(Setting::ClusterEnabled, Value::Number(1))]);
        if !is_chosen {
            self.store_all(vec![(fsync, self.default_of(fsync.spec()))]);
        }
    }

    /// Notes that the cluster of this node was a standalone server with one shard.
    pub fn note_one_shard(&self) {
        if !self.was_one_shard.swap(true, Ordering::Relaxed) {
            self.generation.fetch_add(1, Ordering::Release);
        }
    }

    /// Whether this is a standalone server with one shard, or a node of a cluster that was one.
    pub fn began_as_one_shard(&self) -> bool {
        let is_standalone = !self.bool(Setting::ClusterEnabled);
        (is_standalone && self.int(Setting::Shards) == 1) || self.was_one_shard.load(Ordering::Relaxed)
    }

    /// The settings that a cluster shares and that do not have their default here, with their values.
    pub fn changed_cluster_wide(&self) -> Vec<(Setting, String)> {
        let changed = SETTINGS
            .iter()
            .filter(|spec| spec.is_shared_at(Level::in_force()) && self.value(spec.setting) != self.default_of(spec));
        changed.map(|spec| (spec.setting, self.get(spec.setting))).collect()
    }

    /// The names and values of the settings in which a restore's target should not differ unnoticed.
    pub fn compared_by_restores(&self) -> Vec<(String, String)> {
        use Setting::{Appendfsync, Appendonly, Databases, DefaultEngine, HashTagPrefixes, Maxmemory};
        let is_compared = |spec: &&SettingSpec| {
            (spec.is_shared_at(Level::in_force()) && !spec.sensitive)
                || [Appendfsync, Appendonly, Databases, DefaultEngine, HashTagPrefixes, Maxmemory]
                    .contains(&spec.setting)
        };
        SETTINGS.iter().filter(is_compared).map(|spec| (spec.name.to_owned(), self.get(spec.setting))).collect()
    }

    /// Whether a setting of `no`, `yes` and `local` (such as `enable-debug-command`) allows a client.
    pub fn consents(&self, setting: Setting, origin: Origin) -> bool {
        match self.word(setting) {
            "yes" => true,
            "local" => origin == Origin::Local,
            _ => false,
        }
    }

    /// The value that a setting has unless it is configured. A cluster loses no acknowledged write even if the power of a
    /// whole rack fails, unless it is told that it may.
    pub(super) fn default_of(&self, spec: &SettingSpec) -> Value {
        if let Some((_, value)) = self.defaults.iter().find(|(setting, _)| *setting == spec.setting) {
            return value.clone();
        }
        let text = match spec.setting {
            Setting::Appendfsync if self.bool(Setting::ClusterEnabled) => "always",
            _ => spec.default,
        };
        spec.parse("", text).expect("a test parses every default")
    }

    /// The value, whatever its kind.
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
        let rate = |settings: &Settings| settings.unless_chosen_at_least(Setting::ScrubBytesPerSecond, 9 << 20) >> 20;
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

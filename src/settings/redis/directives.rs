//! Applies the lines of a Redis configuration file. A command-line flag is treated as such a line.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use sha2::{Digest, Sha256};

use super::include::Includes;
use super::syntax;
use crate::settings::error::{LoadError, Place, excerpt};
use crate::settings::loader::Loader;
use crate::settings::search_options;
use crate::settings::table::Setting;

/// Linux's `PATH_MAX`.
const PATH_MAX_BYTES: usize = 4096;

/// The modules that come with Redis 8, Redis Stack and Valkey 9. Ignoring them is safe: stock files load them whether
/// or not they are used, and none of them restricts access or changes a built-in command.
///
/// Each entry has the file name under which the module is reported, and its common names, which also match after the
/// prefixes `lib`, `valkey` and `redis`.
const BUNDLED_MODULES: [(&str, &[&str]); 7] = [
    ("redisbloom.so", &["bloom", "rebloom"]),
    ("redisearch.so", &["search", "redisearch"]),
    ("rejson.so", &["json", "rejson"]),
    ("redistimeseries.so", &["timeseries"]),
    ("libvalkeylua.so", &["lua"]),
    ("rediscompat.so", &["compat"]),
    ("redisgears.so", &["gears"]),
];
/// The prefixes of those modules' settings.
const MODULE_PREFIXES: [&str; 10] =
    ["search-", "ts-", "bf-", "cf-", "search.", "json.", "rejson.", "bf.", "lua.", "redisgears_2."];

#[derive(Clone, Debug)]
pub(crate) struct Rename {
    pub(crate) place: Place,
    pub(crate) from: Vec<u8>,
    /// The new name. If empty, the command is disabled.
    pub(crate) to: Vec<u8>,
}

pub(in crate::settings) struct UserLine {
    pub(in crate::settings) place: Place,
    /// The user in the syntax of an ACL file.
    pub(in crate::settings) text: String,
    pub(super) is_included: bool,
}

/// The state that earlier lines leave for later ones.
#[derive(Default)]
pub(in crate::settings) struct Progress {
    includes: Includes,
    /// The last `dir`, which would be Redis's working directory at this line.
    directory: Option<PathBuf>,
    /// The save points accumulated from the `save` lines so far.
    pub(in crate::settings) save_points: Option<String>,
    /// After an `include`, each `save` line replaces the save points instead of adding to them, as in Redis and Valkey.
    replaces_save_points: bool,
    pub(in crate::settings) users: Vec<UserLine>,
    /// The settings that an included file sets.
    pub(super) included: BTreeSet<Setting>,
    /// The error for the first module setting. Reported only if no module is loaded.
    pub(in crate::settings) stray_module_setting: Option<LoadError>,
}

impl Loader {
    pub(in crate::settings) fn read_lines(&mut self, path: &Path, text: &[u8]) -> Result<(), LoadError> {
        let path: Arc<Path> = path.into();
        for (line, text) in (1..).zip(syntax::lines(text)) {
            let place = || Place::File { path: Arc::clone(&path), line };
            let words = syntax::words(text)
                .map_err(|error| LoadError::Syntax { place: place(), message: error.to_string() })?;
            if let [name, values @ ..] = &words[..] {
                self.directive(&String::from_utf8_lossy(name).to_ascii_lowercase(), values, place())?;
            }
        }
        Ok(())
    }

    /// Applies one line. `name` is in lower case.
    pub(in crate::settings) fn directive(
        &mut self,
        name: &str,
        values: &[Vec<u8>],
        place: Place,
    ) -> Result<(), LoadError> {
        if let Some(setting) = Setting::named(name) {
            return self.setting(setting, name, values, place);
        }
        match (name, values) {
            ("include", [file]) => self.include(Path::new(OsStr::from_bytes(file)), &place)?,
            ("rename-command", [from, to]) => {
                self.settings.renames.push(Rename { place, from: from.clone(), to: to.clone() });
            }
            ("user", [_, ..]) => {
                let text = user_line(values).map_err(|why| refused(&place, why))?;
                self.progress.users.push(UserLine { place, text, is_included: self.progress.includes.is_inside() });
            }
            ("loadmodule", [file, arguments @ ..]) => self.module(file, arguments, &place)?,
            ("include", _) => return Err(wrong_count(&place, name, "one file name")),
            ("rename-command", _) => return Err(wrong_count(&place, name, "a command and its new name, or \"\"")),
            ("user", _) => return Err(wrong_count(&place, name, "a name and rules")),
            ("loadmodule", _) => return Err(wrong_count(&place, name, "a file name")),
            ("sentinel", _) => {
                let why = "kvorum has no Sentinel mode: a cluster fails over by itself ('kvorum cluster create'), and \
                           its nodes answer Sentinel clients";
                return Err(refused(&place, why));
            }
            (_, [_, ..]) if MODULE_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) => {
                self.progress.stray_module_setting.get_or_insert_with(|| LoadError::unknown(place, name));
                self.settings.ignored.insert(excerpt(name));
            }
            _ => return Err(LoadError::unknown(place, name)),
        }
        Ok(())
    }

    fn setting(&mut self, setting: Setting, name: &str, values: &[Vec<u8>], place: Place) -> Result<(), LoadError> {
        if values.len() != 1 && !setting.spec().takes_several() {
            let expected = match values {
                [] => "a value",
                [_, rest @ ..] if rest[0].starts_with(b"#") => "one value; a comment must have a line of its own",
                _ => "one value; quote a value that contains spaces",
            };
            return Err(wrong_count(&place, name, expected));
        }
        let mut text = String::from_utf8(values.join(&b' '))
            .map_err(|_| refused(&place, format!("the value of {name} is not valid UTF-8")))?;
        if self.progress.includes.is_inside() {
            self.progress.included.insert(setting);
        }
        if setting == Setting::Dir && self.settings.is_redis_format && !text.is_empty() {
            text = self.change_directory(&text, &place)?;
        }
        self.configure(name, &text, place)?;
        if setting == Setting::Save {
            let (points, more) = (self.progress.save_points.get_or_insert_default(), self.settings.string(setting));
            if self.progress.replaces_save_points || (more.is_empty() && !values.is_empty()) {
                points.clear();
            }
            if !points.is_empty() && !more.is_empty() {
                points.push(' ');
            }
            points.push_str(&more);
        }
        Ok(())
    }

    /// Resolves a path as Redis would at this line, and makes it absolute.
    fn resolve(&self, name: &Path, place: &Place) -> Result<PathBuf, LoadError> {
        let path = self.progress.directory.as_deref().unwrap_or(Path::new(".")).join(name);
        if path.as_os_str().len() > PATH_MAX_BYTES {
            return Err(refused(place, format!("the path is longer than {PATH_MAX_BYTES} bytes")));
        }
        let path = std::path::absolute(path).map_err(|error| refused(place, format!("invalid path: {error}")))?;
        Ok(path.components().collect())
    }

    fn change_directory(&mut self, name: &str, place: &Place) -> Result<String, LoadError> {
        let mut path = self.resolve(Path::new(name), place)?;
        if path.components().any(|part| part == Component::ParentDir) {
            path = path.canonicalize().unwrap_or(path);
        }
        let text = path.to_str().map(str::to_owned).ok_or_else(|| refused(place, "the path is not valid UTF-8"));
        self.progress.directory = Some(path);
        text
    }

    fn include(&mut self, name: &Path, place: &Place) -> Result<(), LoadError> {
        let failed = |path: &Path, error| refused(place, format!("cannot include {}: {error}", path.display()));
        // Only to check the path's length.
        self.resolve(name, place)?;
        let base = self.resolve(Path::new("."), place)?;
        self.progress.replaces_save_points = false;
        for path in self.progress.includes.expand(&base, name).map_err(|error| failed(name, error))? {
            let text = self.progress.includes.enter(&path).map_err(|error| failed(&path, error))?;
            self.read_lines(&path, &text)?;
            self.progress.includes.leave();
        }
        self.progress.replaces_save_points = true;
        Ok(())
    }

    fn module(&mut self, path: &[u8], arguments: &[Vec<u8>], place: &Place) -> Result<(), LoadError> {
        let file = path.rsplit(|&byte| byte == b'/').next().unwrap_or(path);
        let Some(module) = bundled_module(&String::from_utf8_lossy(file).to_ascii_lowercase()) else {
            let why = format!(
                "loadmodule {}: kvorum cannot load modules; remove the line if no client needs this one, or keep its \
                 data in Redis",
                excerpt(&String::from_utf8_lossy(path))
            );
            return Err(refused(place, why));
        };
        self.settings.modules.insert(module);
        // Some options take no value, so every argument is tried as an option name.
        for option in arguments.windows(2).filter(|_| module == "redisearch.so") {
            if let Some(setting) = search_options::setting_of(&option[0]) {
                // Ignore an invalid value: earlier releases accepted such a line, and an upgrade must still start.
                drop(self.setting(setting, setting.spec().name, &option[1..], place.clone()));
            }
        }
        Ok(())
    }
}

fn bundled_module(file: &str) -> Option<&'static str> {
    let stem = file.split('.').next()?.trim_start_matches("lib");
    let short = stem.trim_start_matches("valkey").trim_start_matches("redis").trim_start_matches(['-', '_']);
    BUNDLED_MODULES.into_iter().find(|(_, names)| names.contains(&stem) || names.contains(&short)).map(|(name, _)| name)
}

fn refused(place: &Place, message: impl Into<String>) -> LoadError {
    LoadError::Syntax { place: place.clone(), message: message.into() }
}

fn wrong_count(place: &Place, name: &str, expected: &str) -> LoadError {
    refused(place, format!("wrong number of arguments: {name} takes {expected}"))
}

/// Converts a `user` line to a line of an ACL file, which has no quoting, so passwords are replaced by hashes.
pub(super) fn user_line(values: &[Vec<u8>]) -> Result<String, &'static str> {
    let mut line = "user".to_owned();
    for (position, value) in values.iter().enumerate() {
        let is_rule = position > 0;
        let word = match &value[..] {
            [] if is_rule => continue,
            [] => return Err("a user's name cannot be empty"),
            [b'>', password @ ..] if is_rule => format!("#{:x}", Sha256::digest(password)),
            [b'<', password @ ..] if is_rule => format!("!{:x}", Sha256::digest(password)),
            _ => {
                String::from_utf8(value.clone()).or(Err("a user's name or rule is not valid UTF-8; use an aclfile"))?
            }
        };
        let is_selector = is_rule && word.starts_with('(');
        if !is_selector && word.bytes().any(|byte| byte.is_ascii_whitespace()) {
            return Err("a user's name or rule contains white space; write each rule as a word of its own");
        }
        word.split_ascii_whitespace().for_each(|part| line.extend([" ", part]));
    }
    Ok(line)
}

//! From a configuration file and the command line to values.

use std::path::{Path, PathBuf};

use toml_edit::{Document, Item, TomlError, Value as TomlValue};

use super::error::{LoadError, Place};
use super::keyspaces;
use super::spec::Kind;
use super::store::Settings;
use super::suggest;
use super::table::{SETTINGS, Setting};
use crate::datadir::DataDir;

/// Stands for a value that is not to be read.
const SECRET: &str = "(secret)";

/// The name of the tables that describe keyspaces.
pub(super) const KEYSPACE: &str = "keyspace";

impl Settings {
    /// Reads the file, if there is one, and then the flags, each a name and a value; later ones win.
    pub fn load(config_file: Option<&Path>, flags: &[(String, String)]) -> Result<Self, LoadError> {
        Self::load_over(None, config_file, flags)
    }

    /// The same, after a file that takes the place of the table's defaults. It has no keyspaces, and CONFIG REWRITE leaves it alone.
    pub fn load_over(
        defaults: Option<&Path>,
        config_file: Option<&Path>,
        flags: &[(String, String)],
    ) -> Result<Self, LoadError> {
        let mut settings = Self::default();
        let defaults = defaults.map(ConfigFile::read).transpose()?;
        if let Some(defaults) = &defaults {
            defaults.load_settings(&settings)?;
            if let Some(item) = defaults.document.get(KEYSPACE) {
                let message =
                    "keyspaces are not allowed in the --defaults file; move them to the --config file".to_owned();
                return Err(LoadError::Keyspace { place: defaults.place(item.span()), message });
            }
            let named = defaults.document.iter().filter_map(|(name, _)| Setting::named(name));
            settings.defaults = named.map(|setting| (setting, settings.value(setting))).collect();
        }
        let usual_dir = defaults.is_some().then(|| settings.dir());
        let file = config_file.map(ConfigFile::read).transpose()?;
        if let Some(file) = &file {
            file.load_settings(&settings)?;
            settings.config_file = Some(
                std::path::absolute(file.path)
                    .map_err(|source| LoadError::Unreadable { path: file.path.to_owned(), source })?,
            );
            if let Some(usual) = usual_dir
                && !flags.iter().any(|(name, _)| Setting::named(name) == Some(Setting::Dir))
            {
                check_data_are_found(file.path, &usual, &settings.dir())?;
            }
        }
        for (name, text) in flags {
            settings.configure(name, text, Place::CommandLine)?;
        }
        settings.store_dependent_defaults(|setting| {
            let is_it = |name: &str| Setting::named(name) == Some(setting);
            flags.iter().any(|(name, _)| is_it(name))
                || defaults.iter().chain(&file).any(|file| file.document.iter().any(|(name, _)| is_it(name)))
        });
        settings.had_save_points = !settings.save_points().is_empty();
        // Last, because their check needs the number of databases.
        if let Some(file) = &file {
            file.load_keyspaces(&mut settings)?;
        }
        Ok(settings)
    }

    /// Gives settings that nobody has `configured` the default that the others imply.
    fn store_dependent_defaults(&self, configured: impl Fn(Setting) -> bool) {
        self.is_fsync_configured.store(configured(Setting::Appendfsync), std::sync::atomic::Ordering::Relaxed);
        for spec in SETTINGS {
            if !configured(spec.setting) {
                self.store(spec.setting, self.default_of(spec));
            }
        }
    }

    /// The defaults with some settings changed, for tests and tools.
    pub fn with(pairs: &[(&str, &str)]) -> Result<Self, LoadError> {
        let flags: Vec<_> = pairs.iter().map(|&(name, text)| (name.to_owned(), text.to_owned())).collect();
        Self::load(None, &flags)
    }

    fn configure(&self, name: &str, text: &str, place: Place) -> Result<(), LoadError> {
        let Some(setting) = Setting::named(name) else {
            return Err(LoadError::Unknown { place, name: name.to_owned(), hint: hint(name) });
        };
        let spec = setting.spec();
        match spec.parse(&self.get(setting), text) {
            Ok(value) => {
                self.store(setting, value);
                Ok(())
            }
            Err(reason) => {
                let allowed = format!("expected {}", spec.allowed());
                Err(LoadError::Value {
                    place,
                    name: name.to_owned(),
                    value: if spec.sensitive { SECRET.to_owned() } else { text.to_owned() },
                    reason: match spec.kind {
                        Kind::Special { .. } => format!("{reason}; {allowed}"),
                        _ => allowed,
                    },
                })
            }
        }
    }
}

/// Data in the directory that the defaults name would seem lost if a configuration file had the server begin in a new one.
fn check_data_are_found(file: &Path, usual: &Path, dir: &Path) -> Result<(), LoadError> {
    if dir.exists() || !DataDir::has_data(usual) {
        return Ok(());
    }
    Err(LoadError::OtherData { path: file.to_owned(), dir: dir.to_owned(), usual: usual.to_owned() })
}

fn hint(name: &str) -> String {
    match name {
        "include" | "loadmodule" | "rename-command" => "; kvorum does not support this Redis directive".to_owned(),
        "user" => "; use the setting 'users', with lines of the form 'user NAME RULE …'".to_owned(),
        _ => {
            let known = SETTINGS.iter().filter(|spec| !spec.hidden);
            suggest::hint(name, known.flat_map(|spec| spec.names()))
        }
    }
}

struct ConfigFile<'p> {
    path: &'p Path,
    document: Document<String>,
}

impl<'p> ConfigFile<'p> {
    fn read(path: &'p Path) -> Result<Self, LoadError> {
        let unreadable = |source| LoadError::Unreadable { path: path.to_owned(), source };
        let text = std::fs::read_to_string(path).map_err(unreadable)?;
        let document = Document::parse(text.clone()).map_err(|error| syntax(path.to_owned(), &text, &error))?;
        Ok(Self { path, document })
    }

    fn place(&self, span: Option<std::ops::Range<usize>>) -> Place {
        let offset = span.map_or(0, |span| span.start);
        Place::File { path: self.path.to_owned(), line: line_of(self.document.raw(), offset) }
    }

    fn load_settings(&self, settings: &Settings) -> Result<(), LoadError> {
        for (name, item) in self.document.iter() {
            if name == KEYSPACE {
                continue;
            }
            let place = self.place(self.document.key(name).and_then(toml_edit::Key::span).or_else(|| item.span()));
            if Setting::named(name).is_none() && item.as_value().is_none() {
                let message = format!(
                    "unknown section '{name}'; settings are top-level keys, \
                     and the only sections are [[keyspace]]"
                );
                return Err(LoadError::Syntax { place, message });
            }
            // An unknown name has no kind; any kind will do to reach the error.
            let several = Setting::named(name).is_some_and(|setting| setting.spec().takes_several());
            match text_of(item, several) {
                Ok(text) => settings.configure(name, &text, place)?,
                Err(reason) => {
                    let sensitive = Setting::named(name).is_some_and(|setting| setting.spec().sensitive);
                    let value = if sensitive { SECRET.to_owned() } else { item.to_string().trim().to_owned() };
                    return Err(LoadError::Value { place, name: name.to_owned(), value, reason });
                }
            }
        }
        Ok(())
    }

    fn load_keyspaces(&self, settings: &mut Settings) -> Result<(), LoadError> {
        let Some(item) = self.document.get(KEYSPACE) else { return Ok(()) };
        let Some(tables) = item.as_array_of_tables() else {
            let message = "keyspaces are written as [[keyspace]], with two brackets".to_owned();
            return Err(LoadError::Keyspace { place: self.place(item.span()), message });
        };
        for table in tables {
            match keyspaces::parse(table, settings.int(Setting::Databases), &settings.keyspaces) {
                Ok(rule) => settings.keyspaces.push(rule),
                Err(problem) => {
                    return Err(LoadError::Keyspace { place: self.place(problem.span), message: problem.message });
                }
            }
        }
        Ok(())
    }
}

/// The text that a TOML value stands for; `several` values may be an array.
pub(super) fn text_of(item: &Item, several: bool) -> Result<String, String> {
    let value = item.as_value().ok_or("expected a value, not a table")?;
    match value {
        TomlValue::Array(words) if several => {
            let words: Result<Vec<String>, String> = words.iter().map(scalar).collect();
            Ok(words?.join(" "))
        }
        TomlValue::Array(_) => Err("expected one value, not an array".to_owned()),
        scalar_value => scalar(scalar_value),
    }
}

fn scalar(value: &TomlValue) -> Result<String, String> {
    match value {
        TomlValue::String(text) => Ok(text.value().clone()),
        TomlValue::Integer(number) => Ok(number.value().to_string()),
        TomlValue::Float(number) => Ok(number.value().to_string()),
        TomlValue::Boolean(yes) => Ok(if *yes.value() { "yes" } else { "no" }.to_owned()),
        TomlValue::Datetime(_) => Err("dates are not allowed".to_owned()),
        TomlValue::Array(_) => Err("nested arrays are not allowed".to_owned()),
        TomlValue::InlineTable(_) => Err("expected a value, not a table".to_owned()),
    }
}

fn syntax(path: PathBuf, text: &str, error: &TomlError) -> LoadError {
    let line = line_of(text, error.span().map_or(0, |span| span.start));
    LoadError::Syntax { place: Place::File { path, line }, message: error.message().trim().replace('\n', ", ") }
}

/// The line, from 1, of a byte of a text.
fn line_of(text: &str, offset: usize) -> usize {
    1 + text.bytes().take(offset).filter(|&byte| byte == b'\n').count()
}

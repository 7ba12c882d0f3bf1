//! Loads the settings from configuration files, stdin and the command line.

use std::io;
use std::path::{Path, PathBuf};

use super::error::{LoadError, Place};
use super::loader::Loader;
use super::redis::{self, TEXT_MAX_BYTES, syntax};
use super::spec::Value;
use super::store::Settings;
use super::table::Setting;
use super::toml::TomlFile;
use crate::datadir::{DataDir, data_directories};
use crate::disk::text;

const STANDARD_INPUT: &str = "standard input";

/// A command-line flag. It means the same as a line with these words in a Redis configuration file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Flag {
    /// Without the dashes, in lower case.
    pub(crate) name: String,
    pub(crate) values: Vec<Vec<u8>>,
}

impl Flag {
    /// Parses a flag and its values from one argument, as in `"--maxmemory 100mb"`. `line` excludes the dashes.
    pub(crate) fn from_line(line: &[u8]) -> Option<Self> {
        let mut words = syntax::words(line).ok()?.into_iter();
        Some(Self { name: String::from_utf8_lossy(&words.next()?).to_ascii_lowercase(), values: words.collect() })
    }
}

/// The sources of the settings, from lowest to highest precedence.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// A TOML file that overrides the table's defaults. It may not define keyspaces, and is never rewritten.
    pub(crate) defaults: Option<PathBuf>,
    pub(crate) file: Option<PathBuf>,
    /// Whether `file` was given as a positional argument, as for redis-server, instead of with `--config`.
    pub(crate) is_positional: bool,
    /// Whether more configuration is read from stdin.
    pub(crate) reads_standard_input: bool,
    pub(crate) flags: Vec<Flag>,
    /// The password from the environment, which applies if no setting gives one.
    pub(crate) password: Option<String>,
    /// The memory limit of the process's container, if it has one.
    pub(crate) memory_limit_bytes: Option<u64>,
}

enum Text<'t> {
    Toml(Box<TomlFile>),
    Redis(&'t Path, &'t [u8]),
}

impl<'t> Text<'t> {
    /// Detects the format by extension and content. `is_meant_for_redis` decides for a file with only comments.
    fn recognize(path: &'t Path, text: &'t [u8], is_meant_for_redis: bool) -> Result<Self, LoadError> {
        let is_named_toml = path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("toml"));
        let first = syntax::lines(text).map(<[u8]>::trim_ascii).find(|it| !it.is_empty() && !it.starts_with(b"#"));
        let toml = || TomlFile::parse(path, text).map(|file| Self::Toml(Box::new(file)));
        match first {
            _ if is_named_toml => toml(),
            Some(line) if is_toml(line) => toml(),
            // Ambiguous: `port =1` is TOML, but `requirepass =a` is not. So try TOML first.
            Some(line) if line.contains(&b'=') => Ok(toml().unwrap_or(Self::Redis(path, text))),
            None if !is_meant_for_redis => Ok(toml().unwrap_or(Self::Redis(path, text))),
            _ => Ok(Self::Redis(path, text)),
        }
    }
}

/// Returns whether a line can only be a TOML section or assignment.
fn is_toml(line: &[u8]) -> bool {
    let mut words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    words.next().is_some_and(|first| first.starts_with(b"[") || first.contains(&b'='))
        || words.next().is_some_and(|second| second == b"=")
}

/// Merges the repeated flags of each list-valued setting into one. `--save` flags accumulate anyway, so they are merged
/// only if the earlier flag ends with the seconds of a save point and lacks its number of changes.
fn join_lists(flags: &[Flag]) -> Vec<Flag> {
    let ends_in_half_a_point = |flag: &Flag| {
        let words = flag.values.iter().flat_map(|value| value.split(u8::is_ascii_whitespace));
        words.filter(|word| !word.is_empty()).count() % 2 == 1
    };
    let mut joined: Vec<Flag> = Vec::new();
    for flag in flags {
        let mut values = Vec::new();
        if let Some(list) = Setting::named(&flag.name).filter(|it| it.spec().takes_several())
            && let Some(at) = joined.iter().rposition(|earlier| Setting::named(&earlier.name) == Some(list))
            && (list != Setting::Save || ends_in_half_a_point(&joined[at]))
        {
            values = joined.remove(at).values;
        }
        values.extend_from_slice(&flag.values);
        joined.push(Flag { name: flag.name.clone(), values });
    }
    joined
}

fn read(path: &Path) -> Result<Vec<u8>, LoadError> {
    text::read_file(path, TEXT_MAX_BYTES).map_err(unreadable(path))
}

fn unreadable(path: &Path) -> impl Fn(io::Error) -> LoadError {
    move |source| LoadError::Unreadable { path: path.to_owned(), source }
}

impl Settings {
    /// Reads all sources, and validates the result.
    pub fn read(sources: &Sources) -> Result<Self, LoadError> {
        let mut loader = Loader::default();
        if let Some(path) = &sources.defaults {
            let file = TomlFile::parse(path, &read(path)?)?;
            file.load_settings(&mut loader)?;
            file.refuse_keyspaces()?;
            loader.settings.defaults = loader.places.keys().map(|&it| (it, loader.settings.value(it))).collect();
        }
        let usual_dir = sources.defaults.is_some().then(|| loader.settings.dir());

        let input_name = Path::new(STANDARD_INPUT);
        let file = sources.file.as_deref().map(read).transpose()?;
        let input = sources.reads_standard_input.then(|| text::read(io::stdin(), TEXT_MAX_BYTES));
        let input = input.transpose().map_err(unreadable(input_name))?;
        let mut texts = Vec::new();
        if let Some((path, text)) = sources.file.as_deref().zip(file.as_deref()) {
            texts.push(Text::recognize(path, text, sources.is_positional)?);
            loader.settings.config_file = Some(std::path::absolute(path).map_err(unreadable(path))?);
        }
        if let Some(text) = &input {
            texts.push(Text::recognize(input_name, text, true)?);
        }
        if let Some(Text::Redis(path, _)) = texts.first() {
            loader.use_redis_defaults(path)?;
        }
        for text in &texts {
            match text {
                Text::Toml(file) => file.load_settings(&mut loader)?,
                Text::Redis(path, text) => loader.read_lines(path, text)?,
            }
        }
        if let Some((path, usual)) = sources.file.as_deref().zip(usual_dir)
            && !sources.flags.iter().any(|flag| Setting::named(&flag.name) == Some(Setting::Dir))
        {
            check_dir_hides_no_data(path, &usual, &loader.settings.dir())?;
        }
        let flags = if loader.settings.is_redis_format { sources.flags.clone() } else { join_lists(&sources.flags) };
        for flag in &flags {
            loader.directive(&flag.name, &flag.values, Place::CommandLine)?;
        }
        loader.fit_memory(sources.memory_limit_bytes);
        loader.read_password(sources.password.as_deref())?;
        loader.finish();
        loader.check()?;

        let mut settings = loader.settings;
        // Keyspaces come last, because validating them needs the final number of databases.
        for text in texts {
            if let Text::Toml(file) = text {
                file.load_keyspaces(&mut settings)?;
            }
        }
        settings.standard_input = input;
        Ok(settings)
    }

    /// Reads the file, if any, and then applies the flags, given as name and value.
    pub fn load(config_file: Option<&Path>, flags: &[(String, String)]) -> Result<Self, LoadError> {
        Self::load_over(None, config_file, flags)
    }

    /// Like `load`, on top of a file of [defaults](Sources::defaults).
    pub fn load_over(
        defaults: Option<&Path>,
        config_file: Option<&Path>,
        flags: &[(String, String)],
    ) -> Result<Self, LoadError> {
        let flag = |(name, text): &(String, String)| Flag { name: name.clone(), values: vec![text.clone().into()] };
        Self::read(&Sources {
            defaults: defaults.map(Path::to_owned),
            file: config_file.map(Path::to_owned),
            flags: flags.iter().map(flag).collect(),
            ..Sources::default()
        })
    }

    /// Returns the defaults with some settings changed. For tests.
    pub fn with(pairs: &[(&str, &str)]) -> Result<Self, LoadError> {
        let flags: Vec<_> = pairs.iter().map(|&(name, text)| (name.to_owned(), text.to_owned())).collect();
        Self::load(None, &flags)
    }
}

impl Loader {
    fn use_redis_defaults(&mut self, file: &Path) -> Result<(), LoadError> {
        self.settings.is_redis_format = true;
        for (setting, text) in redis::DEFAULTS {
            self.set_default(setting, setting.spec().parse("", text).expect("a test reads Redis's defaults"));
        }
        // `Settings::default` has already resolved `dir` against the working directory, which thus exists and is UTF-8.
        let directory = std::env::current_dir().map_err(unreadable(file))?;
        self.set_default(Setting::Dir, Value::Text(directory.to_string_lossy().into_owned()));
        Ok(())
    }
}

/// Rejects a configuration file that names a nonexistent `dir` while the directory from `--defaults` has data. That
/// data would otherwise appear to be lost.
fn check_dir_hides_no_data(file: &Path, usual: &Path, dir: &Path) -> Result<(), LoadError> {
    if dir.exists() || (!DataDir::has_data(usual) && data_directories(usual).iter().all(|it| !DataDir::has_data(it))) {
        return Ok(());
    }
    Err(LoadError::OtherData { path: file.to_owned(), dir: dir.to_owned(), usual: usual.to_owned() })
}

//! Configuration files in TOML.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use toml_edit::{Document, Item, Value as TomlValue};

use super::error::{LoadError, Place, SECRET, excerpt};
use super::keyspaces;
use super::loader::Loader;
use super::spec::{Kind, SettingSpec};
use super::store::Settings;
use super::table::Setting;

const KEYSPACE: &str = "keyspace";

pub(super) struct TomlFile {
    path: Arc<Path>,
    document: Document<String>,
    /// The offset of each line feed.
    line_ends: Vec<usize>,
}

impl TomlFile {
    pub(super) fn parse(path: &Path, text: &[u8]) -> Result<Self, LoadError> {
        let path: Arc<Path> = path.into();
        let line_ends: Vec<usize> = memchr::memchr_iter(b'\n', text).collect();
        let invalid = |offset, message| LoadError::Syntax { place: place_of(&path, &line_ends, offset), message };
        let source = str::from_utf8(text)
            .map_err(|error| invalid(error.valid_up_to(), "a TOML file must be valid UTF-8".to_owned()))?;
        let document = Document::parse(source.to_owned()).map_err(|error| {
            invalid(error.span().map_or(0, |span| span.start), error.message().trim().replace('\n', ", "))
        })?;
        Ok(Self { path, document, line_ends })
    }

    fn place(&self, span: Option<Range<usize>>) -> Place {
        place_of(&self.path, &self.line_ends, span.map_or(0, |span| span.start))
    }

    pub(super) fn load_settings(&self, loader: &mut Loader) -> Result<(), LoadError> {
        for (name, item) in self.document.iter().filter(|(name, _)| *name != KEYSPACE) {
            let place = self.place(self.document.key(name).and_then(toml_edit::Key::span).or_else(|| item.span()));
            let Some(spec) = Setting::named(name).map(Setting::spec) else {
                if item.is_value() {
                    return Err(LoadError::unknown(place, name));
                }
                let message = format!(
                    "unknown section '{name}'; settings are top-level keys, \
                     and the only sections are [[keyspace]]"
                );
                return Err(LoadError::Syntax { place, message });
            };
            match text_of(item, spec, self.document.raw()) {
                Ok(text) => loader.configure(name, &text, place)?,
                Err(reason) => {
                    let written = item.span().and_then(|span| self.document.raw().get(span)).unwrap_or_default();
                    let value = if spec.sensitive { SECRET.to_owned() } else { excerpt(written) };
                    return Err(LoadError::Value { place, name: name.to_owned(), value, reason: reason.to_owned() });
                }
            }
        }
        Ok(())
    }

    /// Fails if the file defines keyspaces. Used for the `--defaults` file.
    pub(super) fn refuse_keyspaces(&self) -> Result<(), LoadError> {
        let Some(item) = self.document.get(KEYSPACE) else { return Ok(()) };
        let message = "keyspaces are not allowed in the --defaults file; move them to the --config file".to_owned();
        Err(LoadError::Keyspace { place: self.place(item.span()), message })
    }

    pub(super) fn load_keyspaces(&self, settings: &mut Settings) -> Result<(), LoadError> {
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

/// Converts a TOML value to a setting's text. `source` is the text of the file, to which the item's spans refer.
pub(super) fn text_of(item: &Item, spec: &SettingSpec, source: &str) -> Result<String, &'static str> {
    match item.as_value().ok_or("expected a value, not a table")? {
        TomlValue::Array(words) if spec.takes_several() => {
            Ok(words.iter().map(|word| scalar(word, spec, source)).collect::<Result<Vec<_>, _>>()?.join(" "))
        }
        TomlValue::Array(_) => Err("expected one value, not an array"),
        value => scalar(value, spec, source),
    }
}

fn scalar(value: &TomlValue, spec: &SettingSpec, source: &str) -> Result<String, &'static str> {
    /// From this magnitude on, a float cannot represent every integer.
    const EXACT_MAX: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;
    let written = match value.span().and_then(|span| source.get(span)) {
        Some(written) => written.to_owned(),
        None => value.clone().decorated("", "").to_string(),
    };
    let text = match value {
        TomlValue::String(text) => return Ok(text.value().clone()),
        TomlValue::Integer(mode) if spec.setting == Setting::Unixsocketperm && written.starts_with("0o") => {
            return Ok(format!("{:o}", mode.value()));
        }
        TomlValue::Integer(number) => number.value().to_string(),
        TomlValue::Float(number) if number.value().abs() >= EXACT_MAX && !spec.is_text() => {
            return Err("a float of this size is not exact; write an integer");
        }
        TomlValue::Float(number) => number.value().to_string(),
        TomlValue::Boolean(yes) => if *yes.value() { "yes" } else { "no" }.to_owned(),
        TomlValue::Datetime(_) => return Err("dates are not allowed"),
        TomlValue::Array(_) => return Err("nested arrays are not allowed"),
        TomlValue::InlineTable(_) => return Err("expected a value, not a table"),
    };
    // Keep the value as written: the password `1.10` must not become `1.1`, nor the file name `true` become `yes`.
    let is_verbatim = spec.sensitive || matches!(spec.kind, Kind::String | Kind::Special { several: false, .. });
    Ok(if is_verbatim { written } else { text })
}

fn place_of(path: &Arc<Path>, line_ends: &[usize], offset: usize) -> Place {
    Place::File { path: Arc::clone(path), line: 1 + line_ends.partition_point(|&end| end < offset) }
}

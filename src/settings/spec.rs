//! The definition of a row of the settings table, and the parsing and formatting of values.

use super::table::Setting;
use super::{bytes, removed};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// Only at startup, by the configuration file or the command line.
    StartOnly,
    /// Also at run time, by `CONFIG SET`.
    Runtime,
}

/// The headings under which the settings are listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Group {
    Network,
    Tls,
    Cluster,
    Storage,
    Durability,
    Backup,
    Memory,
    Clients,
    Security,
    Observability,
    Encodings,
    Replication,
    /// Everything else, including most of the Redis settings that have no effect.
    Other,
}

impl Group {
    pub(crate) fn heading(self) -> &'static str {
        match self {
            Self::Network => "Network",
            Self::Tls => "TLS",
            Self::Cluster => "Cluster",
            Self::Storage => "Storage",
            Self::Durability => "Durability",
            Self::Backup => "Backups",
            Self::Memory => "Memory",
            Self::Clients => "Clients",
            Self::Security => "Security",
            Self::Observability => "Logging and monitoring",
            Self::Encodings => "Compact encodings",
            Self::Replication => "Live import and export",
            Self::Other => "Other",
        }
    }
}

/// Validates a structured setting, and returns its canonical text.
///
/// `current` is the current canonical text, for settings that are changed in parts. `asked` is the requested value. The
/// error is the reason, in Redis's wording where Redis has one.
pub(crate) type Canonical = fn(current: &str, asked: &str) -> Result<String, String>;

#[derive(Clone, Copy, Debug)]
pub enum Kind {
    Bool,
    /// An integer within inclusive bounds.
    Int {
        min: i64,
        max: i64,
    },
    /// A number of bytes within inclusive bounds, with an optional unit (`64mb`).
    Bytes {
        min: i64,
        max: i64,
    },
    /// A number of bytes, or a percentage of `maxmemory` from `0%` to `100%`, which is stored as a negative number.
    BytesOrPercent,
    /// One of the listed words, stored as its index.
    Enum(&'static [&'static str]),
    String,
    /// Structured text with its own parser.
    Special {
        /// The value is a list of words, which may be separate command-line arguments or a TOML array.
        several: bool,
        canonical: Canonical,
        /// A description of the allowed values, to follow "expected".
        allowed: &'static str,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Value {
    /// Booleans, numbers, and enumeration indexes.
    Number(i64),
    /// Strings and structured settings.
    Text(String),
}

#[derive(Clone, Copy, Debug)]
pub struct SettingSpec {
    pub setting: Setting,
    /// The same as in Redis, if Redis has the setting.
    pub name: &'static str,
    /// Other names of the setting, such as older ones or Valkey's.
    pub(crate) aliases: &'static [&'static str],
    pub(crate) group: Group,
    pub kind: Kind,
    pub default: &'static str,
    /// The help text. `-h` shows only its first sentence.
    pub doc: &'static str,
    pub when: When,
    /// The setting has no effect. It is stored and reported so that tools and scripts written for Redis work.
    pub(crate) compat: bool,
    /// The setting is not listed, and `CONFIG GET` finds it only by its exact name.
    pub(crate) hidden: bool,
    /// The value is a secret, and is kept out of logs and errors.
    pub(crate) sensitive: bool,
    /// `CONFIG SET` changes it only if `enable-protected-configs` allows that.
    pub protected: bool,
    /// In a cluster, `CONFIG SET` on one node changes it on all nodes, including those that are down.
    pub(crate) cluster_wide: bool,
}

/// The flags of a row that control how the setting may be changed and shown.
#[derive(Clone, Copy)]
pub(super) struct Traits {
    pub(super) when: When,
    pub(super) compat: bool,
    pub(super) hidden: bool,
    pub(super) sensitive: bool,
    pub(super) protected: bool,
    pub(super) cluster_wide: bool,
}

impl Traits {
    pub(super) const fn new(when: When) -> Self {
        Self { when, compat: false, hidden: false, sensitive: false, protected: false, cluster_wide: false }
    }

    pub(super) const fn compat(self) -> Self {
        Self { compat: true, ..self }
    }

    pub(super) const fn hidden(self) -> Self {
        Self { hidden: true, ..self }
    }

    pub(super) const fn sensitive(self) -> Self {
        Self { sensitive: true, ..self }
    }

    pub(super) const fn protected(self) -> Self {
        Self { protected: true, ..self }
    }

    pub(super) const fn cluster_wide(self) -> Self {
        Self { cluster_wide: true, ..self }
    }
}

impl SettingSpec {
    /// Parses a value. The error is the reason in Redis's wording, without the setting's name.
    pub(super) fn parse(&self, current: &str, asked: &str) -> Result<Value, String> {
        if let Some(remedy) = removed::remedy(self.setting, asked) {
            return Err(remedy.to_owned());
        }
        match self.kind {
            Kind::Bool => match asked {
                _ if asked.eq_ignore_ascii_case("yes") => Ok(Value::Number(1)),
                _ if asked.eq_ignore_ascii_case("no") => Ok(Value::Number(0)),
                _ => Err("argument must be 'yes' or 'no'".to_owned()),
            },
            Kind::Int { min, max } => {
                let number = parse_integer(asked).ok_or("argument couldn't be parsed into an integer")?;
                check_bounds(number, min, max)
            }
            Kind::Bytes { min, max } => {
                let number = bytes::parse(asked).ok_or("argument must be a memory value")?;
                check_bounds(number, min, max)
            }
            Kind::BytesOrPercent => {
                if let Some(number) = bytes::parse(asked) {
                    return Ok(Value::Number(number));
                }
                let percent = asked.strip_suffix('%').and_then(parse_integer).filter(|&percent| percent >= 0);
                match percent.ok_or("argument must be a memory or percent value")? {
                    percent @ 0..=100 => Ok(Value::Number(-percent)),
                    _ => Err("percentage argument must be less or equal to 100".to_owned()),
                }
            }
            Kind::Enum(names) => names
                .iter()
                .position(|name| name.eq_ignore_ascii_case(asked))
                .map(|position| Value::Number(position as i64))
                .ok_or_else(|| format!("argument(s) must be one of the following: {}", names.join(", "))),
            Kind::String => Ok(Value::Text(asked.to_owned())),
            Kind::Special { canonical, .. } => canonical(current, asked).map(Value::Text),
        }
    }

    /// Formats a stored number as `CONFIG GET` reports it.
    pub(super) fn format_number(&self, number: i64) -> String {
        match self.kind {
            Kind::Bool => if number != 0 { "yes" } else { "no" }.to_owned(),
            Kind::Enum(names) => usize::try_from(number)
                .ok()
                .and_then(|position| names.get(position))
                .expect("only positions of this list are ever stored")
                .to_string(),
            Kind::BytesOrPercent if number < 0 => format!("{}%", -number),
            Kind::Int { .. } | Kind::Bytes { .. } | Kind::BytesOrPercent => number.to_string(),
            Kind::String | Kind::Special { .. } => unreachable!("text is not kept as a number"),
        }
    }

    /// Returns whether this is a start-only secret, such as the cluster secret or an S3 key. Such a secret may grant
    /// more access than any command, so CONFIG GET redacts it. CONFIG REWRITE does not add it to the file, except for
    /// `users`.
    pub(super) fn is_node_secret(&self) -> bool {
        self.sensitive && !self.compat && self.when == When::StartOnly
    }

    pub(super) fn takes_several(&self) -> bool {
        matches!(self.kind, Kind::Special { several: true, .. })
    }

    pub(super) fn is_text(&self) -> bool {
        matches!(self.kind, Kind::String | Kind::Special { .. })
    }

    /// Describes the allowed values, to follow the word "expected".
    pub fn allowed(&self) -> String {
        match self.kind {
            Kind::Bool => "yes or no".to_owned(),
            Kind::Int { min, max } => format!("an integer {}", bounds(min, max, |n| n.to_string())),
            Kind::Bytes { min, max } => {
                format!("a size {}, in bytes or with a unit such as kb, mb or gb", bounds(min, max, bytes::format))
            }
            Kind::BytesOrPercent => "a size, or a percentage of maxmemory from 0% to 100%".to_owned(),
            Kind::Enum(names) => format!("one of {}", names.join(", ")),
            Kind::String => "a string".to_owned(),
            Kind::Special { allowed, .. } => allowed.to_owned(),
        }
    }

    /// Returns the placeholder for the value in help texts.
    pub(crate) fn value_name(&self) -> &'static str {
        match self.kind {
            Kind::Bool => "YES|NO",
            Kind::Int { .. } => "NUMBER",
            Kind::Bytes { .. } => "BYTES",
            Kind::BytesOrPercent => "BYTES|PERCENT",
            Kind::Enum(_) => "WORD",
            Kind::Special { several: true, .. } => "WORDS",
            Kind::String | Kind::Special { several: false, .. } => "TEXT",
        }
    }
}

pub(super) fn bounds(min: i64, max: i64, show: impl Fn(i64) -> String) -> String {
    match max {
        i64::MAX => format!("of at least {}", show(min)),
        _ => format!("from {} to {}", show(min), show(max)),
    }
}

fn check_bounds(number: i64, min: i64, max: i64) -> Result<Value, String> {
    if (min..=max).contains(&number) {
        Ok(Value::Number(number))
    } else {
        Err(format!("argument must be between {min} and {max} inclusive"))
    }
}

/// Parses an integer strictly, as Redis does: no `+`, no spaces, no leading zeros.
pub(super) fn parse_integer(text: &str) -> Option<i64> {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let plain = match digits.as_bytes() {
        [b'0'] => digits.len() == text.len(),
        [b'1'..=b'9', rest @ ..] => rest.iter().all(u8::is_ascii_digit),
        _ => false,
    };
    if plain { text.parse().ok() } else { None }
}

//! The errors of loading, changing and rewriting settings.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::suggest;
use super::table::SETTINGS;
use crate::types::text::one_line;

pub(super) const SECRET: &str = "(secret)";

/// The directives of a Redis configuration file that are not settings.
const DIRECTIVES: [&str; 4] = ["include", "loadmodule", "rename-command", "user"];

/// Truncates and escapes user input for quoting in an error message.
pub(super) fn excerpt(text: &str) -> String {
    const SHOWN_MAX_BYTES: usize = 256;
    let shown = &text[..text.floor_char_boundary(SHOWN_MAX_BYTES)];
    format!("{}{}", one_line(shown), if shown.len() < text.len() { "…" } else { "" })
}

/// A failed `CONFIG SET`, which has changed nothing. `Display` gives the whole error reply, worded as in Redis.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingError {
    #[error("ERR Unknown option or number of arguments for CONFIG SET - '{0}'")]
    Unknown(String),
    /// The setting cannot be changed, or the value is invalid.
    #[error("ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}")]
    Failed { name: String, reason: String },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    File {
        /// The path as it was given; absolute for an included file.
        path: Arc<Path>,
        /// One-based.
        line: usize,
    },
    CommandLine,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File { path, line } => write!(f, "{}:{line}", one_line(path.display())),
            Self::CommandLine => f.write_str("command line"),
        }
    }
}

/// An invalid configuration, with which the server cannot start.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("cannot read the configuration file {}", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    /// A line is malformed, an `include` fails, or a line requests a feature that kvorum lacks.
    #[error("{place}: {message}")]
    Syntax { place: Place, message: String },
    #[error("{place}: unknown setting '{name}'{hint}")]
    Unknown {
        place: Place,
        name: String,
        /// A suggestion including its leading punctuation, or empty.
        hint: String,
    },
    #[error("{place}: {name} cannot be '{value}': {reason}")]
    Value {
        place: Place,
        name: String,
        value: String,
        /// The allowed values, or what is wrong with this one.
        reason: String,
    },
    /// The file's `dir` does not exist, while the default directory contains data.
    #[error(
        "{}: dir is '{}', which does not exist, but {} contains data; remove dir from the file to use that data, or pass \
         --dir to start with an empty directory",
        path.display(), dir.display(), usual.display()
    )]
    OtherData {
        path: PathBuf,
        /// The directory that the file names.
        dir: PathBuf,
        /// The directory that contains data.
        usual: PathBuf,
    },
    /// Settings contradict each other.
    #[error("{place}: {message}")]
    Conflict {
        /// The location of one of the settings.
        place: Place,
        message: &'static str,
    },
    #[error("{place}: {message}")]
    Keyspace { place: Place, message: String },
}

impl LoadError {
    /// Builds the error for an unknown name, with a suggestion.
    pub(super) fn unknown(place: Place, name: &str) -> Self {
        // On a line that mixes the two formats, the text after `=` may be a password, so do not quote it.
        let (name, has_value) = name.split_once('=').map_or((name, false), |(name, _)| (name, true));
        let name = excerpt(name);
        let hint = match name.as_str() {
            _ if has_value => "; in Redis's format, a space separates the name from the value".to_owned(),
            "user" => "; use the setting 'users', with lines of the form 'user NAME RULE …'".to_owned(),
            name if DIRECTIVES.contains(&name) => "; it needs a flag or a file in Redis's format".to_owned(),
            name => {
                let known = SETTINGS.iter().filter(|spec| !spec.hidden).flat_map(|spec| spec.names());
                suggest::hint(name, known.chain(DIRECTIVES))
            }
        };
        Self::Unknown { place, name, hint }
    }

    /// Returns whether the error is in a single flag of the command line. Conflicts between settings do not count.
    pub fn is_usage(&self) -> bool {
        match self {
            Self::Unreadable { .. } | Self::OtherData { .. } | Self::Conflict { .. } => false,
            Self::Syntax { place, .. }
            | Self::Unknown { place, .. }
            | Self::Value { place, .. }
            | Self::Keyspace { place, .. } => *place == Place::CommandLine,
        }
    }
}

/// A failed `CONFIG REWRITE`. The file is unchanged, unless only the final sync of its directory failed.
#[derive(Debug, thiserror::Error)]
pub enum RewriteError {
    #[error("ERR The server is running without a config file")]
    NoFile,
    #[error("ERR Rewriting config file: {0}")]
    Io(#[from] io::Error),
    /// The file was edited after startup, and is no longer valid TOML.
    #[error("ERR Rewriting config file: the file is no longer valid TOML: {0}")]
    Syntax(String),
    /// Like `Syntax`, for a file in Redis's format.
    #[error("ERR Rewriting config file: the file is no longer valid: {0}")]
    Invalid(String),
    #[error(
        "ERR Rewriting config file: the user at {0} has changed, but included files are not rewritten; move the line to \
         the main file, or use an aclfile"
    )]
    IncludedUser(Place),
}

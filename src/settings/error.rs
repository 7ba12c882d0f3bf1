//! Why settings are refused.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::suggest;
use super::table::SETTINGS;
use crate::types::text::one_line;

/// Stands for a value that is not to be read.
pub(super) const SECRET: &str = "(secret)";

/// The lines of a Redis configuration file that are not settings.
const DIRECTIVES: [&str; 4] = ["include", "loadmodule", "rename-command", "user"];

/// The part of a client's text that an error quotes, on one line.
pub(super) fn excerpt(text: &str) -> String {
    const SHOWN_MAX_BYTES: usize = 256;
    let shown = &text[..text.floor_char_boundary(SHOWN_MAX_BYTES)];
    format!("{}{}", one_line(shown), if shown.len() < text.len() { "…" } else { "" })
}

/// Why `CONFIG SET` changed nothing; displayed, it is the whole reply, as Redis words it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingError {
    /// There is no such setting.
    #[error("ERR Unknown option or number of arguments for CONFIG SET - '{0}'")]
    Unknown(String),
    /// The setting cannot be changed, or not to this.
    #[error("ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}")]
    Failed {
        /// The setting, as it was named.
        name: String,
        /// What is wrong.
        reason: String,
    },
}

/// Where a configured value was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// A line of a file.
    File {
        /// The file, as it was named.
        path: Arc<Path>,
        /// The line, from 1.
        line: usize,
    },
    /// A flag.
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

/// Why the server cannot start with what it was told.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The configuration file cannot be read.
    #[error("cannot read the configuration file {}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// A line is malformed, or asks for something that kvorum does not have.
    #[error("{place}: {message}")]
    Syntax {
        /// The line.
        place: Place,
        /// What the parser says.
        message: String,
    },
    /// There is no such setting.
    #[error("{place}: unknown setting '{name}'{hint}")]
    Unknown {
        /// Where it was written.
        place: Place,
        /// The name.
        name: String,
        /// A suggestion with its punctuation, or nothing.
        hint: String,
    },
    /// The value is not allowed.
    #[error("{place}: {name} cannot be '{value}': {reason}")]
    Value {
        /// Where it was written.
        place: Place,
        /// The setting.
        name: String,
        /// What was written.
        value: String,
        /// What is allowed, or what is wrong.
        reason: String,
    },
    /// The file names a new directory, and there are data in the usual one.
    #[error(
        "{}: dir is '{}', which does not exist, but {} contains data; remove dir from the file to use that data, or pass \
         --dir to start with an empty directory",
        path.display(), dir.display(), usual.display()
    )]
    OtherData {
        /// The file.
        path: PathBuf,
        /// The directory that it names.
        dir: PathBuf,
        /// The one with data.
        usual: PathBuf,
    },
    /// Settings contradict each other.
    #[error("{place}: {message}")]
    Conflict {
        /// Where one of them was written.
        place: Place,
        /// What is wrong, and the alternative.
        message: &'static str,
    },
    /// A keyspace is not described well.
    #[error("{place}: {message}")]
    Keyspace {
        /// Where it was written.
        place: Place,
        /// What is wrong.
        message: String,
    },
}

impl LoadError {
    /// The error for a name that is no setting, with a suggestion.
    pub(super) fn unknown(place: Place, name: &str) -> Self {
        // What follows may be a password, on a line that mixes the two formats.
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

    /// Whether the command line is to blame, and not a file.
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

/// Why `CONFIG REWRITE` left the file as it was.
#[derive(Debug, thiserror::Error)]
pub enum RewriteError {
    /// The server was started without a configuration file.
    #[error("ERR The server is running without a config file")]
    NoFile,
    /// The file cannot be read or written.
    #[error("ERR Rewriting config file: {0}")]
    Io(#[from] io::Error),
    /// The file is no longer TOML: it was edited since the start.
    #[error("ERR Rewriting config file: the file is no longer valid TOML: {0}")]
    Syntax(String),
    /// The same for a file in Redis's format.
    #[error("ERR Rewriting config file: the file is no longer valid: {0}")]
    Invalid(String),
    /// A user has changed whom another file declares.
    #[error(
        "ERR Rewriting config file: the user at {0} has changed, but included files are not rewritten; move the line to \
         the main file, or use an aclfile"
    )]
    IncludedUser(Place),
}

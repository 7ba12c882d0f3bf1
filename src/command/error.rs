//! Command errors and the messages that clients see.

use super::spec::CommandSpec;
use crate::storage::StorageError;

/// A command error. `Display` yields the text of the RESP error, starting with its code.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    /// A fixed message, including its code (`ERR`, `WRONGTYPE`, …).
    #[error("{0}")]
    Static(&'static str),
    /// Like `Static`, for a limit that Redis does not have. A script that fails on it is undone.
    #[error("{0}")]
    OwnLimit(&'static str),
    /// A message built at run time, including its code.
    #[error("{0}")]
    Text(String),
    /// Boxed, which halves the size of every command's result and outcome.
    #[error("{0}")]
    Storage(Box<StorageError>),
    /// The request contains a script, and must be undone and handed back to the client's node, for example because the
    /// script accessed a key outside its declared slots.
    #[error("TRYAGAIN the script needs keys that it has not declared; the command was not executed")]
    Left,
}

impl From<StorageError> for CommandError {
    #[cold]
    fn from(error: StorageError) -> Self {
        Self::Storage(Box::new(error))
    }
}

pub(crate) const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";

/// The result of a handler. On success, the reply is in the reply buffer.
pub type CommandResult = Result<(), CommandError>;

/// The outcome of an executed command. Its reply is in the reply buffer.
#[derive(Debug, Default)]
pub enum CommandOutcome {
    #[default]
    Done,
    /// Nothing to pop or read, or a watched key had changed. The reply is nil, and a blocking client stays blocked.
    Nothing,
    /// The command failed, and the reply is this error.
    Failed(CommandError),
}

impl CommandOutcome {
    #[inline]
    pub(crate) fn error(&self) -> Option<&CommandError> {
        if let Self::Failed(error) = self { Some(error) } else { None }
    }

    #[inline]
    pub(crate) fn has_left(&self) -> bool {
        matches!(self, Self::Failed(CommandError::Left))
    }
}

pub(crate) const SYNTAX: CommandError = CommandError::Static("ERR syntax error");
/// The error for a command that may need more memory, while usage is above `maxmemory` or its keyspace is full.
pub(crate) const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";
pub(crate) const NOT_INTEGER: CommandError = CommandError::Static("ERR value is not an integer or out of range");
pub(crate) const NOT_FLOAT: CommandError = CommandError::Static("ERR value is not a valid float");
pub(crate) const NEGATIVE_COUNT: CommandError = CommandError::Static("ERR value is out of range, must be positive");
pub(crate) const STRING_TOO_LONG: CommandError =
    CommandError::Static("ERR string exceeds maximum allowed size (proto-max-bulk-len)");
pub(crate) const NO_SUCH_KEY: CommandError = CommandError::Static("ERR no such key");

impl CommandError {
    /// Returns whether every replica gets the same error. If not, the shard must stop.
    pub(crate) fn is_deterministic(&self) -> bool {
        match self {
            Self::Static(_) | Self::OwnLimit(_) | Self::Text(_) | Self::Left => true,
            Self::Storage(error) => error.is_deterministic(),
        }
    }
}

/// Returns the error for a wrong number of arguments. `name` is in lower case, such as `get` or `config|set`.
pub fn arity_error(name: &str) -> CommandError {
    CommandError::Text(format!("ERR wrong number of arguments for '{name}' command"))
}

/// Returns the error for a number out of range. The ungrammatical message is copied from Redis.
pub(crate) fn not_between(min: i64, max: i64) -> CommandError {
    CommandError::Text(format!("ERR value is out of range, value must between {min} and {max}"))
}

/// As in Redis, an error message quotes at most this many bytes of a name, and about as many of the arguments.
const QUOTED_MAX_BYTES: usize = 128;

/// Returns the error for an unknown command. As in Redis, it quotes the first arguments.
pub fn unknown_command(args: &[&[u8]]) -> CommandError {
    let mut beginning = Vec::new();
    for arg in args.iter().skip(1) {
        if beginning.len() >= QUOTED_MAX_BYTES {
            break;
        }
        let room = QUOTED_MAX_BYTES - beginning.len();
        beginning.push(b'\'');
        beginning.extend_from_slice(quoted(arg, room));
        beginning.extend_from_slice(b"' ");
    }
    let name = args.first().map_or(&[][..], |name| quoted(name, QUOTED_MAX_BYTES));
    let introduction = if args.len() > 1 { ", with args beginning with: " } else { "" };
    CommandError::Text(one_line(format!(
        "ERR unknown command '{}'{introduction}{}",
        String::from_utf8_lossy(name),
        String::from_utf8_lossy(&beginning)
    )))
}

pub fn unknown_subcommand(spec: &CommandSpec, name: &[u8]) -> CommandError {
    CommandError::Text(one_line(format!(
        "ERR unknown subcommand '{}'. Try {} HELP.",
        String::from_utf8_lossy(quoted(name, QUOTED_MAX_BYTES)),
        spec.name
    )))
}

/// Truncates an argument to `limit` bytes and, as in Redis, at its first NUL byte.
fn quoted(word: &[u8], limit: usize) -> &[u8] {
    let word = &word[..word.len().min(limit)];
    word.split(|&byte| byte == 0).next().unwrap_or_default()
}

/// Replaces line breaks with spaces, because a RESP error must be a single line.
fn one_line(text: String) -> String {
    text.replace(['\r', '\n'], " ")
}

/// Returns the error for a subcommand that is unknown or has the wrong number of arguments.
pub(crate) fn wrong_subcommand(args: &[&[u8]]) -> CommandError {
    let name = args[1];
    let shown = String::from_utf8_lossy(&name[..name.len().min(QUOTED_MAX_BYTES)]);
    let command = String::from_utf8_lossy(args[0]).to_ascii_uppercase();
    CommandError::Text(format!(
        "ERR unknown subcommand or wrong number of arguments for '{shown}'. Try {command} HELP."
    ))
}

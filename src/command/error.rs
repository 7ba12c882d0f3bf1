//! Errors of commands, with the texts that clients see.

use super::spec::CommandSpec;
use crate::storage::StorageError;

/// Why a command did not do what was asked. `Display` is the text of the RESP error, code first.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    /// An error with a fixed text, its code (`ERR`, `WRONGTYPE`, …) included.
    #[error("{0}")]
    Static(&'static str),
    /// An error with a made-up text, its code included.
    #[error("{0}")]
    Text(String),
    /// The store's own.
    #[error("{0}")]
    Storage(#[from] StorageError),
    /// A script has left the slots of its declared keys. Its request is undone and handed back to the client's node.
    #[error("TRYAGAIN the script needs keys that it has not declared; the command was not executed")]
    Left,
}

/// The answer to a command whose keys are in different slots.
pub const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";

/// What handlers return; the reply itself is in the reply buffer.
pub type CommandResult = Result<(), CommandError>;

/// What became of a command that was executed; its reply is in the reply buffer.
#[derive(Debug, Default)]
pub enum CommandOutcome {
    /// It did what it does.
    #[default]
    Done,
    /// It found nothing to pop or to read, or a watched key had changed. The reply is nil. A client that may wait goes on
    /// waiting.
    Nothing,
    /// The reply is this error.
    Failed(CommandError),
}

impl CommandOutcome {
    /// The error, if it is one.
    #[inline]
    pub fn error(&self) -> Option<&CommandError> {
        if let Self::Failed(error) = self { Some(error) } else { None }
    }

    /// Whether a script has left the slots of its declared keys.
    #[inline]
    pub fn has_left(&self) -> bool {
        matches!(self, Self::Failed(CommandError::Left))
    }

    /// Whether the value was of another kind than the command is for.
    pub fn is_wrong_type(&self) -> bool {
        matches!(self, Self::Failed(CommandError::Storage(StorageError::WrongType)))
    }
}

/// `ERR syntax error`
pub const SYNTAX: CommandError = CommandError::Static("ERR syntax error");
/// The answer to commands that may need memory when there is too little.
pub const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";
/// `ERR value is not an integer or out of range`
pub const NOT_INTEGER: CommandError = CommandError::Static("ERR value is not an integer or out of range");
/// `ERR value is not a valid float`
pub const NOT_FLOAT: CommandError = CommandError::Static("ERR value is not a valid float");
/// The error of a count below zero.
pub const NEGATIVE_COUNT: CommandError = CommandError::Static("ERR value is out of range, must be positive");
/// The error of a string beyond `proto-max-bulk-len`.
pub const STRING_TOO_LONG: CommandError =
    CommandError::Static("ERR string exceeds maximum allowed size (proto-max-bulk-len)");
/// `ERR no such key`
pub const NO_SUCH_KEY: CommandError = CommandError::Static("ERR no such key");

impl CommandError {
    /// Whether every replica meets the same error; if not, the shard must stop.
    pub fn is_deterministic(&self) -> bool {
        match self {
            Self::Static(_) | Self::Text(_) | Self::Left => true,
            Self::Storage(error) => error.is_deterministic(),
        }
    }
}

/// The error of a request with too few or too many arguments; `name` is in lower case, that of a
/// subcommand after its container's and `|`.
pub fn arity_error(name: &str) -> CommandError {
    CommandError::Text(format!("ERR wrong number of arguments for '{name}' command"))
}

/// The error of a number outside its bounds. The grammar is Redis's.
pub fn not_between(min: i64, max: i64) -> CommandError {
    CommandError::Text(format!("ERR value is out of range, value must between {min} and {max}"))
}

/// Most bytes of a client's words that an error repeats (Redis's own bound).
const QUOTED_MAX_BYTES: usize = 128;

/// The error of a request whose command does not exist. Repeats some of its arguments, as Redis does.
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

/// The error of a request whose command not all nodes of the cluster know.
#[cold]
pub fn unavailable_command(spec: &CommandSpec) -> CommandError {
    CommandError::Text(format!(
        "ERR {} needs feature level {}, which is not active yet; upgrade all nodes first, and remove any max-feature-level",
        spec.name, spec.level
    ))
}

/// The error of a request to a container command whose subcommand does not exist.
pub fn unknown_subcommand(spec: &CommandSpec, name: &[u8]) -> CommandError {
    CommandError::Text(one_line(format!(
        "ERR unknown subcommand '{}'. Try {} HELP.",
        String::from_utf8_lossy(quoted(name, QUOTED_MAX_BYTES)),
        spec.name
    )))
}

/// The first bytes of a client's word, up to a zero byte as in Redis.
fn quoted(word: &[u8], limit: usize) -> &[u8] {
    let word = &word[..word.len().min(limit)];
    word.split(|&byte| byte == 0).next().unwrap_or_default()
}

/// Errors are lines: a line break in what a client sent becomes a space.
fn one_line(text: String) -> String {
    text.replace(['\r', '\n'], " ")
}

/// The error of a subcommand whose arguments are not as they should be.
pub fn wrong_subcommand(args: &[&[u8]]) -> CommandError {
    let name = args[1];
    let shown = String::from_utf8_lossy(&name[..name.len().min(QUOTED_MAX_BYTES)]);
    let command = String::from_utf8_lossy(args[0]).to_ascii_uppercase();
    CommandError::Text(format!(
        "ERR unknown subcommand or wrong number of arguments for '{shown}'. Try {command} HELP."
    ))
}

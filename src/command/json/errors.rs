//! JSON error replies. Most messages are Redis's, including those that lack an error code.

use crate::command::error::{CommandError, arity_error};
use crate::storage::StorageError;
use crate::types::json::ParseError;
use crate::types::json::limits::LimitError;
use crate::types::json::path::PathError;

pub(super) const WRONG_KEY_TYPE: CommandError = CommandError::Static("Existing key has wrong Redis type");
pub(super) const NO_KEY: CommandError =
    CommandError::Static("ERR could not perform this operation on a key that doesn't exist");
pub(super) const NO_PATH: CommandError = CommandError::Static("ERR Path does not exist");
pub(super) const NO_ARRAY: CommandError = CommandError::Static("ERR Path does not exist or not an array");
pub(super) const NO_OBJECT: CommandError = CommandError::Static("ERR Path does not exist or not an object");
pub(super) const NO_STRING: CommandError = CommandError::Static("ERR Path does not exist or not a string");
pub(super) const NO_BOOL: CommandError = CommandError::Static("ERR Path does not exist or not a bool");
pub(super) const NO_NUMBER: CommandError =
    CommandError::Static("ERR Path does not exist or does not contains a number");
pub(super) const EXPECTED_ARRAY: CommandError =
    CommandError::Static("WRONGTYPE wrong type of path value - expected array");
pub(super) const EXPECTED_OBJECT: CommandError =
    CommandError::Static("WRONGTYPE wrong type of path value - expected object");
pub(super) const EXPECTED_STRING: CommandError =
    CommandError::Static("WRONGTYPE wrong type of path value - expected string");

impl From<LimitError> for CommandError {
    fn from(error: LimitError) -> Self {
        Self::Text(format!("ERR {error}"))
    }
}

impl From<PathError> for CommandError {
    fn from(error: PathError) -> Self {
        Self::Text(if matches!(error, PathError::Syntax { .. }) { error.to_string() } else { format!("ERR {error}") })
    }
}

/// Used when a value to be stored is invalid JSON.
impl From<ParseError> for CommandError {
    fn from(error: ParseError) -> Self {
        Self::Text(error.to_string())
    }
}

/// Returns the error for an invalid operand of an arithmetic command, JSON.STRAPPEND or JSON.ARRINDEX.
pub(super) fn invalid_operand(error: &ParseError) -> CommandError {
    CommandError::Text(format!("ERR {error}"))
}

/// Replaces a WRONGTYPE error with the message that JSON commands use.
pub(super) fn key_error(error: impl Into<CommandError>) -> CommandError {
    match error.into() {
        CommandError::Storage(error) if matches!(*error, StorageError::WrongType) => WRONG_KEY_TYPE,
        other => other,
    }
}

pub(super) fn wrong_arity(args: &[&[u8]]) -> CommandError {
    arity_error(&String::from_utf8_lossy(args[0]).to_ascii_lowercase())
}

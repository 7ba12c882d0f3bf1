//! From a handler's result to the outcome of its command.

use crate::command::error::CommandResult;
use crate::command::{CommandError, CommandOutcome};
use crate::resp::Reply;
use crate::storage::StorageResult;

/// The answer to a command that panicked before it changed anything.
pub(super) const LEFT_OUT: &str =
    "ERR the command was not executed: it fails because of a defect of the server, see its log";

/// Turns what a handler returned into what became of its command. Errors of the command go into the reply.
#[inline]
pub(super) fn conclude(
    result: CommandResult,
    found_nothing: bool,
    reply: &mut Reply<'_>,
    start: usize,
) -> StorageResult<CommandOutcome> {
    match result {
        Ok(()) if found_nothing => Ok(CommandOutcome::Nothing),
        Ok(()) => Ok(CommandOutcome::Done),
        Err(CommandError::Storage(error)) if !error.is_deterministic() => Err(error),
        Err(error) => Ok(fail(error, reply, start)),
    }
}

/// Answers an error instead of what is in the reply from `start` on.
#[cold]
pub(super) fn fail(error: CommandError, reply: &mut Reply<'_>, start: usize) -> CommandOutcome {
    reply.truncate(start);
    reply.error(&error.to_string());
    CommandOutcome::Failed(error)
}

//! From a handler's result to the outcome of its command.

use crate::command::error::CommandResult;
use crate::command::{CommandError, CommandOutcome};
use crate::resp::Reply;
use crate::script::Fault;
use crate::storage::{StorageError, StorageResult};

/// The answer to a command that panicked before it changed anything.
pub(in crate::shard) const LEFT_OUT: &str =
    "ERR the command was not executed: it failed with an internal error; see the server log";

/// The answer to commands that were in the log when the shard stopped.
pub(super) const STOPPED_UNKNOWN: &str = "ERR outcome unknown: the shard stopped after a storage error";

/// The same answer with the true cause.
pub(super) fn stopped_by(error: &StorageError) -> &'static str {
    match Fault::of(error) {
        Some(Fault::CutOff) => {
            "ERR outcome unknown: the shard stopped because a script took far more CPU time than script-max-steps \
             should allow; split the script's work into several calls"
        }
        Some(Fault::NoAddressSpace(_)) => {
            "ERR outcome unknown: the shard stopped because it cannot map memory for a Lua interpreter; \
             raise the server's address space limit (ulimit -v) or free memory"
        }
        None => STOPPED_UNKNOWN,
    }
}

/// Turns what a handler returned into what became of its command. Errors of the command go into the reply.
#[inline]
pub(in crate::shard) fn conclude(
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
pub(in crate::shard) fn fail(error: CommandError, reply: &mut Reply<'_>, start: usize) -> CommandOutcome {
    reply.truncate(start);
    reply.error(&error.to_string());
    CommandOutcome::Failed(error)
}

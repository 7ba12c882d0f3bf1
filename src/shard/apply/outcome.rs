//! Converts a handler's result into the outcome of its command.

use crate::command::error::CommandResult;
use crate::command::{CommandError, CommandOutcome};
use crate::resp::Reply;
use crate::script::Fault;
use crate::storage::{StorageError, StorageResult};

/// Error for a command that had no effect because it panicked, now or in an earlier run.
pub(in crate::shard) const SKIPPED_AFTER_PANIC: &str =
    "ERR the command was not executed: it failed with an internal error; see the server log";

/// Error for commands that were already in the log when the shard stopped.
pub(super) const STOPPED_UNKNOWN: &str = "ERR outcome unknown: the shard stopped after a storage error";

/// Returns the "outcome unknown" error text that names the cause of `error`.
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

/// Converts a handler's result into an outcome. Command errors are written to the reply; only non-deterministic storage
/// errors are returned as `Err`.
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
        Err(CommandError::Storage(error)) if !error.is_deterministic() => Err(*error),
        Err(error) => Ok(fail(error, reply, start)),
    }
}

/// Replaces the reply from offset `start` on with an error.
#[cold]
pub(in crate::shard) fn fail(error: CommandError, reply: &mut Reply<'_>, start: usize) -> CommandOutcome {
    reply.truncate(start);
    reply.error(&error.to_string());
    CommandOutcome::Failed(error)
}

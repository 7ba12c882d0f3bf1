//! The refusals and costs of `redis.call` at earlier feature levels.

use crate::command::error::CommandResult;
use crate::command::streams::asks_to_wait;
use crate::command::{CommandError, CommandSpec, Flags, Group, Growth, Waiting};
use crate::level::Level;

/// The last level at which a search fails with [`NO_SEARCH`].
pub(in crate::script) const NO_SEARCH_LEVEL_MAX: Level = Level(8);
pub(in crate::script) const NO_SEARCH: CommandError = CommandError::Static(
    "ERR to search, a script must name the command in its text or its arguments, and cross-shard-transactions must be on",
);

/// Below level 5, these commands are not allowed at all. Other blocking commands fail in [`check_blocking`].
pub(in crate::script) const BLOCKING_POPS: [&str; 6] =
    ["BLMOVE", "BLPOP", "BRPOP", "BRPOPLPUSH", "BZPOPMAX", "BZPOPMIN"];

/// Rejects a request that may block, for a script below level 5.
pub(in crate::script) fn check_blocking(spec: &CommandSpec, args: &[&[u8]]) -> CommandResult {
    if Waiting::of(spec, args).is_some() && (spec.group != Group::Stream || asks_to_wait(args, Level(4))) {
        let name = spec.name.to_ascii_lowercase();
        return Err(CommandError::Text(format!("ERR {name} command is not allowed with BLOCK option from scripts")));
    }
    Ok(())
}

/// Returns the steps that a script below level 5 pays for what a command may store beyond its arguments.
pub(in crate::script) fn growth_steps(spec: &CommandSpec, args: &[&[u8]]) -> usize {
    match spec.growth {
        Growth::Arguments | Growth::Estimated(_) => 0,
        Growth::Copy => 10_000,
        offset @ Growth::Offset(_) => offset.bytes(args).min(1 << 29) as usize / 1024,
    }
}

/// Returns the declaration that `redis.acl_check_cmd` uses below level 5, if it differs: WAIT and WAITAOF are not in
/// the category @blocking.
pub(in crate::script) fn spec_for_acl(spec: &CommandSpec) -> Option<CommandSpec> {
    matches!(spec.name, "WAIT" | "WAITAOF").then_some(CommandSpec { flags: Flags::CONNECTION, ..*spec })
}

//! Declarations of the commands for Lua scripts and functions.

use super::error::{CommandError, NOT_INTEGER};
use super::spec::{Access, Arg, Arity, CommandSpec, Flags, Group, Handler, Holds, KeySpec, ServerCommand, Subcommand};
use crate::types::number::parse_i64;

/// The error of the placeholder handlers. The shard executes commands with [`Flags::SCRIPT`] itself, and their
/// `Handler` variant only says whether they may write.
const NO_HANDLER: CommandError = CommandError::Static("ERR a script cannot run here");

const CALLS: Flags = Flags::SCRIPT
    .or(Flags::NOSCRIPT)
    .or(Flags::STALE)
    .or(Flags::SKIP_MONITOR)
    .or(Flags::NO_MANDATORY_KEYS)
    .or(Flags::MOVABLEKEYS);

const CALL: CommandSpec = CommandSpec {
    since: "7.0.0",
    group: Group::Scripting,
    arity: Arity::at_least(3),
    flags: CALLS.or(Flags::MAY_REPLICATE),
    keys: &[KeySpec::Counted { count_at: 2, access: Access::ReadWrite }],
    complexity: "O(N)",
    holds: Holds::Script,
    handler: Handler::Write(|_, _, _| Err(NO_HANDLER)),
    ..CommandSpec::BASE
};

const READING_CALL: CommandSpec = CommandSpec {
    flags: CALLS.or(Flags::READONLY),
    keys: &[KeySpec::Counted { count_at: 2, access: Access::Read }],
    handler: Handler::Read(|_, _, _| Err(NO_HANDLER)),
    ..CALL
};

const fn call_args(first: &'static str) -> [Arg; 4] {
    let (keys, values) = (Arg::key("key").optional().multiple(), Arg::string("arg").optional().multiple());
    [Arg::string(first), Arg::integer("numkeys"), keys, values]
}

/// The commands that run a script. The log stores indexes into this array, so its order must not change.
pub(crate) static SCRIPT_CALLS: [CommandSpec; 6] = [
    CommandSpec { name: "EVAL", since: "2.6.0", summary: "Runs a Lua script.", args: &call_args("script"), ..CALL },
    CommandSpec {
        name: "EVALSHA",
        since: "2.6.0",
        summary: "Runs a cached Lua script by its SHA-1 digest.",
        args: &call_args("sha1"),
        ..CALL
    },
    CommandSpec { name: "FCALL", summary: "Calls a function.", args: &call_args("function"), ..CALL },
    CommandSpec {
        name: "EVAL_RO",
        summary: "Runs a read-only Lua script.",
        args: &call_args("script"),
        ..READING_CALL
    },
    CommandSpec {
        name: "EVALSHA_RO",
        summary: "Runs a cached read-only Lua script by its SHA-1 digest.",
        args: &call_args("sha1"),
        ..READING_CALL
    },
    CommandSpec {
        name: "FCALL_RO",
        summary: "Calls a read-only function.",
        args: &call_args("function"),
        ..READING_CALL
    },
];

const fn subcommand(name: &'static str, arity: i16, flags: Flags, summary: &'static str) -> Subcommand {
    Subcommand { name, since: "7.0.0", arity: Arity(arity), flags, summary, complexity: "O(N)", ..Subcommand::BASE }
}

const PLAIN: Flags = Flags::NOSCRIPT;
const WHEN_BUSY: Flags = PLAIN.or(Flags::ALLOW_BUSY);
const REMOVES: Flags = PLAIN.or(Flags::WRITE);
const ADDS: Flags = REMOVES.or(Flags::DENYOOM);
const HELP: Subcommand = subcommand("HELP", 2, Flags::LOADING.or(Flags::STALE), "Describes the subcommands.");
const MODE: &[Arg] = &[Arg::one_of("flush-type", &[Arg::word("async", "ASYNC"), Arg::word("sync", "SYNC")]).optional()];
const POLICIES: &[Arg] = &[Arg::word("flush", "FLUSH"), Arg::word("append", "APPEND"), Arg::word("replace", "REPLACE")];
const ANY_NODE: &[&str] = &["request_policy:all_shards", "response_policy:one_succeeded"];
const ALL_SHARDS: &[&str] = &["request_policy:all_shards", "response_policy:all_succeeded"];
const ALL_NODES: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];

const CONTAINER: CommandSpec = CommandSpec {
    // SCRIPT KILL and FUNCTION KILL must work even if the clients that wait for a script have used up `maxclients`.
    flags: Flags::BEYOND_MAXCLIENTS,
    group: Group::Scripting,
    arity: Arity::at_least(2),
    complexity: "O(1)",
    ..CommandSpec::BASE
};

pub(super) static COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "FUNCTION",
        since: "7.0.0",
        summary: "Manages libraries of functions.",
        subcommands: &[
            Subcommand {
                args: &[Arg::string("library-name")],
                tips: ALL_SHARDS,
                ..subcommand("DELETE", 3, REMOVES, "Deletes a library.")
            },
            subcommand("DUMP", 2, PLAIN, "Returns all libraries as a serialized payload."),
            Subcommand { args: MODE, tips: ALL_SHARDS, ..subcommand("FLUSH", -2, REMOVES, "Deletes all libraries.") },
            HELP,
            Subcommand {
                tips: ANY_NODE,
                ..subcommand("KILL", 2, WHEN_BUSY, "Terminates a running read-only function.")
            },
            Subcommand {
                args: &[
                    Arg::string("library-name-pattern").after("LIBRARYNAME").optional(),
                    Arg::word("withcode", "WITHCODE").optional(),
                ],
                tips: &["nondeterministic_output_order"],
                ..subcommand("LIST", -2, PLAIN, "Lists the libraries and their functions.")
            },
            Subcommand {
                args: &[Arg::word("replace", "REPLACE").optional(), Arg::string("function-code")],
                tips: ALL_SHARDS,
                ..subcommand("LOAD", -3, ADDS, "Adds a library on all nodes.")
            },
            Subcommand {
                args: &[Arg::string("serialized-value"), Arg::one_of("policy", POLICIES).optional()],
                tips: ALL_SHARDS,
                ..subcommand("RESTORE", -3, ADDS, "Restores libraries from a FUNCTION DUMP payload.")
            },
            Subcommand {
                tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
                ..subcommand(
                    "STATS",
                    2,
                    WHEN_BUSY,
                    "Returns the long-running function, if any, and the number of libraries.",
                )
            },
        ],
        handler: Handler::Server(ServerCommand::Function),
        ..CONTAINER
    },
    CommandSpec {
        name: "SCRIPT",
        since: "2.6.0",
        summary: "Manages the cache of Lua scripts.",
        subcommands: &[
            Subcommand {
                since: "3.2.0",
                args: &[Arg::word("no", "NO")],
                ..subcommand("DEBUG", 3, PLAIN, "Accepts only NO: kvorum has no Lua debugger.")
            },
            Subcommand {
                since: "2.6.0",
                args: &[Arg::string("sha1").multiple()],
                tips: &["request_policy:all_shards", "response_policy:agg_logical_and"],
                ..subcommand("EXISTS", -3, PLAIN, "Checks whether scripts are in the cache.")
            },
            Subcommand {
                since: "2.6.0",
                args: MODE,
                tips: ALL_NODES,
                ..subcommand("FLUSH", -2, PLAIN, "Empties the cache on all nodes.")
            },
            Subcommand { since: "5.0.0", ..HELP },
            Subcommand {
                since: "2.6.0",
                tips: ANY_NODE,
                ..subcommand("KILL", 2, WHEN_BUSY, "Terminates a running read-only script.")
            },
            Subcommand {
                since: "2.6.0",
                args: &[Arg::string("script")],
                tips: ALL_NODES,
                ..subcommand("LOAD", 3, PLAIN.or(Flags::STALE), "Loads a script into the cache on all nodes.")
            },
        ],
        handler: Handler::Server(ServerCommand::Script),
        ..CONTAINER
    },
];

/// Splits the arguments of EVAL or a similar command into keys and other arguments. Fails if `numkeys` is invalid.
pub(crate) fn split_keys<T: AsRef<[u8]>>(args: &[T]) -> Result<(&[T], &[T]), CommandError> {
    let count = parse_i64(args[2].as_ref()).ok_or(NOT_INTEGER)?;
    let count = usize::try_from(count).or(Err(CommandError::Static("ERR Number of keys can't be negative")))?;
    args[3..]
        .split_at_checked(count)
        .ok_or(CommandError::Static("ERR Number of keys can't be greater than number of args"))
}

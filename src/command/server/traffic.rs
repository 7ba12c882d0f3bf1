//! Declarations of COMMANDLOG and HOTKEYS, which report the most expensive requests and keys.

use crate::command::spec::{Arg, Arity, CommandSpec, Flags, Group, Handler, ServerCommand, Subcommand};

const HELP: Subcommand = Subcommand {
    name: "HELP",
    arity: Arity::exactly(2),
    flags: Flags::LOADING.or(Flags::STALE),
    summary: "Describes the subcommands.",
    complexity: "O(1)",
    ..Subcommand::BASE
};

const LOG_TYPE: Arg = Arg::one_of(
    "type",
    &[Arg::word("slow", "SLOW"), Arg::word("large-request", "LARGE-REQUEST"), Arg::word("large-reply", "LARGE-REPLY")],
);

const COMMANDLOG: Subcommand = Subcommand {
    since: "8.1.0",
    arity: Arity::exactly(3),
    flags: Flags::ADMIN.or(Flags::LOADING).or(Flags::STALE),
    complexity: "O(N)",
    args: &[LOG_TYPE],
    ..Subcommand::BASE
};

const HOTKEYS: Subcommand = Subcommand {
    since: "8.6.0",
    arity: Arity::exactly(2),
    flags: Flags::ADMIN.or(Flags::NOSCRIPT),
    complexity: "O(1)",
    tips: &["request_policy:special"],
    ..Subcommand::BASE
};

pub(in crate::command) static COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "COMMANDLOG",
        since: "8.1.0",
        group: Group::Server,
        arity: Arity::at_least(2),
        flags: Flags::BEYOND_MAXCLIENTS,
        summary: "Inspects the logs of slow commands, large requests and large replies.",
        complexity: "O(1)",
        subcommands: &[
            Subcommand {
                name: "GET",
                arity: Arity::exactly(4),
                summary: "Returns the latest entries of a log.",
                args: &[Arg::integer("count"), LOG_TYPE],
                tips: &["request_policy:all_nodes", "nondeterministic_output"],
                ..COMMANDLOG
            },
            Subcommand { since: "8.1.0", ..HELP },
            Subcommand {
                name: "LEN",
                summary: "Returns the number of entries of a log.",
                complexity: "O(1)",
                tips: &["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"],
                ..COMMANDLOG
            },
            Subcommand {
                name: "RESET",
                summary: "Empties a log.",
                tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
                ..COMMANDLOG
            },
        ],
        handler: Handler::Server(ServerCommand::Commandlog),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "HOTKEYS",
        since: "8.6.0",
        group: Group::Server,
        arity: Arity::at_least(2),
        flags: Flags::BEYOND_MAXCLIENTS,
        summary: "Finds the keys that use the most CPU time or network traffic.",
        complexity: "O(1)",
        subcommands: &[
            Subcommand {
                name: "GET",
                summary: "Returns the results of the latest tracking session.",
                tips: &["nondeterministic_output", "request_policy:special", "response_policy:special"],
                ..HOTKEYS
            },
            Subcommand { since: "8.6.0", ..HELP },
            Subcommand { name: "RESET", summary: "Discards the results of a stopped tracking session.", ..HOTKEYS },
            Subcommand {
                name: "START",
                arity: Arity::at_least(2),
                summary: "Starts tracking keys by execution time or network bytes.",
                args: &[
                    Arg::block(
                        "metrics",
                        &[
                            Arg::integer("count"),
                            Arg::word("cpu", "CPU").optional(),
                            Arg::word("net", "NET").optional(),
                        ],
                    )
                    .after("METRICS"),
                    Arg::integer("k").after("COUNT").optional(),
                    Arg::integer("seconds").after("DURATION").optional(),
                    Arg::integer("ratio").after("SAMPLE").optional(),
                    Arg::block("slots", &[Arg::integer("count"), Arg::integer("slot").multiple()])
                        .after("SLOTS")
                        .optional(),
                ],
                ..HOTKEYS
            },
            Subcommand { name: "STOP", summary: "Stops tracking and keeps the results.", ..HOTKEYS },
        ],
        handler: Handler::Server(ServerCommand::Hotkeys),
        ..CommandSpec::BASE
    },
];

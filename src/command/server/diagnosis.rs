//! Declarations of the diagnostic commands: LATENCY, MEMORY, MONITOR and SLOWLOG.

mod memory_usage;

use crate::command::spec::{
    Access, Arg, Arity, CommandSpec, Flags, Group, Handler, KeySpec, ServerCommand, Subcommand,
};

pub(in crate::command) static COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "LATENCY",
        since: "2.8.13",
        group: Group::Server,
        arity: Arity::at_least(2),
        flags: Flags::BEYOND_MAXCLIENTS.or(Flags::LOADING_FILES),
        summary: "Inspects the latency monitor.",
        complexity: "O(1)",
        subcommands: &[
            Subcommand {
                name: "DOCTOR",
                since: "2.8.13",
                arity: Arity::exactly(2),
                flags: Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE),
                summary: "Returns a human-readable latency report.",
                complexity: "O(1)",
                tips: &["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "GRAPH",
                since: "2.8.13",
                arity: Arity::exactly(3),
                flags: Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE),
                summary: "Returns a latency graph for an event.",
                complexity: "O(1)",
                args: &[Arg::string("event")],
                tips: &["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "HELP",
                since: "2.8.13",
                arity: Arity::exactly(2),
                flags: Flags::LOADING.or(Flags::STALE),
                summary: "Describes the subcommands.",
                complexity: "O(1)",
                ..Subcommand::BASE
            },
            Subcommand {
                name: "HISTOGRAM",
                since: "7.0.0",
                arity: Arity::at_least(2),
                flags: Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE),
                summary: "Returns the distribution of the latencies of commands.",
                complexity: "O(N)",
                args: &[Arg::string("COMMAND").optional().multiple()],
                tips: &["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "HISTORY",
                since: "2.8.13",
                arity: Arity::exactly(3),
                flags: Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE),
                summary: "Returns the samples of an event with their times.",
                complexity: "O(1)",
                args: &[Arg::string("event")],
                tips: &["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "LATEST",
                since: "2.8.13",
                arity: Arity::exactly(2),
                flags: Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE),
                summary: "Returns the latest sample of each event.",
                complexity: "O(1)",
                tips: &["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "RESET",
                since: "2.8.13",
                arity: Arity::at_least(2),
                flags: Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE),
                summary: "Clears the latency samples of events.",
                complexity: "O(1)",
                args: &[Arg::string("event").optional().multiple()],
                tips: &["request_policy:all_nodes", "response_policy:agg_sum"],
                ..Subcommand::BASE
            },
        ],
        handler: Handler::Server(ServerCommand::Latency),
        ..CommandSpec::BASE
    },
    MEMORY,
    CommandSpec {
        name: "MONITOR",
        since: "1.0.0",
        group: Group::Server,
        arity: Arity::exactly(1),
        flags: Flags::ADMIN
            .or(Flags::NOSCRIPT)
            .or(Flags::LOADING)
            .or(Flags::STALE)
            .or(Flags::BEYOND_MAXCLIENTS)
            .or(Flags::STATEFUL)
            .or(Flags::LOADING_FILES),
        summary: "Streams every command that the server receives.",
        complexity: "O(1)",
        handler: Handler::Server(ServerCommand::Monitor),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "SLOWLOG",
        since: "2.2.12",
        group: Group::Server,
        arity: Arity::at_least(2),
        flags: Flags::BEYOND_MAXCLIENTS.or(Flags::LOADING_FILES),
        summary: "Inspects the slow log.",
        complexity: "O(1)",
        subcommands: &[
            Subcommand {
                name: "GET",
                since: "2.2.12",
                arity: Arity::at_least(2),
                flags: Flags::ADMIN.or(Flags::LOADING).or(Flags::STALE),
                summary: "Returns the latest entries of the slow log.",
                complexity: "O(N)",
                args: &[Arg::integer("count").optional()],
                tips: &["request_policy:all_nodes", "nondeterministic_output"],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "HELP",
                since: "6.2.0",
                arity: Arity::exactly(2),
                flags: Flags::LOADING.or(Flags::STALE),
                summary: "Describes the subcommands.",
                complexity: "O(1)",
                ..Subcommand::BASE
            },
            Subcommand {
                name: "LEN",
                since: "2.2.12",
                arity: Arity::exactly(2),
                flags: Flags::ADMIN.or(Flags::LOADING).or(Flags::STALE),
                summary: "Returns the number of entries of the slow log.",
                complexity: "O(1)",
                tips: &["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "RESET",
                since: "2.2.12",
                arity: Arity::exactly(2),
                flags: Flags::ADMIN.or(Flags::LOADING).or(Flags::STALE),
                summary: "Empties the slow log.",
                complexity: "O(N)",
                tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "WAITS",
                since: "7.2.0",
                arity: Arity::at_least(2),
                flags: Flags::ADMIN.or(Flags::LOADING).or(Flags::STALE),
                summary: "Returns recent commands with long waits, and what they waited for.",
                complexity: "O(N)",
                args: &[Arg::integer("count").optional()],
                tips: &["request_policy:all_nodes", "nondeterministic_output"],
                ..Subcommand::BASE
            },
        ],
        handler: Handler::Server(ServerCommand::Slowlog),
        ..CommandSpec::BASE
    },
];

const MEMORY: CommandSpec = CommandSpec {
    name: "MEMORY",
    since: "4.0.0",
    group: Group::Server,
    arity: Arity::at_least(2),
    flags: Flags::BEYOND_MAXCLIENTS,
    summary: "Inspects memory usage.",
    complexity: "O(1)",
    subcommands: &[
        Subcommand {
            name: "DOCTOR",
            since: "4.0.0",
            arity: Arity::exactly(2),
            summary: "Returns a human-readable report of memory problems.",
            complexity: "O(1)",
            tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
            ..Subcommand::BASE
        },
        Subcommand {
            name: "HELP",
            since: "4.0.0",
            arity: Arity::exactly(2),
            flags: Flags::LOADING.or(Flags::STALE),
            summary: "Describes the subcommands.",
            complexity: "O(1)",
            ..Subcommand::BASE
        },
        Subcommand {
            name: "MALLOC-STATS",
            since: "4.0.0",
            arity: Arity::exactly(2),
            summary: "Returns the statistics of the allocator.",
            complexity: "O(1)",
            tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
            ..Subcommand::BASE
        },
        Subcommand {
            name: "PURGE",
            since: "4.0.0",
            arity: Arity::exactly(2),
            summary: "Releases unused memory, and starts a compaction.",
            complexity: "O(1)",
            tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
            ..Subcommand::BASE
        },
        Subcommand {
            name: "STATS",
            since: "4.0.0",
            arity: Arity::exactly(2),
            summary: "Returns details of memory usage.",
            complexity: "O(1)",
            tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
            ..Subcommand::BASE
        },
        Subcommand {
            name: "USAGE",
            since: "4.0.0",
            arity: Arity::at_least(3),
            flags: Flags::READONLY,
            keys: &[KeySpec::one(2, Access::ReadMeta)],
            summary: "Estimates the memory usage of a key.",
            complexity: "O(N)",
            args: &[Arg::key("key"), Arg::integer("count").after("SAMPLES").optional()],
            ..Subcommand::BASE
        },
    ],
    handler: Handler::Server(ServerCommand::Memory),
    ..CommandSpec::BASE
};

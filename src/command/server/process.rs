//! Declarations of the commands for the server's settings, state and snapshots.

use crate::command::spec::{Arg, Arity, CommandSpec, Flags, Group, Handler, ServerCommand, Subcommand};

pub(in crate::command) static COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "BGREWRITEAOF",
        since: "1.0.0",
        group: Group::Server,
        arity: Arity::exactly(1),
        flags: Flags::NO_ASYNC_LOADING.or(Flags::ADMIN).or(Flags::NOSCRIPT),
        summary: "Takes a snapshot and compacts the log in the background.",
        complexity: "O(1)",
        handler: Handler::Server(ServerCommand::Bgrewriteaof),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "BGSAVE",
        since: "1.0.0",
        group: Group::Server,
        arity: Arity::at_least(1),
        flags: Flags::NO_ASYNC_LOADING.or(Flags::ADMIN).or(Flags::NOSCRIPT),
        summary: "Writes an RDB file in the background.",
        complexity: "O(1)",
        args: &[Arg::word("schedule", "SCHEDULE").optional()],
        handler: Handler::Server(ServerCommand::Bgsave),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "COMMAND",
        since: "2.8.13",
        group: Group::Server,
        arity: Arity::at_least(1),
        flags: Flags::LOADING
            .or(Flags::STALE)
            .or(Flags::CONNECTION)
            .or(Flags::BEYOND_MAXCLIENTS)
            .or(Flags::LOADING_FILES),
        summary: "Describes all commands.",
        complexity: "O(N)",
        tips: &["nondeterministic_output_order"],
        subcommands: &[
            Subcommand {
                name: "COUNT",
                since: "2.8.13",
                arity: Arity::exactly(2),
                flags: Flags::LOADING.or(Flags::STALE).or(Flags::CONNECTION),
                summary: "Returns the number of commands.",
                complexity: "O(1)",
                ..Subcommand::BASE
            },
            Subcommand {
                name: "DOCS",
                since: "7.0.0",
                arity: Arity::at_least(2),
                flags: Flags::LOADING.or(Flags::STALE).or(Flags::CONNECTION),
                summary: "Returns the documentation of the given commands, or of all.",
                complexity: "O(N)",
                args: &[Arg::string("command-name").optional().multiple()],
                tips: &["nondeterministic_output_order"],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "GETKEYS",
                since: "2.8.13",
                arity: Arity::at_least(3),
                flags: Flags::LOADING.or(Flags::STALE).or(Flags::CONNECTION),
                summary: "Extracts the keys from a command.",
                complexity: "O(N)",
                args: &[Arg::string("command"), Arg::string("arg").optional().multiple()],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "GETKEYSANDFLAGS",
                since: "7.0.0",
                arity: Arity::at_least(3),
                flags: Flags::LOADING.or(Flags::STALE).or(Flags::CONNECTION),
                summary: "Extracts the keys and their access flags from a command.",
                complexity: "O(N)",
                args: &[Arg::string("command"), Arg::string("arg").optional().multiple()],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "HELP",
                since: "5.0.0",
                arity: Arity::exactly(2),
                flags: Flags::LOADING.or(Flags::STALE).or(Flags::CONNECTION),
                summary: "Describes the subcommands.",
                complexity: "O(1)",
                ..Subcommand::BASE
            },
            Subcommand {
                name: "INFO",
                since: "2.8.13",
                arity: Arity::at_least(2),
                flags: Flags::LOADING.or(Flags::STALE).or(Flags::CONNECTION),
                summary: "Describes the given commands, or all.",
                complexity: "O(N)",
                args: &[Arg::string("command-name").optional().multiple()],
                tips: &["nondeterministic_output_order"],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "LIST",
                since: "7.0.0",
                arity: Arity::at_least(2),
                flags: Flags::LOADING.or(Flags::STALE).or(Flags::CONNECTION),
                summary: "Returns the names of commands.",
                complexity: "O(N)",
                args: &[Arg::one_of(
                    "filterby",
                    &[
                        Arg::string("module-name").after("MODULE"),
                        Arg::string("category").after("ACLCAT"),
                        Arg::pattern("pattern").after("PATTERN"),
                    ],
                )
                .after("FILTERBY")
                .optional()],
                tips: &["nondeterministic_output_order"],
                ..Subcommand::BASE
            },
        ],
        handler: Handler::Server(ServerCommand::Command),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "CONFIG",
        since: "2.0.0",
        group: Group::Server,
        arity: Arity::at_least(2),
        flags: Flags::BEYOND_MAXCLIENTS.or(Flags::LOADING_FILES),
        summary: "Reads and changes settings.",
        complexity: "O(1)",
        subcommands: &[
            Subcommand {
                name: "GET",
                since: "2.0.0",
                arity: Arity::at_least(3),
                flags: Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE),
                summary: "Returns the values of settings.",
                complexity: "O(N)",
                args: &[Arg::string("parameter").multiple()],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "HELP",
                since: "5.0.0",
                arity: Arity::exactly(2),
                flags: Flags::LOADING.or(Flags::STALE),
                summary: "Describes the subcommands.",
                complexity: "O(1)",
                ..Subcommand::BASE
            },
            Subcommand {
                name: "RESETSTAT",
                since: "2.0.0",
                arity: Arity::exactly(2),
                flags: Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE),
                summary: "Resets the server's statistics.",
                complexity: "O(1)",
                tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "REWRITE",
                since: "2.8.0",
                arity: Arity::exactly(2),
                flags: Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE),
                summary: "Writes the current settings to the configuration file.",
                complexity: "O(1)",
                tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "SET",
                since: "2.0.0",
                arity: Arity::at_least(4),
                flags: Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE),
                summary: "Changes settings while the server runs.",
                complexity: "O(N)",
                args: &[Arg::block("data", &[Arg::string("parameter"), Arg::string("value")]).multiple()],
                tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
                ..Subcommand::BASE
            },
        ],
        handler: Handler::Server(ServerCommand::Config),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "DEBUG",
        since: "1.0.0",
        group: Group::Server,
        arity: Arity::at_least(2),
        flags: Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE).or(Flags::BEYOND_MAXCLIENTS),
        summary: "Runs a testing or debugging subcommand. Requires `enable-debug-command`.",
        complexity: "O(1)",
        handler: Handler::Server(ServerCommand::Debug),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "INFO",
        since: "1.0.0",
        group: Group::Server,
        arity: Arity::at_least(1),
        flags: Flags::LOADING
            .or(Flags::STALE)
            .or(Flags::DANGEROUS)
            .or(Flags::BEYOND_MAXCLIENTS)
            .or(Flags::LOADING_FILES),
        summary: "Returns information and statistics about the server.",
        complexity: "O(1)",
        args: &[Arg::string("section").optional().multiple()],
        tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
        handler: Handler::Server(ServerCommand::Info),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "KEYSPACE",
        since: "0.1.0",
        group: Group::Server,
        arity: Arity::at_least(2),
        summary: "Inspects keyspaces and their engines.",
        complexity: "O(1)",
        subcommands: &[
            Subcommand {
                name: "HELP",
                since: "0.1.0",
                arity: Arity::exactly(2),
                flags: Flags::LOADING.or(Flags::STALE),
                summary: "Describes the subcommands.",
                complexity: "O(1)",
                ..Subcommand::BASE
            },
            Subcommand {
                name: "HOT",
                since: "0.1.0",
                arity: Arity::exactly(2),
                flags: Flags::ADMIN.or(Flags::STALE),
                summary: "Lists the busiest keys of a cluster.",
                complexity: "O(1)",
                tips: &["nondeterministic_output"],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "INFO",
                since: "0.1.0",
                arity: Arity::exactly(3),
                flags: Flags::ADMIN.or(Flags::STALE),
                summary: "Returns a keyspace's definition, its key count, and its engine's memory and disk usage.",
                complexity: "O(N)",
                args: &[Arg::string("keyspace")],
                tips: &["nondeterministic_output"],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "LIST",
                since: "0.1.0",
                arity: Arity::exactly(2),
                flags: Flags::ADMIN.or(Flags::STALE),
                summary: "Lists the keyspaces and their definitions.",
                complexity: "O(N)",
                ..Subcommand::BASE
            },
        ],
        handler: Handler::Server(ServerCommand::Keyspace),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "LASTSAVE",
        since: "1.0.0",
        group: Group::Server,
        arity: Arity::exactly(1),
        flags: Flags::LOADING
            .or(Flags::STALE)
            .or(Flags::FAST)
            .or(Flags::DANGEROUS)
            .or(Flags::ADMIN_CATEGORY)
            .or(Flags::LOADING_FILES),
        summary: "Returns the Unix time of the last successful RDB save.",
        complexity: "O(1)",
        tips: &["nondeterministic_output"],
        handler: Handler::Server(ServerCommand::Lastsave),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "ROLE",
        since: "2.8.12",
        group: Group::Server,
        arity: Arity::exactly(1),
        flags: Flags::NOSCRIPT
            .or(Flags::LOADING)
            .or(Flags::STALE)
            .or(Flags::FAST)
            .or(Flags::DANGEROUS)
            .or(Flags::ADMIN_CATEGORY)
            .or(Flags::LOADING_FILES),
        summary: "Returns the role of the server in replication.",
        complexity: "O(1)",
        handler: Handler::Server(ServerCommand::Role),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "SAVE",
        since: "1.0.0",
        group: Group::Server,
        arity: Arity::exactly(1),
        flags: Flags::NO_ASYNC_LOADING.or(Flags::ADMIN).or(Flags::NOSCRIPT).or(Flags::NO_MULTI),
        summary: "Writes an RDB file and waits until it is complete.",
        complexity: "O(N)",
        handler: Handler::Server(ServerCommand::Save),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "SCRUB",
        since: "0.1.0",
        group: Group::Server,
        arity: Arity::exactly(1),
        flags: Flags::ADMIN.or(Flags::NOSCRIPT),
        summary: "Verifies stored data and compares replicas in the background.",
        complexity: "O(1)",
        handler: Handler::Server(ServerCommand::Scrub),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "SHUTDOWN",
        since: "1.0.0",
        group: Group::Server,
        arity: Arity::at_least(1),
        flags: Flags::ADMIN
            .or(Flags::NOSCRIPT)
            .or(Flags::LOADING)
            .or(Flags::STALE)
            .or(Flags::NO_MULTI)
            .or(Flags::ALLOW_BUSY)
            .or(Flags::BEYOND_MAXCLIENTS),
        summary: "Shuts down the server, by default after writing an RDB file if there are save points.",
        complexity: "O(N)",
        args: &[
            Arg::one_of("save-selector", &[Arg::word("nosave", "NOSAVE"), Arg::word("save", "SAVE")]).optional(),
            Arg::word("now", "NOW").optional(),
            Arg::word("force", "FORCE").optional(),
            Arg::word("abort", "ABORT").optional(),
        ],
        handler: Handler::Server(ServerCommand::Shutdown),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "TIME",
        since: "2.6.0",
        group: Group::Server,
        arity: Arity::exactly(1),
        flags: Flags::LOADING.or(Flags::STALE).or(Flags::FAST).or(Flags::LOADING_FILES),
        summary: "Returns the time of the server.",
        complexity: "O(1)",
        tips: &["nondeterministic_output"],
        handler: Handler::Server(ServerCommand::Time),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "WAIT",
        since: "3.0.0",
        group: Group::Generic,
        arity: Arity::exactly(3),
        flags: Flags::BLOCKING.or(Flags::CONNECTION),
        summary: "Blocks until the connection's earlier writes have reached a number of replicas.",
        complexity: "O(1)",
        args: &[Arg::integer("numreplicas"), Arg::integer("timeout")],
        tips: &["request_policy:all_shards", "response_policy:agg_min"],
        handler: Handler::Server(ServerCommand::Wait),
        ..CommandSpec::BASE
    },
];

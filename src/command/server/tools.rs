//! Declarations of the commands that tools use to inspect a server or to move data between servers.

use crate::command::spec::{
    Access, Arg, Arity, CommandSpec, Deprecation, Flags, Group, Handler, KeySpec, ServerCommand, Subcommand,
};

const ADMINISTRATIVE: Flags = Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_ASYNC_LOADING);

const REPLICAOF: CommandSpec = CommandSpec {
    name: "REPLICAOF",
    since: "5.0.0",
    group: Group::Server,
    arity: Arity::at_least(3),
    flags: ADMINISTRATIVE.or(Flags::STALE).or(Flags::NO_MULTI),
    summary: "Starts a live import from a Redis server or cluster. NO ONE finishes it.",
    complexity: "O(1)",
    args: &[Arg::one_of(
        "args",
        &[
            Arg::block("host-port", &[Arg::string("host"), Arg::integer("port")]),
            Arg::block(
                "no-one",
                &[Arg::word("no", "NO"), Arg::word("one", "ONE"), Arg::word("force", "FORCE").optional()],
            ),
        ],
    )],
    handler: Handler::Server(ServerCommand::Replicaof),
    ..CommandSpec::BASE
};

pub(in crate::command) static COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "LOLWUT",
        since: "5.0.0",
        group: Group::Server,
        arity: Arity::at_least(1),
        flags: Flags::READONLY.or(Flags::FAST),
        summary: "Returns a picture and the server's version.",
        complexity: "O(1)",
        args: &[Arg::integer("version").after("VERSION").optional()],
        handler: Handler::Server(ServerCommand::Lolwut),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "MIGRATE",
        since: "2.6.0",
        group: Group::Generic,
        arity: Arity::at_least(6),
        flags: Flags::WRITE
            .or(Flags::MOVABLEKEYS)
            .or(Flags::KEYSPACE)
            .or(Flags::DANGEROUS)
            .or(Flags::NOSCRIPT)
            .or(Flags::NO_MULTI),
        keys: &[
            KeySpec::one(3, Access::Take),
            KeySpec::Keyword { word: "KEYS", from: -2, limit: 1, access: Access::Take },
        ],
        summary: "Moves keys to another server.",
        complexity: "O(N)",
        args: &[
            Arg::string("host"),
            Arg::integer("port"),
            Arg::key("key"),
            Arg::integer("destination-db"),
            Arg::integer("timeout"),
            Arg::word("copy", "COPY").optional(),
            Arg::word("replace", "REPLACE").optional(),
            Arg::one_of(
                "authentication",
                &[
                    Arg::string("password").after("AUTH"),
                    Arg::block("auth2", &[Arg::string("username"), Arg::string("password")]).after("AUTH2"),
                ],
            )
            .optional(),
            Arg::key_at("keys", 1).shown_as("key").after("KEYS").optional().multiple(),
        ],
        tips: &["nondeterministic_output"],
        handler: Handler::Server(ServerCommand::Migrate),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "MODULE",
        since: "4.0.0",
        group: Group::Server,
        arity: Arity::at_least(2),
        summary: "Lists the built-in modules. Others cannot be loaded.",
        complexity: "O(1)",
        subcommands: &[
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
                name: "LIST",
                since: "4.0.0",
                arity: Arity::exactly(2),
                flags: Flags::ADMIN.or(Flags::NOSCRIPT),
                summary: "Lists the Redis modules whose data types are built in.",
                complexity: "O(1)",
                tips: &["nondeterministic_output_order"],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "LOAD",
                since: "4.0.0",
                arity: Arity::at_least(3),
                flags: ADMINISTRATIVE,
                summary: "Not supported: modules are built in.",
                complexity: "O(1)",
                args: &[Arg::string("path")],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "LOADEX",
                since: "7.0.0",
                arity: Arity::at_least(3),
                flags: ADMINISTRATIVE,
                summary: "Not supported: modules are built in.",
                complexity: "O(1)",
                args: &[Arg::string("path")],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "UNLOAD",
                since: "4.0.0",
                arity: Arity::exactly(3),
                flags: ADMINISTRATIVE,
                summary: "Not supported: modules are built in.",
                complexity: "O(1)",
                args: &[Arg::string("name")],
                ..Subcommand::BASE
            },
        ],
        handler: Handler::Server(ServerCommand::Module),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "PSYNC",
        since: "2.8.0",
        group: Group::Server,
        arity: Arity::at_least(3),
        flags: ADMINISTRATIVE.or(Flags::NO_MULTI),
        summary: "Starts a live export to a Redis replica, always with a full sync.",
        complexity: "O(N)",
        args: &[Arg::string("replicationid"), Arg::integer("offset")],
        handler: Handler::Server(ServerCommand::Psync),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "REPLCONF",
        since: "3.0.0",
        group: Group::Server,
        arity: Arity::at_least(1),
        flags: Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE).or(Flags::ALLOW_BUSY),
        summary: "Sets options of the SYNC or PSYNC that follows.",
        complexity: "O(1)",
        handler: Handler::Server(ServerCommand::Replconf),
        ..CommandSpec::BASE
    },
    REPLICAOF,
    CommandSpec {
        name: "SLAVEOF",
        since: "1.0.0",
        deprecated: Some(Deprecation { since: "5.0.0", replaced_by: "`REPLICAOF`" }),
        ..REPLICAOF
    },
    CommandSpec {
        name: "SYNC",
        since: "1.0.0",
        group: Group::Server,
        arity: Arity::exactly(1),
        flags: ADMINISTRATIVE.or(Flags::NO_MULTI),
        summary: "Returns an RDB file, and then all changes as commands.",
        complexity: "O(N)",
        handler: Handler::Server(ServerCommand::Sync),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "WAITAOF",
        since: "7.2.0",
        group: Group::Generic,
        arity: Arity::exactly(4),
        flags: Flags::BLOCKING.or(Flags::CONNECTION),
        summary: "Blocks until earlier writes are synced to disk on the leader and a number of replicas.",
        complexity: "O(1)",
        args: &[Arg::integer("numlocal"), Arg::integer("numreplicas"), Arg::integer("timeout")],
        tips: &["request_policy:all_shards", "response_policy:agg_min"],
        handler: Handler::Server(ServerCommand::Waitaof),
        ..CommandSpec::BASE
    },
];

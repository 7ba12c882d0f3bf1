//! Declarations of the connection commands.

use crate::command::spec::{Arg, Arity, CommandSpec, Deprecation, Flags, Group, Handler, ServerCommand, Subcommand};

const CLIENT_TYPES: &[Arg] = &[
    Arg::word("normal", "normal"),
    Arg::word("master", "master"),
    Arg::word("primary", "primary"),
    Arg::word("slave", "slave"),
    Arg::word("replica", "replica"),
    Arg::word("pubsub", "pubsub"),
];

/// The filters of CLIENT KILL and CLIENT LIST.
const CLIENT_FILTERS: &[Arg] = &[
    Arg::integer("client-id").after("ID").optional().multiple(),
    Arg::one_of("client-type", CLIENT_TYPES).after("TYPE").optional(),
    Arg::string("username").after("USER").optional(),
    Arg::string("addr").after("ADDR").shown_as("ip:port").optional(),
    Arg::string("laddr").after("LADDR").shown_as("ip:port").optional(),
    Arg::one_of("skipme", &[Arg::word("yes", "YES"), Arg::word("no", "NO")]).after("SKIPME").optional(),
    Arg::integer("maxage").after("MAXAGE").optional(),
    Arg::integer("idle").after("IDLE").optional(),
    Arg::string("name").after("NAME").optional(),
    Arg::string("flags").after("FLAGS").optional(),
    Arg::string("lib-name").after("LIB-NAME").optional(),
    Arg::string("lib-ver").after("LIB-VER").optional(),
    Arg::string("capa").after("CAPA").optional(),
    Arg::string("ip").after("IP").optional(),
    Arg::integer("db").after("DB").optional(),
    Arg::integer("not-client-id").after("NOT-ID").optional().multiple(),
    Arg::one_of("not-client-type", CLIENT_TYPES).after("NOT-TYPE").optional(),
    Arg::string("not-username").after("NOT-USER").optional(),
    Arg::string("not-addr").after("NOT-ADDR").shown_as("ip:port").optional(),
    Arg::string("not-laddr").after("NOT-LADDR").shown_as("ip:port").optional(),
    Arg::string("not-name").after("NOT-NAME").optional(),
    Arg::string("not-flags").after("NOT-FLAGS").optional(),
    Arg::string("not-lib-name").after("NOT-LIB-NAME").optional(),
    Arg::string("not-lib-ver").after("NOT-LIB-VER").optional(),
    Arg::string("not-capa").after("NOT-CAPA").optional(),
    Arg::string("not-ip").after("NOT-IP").optional(),
    Arg::integer("not-db").after("NOT-DB").optional(),
];

pub(in crate::command) static COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "AUTH",
        since: "1.0.0",
        group: Group::Connection,
        arity: Arity::at_least(2),
        flags: Flags::NOSCRIPT
            .or(Flags::LOADING)
            .or(Flags::STALE)
            .or(Flags::FAST)
            .or(Flags::NO_AUTH)
            .or(Flags::ALLOW_BUSY)
            .or(Flags::CONNECTION)
            .or(Flags::BEYOND_MAXCLIENTS)
            .or(Flags::LOADING_FILES),
        summary: "Authenticates the connection.",
        complexity: "O(N)",
        args: &[Arg::string("username").optional(), Arg::string("password")],
        handler: Handler::Server(ServerCommand::Auth),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "CLIENT",
        since: "2.4.0",
        group: Group::Connection,
        arity: Arity::at_least(2),
        flags: Flags::BEYOND_MAXCLIENTS.or(Flags::STATEFUL).or(Flags::LOADING_FILES),
        summary: "Inspects and manages client connections.",
        complexity: "O(1)",
        subcommands: &[
            Subcommand {
                name: "CACHING",
                since: "6.0.0",
                arity: Arity::exactly(3),
                flags: Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE).or(Flags::CONNECTION),
                summary: "Sets whether the keys of the next command are tracked.",
                complexity: "O(1)",
                args: &[Arg::one_of("mode", &[Arg::word("yes", "YES"), Arg::word("no", "NO")])],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "CAPA",
                since: "8.0.0",
                arity: Arity::at_least(3),
                flags: Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE).or(Flags::ALLOW_BUSY).or(Flags::CONNECTION),
                summary: "Declares the capabilities of the client.",
                complexity: "O(1)",
                args: &[Arg::string("capability").multiple()],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "GETNAME",
                since: "2.6.9",
                arity: Arity::exactly(2),
                flags: Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE).or(Flags::CONNECTION),
                summary: "Returns the name of the connection.",
                complexity: "O(1)",
                ..Subcommand::BASE
            },
            Subcommand {
                name: "GETREDIR",
                since: "6.0.0",
                arity: Arity::exactly(2),
                flags: Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE).or(Flags::CONNECTION),
                summary: "Returns the ID of the client that receives the connection's invalidation messages.",
                complexity: "O(1)",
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
                name: "ID",
                since: "5.0.0",
                arity: Arity::exactly(2),
                flags: Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE).or(Flags::CONNECTION),
                summary: "Returns the ID of the connection.",
                complexity: "O(1)",
                ..Subcommand::BASE
            },
            Subcommand {
                name: "INFO",
                since: "6.2.0",
                arity: Arity::exactly(2),
                flags: Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE).or(Flags::CONNECTION),
                summary: "Describes the connection.",
                complexity: "O(1)",
                tips: &["nondeterministic_output"],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "KILL",
                since: "2.4.0",
                arity: Arity::at_least(3),
                flags: Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE).or(Flags::CONNECTION),
                summary: "Closes connections.",
                complexity: "O(N)",
                args: &[Arg::one_of(
                    "filter",
                    &[
                        Arg::string("old-format").shown_as("ip:port"),
                        Arg::one_of("new-format", CLIENT_FILTERS).multiple(),
                    ],
                )],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "LIST",
                since: "2.4.0",
                arity: Arity::at_least(2),
                flags: Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE).or(Flags::CONNECTION),
                summary: "Lists the connections.",
                complexity: "O(N)",
                args: CLIENT_FILTERS,
                tips: &["nondeterministic_output"],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "NO-EVICT",
                since: "7.0.0",
                arity: Arity::exactly(3),
                flags: Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE).or(Flags::CONNECTION),
                summary: "Sets whether the connection is exempt from client eviction.",
                complexity: "O(1)",
                args: &[Arg::one_of("enabled", &[Arg::word("on", "ON"), Arg::word("off", "OFF")])],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "NO-TOUCH",
                since: "7.2.0",
                arity: Arity::exactly(3),
                flags: Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE).or(Flags::CONNECTION),
                summary: "Sets whether the connection's commands leave LRU and LFU statistics unchanged.",
                complexity: "O(1)",
                args: &[Arg::one_of("enabled", &[Arg::word("on", "ON"), Arg::word("off", "OFF")])],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "ORDERED",
                since: "7.2.0",
                arity: Arity::exactly(3),
                flags: Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE).or(Flags::CONNECTION),
                summary: "Sets whether the connection's pipelined commands keep their order across shards.",
                complexity: "O(1)",
                args: &[Arg::one_of("enabled", &[Arg::word("on", "ON"), Arg::word("off", "OFF")])],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "PAUSE",
                since: "3.0.0",
                arity: Arity::at_least(3),
                flags: Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE).or(Flags::CONNECTION),
                summary: "Suspends the commands of all clients for a time.",
                complexity: "O(1)",
                args: &[
                    Arg::integer("timeout"),
                    Arg::one_of("mode", &[Arg::word("write", "WRITE"), Arg::word("all", "ALL")]).optional(),
                ],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "READ-POLICY",
                since: "7.2.0",
                arity: Arity::at_least(2),
                flags: Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE).or(Flags::CONNECTION),
                summary: "Sets the connection's read policy in a cluster, or returns it if no policy is given.",
                complexity: "O(1)",
                args: &[Arg::one_of(
                    "policy",
                    &[
                        Arg::word("lease", "LEASE"),
                        Arg::word("read-index", "READ-INDEX"),
                        Arg::word("follower", "FOLLOWER"),
                        Arg::word("stale", "STALE"),
                        Arg::word("default", "DEFAULT"),
                    ],
                )
                .optional()],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "REPLY",
                since: "3.2.0",
                arity: Arity::exactly(3),
                flags: Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE).or(Flags::CONNECTION),
                summary: "Turns the replies to the connection on or off.",
                complexity: "O(1)",
                args: &[Arg::one_of(
                    "action",
                    &[Arg::word("on", "ON"), Arg::word("off", "OFF"), Arg::word("skip", "SKIP")],
                )],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "SETINFO",
                since: "7.2.0",
                arity: Arity::exactly(4),
                flags: Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE).or(Flags::CONNECTION),
                summary: "Sets the name or version of the connection's client library.",
                complexity: "O(1)",
                args: &[Arg::one_of(
                    "attr",
                    &[Arg::string("libname").after("lib-name"), Arg::string("libver").after("lib-ver")],
                )],
                tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "SETNAME",
                since: "2.6.9",
                arity: Arity::exactly(3),
                flags: Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE).or(Flags::CONNECTION),
                summary: "Sets the name of the connection.",
                complexity: "O(1)",
                args: &[Arg::string("connection-name")],
                tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "TRACKING",
                since: "6.0.0",
                arity: Arity::at_least(3),
                flags: Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE).or(Flags::CONNECTION),
                summary: "Turns key tracking for client-side caching on or off.",
                complexity: "O(1)",
                args: &[
                    Arg::one_of("status", &[Arg::word("on", "ON"), Arg::word("off", "OFF")]),
                    Arg::integer("client-id").after("REDIRECT").optional(),
                    Arg::string("prefix").after("PREFIX").optional().multiple().repeated_token(),
                    Arg::word("BCAST", "BCAST").optional(),
                    Arg::word("OPTIN", "OPTIN").optional(),
                    Arg::word("OPTOUT", "OPTOUT").optional(),
                    Arg::word("NOLOOP", "NOLOOP").optional(),
                ],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "TRACKINGINFO",
                since: "6.2.0",
                arity: Arity::exactly(2),
                flags: Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE).or(Flags::CONNECTION),
                summary: "Returns the connection's key tracking state.",
                complexity: "O(1)",
                ..Subcommand::BASE
            },
            Subcommand {
                name: "UNBLOCK",
                since: "5.0.0",
                arity: Arity::at_least(3),
                flags: Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE).or(Flags::CONNECTION),
                summary: "Unblocks a client that is waiting in a blocking command.",
                complexity: "O(log N)",
                args: &[
                    Arg::integer("client-id"),
                    Arg::one_of("unblock-type", &[Arg::word("timeout", "TIMEOUT"), Arg::word("error", "ERROR")])
                        .optional(),
                ],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "UNPAUSE",
                since: "6.2.0",
                arity: Arity::exactly(2),
                flags: Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE).or(Flags::CONNECTION),
                summary: "Resumes clients suspended by CLIENT PAUSE.",
                complexity: "O(N)",
                ..Subcommand::BASE
            },
        ],
        handler: Handler::Server(ServerCommand::Client),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "ECHO",
        since: "1.0.0",
        group: Group::Connection,
        arity: Arity::exactly(2),
        flags: Flags::LOADING.or(Flags::STALE).or(Flags::FAST).or(Flags::CONNECTION).or(Flags::LOADING_FILES),
        summary: "Returns the given message.",
        complexity: "O(1)",
        args: &[Arg::string("message")],
        handler: Handler::Server(ServerCommand::Echo),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "HELLO",
        since: "6.0.0",
        group: Group::Connection,
        arity: Arity::at_least(1),
        flags: Flags::NOSCRIPT
            .or(Flags::LOADING)
            .or(Flags::STALE)
            .or(Flags::FAST)
            .or(Flags::NO_AUTH)
            .or(Flags::ALLOW_BUSY)
            .or(Flags::CONNECTION)
            .or(Flags::BEYOND_MAXCLIENTS)
            .or(Flags::STATEFUL)
            .or(Flags::LOADING_FILES),
        summary: "Selects the protocol version, and optionally authenticates and names the connection.",
        complexity: "O(1)",
        args: &[Arg::block(
            "arguments",
            &[
                Arg::integer("protover"),
                Arg::block("auth", &[Arg::string("username"), Arg::string("password")]).after("AUTH").optional(),
                Arg::string("clientname").after("SETNAME").optional(),
            ],
        )
        .optional()],
        handler: Handler::Server(ServerCommand::Hello),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "PING",
        since: "1.0.0",
        group: Group::Connection,
        arity: Arity::at_least(1),
        flags: Flags::FAST.or(Flags::CONNECTION),
        summary: "Returns PONG, or the given message.",
        complexity: "O(1)",
        args: &[Arg::string("message").optional()],
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        handler: Handler::Server(ServerCommand::Ping),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "QUIT",
        since: "1.0.0",
        group: Group::Connection,
        arity: Arity::at_least(1),
        flags: Flags::ALLOW_BUSY
            .or(Flags::NOSCRIPT)
            .or(Flags::LOADING)
            .or(Flags::STALE)
            .or(Flags::FAST)
            .or(Flags::NO_AUTH)
            .or(Flags::CONNECTION)
            .or(Flags::BEYOND_MAXCLIENTS)
            .or(Flags::LOADING_FILES),
        summary: "Closes the connection.",
        complexity: "O(1)",
        deprecated: Some(Deprecation { since: "7.2.0", replaced_by: "just closing the connection" }),
        handler: Handler::Server(ServerCommand::Quit),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "RESET",
        since: "6.2.0",
        group: Group::Connection,
        arity: Arity::exactly(1),
        flags: Flags::NOSCRIPT
            .or(Flags::LOADING)
            .or(Flags::STALE)
            .or(Flags::FAST)
            .or(Flags::NO_AUTH)
            .or(Flags::ALLOW_BUSY)
            .or(Flags::CONNECTION)
            .or(Flags::STATEFUL)
            .or(Flags::LOADING_FILES),
        summary: "Resets the connection to its initial state.",
        complexity: "O(1)",
        handler: Handler::Server(ServerCommand::Reset),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "SELECT",
        since: "1.0.0",
        group: Group::Connection,
        arity: Arity::exactly(2),
        flags: Flags::LOADING
            .or(Flags::STALE)
            .or(Flags::FAST)
            .or(Flags::CONNECTION)
            .or(Flags::STATEFUL)
            .or(Flags::LOADING_FILES),
        summary: "Selects the database of the connection.",
        complexity: "O(1)",
        args: &[Arg::integer("index")],
        handler: Handler::Server(ServerCommand::Select),
        ..CommandSpec::BASE
    },
];

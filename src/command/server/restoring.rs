//! Declaration of RESTORING, with which `kvorum restore` closes its target to other clients and reopens it.

use crate::command::spec::{Arg, Arity, CommandSpec, Flags, Group, Handler, ServerCommand, Subcommand};

const RESTORING: Subcommand = Subcommand {
    since: "0.1.0",
    arity: Arity::exactly(2),
    flags: Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_MULTI).or(Flags::LOADING),
    complexity: "O(N) in the number of shards",
    ..Subcommand::BASE
};

pub(in crate::command) static COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "RESTORING",
    since: "0.1.0",
    group: Group::Server,
    arity: Arity::at_least(2),
    summary: "Closes the server or cluster to other clients while a backup is restored.",
    complexity: "O(1)",
    subcommands: &[
        Subcommand {
            name: "BEGIN",
            arity: Arity::at_least(3),
            summary: "Closes the data to all other connections. Without REPLACE, it must be empty or closed already.",
            args: &[Arg::string("description"), Arg::word("replace", "REPLACE").optional()],
            ..RESTORING
        },
        Subcommand {
            name: "END",
            arity: Arity::at_least(2),
            summary: "Replaces the users, if any are given, and opens the data to all clients.",
            args: &[Arg::string("acl-file").after("USERS").optional()],
            ..RESTORING
        },
        Subcommand {
            name: "HELP",
            flags: Flags::LOADING.or(Flags::STALE),
            summary: "Describes the subcommands.",
            complexity: "O(1)",
            ..RESTORING
        },
        Subcommand {
            name: "STATUS",
            summary: "Returns whether the data is closed, the number of keys, and the capacity.",
            ..RESTORING
        },
    ],
    handler: Handler::Server(ServerCommand::Restoring),
    ..CommandSpec::BASE
}];

//! The declaration of ACL.

use crate::command::spec::{Arg, Arity, CommandSpec, Flags, Group, Handler, ServerCommand, Subcommand};

const NON_ADMIN: Flags = Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE);
const ADMIN: Flags = NON_ADMIN.or(Flags::ADMIN);

const ON_ALL_NODES: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];

pub(in crate::command) static COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "ACL",
    since: "6.0.0",
    group: Group::Server,
    arity: Arity::at_least(2),
    flags: Flags::BEYOND_MAXCLIENTS.or(Flags::LOADING_FILES),
    summary: "Manages users and their permissions.",
    complexity: "O(1)",
    subcommands: &[
        Subcommand {
            name: "CAT",
            since: "6.0.0",
            arity: Arity::at_least(2),
            flags: NON_ADMIN,
            summary: "Lists the ACL categories, or the commands in a category.",
            complexity: "O(N)",
            args: &[Arg::string("category").optional()],
            ..Subcommand::BASE
        },
        Subcommand {
            name: "DELUSER",
            since: "6.0.0",
            arity: Arity::at_least(3),
            flags: ADMIN,
            summary: "Deletes users and closes their connections.",
            complexity: "O(N)",
            args: &[Arg::string("username").multiple()],
            tips: ON_ALL_NODES,
            ..Subcommand::BASE
        },
        Subcommand {
            name: "DRYRUN",
            since: "7.0.0",
            arity: Arity::at_least(4),
            flags: ADMIN,
            summary: "Checks whether a user may run a command, without running it.",
            complexity: "O(N)",
            args: &[Arg::string("username"), Arg::string("command"), Arg::string("arg").optional().multiple()],
            ..Subcommand::BASE
        },
        Subcommand {
            name: "GENPASS",
            since: "6.0.0",
            arity: Arity::at_least(2),
            flags: NON_ADMIN,
            summary: "Generates a random password.",
            complexity: "O(1)",
            args: &[Arg::integer("bits").optional()],
            ..Subcommand::BASE
        },
        Subcommand {
            name: "GETUSER",
            since: "6.0.0",
            arity: Arity::exactly(3),
            flags: ADMIN,
            summary: "Describes a user.",
            complexity: "O(N)",
            args: &[Arg::string("username")],
            ..Subcommand::BASE
        },
        Subcommand {
            name: "HELP",
            since: "6.0.0",
            arity: Arity::exactly(2),
            flags: Flags::LOADING.or(Flags::STALE),
            summary: "Describes the subcommands.",
            complexity: "O(1)",
            ..Subcommand::BASE
        },
        Subcommand {
            name: "LIST",
            since: "6.0.0",
            arity: Arity::exactly(2),
            flags: ADMIN,
            summary: "Returns all users as lines of an ACL file.",
            complexity: "O(N)",
            ..Subcommand::BASE
        },
        Subcommand {
            name: "LOAD",
            since: "6.0.0",
            arity: Arity::exactly(2),
            flags: ADMIN,
            summary: "Reloads all users from the ACL file.",
            complexity: "O(N)",
            ..Subcommand::BASE
        },
        Subcommand {
            name: "LOG",
            since: "6.0.0",
            arity: Arity::at_least(2),
            flags: ADMIN,
            summary: "Returns or clears the log of denied commands and failed logins.",
            complexity: "O(N)",
            args: &[Arg::one_of("operation", &[Arg::integer("count"), Arg::word("reset", "RESET")]).optional()],
            ..Subcommand::BASE
        },
        Subcommand {
            name: "SAVE",
            since: "6.0.0",
            arity: Arity::exactly(2),
            flags: ADMIN,
            summary: "Writes all users to the ACL file.",
            complexity: "O(N)",
            tips: ON_ALL_NODES,
            ..Subcommand::BASE
        },
        Subcommand {
            name: "SETUSER",
            since: "6.0.0",
            arity: Arity::at_least(3),
            flags: ADMIN,
            summary: "Creates or changes a user.",
            complexity: "O(N)",
            args: &[Arg::string("username"), Arg::string("rule").optional().multiple()],
            tips: ON_ALL_NODES,
            ..Subcommand::BASE
        },
        Subcommand {
            name: "USERS",
            since: "6.0.0",
            arity: Arity::exactly(2),
            flags: ADMIN,
            summary: "Returns the names of all users.",
            complexity: "O(N)",
            ..Subcommand::BASE
        },
        Subcommand {
            name: "WHOAMI",
            since: "6.0.0",
            arity: Arity::exactly(2),
            flags: NON_ADMIN,
            summary: "Returns the name of the connection's user.",
            complexity: "O(1)",
            ..Subcommand::BASE
        },
    ],
    handler: Handler::Server(ServerCommand::Acl),
    ..CommandSpec::BASE
}];

//! Declarations of MULTI, EXEC, DISCARD, WATCH and UNWATCH.

use crate::command::spec::{Access, Arg, Arity, CommandSpec, Flags, Group, Handler, KeySpec, ServerCommand};

const AT_ANY_TIME: Flags = Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE);
const QUICK: Flags = AT_ANY_TIME.or(Flags::FAST).or(Flags::ALLOW_BUSY);

pub(in crate::command) static COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "DISCARD",
        since: "2.0.0",
        group: Group::Transactions,
        arity: Arity::exactly(1),
        flags: QUICK.or(Flags::LOADING_FILES),
        summary: "Discards a transaction.",
        complexity: "O(N)",
        handler: Handler::Server(ServerCommand::Discard),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "EXEC",
        since: "1.2.0",
        group: Group::Transactions,
        arity: Arity::exactly(1),
        flags: AT_ANY_TIME.or(Flags::SKIP_SLOWLOG).or(Flags::LOADING_FILES),
        summary: "Executes all commands of a transaction.",
        complexity: "O(N)",
        handler: Handler::Server(ServerCommand::Exec),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "MULTI",
        since: "1.2.0",
        group: Group::Transactions,
        arity: Arity::exactly(1),
        flags: QUICK.or(Flags::STATEFUL).or(Flags::LOADING_FILES),
        summary: "Starts a transaction.",
        complexity: "O(1)",
        handler: Handler::Server(ServerCommand::Multi),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "UNWATCH",
        since: "2.2.0",
        group: Group::Transactions,
        arity: Arity::exactly(1),
        flags: QUICK.or(Flags::LOADING_FILES),
        summary: "Stops watching all keys.",
        complexity: "O(1)",
        handler: Handler::Server(ServerCommand::Unwatch),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "WATCH",
        since: "2.2.0",
        group: Group::Transactions,
        arity: Arity::at_least(2),
        flags: QUICK.or(Flags::STATEFUL).or(Flags::LOADING_FILES),
        keys: &[KeySpec::rest(1, Access::ReadMeta)],
        summary: "Watches keys, so that the next transaction aborts if any of them changes.",
        complexity: "O(N)",
        args: &[Arg::key("key").multiple()],
        handler: Handler::Server(ServerCommand::Watch),
        ..CommandSpec::BASE
    },
];

//! The declaration of BACKUP.

use crate::command::spec::{Arg, Arity, CommandSpec, Flags, Group, Handler, ServerCommand, Subcommand};

const CHANGE: Flags = Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_MULTI);

pub(in crate::command) static COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "BACKUP",
    since: "0.1.0",
    group: Group::Server,
    arity: Arity::at_least(2),
    summary: "Controls backups to the archive at backup-url.",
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
            name: "MARK",
            since: "0.1.0",
            arity: Arity::at_least(3),
            flags: CHANGE,
            summary: "Names the current state, waits until it can be restored, and returns its time.",
            complexity: "O(1)",
            args: &[Arg::string("name"), Arg::word("keep", "KEEP").optional()],
            tips: &["nondeterministic_output"],
            ..Subcommand::BASE
        },
        Subcommand {
            name: "NOW",
            since: "0.1.0",
            arity: Arity::exactly(2),
            flags: CHANGE,
            summary: "Starts a full backup in the background and returns its ID.",
            complexity: "O(1)",
            tips: &["nondeterministic_output"],
            ..Subcommand::BASE
        },
        Subcommand {
            name: "RELEASE",
            since: "0.6.0",
            arity: Arity::exactly(3),
            flags: CHANGE,
            summary: "Lets retention delete a mark that was taken with KEEP.",
            complexity: "O(1)",
            args: &[Arg::string("name")],
            ..Subcommand::BASE
        },
        Subcommand {
            name: "STATUS",
            since: "0.1.0",
            arity: Arity::at_least(2),
            flags: Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::STALE),
            summary: "Returns the state of backups and the progress of a running one.",
            complexity: "O(1)",
            args: &[Arg::word("text", "TEXT").optional()],
            tips: &["nondeterministic_output"],
            ..Subcommand::BASE
        },
        Subcommand {
            name: "TAKEOVER",
            since: "0.6.0",
            arity: Arity::at_least(2),
            flags: CHANGE,
            summary: "Makes this server or cluster the writer of the archive. The old writer refuses writes, except with NOFENCE.",
            complexity: "O(1)",
            args: &[Arg::one_of("fencing", &[Arg::word("fence", "FENCE"), Arg::word("nofence", "NOFENCE")]).optional()],
            ..Subcommand::BASE
        },
        Subcommand {
            name: "UNFENCE",
            since: "0.8.0",
            arity: Arity::exactly(2),
            flags: CHANGE,
            summary: "Lets a fenced server or cluster accept writes again.",
            complexity: "O(1)",
            ..Subcommand::BASE
        },
    ],
    handler: Handler::Server(ServerCommand::Backup),
    ..CommandSpec::BASE
}];

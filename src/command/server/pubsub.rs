//! Declarations of the pub/sub commands.

use crate::command::spec::{
    Access, Arg, Arity, CommandSpec, Flags, Group, Handler, KeySpec, ServerCommand, Subcommand,
};

const LOOKS: Flags = Flags::PUBSUB.or(Flags::LOADING).or(Flags::STALE);
const SUBSCRIBES: Flags = LOOKS.or(Flags::NOSCRIPT);
const PUBLISHES: Flags = LOOKS.or(Flags::FAST).or(Flags::MAY_REPLICATE);

/// PUBLISH or SPUBLISH inside a MULTI block. It is declared as a read, so it goes to the leader with its block but is
/// not a write. A logged block publishes the message when it is applied. The handler runs only outside the log, and its
/// reply of -1 tells the client's node that the message has not been sent.
const IN_BLOCK: CommandSpec = CommandSpec {
    group: Group::Pubsub,
    arity: Arity::exactly(3),
    flags: PUBLISHES,
    handler: Handler::Read(|_, _, reply| {
        reply.integer(-1);
        Ok(())
    }),
    ..CommandSpec::BASE
};
static IN_BLOCKS: [CommandSpec; 2] = [
    CommandSpec { name: "PUBLISH", ..IN_BLOCK },
    CommandSpec { name: "SPUBLISH", flags: PUBLISHES.or(Flags::SHARDED_MESSAGE), ..IN_BLOCK },
];

impl CommandSpec {
    #[inline]
    pub(crate) fn is_message(&self) -> bool {
        self.group == Group::Pubsub && self.flags.has(Flags::MAY_REPLICATE)
    }

    /// Returns the MULTI variant of PUBLISH or SPUBLISH. Other commands are unchanged.
    #[inline]
    pub(crate) fn in_block(&'static self) -> &'static Self {
        if self.is_message() { &IN_BLOCKS[usize::from(self.is_sharded_message())] } else { self }
    }
}

pub(in crate::command) static COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "SUBSCRIBE",
        since: "2.0.0",
        group: Group::Pubsub,
        arity: Arity::at_least(2),
        flags: SUBSCRIBES,
        summary: "Subscribes the connection to channels.",
        complexity: "O(N)",
        args: &[Arg::string("channel").multiple()],
        handler: Handler::Server(ServerCommand::Subscribe),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "UNSUBSCRIBE",
        since: "2.0.0",
        group: Group::Pubsub,
        arity: Arity::at_least(1),
        flags: SUBSCRIBES,
        summary: "Unsubscribes from the given channels, or from all.",
        complexity: "O(N)",
        args: &[Arg::string("channel").optional().multiple()],
        handler: Handler::Server(ServerCommand::Unsubscribe),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "PUBLISH",
        since: "2.0.0",
        group: Group::Pubsub,
        arity: Arity::exactly(3),
        flags: PUBLISHES,
        summary: "Sends a message to the subscribers of a channel.",
        complexity: "O(N+M)",
        args: &[Arg::string("channel"), Arg::string("message")],
        handler: Handler::Server(ServerCommand::Publish),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "PSUBSCRIBE",
        since: "2.0.0",
        group: Group::Pubsub,
        arity: Arity::at_least(2),
        flags: SUBSCRIBES,
        summary: "Subscribes the connection to channel patterns.",
        complexity: "O(N)",
        args: &[Arg::pattern("pattern").multiple()],
        handler: Handler::Server(ServerCommand::Psubscribe),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "PUNSUBSCRIBE",
        since: "2.0.0",
        group: Group::Pubsub,
        arity: Arity::at_least(1),
        flags: SUBSCRIBES,
        summary: "Unsubscribes from the given channel patterns, or from all.",
        complexity: "O(N)",
        args: &[Arg::pattern("pattern").optional().multiple()],
        handler: Handler::Server(ServerCommand::Punsubscribe),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "SSUBSCRIBE",
        since: "7.0.0",
        group: Group::Pubsub,
        arity: Arity::at_least(2),
        flags: SUBSCRIBES,
        keys: &[KeySpec::rest(1, Access::Channel)],
        summary: "Subscribes the connection to shard channels.",
        complexity: "O(N)",
        args: &[Arg::string("shardchannel").multiple()],
        handler: Handler::Server(ServerCommand::Ssubscribe),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "SUNSUBSCRIBE",
        since: "7.0.0",
        group: Group::Pubsub,
        arity: Arity::at_least(1),
        flags: SUBSCRIBES,
        keys: &[KeySpec::rest(1, Access::Channel)],
        summary: "Unsubscribes from the given shard channels, or from all.",
        complexity: "O(N)",
        args: &[Arg::string("shardchannel").optional().multiple()],
        handler: Handler::Server(ServerCommand::Sunsubscribe),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "SPUBLISH",
        since: "7.0.0",
        group: Group::Pubsub,
        arity: Arity::exactly(3),
        flags: PUBLISHES.or(Flags::SHARDED_MESSAGE),
        keys: &[KeySpec::one(1, Access::Channel)],
        summary: "Sends a message to the subscribers of a shard channel.",
        complexity: "O(N)",
        args: &[Arg::string("shardchannel"), Arg::string("message")],
        handler: Handler::Server(ServerCommand::Spublish),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "PUBSUB",
        since: "2.8.0",
        group: Group::Pubsub,
        arity: Arity::at_least(2),
        flags: Flags::LOADING_FILES,
        summary: "Inspects the state of pub/sub.",
        complexity: "O(1)",
        subcommands: &[
            Subcommand {
                name: "CHANNELS",
                since: "2.8.0",
                arity: Arity::at_least(2),
                flags: LOOKS,
                summary: "Lists the channels that have subscribers.",
                complexity: "O(N)",
                args: &[Arg::pattern("pattern").optional()],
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
                name: "NUMPAT",
                since: "2.8.0",
                arity: Arity::exactly(2),
                flags: LOOKS,
                summary: "Counts the patterns that have subscribers.",
                complexity: "O(1)",
                ..Subcommand::BASE
            },
            Subcommand {
                name: "NUMSUB",
                since: "2.8.0",
                arity: Arity::at_least(2),
                flags: LOOKS,
                summary: "Counts the subscribers of channels.",
                complexity: "O(N)",
                args: &[Arg::string("channel").optional().multiple()],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "SHARDCHANNELS",
                since: "7.0.0",
                arity: Arity::at_least(2),
                flags: LOOKS,
                summary: "Lists the shard channels that have subscribers.",
                complexity: "O(N)",
                args: &[Arg::pattern("pattern").optional()],
                ..Subcommand::BASE
            },
            Subcommand {
                name: "SHARDNUMSUB",
                since: "7.0.0",
                arity: Arity::at_least(2),
                flags: LOOKS,
                summary: "Counts the subscribers of shard channels.",
                complexity: "O(N)",
                args: &[Arg::string("shardchannel").optional().multiple()],
                ..Subcommand::BASE
            },
        ],
        handler: Handler::Server(ServerCommand::Pubsub),
        ..CommandSpec::BASE
    },
];

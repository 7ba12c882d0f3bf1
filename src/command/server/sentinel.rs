//! Declarations of SENTINEL and FAILOVER.

use crate::command::spec::{Arg, Arity, CommandSpec, Flags, Group, Handler, ServerCommand, Subcommand};

const NAME: &[Arg] = &[Arg::string("master-name")];

const fn look(name: &'static str, since: &'static str, summary: &'static str, args: &'static [Arg]) -> Subcommand {
    let (arity, flags) = (Arity::exactly(2 + args.len() as i16), Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE));
    Subcommand { name, since, arity, flags, summary, complexity: "O(N)", args, ..Subcommand::BASE }
}

pub(super) const SENTINEL: CommandSpec = CommandSpec {
    name: "SENTINEL",
    since: "2.8.4",
    group: Group::Cluster,
    arity: Arity::at_least(2),
    flags: Flags::NOSCRIPT,
    summary: "Tells Sentinel clients which node to use.",
    complexity: "O(N)",
    subcommands: &[
        look("CKQUORUM", "2.8.4", "Checks that a majority of the nodes is up.", NAME),
        look("GET-MASTER-ADDR-BY-NAME", "2.8.4", "Returns the address of the master.", NAME),
        look("GET-PRIMARY-ADDR-BY-NAME", "8.0.0", "Returns the address of the master.", NAME),
        look("HELP", "6.2.0", "Describes the subcommands.", &[]),
        look("MASTER", "2.8.4", "Describes the master.", NAME),
        look("MASTERS", "2.8.4", "Describes the master under each of its names.", &[]),
        look("MYID", "6.2.0", "Returns the name of this node.", &[]),
        look("PRIMARIES", "8.0.0", "Describes the master under each of its names.", &[]),
        look("PRIMARY", "8.0.0", "Describes the master.", NAME),
        look("REPLICAS", "5.0.0", "Returns an empty list, because every node accepts writes.", NAME),
        look("SENTINELS", "2.8.4", "Describes all nodes but this one.", NAME),
        look("SLAVES", "2.8.0", "Returns an empty list, because every node accepts writes.", NAME),
    ],
    handler: Handler::Server(ServerCommand::Sentinel),
    ..CommandSpec::BASE
};

pub(super) const FAILOVER: CommandSpec = CommandSpec {
    name: "FAILOVER",
    since: "6.2.0",
    group: Group::Server,
    arity: Arity::at_least(1),
    flags: Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::STALE),
    summary: "Always fails: a cluster has CLUSTER FAILOVER, and a standalone server cannot swap roles with a Redis replica.",
    complexity: "O(1)",
    args: &[
        Arg::block("target", &[Arg::string("host"), Arg::integer("port"), Arg::word("force", "FORCE").optional()])
            .after("TO")
            .optional(),
        Arg::word("abort", "ABORT").optional(),
        Arg::integer("milliseconds").after("TIMEOUT").optional(),
    ],
    handler: Handler::Server(ServerCommand::Failover),
    ..CommandSpec::BASE
};

//! Declarations of the cluster commands.

use crate::command::spec::{Arg, Arity, CommandSpec, Flags, Group, Handler, ServerCommand, Subcommand};

const LOOK: Flags = Flags::LOADING.or(Flags::STALE);
const CHANGE: Flags = Flags::NO_ASYNC_LOADING.or(Flags::ADMIN).or(Flags::STALE);
/// The arity of subcommands whose handler checks the number of arguments.
const ANY_ARGS: Arity = Arity::at_least(2);

const fn look(name: &'static str, since: &'static str, summary: &'static str, args: &'static [Arg]) -> Subcommand {
    let arity = Arity::exactly(2 + args.len() as i16);
    Subcommand { name, since, arity, flags: LOOK, summary, complexity: "O(N)", args, ..Subcommand::BASE }
}

/// Declares a read-only subcommand that Redis classifies as `@admin`.
const fn admin_read_subcommand(
    name: &'static str,
    since: &'static str,
    summary: &'static str,
    args: &'static [Arg],
) -> Subcommand {
    Subcommand { flags: LOOK.or(Flags::ADMIN), ..look(name, since, summary, args) }
}

const fn change(
    name: &'static str,
    since: &'static str,
    arity: Arity,
    summary: &'static str,
    args: &'static [Arg],
) -> Subcommand {
    Subcommand { name, since, arity, flags: CHANGE, summary, complexity: "O(N)", args, ..Subcommand::BASE }
}

const SLOT_RANGES: &[Arg] = &[Arg::block("range", &[Arg::integer("start-slot"), Arg::integer("end-slot")]).multiple()];

const fn with_flags(flags: Flags, subcommand: Subcommand) -> Subcommand {
    Subcommand { flags, ..subcommand }
}

const fn varying(subcommand: Subcommand) -> Subcommand {
    Subcommand { tips: &["nondeterministic_output"], ..subcommand }
}

/// Declares a cluster-wide report, returned as text or JSON.
const fn report(name: &'static str, summary: &'static str) -> Subcommand {
    const JSON: &[Arg] = &[Arg::word("json", "JSON").optional()];
    Subcommand { arity: Arity::at_least(2), ..look(name, "7.0.0", summary, JSON) }
}

const DRY_RUN: Arg = Arg::word("dry-run", "DRY-RUN").optional();
const DRY_RUN_WITH_ZONES: Arg = Arg::block("dry-run", &[ZONES]).after("DRY-RUN").optional();
const ZONES: Arg = Arg::string("zone").after("ZONE").optional().multiple().repeated_token();
const SHARD_COUNT: Arg = Arg::one_of("shards", &[Arg::integer("count").shown_as("shards"), Arg::word("auto", "AUTO")]);
const MEMBER: Arg = Arg::string("node");
const NEW_NODE: Arg = Arg::block(
    "newcomer",
    &[Arg::string("node-id"), Arg::string("host"), Arg::integer("port"), Arg::integer("bus-port")],
);
const SLOT_FILTER: Arg = Arg::one_of(
    "filter",
    &[
        Arg::block("slotsrange", &[Arg::integer("start-slot"), Arg::integer("end-slot")]).after("SLOTSRANGE"),
        Arg::block(
            "orderby",
            &[
                Arg::string("metric"),
                Arg::integer("limit").after("LIMIT").optional(),
                Arg::one_of("order", &[Arg::word("asc", "ASC"), Arg::word("desc", "DESC")]).optional(),
            ],
        )
        .after("ORDERBY"),
    ],
);

pub(in crate::command) static COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "ASKING",
        since: "3.0.0",
        group: Group::Cluster,
        arity: Arity::exactly(1),
        flags: Flags::FAST.or(Flags::CONNECTION).or(Flags::STATEFUL),
        summary: "Signals that the next command follows an ASK redirect.",
        complexity: "O(1)",
        handler: Handler::Server(ServerCommand::Asking),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "CLUSTER",
        since: "3.0.0",
        group: Group::Cluster,
        arity: Arity::at_least(2),
        flags: Flags::BEYOND_MAXCLIENTS,
        summary: "Inspects and manages the cluster.",
        complexity: "O(N)",
        subcommands: &[
            change(
                "ACCEPT-LOSS",
                "7.0.0",
                Arity::exactly(2),
                "Accepts data loss like FAILOVER TAKEOVER, without taking any leadership. Sent by `kvorum cluster recover`.",
                &[],
            ),
            change(
                "ADD-NODE",
                "7.0.0",
                ANY_ARGS,
                "Adds nodes. Sent by `kvorum cluster add-node`.",
                &[DRY_RUN_WITH_ZONES, NEW_NODE.multiple()],
            ),
            change(
                "ADDSLOTS",
                "3.0.0",
                Arity::at_least(3),
                "Not supported: the cluster assigns slots automatically.",
                &[Arg::integer("slot").multiple()],
            ),
            change(
                "ADDSLOTSRANGE",
                "7.0.0",
                Arity::at_least(4),
                "Not supported: the cluster assigns slots automatically.",
                SLOT_RANGES,
            ),
            change(
                "ADOPT",
                "7.0.0",
                ANY_ARGS,
                "Restarts an empty node as a lost member. Sent by `kvorum cluster recover`.",
                &[Arg::string("cluster-id"), Arg::string("node-id"), NEW_NODE.multiple()],
            ),
            change("BALANCE", "7.0.0", ANY_ARGS, "Shows the load of the nodes and balances it.", &[DRY_RUN]),
            varying(change(
                "BUMPEPOCH",
                "3.0.0",
                Arity::exactly(2),
                "Not supported: the cluster manages epochs automatically.",
                &[],
            )),
            change("CANCEL", "7.0.0", ANY_ARGS, "Cancels a job.", &[Arg::integer("job")]),
            change(
                "CONVERT",
                "7.0.0",
                ANY_ARGS,
                "Converts a standalone server to a cluster. Sent by `kvorum cluster create`.",
                &[Arg::integer("replicas"), NEW_NODE],
            ),
            varying(admin_read_subcommand(
                "COUNT-FAILURE-REPORTS",
                "3.0.0",
                "Always returns 0: kvorum does not gossip failure reports.",
                &[Arg::string("node-id")],
            )),
            with_flags(
                Flags::STALE,
                look(
                    "COUNTKEYSINSLOT",
                    "3.0.0",
                    "Returns the number of keys in a slot that this node leads.",
                    &[Arg::integer("slot")],
                ),
            ),
            change(
                "CREATE",
                "7.0.0",
                ANY_ARGS,
                "Creates a cluster. Sent by `kvorum cluster create`.",
                &[SHARD_COUNT, Arg::integer("replicas"), NEW_NODE.multiple()],
            ),
            change(
                "DELSLOTS",
                "3.0.0",
                Arity::at_least(3),
                "Not supported: the cluster assigns slots automatically.",
                &[Arg::integer("slot").multiple()],
            ),
            change(
                "DELSLOTSRANGE",
                "7.0.0",
                Arity::at_least(4),
                "Not supported: the cluster assigns slots automatically.",
                SLOT_RANGES,
            ),
            look("DESCRIBE", "7.0.0", "Describes this node. Sent by `kvorum cluster create`.", &[]),
            change("DRAIN", "7.0.0", ANY_ARGS, "Keeps leaders off a node until it restarts.", &[DRY_RUN, MEMBER]),
            change(
                "FAILOVER",
                "3.0.0",
                ANY_ARGS,
                "Makes this node the leader of every shard that it has a replica of. TAKEOVER can lose writes.",
                &[Arg::one_of("options", &[Arg::word("force", "FORCE"), Arg::word("takeover", "TAKEOVER")]).optional()],
            ),
            change(
                "FLUSHSLOTS",
                "3.0.0",
                Arity::exactly(2),
                "Not supported: the cluster assigns slots automatically.",
                &[],
            ),
            change(
                "FORGET",
                "3.0.0",
                Arity::exactly(3),
                "Not supported: use `kvorum cluster remove-node`.",
                &[Arg::string("node-id")],
            ),
            with_flags(
                Flags::STALE,
                varying(look(
                    "GETKEYSINSLOT",
                    "3.0.0",
                    "Returns keys of a slot that this node leads.",
                    &[Arg::integer("slot"), Arg::integer("count")],
                )),
            ),
            Subcommand {
                name: "HELP",
                since: "5.0.0",
                arity: Arity::exactly(2),
                flags: LOOK,
                summary: "Describes the subcommands.",
                complexity: "O(1)",
                ..Subcommand::BASE
            },
            varying(look("INFO", "3.0.0", "Returns the state of the cluster.", &[])),
            report("JOBS", "Returns the jobs and their progress, as text or JSON."),
            look("KEYSLOT", "3.0.0", "Returns the slot of a key.", &[Arg::string("key")]),
            varying(look("LINKS", "7.0.0", "Returns the connections between this node and others.", &[])),
            change(
                "MEET",
                "3.0.0",
                Arity::at_least(4),
                "Not supported: use `kvorum cluster add-node`.",
                &[Arg::string("ip"), Arg::integer("port")],
            ),
            look("MYID", "3.0.0", "Returns the name of this node.", &[]),
            varying(look("MYSHARDID", "7.2.0", "Returns the name of the first shard that this node leads.", &[])),
            varying(look("NODES", "3.0.0", "Returns all nodes with the slots that they lead.", &[])),
            change("PAUSE", "7.0.0", ANY_ARGS, "Stops new replica moves from starting, including repairs.", &[]),
            change(
                "REMOVE-NODE",
                "7.0.0",
                ANY_ARGS,
                "Moves all replicas away from nodes, and removes the nodes.",
                &[
                    DRY_RUN,
                    Arg::word("dead", "DEAD").optional(),
                    Arg::word("force", "FORCE").optional(),
                    MEMBER.multiple(),
                ],
            ),
            change(
                "REPLACE-NODE",
                "7.0.0",
                ANY_ARGS,
                "Moves all replicas of a node to a new node.",
                &[DRY_RUN_WITH_ZONES, MEMBER, NEW_NODE],
            ),
            varying(admin_read_subcommand(
                "REPLICAS",
                "5.0.0",
                "Returns the nodes that are listed as replicas of a node.",
                &[Arg::string("node-id")],
            )),
            change(
                "REPLICATE",
                "3.0.0",
                Arity::exactly(3),
                "Not supported: the cluster places replicas automatically.",
                &[Arg::string("node-id")],
            ),
            with_flags(
                Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::STALE),
                change(
                    "RESET",
                    "3.0.0",
                    ANY_ARGS,
                    "Not supported: restart the node with an empty data directory.",
                    &[],
                ),
            ),
            change(
                "RESHARD",
                "7.0.0",
                ANY_ARGS,
                "Pins the number of shards, or makes it automatic.",
                &[DRY_RUN, SHARD_COUNT],
            ),
            change("RESUME", "7.0.0", ANY_ARGS, "Resumes replica moves after CLUSTER PAUSE.", &[]),
            change(
                "SAVECONFIG",
                "3.0.0",
                Arity::exactly(2),
                "Does nothing: the cluster's metadata is always saved to disk.",
                &[],
            ),
            change(
                "SET-CONFIG-EPOCH",
                "3.0.0",
                Arity::exactly(3),
                "Not supported: the cluster manages epochs automatically.",
                &[Arg::integer("epoch")],
            ),
            change(
                "SETSLOT",
                "3.0.0",
                Arity::at_least(4),
                "Not supported: the cluster assigns slots automatically.",
                &[Arg::integer("slot"), Arg::string("action").multiple()],
            ),
            Subcommand {
                arity: Arity::at_least(2),
                ..varying(look(
                    "SHARDS",
                    "7.0.0",
                    "Returns each primary with its slots and replicas, or with RAFT each Raft group.",
                    &[Arg::word("raft", "RAFT").optional()],
                ))
            },
            varying(admin_read_subcommand(
                "SLAVES",
                "3.0.0",
                "Returns the nodes that are listed as replicas of a node.",
                &[Arg::string("node-id")],
            )),
            Subcommand {
                arity: Arity::at_least(4),
                tips: &["nondeterministic_output", "request_policy:all_shards"],
                ..look(
                    "SLOT-STATS",
                    "8.0.0",
                    "Returns keys and load of the slots that this node leads.",
                    &[SLOT_FILTER],
                )
            },
            varying(look("SLOTS", "3.0.0", "Returns the mapping of slots to nodes.", &[])),
            report("STATUS", "Returns the health of the cluster, its nodes and its shards, as text or JSON."),
            change(
                "UNSET",
                "7.0.0",
                ANY_ARGS,
                "Removes the cluster-wide value of a setting, so that each node uses its own.",
                &[Arg::string("setting")],
            ),
        ],
        handler: Handler::Server(ServerCommand::Cluster),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "READONLY",
        since: "3.0.0",
        group: Group::Cluster,
        arity: Arity::exactly(1),
        flags: LOOK.or(Flags::FAST).or(Flags::CONNECTION).or(Flags::STATEFUL),
        summary: "Lets followers answer this connection's reads, which remain linearizable.",
        complexity: "O(1)",
        handler: Handler::Server(ServerCommand::Readonly),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "READWRITE",
        since: "3.0.0",
        group: Group::Cluster,
        arity: Arity::exactly(1),
        flags: LOOK.or(Flags::FAST).or(Flags::CONNECTION).or(Flags::STATEFUL),
        summary: "Resets the connection's read policy, undoing READONLY.",
        complexity: "O(1)",
        handler: Handler::Server(ServerCommand::Readwrite),
        ..CommandSpec::BASE
    },
    super::sentinel::FAILOVER,
    super::sentinel::SENTINEL,
];

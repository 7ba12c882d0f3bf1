//! Declarations of the stream commands.

use super::add::{xadd, xdel, xsetid, xtrim};
use super::claim::{xautoclaim, xclaim};
use super::delete::{xackdel, xdelex};
use super::group_read::xreadgroup;
use super::groups::{xack, xgroup};
use super::idempotence::{xcfgset, xidmprecord};
use super::info::xinfo;
use super::pending::xpending;
use super::range::{xlen, xrange, xrevrange};
use super::read::xread;
use super::release::xnack;
use crate::command::spec::{
    Access, Arg, Arity, CommandSpec, Flags, Group, Handler, Holds, KeySpec, MultiKey, Subcommand, TimeoutArg, Waits,
};
use crate::storage::Kind;

const BLOCK: Arg = Arg::integer("milliseconds").after("BLOCK").optional();
const STREAMS: Arg =
    Arg::block("streams", &[Arg::key("key").multiple(), Arg::string("ID").shown_as("id").multiple()]).after("STREAMS");
const TRIM_PARTS: &[Arg] = &[
    Arg::one_of("strategy", &[Arg::word("maxlen", "MAXLEN"), Arg::word("minid", "MINID")]),
    Arg::one_of("operator", &[Arg::word("equal", "="), Arg::word("approximately", "~")]).optional(),
    Arg::string("threshold"),
    Arg::integer("count").after("LIMIT").optional(),
];
const NEW_GROUP_ID: Arg = Arg::one_of("id-selector", &[Arg::string("ID").shown_as("id"), Arg::word("new-id", "$")]);
const ENTRIES_READ: Arg = Arg::integer("entriesread").shown_as("entries-read").after("ENTRIESREAD").optional();
const IDS: Arg = Arg::string("ID").shown_as("id").multiple();
const COUNTED_IDS: Arg = Arg::block("ids", &[Arg::integer("numids"), IDS]).after("IDS");
const REFERENCES: Arg = Arg::one_of(
    "condition",
    &[Arg::word("keepref", "KEEPREF"), Arg::word("delref", "DELREF"), Arg::word("acked", "ACKED")],
)
.optional();

pub(in crate::command) static COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "XACK",
        since: "5.0.0",
        group: Group::Stream,
        arity: Arity::at_least(4),
        flags: Flags::WRITE.or(Flags::FAST),
        keys: &[KeySpec::one(1, Access::Update)],
        summary: "Acknowledges entries that were delivered to consumers of a group.",
        complexity: "O(1)",
        args: &[Arg::key("key"), Arg::string("group"), IDS],
        holds: Holds::Arguments,
        handler: Handler::Write(xack),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "XACKDEL",
        since: "8.2.0",
        group: Group::Stream,
        arity: Arity::at_least(6),
        flags: Flags::WRITE.or(Flags::FAST),
        keys: &[KeySpec::one(1, Access::Remove)],
        summary: "Acknowledges entries for a group and removes them from the stream.",
        complexity: "O(1) for each ID and group",
        args: &[Arg::key("key"), Arg::string("group"), REFERENCES, COUNTED_IDS],
        holds: Holds::Arguments,
        handler: Handler::Write(xackdel),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "XADD",
        since: "5.0.0",
        group: Group::Stream,
        arity: Arity::at_least(5),
        flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::FAST).or(Flags::PLAIN_PUSH),
        keys: &[KeySpec::one(1, Access::Update)],
        summary: "Appends an entry to a stream, creating the key if it does not exist.",
        complexity: "O(1)",
        args: &[
            Arg::key("key"),
            Arg::word("nomkstream", "NOMKSTREAM").optional(),
            REFERENCES,
            Arg::one_of(
                "idmp",
                &[
                    Arg::string("pid").after("IDMPAUTO"),
                    Arg::block("idmp", &[Arg::string("pid"), Arg::string("iid")]).after("IDMP"),
                ],
            )
            .optional(),
            Arg::block("trim", TRIM_PARTS).optional(),
            Arg::one_of("id-selector", &[Arg::word("auto-id", "*"), Arg::string("ID").shown_as("id")]),
            Arg::block("data", &[Arg::string("field"), Arg::string("value")]).multiple(),
        ],
        tips: &["nondeterministic_output"],
        holds: Holds::STREAM_TRIM,
        handler: Handler::Write(xadd),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "XAUTOCLAIM",
        since: "6.2.0",
        group: Group::Stream,
        arity: Arity::at_least(6),
        flags: Flags::WRITE.or(Flags::FAST).or(Flags::ANSWERS_VALUE),
        keys: &[KeySpec::one(1, Access::Remove)],
        summary: "Finds idle pending entries and transfers them to a consumer.",
        complexity: "O(1)",
        args: &[
            Arg::key("key"),
            Arg::string("group"),
            Arg::string("consumer"),
            Arg::string("min-idle-time"),
            Arg::string("start"),
            Arg::COUNT,
            Arg::word("justid", "JUSTID").optional(),
        ],
        tips: &["nondeterministic_output"],
        holds: Holds::COUNT_OPTION,
        handler: Handler::Write(xautoclaim),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "XCFGSET",
        since: "8.6.0",
        group: Group::Stream,
        arity: Arity::at_least(2),
        flags: Flags::WRITE.or(Flags::FAST),
        keys: &[KeySpec::one(1, Access::Update)],
        summary: "Sets for how long a stream remembers idempotent IDs, and how many. A change forgets them all.",
        complexity: "O(N) where N is the number of idempotent IDs",
        args: &[
            Arg::key("key"),
            Arg::integer("idmp-duration").after("IDMP-DURATION").optional(),
            Arg::integer("idmp-maxsize").after("IDMP-MAXSIZE").optional(),
        ],
        holds: Holds::Arguments,
        handler: Handler::Write(xcfgset),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "XCLAIM",
        since: "5.0.0",
        group: Group::Stream,
        arity: Arity::at_least(6),
        flags: Flags::WRITE.or(Flags::FAST).or(Flags::ANSWERS_VALUE),
        keys: &[KeySpec::one(1, Access::Update)],
        summary: "Transfers the given pending entries to a consumer.",
        complexity: "O(log(N))",
        args: &[
            Arg::key("key"),
            Arg::string("group"),
            Arg::string("consumer"),
            Arg::string("min-idle-time"),
            IDS,
            Arg::integer("ms").after("IDLE").optional(),
            Arg::unix_time("unix-time-milliseconds").after("TIME").optional(),
            Arg::integer("count").after("RETRYCOUNT").optional(),
            Arg::word("force", "FORCE").optional(),
            Arg::word("justid", "JUSTID").optional(),
            Arg::string("lastid").after("LASTID").optional(),
        ],
        tips: &["nondeterministic_output"],
        holds: Holds::Arguments,
        handler: Handler::Write(xclaim),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "XDEL",
        since: "5.0.0",
        group: Group::Stream,
        arity: Arity::at_least(3),
        flags: Flags::WRITE.or(Flags::FAST).or(Flags::SEES_DELIVERIES),
        keys: &[KeySpec::one(1, Access::Remove)],
        summary: "Removes entries from a stream and returns the number removed.",
        complexity: "O(1)",
        args: &[Arg::key("key"), IDS],
        holds: Holds::Arguments,
        handler: Handler::Write(xdel),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "XDELEX",
        since: "8.2.0",
        group: Group::Stream,
        arity: Arity::at_least(5),
        flags: Flags::WRITE.or(Flags::FAST).or(Flags::SEES_DELIVERIES),
        keys: &[KeySpec::one(1, Access::Remove)],
        summary: "Removes entries from a stream, with control over their references in consumer groups.",
        complexity: "O(1) for each ID and group",
        args: &[Arg::key("key"), REFERENCES, COUNTED_IDS],
        holds: Holds::Arguments,
        handler: Handler::Write(xdelex),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "XGROUP",
        since: "5.0.0",
        group: Group::Stream,
        arity: Arity::at_least(2),
        flags: Flags::WRITE.or(Flags::SEES_DELIVERIES),
        summary: "Manages consumer groups.",
        complexity: "O(1), and O(N) for DESTROY where N is the number of pending entries",
        subcommands: XGROUP,
        holds: Holds::CONSUMER,
        handler: Handler::Write(xgroup),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "XIDMPRECORD",
        since: "8.6.2",
        group: Group::Stream,
        arity: Arity::exactly(5),
        flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::FAST),
        keys: &[KeySpec::one(1, Access::Update)],
        summary: "Records the producer and idempotent ID of an existing entry. Used by replication and append-only files.",
        complexity: "O(1)",
        args: &[Arg::key("key"), Arg::string("pid"), Arg::string("iid"), Arg::string("stream-id")],
        holds: Holds::Arguments,
        handler: Handler::Write(xidmprecord),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "XINFO",
        since: "5.0.0",
        group: Group::Stream,
        arity: Arity::at_least(2),
        flags: Flags::READONLY.or(Flags::SEES_DELIVERIES).or(Flags::TIME_DEPENDENT),
        summary: "Inspects streams, consumer groups and consumers.",
        complexity: "O(1), and O(N) for STREAM key FULL",
        subcommands: XINFO,
        handler: Handler::Read(xinfo),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "XLEN",
        since: "5.0.0",
        group: Group::Stream,
        arity: Arity::exactly(2),
        flags: Flags::READONLY.or(Flags::FAST),
        keys: &[KeySpec::one(1, Access::ReadMeta)],
        summary: "Returns the number of entries in a stream.",
        complexity: "O(1)",
        args: &[Arg::key("key")],
        handler: Handler::Read(xlen),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "XNACK",
        since: "8.8.0",
        group: Group::Stream,
        arity: Arity::at_least(7),
        flags: Flags::WRITE.or(Flags::FAST),
        keys: &[KeySpec::one(1, Access::Update)],
        summary: "Releases pending entries, so that any consumer of the group can claim them at once.",
        complexity: "O(1) for each ID",
        args: &[
            Arg::key("key"),
            Arg::string("group"),
            Arg::one_of(
                "mode",
                &[Arg::word("silent", "SILENT"), Arg::word("fail", "FAIL"), Arg::word("fatal", "FATAL")],
            ),
            COUNTED_IDS,
            Arg::integer("count").after("RETRYCOUNT").optional(),
            Arg::word("force", "FORCE").optional(),
        ],
        holds: Holds::Arguments,
        handler: Handler::Write(xnack),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "XPENDING",
        since: "5.0.0",
        group: Group::Stream,
        arity: Arity::at_least(3),
        flags: Flags::READONLY.or(Flags::SEES_DELIVERIES).or(Flags::TIME_DEPENDENT),
        keys: &[KeySpec::one(1, Access::Read)],
        summary: "Returns a consumer group's pending entries: delivered, but not acknowledged.",
        complexity: "O(N)",
        args: &[
            Arg::key("key"),
            Arg::string("group"),
            Arg::block(
                "filters",
                &[
                    Arg::integer("min-idle-time").after("IDLE").optional(),
                    Arg::string("start"),
                    Arg::string("end"),
                    Arg::integer("count"),
                    Arg::string("consumer").optional(),
                ],
            )
            .optional(),
        ],
        tips: &["nondeterministic_output"],
        handler: Handler::Read(xpending),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "XRANGE",
        since: "5.0.0",
        group: Group::Stream,
        arity: Arity::at_least(4),
        flags: Flags::READONLY,
        keys: &[KeySpec::one(1, Access::Read)],
        summary: "Returns the entries of a stream within a range of IDs.",
        complexity: "O(N)",
        args: &[Arg::key("key"), Arg::string("start"), Arg::string("end"), Arg::COUNT],
        handler: Handler::Read(xrange),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "XREAD",
        since: "5.0.0",
        group: Group::Stream,
        arity: Arity::at_least(4),
        flags: Flags::READONLY.or(Flags::BLOCKING).or(Flags::MOVABLEKEYS),
        keys: &[KeySpec::Keyword { word: "STREAMS", from: 1, limit: 2, access: Access::Read }],
        waits: Some(Waits { timeout: TimeoutArg::Block, kind: Kind::Stream, keys_max: usize::MAX }),
        multi_key: MultiKey::ReadStreams,
        summary: "Returns the entries of streams after the given IDs. Optionally blocks until there are any.",
        complexity: "O(N)",
        args: &[Arg::COUNT, BLOCK, STREAMS],
        handler: Handler::Read(xread),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "XREADGROUP",
        since: "5.0.0",
        group: Group::Stream,
        arity: Arity::at_least(7),
        flags: Flags::WRITE
            .or(Flags::BLOCKING)
            .or(Flags::MOVABLEKEYS)
            .or(Flags::ANSWERS_VALUE)
            .or(Flags::POLLS)
            .or(Flags::SEES_DELIVERIES),
        keys: &[KeySpec::Keyword { word: "STREAMS", from: 4, limit: 2, access: Access::Read }],
        waits: Some(Waits { timeout: TimeoutArg::Block, kind: Kind::Stream, keys_max: usize::MAX }),
        multi_key: MultiKey::ReadStreams,
        summary: "Returns new or pending entries of streams for a consumer in a group. Optionally blocks.",
        complexity: "O(M)",
        args: &[
            Arg::block("group-block", &[Arg::string("group"), Arg::string("consumer")]).after("GROUP"),
            Arg::COUNT,
            BLOCK,
            Arg::integer("min-idle-time").after("CLAIM").optional(),
            Arg::word("noack", "NOACK").optional(),
            STREAMS,
        ],
        holds: Holds::ALL_OR_COUNT,
        handler: Handler::Write(xreadgroup),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "XREVRANGE",
        since: "5.0.0",
        group: Group::Stream,
        arity: Arity::at_least(4),
        flags: Flags::READONLY,
        keys: &[KeySpec::one(1, Access::Read)],
        summary: "Returns the entries of a stream within a range of IDs, in reverse order.",
        complexity: "O(N)",
        args: &[Arg::key("key"), Arg::string("end"), Arg::string("start"), Arg::COUNT],
        handler: Handler::Read(xrevrange),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "XSETID",
        since: "5.0.0",
        group: Group::Stream,
        arity: Arity::at_least(3),
        flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::FAST),
        keys: &[KeySpec::one(1, Access::Update)],
        summary: "Sets the last ID and the counters of a stream.",
        complexity: "O(1)",
        args: &[
            Arg::key("key"),
            Arg::string("last-id"),
            Arg::integer("entries-added").after("ENTRIESADDED").optional(),
            Arg::string("max-deleted-id").after("MAXDELETEDID").optional(),
        ],
        holds: Holds::Arguments,
        handler: Handler::Write(xsetid),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "XTRIM",
        since: "5.0.0",
        group: Group::Stream,
        arity: Arity::at_least(4),
        flags: Flags::WRITE.or(Flags::SEES_DELIVERIES),
        keys: &[KeySpec::one(1, Access::Remove)],
        summary: "Removes the oldest entries of a stream.",
        complexity: "O(N)",
        args: &[Arg::key("key"), Arg::block("trim", TRIM_PARTS), REFERENCES],
        tips: &["nondeterministic_output"],
        holds: Holds::STREAM_TRIM,
        handler: Handler::Write(xtrim),
        ..CommandSpec::BASE
    },
];

const XGROUP: &[Subcommand] = &[
    Subcommand {
        name: "CREATE",
        since: "5.0.0",
        arity: Arity::at_least(5),
        flags: Flags::WRITE.or(Flags::DENYOOM),
        keys: &[KeySpec::one(2, Access::Insert)],
        summary: "Create a new consumer group.",
        complexity: "O(1)",
        args: &[
            Arg::key("key"),
            Arg::string("group").shown_as("groupname"),
            NEW_GROUP_ID,
            Arg::word("mkstream", "MKSTREAM").optional(),
            ENTRIES_READ,
        ],
        ..Subcommand::BASE
    },
    Subcommand {
        name: "CREATECONSUMER",
        since: "6.2.0",
        arity: Arity::exactly(5),
        flags: Flags::WRITE.or(Flags::DENYOOM),
        keys: &[KeySpec::one(2, Access::Insert)],
        summary: "Create a new consumer in the specified group.",
        complexity: "O(1)",
        args: &[Arg::key("key"), Arg::string("group").shown_as("groupname"), Arg::string("consumer")],
        ..Subcommand::BASE
    },
    Subcommand {
        name: "DELCONSUMER",
        since: "5.0.0",
        arity: Arity::exactly(5),
        flags: Flags::WRITE,
        keys: &[KeySpec::one(2, Access::Remove)],
        summary: "Remove the specified consumer.",
        complexity: "O(N)",
        args: &[Arg::key("key"), Arg::string("group").shown_as("groupname"), Arg::string("consumer")],
        ..Subcommand::BASE
    },
    Subcommand {
        name: "DESTROY",
        since: "5.0.0",
        arity: Arity::exactly(4),
        flags: Flags::WRITE,
        keys: &[KeySpec::one(2, Access::Remove)],
        summary: "Remove the specified group.",
        complexity: "O(N)",
        args: &[Arg::key("key"), Arg::string("group").shown_as("groupname")],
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
        name: "SETID",
        since: "5.0.0",
        arity: Arity::at_least(5),
        flags: Flags::WRITE,
        keys: &[KeySpec::one(2, Access::Update)],
        summary: "Set the current group ID and entries_read counter.",
        complexity: "O(1)",
        args: &[Arg::key("key"), Arg::string("group").shown_as("groupname"), NEW_GROUP_ID, ENTRIES_READ],
        ..Subcommand::BASE
    },
];

const XINFO: &[Subcommand] = &[
    Subcommand {
        name: "CONSUMERS",
        since: "5.0.0",
        arity: Arity::exactly(4),
        flags: Flags::READONLY,
        keys: &[KeySpec::one(2, Access::Read)],
        summary: "Show consumers of a group.",
        complexity: "O(1)",
        args: &[Arg::key("key"), Arg::string("group").shown_as("groupname")],
        tips: &["nondeterministic_output"],
    },
    Subcommand {
        name: "GROUPS",
        since: "5.0.0",
        arity: Arity::exactly(3),
        flags: Flags::READONLY,
        keys: &[KeySpec::one(2, Access::Read)],
        summary: "Show the stream consumer groups.",
        complexity: "O(1)",
        args: &[Arg::key("key")],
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
        name: "STREAM",
        since: "5.0.0",
        arity: Arity::at_least(3),
        flags: Flags::READONLY,
        keys: &[KeySpec::one(2, Access::Read)],
        summary: "Show information about the stream.",
        complexity: "O(1)",
        args: &[Arg::key("key"), Arg::block("full-block", &[Arg::word("full", "FULL"), Arg::COUNT]).optional()],
        ..Subcommand::BASE
    },
];

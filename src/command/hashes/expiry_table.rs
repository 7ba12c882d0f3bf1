//! Declarations of the commands for hash field expiry.

use super::field_expiry::{hexpire, hexpireat, hexpiretime, hpersist, hpexpire, hpexpireat, hpexpiretime, hpttl, httl};
use super::getset::{hgetdel, hgetex, hsetex};
use crate::command::spec::{Access, Arg, Arity, CommandSpec, Flags, Group, Handler, Holds, KeySpec};

const FIELDS: Arg = Arg::block("fields", &[Arg::integer("numfields"), Arg::string("field").multiple()]).after("FIELDS");

const CONDITION: Arg = Arg::one_of(
    "condition",
    &[Arg::word("nx", "NX"), Arg::word("xx", "XX"), Arg::word("gt", "GT"), Arg::word("lt", "LT")],
)
.optional();

const READS_EXPIRY: CommandSpec = CommandSpec {
    since: "7.4.0",
    group: Group::Hash,
    arity: Arity::at_least(5),
    flags: Flags::READONLY.or(Flags::FAST),
    keys: &[KeySpec::one(1, Access::Read)],
    complexity: "O(N)",
    args: &[Arg::key("key"), FIELDS],
    ..CommandSpec::BASE
};

const SETS: CommandSpec = CommandSpec {
    since: "7.4.0",
    group: Group::Hash,
    arity: Arity::at_least(6),
    flags: Flags::WRITE.or(Flags::DENYOOM_BELOW_REDIS_8).or(Flags::FAST),
    keys: &[KeySpec::one(1, Access::Update)],
    complexity: "O(N)",
    ..CommandSpec::BASE
};

pub(in crate::command) static COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "HEXPIRE",
        summary: "Sets the time to live of hash fields, in seconds.",
        args: &[Arg::key("key"), Arg::integer("seconds"), CONDITION, FIELDS],
        holds: Holds::Arguments,
        handler: Handler::Write(hexpire),
        ..SETS
    },
    CommandSpec {
        name: "HEXPIREAT",
        summary: "Sets the expiry of hash fields to a Unix time in seconds.",
        args: &[Arg::key("key"), Arg::unix_time("unix-time-seconds"), CONDITION, FIELDS],
        holds: Holds::Arguments,
        handler: Handler::Write(hexpireat),
        ..SETS
    },
    CommandSpec {
        name: "HEXPIRETIME",
        summary: "Returns the expiry of hash fields as a Unix time in seconds.",
        handler: Handler::Read(hexpiretime),
        ..READS_EXPIRY
    },
    CommandSpec {
        name: "HGETDEL",
        since: "8.0.0",
        group: Group::Hash,
        arity: Arity::at_least(5),
        flags: Flags::WRITE.or(Flags::FAST).or(Flags::ANSWERS_VALUE),
        keys: &[KeySpec::one(1, Access::Take)],
        summary: "Returns the values of hash fields and deletes the fields.",
        complexity: "O(N)",
        args: &[Arg::key("key"), FIELDS],
        holds: Holds::Arguments,
        handler: Handler::Write(hgetdel),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "HGETEX",
        since: "8.0.0",
        group: Group::Hash,
        arity: Arity::at_least(5),
        flags: Flags::WRITE.or(Flags::FAST).or(Flags::ANSWERS_VALUE),
        keys: &[KeySpec::one(1, Access::ReadWrite)],
        summary: "Returns the values of hash fields, and optionally sets their expiry.",
        complexity: "O(N)",
        args: &[
            Arg::key("key"),
            Arg::one_of(
                "expiration",
                &[
                    Arg::integer("seconds").after("EX"),
                    Arg::integer("milliseconds").after("PX"),
                    Arg::unix_time("unix-time-seconds").after("EXAT"),
                    Arg::unix_time("unix-time-milliseconds").after("PXAT"),
                    Arg::word("persist", "PERSIST"),
                ],
            )
            .optional(),
            FIELDS,
        ],
        holds: Holds::Arguments,
        handler: Handler::Write(hgetex),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "HPERSIST",
        since: "7.4.0",
        group: Group::Hash,
        arity: Arity::at_least(5),
        flags: Flags::WRITE.or(Flags::FAST),
        keys: &[KeySpec::one(1, Access::Update)],
        summary: "Removes the expiry of hash fields.",
        complexity: "O(N)",
        args: &[Arg::key("key"), FIELDS],
        holds: Holds::Arguments,
        handler: Handler::Write(hpersist),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "HPEXPIRE",
        summary: "Sets the time to live of hash fields, in milliseconds.",
        args: &[Arg::key("key"), Arg::integer("milliseconds"), CONDITION, FIELDS],
        holds: Holds::Arguments,
        handler: Handler::Write(hpexpire),
        ..SETS
    },
    CommandSpec {
        name: "HPEXPIREAT",
        summary: "Sets the expiry of hash fields to a Unix time in milliseconds.",
        args: &[Arg::key("key"), Arg::unix_time("unix-time-milliseconds"), CONDITION, FIELDS],
        holds: Holds::Arguments,
        handler: Handler::Write(hpexpireat),
        ..SETS
    },
    CommandSpec {
        name: "HPEXPIRETIME",
        summary: "Returns the expiry of hash fields as a Unix time in milliseconds.",
        handler: Handler::Read(hpexpiretime),
        ..READS_EXPIRY
    },
    CommandSpec {
        name: "HPTTL",
        summary: "Returns the time to live of hash fields, in milliseconds.",
        flags: READS_EXPIRY.flags.or(Flags::TIME_DEPENDENT),
        tips: &["nondeterministic_output"],
        handler: Handler::Read(hpttl),
        ..READS_EXPIRY
    },
    CommandSpec {
        name: "HSETEX",
        since: "8.0.0",
        group: Group::Hash,
        arity: Arity::at_least(6),
        flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::FAST),
        keys: &[KeySpec::one(1, Access::Update)],
        summary: "Sets hash fields, and optionally their expiry.",
        complexity: "O(N)",
        args: &[
            Arg::key("key"),
            Arg::one_of("key-condition", &[Arg::word("nx", "NX"), Arg::word("xx", "XX")]).optional(),
            Arg::one_of("condition", &[Arg::word("fnx", "FNX"), Arg::word("fxx", "FXX")]).optional(),
            Arg::one_of(
                "expiration",
                &[
                    Arg::integer("seconds").after("EX"),
                    Arg::integer("milliseconds").after("PX"),
                    Arg::unix_time("unix-time-seconds").after("EXAT"),
                    Arg::unix_time("unix-time-milliseconds").after("PXAT"),
                    Arg::word("keepttl", "KEEPTTL"),
                ],
            )
            .optional(),
            Arg::block(
                "fields",
                &[
                    Arg::integer("numfields"),
                    Arg::block("data", &[Arg::string("field"), Arg::string("value")]).multiple(),
                ],
            )
            .after("FIELDS"),
        ],
        holds: Holds::Arguments,
        handler: Handler::Write(hsetex),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "HTTL",
        summary: "Returns the time to live of hash fields, in seconds.",
        flags: READS_EXPIRY.flags.or(Flags::TIME_DEPENDENT),
        tips: &["nondeterministic_output"],
        handler: Handler::Read(httl),
        ..READS_EXPIRY
    },
];

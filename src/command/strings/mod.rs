//! String commands.
//!
//! [`mod@set`] writes whole strings, [`read`] reads them, [`edit`] changes parts of them, and [`number`] increments them.
//! [`compare`] implements conditions on a value, [`bounded`] implements INCREX, and [`mod@lcs`] implements LCS.

mod bounded;
mod compare;
mod edit;
mod lcs;
mod number;
mod read;
mod set;

use super::spec::{
    Access, Arg, Arity, Combine, CommandSpec, Deprecation, Flags, Group, Growth, Handler, Holds, KeySpec, MultiKey,
    Shards,
};
use bounded::increx;
use compare::{delex, delifeq, digest};
use edit::{append, setrange};
use lcs::lcs;
pub(super) use number::{NOT_FINITE, OVERFLOW};
use number::{decr, decrby, incr, incrby, incrbyfloat};
use read::{get, getrange, mget, strlen};
use set::{getdel, getex, getset, mset, msetex, msetnx, psetex, set, setex, setnx};

const IFEQ: Arg = Arg::string("comparison-value").after("IFEQ");
const IFNE: Arg = Arg::string("ifne-value").after("IFNE");
const IFDEQ: Arg = Arg::string("ifdeq-digest").after("IFDEQ");
const IFDNE: Arg = Arg::string("ifdne-digest").after("IFDNE");
const NX: Arg = Arg::word("nx", "NX");
const XX: Arg = Arg::word("xx", "XX");
const BYFLOAT: Arg = Arg::double("float").after("BYFLOAT");
const EX: Arg = Arg::integer("seconds").after("EX");
const PX: Arg = Arg::integer("milliseconds").after("PX");
const EXAT: Arg = Arg::unix_time("unix-time-seconds").after("EXAT");
const PXAT: Arg = Arg::unix_time("unix-time-milliseconds").after("PXAT");

pub(super) static COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "APPEND",
        since: "2.0.0",
        group: Group::String,
        arity: Arity::exactly(3),
        flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::FAST).or(Flags::COPIES_STRING),
        keys: &[KeySpec::one(1, Access::Insert)],
        summary: "Appends to a string, creating the key if it is absent.",
        complexity: "O(1)",
        args: &[Arg::key("key"), Arg::string("value")],
        holds: Holds::Arguments,
        handler: Handler::Write(append),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "DECR",
        since: "1.0.0",
        group: Group::String,
        arity: Arity::exactly(2),
        flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::FAST),
        keys: &[KeySpec::one(1, Access::ReadWrite)],
        summary: "Decrements the integer at a key by one.",
        complexity: "O(1)",
        args: &[Arg::key("key")],
        holds: Holds::Arguments,
        handler: Handler::Write(decr),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "DECRBY",
        since: "1.0.0",
        group: Group::String,
        arity: Arity::exactly(3),
        flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::FAST),
        keys: &[KeySpec::one(1, Access::ReadWrite)],
        summary: "Decrements the integer at a key by a number.",
        complexity: "O(1)",
        args: &[Arg::key("key"), Arg::integer("decrement")],
        holds: Holds::Arguments,
        handler: Handler::Write(decrby),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "DELEX",
        since: "8.4.0",
        group: Group::String,
        arity: Arity::at_least(2),
        flags: Flags::WRITE.or(Flags::FAST),
        keys: &[KeySpec::one(1, Access::Take)],
        summary: "Deletes a key, optionally only if its value or digest meets a condition.",
        complexity: "O(1), and O(N) for a digest",
        args: &[Arg::key("key"), Arg::one_of("condition", &[IFEQ, IFNE, IFDEQ, IFDNE]).optional()],
        holds: Holds::Arguments,
        handler: Handler::Write(delex),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "DELIFEQ",
        since: "9.0.0",
        group: Group::String,
        arity: Arity::exactly(3),
        flags: Flags::WRITE.or(Flags::FAST),
        keys: &[KeySpec::one(1, Access::Take)],
        summary: "Deletes a key if its value equals the given string.",
        complexity: "O(1)",
        args: &[Arg::key("key"), Arg::string("value")],
        holds: Holds::Arguments,
        handler: Handler::Write(delifeq),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "DIGEST",
        since: "8.4.0",
        group: Group::String,
        arity: Arity::exactly(2),
        flags: Flags::READONLY.or(Flags::FAST),
        keys: &[KeySpec::one(1, Access::Read)],
        summary: "Returns the XXH3 hash of a string.",
        complexity: "O(N)",
        args: &[Arg::key("key")],
        handler: Handler::Read(digest),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "GET",
        since: "1.0.0",
        group: Group::String,
        arity: Arity::exactly(2),
        flags: Flags::READONLY.or(Flags::FAST),
        keys: &[KeySpec::one(1, Access::Read)],
        summary: "Returns the string at a key.",
        complexity: "O(1)",
        args: &[Arg::key("key")],
        handler: Handler::Read(get),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "GETDEL",
        since: "6.2.0",
        group: Group::String,
        arity: Arity::exactly(2),
        flags: Flags::WRITE.or(Flags::FAST).or(Flags::ANSWERS_VALUE),
        keys: &[KeySpec::one(1, Access::Take)],
        summary: "Returns the string at a key and deletes the key.",
        complexity: "O(1)",
        args: &[Arg::key("key")],
        handler: Handler::Write(getdel),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "GETEX",
        since: "6.2.0",
        group: Group::String,
        arity: Arity::at_least(2),
        flags: Flags::WRITE.or(Flags::FAST).or(Flags::ANSWERS_VALUE),
        keys: &[KeySpec::one(1, Access::ReadWrite)],
        summary: "Returns the string at a key and changes when the key expires.",
        complexity: "O(1)",
        args: &[
            Arg::key("key"),
            Arg::one_of("expiration", &[EX, PX, EXAT, PXAT, Arg::word("persist", "PERSIST")]).optional(),
        ],
        handler: Handler::Write(getex),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "GETRANGE",
        since: "2.4.0",
        group: Group::String,
        arity: Arity::exactly(4),
        flags: Flags::READONLY,
        keys: &[KeySpec::one(1, Access::Read)],
        summary: "Returns a part of the string at a key.",
        complexity: "O(N)",
        args: &[Arg::key("key"), Arg::integer("start"), Arg::integer("end")],
        handler: Handler::Read(getrange),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "GETSET",
        since: "1.0.0",
        group: Group::String,
        arity: Arity::exactly(3),
        flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::FAST).or(Flags::ANSWERS_VALUE),
        keys: &[KeySpec::one(1, Access::ReadWrite)],
        summary: "Sets a key to a string and returns the previous value.",
        complexity: "O(1)",
        args: &[Arg::key("key"), Arg::string("value")],
        deprecated: Some(Deprecation { since: "6.2.0", replaced_by: "`SET` with the `!GET` argument" }),
        handler: Handler::Write(getset),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "INCR",
        since: "1.0.0",
        group: Group::String,
        arity: Arity::exactly(2),
        flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::FAST),
        keys: &[KeySpec::one(1, Access::ReadWrite)],
        summary: "Increments the integer at a key by one.",
        complexity: "O(1)",
        args: &[Arg::key("key")],
        holds: Holds::Arguments,
        handler: Handler::Write(incr),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "INCRBY",
        since: "1.0.0",
        group: Group::String,
        arity: Arity::exactly(3),
        flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::FAST),
        keys: &[KeySpec::one(1, Access::ReadWrite)],
        summary: "Increments the integer at a key by a number.",
        complexity: "O(1)",
        args: &[Arg::key("key"), Arg::integer("increment")],
        holds: Holds::Arguments,
        handler: Handler::Write(incrby),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "INCRBYFLOAT",
        since: "2.6.0",
        group: Group::String,
        arity: Arity::exactly(3),
        flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::FAST),
        keys: &[KeySpec::one(1, Access::ReadWrite)],
        summary: "Increments the number at a key by a floating-point number.",
        complexity: "O(1)",
        args: &[Arg::key("key"), Arg::double("increment")],
        holds: Holds::Arguments,
        handler: Handler::Write(incrbyfloat),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "INCREX",
        since: "8.8.0",
        group: Group::String,
        arity: Arity::at_least(2),
        flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::FAST),
        keys: &[KeySpec::one(1, Access::ReadWrite)],
        summary: "Increments the number at a key, with optional bounds and expiry.",
        complexity: "O(1)",
        args: &[
            Arg::key("key"),
            Arg::one_of("increment", &[BYFLOAT, Arg::integer("integer").after("BYINT")]).optional(),
            Arg::double("lowerbound").after("LBOUND").optional(),
            Arg::double("upperbound").after("UBOUND").optional(),
            Arg::word("saturate", "SATURATE").optional(),
            Arg::one_of("expiration", &[EX, PX, EXAT, PXAT, Arg::word("persist", "PERSIST")]).optional(),
            Arg::word("enx", "ENX").optional(),
        ],
        holds: Holds::Arguments,
        handler: Handler::Write(increx),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "LCS",
        since: "7.0.0",
        group: Group::String,
        arity: Arity::at_least(3),
        flags: Flags::READONLY.or(Flags::UNBOUNDED_TIME),
        keys: &[KeySpec::Range { first: 1, last: 2, step: 1, access: Access::Read }],
        summary: "Finds the longest common subsequence of two strings.",
        complexity: "O(N*M)",
        args: &[
            Arg::key("key1"),
            Arg::key("key2"),
            Arg::word("len", "LEN").optional(),
            Arg::word("idx", "IDX").optional(),
            Arg::integer("min-match-len").after("MINMATCHLEN").optional(),
            Arg::word("withmatchlen", "WITHMATCHLEN").optional(),
        ],
        handler: Handler::Read(lcs),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "MGET",
        since: "1.0.0",
        group: Group::String,
        arity: Arity::at_least(2),
        flags: Flags::READONLY.or(Flags::FAST),
        keys: &[KeySpec::rest(1, Access::Read)],
        shards: Shards::ByKey { width: 1, combine: Combine::Values },
        multi_key: MultiKey::Strings,
        summary: "Returns the strings at several keys.",
        complexity: "O(N)",
        args: &[Arg::key("key").multiple()],
        tips: &["request_policy:multi_shard"],
        handler: Handler::Read(mget),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "MSET",
        since: "1.0.1",
        group: Group::String,
        arity: Arity::at_least(3),
        flags: Flags::WRITE.or(Flags::DENYOOM),
        keys: &[KeySpec::Range { first: 1, last: -1, step: 2, access: Access::Overwrite }],
        shards: Shards::ByKey { width: 2, combine: Combine::Ok },
        multi_key: MultiKey::Strings,
        summary: "Sets several keys to strings.",
        complexity: "O(N)",
        args: &[Arg::block("data", &[Arg::key("key"), Arg::string("value")]).multiple()],
        tips: &["request_policy:multi_shard", "response_policy:all_succeeded"],
        holds: Holds::Arguments,
        handler: Handler::Write(mset),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "MSETEX",
        since: "8.4.0",
        group: Group::String,
        arity: Arity::at_least(4),
        flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::MOVABLEKEYS),
        keys: &[KeySpec::CountedPairs { count_at: 1, access: Access::Overwrite }],
        multi_key: MultiKey::Strings,
        summary: "Sets several keys to strings with one expiry.",
        tips: &["request_policy:multi_shard", "response_policy:all_succeeded"],
        complexity: "O(N)",
        args: &[
            Arg::integer("numkeys"),
            Arg::block("data", &[Arg::key("key"), Arg::string("value")]).multiple(),
            Arg::one_of("condition", &[NX, XX]).optional(),
            Arg::one_of("expiration", &[EX, PX, EXAT, PXAT, Arg::word("keepttl", "KEEPTTL")]).optional(),
        ],
        holds: Holds::Arguments,
        handler: Handler::Write(msetex),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "MSETNX",
        since: "1.0.1",
        group: Group::String,
        arity: Arity::at_least(3),
        flags: Flags::WRITE.or(Flags::DENYOOM),
        keys: &[KeySpec::Range { first: 1, last: -1, step: 2, access: Access::Create }],
        multi_key: MultiKey::Strings,
        summary: "Sets several keys to strings only if none of them exists.",
        complexity: "O(N)",
        args: &[Arg::block("data", &[Arg::key("key"), Arg::string("value")]).multiple()],
        holds: Holds::Arguments,
        handler: Handler::Write(msetnx),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "PSETEX",
        since: "2.6.0",
        group: Group::String,
        arity: Arity::exactly(4),
        flags: Flags::WRITE.or(Flags::DENYOOM),
        keys: &[KeySpec::one(1, Access::Overwrite)],
        summary: "Sets a key to a string with a time to live in milliseconds.",
        complexity: "O(1)",
        args: &[Arg::key("key"), Arg::integer("milliseconds"), Arg::string("value")],
        deprecated: Some(Deprecation { since: "2.6.12", replaced_by: "`SET` with the `PX` argument" }),
        holds: Holds::Arguments,
        handler: Handler::Write(psetex),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "SET",
        since: "1.0.0",
        group: Group::String,
        arity: Arity::at_least(3),
        flags: Flags::WRITE.or(Flags::DENYOOM),
        keys: &[KeySpec::one(1, Access::Variable)],
        summary: "Sets a key to a string, overwriting a value of any type.",
        complexity: "O(1)",
        args: &[
            Arg::key("key"),
            Arg::string("value"),
            Arg::one_of("condition", &[NX, XX, IFEQ, IFNE, IFDEQ, IFDNE]).optional(),
            Arg::word("get", "GET").optional(),
            Arg::one_of("expiration", &[EX, PX, EXAT, PXAT, Arg::word("keepttl", "KEEPTTL")]).optional(),
        ],
        holds: Holds::StringWithGet,
        handler: Handler::Write(set),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "SETEX",
        since: "2.0.0",
        group: Group::String,
        arity: Arity::exactly(4),
        flags: Flags::WRITE.or(Flags::DENYOOM),
        keys: &[KeySpec::one(1, Access::Overwrite)],
        summary: "Sets a key to a string with a time to live in seconds.",
        complexity: "O(1)",
        args: &[Arg::key("key"), Arg::integer("seconds"), Arg::string("value")],
        deprecated: Some(Deprecation { since: "2.6.12", replaced_by: "`SET` with the `EX` argument" }),
        holds: Holds::Arguments,
        handler: Handler::Write(setex),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "SETNX",
        since: "1.0.0",
        group: Group::String,
        arity: Arity::exactly(3),
        flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::FAST),
        keys: &[KeySpec::one(1, Access::Create)],
        summary: "Sets a key to a string only if the key does not exist.",
        complexity: "O(1)",
        args: &[Arg::key("key"), Arg::string("value")],
        deprecated: Some(Deprecation { since: "2.6.12", replaced_by: "`SET` with the `NX` argument" }),
        holds: Holds::Arguments,
        handler: Handler::Write(setnx),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "SETRANGE",
        since: "2.2.0",
        group: Group::String,
        arity: Arity::exactly(4),
        flags: Flags::WRITE.or(Flags::DENYOOM),
        growth: Growth::Offset(1),
        keys: &[KeySpec::one(1, Access::Update)],
        summary: "Overwrites a part of the string at a key.",
        complexity: "O(1)",
        args: &[Arg::key("key"), Arg::integer("offset"), Arg::string("value")],
        holds: Holds::Arguments,
        handler: Handler::Write(setrange),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "STRLEN",
        since: "2.2.0",
        group: Group::String,
        arity: Arity::exactly(2),
        flags: Flags::READONLY.or(Flags::FAST),
        keys: &[KeySpec::one(1, Access::ReadMeta)],
        summary: "Returns the length in bytes of the string at a key.",
        complexity: "O(1)",
        args: &[Arg::key("key")],
        handler: Handler::Read(strlen),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "SUBSTR",
        since: "1.0.0",
        group: Group::String,
        arity: Arity::exactly(4),
        flags: Flags::READONLY,
        keys: &[KeySpec::one(1, Access::Read)],
        summary: "Returns a part of the string at a key.",
        complexity: "O(N)",
        args: &[Arg::key("key"), Arg::integer("start"), Arg::integer("end")],
        deprecated: Some(Deprecation { since: "2.0.0", replaced_by: "`GETRANGE`" }),
        handler: Handler::Read(getrange),
        ..CommandSpec::BASE
    },
];

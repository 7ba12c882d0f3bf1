//! Generic commands, which work on keys of any type.
//!
//! [`basic`] deletes and checks keys, [`mod@expire`] sets and reads expiries, [`transfer`] copies and renames, [`walk`]
//! finds keys by pattern or at random, and [`mod@object`] reports how values are stored.

mod basic;
mod expire;
mod merged;
mod object;
pub(crate) mod prefix_walk;
pub(crate) mod slot_walk;
mod transfer;
mod walk;

pub(crate) use transfer::database;

use super::spec::{
    Access, Arg, Arity, Combine, CommandSpec, Databases, Flags, Group, Growth, Handler, Holds, KeySpec, MultiKey,
    Shards, Subcommand,
};
use basic::{del, exists, touch, type_of};
use expire::{expire, expireat, expiretime, persist, pexpire, pexpireat, pexpiretime, pttl, ttl};
use object::object;
use transfer::{CopyOptions, copy, move_destination, move_key, rename, renamenx};
use walk::{keys, randomkey, scan};

const EXPIRY_CONDITION: Arg = Arg::one_of(
    "condition",
    &[Arg::word("nx", "NX"), Arg::word("xx", "XX"), Arg::word("gt", "GT"), Arg::word("lt", "LT")],
)
.optional();

pub(super) static COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "COPY",
        since: "6.2.0",
        group: Group::Generic,
        arity: Arity::at_least(3),
        flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::KEYSPACE).or(Flags::COPIES_STRING),
        growth: Growth::Copy,
        keys: &[KeySpec::one(1, Access::Read), KeySpec::one(2, Access::Overwrite)],
        databases: Databases::Destination(|db, databases, args| Ok(CopyOptions::parse(db, databases, args)?.db)),
        multi_key: MultiKey::Copy,
        summary: "Copies the value of a key to another key.",
        complexity: "O(N)",
        args: &[
            Arg::key("source"),
            Arg::key_at("destination", 1),
            Arg::integer("destination-db").after("DB").optional(),
            Arg::word("replace", "REPLACE").optional(),
        ],
        handler: Handler::Write(copy),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "DEL",
        since: "1.0.0",
        group: Group::Generic,
        arity: Arity::at_least(2),
        flags: Flags::WRITE.or(Flags::KEYSPACE),
        keys: &[KeySpec::rest(1, Access::Delete)],
        shards: Shards::ByKey { width: 1, combine: Combine::Sum },
        summary: "Deletes keys.",
        complexity: "O(N)",
        args: &[Arg::key("key").multiple()],
        tips: &["request_policy:multi_shard", "response_policy:agg_sum"],
        holds: Holds::Arguments,
        handler: Handler::Write(del),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "EXISTS",
        since: "1.0.0",
        group: Group::Generic,
        arity: Arity::at_least(2),
        flags: Flags::READONLY.or(Flags::FAST).or(Flags::KEYSPACE),
        keys: &[KeySpec::rest(1, Access::ReadMeta)],
        shards: Shards::ByKey { width: 1, combine: Combine::Sum },
        summary: "Counts how many of the given keys exist.",
        complexity: "O(N)",
        args: &[Arg::key("key").multiple()],
        tips: &["request_policy:multi_shard", "response_policy:agg_sum"],
        handler: Handler::Read(exists),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "EXPIRE",
        since: "1.0.0",
        group: Group::Generic,
        arity: Arity::at_least(3),
        flags: Flags::WRITE.or(Flags::FAST).or(Flags::KEYSPACE),
        keys: &[KeySpec::one(1, Access::Update)],
        summary: "Sets the time to live of a key, in seconds.",
        complexity: "O(1)",
        args: &[Arg::key("key"), Arg::integer("seconds"), EXPIRY_CONDITION],
        holds: Holds::Arguments,
        handler: Handler::Write(expire),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "EXPIREAT",
        since: "1.2.0",
        group: Group::Generic,
        arity: Arity::at_least(3),
        flags: Flags::WRITE.or(Flags::FAST).or(Flags::KEYSPACE),
        keys: &[KeySpec::one(1, Access::Update)],
        summary: "Sets the expiry of a key to a Unix time in seconds.",
        complexity: "O(1)",
        args: &[Arg::key("key"), Arg::unix_time("unix-time-seconds"), EXPIRY_CONDITION],
        holds: Holds::Arguments,
        handler: Handler::Write(expireat),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "EXPIRETIME",
        since: "7.0.0",
        group: Group::Generic,
        arity: Arity::exactly(2),
        flags: Flags::READONLY.or(Flags::FAST).or(Flags::KEYSPACE),
        keys: &[KeySpec::one(1, Access::Read)],
        summary: "Returns the Unix time in seconds at which a key expires.",
        complexity: "O(1)",
        args: &[Arg::key("key")],
        handler: Handler::Read(expiretime),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "KEYS",
        since: "1.0.0",
        group: Group::Generic,
        arity: Arity::exactly(2),
        flags: Flags::READONLY.or(Flags::KEYSPACE).or(Flags::DANGEROUS),
        shards: Shards::All(Combine::Concatenated),
        summary: "Returns all keys that match a pattern.",
        complexity: "O(N)",
        args: &[Arg::pattern("pattern")],
        tips: &["request_policy:all_shards", "nondeterministic_output_order"],
        handler: Handler::Read(keys),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "MOVE",
        since: "1.0.0",
        group: Group::Generic,
        arity: Arity::exactly(3),
        flags: Flags::WRITE.or(Flags::FAST).or(Flags::KEYSPACE),
        keys: &[KeySpec::one(1, Access::ReadWrite)],
        databases: Databases::Destination(move_destination),
        multi_key: MultiKey::Move,
        summary: "Moves a key to another database.",
        complexity: "O(1)",
        args: &[Arg::key("key"), Arg::integer("db")],
        holds: Holds::Arguments,
        handler: Handler::Write(move_key),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "OBJECT",
        since: "2.2.3",
        group: Group::Generic,
        arity: Arity::at_least(2),
        summary: "Inspects the internals of values.",
        complexity: "O(1)",
        subcommands: &[
            Subcommand {
                name: "ENCODING",
                since: "2.2.3",
                arity: Arity::exactly(3),
                flags: Flags::READONLY.or(Flags::KEYSPACE),
                keys: &[KeySpec::one(2, Access::ReadMeta)],
                summary: "Returns the internal encoding of a value.",
                complexity: "O(1)",
                args: &[Arg::key("key")],
                tips: &["nondeterministic_output"],
            },
            Subcommand {
                name: "FREQ",
                since: "4.0.0",
                arity: Arity::exactly(3),
                flags: Flags::READONLY.or(Flags::KEYSPACE),
                keys: &[KeySpec::one(2, Access::ReadMeta)],
                summary: "Returns the logarithmic access frequency counter of a key.",
                complexity: "O(1)",
                args: &[Arg::key("key")],
                tips: &["nondeterministic_output"],
            },
            Subcommand {
                name: "HELP",
                since: "6.2.0",
                arity: Arity::exactly(2),
                flags: Flags::LOADING.or(Flags::STALE).or(Flags::KEYSPACE),
                summary: "Describes the subcommands.",
                complexity: "O(1)",
                ..Subcommand::BASE
            },
            Subcommand {
                name: "IDLETIME",
                since: "2.2.3",
                arity: Arity::exactly(3),
                flags: Flags::READONLY.or(Flags::KEYSPACE),
                keys: &[KeySpec::one(2, Access::ReadMeta)],
                summary: "Returns how many seconds ago a key was last used.",
                complexity: "O(1)",
                args: &[Arg::key("key")],
                tips: &["nondeterministic_output"],
            },
            Subcommand {
                name: "REFCOUNT",
                since: "2.2.3",
                arity: Arity::exactly(3),
                flags: Flags::READONLY.or(Flags::KEYSPACE),
                keys: &[KeySpec::one(2, Access::ReadMeta)],
                summary: "Returns the number of references to a value.",
                complexity: "O(1)",
                args: &[Arg::key("key")],
                tips: &["nondeterministic_output"],
            },
        ],
        handler: Handler::Read(object),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "PERSIST",
        since: "2.2.0",
        group: Group::Generic,
        arity: Arity::exactly(2),
        flags: Flags::WRITE.or(Flags::FAST).or(Flags::KEYSPACE),
        keys: &[KeySpec::one(1, Access::Update)],
        summary: "Removes the expiry of a key.",
        complexity: "O(1)",
        args: &[Arg::key("key")],
        holds: Holds::Arguments,
        handler: Handler::Write(persist),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "PEXPIRE",
        since: "2.6.0",
        group: Group::Generic,
        arity: Arity::at_least(3),
        flags: Flags::WRITE.or(Flags::FAST).or(Flags::KEYSPACE),
        keys: &[KeySpec::one(1, Access::Update)],
        summary: "Sets the time to live of a key, in milliseconds.",
        complexity: "O(1)",
        args: &[Arg::key("key"), Arg::integer("milliseconds"), EXPIRY_CONDITION],
        holds: Holds::Arguments,
        handler: Handler::Write(pexpire),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "PEXPIREAT",
        since: "2.6.0",
        group: Group::Generic,
        arity: Arity::at_least(3),
        flags: Flags::WRITE.or(Flags::FAST).or(Flags::KEYSPACE),
        keys: &[KeySpec::one(1, Access::Update)],
        summary: "Sets the expiry of a key to a Unix time in milliseconds.",
        complexity: "O(1)",
        args: &[Arg::key("key"), Arg::unix_time("unix-time-milliseconds"), EXPIRY_CONDITION],
        holds: Holds::Arguments,
        handler: Handler::Write(pexpireat),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "PEXPIRETIME",
        since: "7.0.0",
        group: Group::Generic,
        arity: Arity::exactly(2),
        flags: Flags::READONLY.or(Flags::FAST).or(Flags::KEYSPACE),
        keys: &[KeySpec::one(1, Access::Read)],
        summary: "Returns the Unix time in milliseconds at which a key expires.",
        complexity: "O(1)",
        args: &[Arg::key("key")],
        handler: Handler::Read(pexpiretime),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "PTTL",
        since: "2.6.0",
        group: Group::Generic,
        arity: Arity::exactly(2),
        flags: Flags::READONLY.or(Flags::FAST).or(Flags::KEYSPACE).or(Flags::TIME_DEPENDENT),
        keys: &[KeySpec::one(1, Access::Read)],
        summary: "Returns the time to live of a key, in milliseconds.",
        complexity: "O(1)",
        args: &[Arg::key("key")],
        tips: &["nondeterministic_output"],
        handler: Handler::Read(pttl),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "RANDOMKEY",
        since: "1.0.0",
        group: Group::Generic,
        arity: Arity::exactly(1),
        flags: Flags::READONLY.or(Flags::KEYSPACE),
        shards: Shards::AnyOne,
        summary: "Returns a random key.",
        complexity: "O(1)",
        tips: &["request_policy:all_shards", "response_policy:special", "nondeterministic_output"],
        handler: Handler::Read(randomkey),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "RENAME",
        since: "1.0.0",
        group: Group::Generic,
        arity: Arity::exactly(3),
        flags: Flags::WRITE.or(Flags::KEYSPACE),
        keys: &[KeySpec::one(1, Access::Take), KeySpec::one(2, Access::Overwrite)],
        multi_key: MultiKey::Rename,
        summary: "Renames a key, overwriting the destination.",
        complexity: "O(1)",
        args: &[Arg::key("key"), Arg::key_at("newkey", 1)],
        holds: Holds::Arguments,
        handler: Handler::Write(rename),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "RENAMENX",
        since: "1.0.0",
        group: Group::Generic,
        arity: Arity::exactly(3),
        flags: Flags::WRITE.or(Flags::FAST).or(Flags::KEYSPACE),
        keys: &[KeySpec::one(1, Access::Take), KeySpec::one(2, Access::Create)],
        multi_key: MultiKey::RenameIfAbsent,
        summary: "Renames a key if the destination does not exist.",
        complexity: "O(1)",
        args: &[Arg::key("key"), Arg::key_at("newkey", 1)],
        holds: Holds::Arguments,
        handler: Handler::Write(renamenx),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "SCAN",
        since: "2.8.0",
        group: Group::Generic,
        arity: Arity::at_least(2),
        flags: Flags::READONLY.or(Flags::KEYSPACE),
        shards: Shards::InTurn,
        summary: "Iterates over the keys in the database.",
        complexity: "O(N) where N is COUNT",
        args: &[Arg::integer("cursor"), Arg::MATCH, Arg::COUNT, Arg::string("type").after("TYPE").optional()],
        tips: &["nondeterministic_output", "request_policy:special", "response_policy:special"],
        handler: Handler::Read(scan),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "TOUCH",
        since: "3.2.1",
        group: Group::Generic,
        arity: Arity::at_least(2),
        flags: Flags::READONLY.or(Flags::FAST).or(Flags::KEYSPACE),
        keys: &[KeySpec::rest(1, Access::ReadMeta)],
        shards: Shards::ByKey { width: 1, combine: Combine::Sum },
        summary: "Updates the last access time of keys, and counts those that exist.",
        complexity: "O(N)",
        args: &[Arg::key("key").multiple()],
        tips: &["request_policy:multi_shard", "response_policy:agg_sum"],
        handler: Handler::Read(touch),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "TTL",
        since: "1.0.0",
        group: Group::Generic,
        arity: Arity::exactly(2),
        flags: Flags::READONLY.or(Flags::FAST).or(Flags::KEYSPACE).or(Flags::TIME_DEPENDENT),
        keys: &[KeySpec::one(1, Access::Read)],
        summary: "Returns the time to live of a key, in seconds.",
        complexity: "O(1)",
        args: &[Arg::key("key")],
        tips: &["nondeterministic_output"],
        handler: Handler::Read(ttl),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "TYPE",
        since: "1.0.0",
        group: Group::Generic,
        arity: Arity::exactly(2),
        flags: Flags::READONLY.or(Flags::FAST).or(Flags::KEYSPACE),
        keys: &[KeySpec::one(1, Access::ReadMeta)],
        summary: "Returns the type of the value at a key.",
        complexity: "O(1)",
        args: &[Arg::key("key")],
        handler: Handler::Read(type_of),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "UNLINK",
        since: "4.0.0",
        group: Group::Generic,
        arity: Arity::at_least(2),
        flags: Flags::WRITE.or(Flags::FAST).or(Flags::KEYSPACE),
        keys: &[KeySpec::rest(1, Access::Delete)],
        shards: Shards::ByKey { width: 1, combine: Combine::Sum },
        summary: "Deletes keys, freeing their memory later.",
        complexity: "O(1)",
        args: &[Arg::key("key").multiple()],
        tips: &["request_policy:multi_shard", "response_policy:agg_sum"],
        holds: Holds::Arguments,
        handler: Handler::Write(del),
        ..CommandSpec::BASE
    },
];

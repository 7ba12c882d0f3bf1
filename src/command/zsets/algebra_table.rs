//! Declarations of the commands that combine several sorted sets.

use super::algebra::{zdiff, zdiffstore, zinter, zintercard, zinterstore, zunion, zunionstore};
use crate::command::spec::{Access, Arg, Arity, CommandSpec, Flags, Group, Growth, Handler, KeySpec, MultiKey};

const WEIGHTS: Arg = Arg::integer("weight").after("WEIGHTS").optional().multiple();
const AGGREGATE: Arg = Arg::one_of(
    "aggregate",
    &[Arg::word("sum", "SUM"), Arg::word("min", "MIN"), Arg::word("max", "MAX"), Arg::word("count", "COUNT")],
)
.after("AGGREGATE")
.optional();
const WITH_SCORES: Arg = Arg::word("withscores", "WITHSCORES").optional();

const READS: CommandSpec = CommandSpec {
    since: "6.2.0",
    group: Group::SortedSet,
    arity: Arity::at_least(3),
    flags: Flags::READONLY.or(Flags::MOVABLEKEYS),
    keys: &[KeySpec::Counted { count_at: 1, access: Access::Read }],
    ..CommandSpec::BASE
};

const STORES: CommandSpec = CommandSpec {
    since: "2.0.0",
    group: Group::SortedSet,
    arity: Arity::at_least(4),
    flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::MOVABLEKEYS),
    growth: Growth::Copy,
    keys: &[KeySpec::one(1, Access::Overwrite), KeySpec::Counted { count_at: 2, access: Access::Read }],
    ..CommandSpec::BASE
};

pub(in crate::command) static COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "ZDIFF",
        multi_key: MultiKey::Difference,
        summary: "Returns the difference of sorted sets.",
        complexity: "O(L + (N-K)log(N))",
        args: &[Arg::integer("numkeys"), Arg::key("key").multiple(), WITH_SCORES],
        handler: Handler::Read(zdiff),
        ..READS
    },
    CommandSpec {
        name: "ZDIFFSTORE",
        since: "6.2.0",
        multi_key: MultiKey::Difference,
        summary: "Stores the difference of sorted sets in a key.",
        complexity: "O(L + (N-K)log(N))",
        args: &[Arg::key("destination"), Arg::integer("numkeys"), Arg::key_at("key", 1).multiple()],
        handler: Handler::Write(zdiffstore),
        ..STORES
    },
    CommandSpec {
        name: "ZINTER",
        multi_key: MultiKey::Intersection,
        summary: "Returns the intersection of sorted sets.",
        complexity: "O(N*K)+O(M*log(M))",
        args: &[Arg::integer("numkeys"), Arg::key("key").multiple(), WEIGHTS, AGGREGATE, WITH_SCORES],
        handler: Handler::Read(zinter),
        ..READS
    },
    CommandSpec {
        name: "ZINTERCARD",
        since: "7.0.0",
        multi_key: MultiKey::IntersectionSize,
        summary: "Returns the size of the intersection of sorted sets.",
        complexity: "O(N*K)",
        args: &[Arg::integer("numkeys"), Arg::key("key").multiple(), Arg::integer("limit").after("LIMIT").optional()],
        handler: Handler::Read(zintercard),
        ..READS
    },
    CommandSpec {
        name: "ZINTERSTORE",
        multi_key: MultiKey::Intersection,
        summary: "Stores the intersection of sorted sets in a key.",
        complexity: "O(N*K)+O(M*log(M))",
        args: &[Arg::key("destination"), Arg::integer("numkeys"), Arg::key_at("key", 1).multiple(), WEIGHTS, AGGREGATE],
        handler: Handler::Write(zinterstore),
        ..STORES
    },
    CommandSpec {
        name: "ZUNION",
        multi_key: MultiKey::Union,
        summary: "Returns the union of sorted sets.",
        complexity: "O(N)+O(M*log(M))",
        args: &[Arg::integer("numkeys"), Arg::key("key").multiple(), WEIGHTS, AGGREGATE, WITH_SCORES],
        handler: Handler::Read(zunion),
        ..READS
    },
    CommandSpec {
        name: "ZUNIONSTORE",
        multi_key: MultiKey::Union,
        summary: "Stores the union of sorted sets in a key.",
        complexity: "O(N)+O(M*log(M))",
        args: &[Arg::key("destination"), Arg::integer("numkeys"), Arg::key_at("key", 1).multiple(), WEIGHTS, AGGREGATE],
        handler: Handler::Write(zunionstore),
        ..STORES
    },
];

//! The `BF.*` commands for Bloom filters.

mod chunks;
mod options;
mod read;
mod write;

pub(crate) use chunks::filter_chunks;

use super::spec::{Access, Arg, Arity, CommandSpec, Flags, Group, Growth, Handler, Holds, KeySpec};
use crate::storage::extension::NOMINAL_PAGE_BYTES;
use crate::types::bloom::Filter;
use crate::types::extension::Extension;

const KEY: Arg = Arg::key("key");
const ITEM: Arg = Arg::string("item");
const ITERATOR: Arg = Arg::integer("iterator");
const EXPANSION: Arg = Arg::integer("expansion").after("EXPANSION").optional();
const NONSCALING: Arg = Arg::word("nonscaling", "NONSCALING").optional();
const ONE_ITEM: &str = "O(K) for K sub-filters";
const MANY_ITEMS: &str = "O(N*K) for N items and K sub-filters";

const READ: CommandSpec = CommandSpec {
    since: "1.0.0",
    group: Group::Extension(Filter::IDENTITY.id),
    flags: Flags::READONLY,
    keys: &[KeySpec::one(1, Access::Read)],
    complexity: "O(1)",
    ..CommandSpec::BASE
};
const WRITE: CommandSpec = CommandSpec {
    holds: Holds::Arguments,
    flags: Flags::WRITE.or(Flags::DENYOOM),
    keys: &[KeySpec::one(1, Access::Insert)],
    // Assume one new page per item. In Valkey's layout, an item can create one for each of its bits.
    growth: Growth::Estimated(|args| args.len() as u64 * NOMINAL_PAGE_BYTES),
    ..READ
};

pub(super) static COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "BF.ADD",
        arity: Arity::exactly(3),
        summary: "Adds an item to a Bloom filter, creating the filter if needed.",
        complexity: ONE_ITEM,
        args: &[KEY, ITEM],
        handler: Handler::Write(write::add),
        ..WRITE
    },
    CommandSpec {
        name: "BF.CARD",
        since: "2.4.4",
        arity: Arity::exactly(2),
        flags: Flags::READONLY.or(Flags::FAST),
        summary: "Counts the items that a Bloom filter has accepted as new.",
        args: &[KEY],
        handler: Handler::Read(read::card),
        ..READ
    },
    CommandSpec {
        name: "BF.EXISTS",
        arity: Arity::exactly(3),
        flags: Flags::READONLY.or(Flags::FAST),
        summary: "Tests whether a Bloom filter may contain an item.",
        complexity: ONE_ITEM,
        args: &[KEY, ITEM],
        handler: Handler::Read(read::exists),
        ..READ
    },
    CommandSpec {
        name: "BF.INFO",
        arity: Arity::at_least(2),
        flags: Flags::READONLY.or(Flags::FAST),
        summary: "Reports the capacity, size and counts of a Bloom filter.",
        args: &[
            KEY,
            Arg::one_of(
                "property",
                &[
                    Arg::word("capacity", "CAPACITY"),
                    Arg::word("size", "SIZE"),
                    Arg::word("filters", "FILTERS"),
                    Arg::word("items", "ITEMS"),
                    Arg::word("expansion", "EXPANSION"),
                ],
            )
            .optional(),
        ],
        handler: Handler::Read(read::info),
        ..READ
    },
    CommandSpec {
        name: "BF.INSERT",
        arity: Arity::at_least(4),
        summary: "Adds items to a Bloom filter, creating the filter with the given parameters if needed.",
        complexity: MANY_ITEMS,
        args: &[
            KEY,
            Arg::integer("capacity").after("CAPACITY").optional(),
            Arg::double("error").after("ERROR").optional(),
            EXPANSION,
            Arg::string("seed").after("SEED").optional(),
            Arg::double("tightening").after("TIGHTENING").optional(),
            Arg::word("nocreate", "NOCREATE").optional(),
            NONSCALING,
            Arg::word("items", "ITEMS"),
            ITEM.multiple(),
        ],
        handler: Handler::Write(write::insert),
        ..WRITE
    },
    CommandSpec {
        name: "BF.LOADCHUNK",
        arity: Arity::exactly(4),
        keys: &[KeySpec::one(1, Access::Update)],
        summary: "Loads one chunk that BF.SCANDUMP has returned.",
        complexity: "O(N) for the bytes of the chunk",
        args: &[KEY, ITERATOR, Arg::string("data")],
        handler: Handler::Write(chunks::loadchunk),
        ..WRITE
    },
    CommandSpec {
        name: "BF.MADD",
        arity: Arity::at_least(3),
        summary: "Adds items to a Bloom filter, creating the filter if needed.",
        complexity: MANY_ITEMS,
        args: &[KEY, ITEM.multiple()],
        handler: Handler::Write(write::madd),
        ..WRITE
    },
    CommandSpec {
        name: "BF.MEXISTS",
        arity: Arity::at_least(3),
        summary: "Tests for each item whether a Bloom filter may contain it.",
        complexity: MANY_ITEMS,
        args: &[KEY, ITEM.multiple()],
        handler: Handler::Read(read::mexists),
        ..READ
    },
    CommandSpec {
        name: "BF.RESERVE",
        arity: Arity::at_least(4),
        flags: WRITE.flags.or(Flags::FAST),
        summary: "Creates an empty Bloom filter for a false-positive rate and a capacity.",
        args: &[KEY, Arg::double("error_rate"), Arg::integer("capacity"), EXPANSION, NONSCALING],
        handler: Handler::Write(write::reserve),
        ..WRITE
    },
    CommandSpec {
        name: "BF.SCANDUMP",
        arity: Arity::exactly(3),
        summary: "Returns the next chunk of a Bloom filter, for BF.LOADCHUNK.",
        complexity: "O(N) for the bytes of the chunk",
        args: &[KEY, ITERATOR],
        handler: Handler::Read(chunks::scandump),
        ..READ
    },
];

//! Declarations of the `JSON.*` commands.

use super::{arrays, get, inspect, remove, scalars, set};
use crate::command::spec::{
    Access, Arg, Arity, CommandSpec, Flags, Group, Growth, Handler, Holds, KeySpec, MultiKey, Subcommand,
};
use crate::types::extension::Extension;
use crate::types::json::Document;
use crate::types::json::limits::DOCUMENT_MAX_BYTES;
use crate::types::json::path::Path;

const KEY: Arg = Arg::key("key");
const PATH: Arg = Arg::string("path");
const VALUE: Arg = Arg::string("value");

const CONDITION: Arg = Arg::one_of("condition", &[Arg::word("nx", "NX"), Arg::word("xx", "XX")]).optional();
const PRECISIONS: &[Arg] =
    &[Arg::word("fp16", "FP16"), Arg::word("bf16", "BF16"), Arg::word("fp32", "FP32"), Arg::word("fp64", "FP64")];
const DEL_ARGS: &[Arg] =
    &[KEY, Arg::block("target", &[PATH, Arg::word("keepempty", "KEEPEMPTY").optional()]).optional()];

const READ: CommandSpec = CommandSpec {
    since: "8.0.0",
    group: Group::Extension(Document::IDENTITY.id),
    arity: Arity::at_least(2),
    flags: Flags::READONLY,
    keys: &[KeySpec::one(1, Access::Read)],
    complexity: "O(N)",
    args: &[KEY, PATH.optional()],
    ..CommandSpec::BASE
};

const WRITE: CommandSpec =
    CommandSpec { holds: Holds::Arguments, flags: Flags::WRITE, keys: &[KeySpec::one(1, Access::ReadWrite)], ..READ };

const GROWING_WRITE: CommandSpec =
    CommandSpec { flags: Flags::WRITE.or(Flags::DENYOOM), growth: Growth::Estimated(growth_bytes), ..WRITE };

/// Estimates a write's growth. A path that can have several matches may grow the document to its maximum size.
/// Otherwise the estimate is proportional to the number of JSON nodes in the arguments.
fn growth_bytes(args: &[&[u8]]) -> u64 {
    let operands = args.get(2..).unwrap_or_default();
    // Check every third operand, because JSON.MSET has a path in each triple.
    if operands.iter().step_by(3).any(|path| Path::parse(path).is_ok_and(|path| !path.is_static())) {
        return DOCUMENT_MAX_BYTES as u64;
    }
    const NODE_BYTES: u64 = 64;
    operands.iter().map(|text| memchr::memchr3_iter(b',', b'[', b'{', text).count() as u64 * NODE_BYTES).sum()
}

pub(in crate::command) static COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "JSON.ARRAPPEND",
        arity: Arity::at_least(4),
        summary: "Appends values to the arrays at a path.",
        args: &[KEY, PATH, VALUE.multiple()],
        handler: Handler::Write(arrays::arrappend),
        ..GROWING_WRITE
    },
    CommandSpec {
        name: "JSON.ARRINDEX",
        arity: Arity::at_least(4),
        summary: "Finds the first position of a value in the arrays at a path.",
        args: &[
            KEY,
            PATH,
            VALUE,
            Arg::block("range", &[Arg::integer("start"), Arg::integer("stop").optional()]).optional(),
        ],
        handler: Handler::Read(arrays::arrindex),
        ..READ
    },
    CommandSpec {
        name: "JSON.ARRINSERT",
        arity: Arity::at_least(5),
        summary: "Inserts values into the arrays at a path.",
        args: &[KEY, PATH, Arg::integer("index"), VALUE.multiple()],
        handler: Handler::Write(arrays::arrinsert),
        ..GROWING_WRITE
    },
    CommandSpec {
        name: "JSON.ARRLEN",
        summary: "Returns the lengths of the arrays at a path.",
        handler: Handler::Read(inspect::arrlen),
        ..READ
    },
    CommandSpec {
        name: "JSON.ARRPOP",
        flags: Flags::WRITE.or(Flags::ANSWERS_VALUE),
        summary: "Removes and returns one element of each array at a path.",
        args: &[KEY, Arg::block("element", &[PATH, Arg::integer("index").optional()]).optional()],
        handler: Handler::Write(arrays::arrpop),
        ..WRITE
    },
    CommandSpec {
        name: "JSON.ARRTRIM",
        arity: Arity::exactly(5),
        summary: "Keeps only a range of the arrays at a path.",
        args: &[KEY, PATH, Arg::integer("start"), Arg::integer("stop")],
        handler: Handler::Write(arrays::arrtrim),
        ..WRITE
    },
    CommandSpec {
        name: "JSON.CLEAR",
        summary: "Empties the arrays and objects at a path, and zeroes the numbers.",
        handler: Handler::Write(remove::clear),
        ..WRITE
    },
    CommandSpec {
        name: "JSON.DEBUG",
        flags: Flags::NONE,
        keys: &[],
        subcommands: &[
            Subcommand {
                name: "HELP",
                since: "8.0.0",
                arity: Arity::exactly(2),
                flags: Flags::READONLY,
                summary: "Describes the subcommands.",
                complexity: "O(1)",
                ..Subcommand::BASE
            },
            Subcommand {
                name: "MEMORY",
                since: "8.0.0",
                arity: Arity::at_least(3),
                flags: Flags::READONLY,
                keys: &[KeySpec::one(2, Access::Read)],
                summary: "Estimates the memory of the values at a path.",
                complexity: "O(N)",
                args: READ.args,
                ..Subcommand::BASE
            },
        ],
        summary: "Inspects the internals of JSON documents.",
        args: &[],
        handler: Handler::Read(inspect::debug),
        ..READ
    },
    CommandSpec {
        name: "JSON.DEL",
        summary: "Deletes the values at a path.",
        args: DEL_ARGS,
        handler: Handler::Write(remove::del),
        ..WRITE
    },
    CommandSpec {
        name: "JSON.FORGET",
        summary: "Deletes the values at a path, like JSON.DEL.",
        args: DEL_ARGS,
        handler: Handler::Write(remove::del),
        ..WRITE
    },
    CommandSpec {
        name: "JSON.GET",
        summary: "Returns the values at one or more paths as JSON text.",
        args: &[
            KEY,
            Arg::string("indent").after("INDENT").optional(),
            Arg::string("newline").after("NEWLINE").optional(),
            Arg::string("space").after("SPACE").optional(),
            PATH.optional().multiple(),
        ],
        handler: Handler::Read(get::get),
        ..READ
    },
    CommandSpec {
        name: "JSON.MERGE",
        arity: Arity::at_least(4),
        summary: "Applies a merge patch to the values at a path.",
        args: &[KEY, PATH, VALUE],
        handler: Handler::Write(set::merge),
        ..GROWING_WRITE
    },
    CommandSpec {
        name: "JSON.MGET",
        arity: Arity::at_least(3),
        keys: &[KeySpec::Range { first: 1, last: -2, step: 1, access: Access::Read }],
        multi_key: MultiKey::GetDocuments,
        summary: "Returns the values at one path in several documents.",
        args: &[KEY.multiple(), PATH],
        handler: Handler::Read(get::mget),
        ..READ
    },
    CommandSpec {
        name: "JSON.MSET",
        arity: Arity::at_least(4),
        // Not `Shards::ByKey`: an error at one key must leave the keys of all shards unchanged.
        keys: &[KeySpec::Range { first: 1, last: -1, step: 3, access: Access::ReadWrite }],
        multi_key: MultiKey::SetDocuments,
        summary: "Sets values in several documents atomically.",
        args: &[Arg::block("triple", &[KEY, PATH, VALUE]).multiple()],
        handler: Handler::Write(set::mset),
        ..GROWING_WRITE
    },
    CommandSpec {
        name: "JSON.NUMINCRBY",
        arity: Arity::exactly(4),
        summary: "Adds to the numbers at a path.",
        args: &[KEY, PATH, Arg::double("value")],
        handler: Handler::Write(scalars::numincrby),
        ..WRITE
    },
    CommandSpec {
        name: "JSON.NUMMULTBY",
        arity: Arity::exactly(4),
        summary: "Multiplies the numbers at a path.",
        args: &[KEY, PATH, Arg::double("value")],
        handler: Handler::Write(scalars::nummultby),
        ..WRITE
    },
    CommandSpec {
        name: "JSON.NUMPOWBY",
        arity: Arity::exactly(4),
        summary: "Raises the numbers at a path to a power.",
        args: &[KEY, PATH, Arg::double("value")],
        handler: Handler::Write(scalars::numpowby),
        ..WRITE
    },
    CommandSpec {
        name: "JSON.OBJKEYS",
        summary: "Returns the member names of the objects at a path.",
        handler: Handler::Read(inspect::objkeys),
        ..READ
    },
    CommandSpec {
        name: "JSON.OBJLEN",
        summary: "Counts the members of the objects at a path.",
        handler: Handler::Read(inspect::objlen),
        ..READ
    },
    CommandSpec {
        name: "JSON.RESP",
        summary: "Returns the values at a path as nested RESP arrays.",
        handler: Handler::Read(inspect::resp),
        ..READ
    },
    CommandSpec {
        name: "JSON.SET",
        arity: Arity::at_least(4),
        summary: "Creates a document, or sets the values at a path.",
        args: &[KEY, PATH, VALUE, CONDITION, Arg::one_of("precision", PRECISIONS).after("FPHA").optional()],
        handler: Handler::Write(set::set),
        ..GROWING_WRITE
    },
    CommandSpec {
        name: "JSON.STRAPPEND",
        arity: Arity::at_least(3),
        summary: "Appends to the strings at a path.",
        args: &[KEY, PATH.optional(), VALUE],
        handler: Handler::Write(scalars::strappend),
        ..GROWING_WRITE
    },
    CommandSpec {
        name: "JSON.STRLEN",
        summary: "Returns the lengths in bytes of the strings at a path.",
        handler: Handler::Read(inspect::strlen),
        ..READ
    },
    CommandSpec {
        name: "JSON.TOGGLE",
        arity: Arity::exactly(3),
        summary: "Negates the booleans at a path.",
        args: &[KEY, PATH],
        handler: Handler::Write(scalars::toggle),
        ..WRITE
    },
    CommandSpec {
        name: "JSON.TYPE",
        summary: "Returns the types of the values at a path.",
        handler: Handler::Read(inspect::type_of),
        ..READ
    },
];

impl CommandSpec {
    #[inline]
    pub(crate) fn is_json(&self) -> bool {
        self.group == READ.group
    }
}

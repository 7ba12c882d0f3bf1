//! Declarations of the `FT.*` commands. `docs/reference/search.md` describes their options.

use std::sync::LazyLock;

use crate::command::error::CommandError;
use crate::command::spec::{Arg, Arity, CommandSpec, Flags, Group, Handler, ServerCommand, Shards};

const READ: Flags = Flags::READONLY;
const REMOVE: Flags = Flags::WRITE.or(Flags::NOSCRIPT);
const DEFINE: Flags = REMOVE.or(Flags::DENYOOM);

const INDEX: Arg = Arg::string("index");
const ALIAS: Arg = Arg::string("alias");
const QUERY: Arg = Arg::string("query");
const SCHEMA: Arg = Arg::word("schema", "SCHEMA");
const OPTIONS: Arg = Arg::string("option").optional().multiple();
const FIELDS: Arg = Arg::block(
    "fields",
    &[Arg::string("field"), Arg::string("name").after("AS").optional(), Arg::string("type"), OPTIONS],
)
.multiple();

const SEARCH: CommandSpec = CommandSpec {
    since: "8.0.0",
    group: Group::Search,
    handler: Handler::Server(ServerCommand::Search),
    ..CommandSpec::BASE
};

pub(in crate::command) static COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "FT._LIST",
        arity: Arity::exactly(1),
        flags: READ.or(Flags::ADMIN_CATEGORY).or(Flags::MANAGES_INDEXES).or(Flags::LISTS_INDEXES),
        summary: "Lists the search indexes.",
        complexity: "O(N) where N is the number of indexes",
        ..SEARCH
    },
    CommandSpec {
        name: "FT.AGGREGATE",
        arity: Arity::at_least(3),
        flags: READ,
        summary: "Groups, sorts and transforms the documents that match a query.",
        complexity: "O(N) where N is the number of matches",
        args: &[INDEX, QUERY, Arg::string("step").optional().multiple()],
        ..SEARCH
    },
    CommandSpec {
        name: "FT.ALIASADD",
        arity: Arity::exactly(3),
        flags: DEFINE.or(Flags::MANAGES_INDEXES),
        summary: "Gives an index another name.",
        complexity: "O(1)",
        args: &[ALIAS, INDEX],
        ..SEARCH
    },
    CommandSpec {
        name: "FT.ALIASDEL",
        arity: Arity::exactly(2),
        flags: REMOVE.or(Flags::MANAGES_INDEXES),
        summary: "Removes an alias.",
        complexity: "O(1)",
        args: &[ALIAS],
        ..SEARCH
    },
    CommandSpec {
        name: "FT.ALIASLIST",
        arity: Arity::exactly(2),
        flags: READ.or(Flags::MANAGES_INDEXES).or(Flags::LISTS_INDEXES),
        summary: "Lists the aliases of an index.",
        complexity: "O(N) where N is the number of aliases",
        args: &[INDEX],
        ..SEARCH
    },
    CommandSpec {
        name: "FT.ALIASUPDATE",
        arity: Arity::exactly(3),
        flags: DEFINE.or(Flags::MANAGES_INDEXES),
        summary: "Adds an alias, or points it at another index.",
        complexity: "O(1)",
        args: &[ALIAS, INDEX],
        ..SEARCH
    },
    CommandSpec {
        name: "FT.ALTER",
        arity: Arity::at_least(6),
        flags: DEFINE.or(Flags::MANAGES_INDEXES),
        summary: "Adds fields to an index.",
        complexity: "O(N) in the background, where N is the number of keys",
        args: &[INDEX, SCHEMA, Arg::word("add", "ADD"), FIELDS],
        ..SEARCH
    },
    CommandSpec {
        name: "FT.CONFIG",
        arity: Arity::at_least(3),
        flags: Flags::ADMIN.or(Flags::NOSCRIPT),
        summary: "Reads or changes the settings of search.",
        complexity: "O(1)",
        args: &[
            Arg::one_of("action", &[Arg::word("get", "GET"), Arg::word("set", "SET")]),
            Arg::string("option"),
            Arg::string("value").optional(),
        ],
        ..SEARCH
    },
    CommandSpec {
        name: "FT.CREATE",
        arity: Arity::at_least(5),
        flags: DEFINE.or(Flags::MANAGES_INDEXES),
        summary: "Creates a search index over hashes or JSON documents.",
        complexity: "O(N) in the background, where N is the number of keys",
        args: &[INDEX, OPTIONS, SCHEMA, FIELDS],
        ..SEARCH
    },
    CommandSpec {
        name: "FT.CURSOR",
        arity: Arity::at_least(4),
        flags: READ.or(Flags::NOSCRIPT),
        summary: "Reads or deletes the cursor of an aggregation.",
        complexity: "O(N) where N is the number of rows",
        args: &[
            Arg::one_of("action", &[Arg::word("read", "READ"), Arg::word("del", "DEL")]),
            INDEX,
            Arg::integer("cursor"),
            Arg::COUNT,
        ],
        ..SEARCH
    },
    CommandSpec {
        name: "FT.DROP",
        arity: Arity::at_least(2),
        flags: REMOVE.or(Flags::DANGEROUS),
        summary: "Drops an index and deletes its documents.",
        complexity: "O(N) where N is the number of documents",
        args: &[INDEX, Arg::word("keepdocs", "KEEPDOCS").optional()],
        ..SEARCH
    },
    CommandSpec {
        name: "FT.DROPINDEX",
        arity: Arity::at_least(2),
        flags: REMOVE.or(Flags::DANGEROUS),
        summary: "Drops an index, and with DD deletes its documents.",
        complexity: "O(N) where N is the number of documents",
        args: &[INDEX, Arg::word("dd", "DD").optional()],
        ..SEARCH
    },
    CommandSpec {
        name: "FT.HYBRID",
        since: "8.4.0",
        arity: Arity::at_least(7),
        flags: READ,
        summary: "Ranks documents by a text query and by vector similarity together.",
        complexity: "O(N) where N is the number of matches",
        args: &[INDEX, QUERY.after("SEARCH"), Arg::string("field").after("VSIM"), Arg::string("vector"), OPTIONS],
        ..SEARCH
    },
    CommandSpec {
        name: "FT.INFO",
        arity: Arity::exactly(2),
        flags: READ.or(Flags::MANAGES_INDEXES),
        summary: "Returns the definition, the size and the progress of an index.",
        complexity: "O(N) where N is the number of fields",
        args: &[INDEX],
        ..SEARCH
    },
    CommandSpec {
        name: "FT.SEARCH",
        arity: Arity::at_least(3),
        flags: READ,
        summary: "Returns the documents that match a query.",
        complexity: "O(N) where N is the number of matches",
        args: &[INDEX, QUERY, OPTIONS],
        ..SEARCH
    },
    CommandSpec {
        name: "FT.TAGVALS",
        arity: Arity::exactly(3),
        flags: READ,
        summary: "Returns the distinct values of a TAG field.",
        complexity: "O(N) where N is the number of tags",
        args: &[INDEX, Arg::string("field")],
        ..SEARCH
    },
];

/// The specs that replace the `FT.*` reads in MULTI blocks and scripts. Vector indexes differ between replicas, so a
/// search must run only once: on the transaction driver (the client's node), never in a shard's state machine.
static IN_TRANSACTION: LazyLock<Vec<CommandSpec>> = LazyLock::new(|| {
    let handler = Handler::Read(|_, _, _| Err(CommandError::Static("ERR a shard cannot execute a search")));
    let reads = COMMANDS.iter().filter(|spec| spec.reads_indexes());
    reads.map(|spec| CommandSpec { shards: Shards::AnyOne, handler, ..*spec }).collect()
});

impl CommandSpec {
    /// For an `FT.*` read other than FT.CURSOR, returns the spec to use in MULTI blocks and scripts, which is declared
    /// as a read of all keys. Returns any other command unchanged.
    #[inline]
    pub fn in_transaction(&'static self) -> &'static Self {
        if self.group != Group::Search {
            return self;
        }
        IN_TRANSACTION.iter().find(|variant| variant.name == self.name).unwrap_or(self)
    }

    /// Returns whether this is one of the specs that `in_transaction` substitutes.
    #[inline]
    pub(crate) fn is_driven_search(&self) -> bool {
        self.group == Group::Search && matches!(self.handler, Handler::Read(_))
    }
}

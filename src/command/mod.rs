//! The table of all commands, and their handlers over the typed store.
//!
//! Each family of commands is one file with a `const COMMANDS: &[CommandSpec]`; [`table`] gathers
//! them. Everything that needs to know a command reads the table: dispatch, arity checks, routing by
//! key, `COMMAND INFO|DOCS|GETKEYS`, the generated reference.
//!
//! # Invariants
//! - Handlers are synchronous and touch neither clock nor network nor ambient randomness.
//! - A handler parses, then checks, then changes: a command that returns an error has changed
//!   nothing.
//! - Reads cannot change the store: [`ReadContext`] has no mutators.

mod blocking;
pub mod categories;
pub mod context;
pub mod cursor;
pub mod docs;
pub mod effects;
pub mod error;
pub mod events;
pub mod extension;
pub mod key_positions;
pub mod renames;
pub mod spec;
pub mod table;

mod bitmaps;
mod bloom;
mod databases;
mod dump;
mod facts;
mod flags;
mod full_keyspaces;
mod gathered;
mod geo;
mod hashes;
mod hyperloglog;
mod items;
mod json;
mod keys;
mod lists;
mod look_ups;
mod multi_pop;
mod portions;
mod random;
mod ranges;
mod scan;
mod scripts;
mod server;
mod sets;
mod sort;
pub mod streams;
mod strings;
mod syntax;
mod text;
mod zsets;

pub use blocking::Waiting;
pub use bloom::filter_chunks;
pub use context::{ReadContext, Shared, WriteContext};
pub use cursor::Cursor;
pub use databases::Replacement;
pub use error::{CommandError, CommandOutcome};
pub use full_keyspaces::{FullKeyspaces, adds_to_full_keyspace};
pub use key_positions::{keys_of, slot_of_only_key};
pub(crate) use keys::prefix_walk;
pub use keys::{database, slot_walk};
pub(crate) use lists::move_ends;
pub use look_ups::for_each_look_up;
pub(crate) use ranges::Options as KeyRangeOptions;
pub use ranges::visit_key_range;
pub(crate) use scan::Options as ScanOptions;
pub use scripts::{SCRIPT_CALLS, split_keys};
pub use sort::options::SortOption;
pub use sort::pattern::field_of_pattern;
pub use spec::{
    Access, Arg, ArgKind, Arity, Combine, CommandSpec, Databases, Deprecation, Flags, Group, Growth, Handler, KeySpec,
    MultiKey, ServerCommand, Shards, Subcommand, find_subcommand,
};
pub use table::{find, looked_up_arguments};

//! The table of all commands, and their handlers.
//!
//! # Declarations
//! Each command is declared once, as a `CommandSpec`: its arity, flags, key positions, multi-shard behavior,
//! documentation and handler. Commands are grouped into families, such as `strings` and `streams`. Each family has a
//! `COMMANDS` array next to its handlers, and [`table`] combines the arrays.
//!
//! Dispatch, arity checks, routing by key, ACL categories, `COMMAND INFO|DOCS|GETKEYS` and the generated reference all
//! read this table. Facts about a command belong in its entry, and other layers query them (see `facts`) instead of
//! comparing names.
//!
//! # Handlers
//! A handler takes a context, the request's arguments and a reply buffer. There are three kinds:
//!
//! - A read gets a [`ReadContext`] and needs only the shard's read lock.
//! - A write gets a `WriteContext` and runs on every replica when its log entry is applied. It also records its number
//!   of changes, its keyspace events (`events`) and, if Redis replicas need them, its effects (`effects`).
//! - A server command needs the session, the settings or the process. It is only declared here, and the server layer
//!   implements it.
//!
//! Handlers never block. A command such as BLPOP makes one attempt and sets `found_nothing`, and the layers above do
//! the waiting (`docs/internals/blocking.md`).
//!
//! # Invariants
//! - A handler parses, then checks, then changes. A command that returns an error has changed nothing, except for a
//!   script, and for a BF.INSERT that outgrows a filter with Valkey's layout.
//! - A read cannot change data, because [`ReadContext`] only has a shared reference to the store. It may update a key's
//!   LRU or LFU statistics.
//! - Handlers are synchronous and deterministic. They use no clock, network or source of randomness: the time and the
//!   random generator come from the context.
//!
//! # Compatibility
//! Replies, error messages and the order of checks follow Redis. Old log entries must replay to the same state, and a
//! script can store any reply, so a change in behavior needs a new feature level. That is why handlers branch on
//! `ctx.level` and keep the old behavior, with the longer parts in `legacy`. A new command must be listed in
//! `script/legacy/names.rs`, so that scripts in older entries do not know it.

mod blocking;
pub(crate) mod categories;
pub(crate) mod context;
pub(crate) mod cursor;
pub mod docs;
pub(crate) mod effects;
pub mod error;
pub(crate) mod events;
pub mod extension;
pub(crate) mod key_positions;
pub(crate) mod renames;
pub(crate) mod spec;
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
mod holds;
mod hyperloglog;
mod items;
mod json;
mod keys;
mod legacy;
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

pub(crate) use blocking::Waiting;
pub(crate) use bloom::filter_chunks;
pub use context::{ReadContext, Shared, WriteContext};
pub use cursor::Cursor;
pub(crate) use databases::Replacement;
pub(crate) use databases::flushes_whole_databases;
pub use error::CommandError;
pub(crate) use error::CommandOutcome;
pub(crate) use full_keyspaces::{FullKeyspaces, adds_to_full_keyspace};
pub(crate) use key_positions::{keys_of, slot_of_only_key};
pub(crate) use keys::prefix_walk;
pub(crate) use keys::{database, slot_walk};
pub(crate) use lists::move_ends;
pub(crate) use look_ups::for_each_look_up;
pub(crate) use ranges::Options as KeyRangeOptions;
pub(crate) use ranges::visit_key_range;
pub(crate) use scan::Options as ScanOptions;
pub(crate) use scripts::{SCRIPT_CALLS, split_keys};
pub(crate) use sort::options::SortOption;
pub(crate) use sort::pattern::field_of_pattern;
pub(crate) use spec::{Access, Combine, Databases, Growth, Holds, KeySpec, Shards, Subcommand};
pub use spec::{CommandSpec, Flags, Group, Handler, MultiKey, ServerCommand, find_subcommand};
pub use table::find;
pub(crate) use table::looked_up_arguments;

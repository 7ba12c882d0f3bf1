//! The `JSON.*` commands.
//!
//! With a JSONPath, a command replies with one result for each match. With a legacy path it replies with a single
//! result: that of the first match for a read, and that of the last edited match for a write.
//!
//! Replies and error texts are those of Redis 8.8, which differ from command to command. As there, a path is parsed
//! only if the key exists.

mod access;
mod arrays;
mod errors;
mod get;
mod inspect;
mod remove;
mod scalars;
mod set;
mod table;

pub(super) use table::COMMANDS;

//! The `JSON.*` commands.
//!
//! With a JSONPath, a command replies with one result per match. With a legacy path, it replies with a single result:
//! that of the first match for a read, and that of the last edited match for a write.
//!
//! Replies and error messages follow Redis 8.8, where they vary from command to command. As in Redis, a path is parsed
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

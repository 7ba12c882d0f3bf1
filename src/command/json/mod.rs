//! The `JSON.*` commands.
//!
//! With a JSONPath, most commands reply with one result per match. With a legacy path, they reply with a single result:
//! that of the first match for a read, and that of the last edited match for a write.
//!
//! Replies and error messages vary from command to command, as in Redis 8.8. A syntax error in a path is reported only
//! if the key exists.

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

//! Parses Redis's append-only files and the manifest that lists them. `server/persistence/save/replay` executes the
//! commands.
//!
//! ```text
//! file       := [an RDB file] (annotation | command)*
//! annotation := "#" text CRLF
//! command    := "*" count CRLF, followed by count times ("$" length CRLF bytes CRLF)
//! ```
//!
//! Counts and lengths are untrusted, so memory use grows only with the bytes actually read.

mod commands;
pub mod manifest;

use std::path::Path;

pub use commands::{AofError, Command, CommandReader};

use crate::disk::text::without_byte_order_mark;

/// Returns whether an auxiliary field marks an RDB file as the base of a multi-part AOF (Redis 7 and later).
pub(crate) fn marks_base(name: &[u8], value: &[u8]) -> bool {
    name == b"aof-base" && value != b"0"
}

/// Returns whether an auxiliary field marks an RDB file as an AOF base, or a single-file AOF's preamble (Redis 4 to 6).
pub(crate) fn marks_start(name: &[u8], value: &[u8]) -> bool {
    marks_base(name, value) || (name == b"aof-preamble" && value != b"0")
}

/// Returns whether a file is named like a part of a multi-part AOF. The name matters because a Redis replica may adopt
/// its master's RDB file as the base, and that file lacks the `aof-base` field.
pub(crate) fn has_part_name(path: &Path) -> bool {
    let name = path.as_os_str().as_encoded_bytes();
    [b".base.rdb", b".base.aof", b".incr.aof"].iter().any(|suffix| name.ends_with(*suffix))
}

/// Returns whether the bytes start with a command or an annotation.
pub(crate) fn has_text_start(bytes: &[u8]) -> bool {
    matches!(without_byte_order_mark(bytes), [b'*', b'1'..=b'9', ..] | [b'#', ..])
}

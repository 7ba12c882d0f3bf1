//! Redis's append-only files: their commands, and the manifest that lists them. `server/persistence/save/replay` executes them.
//!
//! ```text
//! file       := [an RDB file] (annotation | command)*
//! annotation := "#" text CRLF
//! command    := "*" count CRLF | count * ("$" length CRLF | bytes CRLF)
//! ```
//!
//! Memory is taken only for bytes that have been read, whatever a count or a length claims.

mod commands;
pub mod manifest;

use std::path::Path;

pub use commands::{AofError, Command, CommandReader};

/// A byte order mark, which an editor may have put before a text.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// Whether an auxiliary field marks an RDB file as the base of several append-only files (Redis 7 and later).
pub fn marks_base(name: &[u8], value: &[u8]) -> bool {
    name == b"aof-base" && value != b"0"
}

/// Whether an auxiliary field marks an RDB file as a base, or as the preamble of a single file (Redis 4 to 6).
pub fn marks_start(name: &[u8], value: &[u8]) -> bool {
    marks_base(name, value) || (name == b"aof-preamble" && value != b"0")
}

/// Whether a file is named like one of those that a manifest lists. A replica may adopt its master's RDB file as the base,
/// which lacks the mark.
pub fn has_part_name(path: &Path) -> bool {
    let name = path.as_os_str().as_encoded_bytes();
    [b".base.rdb", b".base.aof", b".incr.aof"].iter().any(|suffix| name.ends_with(*suffix))
}

/// Whether a file begins with a command or an annotation.
pub fn has_text_start(bytes: &[u8]) -> bool {
    matches!(without_mark(bytes), [b'*', b'1'..=b'9', ..] | [b'#', ..])
}

fn without_mark(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(bytes)
}

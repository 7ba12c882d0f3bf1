//! Recognizes the parts of Redis's append-only files. Some are valid RDB files, but none holds all the data.

use std::path::Path;

/// How to move data that is in append-only files.
pub const ADVICE: &str =
    "start Redis on these files, then either follow it with REPLICAOF or send it SAVE and use that RDB file";

/// Whether an auxiliary field marks the file as the base (Redis 7) or preamble (Redis 6) of an append-only file.
pub fn marks_base(name: &[u8], value: &[u8]) -> bool {
    matches!(name, b"aof-base" | b"aof-preamble") && value != b"0"
}

/// Whether a file is named like a base. A replica may adopt its master's RDB file as the base, which lacks the mark.
pub fn has_base_name(path: &Path) -> bool {
    path.as_os_str().as_encoded_bytes().ends_with(b".base.rdb")
}

/// Whether a file begins with a command, a timestamp annotation, or the first line of a manifest.
pub fn has_text_start(bytes: &[u8]) -> bool {
    matches!(bytes, [b'*', b'1'..=b'9', ..]) || bytes.starts_with(b"#TS:") || bytes.starts_with(b"file ")
}

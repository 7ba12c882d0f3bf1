//! This node's latest slow commands. Arguments are hidden unless the user may read the command's keys.

use std::fmt::Write as _;

use serde_json::{Value, json};

use crate::acl::Permissions;
use crate::command::{find, keys_of};
use crate::limits::CONSOLE_SLOW_COMMANDS_MAX;
use crate::server::Server;
use crate::settings::Setting;
use crate::stats::command_log::{ENTRY_ARG_BYTES_MAX, ENTRY_ARGS_MAX};
use crate::types::text::one_line;

const CLIENT_NAME_MAX_BYTES: usize = 128;

pub(super) fn of(server: &Server, permissions: &Permissions) -> Value {
    let entries = server.counters.slowlog.executions.newest(CONSOLE_SLOW_COMMANDS_MAX).into_iter().map(|entry| {
        let args: Vec<&[u8]> = entry.args.iter().map(Vec::as_slice).collect();
        let is_visible = may_see_arguments(permissions, &args);
        let name = &entry.origin.name[..entry.origin.name.floor_char_boundary(CLIENT_NAME_MAX_BYTES)];
        json!({
            "id": entry.id,
            "time_ms": entry.unix_seconds * 1000,
            "micros": entry.amount,
            "args": Value::from_iter(args.iter().take(if is_visible { args.len() } else { 1 }).map(|arg| printable(arg))),
            "hidden": !is_visible && args.len() > 1,
            "client": entry.origin.address,
            "client_name": printable(name.as_bytes()),
        })
    });
    json!({ "threshold_micros": server.settings.int(Setting::SlowlogLogSlowerThan), "entries": Value::from_iter(entries) })
}

/// Returns whether the user may read all keys of a logged command. A truncated entry may have lost keys, and the
/// arguments of a keyless command may mention any key, so both require permission to read every key.
fn may_see_arguments(permissions: &Permissions, args: &[&[u8]]) -> bool {
    let may_read = |key: &[u8]| key.len() <= ENTRY_ARG_BYTES_MAX && permissions.allows_reading(Some(key));
    let spec = args.first().and_then(|name| find(name));
    let keys = spec.filter(|_| args.len() < ENTRY_ARGS_MAX).and_then(|spec| keys_of(spec, args).ok());
    permissions.allows_reading(None)
        || keys.is_some_and(|keys| !keys.is_empty() && keys.iter().all(|&(index, _)| may_read(args[index])))
}

/// Escapes backslashes, control characters and invalid UTF-8, but not other non-ASCII text.
pub(super) fn printable(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        // Writing to a string cannot fail.
        let _ = write!(text, "{}{}", one_line(chunk.valid().replace('\\', r"\\")), chunk.invalid().escape_ascii());
    }
    text
}

//! What a text shows about a script without running it.
//!
//! Comments and strings count as code. That only makes a script seem to do more than it does.

use crate::command::{CommandSpec, Flags, Handler, KeySpec, ServerCommand, find};

/// With these, a script can reach a global without naming it.
const INDIRECT: [&str; 3] = ["_G", "load", "loadstring"];

fn is_in_name(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || *byte == b'_'
}

/// The text behind each use of a name.
fn uses<'t>(text: &'t [u8], name: &'t str) -> impl Iterator<Item = &'t [u8]> {
    let parts = memchr::memmem::find_iter(text, name).map(|at| (&text[..at], &text[at + name.len()..]));
    parts.filter(|(before, behind)| !before.last().into_iter().chain(behind.first()).any(is_in_name)).map(|it| it.1)
}

fn is_indirect(text: &[u8]) -> bool {
    INDIRECT.iter().any(|name| uses(text, name).next().is_some())
}

/// Whether a script may use a global.
pub(super) fn may_name(text: &[u8], global: &str) -> bool {
    uses(text, global).next().is_some() || is_indirect(text)
}

/// Whether each command of a script is spelled out, and changes nothing.
pub(super) fn only_reads(text: &[u8]) -> bool {
    use ServerCommand::{Echo, Info, Memory, Ping, Pubsub, Select, Time};
    // A script that only reads may not call PFCOUNT, which writes in Redis.
    only_calls(text, |spec, _| {
        !spec.flags.has(Flags::MAY_REPLICATE)
            && matches!(
                spec.handler,
                Handler::Read(_) | Handler::Server(Echo | Info | Memory | Ping | Pubsub | Select | Time)
            )
    })
}

/// Whether each command of a script is spelled out, and concerns no key.
pub(super) fn uses_no_keys(text: &[u8]) -> bool {
    only_calls(text, |spec, _| matches!(spec.handler, Handler::Server(command) if command != ServerCommand::Memory))
}

/// Whether each command of a script is spelled out and has no key but an element of KEYS, which the script leaves unchanged.
pub(super) fn keeps_to_declared_keys(text: &[u8]) -> bool {
    let mut mentions = uses(text, "KEYS").count();
    let are_calls_fit = only_calls(text, |spec, arguments| {
        if let Handler::Server(command) = spec.handler {
            return !matches!(command, ServerCommand::Memory | ServerCommand::Select);
        }
        mentions = mentions.saturating_sub(1);
        match (spec.keys, behind_declared_key(arguments)) {
            // These reach other keys through their options.
            ([KeySpec::Range { first: 1, last: 1, .. }], Some(b',')) => !matches!(spec.name, "MOVE" | "SORT_RO"),
            ([KeySpec::Range { first: 1, .. }], Some(b')')) => true,
            _ => false,
        }
    });
    are_calls_fit && mentions == 0
}

/// The sign that follows `, KEYS[index]` at the start of a text.
fn behind_declared_key(text: &[u8]) -> Option<u8> {
    let (_, rest) = split_name(text.strip_prefix(b",")?.trim_ascii_start().strip_prefix(b"KEYS[")?);
    rest.strip_prefix(b"]")?.trim_ascii_start().first().copied()
}

/// `is_fit` gets each command with the text behind its name.
fn only_calls(text: &[u8], mut is_fit: impl FnMut(&CommandSpec, &[u8]) -> bool) -> bool {
    let mut behind = uses(text, "redis").chain(uses(text, "server"));
    !is_indirect(text) && behind.all(|behind| judge(behind, &mut is_fit) == Some(true))
}

fn split_name(text: &[u8]) -> (&[u8], &[u8]) {
    text.split_at(text.iter().take_while(|byte| is_in_name(byte)).count())
}

/// Judges what stands behind `redis`.
fn judge(text: &[u8], is_fit: impl FnOnce(&CommandSpec, &[u8]) -> bool) -> Option<bool> {
    let (field, rest) = split_name(text.strip_prefix(b".")?);
    if !matches!(field, b"call" | b"pcall") {
        return Some(!field.is_empty());
    }
    let [quote @ (b'"' | b'\''), rest @ ..] = rest.trim_ascii_start().strip_prefix(b"(")?.trim_ascii_start() else {
        return None;
    };
    let (name, rest) = split_name(rest);
    let arguments = rest.strip_prefix(&[*quote])?.trim_ascii_start();
    Some(matches!(arguments, [b',' | b')', ..]) && is_fit(find(name)?, arguments))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_uses_no_keys_if_its_text_leaves_no_doubt() {
        for text in ["return 1", "redis.call('time') redis.call('publish', 'c', 'm')"] {
            assert!(uses_no_keys(text.as_bytes()), "{text}");
        }
        for text in ["redis.call('dbsize')", "redis.call('memory', 'usage', 'k')", "redis.call(ARGV[1])"] {
            assert!(!uses_no_keys(text.as_bytes()), "{text}");
        }
    }

    #[test]
    fn a_script_keeps_to_declared_keys_if_its_text_leaves_no_doubt() {
        for text in ["redis.call('set', KEYS[i], 1) redis.call('time')", "redis.call('del',KEYS[1] )"] {
            assert!(keeps_to_declared_keys(text.as_bytes()), "{text}");
        }
        for text in [
            "redis.call('incr', ARGV[1])",
            "redis.call('incr', KEYS[1] .. ':n')",
            "redis.call('del', KEYS[1], 'other')",
            "redis.call('rename', KEYS[1], 'other')",
            "redis.call('move', KEYS[1], 1)",
            "redis.call('sort_ro', KEYS[1], 'by', 'w*')",
            "redis.call('select', 1) redis.call('incr', KEYS[1])",
            "KEYS[1], n = 'other', 1 redis.call('incr', KEYS[1])",
            "redis.call('dbsize')",
        ] {
            assert!(!keeps_to_declared_keys(text.as_bytes()), "{text}");
        }
    }

    #[test]
    fn a_script_only_reads_if_its_text_leaves_no_doubt() {
        for text in ["return 1", "redis.setresp(3) return redis.call( 'GET' , KEYS[1])", "server.pcall(\"ping\")"] {
            assert!(only_reads(text.as_bytes()), "{text}");
        }
        for text in [
            "redis.call('set', 'k', 1)",
            "redis.call('get' .. 'del', 'k')",
            "redis.call('pfcount', 'k')",
            "redis.call(ARGV[1])",
            "local call = redis.call",
            "local r = redis",
            "redis. call('del', 'k')",
            "redis['call']('del', 'k')",
            "_G['re' .. 'dis'].call('del', 'k')",
            "loadstring(ARGV[1])()",
            "server.call('publish', 'c', 'm')",
        ] {
            assert!(!only_reads(text.as_bytes()), "{text}");
        }
    }
}

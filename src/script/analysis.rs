//! Conservative static analysis of a script's tokens. Each check returns false unless it can prove its property.

use super::tokens::Token::{Name, String, Symbol};
use super::tokens::Tokens;
use crate::command::{CommandSpec, Flags, Group, Handler, KeySpec, ServerCommand, find};

/// Names through which a script can access a global without naming it.
pub(super) const INDIRECT: [&[u8]; 3] = [b"_G", b"load", b"loadstring"];

/// Returns whether every command that the script calls is named by a literal and is read-only.
pub(super) fn only_reads(text: &[u8]) -> bool {
    use ServerCommand::{Echo, Info, Memory, Ping, Pubsub, Select, Time};
    // `MAY_REPLICATE` excludes PFCOUNT: it can write in Redis, so read-only scripts may not call it.
    only_calls(text, |spec, _| {
        !spec.flags.has(Flags::MAY_REPLICATE)
            && matches!(
                spec.handler,
                Handler::Read(_) | Handler::Server(Echo | Info | Memory | Ping | Pubsub | Select | Time)
            )
    })
}

/// Returns whether every command that the script calls is named by a literal and accesses no keys.
pub(super) fn uses_no_keys(text: &[u8]) -> bool {
    only_calls(text, |spec, _| matches!(spec.handler, Handler::Server(command) if command != ServerCommand::Memory))
}

/// Returns whether every command is named by a literal and accesses only elements of KEYS, and KEYS is never modified.
pub(super) fn keeps_to_declared_keys(text: &[u8]) -> bool {
    let mut mentions = Tokens::of(text).filter(|&token| token == Name(b"KEYS")).count();
    let are_calls_fit = only_calls(text, |spec, arguments| {
        if let Handler::Server(command) = spec.handler {
            return !matches!(command, ServerCommand::Memory | ServerCommand::Select);
        }
        mentions = mentions.saturating_sub(1);
        let [Symbol(b","), Name(b"KEYS"), Symbol(b"["), Name(_), Symbol(b"]"), next] = arguments.peek() else {
            return false;
        };
        match (spec.keys, next) {
            ([KeySpec::Range { first: 1, last: 1, .. }], Symbol(b",")) => !spec.reaches_undeclared_keys(),
            ([KeySpec::Range { first: 1, .. }], Symbol(b")")) => true,
            _ => false,
        }
    });
    are_calls_fit && mentions == 0
}

/// Returns whether every call names its command with a literal that `is_fit` accepts. `is_fit` also gets the tokens
/// after the command name. Search commands are never accepted.
fn only_calls(text: &[u8], mut is_fit: impl FnMut(&CommandSpec, &Tokens<'_>) -> bool) -> bool {
    let mut tokens = Tokens::of(text);
    while let Some(token) = tokens.next() {
        let is_harmless = match token {
            Name(b"redis" | b"server") => match tokens.peek() {
                [Symbol(b"."), Name(b"call" | b"pcall"), Symbol(b"("), String(command), Symbol(b"," | b")")] => {
                    tokens.nth(3);
                    find(command).is_some_and(|spec| spec.group != Group::Search && is_fit(spec, &tokens))
                }
                [Symbol(b"."), Name(field), ..] => !matches!(field, b"call" | b"pcall"),
                _ => false,
            },
            Name(name) => !INDIRECT.contains(&name),
            // Lua's lexer takes a NUL in a number for an exponent marker, so a following `--` may not be a comment.
            Symbol(symbol) => symbol != b"\0",
            String(_) => true,
        };
        if !is_harmless {
            return false;
        }
    }
    true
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
        for text in [
            "return 1",
            "-- load from redis\nreturn redis --[[ ]] .call('get', 'server')",
            "redis.setresp(3) return redis.call( 'GET' , KEYS[1])",
            "server.pcall(\"ping\")",
        ] {
            assert!(only_reads(text.as_bytes()), "{text}");
        }
        for text in [
            "redis.call('set', 'k', 1)",
            "redis.call('get' .. 'del', 'k')",
            "redis.call('pfcount', 'k')",
            "redis.call(ARGV[1])",
            "local call = redis.call",
            "local r = redis",
            "local x = 1\0--1 redis.call('del', 'k')",
            "local s = '--' redis.call('del', 'k')",
            "-- it's\nredis.call('del', 'k') -- '",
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

//! Predicts from a command's declaration which data a request will read, to prefetch it or check that it is in memory.

use super::bitmaps::first_field_byte;
use super::key_positions::keys_of;
use super::spec::{Arg, ArgKind, CommandSpec, Group};
use crate::storage::rows::ValuePart;
use crate::types::number::parse_i64;

/// Visits each key of a request, once for each part of its value that the command probably reads.
pub(crate) fn for_each_look_up<'a>(
    spec: &CommandSpec,
    args: &[&'a [u8]],
    mut visit: impl FnMut(&'a [u8], ValuePart<'a>),
) {
    let reads_more = spec.is_write() || spec.complexity != "O(1)";
    let members = named_members(spec, args);
    let (is_ranked, reads_ends) = match spec.group {
        Group::Hash | Group::Set => (false, reads_more && members.is_empty()),
        Group::Extension(_) => (false, members.is_empty()),
        Group::List => (false, reads_more),
        Group::SortedSet | Group::Geo => (reads_more, reads_more),
        _ => (false, false),
    };
    let whole = match named_byte(spec, args) {
        _ if reads_ends => ValuePart::Ends,
        Some(offset) => ValuePart::Byte(offset),
        None if ignores_values(spec, args) => ValuePart::Attributes,
        None => ValuePart::Key,
    };
    for (index, _) in keys_of(spec, args).unwrap_or_default() {
        for &name in &members {
            visit(args[index], if is_ranked { ValuePart::RankedMember(name) } else { ValuePart::Member(name) });
        }
        if reads_ends || members.is_empty() {
            visit(args[index], whole);
        }
    }
}

/// Returns whether a request needs only the existence, type and expiry of its keys.
#[inline]
fn ignores_values(spec: &CommandSpec, args: &[&[u8]]) -> bool {
    let reads_value = |option: &&[u8]| {
        option.eq_ignore_ascii_case(b"GET") || option.get(..2).is_some_and(|start| start.eq_ignore_ascii_case(b"IF"))
    };
    match spec.name {
        "SET" => !args.iter().skip(3).any(reads_value),
        "SETEX" | "PSETEX" | "SETNX" | "MSET" | "MSETNX" | "MSETEX" | "DEL" | "UNLINK" => true,
        "EXISTS" | "TOUCH" | "TYPE" | "TTL" | "PTTL" | "EXPIRETIME" | "PEXPIRETIME" => true,
        _ => false,
    }
}

/// For a command that accesses part of a string, returns the first byte's offset, or `usize::MAX` for the end.
#[inline]
fn named_byte(spec: &CommandSpec, args: &[&[u8]]) -> Option<usize> {
    let offset = || usize::try_from(parse_i64(args.get(2)?)?).ok();
    match spec.name {
        "GETBIT" | "SETBIT" => Some(offset()? / 8),
        "GETRANGE" | "SETRANGE" | "SUBSTR" => offset(),
        "APPEND" => Some(usize::MAX),
        "BITFIELD" | "BITFIELD_RO" => first_field_byte(args),
        _ => None,
    }
}

/// Returns the arguments declared as `field`, `member` or `item`. The result may wrongly include some options.
fn named_members<'a>(spec: &CommandSpec, args: &[&'a [u8]]) -> Vec<&'a [u8]> {
    let mut rest = args.get(1..).unwrap_or_default();
    for arg in spec.args {
        let parts = if let ArgKind::Block(parts) = arg.kind { parts } else { std::slice::from_ref(arg) };
        let Some(offset) = parts.iter().position(|part: &Arg| matches!(part.name, "field" | "member" | "item")) else {
            rest = rest.get(usize::from(!arg.optional)..).unwrap_or_default();
            continue;
        };
        if arg.multiple {
            // Options come first, so the groups are counted from the end.
            return rest.rchunks_exact(parts.len()).map(|group| group[offset]).collect();
        }
        let is_token = |word: &&[u8]| !arg.token.is_empty() && word.eq_ignore_ascii_case(arg.token.as_bytes());
        let first = rest.iter().position(is_token).map_or(0, |token| token + 1) + offset;
        return rest.iter().skip(first).take(if parts[offset].multiple { usize::MAX } else { 1 }).copied().collect();
    }
    Vec::new()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::find;

    fn look_ups(request: &str) -> String {
        let args: Vec<&[u8]> = request.split(' ').map(str::as_bytes).collect();
        let (text, mut found) = (String::from_utf8_lossy, Vec::new());
        for_each_look_up(find(args[0]).unwrap(), &args, |key, part| {
            found.push(match part {
                ValuePart::Attributes => format!("{}?", text(key)),
                ValuePart::Key => text(key).into_owned(),
                ValuePart::Member(name) => format!("{}.{}", text(key), text(name)),
                ValuePart::RankedMember(name) => format!("{}#{}", text(key), text(name)),
                ValuePart::Ends => format!("{}*", text(key)),
                ValuePart::Byte(offset) => format!("{}[{offset}]", text(key)),
            });
        });
        found.join(" ")
    }

    #[test]
    fn look_ups_follow_from_the_declarations() {
        for (request, expected) in [
            ("MSET a 1 b 2", "a? b?"),
            ("DEL a", "a?"),
            ("SET a get NX PX 5", "a?"),
            ("SET a 1 NX get", "a"),
            ("SET a 1 IFEQ 0", "a"),
            ("EXPIRE a 1", "a"),
            ("SETBIT s 81 1", "s[10]"),
            ("BITFIELD s OVERFLOW SAT INCRBY u16 #5 1", "s[10]"),
            ("GETRANGE s 81 90", "s[81]"),
            ("HLEN h", "h"),
            ("HGET h f", "h.f"),
            ("HSET h f 1 g 2", "h.g h.f"),
            ("HEXPIRE h 10 NX FIELDS 2 f g", "h.f h.g"),
            ("HGETALL h", "h*"),
            ("SMOVE s t m", "s.m t.m"),
            ("ZSCORE z m", "z.m"),
            ("ZINCRBY z 1 m", "z#m z*"),
            ("ZADD z NX 1 m", "z#m z*"),
            ("LPOP l", "l*"),
            ("EVAL text 1 k argument", "k"),
            ("EVAL text 5 k", ""),
            ("DBSIZE", ""),
        ] {
            assert_eq!(look_ups(request), expected, "{request}");
        }
    }
}

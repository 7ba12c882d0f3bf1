//! The `string` library. Replaces the pattern functions and `rep`, and charges other costly functions to the budget.

use super::base::charge_strings;
use super::pattern::Matcher;
use crate::script::context::Buffer;
use crate::script::vm::{Lua, Raise, Returned, Standard, Type, upvalue};

pub(super) fn open(lua: Lua<'_>) {
    let string = lua.open(Standard::String);
    lua.define(string, &[("find", find), ("match", first_match), ("gmatch", gmatch), ("gfind", gmatch)]);
    lua.define(string, &[("gsub", gsub), ("rep", rep)]);
    lua.guard(string, &[("lower", charge_strings), ("upper", charge_strings), ("reverse", charge_strings)]);
    lua.guard(string, &[("char", charge_strings), ("format", format)]);
}

/// Appends to a buffer, charging the step and memory budgets.
pub(super) fn append(lua: Lua<'_>, buffer: &mut Buffer<'_>, bytes: &[u8]) {
    lua.charge(1 + bytes.len() / 16);
    lua.check_size(buffer.all_bytes() + bytes.len());
    buffer.extend(bytes);
}

fn format(lua: Lua<'_>) -> Returned {
    lua.charge(40 * lua.top() as usize);
    charge_strings(lua)
}

fn rep(lua: Lua<'_>) -> Returned {
    let (text, times) = (lua.bytes_argument(1)?, lua.number_argument(2)? as usize);
    lua.check_size(text.len().saturating_mul(times));
    lua.return_bytes(&text.repeat(times))
}

/// Returns the offset at which `find` and `match` start.
fn start(lua: Lua<'_>, text: &[u8]) -> Result<usize, Raise> {
    let (position, length) = (lua.optional_integer(3, 1)?, text.len() as i64);
    Ok(if position < 0 { position + length } else { position - 1 }.clamp(0, length) as usize)
}

/// Strips a leading `^`. Returns the pattern and the last offset at which a match may start.
fn unanchored<'p>(pattern: &'p [u8], start: usize, text: &[u8]) -> (&'p [u8], usize) {
    pattern.strip_prefix(b"^").map_or((pattern, text.len()), |rest| (rest, start))
}

fn no_match(lua: Lua<'_>) -> Returned {
    lua.push_nil();
    Ok(1)
}

fn find(lua: Lua<'_>) -> Returned {
    let (text, pattern) = (lua.bytes_argument(1)?, lua.bytes_argument(2)?);
    let (start, mut matcher) = (start(lua, text)?, Matcher::new(lua, text));
    lua.charge(pattern.len());
    let found = if lua.is_true(4) || !pattern.iter().any(|byte| b"^$*+?.([%-".contains(byte)) {
        let offset = memchr::memmem::find(&text[start..], pattern);
        lua.charge(offset.unwrap_or(text.len() - start) / 16);
        offset.map(|offset| (start + offset, start + offset + pattern.len()))
    } else {
        let (pattern, last) = unanchored(pattern, start, text);
        matcher.search(pattern, start..=last)?
    };
    let Some((start, end)) = found else { return no_match(lua) };
    lua.push_number((start + 1) as f64);
    lua.push_number(end as f64);
    Ok(2 + matcher.push_captures(0)?)
}

fn first_match(lua: Lua<'_>) -> Returned {
    let (text, pattern) = (lua.bytes_argument(1)?, lua.bytes_argument(2)?);
    let (start, mut matcher) = (start(lua, text)?, Matcher::new(lua, text));
    let (pattern, last) = unanchored(pattern, start, text);
    if matcher.search(pattern, start..=last)?.is_some() { matcher.push_captures(1) } else { no_match(lua) }
}

fn gmatch(lua: Lua<'_>) -> Returned {
    fn next(lua: Lua<'_>) -> Returned {
        let (text, pattern) = (lua.bytes_argument(upvalue(1))?, lua.bytes_argument(upvalue(2))?);
        let (from, mut matcher) = (lua.number_argument(upvalue(3))? as usize, Matcher::new(lua, text));
        let Some((start, end)) = matcher.search(pattern, from..=text.len())? else { return Ok(0) };
        lua.push_number(end.max(start + 1) as f64);
        lua.replace(upvalue(3));
        matcher.push_captures(1)
    }
    for at in [1, 2] {
        lua.pinning(at, |pinned| pinned.bytes(at).map(drop)).ok_or_else(|| lua.expected(at, "string"))?;
    }
    lua.truncate(2);
    lua.push_number(0.0);
    lua.push_closure(next, 3);
    Ok(1)
}

fn gsub(lua: Lua<'_>) -> Returned {
    let text = lua.bytes_argument(1)?;
    let (pattern, last) = unanchored(lua.bytes_argument(2)?, 0, text);
    if !matches!(lua.type_of(3), Type::String | Type::Number | Type::Table | Type::Function) {
        return Err(lua.bad_argument(3, "string/function/table expected"));
    }
    let most = lua.optional_integer(4, i64::MAX)?;
    let (mut matcher, mut out) = (Matcher::new(lua, text), lua.context().buffer());
    let (mut copied, mut from, mut count) = (0, 0, 0);
    while count < most
        && let Some((start, end)) = matcher.search(pattern, from..=last)?
    {
        append(lua, &mut out, &text[copied..start]);
        substitute(lua, &matcher, &text[start..end], &mut out)?;
        (copied, from, count) = (end, end.max(start + 1), count + 1);
    }
    append(lua, &mut out, &text[copied..]);
    lua.push_bytes(out.bytes());
    lua.push_number(count as f64);
    Ok(2)
}

/// Appends the replacement for a match, as given by the third argument of `gsub`.
fn substitute(lua: Lua<'_>, matcher: &Matcher<'_>, whole: &[u8], out: &mut Buffer<'_>) -> Result<(), Raise> {
    if let Some(template) = lua.bytes(3) {
        let mut bytes = template.iter().copied();
        while let Some(byte) = bytes.next() {
            match (byte == b'%').then(|| bytes.next().unwrap_or(0)) {
                Some(b'0') => append(lua, out, whole),
                Some(digit @ b'1'..=b'9') => {
                    matcher.push_capture(usize::from(digit - b'1'))?;
                    lua.with_bytes(-1, |capture| append(lua, out, capture));
                    lua.pop();
                }
                escaped => append(lua, out, &[escaped.unwrap_or(byte)]),
            }
        }
        return Ok(());
    }
    if lua.type_of(3) == Type::Table {
        matcher.push_capture(0)?;
        lua.index(3)?;
    } else {
        lua.push_copy(3);
        lua.call(matcher.push_captures(1)?, Some(1), None)?;
    }
    match lua.type_of(-1) {
        Type::String | Type::Number => lua.with_bytes(-1, |value| append(lua, out, value)),
        _ if !lua.is_true(-1) => append(lua, out, whole),
        _ => return Err(format!("invalid replacement value (a {})", lua.type_name(-1)).into()),
    }
    lua.pop();
    Ok(())
}

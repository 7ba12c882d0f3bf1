//! Converts RESP replies to Lua values, and Lua values to RESP replies.

use super::vm::{Lua, Raise, Type};
use crate::level::Level;
use crate::resp::{Protocol, Reply};
use crate::types::number::{parse_f64, parse_i64};

/// A table that is nested deeper than this is converted to an error reply.
const DEPTH_MAX: usize = 500;
/// The size that each value adds to [`Writer::counted_bytes`], besides its text.
const VALUE_BYTES: usize = 8;

/// Pushes a table with one string, such as `{ok = "OK"}`.
pub(super) fn push_wrapped(lua: Lua<'_>, field: &str, text: &[u8]) {
    lua.push_bytes(text);
    wrap(lua, field);
}

/// Replaces the top value with a table that holds it in `field`.
fn wrap(lua: Lua<'_>, field: &str) {
    lua.push_table(0, 1);
    lua.insert(-2);
    lua.set_field(-2, field);
}

/// Consumes one encoded reply from `rest`, and pushes it as a Lua value.
pub(super) fn push_reply<'r>(lua: Lua<'_>, rest: &mut &'r [u8]) -> Result<(), Raise> {
    let take = |rest: &mut &'r [u8], bytes: usize| &rest.split_off(..bytes + 2).expect("replies are whole")[..bytes];
    lua.charge(8);
    let line = take(rest, rest.iter().position(|&byte| byte == b'\r').expect("replies are made of lines"));
    let (tag, text) = (line[0], &line[1..]);
    let number = parse_i64(text).unwrap_or(0);
    let count = number as usize;
    match tag {
        b'+' => push_wrapped(lua, "ok", text),
        b'-' => push_wrapped(lua, "err", text),
        b'(' => push_wrapped(lua, "big_number", text),
        b':' => lua.push_number(number as f64),
        b'_' => lua.push_nil(),
        b'#' => lua.push_bool(text == b"t"),
        b',' => {
            lua.push_number(parse_f64(text).unwrap_or(f64::NAN));
            wrap(lua, "double");
        }
        _ if number < 0 => lua.push_bool(false),
        b'$' => lua.push_bytes(take(rest, count)),
        b'=' => {
            let text = take(rest, count);
            push_wrapped(lua, "format", &text[..3]);
            lua.push_bytes(&text[4..]);
            lua.set_field(-2, "string");
            wrap(lua, "verbatim_string");
        }
        b'%' | b'~' | b'|' => {
            lua.reserve(8)?;
            let table = lua.push_table(0, 0);
            for _ in 0..count {
                push_reply(lua, rest)?;
                if tag == b'~' {
                    lua.push_bool(true)
                } else {
                    push_reply(lua, rest)?
                }
                lua.set(table)?;
            }
            if tag == b'|' {
                // Scripts do not see attributes.
                lua.pop();
                return push_reply(lua, rest);
            }
            wrap(lua, if tag == b'%' { "map" } else { "set" });
        }
        _ => {
            lua.reserve(8)?;
            let table = lua.push_table(count, 0);
            for index in 1..=count {
                push_reply(lua, rest)?;
                lua.set_element(table, index);
            }
        }
    }
    Ok(())
}

/// Returns the message if the value is an error table, `{err = "…"}`.
pub(super) fn error_of(lua: Lua<'_>, at: i32) -> Option<String> {
    let is_error = lua.type_of(at) == Type::Table && has(lua, at, "err", Type::String);
    is_error.then(|| {
        if lua.is_redis_8() {
            lua.with_bytes(-1, |text| lua.push_bytes(without_line_breaks(lua.c_string(text), false)));
            lua.replace(-2);
        }
        top_line(lua)
    })
}

/// Strips trailing line breaks, and leading ones too if `at_start` is set.
pub(super) fn without_line_breaks(text: &[u8], at_start: bool) -> &[u8] {
    let is_break = |byte: &&u8| matches!(byte, b'\r' | b'\n');
    let text = &text[..text.len() - text.iter().rev().take_while(is_break).count()];
    &text[text.iter().take_while(|byte| at_start && is_break(byte)).count()..]
}

/// Pushes a table's field and returns true if it has the wanted type. Otherwise leaves the stack unchanged.
fn has(lua: Lua<'_>, table: i32, field: &str, wanted: Type) -> bool {
    let has = lua.field(table, field) == wanted;
    if !has {
        lua.pop();
    }
    has
}

/// Returns the string on top of the stack, with line breaks replaced by spaces.
fn top_line(lua: Lua<'_>) -> String {
    lua.line(-1).unwrap_or_default()
}

/// Writes a script's result as a reply, without running any script code.
pub(super) struct Writer<'w, 'r> {
    pub(super) lua: Lua<'w>,
    /// The protocol that the script selected with `redis.setresp`.
    pub(super) chosen: Protocol,
    /// The length of the reply buffer before this reply.
    pub(super) start: usize,
    /// The size of the reply so far, if a reply that exceeds a budget undoes the script. All replicas must then reach
    /// the same verdict, so neither the client's protocol nor the limit of its buffer may affect size or steps.
    pub(super) counted_bytes: Option<usize>,
    pub(super) reply: &'w mut Reply<'r>,
}

impl Writer<'_, '_> {
    fn count(&mut self, bytes: usize) {
        if let Some(counted) = &mut self.counted_bytes {
            *counted += bytes;
        }
    }

    pub(super) fn value(&mut self, at: i32, depth: usize) -> Result<(), Raise> {
        let (lua, reply) = (self.lua, &mut *self.reply);
        lua.charge(16);
        // Check the reply's size, because a small table can reference one string or table any number of times.
        lua.check_size(self.counted_bytes.unwrap_or_else(|| reply.len().saturating_sub(self.start)));
        let mut text_bytes = 0;
        match lua.type_of(at) {
            Type::String => lua.with_bytes(at, |text| {
                lua.charge(text.len());
                text_bytes = text.len();
                reply.bulk(text);
            }),
            Type::Number => reply.integer(lua.integer_of(lua.number_argument(at)?)),
            Type::Boolean if self.chosen == Protocol::Resp3 => reply.boolean(lua.is_true(at)),
            Type::Boolean if lua.is_true(at) => reply.integer(1),
            Type::Table if depth > DEPTH_MAX || lua.reserve(8).is_err() => reply.error("ERR reached lua stack limit"),
            Type::Table => {
                let top = lua.top();
                lua.charge(64);
                reply.check_limit();
                if self.counted_bytes.is_some() || !self.reply.is_cut() {
                    match self.scalar(at) {
                        Some(bytes) => text_bytes = bytes,
                        None => self.collection(at, depth + 1)?,
                    }
                }
                lua.truncate(top);
            }
            _ => reply.null(),
        }
        self.count(VALUE_BYTES + text_bytes);
        Ok(())
    }

    /// Writes a table that represents a single value, such as `{ok = "…"}`, and returns the length of its text.
    /// Returns `None` for any other table.
    fn scalar(&mut self, table: i32) -> Option<usize> {
        let (lua, reply) = (self.lua, &mut *self.reply);
        if let Some(text) = error_of(lua, table) {
            reply.error(&text);
            Some(text.len())
        } else if has(lua, table, "ok", Type::String) {
            reply.simple(&top_line(lua));
            Some(lua.length(-1))
        } else if has(lua, table, "double", Type::Number) {
            reply.double_at(
                lua.number(-1).unwrap_or_default(),
                if lua.is_redis_8() { Level::REDIS_8 } else { Level::FIRST },
            );
            Some(0)
        } else if has(lua, table, "big_number", Type::String) {
            reply.big_number(&top_line(lua));
            Some(lua.length(-1))
        } else if has(lua, table, "verbatim_string", Type::Table)
            && has(lua, -1, "string", Type::String)
            && has(lua, -2, "format", Type::String)
        {
            let format: String = top_line(lua).chars().filter(char::is_ascii).chain([' '; 3]).take(3).collect();
            lua.charge(lua.length(-2));
            lua.with_bytes(-2, |text| reply.verbatim(&format, text));
            Some(lua.length(-2))
        } else {
            None
        }
    }

    /// Writes a map, a set or an array. Map and set entries are copied first, because the garbage collector could
    /// remove some from a weak table after their count has been written.
    fn collection(&mut self, table: i32, depth: usize) -> Result<(), Raise> {
        let lua = self.lua;
        let (copy, mut count) = (lua.push_table(0, 0), 0);
        let is_map = has(lua, table, "map", Type::Table);
        if is_map || has(lua, table, "set", Type::Table) {
            lua.each_pair(-1, |key, value| {
                for &at in &[key, value][..=usize::from(is_map)] {
                    count += 1;
                    lua.push_copy(at);
                    lua.set_element(copy, count);
                }
                Ok(())
            })?;
            if is_map {
                self.reply.map(count / 2)
            } else {
                self.reply.set(count)
            }
            return self.elements(copy, count, depth);
        }
        while lua.element(table, count + 1) != Type::Nil {
            lua.pop();
            count += 1;
        }
        self.reply.array(count);
        self.elements(table, count, depth)
    }

    fn elements(&mut self, table: i32, count: usize, depth: usize) -> Result<(), Raise> {
        for index in 1..=count {
            self.lua.element(table, index);
            self.value(self.lua.top(), depth)?;
            self.lua.pop();
        }
        Ok(())
    }
}

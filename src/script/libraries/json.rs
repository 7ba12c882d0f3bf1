//! The `cjson` library. Rust's JSON crates are unsuitable, because Lua strings need not be valid UTF-8.

mod decode;
mod options;

use super::base::unwrap_view;
use crate::script::context::{JSON_DEPTH_MAX, JsonOptions};
use crate::script::legacy;
use crate::script::vm::{Lua, Native, Raise, Returned, Type, format_number};
use options::{depth, invalid_numbers, precision, sparse_array, switch};

/// The metatable field that makes a table encode as an array, even if it is empty.
const ARRAY_MARK: &str = "__is_cjson_array";

const FUNCTIONS: &[(&str, Native)] = &[
    ("encode", encode),
    ("decode", decode),
    ("encode_max_depth", |lua| depth(lua, |it| &mut it.encode_depth)),
    ("decode_max_depth", |lua| depth(lua, |it| &mut it.decode_depth)),
    ("encode_number_precision", precision),
    ("encode_invalid_numbers", invalid_numbers),
    ("decode_invalid_numbers", |lua| switch(lua, |it| &mut it.decodes_invalid)),
    ("encode_keep_buffer", options::keep_buffer),
    ("encode_sparse_array", sparse_array),
];
const FUNCTIONS_SINCE_LEVEL_5: &[(&str, Native)] =
    &[("decode_array_with_array_mt", |lua| switch(lua, |it| &mut it.marks_arrays)), ("new", new)];

pub(super) fn open(lua: Lua<'_>) {
    let json = lua.push_table(0, 10);
    lua.define(json, FUNCTIONS);
    if lua.is_redis_8() {
        lua.define(json, FUNCTIONS_SINCE_LEVEL_5);
    }
    add_constants(lua, json);
}

fn add_constants(lua: Lua<'_>, json: i32) {
    lua.push_null();
    lua.set_field(json, "null");
    if lua.is_redis_8() {
        super::add_name(lua, json, "cjson", "2.1.0");
    }
}

/// `cjson.new`: returns the same functions, bound to a separate set of settings.
fn new(lua: Lua<'_>) -> Returned {
    let (instance, json) = (options::add_instance(lua), lua.push_table(0, 16));
    for &(name, native) in FUNCTIONS.iter().chain(FUNCTIONS_SINCE_LEVEL_5) {
        lua.push_number(instance as f64);
        lua.push_closure(native, 1);
        lua.set_field(json, name);
    }
    add_constants(lua, json);
    Ok(1)
}

fn decode(lua: Lua<'_>) -> Returned {
    one_argument(lua)?;
    let (text, options) = (lua.bytes_argument(1)?, options::current(lua));
    lua.charge(text.len() * 2);
    if lua.is_redis_8() { decode::decode(lua, text, options) } else { legacy::json::decode(lua, text, options) }
}

fn one_argument(lua: Lua<'_>) -> Result<(), Raise> {
    if lua.top() == 1 { Ok(()) } else { Err(lua.bad_argument(1, "expected 1 argument")) }
}

fn encode(lua: Lua<'_>) -> Returned {
    one_argument(lua)?;
    let mut out = Vec::new();
    write_value(lua, &options::current(lua), 1, 1, &mut out)?;
    lua.return_bytes(&out)
}

fn serialize_error(lua: Lua<'_>, at: i32, why: &str) -> Raise {
    format!("Cannot serialise {}: {why}", lua.type_name(at)).into()
}

fn write_value(lua: Lua<'_>, options: &JsonOptions, at: i32, depth: usize, out: &mut Vec<u8>) -> Result<(), Raise> {
    lua.charge(8);
    lua.check_size(out.len());
    match lua.type_of(at) {
        Type::Nil | Type::Null => out.extend(b"null"),
        Type::Boolean => out.extend(if lua.is_true(at) { "true" } else { "false" }.bytes()),
        Type::Number => write_number(lua, options, at, out)?,
        Type::String => write_string(lua, at, out),
        Type::Table => write_table(lua, options, at, depth, out)?,
        Type::Function | Type::Thread => return Err(serialize_error(lua, at, "type not supported")),
    }
    Ok(())
}

fn write_number(lua: Lua<'_>, options: &JsonOptions, at: i32, out: &mut Vec<u8>) -> Result<(), Raise> {
    let number = lua.number_argument(at)?;
    lua.charge(40);
    if !number.is_finite() && !options.encodes_invalid {
        return Err(serialize_error(lua, at, "must not be NaN or Inf"));
    }
    match number {
        _ if !number.is_finite() && options.invalid_is_null => out.extend(b"null"),
        _ if number.is_nan() => out.extend(b"nan"),
        _ => format_number(number, options.precision.min(17) as u8, out),
    }
    Ok(())
}

/// The bytes that have a short escape sequence. `LETTERS` has the corresponding characters after the backslash.
pub(in crate::script) const ESCAPED: &[u8] = b"\"\\/\x08\x0c\n\r\t";
pub(in crate::script) const LETTERS: &[u8] = b"\"\\/bfnrt";

pub(in crate::script) fn translate(byte: u8, from: &[u8], to: &[u8]) -> Option<u8> {
    from.iter().position(|&other| other == byte).map(|index| to[index])
}

fn write_string(lua: Lua<'_>, at: i32, out: &mut Vec<u8>) {
    lua.with_bytes(at, |text| write_escaped(lua, text, out));
}

fn write_escaped(lua: Lua<'_>, text: &[u8], out: &mut Vec<u8>) {
    lua.charge(text.len());
    out.push(b'"');
    for &byte in text {
        if !matches!(byte, 0..0x20 | 0x7f | b'"' | b'\\' | b'/') {
            out.push(byte);
        } else if let Some(letter) = translate(byte, ESCAPED, LETTERS) {
            out.extend([b'\\', letter]);
        } else {
            lua.charge(16);
            lua.check_size(out.len());
            out.extend(format!("\\u{byte:04x}").bytes());
        }
    }
    out.push(b'"');
}

/// Returns a table's number of entries, and its highest key if all keys are positive integers.
pub(super) fn shape(lua: Lua<'_>, table: i32) -> Result<(usize, Option<usize>), Raise> {
    let (mut count, mut highest) = (0, Some(0));
    lua.each_pair(table, |key, _| {
        let index = (lua.type_of(key) == Type::Number).then(|| lua.number(key)).flatten();
        let index = index.filter(|&index| index >= 1.0 && index.fract() == 0.0);
        highest = highest.zip(index).map(|(highest, index)| usize::max(highest, index as usize));
        count += 1;
        Ok(())
    })?;
    Ok((count, highest))
}

fn write_table(lua: Lua<'_>, options: &JsonOptions, table: i32, depth: usize, out: &mut Vec<u8>) -> Result<(), Raise> {
    if depth > options.encode_depth.min(JSON_DEPTH_MAX) || lua.reserve(4).is_err() {
        return Err(format!("Cannot serialise, excessive nesting ({depth})").into());
    }
    if lua.is_redis_8() && is_marked_as_array(lua, table) {
        return write_array(lua, options, (table, lua.length(table)), depth, out);
    }
    let (count, highest) = shape(lua, table)?;
    let (length, ratio) = (highest.unwrap_or(0), options.sparse_ratio);
    let is_sparse = ratio > 0 && length > count.saturating_mul(ratio).max(options.sparse_safe);
    if is_sparse && !options.converts_sparse {
        return Err(serialize_error(lua, table, "excessively sparse array"));
    }
    if length > 0 && !is_sparse {
        return write_array(lua, options, (table, length), depth, out);
    }
    out.push(b'{');
    lua.each_pair(table, |key, value| {
        match lua.type_of(key) {
            Type::String => write_string(lua, key, out),
            Type::Number => {
                out.push(b'"');
                write_number(lua, options, key, out)?;
                out.push(b'"');
            }
            _ => return Err(serialize_error(lua, key, "table key must be a number or string")),
        }
        out.push(b':');
        write_value(lua, options, value, depth + 1, out)?;
        out.push(b',');
        Ok(())
    })?;
    out.pop_if(|last| *last == b',');
    out.push(b'}');
    Ok(())
}

fn is_marked_as_array(lua: Lua<'_>, table: i32) -> bool {
    let top = lua.top();
    let is_marked = lua.metatable(table) && lua.reserve(4).is_ok() && {
        unwrap_view(lua, top + 1);
        lua.type_of(-1) == Type::Table && lua.field(-1, ARRAY_MARK) != Type::Nil && lua.is_true(-1)
    };
    lua.truncate(top);
    is_marked
}

fn write_array(
    lua: Lua<'_>,
    options: &JsonOptions,
    (table, length): (i32, usize),
    depth: usize,
    out: &mut Vec<u8>,
) -> Result<(), Raise> {
    out.push(b'[');
    for index in 1..=length {
        out.extend((index > 1).then_some(b','));
        lua.element(table, index);
        write_value(lua, options, lua.top(), depth + 1, out)?;
        lua.pop();
    }
    out.push(b']');
    Ok(())
}

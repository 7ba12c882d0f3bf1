//! `cjson`. Its strings are bytes and need not be UTF-8, which Rust's libraries for JSON refuse.

use std::cell::Cell;

use crate::script::context::JSON_DEPTH_MAX;
use crate::script::vm::{Lua, Raise, Returned, Type, format_number};

pub(super) fn open(lua: Lua<'_>) {
    let json = lua.push_table(0, 10);
    lua.define(
        json,
        &[
            ("encode", encode),
            ("decode", decode),
            ("encode_max_depth", |lua| number_option(lua, 1, 1, &lua.context().json.encode_depth)),
            ("decode_max_depth", |lua| number_option(lua, 1, 1, &lua.context().json.decode_depth)),
            ("encode_number_precision", |lua| number_option(lua, 1, 1, &lua.context().json.precision)),
            ("encode_invalid_numbers", encode_invalid_numbers),
            ("decode_invalid_numbers", |lua| switch(lua, &lua.context().json.decodes_invalid)),
            ("encode_keep_buffer", |lua| switch(lua, &Cell::new(true))),
            ("encode_sparse_array", encode_sparse_array),
        ],
    );
    lua.push_null();
    lua.set_field(json, "null");
}

fn number_option(lua: Lua<'_>, at: i32, least: usize, option: &Cell<usize>) -> Returned {
    let value = usize::try_from(lua.optional_integer(at, option.get() as i64)?).ok().filter(|&value| value >= least);
    option.set(value.ok_or_else(|| lua.bad_argument(at, &format!("expected an integer of at least {least}")))?);
    lua.return_number(option.get() as f64)
}

fn switch(lua: Lua<'_>, option: &Cell<bool>) -> Returned {
    if lua.type_of(1) != Type::Nil {
        option.set(lua.is_true(1) && lua.bytes(1) != Some(b"off"));
    }
    lua.return_bool(option.get())
}

fn encode_invalid_numbers(lua: Lua<'_>) -> Returned {
    if lua.type_of(1) != Type::Nil {
        lua.context().json.invalid_is_null.set(lua.bytes(1) == Some(b"null"));
    }
    switch(lua, &lua.context().json.encodes_invalid)
}

fn encode_sparse_array(lua: Lua<'_>) -> Returned {
    let options = &lua.context().json;
    lua.truncate(3);
    switch(lua, &options.converts_sparse)?;
    number_option(lua, 2, 0, &options.sparse_ratio)?;
    number_option(lua, 3, 0, &options.sparse_safe)?;
    Ok(3)
}

fn one_argument(lua: Lua<'_>) -> Result<(), Raise> {
    if lua.top() == 1 { Ok(()) } else { Err(lua.bad_argument(1, "expected 1 argument")) }
}

fn encode(lua: Lua<'_>) -> Returned {
    one_argument(lua)?;
    let mut out = Vec::new();
    write_value(lua, 1, 1, &mut out)?;
    lua.return_bytes(&out)
}

fn unfit(lua: Lua<'_>, at: i32, why: &str) -> Raise {
    format!("Cannot serialise {}: {why}", lua.type_name(at)).into()
}

fn write_value(lua: Lua<'_>, at: i32, depth: usize, out: &mut Vec<u8>) -> Result<(), Raise> {
    lua.charge(8);
    lua.check_size(out.len());
    match lua.type_of(at) {
        Type::Nil | Type::Null => out.extend(b"null"),
        Type::Boolean => out.extend(if lua.is_true(at) { "true" } else { "false" }.bytes()),
        Type::Number => write_number(lua, at, out)?,
        Type::String => write_string(lua, at, out),
        Type::Table => write_table(lua, at, depth, out)?,
        Type::Function | Type::Thread => return Err(unfit(lua, at, "type not supported")),
    }
    Ok(())
}

fn write_number(lua: Lua<'_>, at: i32, out: &mut Vec<u8>) -> Result<(), Raise> {
    let (number, options) = (lua.number_argument(at)?, &lua.context().json);
    lua.charge(40);
    if !number.is_finite() && !options.encodes_invalid.get() {
        return Err(unfit(lua, at, "must not be NaN or Inf"));
    }
    match number {
        _ if !number.is_finite() && options.invalid_is_null.get() => out.extend(b"null"),
        _ if number.is_nan() => out.extend(b"nan"),
        _ => format_number(number, options.precision.get().min(17) as u8, out),
    }
    Ok(())
}

/// Bytes, and the letters that stand for them behind a backslash.
const ESCAPED: &[u8] = b"\"\\/\x08\x0c\n\r\t";
const LETTERS: &[u8] = b"\"\\/bfnrt";

fn translate(byte: u8, from: &[u8], to: &[u8]) -> Option<u8> {
    from.iter().position(|&other| other == byte).map(|index| to[index])
}

fn write_string(lua: Lua<'_>, at: i32, out: &mut Vec<u8>) {
    let text = lua.bytes(at).unwrap_or_default();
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

/// The number of a table's pairs, and its highest key if all keys are positive integers.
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

fn write_table(lua: Lua<'_>, table: i32, depth: usize, out: &mut Vec<u8>) -> Result<(), Raise> {
    let options = &lua.context().json;
    if depth > options.encode_depth.get().min(JSON_DEPTH_MAX) || lua.reserve(4).is_err() {
        return Err(format!("Cannot serialise, excessive nesting ({depth})").into());
    }
    let (count, highest) = shape(lua, table)?;
    let (length, ratio) = (highest.unwrap_or(0), options.sparse_ratio.get());
    let is_sparse = ratio > 0 && length > count.saturating_mul(ratio).max(options.sparse_safe.get());
    if is_sparse && !options.converts_sparse.get() {
        return Err(unfit(lua, table, "excessively sparse array"));
    }
    if length > 0 && !is_sparse {
        for index in 1..=length {
            out.push(if index == 1 { b'[' } else { b',' });
            lua.element(table, index);
            write_value(lua, lua.top(), depth + 1, out)?;
            lua.pop();
        }
        out.push(b']');
        return Ok(());
    }
    out.push(b'{');
    lua.each_pair(table, |key, value| {
        match lua.type_of(key) {
            Type::String => write_string(lua, key, out),
            Type::Number => {
                out.push(b'"');
                write_number(lua, key, out)?;
                out.push(b'"');
            }
            _ => return Err(unfit(lua, key, "table key must be a number or string")),
        }
        out.push(b':');
        write_value(lua, value, depth + 1, out)?;
        out.push(b',');
        Ok(())
    })?;
    out.pop_if(|last| *last == b',');
    out.push(b'}');
    Ok(())
}

fn decode(lua: Lua<'_>) -> Returned {
    one_argument(lua)?;
    let mut parser = Parser { lua, text: lua.bytes_argument(1)?, at: 0, string: Vec::new() };
    lua.charge(parser.text.len() * 2);
    parser.value(1)?;
    if parser.peek().is_some() { Err(parser.expected("the end")) } else { Ok(1) }
}

/// Pushes the values that it reads.
struct Parser<'l> {
    lua: Lua<'l>,
    text: &'l [u8],
    at: usize,
    string: Vec<u8>,
}

impl Parser<'_> {
    /// The next byte that is no space.
    fn peek(&mut self) -> Option<u8> {
        self.at += self.text[self.at..].iter().take_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r')).count();
        self.text.get(self.at).copied()
    }

    fn takes(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.at += usize::from(is_next);
        is_next
    }

    fn expected(&self, what: &str) -> Raise {
        let found = if self.at >= self.text.len() { "T_END" } else { "invalid token" };
        format!("Expected {what} but found {found} at character {}", self.at + 1).into()
    }

    fn value(&mut self, depth: usize) -> Result<(), Raise> {
        let close = match self.peek() {
            Some(b'"') => return self.string().ok_or_else(|| self.expected("value")),
            Some(b'[') => b']',
            Some(b'{') => b'}',
            _ => return self.word().ok_or_else(|| self.expected("value")),
        };
        self.at += 1;
        if depth > self.lua.context().json.decode_depth.get().min(JSON_DEPTH_MAX) || self.lua.reserve(3).is_err() {
            return Err(format!("Found too many nested data structures ({depth}) at character {}", self.at).into());
        }
        let (table, mut count) = (self.lua.push_table(0, 0), 0);
        while !self.takes(close) {
            if count > 0 && !self.takes(b',') {
                return Err(self.expected(if close == b']' { "comma or array end" } else { "comma or object end" }));
            }
            count += 1;
            if close == b']' {
                self.lua.push_number(f64::from(count));
            } else if self.string().is_none() {
                return Err(self.expected("object key string"));
            } else if !self.takes(b':') {
                return Err(self.expected("colon"));
            }
            self.value(depth + 1)?;
            self.lua.set(table)?;
        }
        Ok(())
    }

    fn word(&mut self) -> Option<()> {
        let mut words = self.text[self.at..].split(|byte| !byte.is_ascii_alphanumeric() && !b"+-.".contains(byte));
        let word = words.next()?;
        match word {
            b"true" | b"false" => self.lua.push_bool(word == b"true"),
            b"null" => self.lua.push_null(),
            _ => {
                let digits = word.strip_prefix(b"-").unwrap_or(word);
                let is_valid = matches!(digits, [b'1'..=b'9', ..] | [b'0'] | [b'0', b'.' | b'e' | b'E', ..]);
                let number = std::str::from_utf8(word).ok()?.parse().ok();
                let number = number.or_else(|| crate::types::number::parse_f64(word));
                self.lua.push_number(number.filter(|_| is_valid || self.lua.context().json.decodes_invalid.get())?);
            }
        }
        self.at += word.len();
        Some(())
    }

    fn string(&mut self) -> Option<()> {
        self.takes(b'"').then_some(())?;
        self.string.clear();
        loop {
            let rest = &self.text[self.at..];
            let plain = memchr::memchr2(b'"', b'\\', rest)?;
            self.string.extend(&rest[..plain]);
            self.at += plain;
            match rest[plain..] {
                [b'"', ..] => break,
                [_, b'u', ..] => {
                    let character = char::decode_utf16(std::iter::from_fn(|| self.code_unit())).next()?.ok()?;
                    self.string.extend(character.encode_utf8(&mut [0; 4]).bytes());
                }
                _ => {
                    self.string.push(translate(*rest.get(plain + 1)?, LETTERS, ESCAPED)?);
                    self.at += 2;
                }
            }
        }
        self.at += 1;
        self.lua.push_bytes(&self.string);
        Some(())
    }

    fn code_unit(&mut self) -> Option<u16> {
        let digits = self.text[self.at..].strip_prefix(b"\\u")?.get(..4)?;
        self.at += 6;
        digits.iter().try_fold(0, |unit, &digit| Some(unit << 4 | char::from(digit).to_digit(16)? as u16))
    }
}

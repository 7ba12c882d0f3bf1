//! `cjson.decode` for log entries below feature level 5. Its accepted input and errors differ slightly from Redis's.

use crate::script::context::{JSON_DEPTH_MAX, JsonOptions};
use crate::script::libraries::json::{ESCAPED, LETTERS, translate};
use crate::script::vm::{Lua, Raise, Returned};

pub(in crate::script) fn decode<'l>(lua: Lua<'l>, text: &'l [u8], options: JsonOptions) -> Returned {
    let mut parser = Parser { lua, text, at: 0, string: Vec::new(), options };
    parser.value(1)?;
    if parser.peek().is_some() { Err(parser.expected("the end")) } else { Ok(1) }
}

struct Parser<'l> {
    lua: Lua<'l>,
    text: &'l [u8],
    at: usize,
    string: Vec<u8>,
    options: JsonOptions,
}

impl Parser<'_> {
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
        if depth > self.options.decode_depth.min(JSON_DEPTH_MAX) || self.lua.reserve(3).is_err() {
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
                self.lua.push_number(number.filter(|_| is_valid || self.options.decodes_invalid)?);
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

//! `cjson.decode`. Error messages use Redis's token names, and numbers are parsed like C's `strtod`.

use super::{ARRAY_MARK, ESCAPED, LETTERS, translate};
use crate::script::context::{JSON_DEPTH_MAX, JsonOptions};
use crate::script::libraries::base::protect;
use crate::script::vm::{Lua, Raise, Returned};
use crate::types::number::parse_f64;

/// The stack slot of the metatable for arrays, if `decode_array_with_array_mt` is on.
const ARRAY_METATABLE: i32 = 2;

/// A token, with its name for error messages. The value of a string or scalar token is pushed on the Lua stack.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Token {
    Mark(u8),
    String,
    Scalar(&'static str),
    End,
    Invalid(&'static str),
}

impl Token {
    fn name(self) -> &'static str {
        match self {
            Self::Mark(b'{') => "T_OBJ_BEGIN",
            Self::Mark(b'}') => "T_OBJ_END",
            Self::Mark(b'[') => "T_ARR_BEGIN",
            Self::Mark(b']') => "T_ARR_END",
            Self::Mark(b':') => "T_COLON",
            Self::Mark(_) => "T_COMMA",
            Self::String => "T_STRING",
            Self::End => "T_END",
            Self::Scalar(name) | Self::Invalid(name) => name,
        }
    }
}

pub(super) fn decode<'l>(lua: Lua<'l>, text: &'l [u8], options: JsonOptions) -> Returned {
    if matches!(text, [0, _, ..] | [_, 0, ..]) {
        return Err("JSON parser does not support UTF-16 or UTF-32".into());
    }
    if options.marks_arrays {
        let metatable = lua.push_table(0, 1);
        lua.push_bool(true);
        lua.set_field(metatable, ARRAY_MARK);
        protect(lua);
    }
    let mut parser = Parser { lua, text: lua.c_string(text), at: 0, token_at: 0, string: Vec::new(), options };
    let first = parser.next();
    parser.value(first, 1)?;
    parser.expect(Token::End, "the end").map(|()| 1)
}

struct Parser<'l> {
    lua: Lua<'l>,
    text: &'l [u8],
    at: usize,
    /// The offset of the most recent token, or of the error within it.
    token_at: usize,
    string: Vec<u8>,
    options: JsonOptions,
}

impl Parser<'_> {
    fn unexpected(&self, wanted: &str, found: Token) -> Raise {
        format!("Expected {wanted} but found {} at character {}", found.name(), self.token_at + 1).into()
    }

    fn expect(&mut self, token: Token, name: &str) -> Result<(), Raise> {
        let found = self.next();
        if found == token { Ok(()) } else { Err(self.unexpected(name, found)) }
    }

    /// Parses the value that starts with `token`, and leaves it on the stack.
    fn value(&mut self, token: Token, depth: usize) -> Result<(), Raise> {
        let (lua, is_array) = (self.lua, token == Token::Mark(b'['));
        let (close, after_value) = match token {
            Token::String | Token::Scalar(_) => return Ok(()),
            Token::Mark(b'[') => (Token::Mark(b']'), "comma or array end"),
            Token::Mark(b'{') => (Token::Mark(b'}'), "comma or object end"),
            _ => return Err(self.unexpected("value", token)),
        };
        if depth > self.options.decode_depth.min(JSON_DEPTH_MAX) || lua.reserve(5).is_err() {
            return Err(format!("Found too many nested data structures ({depth}) at character {}", self.at).into());
        }
        let table = lua.push_table(0, 0);
        if is_array && self.options.marks_arrays {
            lua.push_copy(ARRAY_METATABLE);
            lua.set_metatable(table);
        }
        let (mut token, mut count) = (self.next(), 0);
        if token == close {
            return Ok(());
        }
        loop {
            count += 1;
            if is_array {
                self.value(token, depth + 1)?;
                lua.set_element(table, count);
            } else if token == Token::String {
                self.expect(Token::Mark(b':'), "colon")?;
                let first = self.next();
                self.value(first, depth + 1)?;
                lua.set(table)?;
            } else {
                return Err(self.unexpected("object key string", token));
            }
            match self.next() {
                Token::Mark(b',') => token = self.next(),
                found if found == close => return Ok(()),
                found => return Err(self.unexpected(after_value, found)),
            }
        }
    }

    fn next(&mut self) -> Token {
        self.at += self.text[self.at..].iter().take_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r')).count();
        self.token_at = self.at;
        let rest = &self.text[self.at..];
        let (token, length) = match *rest {
            [] => (Token::End, 0),
            [mark @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => (Token::Mark(mark), 1),
            [b'"', ..] => return self.string(),
            [b't', b'r', b'u', b'e', ..] | [b'f', b'a', b'l', b's', b'e', ..] => {
                self.lua.push_bool(rest[0] == b't');
                (Token::Scalar("T_BOOLEAN"), if rest[0] == b't' { 4 } else { 5 })
            }
            [b'n', b'u', b'l', b'l', ..] => {
                self.lua.push_null();
                (Token::Scalar("T_NULL"), 4)
            }
            [b'-' | b'0'..=b'9', ..] => self.number(rest),
            _ if self.options.decodes_invalid && is_non_json_number(rest) => self.number(rest),
            _ => (Token::Invalid("invalid token"), 0),
        };
        self.at += length;
        token
    }

    fn number(&self, text: &[u8]) -> (Token, usize) {
        match leading_number(text).filter(|_| self.options.decodes_invalid || !is_non_json_number(text)) {
            Some((number, length)) => {
                self.lua.push_number(number);
                (Token::Scalar("T_NUMBER"), length)
            }
            None => (Token::Invalid("invalid number"), 0),
        }
    }

    fn string(&mut self) -> Token {
        self.string.clear();
        self.at += 1;
        let why = loop {
            let rest = &self.text[self.at..];
            let plain = memchr::memchr2(b'"', b'\\', rest).unwrap_or(rest.len());
            self.string.extend(&rest[..plain]);
            self.at += plain;
            match rest[plain..] {
                [] => break "unexpected end of string",
                [b'"', ..] => {
                    self.at += 1;
                    self.lua.push_bytes(&self.string);
                    return Token::String;
                }
                [_, b'u', ..] => {
                    let units = rest[plain..].chunks(6).map_while(code_unit);
                    let Some(Ok(character)) = char::decode_utf16(units).next() else {
                        break "invalid unicode escape code";
                    };
                    self.string.extend(character.encode_utf8(&mut [0; 4]).bytes());
                    self.at += 6 * character.len_utf16();
                }
                _ => {
                    let byte = rest.get(plain + 1).and_then(|&letter| translate(letter, LETTERS, ESCAPED));
                    let Some(byte) = byte else { break "invalid escape code" };
                    self.string.push(byte);
                    self.at += 2;
                }
            }
        };
        self.token_at = self.at;
        Token::Invalid(why)
    }
}

fn code_unit(escape: &[u8]) -> Option<u16> {
    let digits = escape.strip_prefix(b"\\u")?.get(..4)?;
    digits.iter().try_fold(0, |unit, &digit| Some(unit << 4 | char::from(digit).to_digit(16)? as u16))
}

fn begins_with(text: &[u8], word: &str) -> bool {
    text.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word.as_bytes()))
}

/// Returns whether the input starts like a number that is valid in C but not in JSON.
fn is_non_json_number(text: &[u8]) -> bool {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    text.starts_with(b"+")
        || matches!(digits, [b'0', b'x' | b'X' | b'0'..=b'9', ..])
        || begins_with(digits, "inf")
        || begins_with(digits, "nan")
}

/// Parses the longest number at the start of the input, and returns it with its length.
fn leading_number(text: &[u8]) -> Option<(f64, usize)> {
    let sign = usize::from(matches!(text, [b'+' | b'-', ..]));
    let rest = &text[sign..];
    let hexadecimal = begins_with(rest, "0x").then(|| digits_length(&rest[2..], u8::is_ascii_hexdigit, b'p')).flatten();
    if let Some(length) = hexadecimal {
        let length = sign + 2 + length;
        return Some((parse_f64(&text[..length])?, length));
    }
    let word = || ["infinity", "inf", "nan"].into_iter().find(|word| begins_with(rest, word)).map(str::len);
    let length = sign + digits_length(rest, u8::is_ascii_digit, b'e').or_else(word)?;
    Some((std::str::from_utf8(&text[..length]).ok()?.parse().ok()?, length))
}

/// Returns the length of the leading digits, fraction and exponent, or `None` if there is no digit.
fn digits_length(text: &[u8], is_digit: fn(&u8) -> bool, exponent_mark: u8) -> Option<usize> {
    let run = |from: usize, is_digit: fn(&u8) -> bool| text[from..].iter().take_while(|byte| is_digit(byte)).count();
    let whole = run(0, is_digit);
    let fraction = (text.get(whole) == Some(&b'.')).then(|| run(whole + 1, is_digit));
    let mut length = whole + fraction.map_or(0, |digits| 1 + digits);
    if text.get(length).is_some_and(|mark| mark.eq_ignore_ascii_case(&exponent_mark)) {
        let start = length + 1 + usize::from(matches!(text.get(length + 1), Some(b'+' | b'-')));
        let digits = run(start, u8::is_ascii_digit);
        if digits > 0 {
            length = start + digits;
        }
    }
    (whole + fraction.unwrap_or(0) > 0).then_some(length)
}

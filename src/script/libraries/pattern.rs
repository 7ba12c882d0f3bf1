//! A matcher for Lua patterns. Lua's own has no time or depth limit, and cannot be interrupted by a hook.

use smallvec::SmallVec;

use crate::script::vm::{Lua, Raise};
use crate::types::number::is_c_space;

const DEPTH_MAX: usize = 200;
const CAPTURES_MAX: usize = 32;

/// The end offset of a match, or `None` if there is no match.
type End = Result<Option<usize>, Raise>;

#[derive(Clone, Copy)]
enum Capture {
    Open(usize),
    Text(usize, usize),
    Position(usize),
}

pub(super) struct Matcher<'l> {
    lua: Lua<'l>,
    text: &'l [u8],
    captures: SmallVec<[Capture; 4]>,
    whole: (usize, usize),
}

fn is_in_class(class: u8, byte: u8) -> bool {
    let is_in = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => is_c_space(byte),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is_in == class.is_ascii_lowercase()
}

fn is_in_set(mut set: &[u8], byte: u8) -> bool {
    loop {
        let (is_in, rest) = match set {
            [] => return false,
            [b'%', class, rest @ ..] => (is_in_class(*class, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [one, rest @ ..] => (*one == byte, rest),
        };
        if is_in {
            return true;
        }
        set = rest;
    }
}

/// Splits off the leading pattern item that matches a single byte.
fn split_item(pattern: &[u8]) -> Result<(&[u8], &[u8]), Raise> {
    let length = match pattern {
        [b'%'] => return Err("malformed pattern (ends with '%')".into()),
        [b'%', ..] => 2,
        [b'[', rest @ ..] => {
            let mut at = 1 + usize::from(rest.first() == Some(&b'^'));
            loop {
                at += 1 + usize::from(*pattern.get(at).ok_or("malformed pattern (missing ']')")? == b'%');
                if pattern.get(at) == Some(&b']') {
                    break at + 1;
                }
            }
        }
        _ => 1,
    };
    Ok(pattern.split_at(length))
}

impl<'l> Matcher<'l> {
    pub(super) fn new(lua: Lua<'l>, text: &'l [u8]) -> Self {
        Self { lua, text, captures: SmallVec::new(), whole: (0, 0) }
    }

    /// Returns the first match that starts within `starts`.
    pub(super) fn search(
        &mut self,
        pattern: &[u8],
        starts: std::ops::RangeInclusive<usize>,
    ) -> Result<Option<(usize, usize)>, Raise> {
        for start in starts {
            self.captures.clear();
            if let Some(end) = self.end(start, pattern, 0)? {
                self.whole = (start, end);
                return Ok(Some(self.whole));
            }
        }
        Ok(None)
    }

    /// Pushes a capture. If the pattern has no captures, index 0 is the whole match.
    pub(super) fn push_capture(&self, index: usize) -> Result<(), Raise> {
        match self.captures.get(index) {
            None if index == 0 => self.lua.push_bytes(&self.text[self.whole.0..self.whole.1]),
            None => return Err("invalid capture index".into()),
            Some(Capture::Open(_)) => return Err("unfinished capture".into()),
            Some(&Capture::Text(start, end)) => self.lua.push_bytes(&self.text[start..end]),
            Some(&Capture::Position(at)) => self.lua.push_number((at + 1) as f64),
        }
        Ok(())
    }

    /// Pushes all captures, and returns their number.
    pub(super) fn push_captures(&self, at_least: usize) -> Result<i32, Raise> {
        let count = self.captures.len().max(at_least);
        self.lua.reserve(count as i32)?;
        (0..count).try_for_each(|index| self.push_capture(index))?;
        Ok(count as i32)
    }

    fn accepts(&self, item: &[u8], byte: u8) -> bool {
        self.lua.charge(item.len());
        match item {
            [b'.'] => true,
            [b'%', class] => is_in_class(*class, byte),
            [b'[', b'^', set @ .., _] => !is_in_set(set, byte),
            [b'[', set @ .., _] => is_in_set(set, byte),
            _ => item == [byte],
        }
    }

    fn end(&mut self, mut at: usize, mut pattern: &[u8], depth: usize) -> End {
        if depth > DEPTH_MAX {
            return Err("pattern too complex".into());
        }
        loop {
            self.lua.charge(2);
            let ahead = &self.text[at..];
            let (length, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok(ahead.is_empty().then_some(at)),
                [b'(', b')', rest @ ..] => return self.open(Capture::Position(at), at, rest, depth),
                [b'(', rest @ ..] => return self.open(Capture::Open(at), at, rest, depth),
                [b')', rest @ ..] => return self.close(at, rest, depth),
                [b'%', b'b', open, close, rest @ ..] => (self.balanced(ahead, *open, *close), rest),
                [b'%', b'b', ..] => return Err("unbalanced pattern".into()),
                [b'%', b'f', b'[', ..] => {
                    let (set, rest) = split_item(&pattern[2..])?;
                    let is_in = |byte: Option<&u8>| self.accepts(set, byte.copied().unwrap_or(0));
                    ((!is_in(self.text[..at].last()) && is_in(ahead.first())).then_some(0), rest)
                }
                [b'%', b'f', ..] => return Err("missing '[' after '%f' in pattern".into()),
                [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.repeated(ahead, *digit)?, rest),
                _ => {
                    let (item, rest) = split_item(pattern)?;
                    self.lua.charge(item.len());
                    let is_next = ahead.first().is_some_and(|&byte| self.accepts(item, byte));
                    match rest {
                        [b'*' | b'?' | b'-', rest @ ..] if !is_next => (Some(0), rest),
                        _ if !is_next => return Ok(None),
                        [b'*', rest @ ..] => return self.longest(at, usize::MAX, item, rest, depth),
                        [b'+', rest @ ..] => return self.longest(at + 1, usize::MAX, item, rest, depth),
                        [b'?', rest @ ..] => return self.longest(at, 1, item, rest, depth),
                        [b'-', rest @ ..] => return self.shortest(at, item, rest, depth),
                        _ => (Some(1), rest),
                    }
                }
            };
            let Some(length) = length else { return Ok(None) };
            (at, pattern) = (at + length, rest);
        }
    }

    fn longest(&mut self, at: usize, most: usize, item: &[u8], rest: &[u8], depth: usize) -> End {
        let count = self.text[at..].iter().take(most).take_while(|&&byte| self.accepts(item, byte)).count();
        (at..=at + count).rev().find_map(|from| self.end(from, rest, depth + 1).transpose()).transpose()
    }

    fn shortest(&mut self, mut at: usize, item: &[u8], rest: &[u8], depth: usize) -> End {
        loop {
            let end = self.end(at, rest, depth + 1)?;
            if end.is_some() || !self.text.get(at).is_some_and(|&byte| self.accepts(item, byte)) {
                return Ok(end);
            }
            at += 1;
        }
    }

    fn open(&mut self, capture: Capture, at: usize, rest: &[u8], depth: usize) -> End {
        if self.captures.len() == CAPTURES_MAX {
            return Err("too many captures".into());
        }
        self.captures.push(capture);
        let end = self.end(at, rest, depth + 1)?;
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    fn close(&mut self, at: usize, rest: &[u8], depth: usize) -> End {
        let open = |(index, capture): (usize, &Capture)| match *capture {
            Capture::Open(start) => Some((index, start)),
            _ => None,
        };
        let (index, start) = self.captures.iter().enumerate().rev().find_map(open).ok_or("invalid pattern capture")?;
        self.captures[index] = Capture::Text(start, at);
        let end = self.end(at, rest, depth + 1)?;
        if end.is_none() {
            self.captures[index] = Capture::Open(start);
        }
        Ok(end)
    }

    fn balanced(&self, ahead: &[u8], open: u8, close: u8) -> Option<usize> {
        let mut level = 1;
        let closes = |&byte: &u8| {
            self.lua.charge(1);
            level += if byte == close { -1 } else { i64::from(byte == open) };
            level == 0
        };
        Some(ahead.strip_prefix(&[open])?.iter().position(closes)? + 2)
    }

    fn repeated(&self, ahead: &[u8], digit: u8) -> End {
        match self.captures.get(usize::from(digit.wrapping_sub(b'1'))) {
            Some(&Capture::Text(start, end)) => {
                self.lua.charge((end - start) / 16);
                Ok(ahead.starts_with(&self.text[start..end]).then_some(end - start))
            }
            Some(Capture::Position(_)) => Ok(None),
            Some(Capture::Open(_)) | None => Err("invalid capture index".into()),
        }
    }
}

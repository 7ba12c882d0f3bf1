//! The tokens of a path: punctuation, names, quoted strings and integers.

use std::borrow::Cow;

use super::NESTING_MAX;

#[derive(Clone, Copy, Debug)]
pub(super) enum Failure {
    Expected { offset: usize, what: &'static str },
    TooDeep,
}

pub(super) type Parsed<T> = Result<T, Failure>;

/// A position in the text of a path. Spaces may precede any token.
#[derive(Clone, Copy)]
pub(super) struct Scanner<'p> {
    rest: &'p str,
    text_bytes: usize,
    nesting: usize,
}

impl<'p> Scanner<'p> {
    pub(super) fn new(text: &'p str) -> Self {
        Self { rest: text, text_bytes: text.len(), nesting: 0 }
    }

    pub(super) fn expected(&self, what: &'static str) -> Failure {
        Failure::Expected { offset: self.text_bytes - self.rest.len(), what }
    }

    /// Runs `parse` one level deeper. Every recursion of the parser passes through here.
    pub(super) fn nested<T>(&mut self, parse: impl FnOnce(&mut Self) -> Parsed<T>) -> Parsed<T> {
        if self.nesting == NESTING_MAX {
            return Err(Failure::TooDeep);
        }
        self.nesting += 1;
        let parsed = parse(self);
        self.nesting -= 1;
        parsed
    }

    /// Skips spaces and returns the first byte of the next token.
    #[inline]
    pub(super) fn peek(&mut self) -> Option<u8> {
        while let Some(rest) = self.rest.strip_prefix(' ') {
            self.rest = rest;
        }
        self.rest.bytes().next()
    }

    /// Returns whether `token` follows immediately, without a space.
    #[inline]
    pub(super) fn touches(&self, token: &str) -> bool {
        self.rest.starts_with(token)
    }

    #[inline]
    pub(super) fn accept(&mut self, token: &str) -> bool {
        self.peek();
        self.rest.strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    pub(super) fn accept_one_of<T: Copy>(&mut self, tokens: &[(&str, T)]) -> Option<T> {
        tokens.iter().find(|(token, _)| self.accept(token)).map(|&(_, meaning)| meaning)
    }

    #[inline]
    pub(super) fn require(&mut self, token: &'static str) -> Parsed<()> {
        if self.accept(token) { Ok(()) } else { Err(self.expected(token)) }
    }

    pub(super) fn require_end(&mut self) -> Parsed<()> {
        if self.peek().is_none() { Ok(()) } else { Err(self.expected("the end of the path")) }
    }

    /// `wanted` must return the same result for all non-ASCII bytes, so that no character is split.
    pub(super) fn take_while(&mut self, mut wanted: impl FnMut(u8) -> bool) -> &'p str {
        let length = self.rest.bytes().take_while(|&byte| wanted(byte)).count();
        let (taken, rest) = self.rest.split_at_checked(length).unwrap_or(("", self.rest));
        self.rest = rest;
        taken
    }

    /// Reads an unquoted member name.
    #[inline]
    pub(super) fn name(&mut self) -> Option<&'p str> {
        self.peek();
        Some(self.take_while(is_name_byte)).filter(|name| !name.is_empty())
    }

    /// Reads an integer without leading zeros, saturating at the `i64` limits.
    pub(super) fn integer(&mut self) -> Option<i64> {
        let mut ahead = *self;
        let sign = if ahead.accept("-") { -1 } else { 1 };
        let digits = ahead.take_while(|byte| byte.is_ascii_digit());
        if matches!(digits.as_bytes(), [] | [b'0', _, ..]) {
            return None;
        }
        *self = ahead;
        Some(
            digits
                .bytes()
                .fold(0, |sum: i64, digit| sum.saturating_mul(10).saturating_add(sign * i64::from(digit - b'0'))),
        )
    }

    /// Reads a string in single or double quotes. Only its own quote character and the backslash can be escaped.
    pub(super) fn string(&mut self) -> Parsed<Cow<'p, str>> {
        let quote = self.accept_one_of(&[("\"", "\""), ("'", "'")]).ok_or(self.expected("a string"))?;
        let is_plain = |byte| byte != b'\\' && quote.as_bytes() != [byte];
        let mut text = Cow::Borrowed(self.take_while(is_plain));
        while self.accept("\\") {
            let escaped = ["\\", quote].into_iter().find(|token| self.touches(token));
            let escaped = escaped.ok_or(self.expected("a quote or a backslash"))?;
            self.require(escaped)?;
            text.to_mut().extend([escaped, self.take_while(is_plain)]);
        }
        self.require(quote)?;
        Ok(text)
    }
}

fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric()
        || matches!(byte, b'_' | b'-' | b'+' | b'/' | b'%' | b'$' | b'^' | b':' | b'~' | b'#' | b'`')
}

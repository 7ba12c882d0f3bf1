//! The lexer for queries and expressions.

use std::collections::BTreeMap;

use crate::search::error::{Result, SearchError, invalid, quoted};
use crate::search::text::{is_in_word, take_escaped, unescaped};

const DEPTH_MAX: usize = 64;
const CLAUSES_MAX: usize = 100_000;
/// The limit on the length of the text plus the values of its parameters. A parameter counts once for each use.
const TEXT_MAX_BYTES: usize = 16 << 20;

pub(in crate::search) type Parameters<'q> = BTreeMap<&'q [u8], &'q [u8]>;

pub(in crate::search) struct Scanner<'q> {
    pub(in crate::search) rest: &'q [u8],
    length: usize,
    parameters: &'q Parameters<'q>,
    depth: usize,
    clauses: usize,
    pub(in crate::search) bytes: usize,
}

impl<'q> Scanner<'q> {
    pub(in crate::search) fn new(text: &'q [u8], parameters: &'q Parameters<'q>) -> Self {
        Self { rest: text, length: text.len(), parameters, depth: 0, clauses: 0, bytes: text.len() }
    }

    pub(in crate::search) fn error<T>(&self, detail: impl Into<String>) -> Result<T> {
        let near =
            if self.rest.is_empty() { "the end".to_owned() } else { quoted(&self.rest[..self.rest.len().min(20)]) };
        Err(SearchError::Syntax { offset: self.length - self.rest.len(), near, detail: detail.into() })
    }

    /// Enters a clause, and checks the limits on depth, clause count and size. Must be paired with `leave`.
    pub(in crate::search) fn enter(&mut self) -> Result<()> {
        (self.depth, self.clauses) = (self.depth + 1, self.clauses + 1);
        if self.depth > DEPTH_MAX {
            return self.error(format!("more than {DEPTH_MAX} levels of nesting"));
        }
        if self.clauses > CLAUSES_MAX || self.bytes > TEXT_MAX_BYTES {
            return self.error(format!("more than {CLAUSES_MAX} clauses or {TEXT_MAX_BYTES} bytes"));
        }
        Ok(())
    }

    pub(in crate::search) fn leave(&mut self) {
        self.depth -= 1;
    }

    pub(in crate::search) fn peek(&mut self) -> Option<u8> {
        self.rest = self.rest.trim_ascii_start();
        self.rest.first().copied()
    }

    /// Consumes `text`, ignoring case, if it follows without any whitespace.
    pub(super) fn accept_attached(&mut self, text: &str) -> bool {
        let is_next = self.rest.get(..text.len()).is_some_and(|next| next.eq_ignore_ascii_case(text.as_bytes()));
        is_next && self.rest.split_off(..text.len()).is_some()
    }

    pub(in crate::search) fn accept(&mut self, text: &str) -> bool {
        self.peek();
        self.accept_attached(text)
    }

    /// Consumes `texts` in sequence if they all follow, and otherwise consumes none of them.
    pub(super) fn accept_all(&mut self, texts: &[&str]) -> bool {
        self.peek();
        let (before, are_next) = (self.rest, texts.iter().all(|text| self.accept(text)));
        self.rest = if are_next { self.rest } else { before };
        are_next
    }

    pub(in crate::search) fn expect(&mut self, text: &str) -> Result<()> {
        if self.accept(text) { Ok(()) } else { self.error(format!("expected `{text}`")) }
    }

    /// Consumes one or more bytes that `belongs` accepts.
    fn run(&mut self, belongs: fn(u8) -> bool) -> Result<Vec<u8>> {
        let word = take_escaped(&mut self.rest, belongs);
        if word.is_empty() { self.error("expected a word or a number") } else { Ok(word) }
    }

    pub(in crate::search) fn word(&mut self) -> Result<Vec<u8>> {
        self.run(is_in_word)
    }

    /// Returns the value of a `$name` parameter, if one follows. The value is never parsed as query syntax.
    pub(in crate::search) fn parameter(&mut self) -> Result<Option<&'q [u8]>> {
        if !self.accept("$") {
            return Ok(None);
        }
        let name = self.word()?;
        let Some(value) = self.parameters.get(&name[..]) else {
            return invalid(format!("No such parameter `{}`", quoted(&name)));
        };
        self.bytes += value.len();
        self.enter().map(|()| self.leave())?;
        Ok(Some(value))
    }

    pub(super) fn word_or_parameter(&mut self) -> Result<Vec<u8>> {
        self.parameter()?.map_or_else(|| self.word(), |value| Ok(unescaped(value)))
    }

    /// Consumes a word, a number or a parameter.
    pub(super) fn value(&mut self) -> Result<Vec<u8>> {
        let belongs = |byte| is_in_word(byte) || b"+-.".contains(&byte);
        self.parameter()?.map_or_else(|| self.run(belongs), |value| Ok(value.to_vec()))
    }

    /// Consumes a quoted string, if a complete one follows, and returns its contents without unescaping them.
    pub(in crate::search) fn in_quotes(&mut self) -> Option<&'q [u8]> {
        let quote = self.peek().filter(|it| b"\"'".contains(it))?;
        let (text, mut behind) = (&self.rest[1..], &self.rest[1..]);
        take_escaped(&mut behind, |byte| byte != quote);
        self.rest = behind.get(1..)?;
        Some(&text[..text.len() - behind.len()])
    }

    /// Consumes a `w'…'` wildcard, if one follows, and converts it to a glob.
    pub(super) fn wildcard(&mut self) -> Result<Option<Vec<u8>>> {
        if self.peek() != Some(b'w') || !self.rest.starts_with(b"w'") {
            return Ok(None);
        }
        self.rest = &self.rest[1..];
        let Some(text) = self.in_quotes() else { return self.error("the quote is not closed") };
        let named = text.strip_prefix(b"$").and_then(|name| self.parameters.get(name));
        let (mut text, mut glob) = (named.map_or(text, |value| value), Vec::new());
        self.bytes += text.len();
        while !text.is_empty() {
            glob.extend(literal_glob(&take_escaped(&mut text, |byte| !b"*?".contains(&byte))));
            glob.extend(text.split_off_first());
        }
        Ok(Some(glob))
    }
}

/// Escapes a text so that it matches literally in a glob.
pub(super) fn literal_glob(text: &[u8]) -> Vec<u8> {
    text.iter().flat_map(|byte| b"*?[\\".contains(byte).then_some(b'\\').into_iter().chain([*byte])).collect()
}

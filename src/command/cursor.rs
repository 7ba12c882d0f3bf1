//! A cursor over a command's arguments.

use super::error::{CommandError, NOT_INTEGER, SYNTAX};
use crate::types::number::parse_i64;

pub struct Cursor<'a> {
    args: &'a [&'a [u8]],
    next: usize,
}

impl<'a> Cursor<'a> {
    pub fn new(args: &'a [&'a [u8]], first: usize) -> Self {
        Self { args, next: first }
    }

    pub(crate) fn remaining(&self) -> usize {
        self.args.len().saturating_sub(self.next)
    }

    pub(crate) fn next_arg(&mut self) -> Option<&'a [u8]> {
        let arg = self.args.get(self.next)?;
        self.next += 1;
        Some(arg)
    }

    pub fn required(&mut self) -> Result<&'a [u8], CommandError> {
        self.next_arg().ok_or(SYNTAX)
    }

    /// Parses the next argument as an integer, failing with Redis's error messages.
    pub fn integer(&mut self) -> Result<i64, CommandError> {
        parse_i64(self.required()?).ok_or(NOT_INTEGER)
    }

    /// If the next argument equals `word`, ignoring case, consumes it and returns true.
    pub(crate) fn accept(&mut self, word: &str) -> bool {
        let matched = self.args.get(self.next).is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()));
        self.next += usize::from(matched);
        matched
    }
}

//! A cursor over the arguments of an `FT.*` command.

use std::ops::RangeInclusive;

use super::error::{Result, invalid, quoted};
use super::value::parse_number;
use crate::types::number::parse_u64;

pub(crate) struct Arguments<'a>(pub(crate) &'a [&'a [u8]]);

impl<'a> Arguments<'a> {
    pub(crate) fn next(&mut self) -> Option<&'a [u8]> {
        self.0.split_off_first().copied()
    }

    /// Consumes the next argument and returns it in upper case.
    pub(crate) fn keyword(&mut self) -> Option<String> {
        self.next().map(|word| quoted(word).to_ascii_uppercase())
    }

    /// If the next argument equals `word`, ignoring case, consumes it and returns true.
    pub(crate) fn accept(&mut self, word: &str) -> bool {
        self.0.first().is_some_and(|it| it.eq_ignore_ascii_case(word.as_bytes())) && self.next().is_some()
    }

    pub(crate) fn value(&mut self, of: &str) -> Result<&'a [u8]> {
        self.next().map_or_else(|| invalid(format!("Bad arguments for {of}: an argument is missing")), Ok)
    }

    pub(crate) fn integer(&mut self, of: &str, range: RangeInclusive<usize>) -> Result<usize> {
        let text = self.value(of)?;
        match parse_u64(text).and_then(|it| usize::try_from(it).ok()).filter(|it| range.contains(it)) {
            Some(number) => Ok(number),
            None => invalid(format!(
                "Bad arguments for {of}: `{}` is not an integer from {} to {}",
                quoted(text),
                range.start(),
                range.end()
            )),
        }
    }

    /// Parses a finite, non-negative number.
    pub(super) fn amount(&mut self, of: &str) -> Result<f64> {
        let text = self.value(of)?;
        match parse_number(text).filter(|it| it.is_finite() && *it >= 0.0) {
            Some(number) => Ok(number),
            None => invalid(format!("Bad arguments for {of}: `{}` is not a number of at least 0", quoted(text))),
        }
    }

    /// Parses a count, and consumes and returns that many arguments.
    pub(super) fn counted(&mut self, of: &str) -> Result<Self> {
        let count = self.integer(of, 0..=self.0.len().saturating_sub(1))?;
        Ok(Self(self.0.split_off(..count).unwrap_or_default()))
    }

    /// Looks up the next argument in `table`, ignoring case.
    pub(crate) fn choice<T: Copy>(&mut self, of: &str, table: &[(&str, T)]) -> Result<T> {
        let text = self.value(of)?;
        let Some(found) = table.iter().find(|(name, _)| text.eq_ignore_ascii_case(name.as_bytes())) else {
            let names = Vec::from_iter(table.iter().map(|it| it.0)).join(", ");
            return invalid(format!("{of} `{}` is not supported; use one of {names}", quoted(text)));
        };
        Ok(found.1)
    }

    pub(crate) fn end(&mut self) -> Result<()> {
        self.next().map_or(Ok(()), |word| unknown(&quoted(word)))
    }
}

pub(super) fn unknown<T>(word: &str) -> Result<T> {
    invalid(format!("Unknown argument `{word}`"))
}

/// Returns the name of a value in a table: the inverse of [`Arguments::choice`].
pub(super) fn name_in<T: PartialEq>(table: &[(&'static str, T)], value: &T) -> &'static str {
    table.iter().find(|it| it.1 == *value).map_or("", |it| it.0)
}

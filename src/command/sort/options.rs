//! Argument parsing for SORT.

use std::ops::Range;

use super::pattern::Pattern;
use crate::command::error::{CommandError, NOT_INTEGER, SYNTAX};
use crate::types::number::parse_i64;

const BY_DENIED: &str = "ERR BY option of SORT denied in cluster mode.";
const GET_DENIED: &str = "ERR GET option of SORT denied in cluster mode.";

pub(crate) enum SortOption<'a> {
    Asc,
    Desc,
    Alpha,
    Limit {
        offset: i64,
        count: i64,
    },
    Store(&'a [u8]),
    By(&'a [u8]),
    Get(&'a [u8]),
    /// An argument that does not start a valid option.
    Invalid(CommandError),
}

impl<'a> SortOption<'a> {
    /// Iterates over a request's options, each with its raw arguments. Parsing continues after an invalid argument.
    pub(crate) fn all<'r>(args: &'r [&'a [u8]]) -> impl Iterator<Item = (Self, &'r [&'a [u8]])> {
        let mut rest = args.get(2..).unwrap_or_default();
        std::iter::from_fn(move || {
            let (word, operands) = rest.split_first()?;
            let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
            let (option, width) = match *operands {
                _ if is("ASC") => (Self::Asc, 1),
                _ if is("DESC") => (Self::Desc, 1),
                _ if is("ALPHA") => (Self::Alpha, 1),
                [offset, count, ..] if is("LIMIT") => match parse_i64(offset).zip(parse_i64(count)) {
                    Some((offset, count)) => (Self::Limit { offset, count }, 3),
                    None => (Self::Invalid(NOT_INTEGER), 1),
                },
                [key, ..] if is("STORE") => (Self::Store(key), 2),
                [pattern, ..] if is("BY") => (Self::By(pattern), 2),
                [pattern, ..] if is("GET") => (Self::Get(pattern), 2),
                _ => (Self::Invalid(SYNTAX), 1),
            };
            Some((option, rest.split_off(..width)?))
        })
    }

    /// Returns the pattern of BY or GET if it names keys. A pattern without `*` names none.
    pub(crate) fn key_pattern(&self) -> Option<&'a [u8]> {
        match *self {
            Self::By(pattern) | Self::Get(pattern) if pattern.contains(&b'*') => Some(pattern),
            _ => None,
        }
    }
}

pub(super) enum By<'a> {
    Elements,
    /// Sort by the value that the pattern names for each element.
    Pattern(Pattern<'a>),
    /// `BY` without `*`: a list or a sorted set keeps its order, and a set is sorted by bytes.
    Nothing,
}

pub(super) struct Options<'a> {
    pub(super) by: By<'a>,
    /// The patterns whose values replace each element in the result.
    pub(super) get: Vec<Pattern<'a>>,
    pub(super) descending: bool,
    /// Compare as strings rather than as numbers.
    pub(super) alpha: bool,
    pub(super) store: Option<&'a [u8]>,
    offset: i64,
    /// A negative count means all remaining elements.
    count: i64,
}

impl<'a> Options<'a> {
    /// Parses the options. `one_shard` means that the store holds all keys. Otherwise, patterns may only name keys in
    /// the slot of the sorted key.
    pub(super) fn parse(args: &'a [&'a [u8]], may_store: bool, one_shard: bool) -> Result<Self, CommandError> {
        let mut options = Self {
            by: By::Elements,
            get: Vec::new(),
            descending: false,
            alpha: false,
            store: None,
            offset: 0,
            count: -1,
        };
        let is_denied = |text| !one_shard && !Pattern::new(text).stays_in_slot_of(args[1]);
        for (option, _) in SortOption::all(args) {
            match option {
                SortOption::Asc => options.descending = false,
                SortOption::Desc => options.descending = true,
                SortOption::Alpha => options.alpha = true,
                SortOption::Limit { offset, count } => (options.offset, options.count) = (offset, count),
                SortOption::Store(key) if may_store => options.store = Some(key),
                SortOption::Store(_) => return Err(SYNTAX),
                SortOption::By(text) if is_denied(text) => return Err(CommandError::Static(BY_DENIED)),
                SortOption::Get(text) if is_denied(text) => return Err(CommandError::Static(GET_DENIED)),
                // A BY pattern without `*` disables sorting.
                SortOption::By(_) => {
                    options.by = option.key_pattern().map(Pattern::new).map_or(By::Nothing, By::Pattern)
                }
                SortOption::Get(text) => options.get.push(Pattern::new(text)),
                SortOption::Invalid(error) => return Err(error),
            }
        }
        Ok(options)
    }

    /// Returns whether a pattern may name keys outside the slot of the sorted key.
    pub(super) fn may_cross_slots(args: &'a [&'a [u8]], may_store: bool) -> bool {
        matches!(Self::parse(args, may_store, false), Err(CommandError::Static(BY_DENIED | GET_DENIED)))
    }

    /// Returns the range that `LIMIT` selects from `len` elements.
    pub(super) fn range(&self, len: usize) -> Range<usize> {
        let start = usize::try_from(self.offset.max(0)).unwrap_or(usize::MAX).min(len);
        let count = usize::try_from(self.count).unwrap_or(usize::MAX);
        start..start.saturating_add(count).min(len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(offset: i64, count: i64, len: usize) -> Range<usize> {
        let (offset, count) = (offset.to_string(), count.to_string());
        let args: [&[u8]; 5] = [b"SORT", b"key", b"LIMIT", offset.as_bytes(), count.as_bytes()];
        let Ok(options) = Options::parse(&args, true, true) else { panic!("the options are right") };
        options.range(len)
    }

    #[test]
    fn limits_follow_redis() {
        assert_eq!(range(0, -1, 5), 0..5);
        assert_eq!(range(1, 2, 5), 1..3);
        assert_eq!(range(-3, 2, 5), 0..2);
        assert_eq!(range(4, 100, 5), 4..5);
        assert_eq!(range(9, 1, 5), 5..5);
        assert_eq!(range(2, 0, 5), 2..2);
        assert_eq!(range(i64::MAX, i64::MAX, 5), 5..5);
        assert_eq!(range(0, i64::MIN, 0), 0..0);
    }
}

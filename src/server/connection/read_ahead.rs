//! Parsed requests that wait to be dispatched.
//!
//! A connection parses a few requests before it dispatches the first, so that their keys can be prefetched together.

use std::ops::Range;

use smallvec::SmallVec;

use crate::command::looked_up_arguments;
use crate::limits::{ARGUMENTS_KEPT_MAX, LOOK_AHEAD_COMMANDS_MAX};
use crate::resp::{ParseLimits, RequestParser};
use crate::storage::{Address, LookUp};
use crate::types::Db;

/// The arguments of one or more requests.
pub(super) type Arguments<'a> = SmallVec<[&'a [u8]; 8 * LOOK_AHEAD_COMMANDS_MAX]>;

pub(super) type LookUps<'a> = SmallVec<[LookUp<'a>; LOOK_AHEAD_COMMANDS_MAX]>;

/// The parsed requests of a connection, as ranges of its input.
#[derive(Default)]
pub(super) struct ReadAhead {
    ranges: Vec<Range<usize>>,
    /// The end of each request in `ranges`.
    ends: Vec<usize>,
    /// Number of requests already dispatched.
    taken: usize,
}

impl ReadAhead {
    pub(super) fn is_empty(&self) -> bool {
        self.taken == self.ends.len()
    }

    /// Returns the number of requests, including dispatched ones.
    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    /// Removes all requests, and frees the memory left by an unusually large one.
    pub(super) fn clear(&mut self) {
        if self.ranges.capacity() > ARGUMENTS_KEPT_MAX {
            self.ranges = Vec::new();
        }
        self.ranges.clear();
        self.ends.clear();
        self.taken = 0;
    }

    /// Adds requests until there are `most`, as far as the parser's [fast path](RequestParser::parse_usual) takes them.
    #[inline]
    pub(super) fn push_usual(&mut self, parser: &mut RequestParser, input: &[u8], limits: &ParseLimits, most: usize) {
        parser.parse_usual(input, limits, &mut self.ranges, &mut self.ends, most);
    }

    /// Adds the request that the parser has just found.
    pub(super) fn push(&mut self, parser: &RequestParser) {
        parser.ranges_into(&mut self.ranges);
        self.ends.push(self.ranges.len());
    }

    /// Returns the start of the next request in `ranges`.
    #[inline(always)]
    fn start(&self) -> usize {
        self.ends.get(self.taken.wrapping_sub(1)).copied().unwrap_or(0)
    }

    /// Appends the arguments of all requests that have not been dispatched.
    pub(super) fn arguments<'a>(&self, input: &'a [u8], arguments: &mut Arguments<'a>) {
        arguments.extend(self.ranges[self.start()..].iter().map(|range| &input[range.clone()]));
    }

    /// Splits the next request off the remaining [`arguments`](Self::arguments).
    #[inline(always)]
    pub(super) fn take<'r, 'a>(&mut self, arguments: &mut &'r [&'a [u8]]) -> Option<&'r [&'a [u8]]> {
        let count = self.ends.get(self.taken)? - self.start();
        self.taken += 1;
        arguments.split_off(..count)
    }

    /// Returns whether there are several requests, and none has been dispatched.
    pub(super) fn is_new_series(&self) -> bool {
        self.taken == 0 && self.len() > 1
    }

    /// Appends a lookup for each request of a new series. Guesses its first key, and its field or member, from their
    /// usual positions. Either may be some other argument.
    pub(super) fn look_ups<'a>(&self, arguments: &[&'a [u8]], db: Db, look_ups: &mut LookUps<'a>) {
        let mut start = 0;
        for &end in &self.ends {
            let args = &arguments[std::mem::replace(&mut start, end)..end];
            let (key, member) = looked_up_arguments(args[0]);
            let at = Address::new(db, args.get(key).unwrap_or(&args[0]));
            look_ups.push(LookUp { at, member: args.get(member).copied() });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_come_back_in_order() {
        let input = b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n*3\r\n$3\r\nSET\r\n$1\r\nb\r\n$1\r\n1\r\n\
                      *1\r\n$4\r\nPING\r\n*2\r\n$1\r\nx\r\n";
        let limits = ParseLimits { max_args: 10, max_bulk_bytes: 10, authenticated: true };
        let (mut read_ahead, mut parser) = (ReadAhead::default(), RequestParser::new());
        read_ahead.push_usual(&mut parser, input, &limits, 1);
        assert!(!read_ahead.is_new_series());
        parser.parse(input, &limits).unwrap();
        read_ahead.push(&parser);
        read_ahead.push_usual(&mut parser, input, &limits, 9);
        assert!(read_ahead.is_new_series());
        let (mut all, mut later, mut look_ups) = (Arguments::new(), Arguments::new(), LookUps::new());
        read_ahead.arguments(input, &mut all);
        read_ahead.look_ups(&all, Db(0), &mut look_ups);
        let look_ups: Vec<_> = look_ups.iter().map(|it| (it.at.key, it.member)).collect();
        assert_eq!(look_ups, [(&b"a"[..], None), (b"b", Some(&b"1"[..])), (b"PING", None)]);
        assert_eq!(read_ahead.take(&mut &all[..]).unwrap(), [b"GET".as_slice(), b"a"]);
        assert!(!read_ahead.is_empty() && !read_ahead.is_new_series());
        read_ahead.arguments(input, &mut later);
        let mut rest = &later[..];
        assert_eq!(read_ahead.take(&mut rest).unwrap(), [b"SET".as_slice(), b"b", b"1"]);
        assert_eq!(read_ahead.take(&mut rest).unwrap(), [b"PING"]);
        assert!(read_ahead.is_empty() && rest.is_empty() && read_ahead.take(&mut rest).is_none());
    }
}

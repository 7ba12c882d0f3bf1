//! Requests that are parsed and wait to be dispatched.
//!
//! A connection parses a few requests before it dispatches the first, so that the memory their keys
//! are in can be read for all of them at once.

use std::ops::Range;

use smallvec::SmallVec;

use crate::command::looked_up_arguments;
use crate::limits::ARGUMENTS_KEPT_MAX;

/// The arguments of a request. Those of an MSET of ten keys need no allocation.
pub(super) type Arguments<'a> = SmallVec<[&'a [u8]; 24]>;

/// The parsed requests of a connection, as ranges of its input.
#[derive(Default)]
pub(super) struct ReadAhead {
    ranges: Vec<Range<usize>>,
    /// Where in `ranges` each request ends.
    ends: Vec<usize>,
    /// Requests that were dispatched.
    taken: usize,
}

impl ReadAhead {
    /// Whether all were dispatched.
    pub(super) fn is_empty(&self) -> bool {
        self.taken == self.ends.len()
    }

    /// Whether there are none, not even dispatched ones.
    pub(super) fn is_cleared(&self) -> bool {
        self.ends.is_empty()
    }

    /// Number of requests, dispatched ones included.
    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    /// Forgets all. Memory that only a giant needed is given back.
    pub(super) fn clear(&mut self) {
        if self.ranges.capacity() > ARGUMENTS_KEPT_MAX {
            self.ranges = Vec::new();
        }
        self.ranges.clear();
        self.ends.clear();
        self.taken = 0;
    }

    /// Adds a request whose ranges `fill` appends.
    #[inline(always)]
    pub(super) fn push(&mut self, fill: impl FnOnce(&mut Vec<Range<usize>>)) {
        fill(&mut self.ranges);
        self.ends.push(self.ranges.len());
    }

    /// The same if `fill` returns true; otherwise it has appended nothing.
    #[inline(always)]
    pub(super) fn try_push(&mut self, fill: impl FnOnce(&mut Vec<Range<usize>>) -> bool) -> bool {
        let is_filled = fill(&mut self.ranges);
        if is_filled {
            self.ends.push(self.ranges.len());
        }
        is_filled
    }

    /// Puts the next request's arguments into `args`, which is empty.
    #[inline(always)]
    pub(super) fn take<'a>(&mut self, input: &'a [u8], args: &mut Arguments<'a>) {
        let request = self.taken;
        self.taken += 1;
        let start = if request == 0 { 0 } else { self.ends[request - 1] };
        let ranges = &self.ranges[start..self.ends[request]];
        if ranges.len() > args.inline_size() {
            args.reserve_exact(ranges.len());
        }
        for range in ranges {
            args.push(&input[range.clone()]);
        }
    }

    /// The name of the first request.
    pub(super) fn first_name<'a>(&self, input: &'a [u8]) -> Option<&'a [u8]> {
        self.ranges.first().map(|range| &input[range.clone()])
    }

    /// The first key of every request that may have one, and the field or member that it names, if it does.
    pub(super) fn look_ups<'a>(&'a self, input: &'a [u8]) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> {
        (0..self.ends.len()).filter_map(move |request| {
            let start = if request == 0 { 0 } else { self.ends[request - 1] };
            let ranges = &self.ranges[start..self.ends[request]];
            let argument = |index: usize| ranges.get(index).map(|range| &input[range.clone()]);
            let (key, member) = looked_up_arguments(argument(0)?);
            Some((argument(key)?, argument(member)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_come_back_in_order() {
        let input = b"GET a SET b 1 PING";
        let mut read_ahead = ReadAhead::default();
        read_ahead.push(|ranges| ranges.extend([0..3, 4..5]));
        read_ahead.push(|ranges| ranges.extend([6..9, 10..11, 12..13]));
        read_ahead.push(|ranges| ranges.push(14..18));
        assert_eq!(read_ahead.first_name(input), Some(&b"GET"[..]));
        let look_ups: Vec<_> = read_ahead.look_ups(input).collect();
        assert_eq!(look_ups, [(&b"a"[..], None), (b"b", Some(&b"1"[..]))]);
        let take = |read_ahead: &mut ReadAhead| {
            let mut args = Arguments::new();
            read_ahead.take(input, &mut args);
            args
        };
        assert_eq!(take(&mut read_ahead).as_slice(), [b"GET".as_slice(), b"a"]);
        assert_eq!(take(&mut read_ahead).as_slice(), [b"SET".as_slice(), b"b", b"1"]);
        assert!(!read_ahead.is_empty());
        assert_eq!(take(&mut read_ahead).as_slice(), [b"PING"]);
        assert!(read_ahead.is_empty());
    }
}

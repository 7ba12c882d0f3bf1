//! Parsed requests that wait to be dispatched.
//!
//! A connection parses a few requests before it dispatches the first, so that their keys can be prefetched together.

use std::ops::Range;

use smallvec::SmallVec;

use crate::command::looked_up_arguments;
use crate::limits::{ARGUMENTS_KEPT_MAX, LOOK_AHEAD_COMMANDS_MAX};
use crate::storage::{Address, LookUp};
use crate::types::Db;

/// The arguments of a request. The inline capacity is enough for an MSET of ten keys.
pub(super) type Arguments<'a> = SmallVec<[&'a [u8]; 24]>;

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

    /// Adds a request whose ranges `fill` appends.
    #[inline(always)]
    pub(super) fn push(&mut self, fill: impl FnOnce(&mut Vec<Range<usize>>)) {
        fill(&mut self.ranges);
        self.ends.push(self.ranges.len());
    }

    /// Like `push`, but only if `fill` returns true. Otherwise `fill` must append nothing.
    #[inline(always)]
    pub(super) fn try_push(&mut self, fill: impl FnOnce(&mut Vec<Range<usize>>) -> bool) -> bool {
        let is_filled = fill(&mut self.ranges);
        if is_filled {
            self.ends.push(self.ranges.len());
        }
        is_filled
    }

    /// Puts the next request's arguments into `args`, which must be empty.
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

    /// Returns the name of the first request, if there are several and none has been dispatched.
    pub(super) fn first_of_several<'a>(&self, input: &'a [u8]) -> Option<&'a [u8]> {
        (self.taken == 0 && self.len() > 1).then(|| &input[self.ranges[0].clone()])
    }

    /// Appends a lookup for each request. Guesses its first key, and its field or member, from their usual positions.
    /// Either may be some other argument.
    pub(super) fn look_ups<'a>(&self, input: &'a [u8], db: Db, look_ups: &mut LookUps<'a>) {
        let mut start = 0;
        for &end in &self.ends {
            let ranges = &self.ranges[std::mem::replace(&mut start, end)..end];
            let argument = |index: usize| ranges.get(index).map(|range| &input[range.clone()]);
            let name = argument(0).unwrap_or_default();
            let (key, member) = looked_up_arguments(name);
            look_ups.push(LookUp { at: Address::new(db, argument(key).unwrap_or(name)), member: argument(member) });
        }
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
        assert_eq!(read_ahead.first_of_several(input), Some(&b"GET"[..]));
        let mut look_ups = LookUps::new();
        read_ahead.look_ups(input, Db(0), &mut look_ups);
        let look_ups: Vec<_> = look_ups.iter().map(|it| (it.at.key, it.member)).collect();
        assert_eq!(look_ups, [(&b"a"[..], None), (b"b", Some(&b"1"[..])), (b"PING", None)]);
        let take = |read_ahead: &mut ReadAhead| {
            let mut args = Arguments::new();
            read_ahead.take(input, &mut args);
            args
        };
        assert_eq!(take(&mut read_ahead).as_slice(), [b"GET".as_slice(), b"a"]);
        assert_eq!(take(&mut read_ahead).as_slice(), [b"SET".as_slice(), b"b", b"1"]);
        assert!(!read_ahead.is_empty() && read_ahead.first_of_several(input).is_none());
        assert_eq!(take(&mut read_ahead).as_slice(), [b"PING"]);
        assert!(read_ahead.is_empty());
    }
}

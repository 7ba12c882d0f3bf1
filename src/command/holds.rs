//! What a write keeps in memory while it runs on a disk engine, where a value can be larger than the memory.
//!
//! A logged write cannot be refused. So the leader tries a write first if it may hold much of a large value
//! (`shard/space/large_values.rs`).

use crate::limits::FEW_ELEMENTS_MAX;
use crate::types::number::parse_i64;

#[derive(Clone, Copy, Debug)]
pub enum Holds {
    /// Any part of the values of its keys. This is the default, so a missing declaration only costs speed.
    Values,
    /// As many elements of each key as the function returns for the arguments. More than a few are like `Values`.
    Elements(fn(&[&[u8]]) -> u64),
    /// The old string, if there is a GET option.
    StringWithGet,
    /// A tombstone for each element of a range, unless the engine can copy the rest instead.
    Range,
    /// Whatever the script's commands hold.
    Script,
    /// Its arguments, and a few stored elements or pages for each of them.
    Arguments,
}

const ALL: u64 = u64::MAX;

impl Holds {
    /// The argument after the key is the number of elements to remove.
    pub(super) const COUNTED: Self = Self::Elements(|args| args.get(2).and_then(|it| count_of(it)).unwrap_or(0));
    /// Like `COUNTED`, but a negative number counts from the tail.
    pub(super) const COUNTED_FROM_AN_END: Self =
        Self::Elements(|args| count_of(args[2].strip_prefix(b"-").unwrap_or(args[2])).unwrap_or(0));
    /// One element or a few, unless a COUNT option asks for more.
    pub(super) const COUNT_OPTION: Self = Self::Elements(|args| count_option(args).unwrap_or(0));
    /// All elements, unless a COUNT option limits them.
    pub(super) const ALL_OR_COUNT: Self = Self::Elements(|args| count_option(args).unwrap_or(ALL));
    /// A stream's entries are deleted in the background, unless the trim must look at the consumer groups for each.
    pub(super) const STREAM_TRIM: Self = Self::Elements(|args| {
        let has = |word| has_option(args, word);
        let looks = (has("MAXLEN") || has("MINID")) && (has("DELREF") || has("ACKED"));
        if looks && (!has("~") || has("LIMIT")) { ALL } else { 0 }
    });
    /// XGROUP DELCONSUMER removes all pending entries of a consumer.
    pub(super) const CONSUMER: Self =
        Self::Elements(|args| if args[1].eq_ignore_ascii_case(b"DELCONSUMER") { ALL } else { 0 });

    /// Returns how many stored elements a request, whose arity is valid, may hold beyond those that it names.
    pub(crate) fn elements(self, args: &[&[u8]]) -> u64 {
        match self {
            Self::Elements(count) => count(args),
            Self::StringWithGet if !has_option(&args[1..], "GET") => 0,
            Self::Values | Self::Range | Self::Script | Self::StringWithGet => ALL,
            Self::Arguments => 0,
        }
    }

    /// Returns whether a request, whose arity is valid, may hold an unbounded part of a value.
    pub(crate) fn is_unbounded(self, args: &[&[u8]]) -> bool {
        self.elements(args) > FEW_ELEMENTS_MAX
    }
}

fn has_option(args: &[&[u8]], word: &str) -> bool {
    args.iter().skip(2).any(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
}

/// Returns the largest number after a `COUNT`. A key or a consumer can have that name too.
fn count_option(args: &[&[u8]]) -> Option<u64> {
    let options = args.windows(2).skip(2).filter(|pair| pair[0].eq_ignore_ascii_case(b"COUNT"));
    options.filter_map(|pair| count_of(pair[1])).max()
}

/// A count that is not positive can mean no limit.
fn count_of(word: &[u8]) -> Option<u64> {
    parse_i64(word).map(|count| if count > 0 { count.unsigned_abs() } else { ALL })
}

#[cfg(test)]
mod tests {
    use crate::command::table::find;

    #[test]
    fn arguments_decide_whether_a_write_is_bounded() {
        let is_unbounded = |line: &str| {
            let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            find(args[0]).unwrap().holds.is_unbounded(&args)
        };
        for (bounded, unbounded) in [
            ("LPOP k 1000", "LPOP k 1001"),
            ("LREM k -5 element", "LREM k 0 element"),
            ("LMPOP 1 k LEFT", "LMPOP 1 count LEFT COUNT 9999"),
            ("BZMPOP 0 1 k MIN COUNT 9", "BZMPOP 0 1 k MIN COUNT 9999"),
            ("XREADGROUP GROUP g c COUNT 9 STREAMS k >", "XREADGROUP GROUP g count STREAMS k >"),
            ("XTRIM k MAXLEN 0", "XTRIM k MAXLEN 0 DELREF"),
            ("XGROUP DESTROY k g", "XGROUP DELCONSUMER k g c"),
            ("SET k get EX 5", "SET k value GET"),
            ("INCR k", "GETDEL k"),
        ] {
            assert!(!is_unbounded(bounded) && is_unbounded(unbounded), "{bounded}, {unbounded}");
        }
    }
}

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
    /// Like `Values` if the function returns true for the arguments, and otherwise like `Arguments`.
    ValuesIf(fn(&[&[u8]]) -> bool),
    /// The old string, if there is a GET option.
    StringWithGet,
    /// A tombstone for each element of a range, unless the engine can copy the rest instead.
    Range,
    /// Whatever the script's commands hold.
    Script,
    /// Its arguments, and a few stored elements or pages for each of them.
    Arguments,
}

impl Holds {
    /// The argument after the key is the number of elements to remove.
    pub(super) const COUNTED: Self = Self::ValuesIf(|args| args.get(2).is_some_and(|count| is_many(count)));
    /// Like `COUNTED`, but a negative number counts from the tail.
    pub(super) const COUNTED_FROM_AN_END: Self =
        Self::ValuesIf(|args| is_many(args[2].strip_prefix(b"-").unwrap_or(args[2])));
    /// One element or a few, unless a COUNT option asks for more.
    pub(super) const COUNT_OPTION: Self = Self::ValuesIf(|args| counts(args).any(is_many));
    /// All elements, unless a COUNT option limits them.
    pub(super) const ALL_OR_COUNT: Self =
        Self::ValuesIf(|args| counts(args).all(|count| parse_i64(count).is_none()) || counts(args).any(is_many));
    /// A stream's entries are deleted in the background, unless the trim must look at the consumer groups for each.
    pub(super) const STREAM_TRIM: Self = Self::ValuesIf(|args| {
        let has = |word| has_option(args, word);
        (has("MAXLEN") || has("MINID")) && (has("DELREF") || has("ACKED")) && (!has("~") || has("LIMIT"))
    });
    /// XGROUP DELCONSUMER removes all pending entries of a consumer.
    pub(super) const CONSUMER: Self = Self::ValuesIf(|args| args[1].eq_ignore_ascii_case(b"DELCONSUMER"));

    /// Returns whether a request, whose arity is valid, may hold an unbounded part of a value.
    pub(crate) fn is_unbounded(self, args: &[&[u8]]) -> bool {
        match self {
            Self::Values | Self::Range | Self::Script => true,
            Self::ValuesIf(holds_values) => holds_values(args),
            Self::StringWithGet => has_option(&args[1..], "GET"),
            Self::Arguments => false,
        }
    }
}

fn has_option(args: &[&[u8]], word: &str) -> bool {
    args.iter().skip(2).any(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
}

/// Returns the argument after each `COUNT`. A key or a consumer can have that name too.
fn counts<'a>(args: &[&'a [u8]]) -> impl Iterator<Item = &'a [u8]> {
    args.windows(2).skip(2).filter(|pair| pair[0].eq_ignore_ascii_case(b"COUNT")).map(|pair| pair[1])
}

/// A count that is not positive can mean no limit.
fn is_many(count: &[u8]) -> bool {
    parse_i64(count).is_some_and(|count| count <= 0 || count.unsigned_abs() > FEW_ELEMENTS_MAX)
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

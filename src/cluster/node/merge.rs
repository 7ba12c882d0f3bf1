//! Merges the replies of several shards into one.

use smallvec::SmallVec;

use crate::command::{Combine, KeyRangeOptions};
use crate::resp::error_kind::{ErrorKind, IN_PART, OUTCOME_UNKNOWN};
use crate::resp::{Protocol, Reply, ReplyReader};

/// How to merge replies. If any part is an error, so is the result; for writes, see [`error_of_write`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Merge {
    /// Every part is `+OK`.
    Ok,
    Sum,
    /// Each part has the values of some keys. They are put in the order of the request's keys.
    Values,
    Concatenated,
    /// Merges sorted arrays of keys into one sorted array (KEYRANGE).
    Range {
        /// The most keys in the result.
        limit: usize,
        reverse: bool,
        with_values: bool,
    },
}

impl Merge {
    pub(crate) fn of(combine: Combine, args: &[&[u8]]) -> Self {
        match combine {
            Combine::Ok => Self::Ok,
            Combine::Sum => Self::Sum,
            Combine::Values => Self::Values,
            Combine::Concatenated => Self::Concatenated,
            Combine::Ordered => Self::range(args),
        }
    }

    /// Returns the merge for a KEYRANGE request. The shards validate its options.
    pub(crate) fn range(args: &[&[u8]]) -> Self {
        let KeyRangeOptions { limit, reverse, with_values } = KeyRangeOptions::parse(args).unwrap_or_default();
        Self::Range { limit, reverse, with_values }
    }
}

/// A number that identifies a shard within the request, and that shard's reply.
pub(crate) type Part<'a> = (u16, &'a [u8]);

/// Appends the merged reply, and returns whether it is an error. `routes` maps each key to its part.
pub(crate) fn merge(how: Merge, routes: &[u16], parts: &[Part<'_>], protocol: Protocol, out: &mut Vec<u8>) -> bool {
    let mut reply = Reply::new(out, protocol);
    let mut errors = parts.iter().filter_map(|(_, reply)| ReplyReader::new(reply).error());
    if let Some(error) = errors.next() {
        let is_whole = errors.count() + 1 == parts.len();
        let error = String::from_utf8_lossy(error);
        reply.error(if is_whole { &error } else { cause(&error) });
        return true;
    }
    match how {
        Merge::Ok => reply.ok(),
        Merge::Sum => reply.integer(parts.iter().map(|(_, part)| ReplyReader::new(part).integer()).sum()),
        Merge::Values => {
            let mut parts: SmallVec<[(u16, ReplyReader<'_>); 8]> =
                parts.iter().map(|&(shard, part)| (shard, elements(part))).collect();
            reply.array(routes.len());
            for route in routes {
                let part = parts.iter_mut().find(|(shard, _)| shard == route).expect("every key is in a part");
                reply.raw(part.1.raw());
            }
        }
        Merge::Concatenated => {
            reply.array(parts.iter().map(|(_, part)| ReplyReader::new(part).array()).sum());
            for (_, part) in parts {
                reply.raw(elements(part).rest());
            }
        }
        Merge::Range { limit, reverse, with_values } => {
            // In RESP3, each key and its value form a nested array.
            let nested = with_values && protocol == Protocol::Resp3;
            let mut keys: Vec<(&[u8], &[u8])> = Vec::new();
            for (_, part) in parts {
                let mut reader = elements(part);
                while !reader.rest().is_empty() {
                    let start = reader.rest();
                    if nested {
                        reader.array();
                    }
                    let key = reader.bulk();
                    if with_values {
                        reader.raw();
                    }
                    keys.push((key, &start[..start.len() - reader.rest().len()]));
                }
            }
            keys.sort_unstable_by_key(|&(key, _)| key);
            if reverse {
                keys.reverse();
            }
            keys.truncate(limit);
            reply.array(if with_values && !nested { keys.len() * 2 } else { keys.len() });
            keys.iter().for_each(|(_, element)| reply.raw(element));
        }
    }
    false
}

/// Returns the error for a split write if any part failed. Other parts may have been executed, so one part's error
/// cannot be passed on if it says whether the command was executed.
pub(crate) fn error_of_write(parts: &[Part<'_>]) -> Option<String> {
    let errors = || parts.iter().filter_map(|(_, reply)| ReplyReader::new(reply).error()).map(String::from_utf8_lossy);
    let first = errors().next()?;
    let find = |is_wanted: fn(ErrorKind) -> bool| errors().find(|error| is_wanted(ErrorKind::of(error)));
    if let Some(unknown) = find(|kind| matches!(kind, ErrorKind::OutcomeUnknown | ErrorKind::InterruptedByDisk)) {
        let cause = cause(&unknown);
        let cause = cause.trim_start_matches(OUTCOME_UNKNOWN).trim_start_matches(": ");
        return Some(format!("{OUTCOME_UNKNOWN}: some shards may have executed the command, others not: {cause}"));
    }
    // A rerouted part may itself have been split.
    if let Some(in_part) = find(|kind| kind == ErrorKind::ExecutedInPart) {
        return Some(in_part.trim_end().to_owned());
    }
    let Some(refused) = find(|kind| kind != ErrorKind::ReplyTooLong) else {
        // Every shard executed the command, but some replies were too long.
        return Some(first.trim_end().to_owned());
    };
    if errors().filter(|error| ErrorKind::of(error) != ErrorKind::ReplyTooLong).count() == parts.len() {
        return Some(refused.trim_end().to_owned());
    }
    Some(format!("{IN_PART}: some shards have executed the command, others have not: {}", cause(&refused)))
}

/// Returns an error's code and cause, without the text after `;`, which describes the outcome of only one part.
fn cause(error: &str) -> &str {
    error.split(';').next().unwrap_or_default()
}

fn elements(array: &[u8]) -> ReplyReader<'_> {
    let mut reader = ReplyReader::new(array);
    reader.array();
    reader
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::node::errors;
    use crate::shard::DISK_FULL;

    fn merged(how: Merge, routes: &[u16], parts: &[&str], protocol: Protocol) -> String {
        let parts: Vec<Part<'_>> = (0..).zip(parts.iter().map(|part| part.as_bytes())).collect();
        let mut out = Vec::new();
        merge(how, routes, &parts, protocol, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn an_error_is_the_whole_reply() {
        for how in [Merge::Ok, Merge::Sum, Merge::Values, Merge::Concatenated] {
            assert_eq!(merged(how, &[0, 1], &["+OK\r\n", "-ERR no\r\n"], Protocol::Resp2), "-ERR no\r\n");
        }
    }

    #[test]
    fn the_error_of_a_divided_write_is_true_of_the_whole() {
        let of = |parts: &[&str]| {
            let parts: Vec<Part<'_>> = (0..).zip(parts.iter().map(|part| part.as_bytes())).collect();
            error_of_write(&parts)
        };
        let error = |text: &str| format!("-{text}\r\n");
        let (down, full, unknown) = (error(errors::NO_LEADER), error(DISK_FULL), error(errors::UNKNOWN));
        assert_eq!(of(&["+OK\r\n", ":1\r\n"]), None);
        assert_eq!(of(&[&down, &full]).as_deref(), Some(errors::NO_LEADER), "nothing was executed");
        let in_part = of(&["+OK\r\n", &down]).unwrap();
        assert_eq!(of(&[&full, &error(&in_part)]), Some(in_part), "a part of a part was executed");
        for executed in [errors::REPLY_TOO_LONG, errors::REPLIES_OVER_LIMIT] {
            let cut = error(executed);
            assert_eq!(of(&[":1\r\n", &cut]).as_deref(), Some(executed), "both have executed it");
            assert_eq!(of(&[&cut, &cut]).as_deref(), Some(executed));
            for parts in [[&down, &cut], [&cut, &down]] {
                let text = of(&[parts[0], parts[1]]).unwrap();
                assert!(text.starts_with("ERR executed in part: "), "{text}");
                assert!(text.ends_with("others have not: CLUSTERDOWN The shard has no leader now"), "{text}");
            }
        }
        for refused in [&down, &full, &error(errors::TOO_LARGE)] {
            for parts in [["+OK\r\n", refused], [refused, ":1\r\n"]] {
                let text = of(&parts).unwrap();
                assert!(text.starts_with("ERR executed in part: ") && !text.contains("not executed"), "{text}");
            }
            for parts in
                [[refused.as_str(), &unknown], [&unknown, refused], [&unknown, "+OK\r\n"], [&unknown, &unknown]]
            {
                let text = of(&parts).unwrap();
                assert!(text.starts_with("ERR outcome unknown: ") && !text.contains("not executed"), "{text}");
                assert!(text.ends_with("the connection to the shard's leader was lost"), "{text}");
            }
        }
    }

    #[test]
    fn sums_and_concatenations() {
        assert_eq!(merged(Merge::Sum, &[], &[":3\r\n", ":0\r\n", ":4\r\n"], Protocol::Resp2), ":7\r\n");
        let parts = ["*1\r\n$1\r\na\r\n", "*0\r\n", "*2\r\n$1\r\nb\r\n$0\r\n\r\n"];
        assert_eq!(merged(Merge::Concatenated, &[], &parts, Protocol::Resp2), "*3\r\n$1\r\na\r\n$1\r\nb\r\n$0\r\n\r\n");
    }

    #[test]
    fn values_come_in_the_order_of_the_keys() {
        let parts = ["*2\r\n$2\r\n\r\n\r\n$-1\r\n", "*1\r\n$1\r\nx\r\n"];
        assert_eq!(
            merged(Merge::Values, &[0, 1, 0], &parts, Protocol::Resp2),
            "*3\r\n$2\r\n\r\n\r\n$1\r\nx\r\n$-1\r\n"
        );
        let parts = ["*1\r\n_\r\n", "*1\r\n$1\r\nx\r\n"];
        assert_eq!(merged(Merge::Values, &[1, 0], &parts, Protocol::Resp3), "*2\r\n$1\r\nx\r\n_\r\n");
    }

    #[test]
    fn ranges_are_put_in_order_and_cut() {
        let range = |limit, reverse, with_values| Merge::Range { limit, reverse, with_values };
        let parts = ["*2\r\n$1\r\na\r\n$2\r\nab\r\n", "*2\r\n$2\r\na\0\r\n$1\r\nb\r\n"];
        assert_eq!(
            merged(range(3, false, false), &[], &parts, Protocol::Resp2),
            "*3\r\n$1\r\na\r\n$2\r\na\0\r\n$2\r\nab\r\n"
        );
        let parts = ["*2\r\n$2\r\nab\r\n$1\r\na\r\n", "*1\r\n$1\r\nb\r\n"];
        assert_eq!(merged(range(2, true, false), &[], &parts, Protocol::Resp2), "*2\r\n$1\r\nb\r\n$2\r\nab\r\n");
        let parts = ["*2\r\n$1\r\nb\r\n*2\r\n$1\r\nf\r\n$1\r\nv\r\n", "*2\r\n$1\r\na\r\n$1\r\nx\r\n"];
        assert_eq!(
            merged(range(usize::MAX, false, true), &[], &parts, Protocol::Resp2),
            "*4\r\n$1\r\na\r\n$1\r\nx\r\n$1\r\nb\r\n*2\r\n$1\r\nf\r\n$1\r\nv\r\n"
        );
        let parts = ["*1\r\n*2\r\n$1\r\nb\r\n%1\r\n$1\r\nf\r\n$1\r\nv\r\n", "*1\r\n*2\r\n$1\r\na\r\n$1\r\nx\r\n"];
        assert_eq!(
            merged(range(1, true, true), &[], &parts, Protocol::Resp3),
            "*1\r\n*2\r\n$1\r\nb\r\n%1\r\n$1\r\nf\r\n$1\r\nv\r\n"
        );
    }

    #[test]
    fn options_of_a_range() {
        let args: Vec<&[u8]> = "KEYRANGE - + LIMIT 100 limit 7 Rev".split(' ').map(str::as_bytes).collect();
        assert_eq!(Merge::range(&args), Merge::Range { limit: 7, reverse: true, with_values: false });
    }
}

//! Replies: where they end, what they are, and when two are as good as equal.

use std::fmt;

/// How two replies to a command are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum How {
    /// Byte by byte.
    Exact,
    /// The elements of the array in any order.
    Sorted,
    /// Pairs of elements in any order.
    Pairs,
    /// A cursor, and elements in any order.
    Scan,
    /// A cursor, and pairs of elements in any order.
    ScanPairs,
    /// Integers, also in an array, that the servers' clocks may move a little.
    Near,
    /// A description of a stream, whose times and idle times the clocks may move.
    Timed,
    /// The same for Valkey: ours may have more fields, and a group's progress is estimated as in Redis.
    Wider,
    /// Anything but an error.
    Any,
    /// Only the kind of reply and the number of its elements.
    Shape,
    /// Byte by byte, but only for servers whose encodings are Redis's. `TYPE` is asked before, and `known.txt` sees it in
    /// parentheses behind the command, with the key's mark.
    Encoding,
    /// As `geo.rs` says.
    Geo,
    /// Byte by byte, but Valkey writes coordinates with other digits.
    Points,
}

/// How far apart integers that depend on the clock may be: milliseconds, and so many seconds more than enough.
const NEAR: i64 = 20_000;

impl How {
    pub(crate) fn named(name: &str) -> Option<Self> {
        Some(match name {
            "exact" => Self::Exact,
            "sorted" => Self::Sorted,
            "pairs" => Self::Pairs,
            "scan" => Self::Scan,
            "scan-pairs" => Self::ScanPairs,
            "near" => Self::Near,
            "timed" => Self::Timed,
            "wider" => Self::Wider,
            "points" => Self::Points,
            "any" => Self::Any,
            "shape" => Self::Shape,
            "encoding" => Self::Encoding,
            "geo" => Self::Geo,
            _ => return None,
        })
    }

    /// Whether two replies, which differ as bytes, are as good as equal.
    pub(crate) fn agree(self, one: &[u8], other: &[u8]) -> bool {
        let (one, other) = (Value::read(one), Value::read(other));
        match (self, &one, &other) {
            (Self::Near, Value::Array(a), Value::Array(b)) => {
                a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_near(a, b))
            }
            (Self::Near, ..) => is_near(&one, &other),
            (Self::Timed | Self::Wider, ..) => describe_alike(&one, &other, self == Self::Wider),
            (Self::Any, ..) => !one.is_error() && !other.is_error(),
            (Self::Shape, Value::Array(a), Value::Array(b)) => a.len() == b.len(),
            (Self::Shape, ..) => std::mem::discriminant(&one) == std::mem::discriminant(&other) && !one.is_error(),
            (Self::Sorted, ..) => one.sorted(1) == other.sorted(1),
            (Self::Pairs, ..) => one.sorted(2) == other.sorted(2),
            (Self::Scan, ..) => one.second_sorted(1) == other.second_sorted(1),
            (Self::ScanPairs, ..) => one.second_sorted(2) == other.second_sorted(2),
            _ => false,
        }
    }
}

fn is_near(one: &Value, other: &Value) -> bool {
    match (one, other) {
        (Value::Integer(a @ 0..), Value::Integer(b @ 0..)) => a.abs_diff(*b) < NEAR.unsigned_abs(),
        _ => one == other,
    }
}

/// Whether two descriptions of a stream differ only in their times, and with `is_wider` in fields that only ours has.
fn describe_alike(theirs: &Value, ours: &Value, is_wider: bool) -> bool {
    const TIMES: [&[u8]; 4] = [b"idle", b"inactive", b"seen-time", b"active-time"];
    let (Value::Array(theirs), Value::Array(ours)) = (theirs, ours) else { return theirs == ours };
    let first = theirs.first().and_then(Value::bytes).unwrap_or_default();
    let ours: Vec<&Value> = match first {
        b"length" | b"name" if is_wider => ours.chunks(2).filter(|pair| theirs.contains(&pair[0])).flatten().collect(),
        _ => ours.iter().collect(),
    };
    // A pending entry begins with its id, and ends with a time and the number of its deliveries.
    let is_time = |at: usize| {
        (first.contains(&b'-') && at + 2 == theirs.len())
            || (at > 0 && theirs[at - 1].bytes().is_some_and(|name| TIMES.contains(&name)))
    };
    let is_estimate =
        |at: usize| is_wider && at > 0 && matches!(theirs[at - 1].bytes(), Some(b"lag" | b"entries-read"));
    // Redis sometimes keeps a node that trims have emptied.
    let is_layout = |at: usize| at > 0 && theirs[at - 1].bytes().is_some_and(|name| name.starts_with(b"radix-tree-"));
    let is_alike = |(at, (a, b))| {
        is_estimate(at) || is_layout(at) || (is_time(at) && is_near(a, b)) || describe_alike(a, b, is_wider)
    };
    theirs.len() == ours.len() && theirs.iter().zip(ours).enumerate().all(is_alike)
}

/// A reply. The types of RESP3 are read as those that RESP2 has in their place.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Value {
    Simple(Vec<u8>),
    Error(Vec<u8>),
    Integer(i64),
    Bulk(Vec<u8>),
    Null,
    NullArray,
    Array(Vec<Value>),
}

impl Value {
    pub(crate) fn read(mut bytes: &[u8]) -> Self {
        Self::take(&mut bytes)
    }

    fn take(bytes: &mut &[u8]) -> Self {
        let line_end = bytes.windows(2).position(|pair| pair == b"\r\n").expect("the reply is complete");
        let line = bytes[1..line_end].to_vec();
        let kind = bytes[0];
        *bytes = &bytes[line_end + 2..];
        let number = || std::str::from_utf8(&line).ok().and_then(|text| text.parse::<i64>().ok());
        match kind {
            b'+' => Self::Simple(line),
            b'-' => Self::Error(line),
            b':' => Self::Integer(number().expect("an integer")),
            b',' => Self::Bulk(line),
            b'_' => Self::Null,
            b'%' => Self::Array((0..2 * number().expect("a length")).map(|_| Self::take(bytes)).collect()),
            b'$' | b'=' => match usize::try_from(number().expect("a length")) {
                Ok(len) => {
                    let value = bytes[..len].to_vec();
                    *bytes = &bytes[len + 2..];
                    Self::Bulk(value)
                }
                Err(_) => Self::Null,
            },
            b'*' | b'~' => match usize::try_from(number().expect("a length")) {
                Ok(len) => Self::Array((0..len).map(|_| Self::take(bytes)).collect()),
                Err(_) => Self::NullArray,
            },
            _ => panic!("no reply begins with {kind}"),
        }
    }

    pub(crate) fn is_error(&self) -> bool {
        matches!(self, Self::Error(_))
    }

    pub(crate) fn bytes(&self) -> Option<&[u8]> {
        match self {
            Self::Bulk(bytes) => Some(bytes),
            _ => None,
        }
    }

    /// The elements of an array; nothing else has any.
    pub(crate) fn elements(&self) -> &[Self] {
        if let Self::Array(elements) = self { elements } else { &[] }
    }

    /// The array with its elements, or groups of so many, in order.
    pub(crate) fn sorted(&self, width: usize) -> Self {
        let Self::Array(elements) = self else { return self.clone() };
        let mut groups: Vec<&[Self]> = elements.chunks(width).collect();
        groups.sort();
        Self::Array(groups.concat())
    }

    fn second_sorted(&self, width: usize) -> Self {
        match self {
            Self::Array(parts) if parts.len() == 2 => Self::Array(vec![parts[0].clone(), parts[1].sorted(width)]),
            other => other.clone(),
        }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Simple(text) => write!(f, "+{}", text.escape_ascii()),
            Self::Error(text) => write!(f, "-{}", text.escape_ascii()),
            Self::Integer(number) => write!(f, "{number}"),
            Self::Bulk(bytes) => write!(f, "\"{}\"", bytes.escape_ascii()),
            Self::Null => write!(f, "nil"),
            Self::NullArray => write!(f, "nil array"),
            Self::Array(elements) => {
                write!(f, "[")?;
                for (index, element) in elements.iter().enumerate() {
                    write!(f, "{}{element}", if index > 0 { ", " } else { "" })?;
                }
                write!(f, "]")
            }
        }
    }
}

/// The elements of a complete reply that is an array; nothing else has any.
pub(crate) fn elements_of(reply: &[u8]) -> Vec<&[u8]> {
    let header = reply.iter().position(|&byte| byte == b'\n').filter(|_| reply[0] == b'*');
    let mut rest = header.map_or(&[][..], |end| &reply[end + 1..]);
    std::iter::from_fn(|| {
        let end = end_of(rest, 0)?;
        rest.split_off(..end)
    })
    .collect()
}

/// Where the reply that begins at `at` ends, if it is complete.
pub(crate) fn end_of(bytes: &[u8], mut at: usize) -> Option<usize> {
    let mut left = 1u64;
    while left > 0 {
        let line_end = at + bytes.get(at..)?.windows(2).position(|pair| pair == b"\r\n")?;
        let number = || {
            let text = std::str::from_utf8(&bytes[at + 1..line_end]).ok()?;
            text.parse::<i64>().ok().map(|number| u64::try_from(number).unwrap_or(0))
        };
        left -= 1;
        match bytes[at] {
            b'$' | b'=' if bytes[at + 1] != b'-' => {
                let end = line_end + 2 + usize::try_from(number()?).ok()? + 2;
                if end > bytes.len() {
                    return None;
                }
                at = end;
            }
            kind @ (b'*' | b'~' | b'%') => {
                left += number()? * if kind == b'%' { 2 } else { 1 };
                at = line_end + 2;
            }
            _ => at = line_end + 2,
        }
    }
    Some(at)
}

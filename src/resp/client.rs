//! The client side of RESP2, for the CLI, MIGRATE and live import: encodes requests and decodes replies.
//!
//! The `redis-protocol` crate does the encoding and decoding. Its decoder recurses without a limit, and restarts
//! whenever its input is incomplete. So [`ReplyDecoder`] first finds the end of a reply and enforces the
//! [`ReplyLimits`]; the crate then sees the reply once. Nothing after a reply is read, because an RDB file or a
//! replication stream may follow.

use std::io::{self, BufRead, Read};

use redis_protocol::resp2::decode::decode_range;
use redis_protocol::resp2::encode::encode_borrowed;
use redis_protocol::resp2::types::{BorrowedFrame, RangeFrame};

const LINE_END: &[u8] = b"\r\n";

pub(crate) fn push_request(out: &mut Vec<u8>, args: &[impl AsRef<[u8]>]) {
    let args: Vec<_> = args.iter().map(|arg| BorrowedFrame::BulkString(arg.as_ref())).collect();
    let (request, start) = (BorrowedFrame::Array(&args), out.len());
    out.resize(start + request.encode_len(false), 0);
    encode_borrowed(&mut out[start..], &request, false).expect("the buffer has the length of the request");
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A simple string, a bulk string, or an integer in decimal.
    Bytes(Vec<u8>),
    /// A nil string or array.
    Nil,
    /// An error, with its code. Invalid UTF-8 is replaced.
    Error(String),
    Array(Vec<Value>),
}

impl Value {
    /// Returns the reply as text, with invalid UTF-8 replaced and array elements separated by spaces.
    pub fn text(&self) -> String {
        match self {
            Self::Bytes(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            Self::Nil => String::new(),
            Self::Error(message) => message.clone(),
            Self::Array(values) => values.iter().map(Self::text).collect::<Vec<_>>().join(" "),
        }
    }

    /// Used instead of the conversion in `redis-protocol`, which would reject an error reply that is not UTF-8.
    fn from_frame(frame: RangeFrame, input: &[u8]) -> Self {
        let bytes = |(start, end): (usize, usize)| &input[start..end];
        match frame {
            RangeFrame::SimpleString(range) | RangeFrame::BulkString(range) => Self::Bytes(bytes(range).to_vec()),
            RangeFrame::Integer(number) => Self::Bytes(number.to_string().into_bytes()),
            RangeFrame::Null => Self::Nil,
            RangeFrame::Error(range) => Self::Error(String::from_utf8_lossy(bytes(range)).into_owned()),
            RangeFrame::Array(frames) => {
                Self::Array(frames.into_iter().map(|frame| Self::from_frame(frame, input)).collect())
            }
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplyLimits {
    /// Maximum length of a line, including its line ending.
    pub(crate) line_max_bytes: u64,
    pub(crate) bulk_max_bytes: u64,
    /// Maximum levels of nested arrays; 0 allows no array.
    pub(crate) depth_max: usize,
}

/// Why a reply cannot be decoded. The connection is unusable afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ReplyError {
    #[error("the server closed the connection")]
    Closed,
    #[error("the reply is not valid RESP")]
    Invalid,
    /// A line or a bulk string exceeds its limit.
    #[error("the reply is too long")]
    TooLong,
    #[error("the reply contains an unexpected or too deeply nested array")]
    TooDeep,
}

/// What the caller must append to [`ReplyDecoder::input`] next. Appending less means that the stream has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Needed {
    /// A line with its `\n`, but at most this many bytes.
    Line(u64),
    /// This many bytes. The number comes from the peer, so do not allocate it in advance.
    Bytes(u64),
}

/// Decodes one reply. The caller does the I/O, blocking or not: it reads what is [`needed`](Self::needed) and calls
/// [`advance`](Self::advance) until that returns the reply.
pub(crate) struct ReplyDecoder {
    limits: ReplyLimits,
    input: Vec<u8>,
    /// The bytes of `input` that have been checked.
    checked_bytes: usize,
    needed: Needed,
    /// The number of missing elements of each open array, outermost first.
    open_arrays: Vec<u64>,
}

impl ReplyDecoder {
    pub(crate) fn new(limits: ReplyLimits) -> Self {
        let needed = Needed::Line(limits.line_max_bytes);
        Self { limits, input: Vec::new(), checked_bytes: 0, needed, open_arrays: Vec::new() }
    }

    pub(crate) fn needed(&self) -> Needed {
        self.needed
    }

    /// Returns the buffer to which the caller appends what it reads.
    pub(crate) fn input(&mut self) -> &mut Vec<u8> {
        &mut self.input
    }

    /// Checks the appended bytes, and returns the reply if it is complete.
    pub(crate) fn advance(&mut self) -> Result<Option<Value>, ReplyError> {
        let new_bytes = (self.input.len() - self.checked_bytes) as u64;
        let ends_element = match std::mem::replace(&mut self.needed, Needed::Line(self.limits.line_max_bytes)) {
            Needed::Bytes(count) if new_bytes == count => true,
            Needed::Line(_) if new_bytes > 0 && self.input.ends_with(b"\n") => self.check_line()?,
            Needed::Line(max) if new_bytes >= max => return Err(ReplyError::TooLong),
            _ => return Err(ReplyError::Closed),
        };
        self.checked_bytes = self.input.len();
        if !ends_element {
            return Ok(None);
        }
        while let Some(missing) = self.open_arrays.pop() {
            if missing > 1 {
                self.open_arrays.push(missing - 1);
                return Ok(None);
            }
        }
        self.decode().map(Some)
    }

    /// Checks the last line. Returns false if it is a header whose contents follow.
    fn check_line(&mut self) -> Result<bool, ReplyError> {
        // Normalize the line end to CRLF. `redis-protocol` would read past a bare LF, and disagree with this check.
        let end = self.checked_bytes + self.input[self.checked_bytes..].trim_ascii_end().len();
        self.input.truncate(end);
        self.input.extend_from_slice(LINE_END);
        let length = |digits: &[u8]| -> Result<u64, ReplyError> {
            str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok()).ok_or(ReplyError::Invalid)
        };
        match &self.input[self.checked_bytes..end] {
            [b'+' | b'-' | b':', ..] | b"$-1" | b"*-1" => Ok(true),
            [b'$', digits @ ..] => match length(digits)? {
                bytes if bytes > self.limits.bulk_max_bytes => Err(ReplyError::TooLong),
                bytes => {
                    self.needed = Needed::Bytes(bytes + LINE_END.len() as u64);
                    Ok(false)
                }
            },
            [b'*', ..] if self.open_arrays.len() >= self.limits.depth_max => Err(ReplyError::TooDeep),
            [b'*', digits @ ..] => match length(digits)? {
                0 => Ok(true),
                elements => {
                    self.open_arrays.push(elements);
                    Ok(false)
                }
            },
            _ => Err(ReplyError::Invalid),
        }
    }

    fn decode(&mut self) -> Result<Value, ReplyError> {
        match decode_range(&self.input) {
            // The reply to DUMP can be gigabytes, so reuse the buffer instead of copying.
            Ok(Some((RangeFrame::BulkString((start, end)), _))) => {
                let mut bytes = std::mem::take(&mut self.input);
                bytes.truncate(end);
                bytes.drain(..start);
                Ok(Value::Bytes(bytes))
            }
            Ok(Some((frame, _))) => Ok(Value::from_frame(frame, &self.input)),
            Ok(None) | Err(_) => Err(ReplyError::Invalid),
        }
    }

    /// Reads one reply from a blocking stream. The outer error is the stream's, the inner one the reply's.
    pub(crate) fn read_from(&mut self, stream: &mut impl BufRead) -> io::Result<Result<Value, ReplyError>> {
        loop {
            match self.needed {
                Needed::Line(max) => stream.by_ref().take(max).read_until(b'\n', &mut self.input)?,
                Needed::Bytes(count) => stream.by_ref().take(count).read_to_end(&mut self.input)?,
            };
            if let Some(reply) = self.advance().transpose() {
                return Ok(reply);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::BufReader;

    use super::*;

    const LIMITS: ReplyLimits = ReplyLimits { line_max_bytes: 64, bulk_max_bytes: 1 << 40, depth_max: 3 };
    const SAMPLE: &[u8] = b"*6\r\n$4\r\n\xff\r\n\0\r\n*2\r\n:-7\r\n*1\r\n$0\r\n\r\n$-1\r\n*0\r\n-ERR \xff\r\n+\xfe\r\n";

    fn read(mut stream: impl BufRead) -> Result<Value, ReplyError> {
        ReplyDecoder::new(LIMITS).read_from(&mut stream).unwrap()
    }

    fn bytes(bytes: &[u8]) -> Value {
        Value::Bytes(bytes.to_vec())
    }

    #[test]
    fn requests_are_binary_safe_and_appended() {
        let mut out = b"x".to_vec();
        push_request(&mut out, &[&b"\xff\r\n"[..], b"", b"0123456789"]);
        assert_eq!(out, b"x*3\r\n$3\r\n\xff\r\n\r\n$0\r\n\r\n$10\r\n0123456789\r\n");
    }

    #[test]
    fn a_reply_may_be_split_anywhere_and_nothing_behind_it_is_read() {
        let nested = Value::Array(vec![bytes(b"-7"), Value::Array(vec![bytes(b"")])]);
        let error = Value::Error("ERR \u{fffd}".to_owned());
        let array = vec![bytes(b"\xff\r\n\0"), nested, Value::Nil, Value::Array(Vec::new()), error, bytes(b"\xfe")];
        let cases: [(&[u8], Value); 4] = [
            (SAMPLE, Value::Array(array)),
            (b"$2\r\n\n\xff\r\n", bytes(b"\n\xff")),
            (b"+FULLRESYNC a 0\r\n", bytes(b"FULLRESYNC a 0")),
            (b"*-1\r\n", Value::Nil),
        ];
        for (reply, expected) in cases {
            let input = [reply, b"\n$5\r\nREDIS"].concat();
            for cut in 0..input.len() {
                let (mut stream, mut rest) = (Read::chain(&input[..cut], &input[cut..]), Vec::new());
                assert_eq!(read(&mut stream).as_ref(), Ok(&expected), "split at {cut}");
                stream.read_to_end(&mut rest).unwrap();
                assert_eq!(rest, b"\n$5\r\nREDIS");
            }
        }
    }

    #[test]
    fn a_truncated_reply_is_an_error() {
        for cut in 0..SAMPLE.len() {
            assert_eq!(read(&SAMPLE[..cut]), Err(ReplyError::Closed), "cut at {cut}");
        }
    }

    #[test]
    fn nesting_is_bounded() {
        let nested = |depth: usize| read(("*1\r\n".repeat(depth) + ":1\r\n").as_bytes());
        assert_eq!(nested(3).unwrap().text(), "1");
        assert_eq!(nested(4), Err(ReplyError::TooDeep));
        assert_eq!(nested(1_000_000), Err(ReplyError::TooDeep));
    }

    #[test]
    fn a_bare_line_feed_ends_a_line() {
        let expected = Value::Array(vec![bytes(b"a"), bytes(b"*1\r\n")]);
        assert_eq!(read(&b"*2\n+a\n$4\n*1\r\n\r\n"[..]), Ok(expected));
    }

    #[test]
    fn declared_lengths_allocate_nothing() {
        for (input, error) in [
            ("$1099511627776\r\nabc", ReplyError::Closed),
            ("$1099511627777\r\nabc", ReplyError::TooLong),
            ("$18446744073709551615\r\n", ReplyError::TooLong),
            ("*18446744073709551615\r\n:1\r\n", ReplyError::Closed),
            ("*18446744073709551616\r\n", ReplyError::Invalid),
            ("+".repeat(100_000).as_str(), ReplyError::TooLong),
        ] {
            let mut decoder = ReplyDecoder::new(LIMITS);
            assert_eq!(decoder.read_from(&mut input.as_bytes()).unwrap(), Err(error), "{input:.30}");
            assert!(decoder.input.capacity() < 1 << 16);
        }
    }

    #[test]
    fn garbage_is_rejected() {
        for line in ["", "HTTP/1.1 400", "$", "$x", "$-2", "*-2", "*1x", ":", ":1.5", "%1", "_", "*1\r\n?", "\0"] {
            assert_eq!(read(format!("{line}\r\n").as_bytes()), Err(ReplyError::Invalid), "{line:?}");
        }
    }

    /// A decoder that restarted after each piece would decode about 10^11 elements.
    #[test]
    fn a_large_reply_in_small_pieces_takes_linear_time() {
        let input = "*500000\r\n".to_owned() + &"$1\r\na\r\n".repeat(500_000);
        let started = std::time::Instant::now();
        let reply = read(BufReader::with_capacity(7, input.as_bytes()));
        assert!(reply == Ok(Value::Array(vec![bytes(b"a"); 500_000])));
        assert!(started.elapsed().as_secs() < 30);
    }
}

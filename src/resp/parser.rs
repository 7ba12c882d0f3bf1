//! The request parser.
//!
//! A client sends either an array of bulk strings ("multibulk") or a line of words ("inline"):
//!
//! ```text
//! *2\r\n$3\r\nGET\r\n$3\r\nfoo\r\n          SET greeting "hello\tworld"\r\n
//! ```
//!
//! The parser matches Redis 7.0, including its error texts and quirks: the byte after a header's `\r` and the two bytes
//! after a bulk are skipped unchecked; a NUL hides the end of its line; empty lines and empty arrays are ignored.
//! Redis, however, lets an inline request exceed its limit if the line's end arrives together with the excess, while
//! here the result never depends on how the bytes were split.
//!
//! Arguments are not copied. They are ranges of the caller's buffer, relative to the request's first byte, so they stay
//! valid when the caller discards earlier input. Only inline arguments, which unquoting may change, are copied into the
//! parser.
//!
//! A request that arrives in pieces is resumed where it stopped, even within a line, and bulks are not scanned. So
//! parsing takes linear time. Memory grows with the bytes received, never with announced lengths. Nothing recurses.

use std::ops::Range;

use smallvec::SmallVec;

use crate::limits::{INLINE_MAX_BYTES, UNAUTHENTICATED_MAX_ARGS, UNAUTHENTICATED_MAX_BULK_BYTES};
use crate::types::number::parse_i64;

/// Capacity, in arguments and in inline bytes, that a parser retains between requests.
const RETAINED_MAX: usize = 1024;

/// Limits on a request. They may change between calls: `AUTH` lifts some for later requests that are already buffered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParseLimits {
    pub max_args: i64,
    /// `proto-max-bulk-len`
    pub max_bulk_bytes: i64,
    /// The client has authenticated, or does not need to. Otherwise tighter limits also apply.
    pub authenticated: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parsed {
    /// A complete request with at least one argument. The parser has its arguments.
    Request,
    Incomplete,
}

/// Invalid input, after which the stream cannot be parsed. Redis replies with `-ERR Protocol error: ` and this error's
/// text, and closes the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    #[error("too big inline request")]
    InlineTooBig,
    /// An unclosed quote, or text directly after a closing quote.
    #[error("unbalanced quotes in request")]
    UnbalancedQuotes,
    #[error("too big mbulk count string")]
    CountLineTooBig,
    #[error("invalid multibulk length")]
    InvalidCount,
    #[error("unauthenticated multibulk length")]
    UnauthenticatedCount,
    #[error("too big bulk count string")]
    LengthLineTooBig,
    #[error("expected '$', got '{}'", printable(*.0))]
    ExpectedBulk(u8),
    #[error("invalid bulk length")]
    InvalidLength,
    #[error("unauthenticated bulk length")]
    UnauthenticatedLength,
}

/// Maps a byte to a character that is safe in an error reply.
fn printable(byte: u8) -> char {
    match byte {
        b'\r' | b'\n' => ' ',
        0..=0x7f => char::from(byte),
        _ => char::REPLACEMENT_CHARACTER,
    }
}

/// An argument's half-open range, relative to the request's first byte, or within `unescaped` for an inline request.
#[derive(Clone, Copy, Debug)]
struct ArgRange {
    start: usize,
    end: usize,
}

/// Finds requests in a buffer that the caller appends to at the end and drains at the front.
#[derive(Debug, Default)]
pub struct RequestParser {
    /// The end of the last complete request, and thus the start of the next.
    consumed: usize,
    /// The offset that `args` is relative to: the start of the last complete request, or of the partial one.
    base: usize,
    /// The first unparsed byte of a partial multibulk. Meaningful while `args_left > 0`.
    cursor: usize,
    /// Bytes of the current line that have already been searched for its end.
    scanned: usize,
    /// Arguments of a partial multibulk that are still missing.
    args_left: usize,
    /// Length of the next argument, if its header is parsed.
    bulk_bytes: Option<usize>,
    /// Bytes of the next argument and its line end that have not arrived.
    wanted: Option<usize>,
    args: Vec<ArgRange>,
    /// Whether `args` refers to `unescaped` instead of the buffer.
    is_inline: bool,
    unescaped: Vec<u8>,
}

impl RequestParser {
    pub fn new() -> Self {
        Self::default()
    }

    /// Parses the next request. `buffer` must be that of the last call, minus discarded bytes, plus new input. Errors
    /// are sticky: the same call fails again.
    ///
    /// # Panics
    /// If the buffer is shorter than the consumed bytes.
    pub fn parse(&mut self, buffer: &[u8], limits: &ParseLimits) -> Result<Parsed, ProtocolError> {
        self.wanted = None;
        if self.args_left == 0 {
            self.forget_args();
            loop {
                match buffer.get(self.consumed) {
                    None => {
                        assert!(buffer.len() == self.consumed, "the buffer lost bytes that were not discarded");
                        return Ok(Parsed::Incomplete);
                    }
                    Some(b'*') => {
                        if !self.parse_count(buffer, limits)? {
                            return Ok(Parsed::Incomplete);
                        }
                        if self.args_left > 0 {
                            break;
                        }
                    }
                    Some(_) => {
                        if !self.parse_inline(buffer)? {
                            return Ok(Parsed::Incomplete);
                        }
                        if !self.args.is_empty() {
                            return Ok(Parsed::Request);
                        }
                    }
                }
            }
        }
        self.parse_bulks(buffer, limits)
    }

    /// The fast path for authenticated clients: parses requests for as long as they are complete, short arrays of short
    /// arguments within the limits. Appends the ranges of their arguments to `ranges`, and the end of each request in
    /// `ranges` to `ends`, until that has `most` items. Any other request is left to [`parse`](Self::parse).
    ///
    /// Not inlined, because the caller's loop leaves too few registers.
    #[inline(never)]
    pub(crate) fn parse_usual(
        &mut self,
        buffer: &[u8],
        limits: &ParseLimits,
        ranges: &mut Vec<Range<usize>>,
        ends: &mut Vec<usize>,
        most: usize,
    ) {
        if self.args_left > 0 || !limits.authenticated {
            return;
        }
        let mut cursor = self.consumed;
        while ends.len() < most {
            let Some(end) = usual_request(buffer, cursor, limits, ranges) else {
                ranges.truncate(ends.last().copied().unwrap_or(0));
                break;
            };
            ends.push(ranges.len());
            cursor = end;
        }
        if cursor > self.consumed {
            self.forget_args();
            (self.base, self.consumed, self.scanned, self.wanted) = (cursor, cursor, 0, None);
        }
    }

    /// Returns the number of arguments of the request that [`parse`](Self::parse) found, including the command's name.
    pub fn arg_count(&self) -> usize {
        if self.args_left > 0 { 0 } else { self.args.len() }
    }

    /// Returns an argument of the request that the last call of [`parse`](Self::parse) found in the same `buffer`.
    pub fn arg<'a>(&'a self, buffer: &'a [u8], index: usize) -> &'a [u8] {
        assert!(self.args_left == 0, "no request is complete");
        let ArgRange { start, end } = self.args[index];
        &self.args_source(buffer)[start..end]
    }

    /// Returns the arguments of the request that the last call of [`parse`](Self::parse) found in the same `buffer`.
    pub fn args<'a>(&'a self, buffer: &'a [u8]) -> impl ExactSizeIterator<Item = &'a [u8]> {
        let source = self.args_source(buffer);
        self.args[..self.arg_count()].iter().map(|range| &source[range.start..range.end])
    }

    pub fn args_into<'a>(&'a self, buffer: &'a [u8], out: &mut SmallVec<[&'a [u8]; 8]>) {
        out.clear();
        out.extend(self.args(buffer));
    }

    /// Appends the buffer ranges of the request's arguments. Must not be called for an inline request.
    pub(crate) fn ranges_into(&self, out: &mut Vec<Range<usize>>) {
        debug_assert!(!self.is_inline, "inline arguments are in the parser");
        let base = self.base;
        out.extend(self.args[..self.arg_count()].iter().map(|range| base + range.start..base + range.end));
    }

    /// Returns whether the request was inline. Its arguments are then stored in the parser, and are valid only until
    /// the next call of [`parse`](Self::parse).
    pub(crate) fn is_inline(&self) -> bool {
        self.is_inline
    }

    /// Returns the length of the parsed requests at the front of the buffer, which the caller may discard after use.
    pub fn consumed(&self) -> usize {
        self.consumed
    }

    /// Records that the caller has removed this many bytes from the front of the buffer.
    ///
    /// # Panics
    /// If that is more than was [`consumed`](Self::consumed).
    pub fn discard(&mut self, bytes: usize) {
        assert!(bytes <= self.consumed, "bytes were discarded that were not parsed");
        self.consumed -= bytes;
        if self.args_left > 0 {
            self.cursor -= bytes;
        }
        match self.base.checked_sub(bytes) {
            Some(base) => self.base = base,
            None => {
                // `args` began in the discarded bytes, so it belongs to a complete request that the caller has used.
                self.base = self.consumed;
                self.args.clear();
            }
        }
    }

    /// Returns the missing bytes, including the line end, if the last call of [`parse`](Self::parse) stopped inside an
    /// argument. The client has merely announced this length, so do not reserve it all in advance.
    pub fn wanted(&self) -> Option<usize> {
        self.wanted
    }

    #[cfg(test)]
    pub(crate) fn is_inside_request(&self) -> bool {
        self.args_left > 0
    }

    fn args_source<'a>(&'a self, buffer: &'a [u8]) -> &'a [u8] {
        if self.is_inline { &self.unescaped } else { buffer.get(self.base..).unwrap_or_default() }
    }

    /// Clears the arguments, and frees the memory left by an unusually large request.
    #[inline]
    pub(crate) fn forget_args(&mut self) {
        self.args.clear();
        if self.args.capacity() > RETAINED_MAX {
            self.args = Vec::new();
        }
        if self.is_inline {
            self.is_inline = false;
            self.unescaped.clear();
            if self.unescaped.capacity() > RETAINED_MAX {
                self.unescaped = Vec::new();
            }
        }
    }

    /// Parses the header of an array. Returns false if it is incomplete.
    fn parse_count(&mut self, buffer: &[u8], limits: &ParseLimits) -> Result<bool, ProtocolError> {
        let (count, after) = match short_number(buffer, self.consumed) {
            Some((count, after)) => (count as i64, after),
            None => {
                let Some(end) = self.line_end(buffer, self.consumed, b'\r', ProtocolError::CountLineTooBig)? else {
                    return Ok(false);
                };
                let count = parse_i64(&buffer[self.consumed + 1..end]).ok_or(ProtocolError::InvalidCount)?;
                (count, end + 2)
            }
        };
        if count > limits.max_args {
            return Err(ProtocolError::InvalidCount);
        }
        if count > UNAUTHENTICATED_MAX_ARGS && !limits.authenticated {
            return Err(ProtocolError::UnauthenticatedCount);
        }
        self.scanned = 0;
        self.base = self.consumed;
        match usize::try_from(count) {
            Ok(count) if count > 0 => {
                self.args_left = count;
                self.cursor = after;
            }
            _ => self.consumed = after,
        }
        Ok(true)
    }

    fn parse_bulks(&mut self, buffer: &[u8], limits: &ParseLimits) -> Result<Parsed, ProtocolError> {
        let mut cursor = self.cursor;
        while self.args_left > 0 {
            let length = match self.bulk_bytes.take() {
                Some(length) => length,
                None => match self.parse_length(buffer, cursor, limits)? {
                    Some((length, after)) => {
                        cursor = after;
                        self.cursor = after;
                        length
                    }
                    None => return Ok(Parsed::Incomplete),
                },
            };
            let arrived = buffer.len() - cursor;
            if arrived < length + 2 {
                self.bulk_bytes = Some(length);
                self.wanted = Some(length + 2 - arrived);
                return Ok(Parsed::Incomplete);
            }
            let start = cursor - self.base;
            self.args.push(ArgRange { start, end: start + length });
            self.args_left -= 1;
            cursor += length + 2;
            self.cursor = cursor;
        }
        self.consumed = cursor;
        Ok(Parsed::Request)
    }

    /// Parses the header of a bulk string at `at`. Returns its length and start, or `None` if the header is incomplete.
    fn parse_length(
        &mut self,
        buffer: &[u8],
        at: usize,
        limits: &ParseLimits,
    ) -> Result<Option<(usize, usize)>, ProtocolError> {
        if buffer.get(at) == Some(&b'$')
            && let Some((length, after)) = short_number(buffer, at)
        {
            const { assert!(SHORT_MAX <= UNAUTHENTICATED_MAX_BULK_BYTES) };
            if length as i64 > limits.max_bulk_bytes {
                return Err(ProtocolError::InvalidLength);
            }
            self.scanned = 0;
            return Ok(Some((length, after)));
        }
        let Some(end) = self.line_end(buffer, at, b'\r', ProtocolError::LengthLineTooBig)? else {
            return Ok(None);
        };
        if buffer[at] != b'$' {
            return Err(ProtocolError::ExpectedBulk(buffer[at]));
        }
        let length = parse_i64(&buffer[at + 1..end]).filter(|length| *length <= limits.max_bulk_bytes);
        let length = length.and_then(|length| usize::try_from(length).ok()).ok_or(ProtocolError::InvalidLength)?;
        if length as i64 > UNAUTHENTICATED_MAX_BULK_BYTES && !limits.authenticated {
            return Err(ProtocolError::UnauthenticatedLength);
        }
        self.scanned = 0;
        Ok(Some((length, end + 2)))
    }

    /// Returns the end of the line that starts at `line`, or `None` if the end (and the byte after a `\r`) has not
    /// arrived. The search resumes at `scanned`, which the caller resets when it has consumed the line.
    fn line_end(
        &mut self,
        buffer: &[u8],
        line: usize,
        end: u8,
        too_big: ProtocolError,
    ) -> Result<Option<usize>, ProtocolError> {
        let arrived = &buffer[line..];
        let window = &arrived[..arrived.len().min(INLINE_MAX_BYTES + 1)];
        let unseen = &window[self.scanned..];
        // Redis looks for the end with `strchr`, which stops at a NUL.
        let found = unseen.iter().position(|byte| *byte == end || *byte == 0);
        self.scanned += found.unwrap_or(unseen.len());
        match window.get(self.scanned) {
            Some(byte) if *byte == end => {
                let is_whole = end == b'\n' || self.scanned + 1 < arrived.len();
                Ok(is_whole.then_some(line + self.scanned))
            }
            _ if arrived.len() > INLINE_MAX_BYTES => Err(too_big),
            _ => Ok(None),
        }
    }

    /// Parses a line of words. Returns false if it is incomplete.
    fn parse_inline(&mut self, buffer: &[u8]) -> Result<bool, ProtocolError> {
        let Some(end) = self.line_end(buffer, self.consumed, b'\n', ProtocolError::InlineTooBig)? else {
            return Ok(false);
        };
        let line = &buffer[self.consumed..end];
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        self.is_inline = true;
        self.unescaped.clear();
        let split = crate::types::words::split_words(line, &mut self.unescaped, |start, end| {
            self.args.push(ArgRange { start, end })
        });
        if split.is_err() {
            self.args.clear();
            return Err(ProtocolError::UnbalancedQuotes);
        }
        self.is_inline = !self.args.is_empty();
        self.scanned = 0;
        self.base = self.consumed;
        self.consumed = end + 1;
        Ok(true)
    }
}

/// The largest number that [`short_number`] reads.
const SHORT_MAX: i64 = 999;

/// The fast path for nearly all headers: reads a complete one with up to three digits. Returns the number and the start
/// of the next line, or `None` for anything else, valid or not.
#[inline(always)]
fn short_number(buffer: &[u8], at: usize) -> Option<(usize, usize)> {
    let digit = |byte: u8| usize::from(byte.wrapping_sub(b'0'));
    match *buffer.get(at + 1..)? {
        [a @ b'0'..=b'9', b'\r', _, ..] => Some((digit(a), at + 4)),
        [a @ b'1'..=b'9', b @ b'0'..=b'9', b'\r', _, ..] => Some((digit(a) * 10 + digit(b), at + 5)),
        [a @ b'1'..=b'9', b @ b'0'..=b'9', c @ b'0'..=b'9', b'\r', _, ..] => {
            Some((digit(a) * 100 + digit(b) * 10 + digit(c), at + 6))
        }
        _ => None,
    }
}

/// Like `short_number`, for a header that begins with `marker`. It requires six bytes, the length of `$999\r\n`. No
/// complete request or bulk string is shorter, so that one length check suffices.
#[inline(always)]
fn short_header(buffer: &[u8], at: usize, marker: u8) -> Option<(usize, usize)> {
    let header = buffer.get(at..at + 6).filter(|header| header[0] == marker)?;
    short_number(header, 0).map(|(number, header_bytes)| (number, at + header_bytes))
}

/// Appends the arguments of the request at `at`, and returns its end. Returns `None`, perhaps after some arguments,
/// unless it is a complete array within the limits, all of whose headers are short.
#[inline(always)]
fn usual_request(buffer: &[u8], at: usize, limits: &ParseLimits, ranges: &mut Vec<Range<usize>>) -> Option<usize> {
    let is_allowed = |&(count, _): &(usize, usize)| (1..=limits.max_args).contains(&(count as i64));
    let (count, mut cursor) = short_header(buffer, at, b'*').filter(is_allowed)?;
    for _ in 0..count {
        let (length, start) = short_header(buffer, cursor, b'$')?;
        if length as i64 > limits.max_bulk_bytes {
            return None;
        }
        ranges.push(start..start + length);
        cursor = start + length + 2;
    }
    (cursor <= buffer.len()).then_some(cursor)
}

#[cfg(test)]
mod tests;

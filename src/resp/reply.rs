//! Encodes replies.

use std::fmt::{self, Display, Write as _};

use super::ReplyBuffer;
use super::buffer::Closed;
use crate::level::Level;
use crate::limits::OUTPUT_CHUNK_BYTES;
use crate::types::number::{format_f64, format_f64_at};

/// The protocol version that a client speaks. `HELLO` changes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Protocol {
    #[default]
    Resp2,
    Resp3,
}

/// Appends replies to a buffer, in the client's protocol version.
///
/// A reply is one value, or the header of an aggregate followed by the announced number of elements. Types that RESP2
/// lacks are converted as Redis converts them. Encoding a value allocates only to grow the buffer.
pub struct Reply<'a> {
    out: &'a mut Vec<u8>,
    /// The closed chunks, if `out` is the open chunk of a [`ReplyBuffer`].
    closed: Option<&'a mut Closed>,
    protocol: Protocol,
}

impl<'a> Reply<'a> {
    pub fn new(out: &'a mut Vec<u8>, protocol: Protocol) -> Self {
        Self { out, closed: None, protocol }
    }

    #[inline]
    pub(super) fn chunked(out: &'a mut Vec<u8>, closed: &'a mut Closed, protocol: Protocol) -> Self {
        Self { out, closed: Some(closed), protocol }
    }

    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    pub fn ok(&mut self) {
        self.raw(b"+OK\r\n");
    }

    /// Writes a simple string. Line breaks become spaces.
    pub(crate) fn simple(&mut self, text: &str) {
        self.line(b'+', text);
    }

    /// Writes an error; `text` starts with its code. Surrounding line breaks are dropped, and inner ones become spaces.
    pub fn error(&mut self, text: &str) {
        self.line(b'-', text.trim_matches(['\r', '\n']));
    }

    pub fn integer(&mut self, value: i64) {
        match u8::try_from(value) {
            Ok(digit @ 0..=9) => self.raw(&[b':', b'0' + digit, b'\r', b'\n']),
            _ => self.number_line(b':', value),
        }
    }

    pub fn bulk(&mut self, bytes: &[u8]) {
        if !self.has_room(bytes.len() + 16) {
            return;
        }
        self.length_line(b'$', bytes.len());
        self.raw(bytes);
        self.raw(b"\r\n");
        if bytes.len() >= OUTPUT_CHUNK_BYTES {
            self.close();
        }
    }

    /// Like `bulk`, for a string of `len` bytes that `write` appends in pieces. Skips `write` if the buffer is cut.
    pub(crate) fn bulk_in_pieces<E>(
        &mut self,
        len: usize,
        write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
    ) -> Result<(), E> {
        if self.has_room(len + 16) {
            self.length_line(b'$', len);
            write(self.out)?;
            self.raw(b"\r\n");
            if len >= OUTPUT_CHUNK_BYTES {
                self.close();
            }
        }
        Ok(())
    }

    /// Reserves capacity. Returns false if the open chunk is too small and the buffer is, or becomes, cut.
    #[inline]
    fn has_room(&mut self, bytes: usize) -> bool {
        self.out.capacity() - self.out.len() >= bytes || self.make_room(bytes)
    }

    #[cold]
    fn make_room(&mut self, bytes: usize) -> bool {
        match &mut self.closed {
            Some(closed) => closed.make_room(self.out, bytes),
            None => {
                self.out.reserve(bytes);
                true
            }
        }
    }

    /// Returns how many more bytes the buffer accepts; 0 for no limit.
    pub(super) fn left(&self) -> usize {
        self.closed.as_ref().map_or(0, |closed| closed.left(self.out))
    }

    /// Returns whether the buffer is cut, so that work which only produces replies may stop.
    #[inline]
    pub(crate) fn is_cut(&self) -> bool {
        self.closed.as_ref().is_some_and(|closed| closed.is_cut())
    }

    /// Like `is_cut`, but checks the limit first. Many writes, such as numbers and nulls, do not check it.
    pub(crate) fn check_limit(&mut self) -> bool {
        self.closed.as_mut().is_some_and(|closed| closed.check_limit(self.out))
    }

    /// Closes the chunk after a large string, so that later growth does not copy the string.
    #[cold]
    fn close(&mut self) {
        if let Some(closed) = &mut self.closed {
            closed.close(self.out);
        }
    }

    /// Writes a bulk string of `value`, formatted in place.
    pub fn bulk_display(&mut self, value: impl Display) {
        /// The header size for the most common lengths, 10 to 99.
        const USUAL_HEADER: usize = b"$10\r\n".len();
        let start = self.out.len();
        self.raw(&[0; USUAL_HEADER]);
        write!(Appender(self.out), "{value}").expect("appending to a vector does not fail");
        let length = self.out.len() - start - USUAL_HEADER;
        let mut number = itoa::Buffer::new();
        let number = number.format(length).as_bytes();
        let header = number.len() + 3;
        let body = start + USUAL_HEADER..start + USUAL_HEADER + length;
        if header > USUAL_HEADER {
            self.out.resize(start + header + length, 0);
        }
        if header != USUAL_HEADER {
            self.out.copy_within(body, start + header);
            self.out.truncate(start + header + length);
        }
        let place = &mut self.out[start..start + header];
        place[0] = b'$';
        place[1..header - 2].copy_from_slice(number);
        place[header - 2..].copy_from_slice(b"\r\n");
        self.raw(b"\r\n");
    }

    pub fn null(&mut self) {
        match self.protocol {
            Protocol::Resp2 => self.raw(b"$-1\r\n"),
            Protocol::Resp3 => self.raw(b"_\r\n"),
        }
    }

    pub(crate) fn null_array(&mut self) {
        match self.protocol {
            Protocol::Resp2 => self.raw(b"*-1\r\n"),
            Protocol::Resp3 => self.raw(b"_\r\n"),
        }
    }

    /// Writes an array header. The elements must follow.
    pub fn array(&mut self, elements: usize) {
        self.length_line(b'*', elements);
    }

    /// Writes an array of bulk strings, which is also the form of a request.
    pub fn strings(&mut self, strings: &[&[u8]]) {
        self.array(strings.len());
        strings.iter().for_each(|string| self.bulk(string));
    }

    /// Writes a map header. A key and a value must follow for each pair. In RESP2, a flat array.
    pub fn map(&mut self, pairs: usize) {
        match self.protocol {
            Protocol::Resp2 => self.length_line(b'*', pairs * 2),
            Protocol::Resp3 => self.length_line(b'%', pairs),
        }
    }

    /// Writes a set header. The elements must follow. In RESP2, an array.
    pub fn set(&mut self, elements: usize) {
        match self.protocol {
            Protocol::Resp2 => self.length_line(b'*', elements),
            Protocol::Resp3 => self.length_line(b'~', elements),
        }
    }

    /// Writes the header of an out-of-band push. The elements must follow. In RESP2, an array.
    pub fn push(&mut self, elements: usize) {
        match self.protocol {
            Protocol::Resp2 => self.length_line(b'*', elements),
            Protocol::Resp3 => self.length_line(b'>', elements),
        }
    }

    /// Writes the header of attributes for the next reply. A key and a value must follow for each pair. In RESP2,
    /// writes nothing and returns false, and the pairs must not follow.
    #[must_use]
    pub(crate) fn attribute(&mut self, pairs: usize) -> bool {
        match self.protocol {
            Protocol::Resp2 => false,
            Protocol::Resp3 => {
                self.length_line(b'|', pairs);
                true
            }
        }
    }

    /// Writes a double as formatted at a feature level. Scripts can read the reply, so it must match on all replicas.
    pub(crate) fn double_at(&mut self, value: f64, level: Level) {
        self.double_text(format_f64_at(value, level).as_bytes());
    }

    /// Writes a double. In RESP2, a bulk string.
    pub fn double(&mut self, value: f64) {
        self.double_text(format_f64(value).as_bytes());
    }

    /// Writes a double that is already formatted, such as a result of INCREX. In RESP2, a bulk string. INCRBYFLOAT and
    /// HINCRBYFLOAT return strings in both versions, so they use [`bulk`](Self::bulk).
    pub(crate) fn human_long_double(&mut self, text: &str) {
        self.double_text(text.as_bytes());
    }

    /// Writes a boolean. In RESP2, the integer 1 or 0.
    pub(crate) fn boolean(&mut self, value: bool) {
        self.raw(match (self.protocol, value) {
            (Protocol::Resp2, false) => b":0\r\n",
            (Protocol::Resp2, true) => b":1\r\n",
            (Protocol::Resp3, false) => b"#f\r\n",
            (Protocol::Resp3, true) => b"#t\r\n",
        });
    }

    /// Writes a verbatim string in a format such as `txt` or `mkd`. In RESP2, a bulk string without the format.
    ///
    /// # Panics
    /// If `extension` is not three bytes long.
    pub(crate) fn verbatim(&mut self, extension: &str, text: &[u8]) {
        assert_eq!(extension.len(), 3, "a verbatim string's format has a name of three bytes");
        match self.protocol {
            Protocol::Resp2 => self.bulk(text),
            Protocol::Resp3 => {
                if !self.has_room(text.len() + 20) {
                    return;
                }
                self.length_line(b'=', text.len() + 4);
                self.raw(extension.as_bytes());
                self.raw(b":");
                self.raw(text);
                self.raw(b"\r\n");
                if text.len() >= OUTPUT_CHUNK_BYTES {
                    self.close();
                }
            }
        }
    }

    /// Writes an integer of any size from its decimal digits. In RESP2, a bulk string.
    pub(crate) fn big_number(&mut self, digits: &str) {
        match self.protocol {
            Protocol::Resp2 => self.bulk(digits.as_bytes()),
            Protocol::Resp3 => self.line(b'(', digits),
        }
    }

    /// Appends bytes that are already RESP-encoded.
    pub fn raw(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
    }

    /// Appends the contents of `replies`, which must not be used afterwards.
    pub fn append(&mut self, replies: &mut ReplyBuffer) {
        match &mut self.closed {
            Some(closed) => replies.append_to(closed, self.out),
            None => self.out.append(&mut replies.to_vec()),
        }
    }

    /// Returns the length of the buffer, for [`truncate`](Self::truncate).
    #[inline]
    pub fn len(&self) -> usize {
        self.closed.as_ref().map_or(0, |closed| closed.bytes()) + self.out.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn truncate(&mut self, len: usize) {
        let before = self.closed.as_ref().map_or(0, |closed| closed.bytes());
        match (len.checked_sub(before), &mut self.closed) {
            (Some(len), _) => self.out.truncate(len),
            (None, Some(closed)) => closed.reopen(self.out, len),
            (None, None) => unreachable!("without closed chunks nothing is before the open one"),
        }
    }

    fn double_text(&mut self, text: &[u8]) {
        match self.protocol {
            Protocol::Resp2 => self.bulk(text),
            Protocol::Resp3 => {
                self.raw(b",");
                self.raw(text);
                self.raw(b"\r\n");
            }
        }
    }

    fn line(&mut self, marker: u8, text: &str) {
        self.out.push(marker);
        let start = self.out.len();
        self.raw(text.as_bytes());
        for byte in &mut self.out[start..] {
            if matches!(byte, b'\r' | b'\n') {
                *byte = b' ';
            }
        }
        self.raw(b"\r\n");
    }

    #[inline(always)]
    fn length_line(&mut self, marker: u8, length: usize) {
        // Fast path for lengths below 100, which are appended in one piece.
        match u8::try_from(length) {
            Ok(digit @ 0..=9) => self.raw(&[marker, b'0' + digit, b'\r', b'\n']),
            Ok(two @ 10..=99) => self.raw(&[marker, b'0' + two / 10, b'0' + two % 10, b'\r', b'\n']),
            _ => self.number_line(marker, length),
        }
    }

    #[inline(never)]
    fn number_line(&mut self, marker: u8, value: impl itoa::Integer) {
        let mut number = itoa::Buffer::new();
        self.out.push(marker);
        self.raw(number.format(value).as_bytes());
        self.raw(b"\r\n");
    }
}

struct Appender<'a>(&'a mut Vec<u8>);

impl fmt::Write for Appender<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0.extend_from_slice(text.as_bytes());
        Ok(())
    }
}

#[cfg(test)]
mod tests;

//! Parses replies that a shard has written.
//!
//! Shards return encoded replies, which a node parses here in order to merge or interleave them. They come from kvorum
//! itself, so a malformed one is a bug, and the reader panics.

use crate::types::number::parse_i64;

const LINE_END: &[u8] = b"\r\n";

/// A cursor over replies. As an iterator it yields the bytes of each reply, nested elements included.
pub(crate) struct ReplyReader<'a> {
    rest: &'a [u8],
}

impl<'a> ReplyReader<'a> {
    pub(crate) fn new(replies: &'a [u8]) -> Self {
        Self { rest: replies }
    }

    pub(crate) fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Returns the text of the next reply, if it is an error.
    pub(crate) fn error(&self) -> Option<&'a [u8]> {
        self.rest.strip_prefix(b"-")?.split(|&byte| byte == b'\r').next()
    }

    /// Returns whether the remaining input is exactly one nil, in either protocol.
    pub(crate) fn is_nil(&self) -> bool {
        matches!(self.rest, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n")
    }

    pub(crate) fn integer(&mut self) -> i64 {
        self.header().expect("the reply is an integer")
    }

    /// Reads an array header and returns the number of elements; 0 for a nil array.
    pub(crate) fn array(&mut self) -> usize {
        self.header().and_then(|count| usize::try_from(count).ok()).unwrap_or(0)
    }

    pub(crate) fn bulk(&mut self) -> &'a [u8] {
        let bulk = self.raw();
        &bulk[line_end(bulk) + LINE_END.len()..bulk.len() - LINE_END.len()]
    }

    /// Reads a reply of any type except an attribute, and returns it still encoded.
    pub(crate) fn raw(&mut self) -> &'a [u8] {
        let (reply, rest) = self.rest.split_at(length(self.rest));
        self.rest = rest;
        reply
    }

    fn header(&mut self) -> Option<i64> {
        let (line, rest) = self.rest.split_at(line_end(self.rest));
        self.rest = &rest[LINE_END.len()..];
        parse_i64(&line[1..])
    }
}

impl<'a> Iterator for ReplyReader<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<Self::Item> {
        (!self.rest.is_empty()).then(|| self.raw())
    }
}

fn line_end(reply: &[u8]) -> usize {
    reply.windows(2).position(|pair| pair == LINE_END).expect("replies are made of lines")
}

fn length(replies: &[u8]) -> usize {
    let line = line_end(replies) + LINE_END.len();
    let count = || parse_i64(&replies[1..line - LINE_END.len()]).and_then(|count| usize::try_from(count).ok());
    let elements = match replies[0] {
        b'$' | b'=' => return line + count().map_or(0, |bytes| bytes + LINE_END.len()),
        b'*' | b'~' | b'>' => count().unwrap_or(0),
        b'%' => count().unwrap_or(0) * 2,
        _ => return line,
    };
    (0..elements).fold(line, |end, _| end + length(&replies[end..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_taken_by_type() {
        let mut reader = ReplyReader::new(b"*2\r\n$3\r\n-\r\n\r\n:-7\r\n%1\r\n+a\r\n$-1\r\n-ERR no\r\n_\r\n");
        assert_eq!((reader.array(), reader.error()), (2, None));
        assert_eq!(reader.bulk(), b"-\r\n");
        assert_eq!(reader.integer(), -7);
        assert_eq!(reader.raw(), b"%1\r\n+a\r\n$-1\r\n");
        assert_eq!((reader.error(), reader.is_nil()), (Some(&b"ERR no"[..]), false));
        reader.raw();
        assert!(reader.is_nil());
        assert_eq!(reader.count(), 1);
    }
}

//! The requests that a connection has received and not yet dispatched.
//!
//! A connection has an [`Input`] only while there are such requests. Most dispatch theirs in the turn that reads them,
//! so all connections of a thread share one, which stays in the CPU's caches.

use std::cell::Cell;

use super::buffers::recycle;
use super::read_ahead::ReadAhead;
use crate::resp::RequestParser;

pub(super) type OwnedRequest = Vec<Vec<u8>>;

thread_local! {
    static SPARE: Cell<Option<Box<Input>>> = const { Cell::new(None) };
}

#[derive(Default)]
pub(super) struct Input {
    pub(super) bytes: Vec<u8>,
    pub(super) parser: RequestParser,
    pub(super) read_ahead: ReadAhead,
    /// An inline request that follows those in `read_ahead`.
    pub(super) inline: Option<OwnedRequest>,
    /// A command that waits for the batches, a prerequisite or the end of a pause. It is dispatched first.
    pub(super) aside: Option<OwnedRequest>,
}

impl Input {
    /// Returns an empty input: the thread's spare one, if there is one.
    pub(super) fn take_spare() -> Box<Self> {
        SPARE.take().unwrap_or_default()
    }

    /// Returns the buffer to the pool if it is fully consumed, and makes the input the spare one if nothing is left.
    pub(super) fn release(held: &mut Option<Box<Self>>) {
        let Some(input) = held.as_mut().filter(|input| !input.has_unread()) else { return };
        input.parser.discard(input.bytes.len());
        input.parser.forget_args();
        input.read_ahead.clear();
        recycle(std::mem::take(&mut input.bytes));
        if input.inline.is_none() && input.aside.is_none() {
            SPARE.set(held.take());
        }
    }

    /// Returns whether `bytes` has any part of a request that has not been dispatched.
    pub(super) fn has_unread(&self) -> bool {
        self.unparsed_bytes() > 0 || !self.read_ahead.is_empty()
    }

    pub(super) fn unparsed_bytes(&self) -> usize {
        self.bytes.len() - self.parser.consumed()
    }

    /// Removes the dispatched requests from the buffer.
    pub(super) fn drop_consumed(&mut self) {
        let consumed = self.parser.consumed();
        // Requests in `read_ahead` are ranges of the buffer, so it must not shift while there are any.
        if consumed > 0 && self.read_ahead.is_empty() {
            self.bytes.drain(..consumed);
            self.parser.discard(consumed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::{ParseLimits, Parsed};

    const LIMITS: ParseLimits = ParseLimits { max_args: 10, max_bulk_bytes: 10, authenticated: true };

    fn parsed(bytes: &[u8]) -> (Option<Box<Input>>, Parsed) {
        let mut input = Input::take_spare();
        input.bytes.extend_from_slice(bytes);
        let parsed = input.parser.parse(&input.bytes, &LIMITS).unwrap();
        (Some(input), parsed)
    }

    #[test]
    fn only_an_input_without_requests_passes_to_the_next_connection() {
        for partial in [&b"*2\r\n$3\r\nGET\r\n"[..], b"*1\r\n$4\r\nPI", b"PIN", b"PING\r\n*"] {
            let (mut held, _) = parsed(partial);
            Input::release(&mut held);
            assert_eq!(held.unwrap().bytes, partial);
        }
        let (mut held, _) = parsed(b"PING\r\n");
        held.as_mut().unwrap().aside = Some(vec![b"PING".to_vec()]);
        Input::release(&mut held);
        assert!(held.is_some_and(|input| input.bytes.capacity() == 0));
        for whole in [&b"AUTH secret\r\n"[..], b"*1\r\n$4\r\nPING\r\n", b"AUTH other\r\n"] {
            let (mut held, found) = parsed(whole);
            Input::release(&mut held);
            assert!(held.is_none() && found == Parsed::Request);
            let spare = SPARE.take().unwrap();
            assert_eq!((spare.bytes.len(), spare.parser.consumed(), spare.parser.arg_count()), (0, 0, 0));
            SPARE.set(Some(spare));
        }
    }
}

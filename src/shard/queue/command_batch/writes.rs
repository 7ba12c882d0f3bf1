//! The encoded writes of a batch, in a buffer that can become a log entry.

use std::ops::Deref;

use crate::shard::log_entry::{Encoder, HEADER_BYTES};
use crate::types::Db;

/// Upper bound on the framing overhead of a record, and of each argument.
const FRAMING_MAX_BYTES: usize = 8;

/// Either empty, or space for an entry's header followed by command records.
#[derive(Clone, Default)]
pub(crate) struct Writes(pub(super) Vec<u8>);

impl Writes {
    pub(super) fn of(records: &[u8]) -> Self {
        Self(if records.is_empty() { Vec::new() } else { [&[0; HEADER_BYTES], records].concat() })
    }

    #[inline(always)]
    pub(super) fn push(&mut self, db: Db, args: &[&[u8]]) {
        if self.0.is_empty() {
            // Reserve everything up front, so that an option after a large value does not cause a reallocation.
            let bytes: usize = args.iter().map(|arg| arg.len() + FRAMING_MAX_BYTES).sum();
            self.0.reserve(HEADER_BYTES + FRAMING_MAX_BYTES + bytes);
            self.0.extend_from_slice(&[0; HEADER_BYTES]);
        }
        Encoder(&mut self.0).command(db, args);
    }

    /// Appends the records to `entry` by giving it this buffer. They are not copied if the entry has only its header.
    pub(in crate::shard) fn move_into(&mut self, entry: &mut Vec<u8>) {
        let front = std::mem::replace(entry, std::mem::take(&mut self.0));
        entry.reserve_exact(front.len() - HEADER_BYTES);
        entry.splice(..HEADER_BYTES, front);
    }
}

impl Deref for Writes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        self.0.get(HEADER_BYTES..).unwrap_or_default()
    }
}

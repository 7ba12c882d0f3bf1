//! Markers identify the requests in an entry that may be undone, for example if a script accesses slots other than
//! those of its keys. See `apply/undo.rs`.
//!
//! ```text
//! markers = marker*                                       in entry order
//! marker  = before varint | writes varint | rest varint | is_refused u8
//! ```

use super::ENTRY;
use crate::codec::{Reader, push_varint};
use crate::storage::StorageResult;

/// The position of an undoable request among its entry's command records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Marker {
    /// The number of commands before the request.
    pub(crate) before: u64,
    /// The number of the request's own commands.
    pub(crate) writes: u64,
    /// The number of commands that follow the request in its batch.
    pub(crate) rest: u64,
    /// Whether the request is returned to its sender unexecuted. Set if it has an unlogged script and it or a later
    /// request of the batch writes: followers could not tell whether that script would cancel the writes.
    pub(crate) is_refused: bool,
}

impl Marker {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        for number in [self.before, self.writes, self.rest] {
            push_varint(out, number);
        }
        out.push(self.is_refused.into());
    }

    /// Decodes the value of [`UNDOABLE`](super::UNDOABLE).
    pub(crate) fn decode_all(value: &[u8]) -> StorageResult<Vec<Self>> {
        let (mut reader, mut markers) = (Reader::new(value, ENTRY), Vec::new());
        while reader.remaining() > 0 {
            let (before, writes, rest) = (reader.varint()?, reader.varint()?, reader.varint()?);
            markers.push(Self { before, writes, rest, is_refused: reader.u8()? != 0 });
        }
        Ok(markers)
    }
}

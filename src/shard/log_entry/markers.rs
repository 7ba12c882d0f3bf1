//! The markers of an entry's requests that are undone if a script leaves its slots.
//!
//! ```text
//! markers = marker*                                       in the order of the entry
//! marker  = before varint | writes varint | rest varint | is_refused u8
//! ```

use super::ENTRY;
use crate::codec::{Reader, push_varint};
use crate::storage::StorageResult;

/// Where such a request is among the command records of its entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Marker {
    /// The commands before it.
    pub before: u64,
    /// Its own commands.
    pub writes: u64,
    /// The commands of its batch behind it.
    pub rest: u64,
    /// It is handed back without being run: one of its scripts is not in the log, and would decide about commands that are.
    pub is_refused: bool,
}

impl Marker {
    /// Appends its bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        for number in [self.before, self.writes, self.rest] {
            push_varint(out, number);
        }
        out.push(self.is_refused.into());
    }

    /// Reads the value of [`UNDOABLE`](super::UNDOABLE).
    ///
    /// # Errors
    /// When the bytes are something else.
    pub fn decode_all(value: &[u8]) -> StorageResult<Vec<Self>> {
        let (mut reader, mut markers) = (Reader::new(value, ENTRY), Vec::new());
        while reader.remaining() > 0 {
            let (before, writes, rest) = (reader.varint()?, reader.varint()?, reader.varint()?);
            markers.push(Self { before, writes, rest, is_refused: reader.u8()? != 0 });
        }
        Ok(markers)
    }
}

//! Reads the entries of a large stream in bounded memory.
//!
//! Only RESTORE can recreate a stream's groups exactly, but in the file they follow the entries. So the reader first
//! skips the entries, and returns the key as a stream without them. It then reads the entries again and returns them as
//! XADD commands, followed by an XSETID that restores the counters.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;

use super::super::super::input::Input;
use super::super::super::pieces::Command;
use super::super::super::{kinds, stream};
use super::{FileReader, FileResult};
use crate::types::StreamId;

/// A stream whose nodes take up to this many bytes is restored whole, which also preserves its node boundaries.
const WHOLE_MAX_BYTES: usize = 8 << 20;
const PART_BYTES: usize = 256 << 10;
const PART_COMMANDS: usize = 4096;
/// The start of a stream body with no nodes, no entries, three IDs of 0-0, and an `entries_added` of 1.
const WITHOUT_ENTRIES: [u8; 9] = [0, 0, 0, 0, 0, 0, 0, 0, 1];

/// Returns whether an encoded value may be a stream whose entries were skipped.
pub(crate) fn may_lack_entries(value: &[u8]) -> bool {
    let is_stream = matches!(value, [kinds::STREAM_2 | kinds::STREAM_3 | kinds::STREAM_4 | kinds::STREAM_5, ..]);
    is_stream && value[1..].starts_with(&WITHOUT_ENTRIES)
}

/// The location of a stream's unread nodes, and the stream's counters.
pub(super) struct Skipped {
    offset: u64,
    nodes: u64,
    entries: u64,
    last: StreamId,
    max_deleted: StreamId,
    added: u64,
}

/// Reads a file from an offset without moving the file position.
struct ReadAt<'f>(&'f File, u64);

impl Read for ReadAt<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(buffer, self.1).inspect(|&read| self.1 += read as u64)
    }
}

impl<R: Read> FileReader<R> {
    /// Skips the entries of large streams, for [`next_stream_commands`](FileReader::next_stream_commands) to return.
    pub(crate) fn with_stream_entries_apart(self) -> Self {
        Self { skips_entries: true, ..self }
    }

    pub(super) fn take_stream_entries(&mut self, form: u8) -> FileResult<()> {
        let (nodes, offset) = (self.length()?, self.offset);
        // The oldest stream type cannot be split, because its groups' counters are derived from the entries.
        let may_skip = self.skips_entries && form != kinds::STREAM;
        let mut is_skipped = false;
        for _ in 0..nodes {
            self.skip_strings(2)?;
            is_skipped |= may_skip && self.taken.len() > WHOLE_MAX_BYTES;
            if is_skipped {
                self.taken.truncate(1);
            }
        }
        if !is_skipped {
            // The length and last ID. `STREAM_2` adds the first ID, the max deleted ID and `entries_added`.
            return self.skip_lengths(if form == kinds::STREAM { 3 } else { 8 });
        }
        let (entries, last, _first, max_deleted) = (self.length()?, self.id()?, self.id()?, self.id()?);
        // Clamp the counters: older servers let XSETID set values that the final XSETID would now reject.
        let (max_deleted, added) = (max_deleted.min(last), self.length()?.min(i64::MAX as u64).max(entries));
        self.skipped = Some(Skipped { offset, nodes, entries, last, max_deleted, added });
        self.taken.splice(1.., WITHOUT_ENTRIES);
        Ok(())
    }

    fn id(&mut self) -> FileResult<StreamId> {
        Ok(StreamId::new(self.length()?, self.length()?))
    }

    /// Returns the number of entries that were skipped in the last key.
    pub(crate) fn skipped_entries(&self) -> Option<u64> {
        self.skipped.as_ref().map(|skipped| skipped.entries)
    }
}

impl FileReader<BufReader<File>> {
    /// Returns the next batch of commands that complete the last key, if it is a stream whose entries were skipped.
    pub(crate) fn next_stream_commands(&mut self, key: &[u8]) -> FileResult<Option<Vec<Command>>> {
        let Some(mut rest) = self.skipped.take() else { return Ok(None) };
        let mut reader = FileReader::at_start(BufReader::new(ReadAt(self.input.get_ref(), rest.offset)), self.version);
        reader.offset = rest.offset;
        let (mut commands, mut bytes) = (Vec::<Command>::new(), 0);
        while rest.nodes > 0 && bytes < PART_BYTES && commands.len() < PART_COMMANDS {
            reader.taken.clear();
            reader.skip_strings(2)?;
            let node = stream::load_node(&mut Input::new(&reader.taken, "stream"));
            for entry in node.map_err(|error| reader.damaged(error.reason))?.entries {
                let mut args = vec!["XADD".into(), key.to_vec(), entry.id.to_string().into()];
                args.extend(entry.fields.into_iter().flat_map(<[Vec<u8>; 2]>::from));
                bytes += args.iter().map(Vec::len).sum::<usize>();
                commands.push(args);
            }
            rest.nodes -= 1;
        }
        if rest.nodes > 0 {
            self.skipped = Some(Skipped { offset: reader.offset, ..rest });
        } else {
            let Skipped { last, added, max_deleted, .. } = rest;
            let counters = format!("{last} ENTRIESADDED {added} MAXDELETEDID {max_deleted}");
            commands
                .push(["XSETID".into(), key.to_vec()].into_iter().chain(counters.split(' ').map(Vec::from)).collect());
        }
        Ok(Some(commands))
    }
}

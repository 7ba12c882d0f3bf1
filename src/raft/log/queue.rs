//! What waits for the log's writer: encoded records, and who is to be told about them.

use std::io::{self, IoSlice};
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::super::types::{Entry, EntryPayload, Flushed, Payload};
use super::group::GroupState;
use super::{Shared, record};
use crate::limits::{LARGE_WRITE_BYTES, LOG_BUFFER_KEEP_BYTES};

/// Entries of one group that lie one behind the other in a batch; the group knows which (`GroupInner::place_next`).
pub(super) struct Placement {
    pub(super) group: Arc<GroupState>,
    /// Where the first of them begins in the batch.
    pub(super) offset: u64,
}

/// A waiter for a batch.
pub(super) enum Waiter {
    /// The entries of a group up to an index, as durable as the policy asks.
    Flushed(Flushed, Arc<GroupState>, u64),
    /// A vote or the like, durable in any case.
    Synced(oneshot::Sender<io::Result<()>>),
}

impl Waiter {
    pub(super) fn complete(self, result: io::Result<()>) {
        match self {
            Waiter::Flushed(callback, group, last) => {
                group.flushes.note(last);
                callback.io_completed(result);
            }
            // A receiver that is gone has lost interest.
            Waiter::Synced(sender) => drop(sender.send(result)),
        }
    }
}

/// Records that are written with one write.
#[derive(Default)]
pub(super) struct Batch {
    /// The records, without the large payloads.
    pub(super) bytes: Vec<u8>,
    /// Those payloads, each with its place in `bytes`.
    pub(super) payloads: Vec<(usize, Bytes)>,
    payload_bytes: usize,
    pub(super) placements: Vec<Placement>,
    pub(super) waiters: Vec<Waiter>,
    /// A vote is among them.
    pub(super) must_sync: bool,
    /// Number of entries.
    pub(super) entries: u64,
    /// No more records are taken.
    pub(super) closed: bool,
}

/// Whether more can be queued.
pub(super) fn check_open(shared: &Shared, queue: &Batch) -> io::Result<()> {
    match shared.failure() {
        Some(error) => Err(error),
        None if queue.closed => Err(io::Error::other("the raft log is closed")),
        None => Ok(()),
    }
}

impl Batch {
    /// Bytes of all records.
    pub(super) fn len(&self) -> usize {
        self.bytes.len() + self.payload_bytes
    }

    /// Adds an entry's record, and returns where it begins.
    pub(super) fn put_entry(&mut self, group: u32, entry: &Entry) -> u64 {
        let offset = self.len() as u64;
        match &entry.payload {
            EntryPayload::Normal(Payload(payload)) if payload.len() >= LARGE_WRITE_BYTES => {
                record::put_entry_head(&mut self.bytes, group, &entry.log_id, payload.len());
                self.payloads.push((self.bytes.len(), payload.clone()));
                self.payload_bytes += payload.len();
            }
            _ => record::put_entry(&mut self.bytes, group, entry),
        }
        self.entries += 1;
        offset
    }

    /// The records as they go into the file.
    pub(super) fn slices(&self) -> smallvec::SmallVec<[IoSlice<'_>; 3]> {
        let (mut slices, mut start) = (smallvec::SmallVec::new(), 0);
        for (at, payload) in &self.payloads {
            slices.extend([IoSlice::new(&self.bytes[start..*at]), IoSlice::new(payload)]);
            start = *at;
        }
        slices.push(IoSlice::new(&self.bytes[start..]));
        slices
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty() && self.waiters.is_empty()
    }

    /// Empties it, keeping moderate capacity for the next.
    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.shrink_to(LOG_BUFFER_KEEP_BYTES);
        self.payloads.clear();
        self.payload_bytes = 0;
        self.placements.clear();
        self.waiters.clear();
        self.must_sync = false;
        self.entries = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::super::{file::write_slices, record::Framer, segment::Header};
    use super::*;
    use crate::raft::types::{LeaderId, LogId};

    #[test]
    fn large_payloads_reach_the_file_as_if_they_were_copied() {
        let (mut batch, mut copied, framer) = (Batch::default(), Vec::new(), Framer::new(&Header::new(7, 1)));
        let sizes = [LARGE_WRITE_BYTES, 0, LARGE_WRITE_BYTES - 1, LARGE_WRITE_BYTES + 1, LARGE_WRITE_BYTES];
        // More slices than one system call takes.
        for (index, size) in (0..900).zip(sizes.into_iter().cycle()) {
            let log_id = LogId::new(LeaderId { term: 1, node_id: 1 }, index);
            let entry = Entry { log_id, payload: EntryPayload::Normal(Payload(vec![index as u8; size].into())) };
            assert_eq!(batch.put_entry(3, &entry), copied.len() as u64);
            record::put_entry(&mut copied, 3, &entry);
        }
        assert_eq!(batch.payloads.len(), 540);
        framer.seal(&mut copied);
        framer.seal_around(&mut batch.bytes, &batch.payloads);
        let file = tempfile::NamedTempFile::new().unwrap();
        write_slices(file.as_file(), &mut batch.slices(), 0).unwrap();
        assert!(std::fs::read(file.path()).unwrap() == copied);
    }
}

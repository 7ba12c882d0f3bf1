//! The writer's queue: encoded records, and the callers waiting for them.

use std::io::{self, IoSlice};
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::super::types::{Entry, EntryPayload, Flushed, Payload};
use super::group::GroupState;
use super::{Shared, record};
use crate::limits::{LARGE_WRITE_BYTES, LOG_BUFFER_KEEP_BYTES};

/// Consecutive entries of one group in a batch. The group tracks their indexes (`GroupInner::place_next`).
pub(super) struct Placement {
    pub(super) group: Arc<GroupState>,
    /// The offset of the first entry in the batch.
    pub(super) offset: u64,
}

pub(super) enum Waiter {
    /// Waits until a group's entries up to an index are as durable as the policy requires.
    Flushed(Flushed, Arc<GroupState>, u64),
    /// Waits for a record that is synced under every policy, such as a vote.
    Synced(oneshot::Sender<io::Result<()>>),
}

impl Waiter {
    pub(super) fn complete(self, result: io::Result<()>) {
        match self {
            Waiter::Flushed(callback, group, last) => {
                group.flushes.note(last);
                callback.io_completed(result);
            }
            // The receiver may have been cancelled.
            Waiter::Synced(sender) => drop(sender.send(result)),
        }
    }

    pub(super) fn fail(self, error: &io::Error) {
        self.complete(Err(io::Error::new(error.kind(), error.to_string())));
    }
}

/// Records that are written together.
#[derive(Default)]
pub(super) struct Batch {
    /// The encoded records, without the large payloads.
    pub(super) bytes: Vec<u8>,
    /// The large payloads, each with the offset in `bytes` at which it belongs.
    pub(super) payloads: Vec<(usize, Bytes)>,
    payload_bytes: usize,
    pub(super) placements: Vec<Placement>,
    pub(super) waiters: Vec<Waiter>,
    /// The batch must be synced whatever the policy, for example because it contains a vote.
    pub(super) must_sync: bool,
    pub(super) entries: u64,
    /// The log is closing and accepts no more records.
    pub(super) closed: bool,
}

pub(super) fn check_open(shared: &Shared, queue: &Batch) -> io::Result<()> {
    match shared.failure() {
        Some(error) => Err(error),
        None if queue.closed => Err(io::Error::other("the raft log is closed")),
        None => Ok(()),
    }
}

impl Batch {
    pub(super) fn len(&self) -> usize {
        self.bytes.len() + self.payload_bytes
    }

    /// Adds an entry's record, and returns its offset in the batch.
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

    /// Returns the records in file order, for a vectored write.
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

    /// Empties the batch, keeping a bounded capacity for reuse.
    pub(super) fn clear(&mut self) {
        debug_assert!(self.waiters.is_empty(), "every waiter must get a result");
        self.bytes.clear();
        self.bytes.shrink_to(LOG_BUFFER_KEEP_BYTES);
        self.payloads.clear();
        self.payload_bytes = 0;
        self.placements.clear();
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
        // Produces more slices than one system call accepts.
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

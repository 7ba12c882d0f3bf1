//! Sends a snapshot to a follower that is too far behind to catch up from the log.
//!
//! No step has a timeout. The bus fails the calls to a dead peer, and a retry would have to write the snapshot again.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;

use super::blocking::blocking;
use super::copies::{CopyProgress, Sending};
use super::snapshot::{self, SnapshotFile};
use super::types::Vote;
use super::wire::{self, SnapshotAnswer, SnapshotCall};
use crate::bus::{Bus, BusError, Class, PendingCall, Target, Urgency, services};
use crate::fail_point::FailPoint;
use crate::limits::{SNAPSHOT_CHUNK_BYTES, SNAPSHOT_CHUNKS_IN_FLIGHT_MAX};

#[derive(Debug, thiserror::Error)]
pub(super) enum SendError {
    #[error(transparent)]
    Bus(#[from] BusError),
    #[error("the snapshot cannot be read: {0}")]
    Read(io::Error),
    #[error("invalid reply from the receiver: {0}")]
    Answer(&'static str),
}

pub(super) struct Sender<'a> {
    pub(super) bus: &'a Arc<Bus>,
    pub(super) target: &'a Target,
    pub(super) group: u32,
    pub(super) sending: Option<&'a Sending>,
}

impl Sender<'_> {
    /// Sends the file and asks the receiver to install it. Returns the receiver's vote.
    pub(super) async fn send(&self, vote: Vote, snapshot: &SnapshotFile) -> Result<Vote, SendError> {
        let file = Arc::clone(&snapshot.file);
        let announced = read(move || snapshot::announce(&file)).await?;
        let snapshot::Announced { length, check, header } = announced;
        let begin = self.step(&SnapshotCall::Begin { vote, length, check, header: header.into() }).await?;
        let (transfer, mut offset) = match begin {
            SnapshotAnswer::Continue { transfer, offset } if offset <= length => (transfer, offset),
            SnapshotAnswer::Continue { .. } => {
                return Err(SendError::Answer("its offset is past the end of the snapshot"));
            }
            SnapshotAnswer::Vote(vote) => return Ok(vote),
        };
        tracing::info!(group = self.group, target = %self.target, bytes = length, from = offset, "sending a snapshot");
        self.sending.inspect(|it| it.note(CopyProgress { sent_bytes: offset, total_bytes: length }));
        let mut in_flight: VecDeque<(u64, PendingCall)> = VecDeque::new();
        while offset < length || !in_flight.is_empty() {
            if offset < length && in_flight.len() < SNAPSHOT_CHUNKS_IN_FLIGHT_MAX {
                let count = (length - offset).min(SNAPSHOT_CHUNK_BYTES as u64) as usize;
                let bytes = read_chunk(&snapshot.file, offset, count).await?;
                self.bus.take_snapshot_turn(count as u64).await;
                let call = SnapshotCall::Chunk { transfer, offset, bytes };
                offset += count as u64;
                in_flight.push_back((offset, self.start(&call)?));
                continue;
            }
            let (expected, call) = in_flight.pop_front().expect("a request is in flight");
            match decode(&call.await?)? {
                SnapshotAnswer::Continue { offset, .. } if offset == expected => {
                    self.sending.inspect(|it| it.note(CopyProgress { sent_bytes: offset, total_bytes: length }));
                    if offset >= length / 2 {
                        FailPoint::SnapshotHalf.reach();
                    }
                }
                SnapshotAnswer::Continue { .. } => {
                    return Err(SendError::Answer("it acknowledged an unexpected offset"));
                }
                SnapshotAnswer::Vote(vote) => return Ok(vote),
            }
        }
        match self.step(&SnapshotCall::Finish { transfer, vote }).await? {
            SnapshotAnswer::Vote(vote) => Ok(vote),
            SnapshotAnswer::Continue { .. } => Err(SendError::Answer("it did not complete the transfer")),
        }
    }

    fn start(&self, call: &SnapshotCall) -> Result<PendingCall, BusError> {
        let body = wire::snapshot(call);
        self.bus.start_call(self.target, Class::Bulk, services::SNAPSHOT, self.group, body, Urgency::Now)
    }

    async fn step(&self, call: &SnapshotCall) -> Result<SnapshotAnswer, SendError> {
        decode(&self.start(call)?.await?)
    }
}

fn decode(answer: &[u8]) -> Result<SnapshotAnswer, SendError> {
    wire::read_snapshot_answer(answer).map_err(|error| SendError::Answer(error.reason))
}

async fn read<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, SendError> {
    blocking(work).await.and_then(|result| result).map_err(SendError::Read)
}

async fn read_chunk(file: &Arc<File>, offset: u64, count: usize) -> Result<Bytes, SendError> {
    let file = Arc::clone(file);
    read(move || {
        let mut bytes = vec![0; count];
        file.read_exact_at(&mut bytes, offset)?;
        Ok(bytes.into())
    })
    .await
}

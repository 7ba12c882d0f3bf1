//! The shard images and later changes that this node supplies for an *export*: another node's RDB file or full sync.
//!
//! The pieces of the encoded images and the batches of changes are numbered from 1, and the last response is kept, so a
//! request can be retried after a broken connection.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::values::{Format, write_values};
use crate::codec::{self, Decode, Encode};
use crate::ordered::VecMap;
use crate::shard::{Change, Feed, ShardImage};
use crate::storage::rdb::file::{FileWriter, FragmentEnd};
use crate::types::{ShardId, SlotSet};
use crate::{clock, runtime};

/// An export is abandoned after this long without a response, or without a [`Request::Changes`]. Also the most that a
/// feed may lag.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(15);
/// Long-poll timeout: after this long, a request gets an empty response. Also the interval of `watch_supply`.
pub(super) const HEARTBEAT: Duration = Duration::from_millis(250);
pub(super) const EXPORT_ABANDONED: &str = "it has given the export up";
const PIECE_MAX_BYTES: usize = 1 << 20;
/// The number of pieces buffered at each end.
pub(super) const PIECES_AHEAD: usize = 2;

/// Sent over the bus together with the export's ID, so new variants must be added at the end.
#[derive(Encode, Decode)]
pub(super) enum Request {
    /// Succeeds if the node has complete replicas of these shards.
    Check(Vec<ShardId>),
    /// Takes the images and, if a byte limit is given, starts a feed. The response has the images' slots.
    Open(Vec<ShardId>, Option<usize>),
    /// Starts encoding the images, without these slots.
    Encode(Format, SlotSet),
    /// Requests the [`Piece`] with this number.
    Piece(u64),
    /// Requests the [`Changes`] with this number, and keeps the export alive.
    Changes(u64),
    Close,
}

#[derive(Encode, Decode)]
pub(super) enum Piece {
    Bytes(Vec<u8>),
    End(FragmentEnd),
}

#[derive(Encode, Decode)]
pub(super) struct Changes {
    pub(super) changes: Vec<Change>,
    /// How far the feed may lag. These changes and the earlier ones include every write that was acknowledged at least
    /// this long before the request.
    pub(super) age: Duration,
}

type Pieces = Result<Piece, String>;

pub(super) type Supplies = Mutex<VecMap<String, Arc<Supply>>>;

pub(super) struct Supply {
    unencoded: Mutex<Option<(Vec<ShardImage>, mpsc::Sender<Pieces>)>>,
    pieces: tokio::sync::Mutex<mpsc::Receiver<Pieces>>,
    pub(super) feed: Option<Arc<Feed>>,
    last_piece: LastResponse,
    last_changes: LastResponse,
    pub(super) asked_at: Mutex<Instant>,
    /// The replicas have applied every write that was acknowledged before this time.
    pub(super) current_at: Mutex<Instant>,
}

/// The number and encoding of the last response, kept for retries.
#[derive(Default)]
struct LastResponse(tokio::sync::Mutex<(u64, Vec<u8>)>);

impl LastResponse {
    async fn or_next<T: Encode>(
        &self,
        number: u64,
        next: impl Future<Output = Result<T, String>>,
    ) -> io::Result<Vec<u8>> {
        let mut last = self.0.lock().await;
        if number == last.0 + 1 {
            // The response stays empty after an error, so that a retry cannot skip the failed item.
            *last = (number, Vec::new());
            last.1 = codec::encode(&next.await.map_err(io::Error::other)?)?;
        }
        if number == last.0 && !last.1.is_empty() {
            Ok(last.1.clone())
        } else {
            Err(io::Error::other(EXPORT_ABANDONED))
        }
    }
}

struct Pipe<'s>(&'s mpsc::Sender<Pieces>);

impl Write for Pipe<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(PIECE_MAX_BYTES)];
        self.0.blocking_send(Ok(Piece::Bytes(piece.to_vec()))).or(Err(io::ErrorKind::BrokenPipe))?;
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Supply {
    pub(super) fn new(images: Vec<ShardImage>, feed: Option<Arc<Feed>>, current_at: Instant) -> Self {
        let (sender, pieces) = mpsc::channel(PIECES_AHEAD);
        Self {
            unencoded: Some((images, sender)).into(),
            pieces: pieces.into(),
            feed,
            last_piece: LastResponse::default(),
            last_changes: LastResponse::default(),
            asked_at: clock::instant().into(),
            current_at: current_at.into(),
        }
    }

    pub(super) async fn piece(&self, number: u64) -> io::Result<Vec<u8>> {
        self.last_piece.or_next(number, self.next_piece()).await
    }

    pub(super) async fn changes(&self, number: u64) -> io::Result<Vec<u8>> {
        self.last_changes.or_next(number, self.next_changes()).await
    }

    pub(super) fn encode(&self, format: Format, mut covered: SlotSet) {
        let Some((mut images, sender)) = self.unencoded.lock().take() else { return };
        let feed = self.feed.clone();
        runtime::run_blocking(move || {
            images.iter_mut().for_each(|image| image.cover(&mut covered));
            let mut writer = FileWriter::fragment(Pipe(&sender)).with_dialect(format.dialect);
            let end = write_values(&mut writer, images, format, feed.as_deref()).and_then(|()| writer.end_fragment());
            // The send fails only if the export was closed.
            drop(sender.blocking_send(end.map(Piece::End).map_err(|error| error.to_string())));
        });
    }

    async fn next_piece(&self) -> Pieces {
        match timeout(HEARTBEAT, self.pieces.lock().await.recv()).await {
            Ok(piece) => piece.ok_or("encoding the values failed")?,
            Err(_elapsed) => Ok(Piece::Bytes(Vec::new())),
        }
    }

    async fn next_changes(&self) -> Result<Changes, String> {
        *self.asked_at.lock() = clock::instant();
        let age = self.current_at.lock().elapsed();
        let changes = match &self.feed {
            Some(_) if age > SILENCE_MAX => return Err("a replica has lost contact with its leader".to_owned()),
            Some(feed) => timeout(HEARTBEAT, feed.take_changes()).await.unwrap_or(Ok(Vec::new()))?,
            None => {
                sleep(HEARTBEAT).await;
                Vec::new()
            }
        };
        Ok(Changes { changes, age })
    }
}

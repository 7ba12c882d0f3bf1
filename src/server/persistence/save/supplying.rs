//! Supplies images of this node's replicas, and their later changes, to a node that writes a file of all shards.
//!
//! Pieces and changes are numbered from 1, and the last answer is kept, so a request can be repeated after a broken connection.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::contents::{Format, write_values};
use crate::codec::{self, Decode, Encode};
use crate::server::Server;
use crate::shard::{Change, Feed, Shard, ShardImage};
use crate::storage::rdb::file::{FileWriter, FragmentEnd};
use crate::types::{ShardId, SlotSet};
use crate::{clock, runtime};

/// Either node gives an export up after this time without the other.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(15);
/// A request is answered after this time although there is nothing to send.
const HEARTBEAT: Duration = Duration::from_millis(250);
const GIVEN_UP: &str = "it has given the export up";
const PIECE_MAX_BYTES: usize = 1 << 20;
/// Pieces that wait at each end.
pub(super) const PIECES_AHEAD: usize = 2;

/// It crosses the bus with the export's ID, so new variants go at the end.
#[derive(Encode, Decode)]
pub(super) enum Request {
    /// Succeeds if the node has complete replicas of these shards.
    Check(Vec<ShardId>),
    /// Takes the images, and begins a feed with this limit. The answer has their slots.
    Open(Vec<ShardId>, Option<usize>),
    /// Begins to encode the images, without these slots.
    Encode(Format, SlotSet),
    /// The answer is the [`Piece`] with this number.
    Piece(u64),
    /// Keeps the export alive. The answer is the [`Changes`] with this number.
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
    /// With these, every write that was acknowledged this long before the request has been sent.
    pub(super) age: Duration,
}

type Pieces = Result<Piece, String>;

/// The open exports, by ID.
pub(super) type Supplies = Mutex<BTreeMap<String, Arc<Supply>>>;

pub(super) struct Supply {
    unencoded: Mutex<Option<(Vec<ShardImage>, mpsc::Sender<Pieces>)>>,
    pieces: tokio::sync::Mutex<mpsc::Receiver<Pieces>>,
    feed: Option<Arc<Feed>>,
    last_piece: LastAnswer,
    last_changes: LastAnswer,
    asked_at: Mutex<Instant>,
    /// The replicas have applied what was acknowledged before this.
    current_at: Mutex<Instant>,
}

/// An encoded answer with its number.
#[derive(Default)]
struct LastAnswer(tokio::sync::Mutex<(u64, Vec<u8>)>);

impl LastAnswer {
    async fn or_next<T: Encode>(
        &self,
        number: u64,
        next: impl Future<Output = Result<T, String>>,
    ) -> io::Result<Vec<u8>> {
        let mut last = self.0.lock().await;
        if number == last.0 + 1 {
            // It stays empty after an error, so that a repetition cannot skip what has failed.
            *last = (number, Vec::new());
            last.1 = codec::encode(&next.await.map_err(io::Error::other)?)?;
        }
        if number == last.0 && !last.1.is_empty() { Ok(last.1.clone()) } else { Err(io::Error::other(GIVEN_UP)) }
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
    fn encode(&self, format: Format, mut covered: SlotSet) {
        let Some((mut images, sender)) = self.unencoded.lock().take() else { return };
        let feed = self.feed.clone();
        runtime::spawn_blocking(move || {
            images.iter_mut().for_each(|image| image.cover(&mut covered));
            let mut writer = FileWriter::fragment(Pipe(&sender)).with_dialect(format.dialect);
            let end = write_values(&mut writer, images, format, feed.as_deref()).and_then(|()| writer.end_fragment());
            // If this fails, the export is closed.
            drop(sender.blocking_send(end.map(Piece::End).map_err(|error| error.to_string())));
        });
    }

    async fn piece(&self) -> Pieces {
        match timeout(HEARTBEAT, self.pieces.lock().await.recv()).await {
            Ok(piece) => piece.ok_or("encoding the values failed")?,
            Err(_elapsed) => Ok(Piece::Bytes(Vec::new())),
        }
    }

    async fn changes(&self) -> Result<Changes, String> {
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

impl Server {
    /// Answers another node's [`Request`] with an encoded value, or with nothing and the text of an error.
    pub(in crate::server) async fn supply(self: &Arc<Self>, message: &[u8]) -> Vec<Vec<u8>> {
        self.try_supply(message).await.map_or_else(|error| vec![Vec::new(), error.to_string().into()], |it| vec![it])
    }

    async fn try_supply(self: &Arc<Self>, message: &[u8]) -> io::Result<Vec<u8>> {
        let (id, request): (String, Request) = codec::decode(message)?;
        let supplies = &self.saves.supplies;
        let open = supplies.lock().get(&id).cloned().ok_or_else(|| io::Error::other(GIVEN_UP));
        match request {
            Request::Check(shards) => drop(self.replicas_to_supply(&shards).await?),
            Request::Open(shards, limit) => return codec::encode(&self.open_supply(id, &shards, limit).await?),
            Request::Encode(format, covered) => open?.encode(format, covered),
            Request::Piece(number) => {
                let supply = open?;
                return supply.last_piece.or_next(number, supply.piece()).await;
            }
            Request::Changes(number) => {
                let supply = open?;
                return supply.last_changes.or_next(number, supply.changes()).await;
            }
            Request::Close => drop(supplies.lock().remove(&id)),
        }
        codec::encode(&())
    }

    async fn replicas_to_supply(&self, shards: &[ShardId]) -> io::Result<Vec<Arc<Shard>>> {
        self.complete_replicas(shards).await.map_err(|error| io::Error::other(format!("it answers \"{error}\"")))
    }

    async fn open_supply(
        self: &Arc<Self>,
        id: String,
        shards: &[ShardId],
        limit: Option<usize>,
    ) -> io::Result<SlotSet> {
        let (feed, begun) = (limit.map(Feed::for_other_node), clock::instant());
        // The replicas then have the other node's locks, and every transaction before them.
        let replicas = self.replicas_to_supply(shards).await?;
        let images = self.images(replicas.clone(), feed.clone()).await.map_err(io::Error::other)?;
        let (sender, pieces) = mpsc::channel(PIECES_AHEAD);
        let supply = Supply {
            unencoded: Some((images.local, sender)).into(),
            pieces: pieces.into(),
            feed,
            last_piece: LastAnswer::default(),
            last_changes: LastAnswer::default(),
            asked_at: clock::instant().into(),
            current_at: begun.into(),
        };
        self.saves.supplies.lock().insert(id.clone(), Arc::new(supply));
        runtime::spawn(Arc::clone(self).watch_supply(id, replicas));
        Ok(images.covered)
    }

    /// Ends an export that nobody asks for, and notes how current its feed is.
    async fn watch_supply(self: Arc<Self>, id: String, replicas: Vec<Arc<Shard>>) {
        loop {
            sleep(HEARTBEAT).await;
            let Some(supply) = self.saves.supplies.lock().get(&id).cloned() else { return };
            if supply.asked_at.lock().elapsed() > SILENCE_MAX {
                self.saves.supplies.lock().remove(&id);
            } else if supply.feed.is_some() {
                let (begun, all) = (clock::instant(), Vec::from_iter(replicas.iter().map(|it| it.catch_up())));
                if timeout(SILENCE_MAX, join_all(all)).await.is_ok_and(|all| !all.contains(&false)) {
                    *supply.current_at.lock() = begun;
                }
            }
        }
    }
}

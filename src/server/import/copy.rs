//! The full copy: a master's RDB file, turned into commands while it arrives.
//!
//! ```text
//! copy := "$" length CRLF file  |  "$EOF:" mark CRLF file mark         the second is diskless; the mark has 40 bytes
//! ```

use std::cell::Cell;
use std::io::{self, Read};

use bytes::{Buf, Bytes};
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc;

use super::source::{Chunk, Fault};
use crate::limits::{IMPORT_CHUNK_BYTES, IMPORT_CHUNKS_MAX};
use crate::runtime;
use crate::server::network::remote::{Remote, within};
use crate::storage::rdb::file::{FileError, FileReader, Record};
use crate::types::{Db, text};

/// Receives a copy and sends it on. Returns how many pieces of modules' data it has left out.
pub(super) async fn receive(
    remote: &mut Remote,
    master: usize,
    chunks: mpsc::Sender<Chunk>,
    value_max_bytes: u64,
) -> Result<u64, Fault> {
    let (pieces, received) = mpsc::channel(IMPORT_CHUNKS_MAX);
    let parsing = runtime::spawn_blocking(move || parse(received, master, &chunks, value_max_bytes));
    let downloading = async { download(remote, pieces).await.map_err(Fault::from) };
    let parsing = async { parsing.await.map_err(|error| Fault::Stop(error.to_string()))? };
    // The parser may fail while the source is silent.
    tokio::try_join!(downloading, parsing).map(|((), skipped)| skipped)
}

/// Reads the file and nothing behind it. Ends early when the parser has.
async fn download(remote: &mut Remote, pieces: mpsc::Sender<Bytes>) -> io::Result<()> {
    remote.skip_keepalives().await?;
    let header = remote.line().await?;
    let mark = header.strip_prefix("$EOF:").unwrap_or_default().as_bytes();
    let length = if mark.is_empty() { header.strip_prefix('$').and_then(|it| it.parse().ok()) } else { Some(u64::MAX) };
    let mut file = (&mut remote.stream).take(length.ok_or_else(|| io::Error::other(header.clone()))?);
    let mut piece = Vec::new();
    // Behind a mark the master sends nothing until it is acknowledged.
    while file.limit() > 0 && (mark.is_empty() || piece != mark) {
        piece.reserve(IMPORT_CHUNK_BYTES);
        if within(remote.timeout, file.read_buf(&mut piece)).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let may_be_mark = piece.split_off(piece.len().saturating_sub(mark.len()));
        if pieces.send(std::mem::replace(&mut piece, may_be_mark).into()).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// The file, for a thread that may block.
struct Pieces<'r> {
    received: mpsc::Receiver<Bytes>,
    piece: Bytes,
    /// The bytes that the current record may still have.
    room: &'r Cell<u64>,
}

impl Read for Pieces<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() {
            let Some(piece) = self.received.blocking_recv() else { return Ok(0) };
            self.piece = piece;
        }
        let count = (&mut self.piece).reader().read(out)?;
        let room = self.room.get().checked_sub(count as u64);
        self.room.set(room.ok_or_else(|| io::Error::other("a key and its value exceed proto-max-bulk-len"))?);
        Ok(count)
    }
}

fn parse(
    received: mpsc::Receiver<Bytes>,
    master: usize,
    chunks: &mpsc::Sender<Chunk>,
    value_max_bytes: u64,
) -> Result<u64, Fault> {
    let unreadable = |error: FileError| Fault::Stop(format!("cannot read the source's RDB file: {error}"));
    let send = |writes| {
        let sent = chunks.blocking_send(Chunk { master, writes, reaches: None });
        sent.map_err(|_| Fault::Stop("the import has stopped applying writes".to_owned()))
    };
    let room = Cell::new(value_max_bytes);
    let mut reader = FileReader::new(Pieces { received, piece: Bytes::new(), room: &room }).map_err(unreadable)?;
    let (mut writes, mut bytes, mut skipped) = (Vec::new(), 0, 0);
    while let Some(record) = reader.next_record().map_err(unreadable)? {
        room.set(value_max_bytes);
        let (db, args) = match record {
            Record::Key(entry) => (entry.db, entry.into_restore(true)),
            Record::Functions(code) => (Db(0), vec!["FUNCTION".into(), "LOAD".into(), code]),
            Record::Unsupported(db, key, what) => {
                let key = text::key(&key);
                return Err(Fault::Stop(format!("key {key} has {what}, which cannot be imported (database {})", db.0)));
            }
            Record::ModuleData => {
                skipped += 1;
                continue;
            }
            Record::Aux(..) | Record::Sizes(_) => continue,
        };
        bytes += args.iter().map(Vec::len).sum::<usize>();
        writes.push((db, args));
        if bytes >= IMPORT_CHUNK_BYTES {
            send(std::mem::take(&mut writes))?;
            bytes = 0;
        }
    }
    send(writes).map(|()| skipped)
}

//! The full sync: a master's RDB file is converted to commands as it arrives, or staged on disk first.
//!
//! ```text
//! copy := "$" length CRLF file  |  "$EOF:" mark CRLF file mark         the second is diskless; the mark has 40 bytes
//! ```

use std::cell::Cell;
use std::io::{self, BufReader, Read, Seek, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{Barrier, mpsc};

use super::source::{Chunk, Fault};
use crate::limits::{IMPORT_CHUNK_BYTES, IMPORT_CHUNKS_MAX};
use crate::runtime;
use crate::server::Server;
use crate::server::network::remote::{Remote, within};
use crate::settings::Setting;
use crate::storage::rdb::file::{FileError, FileReader, Record};
use crate::types::Db;

/// Keepalive interval while a staged file waits or loads. A master disconnects a silent replica.
const KEEPALIVE: Duration = Duration::from_millis(500);

/// Converts an RDB file to chunks of commands.
#[derive(Clone)]
pub(super) struct Parser {
    pub(super) server: Arc<Server>,
    pub(super) master: usize,
    /// If `None`, the file is only validated.
    pub(super) chunks: Option<mpsc::Sender<Chunk>>,
}

/// An RDB file's evidence of search indexes, which modules store outside the keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Indexes {
    None,
    Possible,
    Some,
}

/// Receives and parses an RDB file, and writes a copy to `stage`.
pub(super) async fn receive(
    remote: &mut Remote,
    parser: Parser,
    stage: impl Write + Send + 'static,
) -> Result<Indexes, Fault> {
    let (pieces, received) = mpsc::channel(IMPORT_CHUNKS_MAX);
    let parsing = parser.run(Box::new(Pieces { received, piece: Bytes::new(), stage }));
    let downloading = async { download(remote, pieces).await.map_err(Fault::from) };
    // Run both concurrently, so that a parse error is reported even while the source is silent.
    tokio::try_join!(downloading, parsing).map(|((), indexes)| indexes)
}

/// Receives and validates an RDB file into a temporary file. Loads it only after all masters' files are complete.
pub(super) async fn receive_staged(
    remote: &mut Remote,
    parser: Parser,
    directory: &Path,
    all_received: &Barrier,
) -> Result<Indexes, Fault> {
    let stop = |error| Fault::Stop(cannot_stage(error).to_string());
    let mut file = runtime::block_in_place(|| tempfile::tempfile_in(directory)).map_err(stop)?;
    receive(remote, Parser { chunks: None, ..parser.clone() }, file.try_clone().map_err(stop)?).await?;
    file.rewind().map_err(stop)?;
    let loading = async {
        all_received.wait().await;
        parser.run(Box::new(BufReader::with_capacity(IMPORT_CHUNK_BYTES, file))).await
    };
    let keeping_alive = async {
        tokio::time::sleep(KEEPALIVE).await;
        while remote.stream.write_all(b"\n").await.is_ok() && remote.stream.flush().await.is_ok() {
            tokio::time::sleep(KEEPALIVE).await;
        }
        // Keep loading even if the master has disconnected.
        std::future::pending().await
    };
    tokio::select! {
        loaded = loading => loaded,
        never = keeping_alive => never,
    }
}

fn cannot_stage(error: io::Error) -> io::Error {
    io::Error::other(format!(
        "cannot write the full sync to a temporary file in 'dir': {error}; free disk space, or start over with \
        REPLICAOF NO ONE FORCE and FLUSHALL"
    ))
}

/// Reads exactly the RDB file from the connection. Stops early if the parser has stopped.
async fn download(remote: &mut Remote, pieces: mpsc::Sender<Bytes>) -> io::Result<()> {
    remote.skip_keepalives().await?;
    let header = remote.line().await?;
    let mark = header.strip_prefix("$EOF:").unwrap_or_default().as_bytes();
    let length = if mark.is_empty() { header.strip_prefix('$').and_then(|it| it.parse().ok()) } else { Some(u64::MAX) };
    let mut file = (&mut remote.stream).take(length.ok_or_else(|| io::Error::other(header.clone()))?);
    let mut piece = Vec::new();
    // This cannot read past the end mark: after it, the master sends nothing until it gets an acknowledgement.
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

/// A blocking reader over the downloaded pieces, which also copies them to `stage`.
struct Pieces<W> {
    received: mpsc::Receiver<Bytes>,
    piece: Bytes,
    stage: W,
}

impl<W: Write> Read for Pieces<W> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() {
            let Some(piece) = self.received.blocking_recv() else { return Ok(0) };
            self.stage.write_all(&piece).map_err(cannot_stage)?;
            self.piece = piece;
        }
        (&mut self.piece).reader().read(out)
    }
}

/// A reader that limits the size of each record.
struct Bounded<'r> {
    file: Box<dyn Read + Send>,
    /// The bytes that the current record may still use.
    room: &'r Cell<u64>,
}

impl Read for Bounded<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read(out)?;
        let room = self.room.get().checked_sub(count as u64);
        self.room.set(room.ok_or_else(|| io::Error::other("a key and its value exceed proto-max-bulk-len"))?);
        Ok(count)
    }
}

impl Parser {
    /// Parses the file on a blocking thread. Once started, parsing continues even if the future is dropped, so
    /// cancellation never leaves a staged file half loaded.
    async fn run(self, file: Box<dyn Read + Send>) -> Result<Indexes, Fault> {
        runtime::run_blocking(move || parse(self, file)).await.map_err(|error| Fault::Stop(error.to_string()))?
    }
}

fn parse(Parser { server, master, chunks }: Parser, file: Box<dyn Read + Send>) -> Result<Indexes, Fault> {
    let value_max_bytes = server.settings.unsigned(Setting::ProtoMaxBulkLen);
    let unreadable = |error: FileError| Fault::Stop(format!("cannot read the source's RDB file: {error}"));
    let send = |writes| {
        let Some(chunks) = &chunks else { return Ok(()) };
        let sent = chunks.blocking_send(Chunk { master, writes, reaches: None });
        sent.map_err(|_| Fault::Stop("the import has stopped applying writes".to_owned()))
    };
    let room = Cell::new(value_max_bytes);
    let mut reader = FileReader::new(Bounded { file, room: &room }).map_err(unreadable)?;
    let (mut writes, mut bytes, mut indexes) = (Vec::new(), 0, Indexes::None);
    while let Some(record) = reader.next_record().map_err(unreadable)? {
        room.set(value_max_bytes);
        // A staged file is read twice, and an accepted loss must count once.
        let reports = chunks.is_some() || !server.settings.bool(Setting::AcceptDataLoss);
        if reports
            && !matches!(&record, Record::ModuleData(data) if data.has_indexes())
            && let Some(lost) = record.loss()
        {
            server.lose(format!("cannot import {lost}"))?;
        }
        let (db, args) = match record {
            Record::Key(entry) => (entry.db, entry.into_restore(true)),
            Record::Functions(code) => (Db(0), vec!["FUNCTION".into(), "LOAD".into(), code]),
            Record::Index(command) => (Db(0), command),
            Record::ModuleData(data) => {
                indexes = indexes.max(if data.has_indexes() { Indexes::Some } else { Indexes::Possible });
                continue;
            }
            Record::Unsupported(..) | Record::Aux(..) | Record::Sizes(_) => continue,
        };
        bytes += args.iter().map(Vec::len).sum::<usize>();
        writes.push((db, args));
        if bytes >= IMPORT_CHUNK_BYTES {
            send(std::mem::take(&mut writes))?;
            bytes = 0;
        }
    }
    send(writes).map(|()| indexes)
}

//! The replication link to one master: PSYNC, acknowledgements and reconnection.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{Barrier, mpsc, watch};

use super::copy::{self, Indexes, Parser};
use super::source::{Chunk, Fault, Master, Position, Source, ask, refusal};
use super::stream::Decoder;
use crate::clock;
use crate::limits::IMPORT_CHUNK_BYTES;
use crate::resp::client::push_request;
use crate::server::Server;
use crate::server::network::remote::{Remote, within};

/// The delay before reconnecting. The master's backlog must hold the writes made in the meantime.
const RECONNECT: Duration = Duration::from_millis(100);
/// Maximum interval between two acknowledgements.
const ACKNOWLEDGE: Duration = Duration::from_millis(250);

pub(super) struct Link<'a> {
    pub(super) server: &'a Arc<Server>,
    pub(super) source: &'a Source,
    pub(super) master: &'a Master,
    pub(super) number: usize,
    pub(super) chunks: &'a mpsc::Sender<Chunk>,
    /// The position up to which the sink has applied the stream.
    pub(super) applied: &'a watch::Sender<Position>,
    /// Set if this server has keys to replace. The links wait here until all of them have a complete RDB file.
    pub(super) all_received: Option<&'a Barrier>,
}

impl Link<'_> {
    /// Replicates from the master, reconnecting for as long as the stream can be resumed without a gap.
    pub(super) async fn follow(self) -> Fault {
        let mut decoder = None;
        loop {
            let Err(fault) = self.connection(&mut decoder).await;
            let (Fault::Link(problem), Some(_)) = (&fault, &decoder) else { return fault };
            if std::mem::replace(&mut self.server.import.status.lock().problem, problem.clone()) != *problem {
                tracing::warn!(master = %self.master.address, problem, "import: reconnecting to the source");
            }
            tokio::time::sleep(RECONNECT).await;
        }
    }

    async fn connection(&self, decoder: &mut Option<Decoder>) -> Result<Infallible, Fault> {
        let mut remote = self.source.connect(&self.master.address).await?;
        let port = self.server.port.to_string();
        ask(&mut remote, &["REPLCONF", "listening-port", &port, "capa", "eof", "capa", "psync2"]).await?;
        // Valkey sends field expiry only to a replica that announces this version. Redis rejects the option.
        let is_valkey = remote.call(&["REPLCONF", "version", "9.0.0"]).await?.is_ok();
        let (history, next) = match decoder {
            Some(decoder) => (decoder.position.history.clone(), (decoder.position.offset + 1).to_string()),
            None => ("?".to_owned(), "-1".to_owned()),
        };
        remote.request(&["PSYNC", &history, &next]).await?;
        remote.skip_keepalives().await?;
        let answer = remote.reply().await?.map_err(|error| refusal("PSYNC", &error.0))?;
        let strange = || Fault::Stop(format!("unexpected reply to PSYNC from the source: {answer}"));
        let words: Vec<&str> = answer.split(' ').collect();
        let decoder = match (&words[..], decoder) {
            (["CONTINUE", renamed @ ..], Some(decoder)) => {
                decoder.resume(renamed.first().copied().unwrap_or(&history));
                decoder
            }
            (["FULLRESYNC", ..], Some(_)) => {
                let problem = "the source refused a partial resync; check its repl-backlog-size and its \
                    client-output-buffer-limit for replicas";
                return Err(Fault::FullResync(problem.to_owned()));
            }
            (["FULLRESYNC", history, offset], decoder) => {
                let position =
                    Position { history: (*history).to_owned(), offset: offset.parse().map_err(|_| strange())? };
                let (server, chunks) = (Arc::clone(self.server), Some(self.chunks.clone()));
                let parser = Parser { server, master: self.number, chunks };
                let indexes = match self.all_received {
                    Some(all) => copy::receive_staged(&mut remote, parser, self.server.data_dir.path(), all).await?,
                    None => copy::receive(&mut remote, parser, io::sink()).await?,
                };
                // The masters of a cluster need not have the same indexes, so each one is asked.
                if indexes != Indexes::None {
                    let remote = self.source.connect(&self.master.address).await?;
                    super::indexes::copy(self.server, remote, indexes == Indexes::Some).await?;
                }
                decoder.insert(Decoder::new(position, self.master.slots.is_some()))
            }
            _ => return Err(strange()),
        };
        decoder.is_valkey = is_valkey;
        self.stream(remote, decoder).await
    }

    async fn stream(&self, remote: Remote, decoder: &mut Decoder) -> Result<Infallible, Fault> {
        let (mut input, mut output) = tokio::io::split(remote.stream);
        let reading = async {
            loop {
                // Reserve before decoding. With an await between decoding and sending, a failed acknowledgement could
                // cancel this future and lose the chunk.
                let room = self
                    .chunks
                    .reserve()
                    .await
                    .map_err(|_| Fault::Stop("the import has stopped applying writes".to_owned()))?;
                let writes = decoder.decode(clock::wall())?;
                decoder.losses.drain(..).try_for_each(|what| self.server.lose(what))?;
                room.send(Chunk { master: self.number, writes, reaches: Some(decoder.position.clone()) });
                decoder.input.reserve(IMPORT_CHUNK_BYTES);
                let mut bounded = (&mut input).take(IMPORT_CHUNK_BYTES as u64);
                if within(remote.timeout, bounded.read_buf(&mut decoder.input)).await? == 0 {
                    return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
                }
            }
        };
        // Acknowledge only what the shards have executed, so that WAIT on the source stays reliable.
        let acknowledging = async {
            let mut applied = self.applied.subscribe();
            loop {
                let (offset, mut request) = (applied.borrow_and_update().offset.to_string(), Vec::new());
                push_request(&mut request, &["REPLCONF", "ACK", &offset]);
                output.write_all(&request).await?;
                output.flush().await?;
                let _ = tokio::time::timeout(ACKNOWLEDGE, applied.changed()).await;
            }
        };
        tokio::select! {
            ended = reading => ended,
            ended = acknowledging => ended,
        }
    }
}

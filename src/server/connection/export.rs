//! Live export: serves a connection after SYNC or PSYNC. It gets an RDB file, and then the [`Feed`] of all later
//! changes.
//!
//! There is no backlog, so a Redis replica that reconnects gets a full sync. Unless `accept-data-loss` is set, a
//! replica that would lack a key, a write or a search index is disconnected and refused.

use std::future::{Future, poll_fn};
use std::io::{self, Read};
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};

use super::clients::Client;
use super::redis_replica::{RedisReplica, ReplicaOptions};
use super::replica_probes::Probes;
use super::session::Session;
use super::socket::Socket;
use crate::clock;
use crate::datadir::random_id;
use crate::limits::{FEED_MAX_BYTES, OUTPUT_TURN_BYTES, READ_CHUNK_BYTES};
use crate::resp::{ParseLimits, Parsed, RequestParser};
use crate::runtime::{self, block_in_place};
use crate::script::Libraries;
use crate::server::Server;
use crate::server::persistence::save::images::Scope;
use crate::settings::Setting;
use crate::shard::Feed;
use crate::storage::rdb::functions;
use crate::types::number::parse_i64;
use crate::types::text;

/// The interval between keepalives until the RDB file is ready, and then between checks for changed function libraries
/// and for a due PING. Also the back-off after a failed full sync.
const TICK: Duration = Duration::from_secs(1);
const ACK_LIMITS: ParseLimits = ParseLimits { max_args: 8, max_bulk_bytes: 64, authenticated: true };

/// How long a replica's next attempts are refused after it has failed for lack of data.
const REFUSAL: Duration = Duration::from_secs(10);
const ACCEPT: &str = "to export the rest, set accept-data-loss to yes on kvorum";

/// A replica retries every second, and each full sync reads all keys.
static REFUSALS: Mutex<Vec<Refusal>> = Mutex::new(Vec::new());

struct Refusal {
    /// The address at which the replica serves its clients.
    replica: (IpAddr, u16),
    why: String,
    until: Instant,
    /// Whether each attempt extends the refusal. A Redis that lacks a module exits on a full sync with its values.
    is_renewed: bool,
}

struct Export<'c> {
    server: &'c Arc<Server>,
    client: &'c Client,
    socket: &'c mut Socket,
    replica: &'c RedisReplica,
    options: ReplicaOptions,
    probes: Probes,
    parser: RequestParser,
    input: Vec<u8>,
}

impl RedisReplica {
    /// Returns whether the export must fail rather than leave data out. Only PSYNC claims to make a replica.
    fn refuses_loss(&self, server: &Server) -> bool {
        self.options.is_psync && !self.options.only_copy && !server.settings.bool(Setting::AcceptDataLoss)
    }

    /// Returns the server's libraries if the replica has others.
    fn newer_libraries(&self, server: &Server) -> Option<Libraries> {
        let current = server.known_scripts().libraries.clone();
        let is_same = current.iter().map(|it| it.source.id).eq(self.libraries.lock().iter().map(|it| it.source.id));
        (!is_same).then_some(current)
    }

    /// Describes a search index, which no replica gets, unless that loss is accepted.
    fn missing_index(&self, server: &Server) -> Option<String> {
        let catalog = server.catalog();
        let index = catalog.indexes().next().filter(|_| self.refuses_loss(server))?;
        Some(format!("the replica would lack the search indexes, such as {}", text::key(index.name())))
    }

    /// Returns whether the libraries or indexes have changed in a way that the export has yet to act on.
    pub(in crate::server) fn lacks_definitions(&self, server: &Server) -> bool {
        self.newer_libraries(server).is_some() || self.missing_index(server).is_some()
    }
}

/// Serves a Redis replica until its connection ends.
pub(super) async fn export(server: &Arc<Server>, session: &Session, socket: &mut Socket) {
    let (client, options) = (&*session.client, session.wishes);
    let limit = usize::try_from(server.settings.output_buffer_limits().replica.hard_bytes).ok();
    let feed = Feed::new(limit.filter(|&bytes| bytes > 0).unwrap_or(FEED_MAX_BYTES));
    let libraries = server.known_scripts().libraries.clone();
    let replica = client.replica.get_or_init(|| RedisReplica::new(options, &feed, libraries, clock::now().0));
    feed.refuse_skips(replica.refuses_loss(server));
    server.recheck_permissions(client, session.user_generation);
    if client.is_killed() {
        return;
    }
    tracing::info!(client = %client.peer, "a Redis replica requested a full sync");
    socket.output.limit(0);
    let (probes, parser) = (Probes::default(), RequestParser::new());
    let mut export = Export { server, client, socket, replica, options, probes, parser, input: Vec::new() };
    // A cluster-aware tool syncs from every primary, so it gets only this node's shards.
    let scope = if session.kind.is_member() { Scope::Only(server.own_shards()) } else { Scope::All };
    let ended = if options.is_export { export.send_snapshot().await } else { export.run(&feed, &scope).await };
    if let Err(why) = ended {
        tracing::info!(client = %client.peer, %why, "closing the connection to a Redis replica");
        client.kill();
    }
}

impl Export<'_> {
    /// Serves `kvorum export`: sends keepalives, and then an error, or `+SNAPSHOT` and an RDB file.
    async fn send_snapshot(&mut self) -> io::Result<()> {
        let (sender, mut pieces) = mpsc::channel(1);
        let (writing, mut has_begun) = (runtime::spawn(Arc::clone(self.server).stream_snapshot(sender)), false);
        loop {
            match self.attend(timeout(TICK, pieces.recv())).await? {
                Ok(Some(piece)) => {
                    if !std::mem::replace(&mut has_begun, true) {
                        self.send(b"+SNAPSHOT\r\n").await?;
                    }
                    self.send(&piece).await?;
                }
                Ok(None) => break,
                Err(_elapsed) if has_begun => {}
                Err(_elapsed) => self.send(b"\n").await?,
            }
        }
        match writing.await? {
            Err(error) if !has_begun => self.refuse(&error.to_string()).await,
            written => {
                written.inspect_err(|error| tracing::warn!(client = %self.client.peer, %error, "an export failed"))
            }
        }
    }

    async fn refuse(&mut self, why: &str) -> io::Result<()> {
        // Back off: a replica retries at once, and each attempt may lock all slots.
        self.attend(tokio::time::sleep(TICK)).await?;
        self.send(format!("-ERR full sync failed: {why}\r\n").as_bytes()).await
    }

    fn address(&self) -> (IpAddr, u16) {
        (self.client.peer.ip(), self.options.port)
    }

    /// Logs that the replica lacks data, and refuses its next attempts. Returns the reason with the next step.
    fn note_loss(&self, what: &str, is_renewed: bool) -> String {
        let pause = if is_renewed { "upgrade the replica and keep it detached for ten seconds, or " } else { "" };
        let why = format!("{what}; {pause}{ACCEPT}");
        tracing::error!(client = %self.client.peer, "the live export has failed: {why}");
        let until = Instant::now() + REFUSAL;
        REFUSALS.lock().push(Refusal { replica: self.address(), why: why.clone(), until, is_renewed });
        why
    }

    /// Returns the reason if the replica may not have a full sync now.
    fn refusal(&self) -> Option<String> {
        let (now, mut all) = (Instant::now(), REFUSALS.lock());
        all.retain(|refusal| refusal.until > now);
        if let Some(earlier) = all.iter_mut().find(|refusal| refusal.replica == self.address()) {
            if earlier.is_renewed {
                earlier.until = now + REFUSAL;
            }
            return Some(earlier.why.clone());
        }
        drop(all);
        self.replica.missing_index(self.server).map(|what| self.note_loss(&what, false))
    }

    async fn run(&mut self, feed: &Arc<Feed>, scope: &Scope) -> io::Result<()> {
        let (server, options) = (self.server, self.options);
        if let Some(why) = self.replica.refuses_loss(server).then(|| self.refusal()).flatten() {
            return self.refuse(&why).await;
        }
        let libraries = self.replica.libraries.lock().clone();
        let feed_of_copy = (!options.only_copy).then(|| Arc::clone(feed));
        let mut copying = pin!(server.copy_for_replica(libraries, options, scope, feed_of_copy));
        let copy = loop {
            match self.attend(timeout(TICK, &mut copying)).await? {
                Ok(copy) => break copy,
                Err(_elapsed) => self.send(b"\n").await?,
            }
        };
        let mut file = match copy {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                let why = self.note_loss(&error.to_string(), false);
                return self.refuse(&why).await;
            }
            Err(error) => {
                tracing::warn!(client = %self.client.peer, %error, "a full sync failed");
                return self.refuse(&error.to_string()).await;
            }
        };
        if options.is_psync {
            // Use a new replication ID: Redis takes equal IDs and offsets for equal data, and every feed starts at 0.
            self.send(format!("+FULLRESYNC {} 0\r\n", random_id()?).as_bytes()).await?;
        }
        self.send(format!("${}\r\n", file.metadata()?.len()).as_bytes()).await?;
        let mut chunk = vec![0; OUTPUT_TURN_BYTES];
        while let count @ 1.. = block_in_place(|| file.read(&mut chunk))? {
            self.send(&chunk[..count]).await?;
        }
        drop(file);
        if options.only_copy { Ok(()) } else { self.stream(feed).await }
    }

    async fn stream(&mut self, feed: &Feed) -> io::Result<()> {
        self.replica.is_online.fetch_or(!self.options.is_psync, Relaxed);
        if self.options.is_psync && !self.replica.refuses_loss(self.server) && !self.server.catalog().is_empty() {
            tracing::warn!(client = %self.client.peer, "a Redis replica does not get the search indexes");
        }
        let (mut ticked, mut pinged) = (Instant::now(), Instant::now());
        loop {
            if let Ok(bytes) = self.attend(timeout_at(ticked + TICK, feed.take())).await? {
                let bytes = bytes.map_err(io::Error::other)?;
                if self.options.is_psync {
                    self.probes.follow(&bytes, feed, self.options.is_valkey).map_err(io::Error::other)?;
                }
                self.send(&bytes).await?;
            }
            if ticked.elapsed() < TICK {
                continue;
            }
            ticked = Instant::now();
            feed.refuse_skips(self.replica.refuses_loss(self.server));
            self.replica.missing_index(self.server).map_or(Ok(()), |why| Err(io::Error::other(why)))?;
            if let Some(libraries) = self.replica.newer_libraries(self.server) {
                let payload = functions::dump(libraries.iter().map(|library| &library.source.text[..]));
                feed.push(&[b"FUNCTION", b"RESTORE", &payload, b"FLUSH"]);
                *self.replica.libraries.lock() = libraries;
            }
            if pinged.elapsed() >= self.seconds(Setting::ReplPingReplicaPeriod) {
                feed.push(&[b"PING"]);
                pinged = ticked;
            }
        }
    }

    fn seconds(&self, setting: Setting) -> Duration {
        Duration::from_secs(self.server.settings.unsigned(setting))
    }

    /// Sends bytes as fast as the replica reads them.
    async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        for chunk in bytes.chunks(OUTPUT_TURN_BYTES) {
            self.socket.output.push(chunk.to_vec());
            let patience = self.seconds(Setting::ReplTimeout);
            let sending = poll_fn(|cx| {
                let _ = self.poll_replica(cx)?;
                if self.socket.poll_send(cx).is_ready() || self.socket.is_dead {
                    return Poll::Ready(Err(io::Error::from(io::ErrorKind::BrokenPipe)));
                }
                if self.socket.output.unsent() == 0 { Poll::Ready(Ok(())) } else { Poll::Pending }
            });
            timeout(patience, sending).await??;
        }
        Ok(())
    }

    /// Awaits `work`, unless the connection ends first.
    async fn attend<T>(&mut self, work: impl Future<Output = T>) -> io::Result<T> {
        let mut work = pin!(work);
        poll_fn(|cx| {
            let _ = self.poll_replica(cx)?;
            work.as_mut().poll(cx).map(Ok)
        })
        .await
    }

    /// Reads acknowledgements and discards all other requests. Returns `Ready` only with an error.
    fn poll_replica(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.client.mailbox.poll_poked(cx).is_ready() {}
        if self.client.is_killed() || !self.server.admits(self.client) {
            return Poll::Ready(Err(io::Error::other("the client was killed, or must now authenticate")));
        }
        loop {
            self.input.reserve(READ_CHUNK_BYTES);
            if ready!(pin!(self.socket.stream.read_buf(&mut self.input)).poll(cx))? == 0 {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
            while let Parsed::Request = self.parser.parse(&self.input, &ACK_LIMITS).map_err(io::Error::other)? {
                if let [_, option, offset, ..] = self.parser.args(&self.input).collect::<Vec<_>>()[..]
                    && option.eq_ignore_ascii_case(b"ACK")
                    && let Some(offset @ 0..) = parse_i64(offset)
                {
                    while let Some(lost) = self.probes.acknowledge(offset.unsigned_abs()) {
                        if self.replica.refuses_loss(self.server) {
                            return Poll::Ready(Err(io::Error::other(self.note_loss(&lost, true))));
                        }
                        tracing::warn!(client = %self.client.peer, "{lost}");
                    }
                    self.replica.acknowledge(offset.unsigned_abs(), clock::now().0);
                }
            }
            let consumed = self.parser.consumed();
            self.input.drain(..consumed);
            self.parser.discard(consumed);
        }
    }
}

//! Live export: serves a connection after SYNC or PSYNC. It gets an RDB file, and then the [`Feed`] of all later
//! changes.
//!
//! There is no backlog, so a Redis replica that reconnects gets a full sync.

use std::future::{Future, poll_fn};
use std::io::{self, Read};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::time::{Instant, timeout, timeout_at};

use super::clients::Client;
use super::redis_replica::{RedisReplica, ReplicaOptions};
use super::session::Session;
use super::socket::Socket;
use crate::clock;
use crate::datadir::random_id;
use crate::limits::{FEED_MAX_BYTES, OUTPUT_TURN_BYTES, READ_CHUNK_BYTES};
use crate::resp::{ParseLimits, Parsed, RequestParser};
use crate::runtime::block_in_place;
use crate::script::Libraries;
use crate::server::Server;
use crate::server::persistence::save::images::Scope;
use crate::settings::Setting;
use crate::shard::Feed;
use crate::storage::rdb::functions;
use crate::types::number::parse_i64;

/// The interval between keepalives until the RDB file is ready, and then between checks for changed function libraries
/// and for a due PING. Also the back-off after a failed full sync.
const TICK: Duration = Duration::from_secs(1);
const ACK_LIMITS: ParseLimits = ParseLimits { max_args: 8, max_bulk_bytes: 64, authenticated: true };

struct Export<'c> {
    server: &'c Arc<Server>,
    client: &'c Client,
    socket: &'c mut Socket,
    replica: &'c RedisReplica,
    parser: RequestParser,
    input: Vec<u8>,
}

/// Serves a Redis replica until its connection ends.
pub(super) async fn export(server: &Arc<Server>, session: &Session, socket: &mut Socket) {
    let (client, options) = (&*session.client, session.wishes);
    let limit = usize::try_from(server.settings.output_buffer_limits().replica.hard_bytes).ok();
    let feed = Feed::new(limit.filter(|&bytes| bytes > 0).unwrap_or(FEED_MAX_BYTES));
    let replica = client.replica.get_or_init(|| RedisReplica::new(options.port, &feed, clock::now().0));
    server.recheck_permissions(client, session.user_generation);
    if client.is_killed() {
        return;
    }
    tracing::info!(client = %client.peer, "a Redis replica requested a full sync");
    socket.output.limit(0);
    let mut export = Export { server, client, socket, replica, parser: RequestParser::new(), input: Vec::new() };
    // A cluster-aware tool syncs from every primary, so it gets only this node's shards.
    let scope = if session.kind.is_member() { Scope::Only(server.own_shards()) } else { Scope::All };
    if let Err(why) = export.run(&feed, options, &scope).await {
        tracing::info!(client = %client.peer, %why, "closing the connection to a Redis replica");
        client.kill();
    }
}

impl Export<'_> {
    async fn run(&mut self, feed: &Arc<Feed>, options: ReplicaOptions, scope: &Scope) -> io::Result<()> {
        let server = self.server;
        let libraries = server.known_scripts().libraries.clone();
        let feed_of_copy = (!options.only_copy).then(|| Arc::clone(feed));
        let mut copying = pin!(server.copy_for_replica(libraries.clone(), options, scope, feed_of_copy));
        let copy = loop {
            match self.attend(timeout(TICK, &mut copying)).await? {
                Ok(copy) => break copy,
                Err(_elapsed) => self.send(b"\n").await?,
            }
        };
        let mut file = match copy {
            Ok(file) => file,
            Err(error) => {
                tracing::warn!(client = %self.client.peer, %error, "a full sync failed");
                // Back off: a replica retries at once, and each attempt may lock all slots.
                self.attend(tokio::time::sleep(TICK)).await?;
                return self.send(format!("-ERR full sync failed: {error}\r\n").as_bytes()).await;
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
        if options.only_copy { Ok(()) } else { self.stream(feed, libraries).await }
    }

    async fn stream(&mut self, feed: &Feed, mut sent: Libraries) -> io::Result<()> {
        self.replica.is_online.store(true, Relaxed);
        let (mut ticked, mut pinged) = (Instant::now(), Instant::now());
        loop {
            if let Ok(bytes) = self.attend(timeout_at(ticked + TICK, feed.take())).await? {
                self.send(&bytes.map_err(io::Error::other)?).await?;
            }
            if ticked.elapsed() < TICK {
                continue;
            }
            ticked = Instant::now();
            let libraries = self.server.known_scripts().libraries.clone();
            if !libraries.iter().map(|it| it.source.id).eq(sent.iter().map(|it| it.source.id)) {
                let payload = functions::dump(libraries.iter().map(|library| &library.source.text[..]));
                feed.push(&[b"FUNCTION", b"RESTORE", &payload, b"FLUSH"]);
                sent = libraries;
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
                    self.replica.acknowledge(offset.unsigned_abs(), clock::now().0);
                }
            }
            let consumed = self.parser.consumed();
            self.input.drain(..consumed);
            self.parser.discard(consumed);
        }
    }
}

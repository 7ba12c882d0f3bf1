//! A client's socket: unsent replies, output buffer limits, and closing the connection.

use std::future::Future;
use std::io::{self, IoSlice};
use std::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};

use super::buffers::recycle;
use super::clients::Client;
use super::send_queue::is_delivering;
use super::stream::Stream;
use crate::clock;
use crate::limits::{FAREWELL_TIMEOUT, LINGER_MAX, OUTPUT_CHUNKS_PER_WRITE, UNAUTHENTICATED_OUTPUT_MAX_BYTES};
use crate::resp::ReplyBuffer;
use crate::server::Server;

/// The minimum and maximum capacity that is reserved for the replies of a turn.
const REPLIES_RESERVE_BYTES: (usize, usize) = (256, 8 * 1024);

pub(super) enum End {
    /// No more replies are sent: the client left or exceeded a limit, the socket failed, or the shards are stopping.
    Gone,
    /// The server closes the connection after sending the last replies.
    Closed,
}

pub(super) struct Socket {
    pub(super) stream: Stream,
    pub(super) output: ReplyBuffer,
    server: Arc<Server>,
    client: Arc<Client>,
    /// When the output first exceeded the soft limit, in ms since the Unix epoch.
    soft_limit_since: Option<i64>,
    /// The size of the last replies, as an estimate for the next.
    last_replies_bytes: usize,
    /// A write has failed, so replies can no longer be delivered.
    pub(super) is_dead: bool,
}

impl Socket {
    pub(super) fn new(server: &Arc<Server>, client: &Arc<Client>, stream: Stream) -> Self {
        Self {
            stream,
            output: ReplyBuffer::default(),
            server: Arc::clone(server),
            client: Arc::clone(client),
            soft_limit_since: None,
            last_replies_bytes: 0,
            is_dead: false,
        }
    }

    /// Reserves capacity for the replies of a turn, to avoid repeated reallocation.
    #[inline]
    pub(super) fn make_room(&mut self) {
        if self.output.is_empty() {
            let (least, most) = REPLIES_RESERVE_BYTES;
            self.output.open().reserve((self.last_replies_bytes + least / 2).clamp(least, most));
        }
    }

    /// Sends as much as possible without waiting, and enforces the output buffer limits. If the client has
    /// disconnected, its replies are discarded, but the requests that it has already sent are still executed.
    pub(super) fn flush(&mut self) -> Result<(), End> {
        if self.server.drain.is_over() && self.client.replica.get().is_none() {
            return Err(End::Gone);
        }
        if self.output.is_cut() {
            return self.enforce_limits();
        }
        while self.output.unsent() > 0 {
            self.last_replies_bytes = self.output.len();
            let written = if self.output.is_one_chunk() {
                self.stream.try_write(self.output.first())
            } else {
                self.write_chunks()
            };
            match written {
                Ok(count) => {
                    self.output.advance(count, recycle);
                    let stats = &self.server.stats;
                    stats.bytes_out.add(count as u64);
                    stats.writes.add(1);
                    self.client.bytes_out.fetch_add(count as u64, Ordering::Relaxed);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.output.settle();
                    return self.enforce_limits();
                }
                Err(error) => {
                    tracing::debug!(client = %self.client.peer, %error, "writing to a client failed");
                    self.is_dead = true;
                    self.output = ReplyBuffer::default();
                    // Stop receiving too, because further requests could get no reply.
                    self.stream.close(Shutdown::Both);
                }
            }
        }
        self.soft_limit_since = None;
        recycle(self.output.take_open());
        Ok(())
    }

    #[cold]
    fn write_chunks(&mut self) -> io::Result<usize> {
        let mut slices = [IoSlice::new(&[]); OUTPUT_CHUNKS_PER_WRITE];
        let count = self.output.slices(&mut slices);
        self.stream.try_write_vectored(&slices[..count])
    }

    /// Ends the connection of a client that leaves too many replies unread.
    pub(super) fn enforce_limits(&mut self) -> Result<(), End> {
        let client = &self.client;
        let feed = if client.monitor.load(Ordering::Relaxed) { client.feed.lock().len() } else { 0 };
        let waiting = self.output.held() + feed;
        let limit = self.server.limits.output_of(client);
        let hard = limit.hard_bytes.load(Ordering::Relaxed);
        let soft = limit.soft_bytes.load(Ordering::Relaxed);
        let mut over = self.output.is_cut() || (hard > 0 && waiting > hard);
        over |= waiting > UNAUTHENTICATED_OUTPUT_MAX_BYTES && !self.server.admits(client);
        if soft > 0 && waiting > soft {
            let now = clock::now().0;
            let since = *self.soft_limit_since.get_or_insert(now);
            over |= now - since >= limit.soft_ms.load(Ordering::Relaxed);
        } else {
            self.soft_limit_since = None;
        }
        if over {
            let too_long = self.output.is_cut();
            if let Some(unsaid) = self.server.may_say(client) {
                tracing::warn!(client = %client.peer, id = client.id, waiting, too_long, unsaid, "closing a client that exceeded its output buffer limit");
            }
            self.server.stats.output_limit_disconnections.fetch_add(1, Ordering::Relaxed);
            return Err(End::Gone);
        }
        Ok(())
    }

    /// Enforces the idle timeout and the output buffer limits. An idle connection has no events of its own, so the
    /// housekeeping task wakes it for this check.
    pub(super) fn enforce_idle_and_output_limits(&mut self) -> Result<(), End> {
        let idle_ms = self.server.limits.idle_ms.load(Ordering::Relaxed);
        let silent_ms = clock::now().0 - self.client.active_ms.load(Ordering::Relaxed);
        if idle_ms > 0 && silent_ms > idle_ms && !self.client.is_listening() {
            tracing::debug!(client = %self.client.peer, "closing an idle client");
            return Err(End::Gone);
        }
        if self.output.unsent() > 0 { self.enforce_limits() } else { Ok(()) }
    }

    /// Sends output as the client reads it. Returns `Ready` only when the connection ends.
    pub(super) fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<End> {
        while self.output.unsent() > 0 {
            let _ = std::task::ready!(self.stream.poll_write_ready(cx));
            self.note_activity();
            if let Err(end) = self.flush() {
                return Poll::Ready(end);
            }
        }
        Poll::Pending
    }

    /// Awaits `work` while sending output. The work completes even if the connection ends.
    pub(super) async fn send_during<T>(&mut self, work: impl Future<Output = T>) -> (T, Result<(), End>) {
        let mut work = std::pin::pin!(work);
        let mut sent = Ok(());
        let done = std::future::poll_fn(|cx| {
            if let Poll::Ready(done) = work.as_mut().poll(cx) {
                return Poll::Ready(done);
            }
            if sent.is_ok()
                && let Poll::Ready(end) = self.poll_send(cx)
            {
                sent = Err(end);
            }
            Poll::Pending
        })
        .await;
        (done, sent)
    }

    pub(super) fn note_activity(&self) {
        self.client.active_ms.store(clock::now().0, Ordering::Relaxed);
    }

    /// Sends the last replies while the client keeps reading. `expects_input` means that some requests got no reply.
    pub(super) async fn finish(&mut self, mut expects_input: bool) {
        let mut unsent = usize::MAX;
        let mut deadline = Instant::now();
        while self.flush().is_ok() && self.output.unsent() > 0 && !self.client.is_killed() {
            if self.output.unsent() < unsent {
                unsent = self.output.unsent();
                deadline = Instant::now() + FAREWELL_TIMEOUT;
                self.note_activity();
            }
            let mut is_open = true;
            let woken = std::future::poll_fn(|cx| {
                is_open = is_open && self.poll_drop_input(cx).is_pending();
                if self.client.mailbox.poll_poked(cx).is_ready() {
                    return Poll::Ready(self.enforce_idle_and_output_limits());
                }
                self.stream.poll_write_ready(cx).map(|_| Ok(()))
            });
            if !matches!(timeout_at(deadline, woken).await, Ok(Ok(()))) {
                tracing::debug!(client = %self.client.peer, unsent, "a client did not read its final replies");
                return;
            }
        }
        if self.server.drain.has_begun() && self.output.unsent() == 0 {
            expects_input |= Box::pin(self.wait_for_delivery()).await;
        }
        if self.output.unsent() == 0 && !self.client.is_killed() && (expects_input || self.has_input()) {
            self.stream.close(Shutdown::Write);
            let lingering = std::future::poll_fn(|cx| {
                // The client may have been killed, for example to make room for another.
                let is_over = self.client.mailbox.poll_poked(cx).is_ready() && self.client.is_killed();
                if is_over { Poll::Ready(()) } else { self.poll_drop_input(cx) }
            });
            let _ = timeout(LINGER_MAX, lingering).await;
        }
    }

    /// Waits until the kernel has delivered the replies. A client that does not expect the close may send more data. A
    /// closed socket would respond with a reset, which discards undelivered replies. Returns whether the client did
    /// send more.
    async fn wait_for_delivery(&mut self) -> bool {
        const POLL: Duration = Duration::from_millis(20);
        self.stream.close(Shutdown::Write);
        let mut has_sent = false;
        loop {
            tokio::time::sleep(POLL).await;
            if self.has_input() {
                has_sent = true;
                let _ = timeout(POLL, std::future::poll_fn(|cx| self.poll_drop_input(cx))).await;
            }
            if self.stream.is_unix() || !is_delivering(self.stream.tcp()) {
                return has_sent;
            }
        }
    }

    /// Returns whether there is unread input, and discards some of it.
    fn has_input(&self) -> bool {
        matches!(self.stream.tcp().try_read(&mut [0; 64]), Ok(1..))
    }

    /// Discards input. Returns `Ready` at the end of the input.
    fn poll_drop_input(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut scratch = [0; 4096];
        loop {
            if std::task::ready!(self.stream.tcp().poll_read_ready(cx)).is_err() {
                return Poll::Ready(());
            }
            match self.stream.tcp().try_read(&mut scratch) {
                Ok(1..) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Ok(0) | Err(_) => return Poll::Ready(()),
            }
        }
    }
}

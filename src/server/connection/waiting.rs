//! A connection between turns: it waits for its socket, a command or the end of a pause, and reads new input.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use tokio::io::AsyncReadExt;

use super::buffers::fresh_buffer;
use super::input::Input;
use super::serve::Connection;
use super::socket::End;
use crate::limits::{BATCH_TARGET_BYTES, INPUT_ROOM_FACTOR, READ_CHUNK_BYTES, UNAUTHENTICATED_QUERY_MAX_BYTES};
use crate::runtime;
use crate::server::dispatch::dispatcher::drops_replies;
use crate::server::replies::Pending;

impl Connection {
    /// Awaits `work` while servicing the client's socket. Returns `Err` if the connection ends first.
    pub(super) async fn attend<T>(
        &mut self,
        work: &mut Pin<Box<dyn Future<Output = T> + Send + '_>>,
    ) -> Result<T, End> {
        self.note_buffers();
        std::future::poll_fn(|cx| {
            if let Poll::Ready(done) = work.as_mut().poll(cx) {
                return Poll::Ready(Ok(done));
            }
            let may_wait_for_ever = self.session.client.waits.load(Ordering::Relaxed);
            self.poll_client(cx, may_wait_for_ever).map(Err)
        })
        .await
    }

    /// Waits for a command and appends its reply. If the client is killed or disconnects meanwhile, the command
    /// continues in the background, except that a blocking command is cancelled.
    pub(super) async fn finish_command(&mut self, mut pending: Pending) -> Result<(), End> {
        let reply = match self.attend(&mut pending).await {
            Ok(reply) => reply,
            Err(end) => {
                let waiter = self.session.client.waiter.lock().clone();
                let Some(waiter) = waiter else {
                    runtime::spawn(pending);
                    return Err(end);
                };
                // A half-closed client can still read, so deliver an element that was already popped for it.
                waiter.end(false);
                let reply = pending.await;
                if !waiter.is_served() {
                    return Err(end);
                }
                reply
            }
        };
        self.server.counters.errors.count_in([&reply.bytes[..]]);
        if !drops_replies(&mut self.session) {
            self.socket.output.push(reply.bytes);
        }
        if self.session.closing { Err(End::Closed) } else { Ok(()) }
    }

    /// Holds back the replies of scripts and blocks until a crash of this node cannot lose their messages unnoticed. If
    /// that is impossible, ends the connection without the replies, which would count subscribers in vain.
    pub(super) async fn secure_messages(&mut self) -> Result<(), End> {
        self.session.may_have_published = !self.batches.is_empty();
        let Some(node) = self.server.cluster.clone() else { return Ok(()) };
        if Box::pin(node.secure_messages()).await {
            return Ok(());
        }
        tracing::warn!(
            client = %self.session.client.peer,
            "closing a client whose script or transaction has published, because no other node confirms the messages"
        );
        Err(End::Gone)
    }

    /// Waits until a suspended request may be able to proceed, such as after a client pause.
    pub(super) async fn wait_unpaused(&mut self) -> Result<(), End> {
        self.note_buffers();
        let server = Arc::clone(&self.server);
        let mut over = std::pin::pin!(server.wait_unpaused());
        std::future::poll_fn(|cx| match over.as_mut().poll(cx) {
            Poll::Ready(()) => Poll::Ready(Ok(())),
            Poll::Pending => self.poll_client(cx, true).map(Err),
        })
        .await
    }

    /// Services a waiting client: sends its output and enforces its limits. Returns `Ready` when the connection ends. A
    /// disconnect can be detected only by reading, so with `reads` the input is read and buffered.
    fn poll_client(&mut self, cx: &mut Context<'_>, reads: bool) -> Poll<End> {
        if reads && self.socket.is_dead {
            return Poll::Ready(End::Gone);
        }
        while self.session.client.mailbox.poll_poked(cx).is_ready() {
            if self.session.client.is_killed() {
                return Poll::Ready(End::Closed);
            }
            if self.socket.output.unsent() > 0
                && let Err(end) = self.socket.enforce_limits()
            {
                return Poll::Ready(end);
            }
        }
        if reads && self.server.drain.has_begun() {
            return Poll::Ready(End::Closed);
        }
        if reads && self.session.client.inbox.has_pushes() && !self.session.holds_pushes() {
            self.session.take_pushes(&self.server, &mut self.socket.output);
            if let Err(end) = self.flush() {
                return Poll::Ready(end);
            }
            self.note_buffers();
        }
        if let Poll::Ready(end) = self.socket.poll_send(cx) {
            return Poll::Ready(end);
        }
        while reads && self.socket.stream.poll_read_ready(cx).is_ready() {
            match self.poll_fill(cx) {
                Poll::Ready(Ok(())) => self.note_buffers(),
                Poll::Ready(Err(end)) => return Poll::Ready(end),
                Poll::Pending => break,
            }
        }
        Poll::Pending
    }

    /// Waits for input, MONITOR output or a kill, and sends pending output meanwhile.
    pub(super) async fn wait(&mut self) -> Result<(), End> {
        loop {
            if self.server.drain.has_begun() {
                return Err(End::Closed);
            }
            self.note_buffers();
            let wants_write = self.socket.output.unsent() > 0;
            let (mut poked, mut writable, mut read) = (false, false, false);
            std::future::poll_fn(|cx| {
                poked = self.session.client.mailbox.poll_poked(cx).is_ready();
                writable = wants_write && self.socket.stream.poll_write_ready(cx).is_ready();
                // Take a buffer from the pool only when there is something to read.
                if self.socket.stream.poll_read_ready(cx).is_ready() {
                    match self.poll_fill(cx) {
                        Poll::Ready(Err(end)) => return Poll::Ready(Err(end)),
                        filled => read = filled.is_ready(),
                    }
                }
                if poked || writable || read || self.socket.is_dead { Poll::Ready(Ok(())) } else { Poll::Pending }
            })
            .await?;
            if writable {
                self.socket.note_activity();
                self.flush()?;
            }
            if self.socket.is_dead && !read {
                return Err(End::Gone);
            }
            let client = &self.session.client;
            if read || client.is_killed() || client.monitor.load(Ordering::Relaxed) {
                return Ok(());
            }
            if client.inbox.has_pushes() {
                // Let runnable publishers go first, so that one write carries all their messages.
                tokio::task::yield_now().await;
                self.session.take_pushes(&self.server, &mut self.socket.output);
                self.flush()?;
            } else {
                self.socket.enforce_idle_and_output_limits()?;
            }
        }
    }

    /// Reads the available input. After a short read the runtime assumes an empty socket, which saves a system call.
    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), End>> {
        let input = self.input.get_or_insert_with(Input::take_spare);
        if input.bytes.capacity() == 0 {
            input.bytes = fresh_buffer();
        }
        input.drop_consumed();
        // A pipeline across shards runs as transactions of several round trips each, so read enough to make them large.
        if self.batches.take_were_many_driven() {
            input.bytes.reserve(BATCH_TARGET_BYTES);
        }
        // Grow the buffer as a large argument arrives, not by its announced length. The steps are large, because
        // unfilled capacity costs no memory, while each reallocation leaves the old buffer to be reclaimed.
        if input.bytes.capacity() - input.bytes.len() < READ_CHUNK_BYTES {
            let wanted = input.parser.wanted().unwrap_or(0).min(input.bytes.len() * (INPUT_ROOM_FACTOR - 1));
            input.bytes.reserve(wanted.max(READ_CHUNK_BYTES));
        }
        let read = std::pin::pin!(self.socket.stream.read_buf(&mut input.bytes)).poll(cx);
        match read {
            Poll::Ready(Ok(0)) => return Poll::Ready(Err(End::Gone)),
            Poll::Ready(Ok(count)) => {
                let stats = &self.server.stats;
                stats.bytes_in.add(count as u64);
                stats.reads.add(1);
                self.session.client.bytes_in.fetch_add(count as u64, Ordering::Relaxed);
            }
            Poll::Ready(Err(error)) => {
                tracing::debug!(client = %self.session.client.peer, %error, "reading from a client failed");
                return Poll::Ready(Err(End::Gone));
            }
            Poll::Pending => {
                Input::release(&mut self.input);
                return Poll::Pending;
            }
        }
        let kept = input.bytes.len();
        if kept > self.server.limits.query_bytes.load(Ordering::Relaxed)
            || (kept > UNAUTHENTICATED_QUERY_MAX_BYTES && !self.server.admits(&self.session.client))
        {
            if let Some(unsaid) = self.server.may_say(&self.session.client) {
                tracing::warn!(client = %self.session.client.peer, unsaid, "closing a client that exceeded the query buffer limit");
            }
            self.server.stats.query_limit_disconnections.fetch_add(1, Ordering::Relaxed);
            return Poll::Ready(Err(End::Gone));
        }
        Poll::Ready(Ok(()))
    }
}

//! The dialling side: one connection to a peer, made when something is to be sent.
//!
//! A link is idle until the first call, then dials. When the connection breaks, everything that is
//! unanswered fails, and calls fail immediately until it is time to dial again; the first call after that
//! dials. A connection on which an answer is due but nothing arrives, not even the answer to a ping, is
//! given up: TCP alone takes minutes to notice that the other side is gone.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::frame::{Body, Header, Kind, OutFrame};
use super::greeting::{self, GREETING_MAX_BYTES, GreetingError, Peer, within_step};
use super::outbox::{Outbox, Urgency, write_frames};
use super::socket::Socket;
use super::stream::{BusStream, FrameReader};
use super::{BusError, Class, PANICKED, Shared, Target};
use crate::limits::BUS_FRAME_MAX_BYTES;
use crate::runtime::spawn_on;
use crate::types::NodeId;

/// Time after a failure before the peer is dialled again; doubled with each failure in a row.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// How often a link looks whether a peer that was asked something is alive.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);
/// Silence after a request, answered in time or not, after which the connection is given up. Half of it after which
/// the peer is asked for a sign of life.
const SILENCE_MAX: Duration = Duration::from_millis(1000);
/// The same while a write waits for the peer to take bytes.
const STALLED_WRITE_MAX: Duration = Duration::from_secs(10);

type Reply = Result<Bytes, BusError>;

/// One side's view of a connection that it dials.
pub(super) struct Link {
    pub(super) target: Target,
    pub(super) class: Class,
    outbox: Outbox,
    state: Mutex<State>,
    /// Ends the connection there is.
    hang_up: tokio::sync::Notify,
    pub(super) counters: Counters,
}

/// Bytes of a connection, both ways.
#[derive(Default)]
pub(super) struct Counters {
    pub(super) bytes_in: AtomicU64,
    pub(super) bytes_out: AtomicU64,
    pub(super) frames_in: AtomicU64,
    pub(super) frames_out: AtomicU64,
}

#[derive(Default)]
struct State {
    pending: BTreeMap<u64, oneshot::Sender<Reply>>,
    last_request: u64,
    is_running: bool,
    connected: Option<(Instant, Peer)>,
    /// When the oldest request was sent after which nothing was received. Its caller may have given up since, which
    /// says nothing about the peer.
    silent_since: Option<Instant>,
    /// A write is waiting for the peer to take more bytes since.
    writing: Option<Instant>,
    retry_at: Option<Instant>,
    failures: u32,
    last_error: Option<BusError>,
    /// When a connection last ended with unanswered requests, unless the peer has answered or dialled since.
    lost_requests_at: Option<Instant>,
    /// The last wrong node that answered at the peer's address.
    wrong_node: Option<NodeId>,
}

impl State {
    /// Data has arrived from the peer. Restarts the timeout of pending requests.
    fn note_sign_of_life(&mut self) {
        self.silent_since = (!self.pending.is_empty()).then(Instant::now);
    }

    /// Leaves out of the peer's silence a time in which the link's task did not run, as behind a long command.
    fn excuse(&mut self, absence: Duration) {
        let now = Instant::now();
        for since in [&mut self.silent_since, &mut self.writing].into_iter().flatten() {
            *since = now.min(*since + absence);
        }
    }
}

impl Link {
    pub(super) fn new(target: Target, class: Class) -> Arc<Self> {
        Arc::new(Self {
            target,
            class,
            outbox: Outbox::default(),
            state: Mutex::default(),
            hang_up: tokio::sync::Notify::new(),
            counters: Counters::default(),
        })
    }

    /// Sends a request; the answer is what the returned future yields.
    pub(super) fn start(
        self: &Arc<Self>,
        shared: &Arc<Shared>,
        service: u8,
        group: u32,
        body: Body,
        urgency: Urgency,
    ) -> Result<PendingCall, BusError> {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.prepare(shared, &body)?;
        state.last_request += 1;
        let request = state.last_request;
        state.silent_since.get_or_insert_with(Instant::now);
        state.pending.insert(request, sender);
        let header = Header { kind: Kind::Request, service, group, request };
        self.outbox.push(OutFrame::new(&header, body), urgency);
        drop(state);
        Ok(PendingCall { receiver, link: Arc::downgrade(self), request })
    }

    /// Sends a frame that nobody answers. It is lost with the connection.
    pub(super) fn send(
        self: &Arc<Self>,
        shared: &Arc<Shared>,
        service: u8,
        group: u32,
        body: Body,
        urgency: Urgency,
    ) -> Result<(), BusError> {
        let state = self.prepare(shared, &body)?;
        let header = Header { kind: Kind::OneWay, service, group, request: 0 };
        self.outbox.push(OutFrame::new(&header, body), urgency);
        drop(state);
        Ok(())
    }

    /// Checks that a frame can be queued, and ensures that a connection is being opened.
    fn prepare(
        self: &Arc<Self>,
        shared: &Arc<Shared>,
        body: &Body,
    ) -> Result<parking_lot::MutexGuard<'_, State>, BusError> {
        if body.len() > BUS_FRAME_MAX_BYTES {
            return Err(BusError::TooLarge);
        }
        if shared.is_closed() {
            return Err(BusError::Closed);
        }
        let mut state = self.state.lock();
        if !state.is_running {
            if state.retry_at.is_some_and(|at| Instant::now() < at) {
                // Whatever ended the connection before: this request was not sent.
                let why = state.last_error.clone().unwrap_or(BusError::Disconnected);
                return Err(if why.is_unsent() {
                    why
                } else {
                    BusError::Unreachable(format!("{}: {why}", self.target))
                });
            }
            state.is_running = true;
            spawn_on(shared.runtime_for(self.class), Arc::clone(self).run(Arc::clone(shared)));
        }
        Ok(state)
    }

    /// Ready when less than the bound is queued.
    pub(super) fn poll_room(&self, context: &mut Context<'_>) -> Poll<()> {
        self.outbox.poll_room(context)
    }

    /// Ends the connection, and lets the next call dial immediately.
    pub(super) fn reset(&self) {
        let mut state = self.state.lock();
        state.retry_at = None;
        state.failures = 0;
        let is_running = state.is_running;
        drop(state);
        if is_running {
            self.hang_up.notify_one();
        }
    }

    /// The peer shows signs of life: the next call dials immediately.
    pub(super) fn retry_now(&self) {
        let mut state = self.state.lock();
        state.retry_at = None;
        state.failures = 0;
        state.lost_requests_at = None;
    }

    /// A loss counts only while callers keep retrying: nothing else would show that the link works again.
    pub(super) fn is_losing_requests(&self) -> bool {
        let state = self.state.lock();
        state.lost_requests_at.is_some_and(|at| !state.pending.is_empty() || at.elapsed() < 2 * BACKOFF_MAX)
    }

    pub(super) fn is_connected(&self) -> bool {
        self.state.lock().connected.is_some()
    }

    pub(super) fn connected(&self) -> Option<(Duration, Peer)> {
        self.state.lock().connected.map(|(since, peer)| (since.elapsed(), peer))
    }

    /// The node that answered the last attempt to connect, if it was not the one that was dialled.
    pub(super) fn wrong_node(&self) -> Option<NodeId> {
        let state = self.state.lock();
        let is_current = state.connected.is_none() && matches!(state.last_error, Some(BusError::Stranger(_)));
        state.wrong_node.filter(|_| is_current)
    }

    /// Why the last attempt to connect has failed, if that was in the handshake.
    pub(super) fn handshake_error(&self) -> Option<String> {
        let state = self.state.lock();
        match &state.last_error {
            Some(BusError::Stranger(why)) if state.connected.is_none() => Some(why.clone()),
            _ => None,
        }
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.outbox.queued_bytes()
    }

    async fn run(self: Arc<Self>, shared: Arc<Shared>) {
        let (mut changes, dialled) = (shared.changes(), Instant::now());
        let outcome = tokio::select! {
            outcome = self.connect_and_serve(&shared) => outcome,
            () = self.hang_up.notified() => BusError::Disconnected,
            _ = changes.changed() => BusError::Disconnected,
        };
        let pending = {
            let mut state = self.state.lock();
            let was_connected = state.connected.take().is_some();
            state.is_running = false;
            state.failures = if was_connected { 1 } else { state.failures.saturating_add(1) };
            let backoff = BACKOFF_MIN.saturating_mul(1 << state.failures.min(10).saturating_sub(1)).min(BACKOFF_MAX);
            // An attempt that has timed out has waited long enough, and a stall may end at any moment.
            state.retry_at = Some(if was_connected { Instant::now() } else { dialled } + backoff);
            state.silent_since = None;
            state.writing = None;
            state.last_error = Some(outcome.clone());
            if !state.pending.is_empty() {
                state.lost_requests_at = Some(Instant::now());
            }
            self.outbox.clear();
            std::mem::take(&mut state.pending)
        };
        tracing::debug!(target = %self.target, class = ?self.class, error = %outcome, "bus connection ended");
        for sender in pending.into_values() {
            // Who waited may have given up.
            drop(sender.send(Err(outcome.clone())));
        }
    }

    /// Returns why the connection ended.
    async fn connect_and_serve(self: &Arc<Self>, shared: &Arc<Shared>) -> BusError {
        let (reader, mut writer, peer) = match self.dial(shared).await {
            Ok(greeted) => greeted,
            Err(error) => return error,
        };
        {
            let mut state = self.state.lock();
            state.connected = Some((Instant::now(), peer));
            state.note_sign_of_life();
        }
        let writing = async {
            while let Some(frames) = self.outbox.take().await {
                self.counters.frames_out.fetch_add(frames.len() as u64, Relaxed);
                let begun = Instant::now();
                self.state.lock().writing = Some(begun);
                let go_on = || self.state.lock().writing = Some(Instant::now());
                match write_frames(&mut writer, &frames, go_on).await {
                    Ok(count) => self.counters.bytes_out.fetch_add(count, Relaxed),
                    Err(error) => return error,
                };
                let mut state = self.state.lock();
                state.writing = None;
                if begun.elapsed() > WATCH_INTERVAL {
                    // It has taken bytes all the time, and could not answer what it did not have.
                    state.note_sign_of_life();
                }
            }
            io::ErrorKind::NotConnected.into()
        };
        // One task: whatever holds up the reader holds up the watch too, which then does not blame the peer.
        let error = tokio::select! {
            error = self.read(reader) => error,
            error = writing => error,
            () = self.watch() => io::ErrorKind::TimedOut.into(),
        };
        tracing::debug!(target = %self.target, class = ?self.class, %error, "bus connection lost");
        BusError::Disconnected
    }

    async fn dial(
        &self,
        shared: &Shared,
    ) -> Result<(FrameReader<tokio::io::ReadHalf<BusStream>>, tokio::io::WriteHalf<BusStream>, Peer), BusError> {
        let unreachable = |error: io::Error| BusError::Unreachable(format!("{}: {error}", self.target));
        let address = shared.address_of(&self.target)?;
        let stranger = |why: String| {
            shared.log_stranger(&address, &why);
            BusError::Stranger(why)
        };
        let socket = within_step(Socket::connect(&address)).await.map_err(unreachable)?;
        if self.class == Class::Forward {
            socket.reset_on_close().map_err(unreachable)?;
        }
        let stream = within_step(BusStream::dialled(socket, shared.tls.as_ref())).await;
        let stream = stream.map_err(|error| match error.kind() {
            // It does not speak TLS, or its certificate is from another CA.
            io::ErrorKind::InvalidData => stranger(format!("{address}: {error}")),
            _ => unreachable(error),
        })?;
        let own = shared.own(stream.binding().map_err(unreachable)?);
        let (reader, mut writer) = tokio::io::split(stream);
        let mut reader = FrameReader::new(reader, GREETING_MAX_BYTES);
        let greeted = greeting::greet(&mut reader, &mut writer, &own, self.class).await;
        let peer = greeted.map_err(|error| match error {
            GreetingError::Io(error) => unreachable(error),
            GreetingError::Refused(why) => stranger(why),
        })?;
        if let Target::Node(wanted) = self.target
            && wanted != peer.node
        {
            self.state.lock().wrong_node = Some(peer.node);
            if peer.is_member {
                shared.note_found_instead(peer.node, wanted, &address);
            }
            return Err(stranger(format!("{address} is node {}, not {}", peer.node.0, wanted.0)));
        }
        reader.set_limit(peer.frame_max_bytes());
        Ok((reader, writer, peer))
    }

    /// Returns why there is nothing more to read.
    async fn read(&self, mut reader: FrameReader<tokio::io::ReadHalf<BusStream>>) -> io::Error {
        loop {
            let heard = |count: usize| {
                self.counters.bytes_in.fetch_add(count as u64, Relaxed);
                self.counters.frames_in.fetch_add(1, Relaxed);
                self.state.lock().note_sign_of_life();
            };
            // An answer that nobody waits for any more is not kept.
            let is_wanted = |header: &Header| self.state.lock().pending.contains_key(&header.request);
            let (header, payload) = match reader.next(heard, is_wanted).await {
                Ok(Some(frame)) => frame,
                Ok(None) => return io::ErrorKind::UnexpectedEof.into(),
                Err(error) => return error,
            };
            let text = |payload: Option<Bytes>| String::from_utf8_lossy(&payload.unwrap_or_default()).into_owned();
            let reply = match header.kind {
                Kind::Answer => payload.ok_or(BusError::Timeout),
                Kind::Refusal => Err(match text(payload) {
                    why if why == PANICKED => BusError::Panicked,
                    why => BusError::Refused(why),
                }),
                Kind::Unserved => Err(BusError::Unserved(text(payload))),
                Kind::Pong => continue,
                Kind::Hello | Kind::Request | Kind::OneWay | Kind::Ping => {
                    return io::Error::new(io::ErrorKind::InvalidData, "unexpected request on an outgoing connection");
                }
            };
            let waiting = {
                let mut state = self.state.lock();
                state.lost_requests_at = None;
                let waiting = state.pending.remove(&header.request);
                if state.pending.is_empty() {
                    state.silent_since = None;
                }
                waiting
            };
            if let Some(sender) = waiting {
                // Who waited may have given up.
                drop(sender.send(reply));
            }
        }
    }

    /// Ends when the peer has been silent for too long.
    async fn watch(&self) {
        loop {
            let due = Instant::now() + WATCH_INTERVAL;
            tokio::time::sleep_until(due).await;
            let silence = {
                let mut state = self.state.lock();
                state.excuse(due.elapsed());
                if state.writing.is_some_and(|since| since.elapsed() > STALLED_WRITE_MAX) {
                    return;
                }
                if state.writing.is_some() {
                    continue;
                }
                state.silent_since.map_or(Duration::ZERO, |since| since.elapsed())
            };
            if silence >= SILENCE_MAX {
                return;
            }
            if silence >= SILENCE_MAX / 2 {
                self.outbox.push(OutFrame::new(&Header::plain(Kind::Ping), Body::default()), Urgency::Now);
            }
        }
    }
}

/// A request that was sent; yields the answer. Dropped, it forgets the answer.
pub struct PendingCall {
    receiver: oneshot::Receiver<Reply>,
    link: Weak<Link>,
    request: u64,
}

impl Future for PendingCall {
    type Output = Reply;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Reply> {
        let reply = std::task::ready!(Pin::new(&mut self.receiver).poll(context));
        // The link has forgotten the request.
        self.link = Weak::new();
        Poll::Ready(reply.unwrap_or(Err(BusError::Disconnected)))
    }
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        if let Some(link) = self.link.upgrade() {
            link.state.lock().pending.remove(&self.request);
        }
    }
}

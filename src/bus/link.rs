//! The dialling side: one connection to a peer, opened on demand.
//!
//! A link dials on its first call. When the connection breaks, all requests in flight fail. Further calls fail at once
//! during a backoff, and the first call after it dials again.
//!
//! If a response is outstanding and nothing arrives, not even a pong, the link closes the connection. TCP alone would
//! take minutes to detect a dead peer.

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
use super::stand_in;
use super::stream::{BusStream, FrameReader};
use super::{BusError, Class, PANICKED, Shared, Target};
use crate::limits::BUS_FRAME_MAX_BYTES;
use crate::runtime::spawn_on;
use crate::types::NodeId;

/// The initial backoff after a failure. It doubles with each consecutive failure.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
const WATCH_INTERVAL: Duration = Duration::from_millis(250);
/// How long the peer may stay silent after a request before the connection is closed, even if the caller has timed out.
/// A ping is sent after half of this time.
const SILENCE_MAX: Duration = Duration::from_millis(1000);
/// How long a write may make no progress before the connection is closed.
const STALLED_WRITE_MAX: Duration = Duration::from_secs(10);

type Reply = Result<Bytes, BusError>;

/// The outgoing connection for one target and class, across reconnects.
pub(super) struct Link {
    pub(super) target: Target,
    pub(super) class: Class,
    outbox: Outbox,
    state: Mutex<State>,
    /// Closes the current connection.
    hang_up: tokio::sync::Notify,
    pub(super) counters: Counters,
}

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
    /// The start of the peer's current silence while a response is due. Cancelling a request does not reset this.
    silent_since: Option<Instant>,
    /// When the running write last made progress.
    writing: Option<Instant>,
    retry_at: Option<Instant>,
    failures: u32,
    last_error: Option<BusError>,
    /// When a connection or a dial last ended with requests pending. Cleared by a response, and by `retry_now`.
    lost_requests_at: Option<Instant>,
    /// The node found at the peer's address instead of the peer, if that is why the last failed handshake failed.
    wrong_node: Option<NodeId>,
}

impl State {
    /// Restarts the silence timer, because the peer has shown activity.
    fn note_sign_of_life(&mut self) {
        self.silent_since = (!self.pending.is_empty()).then(Instant::now);
    }

    /// Does not count `absence` against the peer: this task could not run then, for example behind a slow command.
    fn discount_pause(&mut self, absence: Duration) {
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

    /// Queues a request, and returns a future for its response.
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

    /// Queues a one-way message. It is lost if the connection breaks.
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
                // Always report that this request was not sent, whatever ended the previous connection.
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

    pub(super) fn poll_room(&self, context: &mut Context<'_>) -> Poll<()> {
        self.outbox.poll_room(context)
    }

    /// Clears the backoff, and closes any connection. Closing it starts a new backoff.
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

    /// Clears the backoff, so that the next call dials at once, and forgets any loss of requests.
    pub(super) fn retry_now(&self) {
        let mut state = self.state.lock();
        state.retry_at = None;
        state.failures = 0;
        state.lost_requests_at = None;
    }

    /// Returns whether a connection or a dial ended with requests pending, and the peer has not responded or dialled
    /// since. An old loss counts only while a request is pending, because an unused link cannot show its recovery.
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

    /// Returns the node that the last dial found at the peer's address instead of the peer.
    pub(super) fn wrong_node(&self) -> Option<NodeId> {
        let state = self.state.lock();
        let is_current = state.connected.is_none() && matches!(state.last_error, Some(BusError::Stranger(_)));
        state.wrong_node.filter(|_| is_current)
    }

    /// Returns the error of the last connection attempt, if it failed in the handshake.
    pub(super) fn handshake_error(&self) -> Option<String> {
        let state = self.state.lock();
        match &state.last_error {
            Some(BusError::Stranger(why)) if state.connected.is_none() => Some(why.clone()),
            _ => None,
        }
    }

    /// Restarts the timers for silence and for a stalled write, because the peer reports that its workers are busy.
    pub(super) fn excuse_silence(&self) {
        let mut state = self.state.lock();
        state.note_sign_of_life();
        state.writing = state.writing.map(|_| Instant::now());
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
            // Count the backoff from the start of a failed dial, so that a dial that timed out can be retried at once.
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
            drop(sender.send(Err(outcome.clone())));
        }
    }

    /// Dials and runs the connection. Returns the error that ended it.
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
        let has_one_caller = || self.class == Class::Forward && self.state.lock().pending.len() == 1;
        let writing = async {
            while let Some(frames) = self.outbox.take(has_one_caller).await {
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
                    // A long write does not count as silence: the peer was receiving, and could not respond yet.
                    state.note_sign_of_life();
                }
            }
            io::ErrorKind::NotConnected.into()
        };
        // Run all three in one task. Whatever delays the reader then delays `watch` too, which discounts the delay.
        let error = tokio::select! {
            error = self.read(shared, reader) => error,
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
        let handshake_error = |why: String, wrong_node: Option<NodeId>| {
            self.state.lock().wrong_node = wrong_node;
            shared.log_rejection(&address, &why);
            BusError::Stranger(why)
        };
        let socket = within_step(Socket::connect(&address)).await.map_err(unreachable)?;
        if self.class == Class::Forward {
            socket.reset_on_close().map_err(unreachable)?;
        }
        let stream = within_step(BusStream::dialled(socket, shared.tls.as_ref())).await;
        let stream = stream.map_err(|error| match error.kind() {
            // For example, the peer does not use TLS, or its certificate is from another CA.
            io::ErrorKind::InvalidData => handshake_error(format!("{address}: {error}"), None),
            _ => unreachable(error),
        })?;
        let own = shared.own(stream.binding().map_err(unreachable)?);
        let (reader, mut writer) = tokio::io::split(stream);
        let mut reader = FrameReader::new(reader, GREETING_MAX_BYTES);
        let greeted = greeting::greet(&mut reader, &mut writer, &own, self.class).await;
        let peer = greeted.map_err(|error| match error {
            GreetingError::Io(error) => unreachable(error),
            GreetingError::Refused(why) => handshake_error(why, None),
        })?;
        if let Target::Node(wanted) = self.target
            && wanted != peer.node
        {
            if peer.is_member {
                shared.note_found_instead(peer.node, wanted, &address);
            }
            return Err(handshake_error(
                format!("{address} is node {}, not {}", peer.node.0, wanted.0),
                Some(peer.node),
            ));
        }
        reader.set_limit(peer.frame_max_bytes());
        Ok((reader, writer, peer))
    }

    /// Passes responses to their callers. Returns the error that ended the connection.
    async fn read(&self, shared: &Shared, mut reader: FrameReader<tokio::io::ReadHalf<BusStream>>) -> io::Error {
        loop {
            let heard = |count: usize| {
                self.counters.bytes_in.fetch_add(count as u64, Relaxed);
                self.counters.frames_in.fetch_add(1, Relaxed);
                self.state.lock().note_sign_of_life();
            };
            // Skip a large response whose caller was cancelled.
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
                Kind::Pong if header == stand_in::PONG => {
                    shared.note_workers_held_up(&self.target);
                    continue;
                }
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
                drop(sender.send(reply));
            }
        }
    }

    /// Pings a silent peer, and returns when the peer has been silent or a write has stalled for too long.
    async fn watch(&self) {
        loop {
            let due = Instant::now() + WATCH_INTERVAL;
            tokio::time::sleep_until(due).await;
            let silence = {
                let mut state = self.state.lock();
                state.discount_pause(due.elapsed());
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

/// A future for the response to a request. Dropping it discards the response, but does not cancel the request.
pub(crate) struct PendingCall {
    receiver: oneshot::Receiver<Reply>,
    link: Weak<Link>,
    request: u64,
}

impl Future for PendingCall {
    type Output = Reply;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Reply> {
        let reply = std::task::ready!(Pin::new(&mut self.receiver).poll(context));
        // The link has already removed the request, so `drop` has nothing to do.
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

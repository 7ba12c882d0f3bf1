//! The listening side: accepts and authenticates connections, passes requests to their handlers, and sends the
//! responses in completion order.

use std::collections::BTreeSet;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::io::{ReadHalf, WriteHalf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::coop::{consume_budget, has_budget_remaining};
use tokio::time::Instant;

use super::frame::{Body, Header, Kind, OutFrame};
use super::greeting::{self, GREETING_MAX_BYTES, GreetingError, Peer};
use super::link::Counters;
use super::lobby::Lobby;
use super::outbox::{Outbox, Urgency, write_frames};
use super::places::Places;
use super::socket::{Listener, Socket};
use super::stand_in::Watched;
use super::stream::{BusStream, FrameReader};
use super::{Answer, BoxFuture, Bus, Class, Incoming, PANICKED, Shared};
use crate::limits::{
    BUS_CONNECTIONS_MAX, BUS_FRAME_MAX_BYTES, BUS_GREETING_MAX, BUS_GREETINGS_MAX, BUS_GUEST_QUEUE_MAX_BYTES,
    BUS_GUEST_REQUESTS_IN_FLIGHT_MAX, BUS_GUEST_STAYS_MAX, BUS_GUESTS_MAX, BUS_INBOUND_SILENCE_MAX,
    BUS_QUEUE_MAX_BYTES, BUS_REQUESTS_IN_FLIGHT_MAX, REMOTE_WAITS_MAX,
};
use crate::ordered::IntoTree;
use crate::runtime::{spawn_on, spawn_queued};
use crate::types::NodeId;

const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// The interval of unsolicited pongs. They are sent while the peer's pings cannot be read: behind a backlog of data,
/// while the limit on requests in flight is reached, or while the workers are blocked (`stand_in`).
pub(super) const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(250);
/// How long unsolicited pongs are sent while the limit on requests in flight is reached.
const FULL_MAX: Duration = Duration::from_secs(10);

pub(super) struct Inbound {
    pub(super) node: NodeId,
    pub(super) address: SocketAddr,
    pub(super) class: Class,
    pub(super) since: Instant,
    pub(super) counters: Counters,
    /// When data last arrived, in ms after `since`.
    heard_ms: AtomicU64,
    /// When the current backlog of input began, in ms after `since`. `u64::MAX` while the reader is waiting for input.
    behind_since_ms: AtomicU64,
    /// Calls of `end_forwarding_of_silent_nodes` since data last arrived. Unlike time, this stops in a paused process.
    silent_checks: AtomicU32,
    outbox: Outbox,
    /// Set if the connection runs on the workers. Weak, so that requests in flight do not keep the socket open.
    pub(super) watched: Weak<Watched>,
    /// Whether the peer is in the same cluster. If not, this is a guest connection: one node has no cluster yet.
    is_member: bool,
    has_ended: Arc<watch::Sender<bool>>,
}

impl Inbound {
    /// Returns whether the peer has sent data recently. Nodes poll each other every second, whereas TCP may take a
    /// quarter of an hour to detect a dead machine.
    pub(super) fn is_alive(&self) -> bool {
        let heard = Duration::from_millis(self.heard_ms.load(Relaxed));
        self.since.elapsed().saturating_sub(heard) < BUS_INBOUND_SILENCE_MAX
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.outbox.queued_bytes()
    }

    async fn note_waits<T>(&self, reading: impl Future<Output = T>) -> T {
        let mut reading = pin!(reading);
        std::future::poll_fn(|context| {
            let polled = reading.as_mut().poll(context);
            // Pending means that there is no input only if the task has budget left: otherwise tokio forces a yield.
            if polled.is_pending() && has_budget_remaining() {
                self.behind_since_ms.store(u64::MAX, Relaxed);
            }
            polled
        })
        .await
    }

    fn answer(&self, request: &Header, answer: Answer, urgency: Urgency) {
        match answer {
            Ok(body) if body.len() > BUS_FRAME_MAX_BYTES => {
                self.reply(request, Kind::Refusal, b"the response is too large".to_vec().into(), urgency);
            }
            Ok(body) => self.reply(request, Kind::Answer, body, urgency),
            Err(why) => self.reply(request, Kind::Refusal, why.into_bytes().into(), urgency),
        }
    }

    /// Waits until the connection has room for another request in flight.
    async fn take_place(&self, places: &mut Places) -> OwnedSemaphorePermit {
        if let Some(place) = places.try_take() {
            return place;
        }
        let full_since = Instant::now();
        self.note_reader_full(true);
        let place = loop {
            tokio::select! {
                place = places.take() => break place,
                // Pings are not read during this wait, so send pongs to keep the peer from timing out. Stop after
                // `FULL_MAX`: if no request has completed by then, it is better for the peer to reconnect.
                () = tokio::time::sleep(KEEPALIVE_INTERVAL), if full_since.elapsed() < FULL_MAX => self.pong(),
            }
        };
        self.note_reader_full(false);
        place
    }

    /// Waits while the outbox is full, which happens when the peer does not read its responses.
    async fn wait_for_room(&self) {
        let mut room = std::future::poll_fn(|context| self.outbox.poll_room(context));
        if poll_once(Pin::new(&mut room)).is_pending() {
            self.note_reader_full(true);
            room.await;
            self.note_reader_full(false);
        }
    }

    fn note_reader_full(&self, is_full: bool) {
        self.watched.upgrade().inspect(|watched| watched.is_reader_full.store(is_full, Relaxed));
    }

    fn pong(&self) {
        self.send(&Header::plain(Kind::Pong));
    }

    pub(super) fn send(&self, header: &Header) {
        self.reply(header, header.kind, Body::default(), Urgency::Now);
    }

    fn reply(&self, request: &Header, kind: Kind, body: Body, urgency: Urgency) {
        let header = Header { kind, ..*request };
        // If the outbox is closed, the connection has ended and the response is dropped.
        self.outbox.push(OutFrame::new(&header, body), urgency);
    }
}

impl Bus {
    /// Returns the age of the oldest current backlog of input on an incoming forwarding connection, if any has one.
    pub(crate) fn forward_backlog_age(&self) -> Option<Duration> {
        let age =
            |it: &Arc<Inbound>| it.since.elapsed().checked_sub(Duration::from_millis(it.behind_since_ms.load(Relaxed)));
        self.shared.inbound.lock().iter().filter(|it| it.class == Class::Forward).filter_map(age).max()
    }

    /// Closes the incoming forwarding connections of nodes that have sent nothing, on any incoming connection, during
    /// the last `calls` calls of this method.
    pub(crate) fn end_forwarding_of_silent_nodes(&self, calls: u32) {
        let all = self.shared.inbound.lock();
        let heard = all.iter().filter(|it| it.silent_checks.fetch_add(1, Relaxed) < calls);
        let heard: BTreeSet<NodeId> = heard.map(|it| it.node).into_set();
        for silent in all.iter().filter(|it| it.is_member && it.class == Class::Forward && !heard.contains(&it.node)) {
            silent.has_ended.send_replace(true);
        }
    }
}

struct ConnectionLimits {
    /// Connections that have not completed the handshake.
    greetings: Arc<Lobby>,
    guests: Arc<Lobby>,
    members: Semaphore,
}

pub(super) async fn accept(shared: Arc<Shared>, listener: Listener) {
    let doors = Arc::new(ConnectionLimits {
        greetings: Lobby::new(BUS_GREETINGS_MAX, BUS_GREETING_MAX),
        guests: Lobby::new(BUS_GUESTS_MAX, BUS_GUEST_STAYS_MAX),
        members: Semaphore::new(BUS_CONNECTIONS_MAX),
    });
    let mut changes = shared.changes();
    loop {
        let accepted = loop {
            tokio::select! {
                accepted = listener.accept() => break accepted,
                _ = changes.changed() => if shared.is_closed() { return },
            }
        };
        match accepted {
            Ok((socket, address)) => {
                crate::runtime::spawn(receive(Arc::clone(&shared), Arc::clone(&doors), socket, address));
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a bus connection");
                tokio::time::sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

/// Runs the handshake, and serves an admitted connection until it ends.
async fn receive(shared: Arc<Shared>, doors: Arc<ConnectionLimits>, socket: Socket, address: SocketAddr) {
    // Subscribe before the handshake, so that an identity change during the handshake also closes the connection.
    let changes = shared.changes();
    let from = address.ip();
    let place = doors.greetings.enter(from);
    let greeted = tokio::select! {
        greeted = greet(&shared, socket) => greeted,
        () = place.is_lost() => {
            return shared.log_rejection(&from.to_string(), "the peer did not complete the handshake");
        }
    };
    let (reader, writer, peer, watched) = match greeted {
        Ok(greeted) => greeted,
        Err(error) => return shared.log_rejection(&from.to_string(), &error.to_string()),
    };
    drop(place);
    let queue_max_bytes = if peer.is_member { BUS_QUEUE_MAX_BYTES } else { BUS_GUEST_QUEUE_MAX_BYTES };
    let inbound = Arc::new(Inbound {
        node: peer.node,
        address,
        class: peer.class,
        since: Instant::now(),
        counters: Counters::default(),
        heard_ms: AtomicU64::new(0),
        behind_since_ms: AtomicU64::new(u64::MAX),
        silent_checks: AtomicU32::new(0),
        outbox: Outbox::new(queue_max_bytes),
        watched: watched.as_ref().map(Arc::downgrade).unwrap_or_default(),
        is_member: peer.is_member,
        has_ended: Arc::new(watch::Sender::new(false)),
    });
    if !peer.is_member {
        let place = doors.guests.enter(from);
        tokio::select! {
            () = serve(shared, inbound, reader, writer, changes) => {}
            () = place.is_lost() => {}
        }
    } else if let Ok(_place) = doors.members.try_acquire() {
        shared.note_peer_connected(inbound.node);
        serve(shared, inbound, reader, writer, changes).await;
    } else {
        shared.log_rejection(&from.to_string(), "too many connections from other nodes");
    }
}

/// Closes and unregisters a connection on drop.
struct Listed<'a>(&'a Shared, &'a Arc<Inbound>);

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.1.outbox.close();
        self.1.has_ended.send_replace(true);
        self.0.remove_inbound(self.1);
    }
}

async fn serve(
    shared: Arc<Shared>,
    inbound: Arc<Inbound>,
    reader: FrameReader<ReadHalf<BusStream>>,
    writer: WriteHalf<BusStream>,
    mut changes: watch::Receiver<u64>,
) {
    let mut has_ended = inbound.has_ended.subscribe();
    shared.add_inbound(&inbound);
    let _listed = Listed(&shared, &inbound);
    let runtime = if inbound.is_member { shared.runtime_for(inbound.class) } else { &shared.runtime };
    // Use separate tasks, so that neither direction blocks the other.
    let (own, connection) = (Arc::clone(&shared), Arc::clone(&inbound));
    let reading = AbortOnDrop(spawn_on(runtime, async move {
        read(own, &connection, reader).await;
        // Signal the end from this task. Otherwise queued requests could start before the bus's thread notices it.
        connection.has_ended.send_replace(true);
    }));
    let writing = AbortOnDrop(spawn_on(runtime, write(Arc::clone(&inbound), writer)));
    tokio::select! {
        _ = has_ended.changed() => {}
        _ = reading => {}
        _ = writing => {}
        _ = changes.changed() => {}
    }
}

async fn write(inbound: Arc<Inbound>, mut writer: WriteHalf<BusStream>) {
    let watched = inbound.watched.upgrade();
    let note_writing = |is_writing| watched.iter().for_each(|it| it.is_writing.store(is_writing, Relaxed));
    // On the workers, responses come from the reader or the run queue, and both add all that they have in one poll.
    while let Some(frames) = inbound.outbox.take(|| inbound.class == Class::Forward).await {
        inbound.counters.frames_out.fetch_add(frames.len() as u64, Relaxed);
        note_writing(true);
        let Ok(count) = write_frames(&mut writer, &frames, || {}).await else { return };
        note_writing(false);
        inbound.counters.bytes_out.fetch_add(count, Relaxed);
    }
}

type Greeted = (FrameReader<ReadHalf<BusStream>>, WriteHalf<BusStream>, Peer, Option<Arc<Watched>>);

async fn greet(shared: &Shared, socket: Socket) -> Result<Greeted, GreetingError> {
    let mut stream = BusStream::accepted(socket, shared.tls.as_ref()).await?;
    let own = shared.own(stream.binding()?);
    let (reader, mut writer) = tokio::io::split(&mut stream);
    let mut reader = FrameReader::new(reader, GREETING_MAX_BYTES);
    let peer = greeting::answer(&mut reader, &mut writer, &own).await?;
    if own.cluster == 0 && peer.class == super::Class::Raft {
        *shared.missed_at.lock() = Some(tokio::time::Instant::now());
    }
    let buffer = reader.into_buffer();
    drop(writer);
    let workers = shared.forward_runtime.get().filter(|_| peer.is_member && peer.class == Class::Forward);
    let watched = workers.map(|workers| stream.move_to(workers).map(Watched::new)).transpose()?;
    let (reader, writer) = tokio::io::split(stream);
    Ok((FrameReader::after(buffer, reader, peer.frame_max_bytes()), writer, peer, watched))
}

async fn read(shared: Arc<Shared>, inbound: &Arc<Inbound>, mut reader: FrameReader<ReadHalf<BusStream>>) {
    let mut places = if inbound.is_member {
        Places::new(BUS_REQUESTS_IN_FLIGHT_MAX, REMOTE_WAITS_MAX)
    } else {
        Places::new(BUS_GUEST_REQUESTS_IN_FLIGHT_MAX, BUS_GUEST_REQUESTS_IN_FLIGHT_MAX)
    };
    // For unsolicited pongs: the time since which data has been arriving while this side sent nothing, and the number
    // of frames sent until then.
    let (mut arriving_since, mut frames_sent) = (Duration::ZERO, u64::MAX);
    loop {
        let count_bytes = |count: usize| {
            inbound.counters.bytes_in.fetch_add(count as u64, Relaxed);
            inbound.counters.frames_in.fetch_add(1, Relaxed);
            let (now, sent) = (inbound.since.elapsed(), inbound.counters.frames_out.load(Relaxed));
            inbound.heard_ms.store(now.as_millis() as u64, Relaxed);
            inbound.behind_since_ms.fetch_min(now.as_millis() as u64, Relaxed);
            inbound.silent_checks.store(0, Relaxed);
            if std::mem::replace(&mut frames_sent, sent) != sent {
                arriving_since = now;
            } else if now - arriving_since >= KEEPALIVE_INTERVAL && inbound.is_member {
                arriving_since = now;
                inbound.pong();
            }
        };
        let is_wanted = |header: &Header| shared.service(header.service, inbound.is_member).is_some();
        let (header, payload) = match inbound.note_waits(reader.next(count_bytes, is_wanted)).await {
            Ok(Some(frame)) => frame,
            Ok(None) => return,
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                return shared.log_rejection(&inbound.address.ip().to_string(), &error.to_string());
            }
            Err(_) => return,
        };
        // Yield regularly, because one read can deliver thousands of frames.
        consume_budget().await;
        inbound.wait_for_room().await;
        let is_request = match header.kind {
            Kind::Request => true,
            Kind::OneWay => false,
            Kind::Ping => {
                inbound.reply(&header, Kind::Pong, Body::default(), Urgency::Now);
                continue;
            }
            Kind::Hello | Kind::Answer | Kind::Refusal | Kind::Pong | Kind::Unserved => return,
        };
        let (Some(service), Some(payload)) = (shared.service(header.service, inbound.is_member), payload) else {
            if is_request {
                let why = if inbound.is_member { "no such service" } else { "not in the same cluster" };
                inbound.reply(&header, Kind::Unserved, why.as_bytes().to_vec().into(), Urgency::Now);
            }
            continue;
        };
        let urgency = service.urgency;
        let has_ended = Arc::clone(&inbound.has_ended);
        let incoming =
            Incoming { node: inbound.node, address: inbound.address, group: header.group, payload, has_ended };
        let mut handling = Handling::start(|| (service.handler)(incoming));
        // Poll once on the reader, so that requests start in the order in which they were sent.
        let first_step: Pin<&mut Handling> = Pin::new(&mut handling);
        if let Poll::Ready(answer) = poll_once(first_step) {
            if is_request {
                inbound.answer(&header, answer, urgency);
            }
            continue;
        }
        let place = if service.counts_as_in_flight { Some(inbound.take_place(&mut places).await) } else { None };
        let inbound = Arc::clone(inbound);
        let answering = async move {
            let answer = handling.await;
            if is_request {
                inbound.answer(&header, answer, urgency);
            }
            drop(place);
        };
        spawn_queued(Box::pin(answering));
    }
}

struct AbortOnDrop<T>(tokio::task::JoinHandle<T>);

impl<T> Future for AbortOnDrop<T> {
    type Output = Result<T, tokio::task::JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context)
    }
}

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// A request that is being handled. A panic in the handler or its future fails only this request.
struct Handling(BoxFuture<Answer>);

impl Handling {
    fn start(handler: impl FnOnce() -> BoxFuture<Answer>) -> Self {
        let failure = |_| -> BoxFuture<Answer> { Box::pin(std::future::ready(Err(PANICKED.to_owned()))) };
        Self(catch_unwind(AssertUnwindSafe(handler)).unwrap_or_else(failure))
    }
}

impl Future for Handling {
    type Output = Answer;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Answer> {
        let polled = catch_unwind(AssertUnwindSafe(|| self.0.as_mut().poll(context)));
        polled.unwrap_or_else(|_| Poll::Ready(Err(PANICKED.to_owned())))
    }
}

fn poll_once<T>(future: Pin<&mut impl Future<Output = T>>) -> Poll<T> {
    // A no-op waker is enough, because both callers await a pending future afterwards, which registers a real waker.
    future.poll(&mut Context::from_waker(Waker::noop()))
}

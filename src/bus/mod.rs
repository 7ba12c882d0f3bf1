//! The bus: how the nodes of a cluster talk to each other.
//!
//! One TCP connection for each peer and [`Class`], made by the side that has something to ask; the other
//! side answers on it. Requests of all groups and services share it: each carries an id, many are under
//! way at a time, and answers come back in any order. `frame` draws the bytes.
//!
//! | part | what it is |
//! |---|---|
//! | `frame` | the bytes of frames |
//! | `greeting` | how two nodes find out whether they may talk |
//! | `secret` | what they prove to each other |
//! | `lobby` | a bounded set of unauthenticated connections |
//! | `stream` | frames out of a stream, with TLS or without |
//! | `socket` | where connections come from |
//! | `tls` | who may connect, by certificate |
//! | `outbox` | the bounded queue before a connection's writer, which writes everything queued in one batch |
//! | `link` | the side that dials |
//! | `inbound` | the side that is dialled |
//! | `error` | why a call has no answer |
//! | `status`, `strangers` | connection status, and the log of refused connections |
//!
//! # Who may talk
//! Nodes that have a secret in common, and with TLS a certificate from the cluster's CA. With neither, any peer that reaches the
//! port: the server wants the loopback interface for that. Nodes of different clusters refuse each other. Where one of two is in
//! no cluster yet, the connection is a *guest's*: it reaches only services that were registered with
//! [`Bus::serve_guests`], which is how nodes join. When a node joins a cluster ([`Bus::set_identity`]),
//! all its connections are re-established.
//!
//! # What unauthenticated peers can do
//! Take one of a few hundred places for some seconds, and lose it to the next who comes; so they do not keep nodes out. Guests have still fewer places.
//! What either sends and leaves unread is bounded by a few kilobytes. A member's frame may have
//! [`BUS_FRAME_MAX_BYTES`](crate::limits::BUS_FRAME_MAX_BYTES); memory is taken for what has arrived, and only when a service wants it.
//!
//! # Newer and older nodes
//! Services, classes and forms that came with a feature level are used when it is in force (`crate::level`). Using them
//! earlier by mistake does no harm: a class that is not known is served like any other, and a request for a service that is not
//! known is answered with that ([`BusError::Unserved`]).
//!
//! # What is not promised
//! A frame may be lost with its connection, before or after it was handled: [`BusError::Disconnected`] and
//! [`BusError::Timeout`] mean that nobody knows. Nothing is sent twice. Requests of one connection *begin*
//! in the order in which they were sent: their handlers are started sequentially.

mod error;
mod frame;
mod greeting;
mod inbound;
mod link;
mod lobby;
mod outbox;
mod secret;
mod socket;
mod status;
mod strangers;
mod stream;
mod tls;

use std::any::Any;
use std::fmt;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;

pub use error::BusError;
pub use frame::Body;
pub use link::PendingCall;
pub(crate) use lobby::Lobby;
pub use outbox::Urgency;
pub use secret::Secrets;
pub use socket::Listener;
pub use status::PeerStats;
pub use tls::{Tls, TlsError};

use crate::limits::SNAPSHOT_DEFAULT_BYTES_PER_SECOND;
use crate::ordered::{ColdSort, VecMap};
use crate::runtime::RunQueue;
use crate::types::NodeId;
use error::PANICKED;
use greeting::{Binding, Own};
use inbound::Inbound;
use link::Link;
use strangers::Strangers;

/// The services of raft; see `raft::peers`. Other layers number theirs from [`SERVICE_FIRST_FREE`].
pub(crate) mod services {
    pub(crate) const APPEND: u8 = 1;
    pub(crate) const HEARTBEAT: u8 = 2;
    pub(crate) const VOTE: u8 = 3;
    pub(crate) const PRE_VOTE: u8 = 4;
    pub(crate) const TRANSFER_LEADER: u8 = 5;
    pub(crate) const SNAPSHOT: u8 = 6;
    pub(crate) const READ_INDEX: u8 = 7;
    pub(crate) const BALLOT: u8 = 8;
    pub(crate) const PRE_BALLOT: u8 = 9;
    pub(crate) const COALESCED_HEARTBEAT: u8 = 10;
}

/// The lowest service number that raft leaves to other layers.
pub const SERVICE_FIRST_FREE: u8 = 32;

/// What a connection is for. Each has its own, so that a snapshot does not hold up a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(u8)]
pub enum Class {
    /// Heartbeats, votes, probes, and other messages that are as small and as urgent.
    Raft = 0,
    /// Commands of clients, and invalidations.
    Forward = 1,
    /// Snapshots, and whatever is long.
    Bulk = 2,
    /// Published messages, which must not wait for a busy worker. The other node sees a second connection of [`Class::Forward`].
    Publish,
    /// Log entries, behind which no heartbeat may wait. The other node sees a second connection of [`Class::Raft`].
    Append,
    /// Whatever a newer node that dialled wants it for.
    Other = 255,
}

impl Class {
    fn code(self) -> u8 {
        match self {
            Class::Publish => Class::Forward as u8,
            Class::Append => Class::Raft as u8,
            other => other as u8,
        }
    }

    fn from_code(code: u8) -> Self {
        match code {
            0 => Class::Raft,
            1 => Class::Forward,
            2 => Class::Bulk,
            _ => Class::Other,
        }
    }

    /// Its name in INFO.
    pub fn name(self) -> &'static str {
        match self {
            Class::Raft | Class::Append => "raft",
            Class::Forward | Class::Publish => "forward",
            Class::Bulk => "bulk",
            Class::Other => "other",
        }
    }
}

/// Whom to call.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Target {
    /// A node, wherever [`Bus::set_address`] says that it is. Another node that answers there is refused.
    Node(NodeId),
    /// Any node that listens at `host:port`.
    Address(String),
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Node(node) => write!(f, "node {}", node.0),
            Target::Address(address) => f.write_str(address),
        }
    }
}

impl From<NodeId> for Target {
    fn from(node: NodeId) -> Self {
        Target::Node(node)
    }
}

/// A request as a service sees it.
#[derive(Clone, Debug)]
pub struct Incoming {
    /// Who asks, by its own words.
    pub node: NodeId,
    /// Where the connection comes from.
    pub address: SocketAddr,
    /// The group, or whatever the service takes it for.
    pub group: u32,
    /// The payload, a slice of a larger buffer: copy what is kept for long.
    pub payload: Bytes,
    /// Tells whether the connection has ended, so that nobody will have the answer.
    pub has_ended: Arc<watch::Sender<bool>>,
}

/// What a service returns: bytes, or why not.
pub type Answer = Result<Body, String>;
/// A future in a box, as services return it.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;
/// A service. It is called on the connection's reader, one request after the other, and so is the first
/// poll of the future it returns: neither may block or take long. The rest runs on a task of its own.
pub type Handler = Arc<dyn Fn(Incoming) -> BoxFuture<Answer> + Send + Sync>;

#[derive(Clone)]
struct Service {
    handler: Handler,
    urgency: Urgency,
    is_for_guests: bool,
    /// Its requests count towards those that a connection may have in flight.
    takes_place: bool,
}

/// What a bus is started with.
pub struct BusOptions {
    /// This node.
    pub node: NodeId,
    /// Where peers connect to.
    pub listener: Listener,
    /// The cluster; 0 when the node is in none yet.
    pub cluster: u128,
    /// How connections are encrypted, and who may make them; `None` for neither.
    pub tls: Option<Tls>,
    /// What peers have to know; nothing if it is empty.
    pub secrets: Secrets,
}

/// Who this node is to others.
#[derive(Clone, Copy)]
struct Identity {
    cluster: u128,
    node: NodeId,
}

struct Shared {
    /// Where connections are served, whichever side opens them.
    runtime: Handle,
    /// Where the connections of [`Class::Forward`] that this node dials are served instead.
    forward_runtime: OnceLock<Handle>,
    /// Runs the requests that arrive on connections of [`Class::Forward`].
    forward_queue: OnceLock<Arc<RunQueue>>,
    identity: RwLock<Identity>,
    /// Counts the changes of identity. All connections end at a change.
    changes: watch::Sender<u64>,
    closed: std::sync::atomic::AtomicBool,
    services: RwLock<VecMap<u8, Service>>,
    addresses: RwLock<VecMap<NodeId, String>>,
    overrides: RwLock<VecMap<NodeId, String>>,
    links: RwLock<VecMap<(Target, Class), Arc<Link>>>,
    inbound: Mutex<Vec<Arc<Inbound>>>,
    strangers: Mutex<Strangers>,
    /// When a guest last came with raft's messages.
    missed_at: Mutex<Option<Instant>>,
    tls: Option<Tls>,
    secrets: Secrets,
}

impl Shared {
    fn is_closed(&self) -> bool {
        self.closed.load(Relaxed)
    }

    /// Where a connection that this node dials is served.
    fn runtime_for(&self, class: Class) -> &Handle {
        self.forward_runtime.get().filter(|_| class == Class::Forward).unwrap_or(&self.runtime)
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    fn own(&self, binding: Binding) -> Own<'_> {
        let Identity { cluster, node } = *self.identity.read();
        Own { cluster, node, secrets: &self.secrets, binding }
    }

    fn address_of(&self, target: &Target) -> Result<String, BusError> {
        match target {
            Target::Address(address) => Ok(address.clone()),
            Target::Node(node) => {
                let overridden = self.overrides.read().get(node).cloned();
                let known = overridden.or_else(|| self.addresses.read().get(node).cloned());
                known.ok_or(BusError::NoAddress(node.0))
            }
        }
    }

    /// Learns the address of a member that has answered at that of another, unless it is reachable at its own.
    fn note_found_instead(&self, found: NodeId, wanted: NodeId, address: &str) {
        let target = Target::Node(found);
        let is_reachable = self.links.read().iter().any(|((to, _), link)| *to == target && link.connected().is_some());
        if !is_reachable && !self.overrides.read().contains_key(&wanted) {
            self.addresses.write().entry(found).and_modify(|known| address.clone_into(known));
        }
    }

    fn service(&self, number: u8, is_member: bool) -> Option<Service> {
        let services = self.services.read();
        services.get(&number).filter(|service| is_member || service.is_for_guests).cloned()
    }

    fn add_inbound(&self, inbound: &Arc<Inbound>) {
        self.inbound.lock().push(Arc::clone(inbound));
    }

    /// The next call to a peer dials immediately, and does not repeat why the last one failed.
    fn dial_again(&self, target: &Target) {
        for (_, link) in self.links.read().iter().filter(|((other, _), _)| other == target) {
            link.retry_now();
        }
    }

    /// A node has connected to this one: it need not be waited for any longer.
    fn is_back(&self, node: NodeId) {
        self.dial_again(&Target::Node(node));
    }

    fn remove_inbound(&self, inbound: &Arc<Inbound>) {
        self.inbound.lock().retain(|other| !Arc::ptr_eq(other, inbound));
    }
}

/// A node's end of the bus. Dropped, it is shut down.
pub struct Bus {
    shared: Arc<Shared>,
    local_address: SocketAddr,
    /// Bytes per second that snapshots may take.
    snapshot_rate: AtomicU64,
    /// Bytes of snapshots that were sent.
    snapshot_bytes: AtomicU64,
    /// When the next bytes of a snapshot may be sent.
    snapshot_free_at: Mutex<Instant>,
    /// What the layer above keeps with it.
    pub(crate) attachment: OnceLock<Arc<dyn Any + Send + Sync>>,
}

impl Bus {
    /// Starts to accept connections. Must be called on a tokio runtime.
    pub fn start(options: BusOptions) -> std::io::Result<Arc<Self>> {
        let BusOptions { node, listener, cluster, tls, secrets } = options;
        let local_address = listener.local_addr()?;
        let shared = Arc::new(Shared {
            runtime: Handle::current(),
            forward_runtime: OnceLock::new(),
            forward_queue: OnceLock::new(),
            identity: RwLock::new(Identity { cluster, node }),
            changes: watch::Sender::new(0),
            closed: Default::default(),
            services: RwLock::default(),
            addresses: RwLock::default(),
            overrides: RwLock::default(),
            links: RwLock::default(),
            inbound: Mutex::default(),
            strangers: Mutex::default(),
            missed_at: Mutex::default(),
            tls,
            secrets,
        });
        crate::runtime::spawn(inbound::accept(Arc::clone(&shared), listener));
        let snapshot_rate = AtomicU64::new(SNAPSHOT_DEFAULT_BYTES_PER_SECOND);
        let snapshot_free_at = Mutex::new(Instant::now());
        Ok(Arc::new(Self {
            shared,
            local_address,
            snapshot_rate,
            snapshot_bytes: AtomicU64::new(0),
            snapshot_free_at,
            attachment: OnceLock::new(),
        }))
    }

    /// Where it listens.
    pub fn local_address(&self) -> SocketAddr {
        self.local_address
    }

    /// The runtime it was started on: its own tasks belong there, and those of raft's groups.
    pub fn runtime(&self) -> &Handle {
        &self.shared.runtime
    }

    /// Serves the connections of [`Class::Forward`] that this node dials on the runtime of their callers, so that neither a request
    /// nor its answer wakes another thread. The first call counts.
    pub fn forward_on(&self, runtime: Handle) {
        self.shared.forward_runtime.get_or_init(|| runtime);
    }

    /// Gives the requests of [`Class::Forward`] a queue of their own, which takes turns with the runtime's other tasks. Otherwise a
    /// heartbeat waits behind all of them, and an entry can make thousands ready at once.
    pub(crate) fn queue_forwarded_requests(&self) -> std::io::Result<()> {
        RunQueue::start(self.runtime()).map(|queue| drop(self.shared.forward_queue.set(queue)))
    }

    pub(crate) fn forward_queue(&self) -> Option<&Arc<RunQueue>> {
        self.shared.forward_queue.get()
    }

    /// This node.
    pub fn node(&self) -> NodeId {
        self.shared.identity.read().node
    }

    /// When a cluster last looked for one of its members at this address, while this node was in none.
    pub fn missed_at(&self) -> Option<Instant> {
        *self.shared.missed_at.lock()
    }

    /// The cluster this node is in; 0 when in none.
    pub fn cluster(&self) -> u128 {
        self.shared.identity.read().cluster
    }

    /// The node has joined a cluster, or left it (0). All connections are re-established; what was unanswered
    /// on them fails.
    pub fn set_identity(&self, cluster: u128, node: NodeId) {
        *self.shared.identity.write() = Identity { cluster, node };
        self.shared.changes.send_modify(|count| *count += 1);
    }

    /// Says where a node is, `host:port`. A connection to another address is given up.
    pub fn set_address(&self, node: NodeId, address: &str) {
        let before = self.shared.addresses.write().insert(node, address.to_owned());
        if before.is_some_and(|before| before != address) && !self.shared.overrides.read().contains_key(&node) {
            self.reset(node);
        }
    }

    /// The same, but only of a node that nobody has placed yet: a group's membership may be older than what the
    /// cluster knows.
    pub(super) fn suggest_address(&self, node: NodeId, address: &str) {
        if !address.is_empty() {
            self.shared.addresses.write().entry(node).or_insert_with(|| address.to_owned());
        }
    }

    /// The next call to a peer dials immediately, and does not repeat why the last one failed.
    pub fn dial_again(&self, target: &Target) {
        self.shared.dial_again(target);
    }

    /// Where [`Bus::set_address`] said that a node is.
    pub fn address(&self, node: NodeId) -> Option<String> {
        self.shared.addresses.read().get(&node).cloned()
    }

    /// The other nodes whose address is known, in order.
    pub fn known_nodes(&self) -> Vec<NodeId> {
        let own = self.node();
        let mut nodes: Vec<NodeId> = self.shared.addresses.read().keys().copied().filter(|node| *node != own).collect();
        nodes.cold_sort();
        nodes
    }

    /// Forgets the address of a node that has left the cluster. Open connections to it stay until they end.
    pub fn forget(&self, node: NodeId) {
        self.shared.addresses.write().remove(&node);
    }

    /// Whether peers have to prove something: a secret or a certificate.
    pub fn is_guarded(&self) -> bool {
        self.shared.tls.is_some() || !self.shared.secrets.is_empty()
    }

    /// Reaches a node by another address than the cluster knows, through a proxy or another network. `None`
    /// takes that back. Connections to the node are given up.
    pub fn override_address(&self, node: NodeId, address: Option<String>) {
        match address {
            Some(address) => self.shared.overrides.write().insert(node, address),
            None => self.shared.overrides.write().remove(&node),
        };
        self.reset(node);
    }

    fn reset(&self, node: NodeId) {
        for (_, link) in self.shared.links.read().iter().filter(|((target, _), _)| *target == Target::Node(node)) {
            link.reset();
        }
    }

    /// Registers a service for members of the cluster. The later of two with a number counts.
    pub fn serve(&self, service: u8, handler: Handler) {
        self.register(service, Service { handler, urgency: Urgency::Now, is_for_guests: false, takes_place: true });
    }

    /// Registers a service for members whose requests wait for long. They never keep the connection from being read, so the
    /// service has to bound their number itself.
    pub(crate) fn serve_waiting(&self, service: u8, handler: Handler) {
        self.register(service, Service { handler, urgency: Urgency::Now, is_for_guests: false, takes_place: false });
    }

    /// Registers a service that also nodes in no cluster may ask, and that a node in no cluster offers.
    pub fn serve_guests(&self, service: u8, handler: Handler) {
        self.register(service, Service { handler, urgency: Urgency::Now, is_for_guests: true, takes_place: true });
    }

    /// Registers a service whose responses may be delayed briefly, to be batched with others.
    pub(crate) fn serve_gathering(&self, service: u8, handler: Handler) {
        self.register(service, Service { handler, urgency: Urgency::Gather, is_for_guests: false, takes_place: true });
    }

    fn register(&self, number: u8, service: Service) {
        self.shared.services.write().insert(number, service);
    }

    fn link(&self, target: &Target, class: Class) -> Arc<Link> {
        let key = (target.clone(), class);
        if let Some(link) = self.shared.links.read().get(&key) {
            return Arc::clone(link);
        }
        let mut links = self.shared.links.write();
        Arc::clone(links.entry(key).or_insert_with(|| Link::new(target.clone(), class)))
    }

    /// Asks, and waits for the answer. Waits too while the queue to the peer is full.
    ///
    /// # Errors
    /// See [`BusError`]; only some kinds mean that nothing was done.
    pub async fn call(
        &self,
        target: &Target,
        class: Class,
        service: u8,
        group: u32,
        payload: impl Into<Body>,
        timeout: Duration,
    ) -> Result<Bytes, BusError> {
        let asking = async {
            std::future::poll_fn(|context| self.poll_room(target, class, context)).await;
            self.start_call(target, class, service, group, payload.into(), Urgency::Now)?.await
        };
        tokio::time::timeout(timeout, asking).await.unwrap_or(Err(BusError::Timeout))
    }

    /// Sends a request without waiting: many calls can be in flight, and each future yields its own answer. It has no
    /// time-out, but fails when the connection breaks. The queue's bound is not enforced here: see
    /// [`Bus::poll_room`].
    ///
    /// # Errors
    /// When the peer was unreachable a moment ago. Otherwise the future tells.
    pub fn start_call(
        &self,
        target: &Target,
        class: Class,
        service: u8,
        group: u32,
        payload: Body,
        urgency: Urgency,
    ) -> Result<PendingCall, BusError> {
        self.link(target, class).start(&self.shared, service, group, payload, urgency)
    }

    /// Sends what nobody answers: it may be lost.
    ///
    /// # Errors
    /// When the peer was unreachable a moment ago.
    pub fn send(
        &self,
        target: &Target,
        class: Class,
        service: u8,
        group: u32,
        payload: Body,
        urgency: Urgency,
    ) -> Result<(), BusError> {
        self.link(target, class).send(&self.shared, service, group, payload, urgency)
    }

    /// Whether a request would be sent without waiting for a new connection.
    pub(crate) fn has_link(&self, target: &Target, class: Class) -> bool {
        self.link(target, class).is_connected()
    }

    /// Whether requests of a class are lost with their connections, and none has been answered since.
    pub(crate) fn is_losing_requests(&self, node: NodeId, class: Class) -> bool {
        self.shared.links.read().get(&(node.into(), class)).is_some_and(|link| link.is_losing_requests())
    }

    /// Ready when the queue to a peer is below its bound.
    pub fn poll_room(&self, target: &Target, class: Class, context: &mut Context<'_>) -> Poll<()> {
        self.link(target, class).poll_room(context)
    }

    /// Bytes per second at which this node sends snapshots, all together.
    pub fn snapshot_rate(&self) -> u64 {
        self.snapshot_rate.load(Relaxed)
    }

    /// Changes the rate at which this node sends snapshots, in bytes per second.
    pub fn set_snapshot_rate(&self, bytes_per_second: u64) {
        self.snapshot_rate.store(bytes_per_second.max(1), Relaxed);
    }

    /// Waits until as many bytes of a snapshot may be sent.
    pub(super) async fn take_snapshot_turn(&self, bytes: u64) {
        let duration = Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / self.snapshot_rate());
        let turn = {
            let mut free_at = self.snapshot_free_at.lock();
            let turn = (*free_at).max(Instant::now());
            *free_at = turn + duration;
            turn
        };
        tokio::time::sleep_until(turn).await;
        self.snapshot_bytes.fetch_add(bytes, Relaxed);
    }

    /// Bytes of snapshots that this node has sent.
    pub fn snapshot_bytes(&self) -> u64 {
        self.snapshot_bytes.load(Relaxed)
    }

    /// Closes all connections, and the listener. Calls fail from now on.
    pub fn shutdown(&self) {
        self.shared.closed.store(true, Relaxed);
        self.shared.changes.send_modify(|count| *count += 1);
    }
}

impl Drop for Bus {
    fn drop(&mut self) {
        self.shutdown();
    }
}

#[cfg(test)]
mod tests;

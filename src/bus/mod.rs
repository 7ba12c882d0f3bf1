//! The cluster bus: request/response messaging between nodes. It does not depend on raft or the cluster's state.
//!
//! # Connections
//! A node dials one TCP connection per peer and [`Class`] of messages, so that a heartbeat never waits behind bulk
//! data. The caller dials on first use (`link`), and the peer responds on the same connection (`inbound`). All groups
//! and services share it. Each request has an ID, many can be in flight, and responses arrive in any order. `frame`
//! describes the wire format. Outgoing frames wait in a bounded queue, and are written in batches (`outbox`). The
//! dialling side detects a dead peer with its own pings, because TCP would take minutes.
//!
//! The bus runs on one of raft's threads, except that forwarding connections run on the *workers*, the threads that
//! serve clients. While a slow command blocks the workers, `stand_in` tells the peers that the node is alive.
//!
//! # Delivery
//! Nothing is sent twice. When a connection breaks, a request may or may not have been handled:
//! [`BusError::Disconnected`] and [`BusError::Timeout`] mean that the outcome is unknown. The handlers for one
//! connection's requests *start* in the order in which the requests were sent. Requests that wait for long do not keep
//! later ones from being read (`places`).
//!
//! # Authentication
//! In the handshake (`greeting`), both nodes prove that they know a shared secret. With TLS, both also present a
//! certificate from the cluster's CA (`tls`). With neither, any peer that reaches the port is admitted, so the server
//! then requires the loopback interface.
//!
//! Nodes of different clusters reject each other. If either node is not in a cluster yet, the connection is a *guest*
//! connection. It can call only the services registered with [`Bus::serve_guests`], which is how nodes join. When a
//! node joins a cluster ([`Bus::set_identity`]), all its connections are re-established.
//!
//! # Limits for untrusted peers
//! A few hundred unauthenticated connections may be open, each for a few seconds, and new ones evict old ones
//! (`lobby`), so a flood cannot lock members out. Guest connections have a lower limit. Both kinds may send only frames
//! of a few kilobytes. A member's frame may be up to [`BUS_FRAME_MAX_BYTES`](crate::limits::BUS_FRAME_MAX_BYTES) long,
//! but memory is allocated only as the bytes arrive, and a large frame for an unknown service is skipped.
//!
//! # Mixed versions
//! Services, classes and formats that belong to a feature level are used only once it is in force (`crate::level`). An
//! unknown class is served like any other, and a request for an unknown service fails with [`BusError::Unserved`].
//!
//! See "The bus" in `docs/internals/cluster.md`.

mod error;
mod frame;
mod greeting;
mod inbound;
mod link;
mod lobby;
mod outbox;
mod places;
mod rejections;
mod secret;
mod socket;
mod stand_in;
mod status;
mod stream;
mod tls;

use std::any::Any;
use std::fmt;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;

pub(crate) use error::BusError;
pub(crate) use frame::Body;
pub(crate) use greeting::{UPGRADE_ADVICE, level_in_force_at};
pub(crate) use link::PendingCall;
pub(crate) use lobby::Lobby;
pub(crate) use outbox::Urgency;
pub(crate) use secret::Secrets;
pub(crate) use socket::Listener;
pub(crate) use tls::Tls;
#[cfg(test)]
pub(crate) use tls::TlsError;

use crate::limits::SNAPSHOT_DEFAULT_BYTES_PER_SECOND;
use crate::ordered::{ColdSort, VecMap};
use crate::types::NodeId;
use error::PANICKED;
use greeting::{Binding, Own};
use inbound::Inbound;
use link::Link;
use rejections::RejectionLog;

/// Raft's service numbers; see `raft::peers`. Other layers start at [`SERVICE_FIRST_FREE`].
pub(crate) mod services {
    pub(crate) const APPEND: u8 = 1;
    pub(crate) const HEARTBEAT: u8 = 2;
    // 3 is reserved: the last release still serves it.
    pub(crate) const PRE_VOTE: u8 = 4;
    pub(crate) const TRANSFER_LEADER: u8 = 5;
    pub(crate) const SNAPSHOT: u8 = 6;
    pub(crate) const READ_INDEX: u8 = 7;
    pub(crate) const BALLOT: u8 = 8;
    pub(crate) const PRE_BALLOT: u8 = 9;
    pub(crate) const COALESCED_HEARTBEAT: u8 = 10;
    pub(crate) const CONFIRM: u8 = 11;
}

/// The lowest service number that is not reserved for raft.
pub(crate) const SERVICE_FIRST_FREE: u8 = 32;

/// A class of messages. Each class has its own connection, so that a snapshot does not delay a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum Class {
    /// Heartbeats, votes, probes and other small, urgent messages.
    Raft = 0,
    /// Forwarded client commands, and most other requests.
    Forward = 1,
    /// Snapshots and other large transfers.
    Bulk = 2,
    /// Published messages, and other requests that must not wait for a busy worker of the sender. The peer sees a
    /// second connection of [`Class::Forward`].
    Publish,
    /// Log entries, which must not delay heartbeats. The peer sees a second connection of [`Class::Raft`].
    Append,
    /// Polls for cache invalidations, which must not wait for a busy worker of either node. The peer sees a second
    /// connection of [`Class::Bulk`].
    Invalidations,
    /// An unknown class, dialled by a newer node.
    Other = 255,
}

impl Class {
    fn code(self) -> u8 {
        match self {
            Class::Publish => Class::Forward as u8,
            Class::Append => Class::Raft as u8,
            Class::Invalidations => Class::Bulk as u8,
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

    pub(crate) fn name(self) -> &'static str {
        match self {
            Class::Raft | Class::Append => "raft",
            Class::Forward | Class::Publish => "forward",
            Class::Bulk | Class::Invalidations => "bulk",
            Class::Other => "other",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Target {
    /// A node, at the address given to [`Bus::set_address`]. The call fails if a different node is at that address.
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

#[derive(Clone, Debug)]
pub(crate) struct Incoming {
    /// The node ID that the sender claimed in the handshake.
    pub(crate) node: NodeId,
    pub(crate) address: SocketAddr,
    /// The raft group. Other services may use this field freely.
    pub(crate) group: u32,
    /// A slice that keeps the whole read buffer alive, so copy any part that is kept for long.
    pub(crate) payload: Bytes,
    /// Becomes true when the connection ends, after which the response cannot be delivered.
    pub(crate) has_ended: Arc<watch::Sender<bool>>,
}

/// A handler's result: the response payload, or an error message.
pub(crate) type Answer = Result<Body, String>;
pub(crate) type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;
/// A service's handler. The call and the first poll of the returned future run on the connection's reader, one request
/// at a time, so neither may block or take long. The rest runs on a separate task.
pub(crate) type Handler = Arc<dyn Fn(Incoming) -> BoxFuture<Answer> + Send + Sync>;

#[derive(Clone)]
struct Service {
    handler: Handler,
    urgency: Urgency,
    is_for_guests: bool,
    /// Whether its requests count towards the connection's limit on requests in flight.
    counts_as_in_flight: bool,
}

pub(crate) struct BusOptions {
    pub(crate) node: NodeId,
    pub(crate) listener: Listener,
    /// The cluster ID, or 0 if the node is not in a cluster yet.
    pub(crate) cluster: u128,
    /// The certificates for mutual TLS, or `None` for plain TCP.
    pub(crate) tls: Option<Tls>,
    /// The secrets of which peers must know one. If empty, no secret is required.
    pub(crate) secrets: Secrets,
    /// Reject peers that work below the last release's level, until [`Bus::note_current_level`].
    pub(crate) may_be_outdated: bool,
}

#[derive(Clone, Copy)]
struct Identity {
    cluster: u128,
    node: NodeId,
}

struct Shared {
    /// The runtime that serves incoming and outgoing connections.
    runtime: Handle,
    /// If set, serves the connections of [`Class::Forward`] instead of `runtime`.
    forward_runtime: OnceLock<Handle>,
    identity: RwLock<Identity>,
    /// Incremented when the identity changes or the bus shuts down. Every change closes all connections.
    changes: watch::Sender<u64>,
    closed: AtomicBool,
    services: RwLock<VecMap<u8, Service>>,
    addresses: RwLock<VecMap<NodeId, String>>,
    overrides: RwLock<VecMap<NodeId, String>>,
    links: RwLock<VecMap<(Target, Class), Arc<Link>>>,
    inbound: Mutex<Vec<Arc<Inbound>>>,
    rejections: Mutex<RejectionLog>,
    /// When a peer last opened a raft connection while this node was not in a cluster.
    missed_at: Mutex<Option<Instant>>,
    tls: Option<Tls>,
    secrets: Secrets,
    may_be_outdated: AtomicBool,
}

impl Shared {
    fn is_closed(&self) -> bool {
        self.closed.load(Relaxed)
    }

    fn runtime_for(&self, class: Class) -> &Handle {
        self.forward_runtime.get().filter(|_| class == Class::Forward).unwrap_or(&self.runtime)
    }

    fn note_workers_held_up(&self, peer: &Target) {
        let links = self.links.read();
        let waiting =
            links.iter().filter(|((target, class), _)| target == peer && class.code() == Class::Forward as u8);
        waiting.for_each(|(_, link)| link.excuse_silence());
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    fn own(&self, binding: Binding) -> Own<'_> {
        let Identity { cluster, node } = *self.identity.read();
        Own { cluster, node, secrets: &self.secrets, binding, may_be_outdated: self.may_be_outdated.load(Relaxed) }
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

    /// Handles a dial that reached the node `found` at the address of `wanted`. Replaces any known address of `found`
    /// with it, unless there is already an outgoing connection to `found` or the address is an override.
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

    /// Clears the backoff for a peer, so that the next call dials at once instead of returning the last error.
    fn dial_again(&self, target: &Target) {
        for (_, link) in self.links.read().iter().filter(|((other, _), _)| other == target) {
            link.retry_now();
        }
    }

    /// Clears the backoff for a node that has just connected to this one.
    fn note_peer_connected(&self, node: NodeId) {
        self.dial_again(&Target::Node(node));
    }

    fn remove_inbound(&self, inbound: &Arc<Inbound>) {
        self.inbound.lock().retain(|other| !Arc::ptr_eq(other, inbound));
    }
}

/// A node's end of the bus. Dropping it shuts it down.
pub struct Bus {
    shared: Arc<Shared>,
    local_address: SocketAddr,
    /// The rate limit for sending snapshots and migrations' images, in bytes per second.
    snapshot_rate: AtomicU64,
    snapshot_bytes: AtomicU64,
    /// When the rate limit allows the next snapshot chunk.
    snapshot_free_at: Mutex<Instant>,
    /// State that the raft layer stores with the bus.
    pub(crate) attachment: OnceLock<Arc<dyn Any + Send + Sync>>,
}

impl Bus {
    /// Starts to accept connections. Must be called on a tokio runtime.
    pub(crate) fn start(options: BusOptions) -> std::io::Result<Arc<Self>> {
        let BusOptions { node, listener, cluster, tls, secrets, may_be_outdated } = options;
        let local_address = listener.local_addr()?;
        let shared = Arc::new(Shared {
            runtime: Handle::current(),
            forward_runtime: OnceLock::new(),
            identity: RwLock::new(Identity { cluster, node }),
            changes: watch::Sender::new(0),
            closed: Default::default(),
            services: RwLock::default(),
            addresses: RwLock::default(),
            overrides: RwLock::default(),
            links: RwLock::default(),
            inbound: Mutex::default(),
            rejections: Mutex::default(),
            missed_at: Mutex::default(),
            tls,
            secrets,
            may_be_outdated: may_be_outdated.into(),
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

    pub(crate) fn local_address(&self) -> SocketAddr {
        self.local_address
    }

    /// Returns the runtime on which the bus was started. Some or all raft groups run there too.
    pub(crate) fn runtime(&self) -> &Handle {
        &self.shared.runtime
    }

    /// Serves the connections of [`Class::Forward`] on the workers' runtime, so that their requests spread over its
    /// threads, and neither a request nor its response wakes raft's threads. Only the first call has an effect.
    pub(crate) fn forward_on(&self, runtime: Handle) {
        if runtime.id() != self.runtime().id() && self.shared.forward_runtime.set(runtime.clone()).is_ok() {
            crate::runtime::spawn_on(self.runtime(), stand_in::watch(Arc::clone(&self.shared), runtime));
        }
    }

    pub(crate) fn node(&self) -> NodeId {
        self.shared.identity.read().node
    }

    /// Returns when a cluster last tried to reach a member at this address while this node was not in a cluster.
    pub(crate) fn missed_at(&self) -> Option<Instant> {
        *self.shared.missed_at.lock()
    }

    pub(crate) fn cluster(&self) -> u128 {
        self.shared.identity.read().cluster
    }

    /// Sets this node's identity after it joins a cluster. Closes all connections, failing their requests in flight.
    pub(crate) fn set_identity(&self, cluster: u128, node: NodeId) {
        *self.shared.identity.write() = Identity { cluster, node };
        self.shared.changes.send_modify(|count| *count += 1);
    }

    /// Records that the cluster has reached the last release's level. Returns whether that was not known before.
    pub(crate) fn note_current_level(&self) -> bool {
        self.shared.may_be_outdated.swap(false, Relaxed)
    }

    /// Sets a node's `host:port`. If the address has changed, closes the connections to the old one.
    pub(crate) fn set_address(&self, node: NodeId, address: &str) {
        let before = self.shared.addresses.write().insert(node, address.to_owned());
        if before.is_some_and(|before| before != address) && !self.shared.overrides.read().contains_key(&node) {
            self.reset(node);
        }
    }

    /// Sets a node's address only if none is known, because the source, a raft group's membership, may be out of date.
    pub(super) fn suggest_address(&self, node: NodeId, address: &str) {
        if !address.is_empty() {
            self.shared.addresses.write().entry(node).or_insert_with(|| address.to_owned());
        }
    }

    pub(crate) fn dial_again(&self, target: &Target) {
        self.shared.dial_again(target);
    }

    /// Returns a node's known address, ignoring any override.
    pub(crate) fn address(&self, node: NodeId) -> Option<String> {
        self.shared.addresses.read().get(&node).cloned()
    }

    /// Returns the other nodes whose address is known, sorted by ID.
    pub(crate) fn known_nodes(&self) -> Vec<NodeId> {
        let own = self.node();
        let mut nodes: Vec<NodeId> = self.shared.addresses.read().keys().copied().filter(|node| *node != own).collect();
        nodes.cold_sort();
        nodes
    }

    /// Removes the address of a node that has left the cluster. Open connections to it are not closed.
    pub(crate) fn forget(&self, node: NodeId) {
        self.shared.addresses.write().remove(&node);
    }

    /// Returns whether peers must authenticate with a secret or a certificate.
    pub(crate) fn is_guarded(&self) -> bool {
        self.shared.tls.is_some() || !self.shared.secrets.is_empty()
    }

    /// Overrides a node's address, for example to use a proxy or another network. `None` removes the override. Closes
    /// the outgoing connections to the node.
    #[cfg(test)]
    pub(crate) fn override_address(&self, node: NodeId, address: Option<String>) {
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

    /// Registers a service for members of the cluster, replacing any service with the same number.
    pub(crate) fn serve(&self, service: u8, handler: Handler) {
        self.register(
            service,
            Service { handler, urgency: Urgency::Now, is_for_guests: false, counts_as_in_flight: true },
        );
    }

    /// Registers a service for members whose requests may wait for a long time. They are exempt from the connection's
    /// limit on requests in flight, so the service must bound them itself.
    pub(crate) fn serve_waiting(&self, service: u8, handler: Handler) {
        self.register(
            service,
            Service { handler, urgency: Urgency::Now, is_for_guests: false, counts_as_in_flight: false },
        );
    }

    /// Registers a service that is also available on guest connections, where either node is not in a cluster yet.
    pub(crate) fn serve_guests(&self, service: u8, handler: Handler) {
        self.register(
            service,
            Service { handler, urgency: Urgency::Now, is_for_guests: true, counts_as_in_flight: true },
        );
    }

    /// Registers a service whose responses may be delayed briefly, to be batched with others.
    pub(crate) fn serve_batched(&self, service: u8, handler: Handler) {
        self.register(
            service,
            Service { handler, urgency: Urgency::Gather, is_for_guests: false, counts_as_in_flight: true },
        );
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

    /// Sends a request and waits for the response. Also waits while the queue to the peer is full. The request may have
    /// been handled despite an error; see `BusError::is_unsent`.
    pub(crate) async fn call(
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

    /// Queues a request and returns a future for its response, so that many calls can be in flight. The future has no
    /// timeout, but fails if the connection breaks. The queue's size limit is not enforced; see [`Bus::poll_room`].
    /// Fails at once if the link is in backoff, the request is too large or the bus is closed.
    pub(crate) fn start_call(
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

    /// Queues a one-way message, which may be lost. Fails in the same cases as `start_call`.
    pub(crate) fn send(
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

    /// Returns whether a request would be sent without waiting for a new connection.
    pub(crate) fn has_link(&self, target: &Target, class: Class) -> bool {
        self.link(target, class).is_connected()
    }

    /// Returns whether a connection or a dial of `class` recently ended with requests pending, and the peer has neither
    /// responded nor dialled since.
    pub(crate) fn is_losing_requests(&self, node: NodeId, class: Class) -> bool {
        self.shared.links.read().get(&(node.into(), class)).is_some_and(|link| link.is_losing_requests())
    }

    pub(crate) fn poll_room(&self, target: &Target, class: Class, context: &mut Context<'_>) -> Poll<()> {
        self.link(target, class).poll_room(context)
    }

    /// Returns the rate limit for all snapshots and migrations' images that this node sends, in bytes per second.
    pub(crate) fn snapshot_rate(&self) -> u64 {
        self.snapshot_rate.load(Relaxed)
    }

    pub(crate) fn set_snapshot_rate(&self, bytes_per_second: u64) {
        self.snapshot_rate.store(bytes_per_second.max(1), Relaxed);
    }

    /// Waits until the rate limit allows `bytes` of a snapshot or a migration's image to be sent.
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

    pub(crate) fn snapshot_bytes(&self) -> u64 {
        self.snapshot_bytes.load(Relaxed)
    }

    /// Closes the listener and all connections. Later calls fail.
    pub(crate) fn shutdown(&self) {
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

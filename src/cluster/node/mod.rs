//! `ClusterNode`, which holds this node's bus, its replica of the metadata and its replicas of shards.
//!
//! # Invariants
//! - A node's work follows from the metadata alone, and every step is idempotent.
//! - A node belongs to one cluster for the lifetime of its data directory.

pub(crate) mod access;
pub(super) mod addresses;
pub(super) mod allocator;
pub(crate) mod ask;
pub(super) mod closed;
pub(crate) mod errors;
pub(crate) mod lanes;
pub(crate) mod leader;
mod lifecycle;
pub(crate) mod listings;
pub(crate) mod merge;
mod open;
pub(crate) mod outage;
mod own_listing;
pub(crate) mod pause;
mod peers;
mod questions;
pub(super) mod reports;
pub(crate) mod roles;
pub mod router;
pub(super) mod services;
pub(crate) mod shard_factory;
pub(super) mod slow_peers;
pub(crate) mod subscriber;

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;

use self::closed::Closed;
use self::errors::NodeError;
use self::lifecycle::Lifecycle;
use self::listings::Listings;
use self::open::OpenReplicas;
use self::peers::Peers;
use self::router::{Heard, Target};
use self::shard_factory::ShardFactory;
use self::slow_peers::SlowPeers;
use crate::bus::{Answer, Bus};
use crate::cluster::backup::state::Backups;
use crate::cluster::capacity::state::CapacityState;
use crate::cluster::controller::state::ControllerState;
use crate::cluster::coordinator::state::CoordinatorState;
use crate::cluster::forwarding::state::ForwardingState;
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::metadata::{METADATA_GROUP, Metadata, MetadataError};
use crate::cluster::migration::state::MigrationState;
use crate::cluster::reachability::Reachability;
use crate::cluster::restore::verifier::Verifier;
use crate::cluster::shared::state::SharedState;
use crate::datadir;
use crate::level::Level;
use crate::raft::{ClusterOptions, GroupOptions, SharedLog};
use crate::runtime::{self, spawn_on};
use crate::settings::Setting;
use crate::shard::Shard;
use crate::stats::problems::{Code, Problem};
use crate::types::{NodeId, ShardId, Slot};

/// A node whose connections are still open counts as down after being silent for this long.
const DOWN_AFTER_MS: i64 = 3000;

pub struct ClusterNode {
    /// 40 hexadecimal digits.
    pub name: String,
    /// The first 16 digits of `name`.
    pub number: NodeId,
    /// A random number that differs on each start.
    pub(super) process: u64,
    pub port: u16,
    pub bus_port: u16,
    pub bus: Arc<Bus>,
    /// The runtime on which commands execute. The bus has its own, but serves `Class::Forward` connections on this one.
    pub(crate) workers: Handle,
    pub(crate) factory: ShardFactory,
    pub(super) log: Arc<SharedLog>,
    pub(super) metadata: OnceLock<Arc<Metadata>>,
    /// Set when the node starts serving other nodes.
    pub(super) server: OnceLock<Weak<dyn subscriber::Subscriber>>,
    /// Notified when the metadata has been opened.
    pub(super) joined: Notify,
    pub(crate) lifecycle: Lifecycle,
    pub shards: OpenReplicas,
    pub(super) closed: Closed,
    pub(super) peers: Peers,
    slow_peers: SlowPeers,
    pub(crate) listings: Listings,
    pub(super) reachability: Mutex<Reachability>,
    pub(crate) forwarding: ForwardingState,
    pub(super) pauses: pause::Pauses,
    pub(super) shared: SharedState,
    pub(super) capacity: CapacityState,
    /// Checks that this node's data directory has the history that the other nodes expect.
    pub(super) verifier: Verifier,
    pub(super) migration: MigrationState,
    pub(super) backups: OnceLock<Weak<Backups>>,
    pub(super) controller: ControllerState,
    pub(super) coordinator: CoordinatorState,
}

/// The process's node, or `None` on a standalone server. If the server is converted, all handles see the new node.
#[derive(Default)]
pub struct OptionalNode(Arc<OnceLock<Option<Arc<ClusterNode>>>>);

impl OptionalNode {
    /// Sets the node. A no-op if it is already set.
    pub(crate) fn set(&self, node: Arc<ClusterNode>) {
        self.0.get_or_init(|| Some(node));
    }

    pub(crate) fn share(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl std::ops::Deref for OptionalNode {
    type Target = Option<Arc<ClusterNode>>;

    #[inline]
    fn deref(&self) -> &Self::Target {
        self.0.get().unwrap_or(&None)
    }
}

impl ClusterNode {
    /// Creates a node without opening the metadata or any shard.
    pub(super) fn new(name: String, number: NodeId, port: u16, bus: Arc<Bus>, factory: ShardFactory) -> Self {
        bus.forward_on(Handle::current());
        Self {
            name,
            number,
            process: crate::clock::entropy(),
            port,
            bus_port: bus.local_address().port(),
            bus,
            workers: Handle::current(),
            log: Arc::clone(&factory.log),
            factory,
            metadata: OnceLock::new(),
            server: OnceLock::new(),
            joined: Notify::new(),
            lifecycle: Lifecycle::default(),
            shards: OpenReplicas::default(),
            closed: Closed::default(),
            peers: Peers::default(),
            slow_peers: SlowPeers::default(),
            listings: Listings::default(),
            reachability: Mutex::default(),
            forwarding: ForwardingState::default(),
            pauses: pause::Pauses::default(),
            shared: SharedState::default(),
            capacity: CapacityState::default(),
            verifier: Verifier::default(),
            migration: MigrationState::default(),
            backups: OnceLock::new(),
            controller: ControllerState::default(),
            coordinator: CoordinatorState::default(),
        }
    }

    /// Opens this node's replica of the metadata. A no-op if it is already open.
    pub(super) async fn open_metadata(&self) -> Result<(), MetadataError> {
        if self.metadata.get().is_some() {
            return Ok(());
        }
        let options = GroupOptions {
            id: METADATA_GROUP,
            node: self.number,
            dir: self.factory.dir.join("metadata"),
            log: Arc::clone(&self.log),
            cluster: Some(self.raft_options()),
        };
        let metadata = Arc::new(Metadata::open_group(options, crate::clock::entropy()).await?);
        let _ = self.metadata.set(metadata);
        self.joined.notify_waiters();
        Ok(())
    }

    pub(super) fn raft_options(&self) -> ClusterOptions {
        ClusterOptions::new(Arc::clone(&self.bus))
    }

    /// Computes a response on the worker threads, so that slow work does not block the bus.
    pub(super) async fn on_workers(&self, answering: impl Future<Output = Answer> + Send + 'static) -> Answer {
        match spawn_on(&self.workers, answering).await {
            Ok(answer) => answer,
            // Propagate the panic as if the work had run on this task.
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(error) => Err(error.to_string()),
        }
    }

    pub fn metadata(&self) -> Option<&Arc<Metadata>> {
        self.metadata.get()
    }

    /// Returns this node's copy of the cluster state, which may be stale. `None` until the node is in a cluster.
    pub fn state(&self) -> Option<Arc<ClusterState>> {
        self.metadata().map(|metadata| metadata.state()).filter(|state| state.id.is_some())
    }

    /// Returns the cluster state after a linearizable read: it includes every change committed before the call.
    pub(super) async fn current_state(&self) -> Result<Arc<ClusterState>, NodeError> {
        let metadata = self.metadata().ok_or(NodeError::NoMetadataYet)?;
        let current = metadata.group().follower_read_index().await;
        current.map_err(|_| NodeError::MetadataUnreachable)?;
        Ok(metadata.state())
    }

    pub(super) fn is_removed(&self) -> bool {
        self.lifecycle.is_removal_reported() || self.state().is_some_and(|state| state.removed.contains(&self.number))
    }

    /// Returns whether this node should hold a replica of a shard.
    pub(super) fn keeps(&self, state: &ClusterState, shard: ShardId) -> bool {
        state.holders(shard).contains(&self.number) && !self.lifecycle.is_removal_reported()
    }

    /// Whether a stored replica has yet to be opened or to replay its log. Replicas that have failed do not count.
    pub(crate) fn is_starting(&self) -> bool {
        let (state, failed) = (self.state(), self.closed.reasons());
        let is_due = |id| !failed.contains_key(&id) && state.as_ref().is_none_or(|state| self.keeps(state, id));
        self.closed.known().into_iter().any(|id| self.shard(id).map_or_else(|| is_due(id), |it| !it.has_replayed()))
    }

    pub fn shard(&self, shard: ShardId) -> Option<Arc<Shard>> {
        self.shards.get(shard)
    }

    pub fn target(&self, state: &ClusterState, shard: ShardId) -> Target {
        Target::replicated(shard, self.shard(shard), state.holders(shard), self.heard_of(shard))
    }

    /// A shard's target from the local metadata, even if no routing table has it yet. `None` for an unknown shard.
    pub(crate) fn newest_target(&self, id: ShardId) -> Option<Target> {
        let state = self.state().filter(|state| state.shards.contains_key(&id))?;
        Some(self.target(&state, id))
    }

    pub(crate) fn is_deleted(&self, id: ShardId) -> bool {
        self.state().is_some_and(|state| !state.shards.contains_key(&id))
    }

    /// Returns the shard led by this node that owns a slot or is about to take it, if any.
    pub(crate) fn leads_owner_of(&self, slot: Slot) -> Option<ShardId> {
        let has_slot =
            |shard: &Shard| shard.is_leader() && (shard.slots.owns(slot) || shard.slots.is_about_to_take(slot));
        self.shards.find(has_slot)
    }

    pub(super) fn heard_of(&self, shard: ShardId) -> Arc<Heard> {
        self.peers.heard_of(shard)
    }

    /// Describes this node's controller, replica and scrub failures for an operator.
    pub(super) fn troubles(&self) -> Vec<String> {
        let closed = self.closed.reasons().into_iter();
        let closed = closed.map(|(shard, why)| format!("its replica of shard {} is closed: {why}", shard.0));
        let mut found = self.factory.counters.scrub.problems();
        found.extend(self.shards.all().iter().filter_map(|shard| shard.damage_problem()));
        self.controller.troubles().into_iter().chain(closed).chain(found).collect()
    }

    /// Returns the problems that only this node can detect.
    pub(crate) fn own_problems(&self) -> Vec<Problem> {
        let node_timeout = Duration::from_millis(self.factory.settings.unsigned(Setting::NodeTimeout));
        let mut found = Vec::from_iter(self.troubles().iter().map(|text| Code::ReplicaFailed.with(text)));
        if self.lifecycle.is_loading() {
            found.push(Code::NotReady.with("it is starting and replies LOADING to clients; wait for it"));
        }
        found.extend(self.migration.describe_overdue(node_timeout).map(|text| Code::MigrationFailing.with(text)));
        found.extend(self.slow_link_problem());
        found.extend(self.server.get().and_then(Weak::upgrade).into_iter().flat_map(|server| server.problems()));
        found
    }

    fn slow_link_problem(&self) -> Option<Problem> {
        let (state, slow) = (self.state()?, self.reachability.lock().slow_links());
        let &(farthest, round_trip) = slow.iter().max_by_key(|(_, round_trip)| *round_trip)?;
        let others =
            if slow.len() > 1 { format!(", and {} more of its links are slow", slow.len() - 1) } else { String::new() };
        Some(Code::SlowLink.with(format_args!(
            "the link to node {} has a round trip of {} ms{others}; leases lapse beyond the supported 250 ms, so check the \
             network or move the nodes closer together",
            state.label(farthest),
            round_trip.as_millis()
        )))
    }

    /// Returns whether another node responds to probes, however busy its workers are.
    pub(in crate::cluster) fn is_running(&self, node: NodeId) -> bool {
        self.reachability.lock().is_heard(node, crate::clock::instant()) && self.bus.is_connected(node)
    }

    pub(crate) fn is_ending(&self) -> bool {
        self.lifecycle.is_ending()
    }

    pub(crate) fn is_connected(&self, node: NodeId) -> bool {
        node == self.number || self.bus.is_connected(node)
    }

    pub(crate) fn is_down(&self, node: NodeId) -> bool {
        let is_silent = || self.last_heard_ms(node).is_none_or(|at| crate::clock::now().0 - at >= DOWN_AFTER_MS);
        node != self.number && self.peers.is_away(node) && (is_silent() || !self.bus.is_connected(node))
    }

    /// Returns when another node last answered a liveness poll, or sent or answered a probe, in Unix ms.
    pub(crate) fn last_heard_ms(&self, node: NodeId) -> Option<i64> {
        self.peers.last_heard_ms(node)
    }

    /// Records the nodes' bus addresses, and passes the changed addresses of other nodes to the bus.
    pub(super) fn place(&self, nodes: impl Iterator<Item = (NodeId, String)>) {
        for (node, address) in nodes {
            if self.peers.record(node, &address) && node != self.number {
                self.bus.set_address(node, &address);
            }
        }
    }

    /// Marks the data directory so that builds that do not support `level` refuse to open it.
    pub(super) async fn require_level(&self, level: Level) -> Result<(), NodeError> {
        let level = level.known().map_err(NodeError::UnknownLevel)?;
        let dir = self.factory.dir.clone();
        let written = runtime::run_blocking(move || datadir::require_level(&dir, level));
        written.await?.map_err(NodeError::from)
    }

    /// Stops the metadata group and the bus. The shards must be stopped first.
    pub async fn shutdown(&self) {
        if let Some(metadata) = self.metadata() {
            metadata.shutdown().await;
        }
        self.bus.shutdown();
    }

    /// Returns once a peer takes longer than `cluster-slow-node-ms` to respond, or immediately if it recently did.
    pub(in crate::cluster) async fn until_slow(&self, peer: NodeId) {
        let limit = Duration::from_millis(self.factory.settings.unsigned(Setting::ClusterSlowNodeMs));
        self.slow_peers.until_slow(&self.bus, peer, limit).await;
    }
}
